//! The only code that wires components together: which thread runs what, and in which order things start and end.

pub mod admin;
mod behind;
pub mod control;
pub mod data;
pub mod debt;
pub mod format;
pub mod gateway;
mod health;
pub mod images;
mod kernel;
pub mod mirrors;
pub mod offline;
pub mod osds;
pub mod packs;
pub mod reconcile;
pub mod reports;
pub mod snapshots;
pub mod startup;
pub mod storage;
mod upkeep;
