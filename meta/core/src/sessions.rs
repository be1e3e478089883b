//! Who may change what: sessions, their ids and delegations, and the inodes that a request needs.

pub(crate) mod ids;
pub(crate) mod incarnation;
pub mod lease;
pub(crate) mod session;
pub(crate) mod touch;
pub(crate) mod trace;
