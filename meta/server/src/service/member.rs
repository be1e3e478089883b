//! A member of the metadata group: its storage, its startup, and the terms that it leads.

pub(super) mod level;
pub(super) mod open;
pub(super) mod replica;
pub(super) mod storage;
pub(super) mod term;
