//! What an operator may choose of the metadata service, with the bounds everything has.

use crate::External;
use crate::image::RecoveryStore;
use crate::service::{CompactionConfig, Snapshots};
use crate::state::{COALESCED_BYTES_MAX, StateConfig};
use crate::superblock::ClusterId;
use crate::twin::Copies;
use holdfast_meta_core::lease::Limits;
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug, Clone)]
pub struct Config {
    pub state: StateConfig,
    /// Bounds of the grant table, and the hold-down.
    pub leases: Limits,
    /// A holder that neither answered a recall nor got on with its flush for this long is evicted.
    pub recall_timeout: Duration,
    /// A holder that has not answered a recall after this long is evicted though it gets on. With `None`, a holder may wait out any outage.
    pub recall_total: Option<Duration>,
    /// How long a session that caches nothing, such as a gateway's, waits for a holder. The holder keeps its delegation and its data.
    pub holder_wait_max: Option<Duration>,
    /// The lease of new remote sessions.
    pub session_lease: Duration,
    /// How long the session of a silent mount outlives its lease if nobody needs what it holds.
    pub linger: Duration,
    /// The revoked delegations that one reply names to a lingering mount.
    pub listed_revocations_max: usize,
    /// Sessions at once.
    pub sessions_max: usize,
    /// Retired stripes are deleted this long after they were retired, many at a time; sooner where space is short.
    pub stripe_grace: Duration,
    /// An inode that lost its last name can still be opened this long by who had found the name before.
    pub orphan_grace: Duration,
    /// Rows that one step of a census of users and groups reads, and the pause after it.
    pub owner_census_rows: u32,
    pub owner_census_pause: Duration,
    /// No inode without a name is freed, because a mount between two processes may have it open.
    pub keeps_orphans: bool,
    /// Chunks one step of freeing an orphan takes.
    pub reap_chunks: u32,
    /// Stripes in one call to the stripe reaper.
    pub stripe_batch: usize,
    /// Staged bytes are packed when nothing was staged for this long …
    pub pack_idle: Duration,
    /// … and after this long at the latest.
    pub pack_delay: Duration,
    /// Small stripes older than this are gathered into packs, looked for this often too.
    pub pack_cold: Duration,
    /// How often it is looked whether worn stripes are to be rewritten, when nobody asks.
    pub worn_look: Duration,
    /// From this many stripe records, rewriting starts with the listed stripes. Only a search of all records can choose whole segments.
    pub worn_list_records_min: u64,
    pub compaction: CompactionConfig,
    /// The day of lifecycle rules: 24 hours, or less in tests. It does not affect object lock.
    pub lifecycle_day: Duration,
    /// Bytes kept back for the state's file on a device that fills up. 0: none.
    pub ballast_bytes: u64,
    /// How long a start waits for the log to lead.
    pub lead_timeout: Duration,
    /// Snapshots are made in the pool. `None`: one device keeps everything.
    pub snapshots: Option<Snapshots>,
    /// In place of `snapshots`, for a host that may get more disks. See [`crate::Service::allow_snapshots`].
    pub later_snapshots: Option<Snapshots>,
    /// Stripes in one object of such a snapshot.
    pub snapshot_stripes_max: usize,
    /// The state has copies on other devices, which take over when its own fails. `None`: one device keeps everything.
    pub copies: Option<Copies>,
    /// Replaces the embedded Raft log.
    pub external: Option<External>,
    /// Set if file data is on an S3 store.
    pub recovery_store: Option<Arc<dyn RecoveryStore>>,
    /// The cluster that snapshots are of.
    pub cluster: ClusterId,
    /// Startup raises the metadata to at least this level. From then on the service keeps this value equal to the stored level.
    pub level: CurrentLevel,
}

impl Config {
    /// The defaults, with the tables of the service kept within about `bytes` of memory.
    pub fn within(bytes: u64) -> Self {
        let part = |n: u64| usize::try_from(bytes / n).unwrap_or(usize::MAX);
        let default = Self::default();
        let mut state = StateConfig {
            overlay_bytes: part(12).clamp(1 << 20, default.state.overlay_bytes),
            overlay_bytes_max: part(3).clamp(4 << 20, default.state.overlay_bytes_max),
            cache_bytes: part(4).clamp(4 << 20, default.state.cache_bytes),
            staged_bytes_max: part(8).clamp(1 << 20, default.state.staged_bytes_max),
            held_bytes_max: default.state.held_bytes_max,
        };
        let grants_max = (part(4) / Limits::GRANT_BYTES).clamp(1024, Limits::GRANTS_MAX);
        // The other tables stop growing at their defaults. The page cache takes what they leave.
        let others = state.overlay_bytes_max + state.staged_bytes_max + grants_max * Limits::GRANT_BYTES + COALESCED_BYTES_MAX;
        state.cache_bytes = state.cache_bytes.max(part(1).saturating_sub(others));
        Self { state, leases: Limits { grants_max, ..default.leases }, ..default }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            state: StateConfig::default(),
            leases: Limits::default(),
            recall_timeout: Duration::from_secs(10),
            recall_total: None,
            holder_wait_max: None,
            session_lease: Duration::from_secs(15),
            linger: Duration::from_secs(24 * 3600),
            listed_revocations_max: 1 << 17,
            sessions_max: 4096,
            stripe_grace: Duration::from_secs(2),
            orphan_grace: Duration::from_secs(2),
            owner_census_rows: 2048,
            owner_census_pause: Duration::ZERO,
            keeps_orphans: false,
            reap_chunks: 256,
            stripe_batch: 1024,
            pack_idle: Duration::from_millis(300),
            pack_delay: Duration::from_secs(5),
            pack_cold: Duration::from_secs(600),
            worn_look: Duration::from_secs(1),
            worn_list_records_min: 65_536,
            compaction: CompactionConfig::default(),
            lifecycle_day: Duration::from_secs(86_400),
            ballast_bytes: 0,
            lead_timeout: Duration::from_secs(60),
            snapshots: None,
            later_snapshots: None,
            snapshot_stripes_max: 3200,
            copies: None,
            external: None,
            recovery_store: None,
            cluster: ClusterId::default(),
            level: CurrentLevel::new(FormatLevel::NEWEST),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_cache_grows_with_the_budget_and_stays_within_it() {
        let cache_mib = |mib: u64| {
            let Config { state, leases, .. } = Config::within(mib << 20);
            let tables = state.overlay_bytes_max + state.staged_bytes_max + leases.grants_max * Limits::GRANT_BYTES;
            assert!((tables + state.cache_bytes) as u64 <= mib << 20, "{mib} MiB");
            state.cache_bytes >> 20
        };
        assert_eq!([128, 256, 1024].map(cache_mib), [32, 64, 592]);
        assert!(cache_mib(8192) > 7000);
    }
}
