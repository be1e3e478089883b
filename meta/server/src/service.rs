//! The metadata service of one group: sessions, grants, recalls and background work over the log and the state.
//!
//! What always holds: a reply to a change is given when it is durable and applied; a read is answered from committed state
//! that holds everything foreign holders had when it was asked; nobody holds a grant on what changes without them.
//! What it leaves out: what commands mean (`meta/core`), their order (`meta/log`).

mod admin;
mod changes;
mod core;
mod delegations;
mod effects;
mod errors;
mod handles;
mod locks;
mod member;
mod reads;
mod reclaimer;
mod remote;
mod sessions;
mod store;
#[cfg(feature = "testing")]
mod testing;
#[cfg(test)]
mod tests;
mod work;

pub use admin::buckets::{BucketJob, DeletionPlan, ListedKeys};
pub use admin::copies::{LocalCopies, SnapshotBucket};
pub use admin::diff::{DiffPage, Difference, DifferenceKind};
pub use admin::info::{CodeUse, OsdUse, PathInfo};
pub use admin::inspect::{ClientStatus, Location, LockStatus, RecallStatus, Release};
pub use admin::links::{FoundFolder, PrivateFiles};
pub use admin::protection::Protection;
pub use admin::quota::Quota;
pub use admin::restore::{RestoreAction, RestoreCounts, RestorePlan, SnapshotRestore};
pub use admin::status::{SessionStatus, Status};
pub use member::open::{Deps, OpenError};
pub use member::replica::Replica;
pub use store::{PackStore, PackWrite, Redundancy, Room, Turn};
pub use work::denials::policy_of_clone;
pub use work::events::{Blame, Delivery, EventStatus, PostError, Receivers, WebhookStatus};
pub use work::replication::{Promotion, ReplicaStatus, Source, Sources, wire as replication_wire};
pub use work::{CompactionConfig, NoStripes, OverdueSchedule, RepackStatus, SnapshotStatus, SnapshotStore, Snapshots, StripeReaper};

use self::core::Core;
use std::sync::Arc;
use work::Work;

/// A running metadata service. Dropping it without [`Service::shutdown`] is a crash: the next start recovers.
/// In a networked cluster a [`Replica`] runs one for each term that it leads.
pub struct Service {
    core: Arc<Core>,
    /// The operator's commands in `work` use it in place of `core`.
    ctx: handles::Context,
    work: Work,
}

impl Service {
    /// `earlier` is another service on the same storage.
    fn new(core: Core, earlier: Option<&Service>) -> Arc<Self> {
        let core = Arc::new(core);
        let (ctx, clients, holds) = handles::of(&core);
        let work = Work::new(ctx.clone(), clients, holds, earlier.map(|service| &service.work));
        Arc::new(Self { core, ctx, work })
    }

    /// Ends background work; none is left when it returns.
    async fn stop_work(&self) {
        self.core.announce_stop();
        self.work.join().await;
    }

    /// Stops the snapshots in the pool until the next start.
    fn retire_snapshots(&self) {
        self.work.retire_snapshots();
    }
}
