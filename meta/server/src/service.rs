//! The metadata service of one group: sessions, grants, recalls and background work over the log and the state.
//!
//! What always holds: a reply to a change is given when it is durable and applied; a read is answered from committed state
//! that holds everything foreign holders had when it was asked; nobody holds a grant on what changes without them.
//! What it leaves out: what commands mean (`meta/core`), their order (`meta/log`).

mod buckets;
mod class;
mod cold;
mod connect;
mod core;
mod diff;
mod evict;
mod freeze;
mod glimpse;
mod grace;
mod grants;
mod handover;
mod history;
mod info;
mod inspect;
mod level;
mod local;
mod locate;
mod locks;
mod losses;
mod open;
mod opens;
mod outage;
mod prefetch;
mod protection;
mod quota;
mod reads;
mod recall;
mod reclaimer;
mod remote;
mod repair;
mod replica;
mod restore;
mod scope;
mod session;
mod shares;
mod status;
mod storage;
mod submit;
mod takeover;
mod term;
#[cfg(test)]
mod tests;
mod work;

pub use buckets::{BucketJob, DeletionPlan, ListedKeys};
pub use diff::{DiffPage, Difference, DifferenceKind};
pub use info::{CodeUse, OsdUse, PathInfo};
pub use inspect::{ClientStatus, Location, LockStatus, RecallStatus, Release};
pub use open::{Deps, OpenError};
pub use protection::Protection;
pub use quota::Quota;
pub use replica::Replica;
pub use restore::{RestoreAction, RestoreCounts, RestorePlan, SnapshotRestore};
pub use status::{SessionStatus, Status};
pub use work::events::{Blame, Delivery, EventStatus, PostError, Receivers, WebhookStatus};
pub use work::replication::{Promotion, ReplicaStatus, Source, Sources, wire as replication_wire};
pub use work::{
    CompactionConfig, NoStripes, OverdueSchedule, PackStore, PackWrite, Redundancy, RepackStatus, Room, SnapshotStatus, SnapshotStore,
    Snapshots, StripeReaper, Turn,
};

use self::core::Core;
use std::sync::Arc;

/// A running metadata service. Dropping it without [`Service::shutdown`] is a crash: the next start recovers.
/// In a networked cluster a [`Replica`] runs one for each term that it leads.
pub struct Service {
    core: Arc<Core>,
}
