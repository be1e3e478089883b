//! The metadata log and the leader election on etcd. `docs/dev/formats/backends.md` describes the keys and transactions.
//!
//! Every write of a leader compares the stored term, so commits never depend on a lease or a clock. Every key is below one prefix.
//! Compaction, defragmentation and alarms affect all users of an etcd, and are left to its operator.

mod access;
mod address;
mod client;
mod format;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod identity;
mod lease;
mod log;
mod view;

pub use access::{Access, ReadAccess};
pub use address::Address;
pub use client::{Error, Etcd};
pub use identity::{Contents, Identity};
pub use log::{Config, open};
