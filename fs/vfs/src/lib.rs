//! POSIX semantics over `Meta` and `Objects`: what a mount does, without FUSE and without sockets.
//!
//! What always holds: nothing is cached without a grant; data is durable before it is reachable; a read sees every write that returned
//! before it; a lock is never held across an await, and the budget is charged before any lock.
//! What it leaves out: the kernel's wire format (fs/fuse), names over S3 (objstore/s3), where bytes live (objstore/client).
//!
//! The modules are declared from the lowest up, and each uses only earlier ones. `docs/dev/README.md` describes the parts.
//! The operations are methods of [`Vfs`]. Any thread may call them concurrently.

mod acting;

// These hold each part's settings and its state of one inode or handle, but no part.
mod handle;
mod inode;
pub mod types;

mod budget;
mod error;
mod loss;
pub mod metrics;

pub mod ledger;

mod error_log;

mod tables;

mod garbage;
mod losses;

mod kernel;

mod returning;

mod delegations;

mod data;

mod commits;

mod recalls;

mod names;

mod vfs;

pub use acting::acting_as;
pub use delegations::locks;
pub use holdfast_meta_client::Consumer;
pub use loss::{Cause, Loss};
pub use losses::paths::LostPaths;
pub use metrics::Metrics;
pub use returning::{Archives, Origin, Rescue};
pub use types::*;
pub use vfs::Vfs;
pub use vfs::behind::BehindMount;
pub use vfs::durability::DurableChange;
pub use vfs::flat::FlatView;
pub use vfs::group::MountGroup;
pub use vfs::restart::Legacy;
