//! What the service says of itself.

use super::buckets::is_system_name;
use crate::service::core::Kept;
use crate::service::{Service, SnapshotStatus};
use holdfast_meta_log::raft::mirror::Reached;
use holdfast_meta_log::{Error as LogError, ExternalStatus, Mirror};
use holdfast_objstore_proto::meta::{Bucket, MetaResult};
use holdfast_objstore_proto::shard::Stamp;
use holdfast_objstore_proto::{SessionEpoch, SessionId, StripeId, StripeRange};
use holdfast_objstore_rpc::{Caller, Peer};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionStatus {
    pub id: SessionId,
    pub epoch: SessionEpoch,
    pub client: String,
    /// Whether it may be granted anything.
    pub caching: bool,
    /// Inodes and directories it holds.
    pub grants: usize,
    /// Inodes it has open.
    pub open: usize,
    /// Its accepted writes wait for space.
    pub awaits_space: bool,
    /// Its lease has ended, and it stays until another client needs what it holds.
    pub is_lingering: bool,
    /// It has ended, and stays listed until that is committed.
    pub is_over: bool,
    /// Its writes wait for these OSDs, which it does not reach.
    pub missing_osds: Vec<holdfast_objstore_proto::OsdId>,
    /// `None` for a session within this process.
    pub owner: Option<Peer>,
    /// `None` until the session has reached this leader.
    pub caller: Option<Arc<Caller>>,
}

#[derive(Debug, Clone, Default)]
pub struct Status {
    /// Why the service can no longer answer, if so.
    pub failed: Option<String>,
    /// How long the device of the state has not answered a write or a flush.
    pub stands: Duration,
    /// The folders on other devices that have copies of the state, and whether each is whole.
    pub state_copies: Vec<(PathBuf, bool)>,
    /// Index of the last command applied.
    pub applied: u64,
    pub sessions: Vec<SessionStatus>,
    /// Totals of the state: inodes, stripes, bytes.
    pub stats: holdfast_meta_core::read::Stats,
    /// Stripes that wait for a shard that was missing when they were published, counted up to [`MISSING_SHOWN_MAX`].
    pub missing: usize,
    /// All buckets by name, and whether anything lies in them.
    pub buckets: Vec<(Bucket, bool)>,
    /// Grants held by all sessions.
    pub grants: usize,
    /// Orphans waiting to be looked at (those that are open wait for their last close and are not counted).
    pub orphans_queued: usize,
    /// Bytes of changes in memory that are not in the durable state yet (they are in the log).
    pub overlay_bytes: usize,
    /// Bytes of the log that are kept for small writes no pack has yet.
    pub held_bytes: u64,
    pub commands: u64,
    pub reads: u64,
    pub recalls: u64,
    pub evictions: u64,
    pub checkpoints: u64,
    /// What each device that may hold a copy of the log is doing.
    pub mirrors: Vec<Mirror>,
    /// Of snapshots in the pool; `None` where none are made.
    pub snapshot: Option<SnapshotStatus>,
    pub external: Option<ExternalStatus>,
    /// What the start could not make sure of.
    pub notes: Vec<String>,
}

/// Counting goes no further: `status` must not cost more as more is missing.
pub const MISSING_SHOWN_MAX: usize = 1000;

impl Service {
    /// How far the log has come on every copy, for whoever keeps that outside of it.
    pub fn log_reached(&self) -> Option<Reached> {
        self.core.log.reached()
    }

    pub(crate) fn sessions(&self) -> Vec<SessionStatus> {
        let core = &self.core;
        let sessions = core.sessions.lock().values().cloned().collect::<Vec<_>>();
        let rows = core.grants.lock();
        sessions
            .iter()
            .map(|s| SessionStatus {
                id: s.id,
                epoch: s.epoch,
                client: s.client.clone(),
                caching: s.caching,
                grants: rows.held_by(s.id),
                open: core.opens.open_by(s.id),
                awaits_space: s.awaits_space(),
                is_lingering: !s.is_over() && s.lease.as_ref().is_some_and(|lease| lease.is_lingering()),
                is_over: s.is_over(),
                missing_osds: s.missing_osds(),
                owner: s.lease.as_ref().map(|lease| lease.peer()),
                caller: s.lease.as_ref().map_or_else(|| Some(Caller::local()), |lease| lease.caller.lock().clone()),
            })
            .collect()
    }

    /// [`Status::failed`] alone. It lists no buckets, so it can be polled.
    pub fn failure(&self) -> Option<String> {
        self.core.state.check().err().map(|e| e.reason).or_else(|| match self.core.log.may_read() {
            Err(LogError::Failed(why)) => Some(why),
            _ => None,
        })
    }

