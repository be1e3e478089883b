//! The hardware and the settings of one simulated cluster.

use crate::devices::Pace;
use holdfast_fs_node::Member;
use holdfast_meta_log::Blocking;
use holdfast_meta_server::{CompactionConfig, Config as MetaConfig};
use holdfast_objstore_osd::Config as OsdConfig;
use holdfast_objstore_proto::Code;
use std::time::Duration;

#[derive(Debug, Clone)]
pub struct Setup {
    pub seed: u64,
    /// The OSDs of a single process.
    pub osds: usize,
    pub code: Code,
    /// The cluster is founded with one disk or on one host, and without a chosen code.
    pub grows: bool,
    pub pace: Pace,
    pub segment_bytes: u64,
    pub capacity_bytes: u64,
    pub has_hard_disks: bool,
    /// Bytes of log between checkpoints of the metadata.
    pub checkpoint_bytes: u64,
    /// A segment of the metadata log must hold the largest command.
    pub log_segment_bytes: u64,
    /// The memory budget of each process.
    pub budget_bytes: u64,
    /// The age at which stripes are packed and files are compacted. `None` keeps the shipped thresholds and timers.
    pub cold_after: Option<Duration>,
    /// Mounts cache almost nothing, and publish few extents at a time.
    pub has_small_mounts: bool,
    /// No queue and no cache is made smaller than its share of the budget.
    pub has_shipped_limits: bool,
    /// `None` keeps the shipped lease.
    pub lease: Option<Duration>,
    /// The day of lifecycle rules.
    pub day: Duration,
    /// The wall clocks of the hosts are wrong by up to this much.
    pub skew: Duration,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            seed: 0,
            osds: 0,
            code: Code::new(1, 0),
            grows: false,
            pace: Pace { percent: 0, ms_max: 1 },
            segment_bytes: 512 << 10,
            capacity_bytes: 256 << 20,
            has_hard_disks: false,
            checkpoint_bytes: 256 << 10,
            log_segment_bytes: 256 << 10,
            budget_bytes: 32 << 20,
            cold_after: None,
            has_small_mounts: false,
            has_shipped_limits: false,
            lease: None,
            day: Duration::from_secs(2),
            skew: Duration::ZERO,
        }
    }
}

impl Setup {
    pub fn osd_config(&self) -> OsdConfig {
        OsdConfig {
            capacity_bytes: Some(self.capacity_bytes),
            checkpoint_bytes: 4 * self.segment_bytes,
            is_hard_disk: self.has_hard_disks,
            cache_bytes: 64 << 10,
            window_bytes_max: if self.seed % 3 == 2 && !self.has_shipped_limits { self.segment_bytes / 8 } else { u64::MAX },
            compressed_bytes_min: if self.seed % 5 < 3 && !self.has_shipped_limits {
                8 << 10
            } else {
                OsdConfig::default().compressed_bytes_min
            },
            blocking: Blocking::Here,
            ..OsdConfig::default()
        }
    }

    /// Some seeds lower it, so that their few small shards are declined and wait for memory too.
    pub fn put_bytes_max(&self) -> u64 {
        if self.seed % 4 == 3 && !self.has_shipped_limits { 64 << 10 } else { self.budget_bytes / 2 }
    }

    pub fn meta_config(&self, base: MetaConfig) -> MetaConfig {
        let base = MetaConfig { lifecycle_day: self.day, session_lease: self.lease.unwrap_or(base.session_lease), ..base };
        // There are few inodes here, so a census needs small steps to meet other work.
        let base = MetaConfig { owner_census_rows: 3, owner_census_pause: Duration::from_millis(400), ..base };
        let Some(cold) = self.cold_after else { return base };
        MetaConfig {
            pack_idle: base.pack_idle.min(cold / 15),
            pack_delay: base.pack_delay.min(cold * 2 / 3),
            pack_cold: cold,
            // Files are small here, so compaction starts early.
            compaction: CompactionConfig {
                fragments_min: 2,
                fragments_max: 3,
                idle_after: cold / 10,
                cold_after: cold / 5,
                budget_bytes_min: 0,
            },
            worn_list_records_min: if self.seed.is_multiple_of(2) { 0 } else { base.worn_list_records_min },
            ..base
        }
    }

    pub fn mount_config(&self) -> holdfast_fs_vfs::Config {
        let mut shipped = holdfast_fs_vfs::Config::default();
        if self.seed % 3 == 1 && !self.has_shipped_limits {
            // Few files have several chunks here.
            shipped.large_map_chunks = 0;
        }
        if self.seed % 4 != 2 && !self.has_shipped_limits {
            // No batch has enough small files for the shipped limit.
            shipped.batch_inline_bytes_max = 48 << 10;
        }

        match self.cold_after {
            _ if self.has_small_mounts => holdfast_fs_vfs::Config {
                map_cache_bytes: 4 << 10,
                inline_cache_bytes_max: 16 << 10,
                pending_extents_max: 3,
                publish_extents_max: 4,
                ..shipped
            },
            Some(_) if self.segment_bytes < 4 << 20 => {
                holdfast_fs_vfs::Config { inode_dirty_bytes_max: 256 << 10, pending_extents_max: 64, publish_extents_max: 8, ..shipped }
            }
            _ => shipped,
        }
    }

    /// How far the wall clock of a host is wrong, in nanoseconds.
    pub fn skew_of(&self, member: &Member) -> i64 {
        let draw = xxhash_rust::xxh3::xxh3_64_with_seed(member.host.as_bytes(), self.seed);
        self.skew.as_nanos() as i64 / 100 * ((draw % 201) as i64 - 100)
    }
}
