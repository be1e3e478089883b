//! The life of a session, from its opening to its end.

pub(super) mod cause;
pub(super) mod connect;
pub(super) mod evict;
pub(super) mod grace;
pub(super) mod local;
pub(super) mod losses;
pub(super) mod opens;
pub(super) mod outage;
pub(super) mod scope;
pub(super) mod session;
pub(super) mod stalls;
pub(super) mod takeover;
