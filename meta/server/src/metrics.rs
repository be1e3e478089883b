//! Every metric of the metadata service, with its unit.

use holdfast_meta_client::timed::Timed;
use holdfast_objstore_base::latency::Latencies;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

holdfast_objstore_base::timed_operations! {
    /// What a call can wait for: the log, the holder of a delegation, or the sessions of the previous leader.
    pub enum Wait { Commit = "commit", Recall = "recall", Grace = "grace" }
}

/// Cheap to clone; clones count together.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    pub latencies: Latencies<Timed>,
    pub waits: Latencies<Wait>,
    /// Commands answered, with or without an error.
    pub commands: Counter,
    /// Reads answered from committed state.
    pub reads: Counter,
    /// Grants made.
    pub grants: Counter,
    /// Grants held now.
    pub grants_held: Gauge,
    /// Grants taken back from a holder for another session's sake.
    pub recalls: Counter,
    /// Writers asked for their changes without a recall.
    pub glimpses: Counter,
    pub claims: Counter,
    pub handovers: Counter,
    pub lock_delegations: Counter,
    pub lock_recalls: Counter,
    /// Sessions ended against their will.
    pub evictions: Counter,
    /// Folds of the overlay into the durable state.
    pub checkpoints: Counter,
    /// Bytes of overlays folded.
    pub checkpoint_bytes: Counter,
    /// Writes to the state's file that folds made, and their bytes.
    pub checkpoint_writes: Counter,
    pub checkpoint_written_bytes: Counter,
    /// Pauses of folds, and what they came to in µs.
    pub checkpoint_pauses: Counter,
    pub checkpoint_pause_us: Counter,
    /// µs that folds took, pauses among them.
    pub checkpoint_us: Counter,
    pub locked_us: Counter,
    /// Bytes the overlays take.
    pub overlay_bytes: Gauge,
    /// Deleted rows that scans of the state walked over because a checkpoint has not dropped them yet.
    pub hidden_rows: Counter,
    /// Requests that waited for uncached pages of the database.
    pub cold_reads: Counter,
    /// Orphans freed.
    pub orphans_reaped: Counter,
    /// Object versions and uploads that lifecycle rules expired.
    pub lifecycle_expired: Counter,
    /// The part of the leader's wall clock that object lock and lifecycle rules do not trust yet.
    pub clock_jump_seconds: Gauge,
    /// Retired stripes deleted and forgotten.
    pub stripes_deleted: Counter,
    /// Inline bytes that wait to be packed.
    pub staged_bytes: Gauge,
    /// Inline bytes that were packed.
    pub drained_bytes: Counter,
    /// Packs committed, of all kinds.
    pub packs_written: Counter,
    /// Those that took the place of packs less than half live.
    pub packs_rewritten: Counter,
    /// Cold small stripes gathered into packs.
    pub stripes_gathered: Counter,
    /// Bytes copied into larger or fuller packs, or into the parts of a split stripe.
    pub repacked_bytes: Counter,
    /// Bytes copied out of worn stripes.
    pub worn_copied_bytes: Counter,
    /// Passes over all maps for worn stripes that came to their end.
    pub worn_passes: Counter,
    /// Chunks rewritten by compaction, and the bytes copied for them.
    pub compacted_chunks: Counter,
    pub compacted_bytes: Counter,
    /// Compaction steps that failed and will be retried.
    pub compaction_failures: Counter,
    /// Attempts to pack that failed and will be made again.
    pub pack_failures: Counter,
    /// Packs of which something to be copied could not be read: it is left to repair.
    pub packs_unreadable: Counter,
    /// Inline bytes written to the log anew, because they could not be packed.
    pub restaged_bytes: Counter,
    /// Snapshots of buckets that a schedule took.
    pub scheduled_snapshots: Counter,
    pub purge_steps: Counter,
    pub bucket_job_steps: Counter,
    pub replica_received_bytes: Counter,
    pub notifications_delivered: Counter,
    pub count_steps: Counter,
    /// Snapshots of the state made in the pool.
    pub snapshots: Counter,
    /// Bytes of their images, without what coding adds.
    pub snapshot_bytes: Counter,
    /// Attempts that failed and will be made again.
    pub snapshot_failures: Counter,
    /// Attempts to delete stripes that failed and will be made again.
    pub stripe_delete_failures: Counter,
}