    pub fn status(&self) -> Status {
        let core = &self.core;
        let sessions = self.sessions();
        let grants = core.grants.lock().held();
        let stats = core.state.view(|kv| holdfast_meta_core::read::stats(kv)).ok().and_then(Result::ok);
        let missing = core.state.view(|kv| holdfast_meta_core::read::missing(kv, None, MISSING_SHOWN_MAX)).ok().and_then(Result::ok);
        let buckets = core.state.view(|kv| {
            let mut buckets = Vec::new();
            for b in holdfast_meta_core::read::buckets(kv)?.unwrap_or_default().into_iter().filter(|b| !is_system_name(&b.name)) {
                let used = holdfast_meta_core::read::getattr(kv, b.root)?.is_ok_and(|root| root.size > 0);
                buckets.push((b, used));
            }
            Ok(buckets)
        });
        Status {
            buckets: buckets.unwrap_or_default(),
            failed: self.failure(),
            stands: core.state.stands(),
            state_copies: core.kept.as_ref().and_then(Kept::twin).map(|twin| twin.copies()).unwrap_or_default(),
            applied: core.log.applied(),
            sessions,
            grants,
            stats: stats.unwrap_or_default(),
            missing: missing.map_or(0, |m| m.len()),
            orphans_queued: core.effects.orphans.queued(),
            overlay_bytes: core.state.overlay_bytes(),
            held_bytes: core.state.staged_now().held_bytes,
            commands: core.metrics.commands.get(),
            reads: core.metrics.reads.get(),
            recalls: core.metrics.recalls.get(),
            evictions: core.metrics.evictions.get(),
            checkpoints: core.metrics.checkpoints.get(),
            mirrors: core.log.mirrors(),
            snapshot: self.work.snapshot_status(),
            external: core.log.external().map(|log| log.status()),
            notes: core
                .log
                .notes()
                .into_iter()
                .chain(core.notes.lock().clone().into_values())
                .chain(self.work.trimming_failure())
                .chain(self.work.hold_warning())
                .collect(),
        }
    }

    /// Waits until the log has stopped for good, and returns the reason.
    pub async fn log_stopped(&self) -> String {
        let mut leadership = self.core.log.leadership();
        loop {
            match leadership.stopped {
                Some(why) => return why,
                None => leadership = self.core.log.leadership_change(leadership).await,
            }
        }
    }

    /// Why the service is over, if that is because the state's file is damaged.
    pub fn state_damage(&self) -> Option<String> {
        self.core.state.check().err().filter(|e| e.is_damage()).map(|e| e.reason)
    }

    /// Keeps the copies of a damaged database from replacing it once it is set aside.
    pub fn abandon_state(&self) {
        if let Some(twin) = self.core.kept.as_ref().and_then(Kept::twin) {
            twin.abandon();
        }
    }

    /// Chunks that compaction has yet to examine or rewrite.
    pub fn compaction_backlog(&self) -> u64 {
        self.core.effects.fragments.pending_chunks() as u64
    }

    /// Bytes that rewriting has copied since the start.
    pub fn rewritten_bytes(&self) -> u64 {
        self.core.metrics.worn_copied_bytes.get()
    }

    /// Ranges of stripe ids that no session may publish any more, and the stamp of this answer.
    pub fn closed_ranges(&self) -> MetaResult<(Stamp, Vec<StripeRange>)> {
        // Taken first, so that it claims no more than was looked at.
        let index = self.core.log.applied();
        let (incarnation, ranges) = self.core.view(|kv| holdfast_meta_core::read::closed_ranges(kv))?;
        Ok((Stamp { incarnation, index }, ranges))
    }

    /// The stamp that [`Service::closed_ranges`] would answer with.
    pub fn stamp(&self) -> MetaResult<Stamp> {
        let index = self.core.log.applied();
        let incarnation = self.core.view(|kv| holdfast_meta_core::read::incarnation(kv))?;
        Ok(Stamp { incarnation, index })
    }

    /// The stripes of a range that metadata knows: referred to, or waiting for their deletion.
    pub fn held_in(&self, range: StripeRange) -> MetaResult<Vec<StripeId>> {
        self.core.view(|kv| holdfast_meta_core::read::held_in(kv, range))
    }

    /// Whether the device of the metadata has no room left for it to grow.
    pub fn tight(&self) -> bool {
        self.core.tight()
    }

    /// Every metric, for a registry.
    pub fn metrics(&self) -> &crate::Metrics {
        &self.core.metrics
    }
}
