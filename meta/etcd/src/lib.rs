//! The metadata log and the leader election on etcd. `docs/dev/formats/etcd.md` describes the keys and transactions.
//!
//! Every write of a leader compares the stored term, so commits never depend on a lease or a clock. Every key is below one prefix.
//! Compaction, defragmentation and alarms affect all users of an etcd, and are left to its operator.

mod address;
mod client;
mod format;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod identity;
mod log;
mod view;

pub use address::Address;
pub use client::{Access, Error, Etcd};
pub use identity::{Contents, Identity};
pub use log::{Config, open};
