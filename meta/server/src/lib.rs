//! The metadata service: `meta/core`'s state machine on `meta/log`'s log, with sessions, grants and recalls.
//!
//! What always holds: what it answers is linearizable; a change is answered when it is durable; a session that ended changes
//! nothing any more.
//! What it leaves out: POSIX and S3 rules (their doors), data (the object cluster).

mod ballast;
mod config;
mod dump;
mod external;
mod format;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod image;
#[doc(hidden)]
pub mod many_files;
mod metrics;
mod service;
mod state;
pub mod superblock;
#[cfg(test)]
mod testing;
mod twin;

pub use config::Config;
pub use dump::{Rows, dump_log, dump_root, dump_state, dump_superblock};
pub use external::External;
pub use format::{FormatError, format, format_joining, format_rejoining};
pub use holdfast_meta_core::limits::SCHEDULED_SNAPSHOTS_MAX;
pub use holdfast_meta_core::read::{HistoryQuery, StripeUse};
pub use metrics::Metrics;
pub use service::policy_of_clone;
pub use service::{Blame, Delivery, EventStatus, PostError, Receivers, WebhookStatus};
pub use service::{
    BucketJob, ClientStatus, CodeUse, CompactionConfig, DeletionPlan, Deps, DiffPage, Difference, DifferenceKind, ListedKeys, Location,
    LockStatus, NoStripes, OpenError, OsdUse, OverdueSchedule, PackStore, PackWrite, PathInfo, Protection, Quota, RecallStatus, Redundancy,
    Release, RepackStatus, Replica, RestoreAction, RestoreCounts, RestorePlan, Room, Service, SessionStatus, SnapshotRestore,
    SnapshotStatus, SnapshotStore, Snapshots, Status, StripeReaper, Turn,
};
pub use service::{FoundFolder, PrivateFiles};
pub use service::{LocalCopies, SnapshotBucket};
pub use service::{Promotion, ReplicaStatus, Source, Sources, replication_wire};
pub use state::StateConfig;
pub use twin::{Copies, Moved};
