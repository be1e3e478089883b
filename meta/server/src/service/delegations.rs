//! Delegations and shares: who holds them, and how they are granted and recalled.

pub(super) mod freeze;
pub(super) mod glimpse;
pub(super) mod grants;
pub(super) mod guesses;
pub(super) mod handover;
pub(super) mod prefetch;
pub(super) mod read_times;
pub(super) mod recall;
pub(super) mod shares;
pub(super) mod waiting;
