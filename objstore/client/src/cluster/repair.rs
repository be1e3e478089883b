//! What background work does to stored stripes: rebuilding, copying, checking and deleting them.

pub(super) mod build;
pub(super) mod delegate;
pub(super) mod delete;
pub(super) mod find;
pub(super) mod rebuild;
pub(super) mod reencode;
pub(super) mod salvage;
pub(super) mod upkeep;