impl Metrics {
    /// Names them all in `registry`; the caller gives it a prefix.
    pub fn register(&self, r: &mut Registry) {
        self.latencies.table().register(r, "calls on the leader");
        self.waits.table().register_durations(r.sub_registry_with_prefix("wait"), "log commits, recalls and grace periods");
        r.register("commands", "commands answered", self.commands.clone());
        r.register("reads", "reads answered", self.reads.clone());
        r.register("grants", "delegations granted", self.grants.clone());
        r.register("grants_held", "delegations held now", self.grants_held.clone());
        r.register("recalls", "delegations recalled", self.recalls.clone());
        r.register("glimpses", "writers asked for their changes without a recall", self.glimpses.clone());
        r.register("claims", "ranges and names granted to mounts that write together", self.claims.clone());
        r.register("lock_handovers", "mounts asked to commit because another has taken their lock", self.handovers.clone());
        r.register("lock_delegations", "files whose locks were delegated to a mount", self.lock_delegations.clone());
        r.register("lock_recalls", "recalls of delegated locks", self.lock_recalls.clone());
        r.register("notifications_delivered", "notifications that webhooks have acknowledged", self.notifications_delivered.clone());
        r.register("evictions", "sessions evicted", self.evictions.clone());
        r.register("checkpoints", "checkpoints of the metadata database", self.checkpoints.clone());
        r.register("checkpoint_bytes", "bytes of changes in checkpoints", self.checkpoint_bytes.clone());
        r.register("checkpoint_writes", "write calls of checkpoints", self.checkpoint_writes.clone());
        r.register("checkpoint_written_bytes", "bytes that checkpoints wrote", self.checkpoint_written_bytes.clone());
        r.register("checkpoint_pauses", "pauses of checkpoints", self.checkpoint_pauses.clone());
        r.register("checkpoint_pause_us", "microseconds that checkpoints paused", self.checkpoint_pause_us.clone());
        r.register("checkpoint_us", "microseconds that checkpoints took, including pauses", self.checkpoint_us.clone());
        r.register("locked_us", "microseconds for which commands shut out readers", self.locked_us.clone());
        r.register("overlay_bytes", "memory of the changes since the last checkpoint", self.overlay_bytes.clone());
        r.register("hidden_rows", "deleted rows that scans walked over", self.hidden_rows.clone());
        r.register("cold_reads", "requests that waited for uncached database pages", self.cold_reads.clone());
        r.register("orphans_reaped", "orphans freed", self.orphans_reaped.clone());
        r.register("lifecycle_expired", "object versions and uploads that lifecycle rules expired", self.lifecycle_expired.clone());
        r.register(
            "clock_jump_seconds",
            "clock change or downtime that locks, lifecycle rules, snapshots and backups do not count yet",
            self.clock_jump_seconds.clone(),
        );
        r.register("stripes_deleted", "retired stripes deleted", self.stripes_deleted.clone());
        r.register("staged_bytes", "inline bytes that wait to be packed", self.staged_bytes.clone());
        r.register("drained_bytes", "inline bytes packed", self.drained_bytes.clone());
        r.register("packs_written", "packs committed", self.packs_written.clone());
        r.register("packs_rewritten", "packs that took the place of packs less than half live", self.packs_rewritten.clone());
        r.register(
            "repacked_bytes",
            "bytes copied to give stripes a suitable size, or to free the space of deleted files",
            self.repacked_bytes.clone(),
        );
        r.register("stripes_gathered", "cold small stripes gathered into packs", self.stripes_gathered.clone());
        r.register("worn_copied_bytes", "bytes copied out of partly overwritten stripes", self.worn_copied_bytes.clone());
        r.register("worn_passes", "passes that rewrote partly overwritten stripes", self.worn_passes.clone());
        r.register("compacted_chunks", "chunks rewritten by compaction", self.compacted_chunks.clone());
        r.register("compacted_bytes", "bytes copied by compaction", self.compacted_bytes.clone());
        r.register("compaction_failures", "compaction steps that failed", self.compaction_failures.clone());
        r.register("pack_failures", "attempts to pack that failed", self.pack_failures.clone());
        r.register("packs_unreadable", "packs that could not be read completely for rewriting", self.packs_unreadable.clone());
        r.register("restaged_bytes", "inline bytes written to the log again", self.restaged_bytes.clone());
        r.register("scheduled_snapshots", "bucket snapshots taken by schedules", self.scheduled_snapshots.clone());
        r.register("purge_steps", "commands that freed deleted snapshots and released backup holds", self.purge_steps.clone());
        r.register(
            "replica_received_bytes",
            "bytes that the syncs of replicas exchanged with their sources",
            self.replica_received_bytes.clone(),
        );
        r.register("bucket_job_steps", "commands that advanced clones and recursive deletions of buckets", self.bucket_job_steps.clone());
        r.register("count_steps", "commands that counted the usage of existing files", self.count_steps.clone());
        r.register("snapshots", "metadata snapshots stored", self.snapshots.clone());
        r.register("snapshot_bytes", "bytes of metadata snapshots before coding", self.snapshot_bytes.clone());
        r.register("snapshot_failures", "attempts to make a snapshot that failed", self.snapshot_failures.clone());
        r.register("stripe_delete_failures", "attempts to delete stripes that failed", self.stripe_delete_failures.clone());
    }
}
