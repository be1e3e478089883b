//! The settings of a log, and the openraft settings that follow from them.

use super::{Group, PROPOSALS_MAX, failed, mirror, network};
use crate::Result;
use crate::metrics::Metrics;
use bytes::Bytes;
use holdfast_objstore_osd::log;
use openraft::SnapshotPolicy;

/// How a log is opened.
#[derive(Clone)]
pub struct Config {
    /// This member's number; part of every entry it leads.
    pub node: u64,
    /// Where other members would reach it.
    pub address: String,
    /// Makes the log a member of a networked group. [`open`] then returns without waiting for a leader.
    pub group: Option<Group>,
    /// Forces this node to be the only member, and logs this command with that change. Commits that the node lacks are lost.
    pub recover: Option<Bytes>,
    /// Whether a missing write-ahead log is made. Only for a cluster that is new: else a lost log would pass as an empty one.
    pub create: bool,
    /// Identity of newly made logs: random, and new at every start. It also seeds what openraft draws.
    pub id: u128,
    /// How many copies of the log are kept, and where.
    pub mirrors: mirror::Config,
    /// A checkpoint of the state is begun when this many bytes were written since the last one.
    pub checkpoint_bytes: u64,
    /// Proposals wait while more than this was written since the last checkpoint began.
    pub wal_bytes_max: u64,
    /// Bytes that a checkpoint leaves at most for a snapshot of the state that lies elsewhere ([`StateMachine::keep`]).
    pub kept_bytes_max: u64,
    /// The record log beneath.
    pub log: log::Config,
    /// Counters, to be registered by the caller.
    pub metrics: Metrics,
}

impl Config {
    /// The same for a device of `total` bytes: on a small one the log takes a small part.
    pub fn sized(mut self, total: u64) -> Self {
        let mib = |n: u64| n << 20;
        // What commands that free room may take on a device that others have filled, until a checkpoint gives some back.
        self.log.segments_ahead = 2;
        self.log.segment_bytes = match total {
            t if t < mib(1024) => mib(5),
            t if t < mib(8192) => mib(8),
            _ => mib(16),
        };
        self.checkpoint_bytes = (total / 128).clamp(mib(4), mib(64));
        self.wal_bytes_max = self.checkpoint_bytes
            * match total {
                t if t < mib(1024) => 2,
                t if t < mib(8192) => 3,
                _ => 4,
            };
        // From one checkpoint to the next, and as much again while a snapshot is made of the first.
        self.kept_bytes_max = (3 * self.checkpoint_bytes).min(self.wal_bytes_max);
        let bytes = self.wal_bytes_max + self.kept_bytes_max.max(self.checkpoint_bytes + self.held_bytes_max());
        self.log.segments_max = (bytes / self.log.segment_bytes) as u32 + 3 + self.log.segments_ahead;
        self
    }

    /// The same where entries, which stay in memory until their segments are given back, may take about `bytes` there.
    pub fn within(mut self, bytes: u64) -> Self {
        let checkpoint_bytes = self.checkpoint_bytes.min((bytes / 4).max(4 << 20));
        self.wal_bytes_max = self.wal_bytes_max / self.checkpoint_bytes * checkpoint_bytes;
        self.kept_bytes_max = (3 * checkpoint_bytes).min(self.wal_bytes_max);
        self.checkpoint_bytes = checkpoint_bytes;
        self
    }

    /// Bytes of entries that may be kept beyond a checkpoint, in a log that was [`Config::sized`].
    pub fn held_bytes_max(&self) -> u64 {
        self.wal_bytes_max / 2
    }

    /// Bytes its files may take.
    pub fn bytes_max(&self) -> u64 {
        self.log.segments_max as u64 * self.log.segment_bytes
    }

    /// The defaults, for a new cluster (`create`) or a known one.
    pub fn new(id: u128, create: bool) -> Self {
        let mut log = log::Config::wal();
        let wal_bytes_max = 256 << 20;
        // Twice the bound: sealed tails, records not yet purged and the purge record itself need room too.
        log.segments_max = (2 * wal_bytes_max / log.segment_bytes) as u32 + 4;
        log.segments_reserve = 1;
        let (mirrors, metrics) = (mirror::Config::default(), Metrics::default());
        let (checkpoint_bytes, kept_bytes_max) = (64 << 20, 192 << 20);
        Self {
            node: 1,
            address: String::new(),
            group: None,
            recover: None,
            create,
            id,
            mirrors,
            checkpoint_bytes,
            wal_bytes_max,
            kept_bytes_max,
            log,
            metrics,
        }
    }
}

pub(super) fn raft_config(own: &Config) -> Result<openraft::Config> {
    let mut config = openraft::Config {
        cluster_name: "holdfast-meta".into(),
        // Generous, since one member has nobody to be late for: it elects itself when it is opened.
        heartbeat_interval: 500,
        election_timeout_min: 1500,
        election_timeout_max: 3000,
        // Checkpoints are asked for by bytes, and purge all they cover.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        api_channel_size: Some(u64::from(PROPOSALS_MAX)),
        // A restart begins a term of its own: what the log holds is committed by that term's first entry.
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    };

    if own.group.is_some() {
        // `group` decides on elections, leases, handovers and purges. openraft's heartbeats only carry the commit index.
        config.enable_elect = false;
        config.removed_leader_step_down = openraft::StepDownPolicy::Never;
        config.max_in_snapshot_log_to_keep = u64::MAX;
        // openraft uses the minimum as the timeout of a vote, and the maximum as a lease whose expiry would reject proposals.
        config.election_timeout_min = network::VOTE_TIMEOUT.as_millis() as u64;
        config.election_timeout_max = 1 << 38;
        // A follower that has lost entries must not stop the leader.
        config.allow_log_reversion = Some(true);
    }

    config.validate().map_err(failed)
}
