//! What the disk cache reports about itself.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    #[default]
    Ok,
    /// The index is being read.
    Starting,
    /// The filesystem or the memory keeps the cache below its size.
    Full,
    Slow,
    /// Its files were corrupted, truncated or deleted.
    Damaged,
    Failing,
}

impl Health {
    pub fn name(self) -> &'static str {
        match self {
            Health::Ok => "ok",
            Health::Starting => "starting",
            Health::Full => "full",
            Health::Slow => "slow",
            Health::Damaged => "damaged",
            Health::Failing => "failing",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Problem {
    pub health: Health,
    pub why: String,
}

impl Health {
    pub(super) fn because(self, why: impl Into<String>) -> Problem {
        Problem { health: self, why: why.into() }
    }
}

/// The counts are totals since startup.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub dir: String,
    pub state: Health,
    pub why: Option<String>,
    pub encrypted: bool,
    pub size_bytes: u64,
    /// The file data that fits in `size_bytes`.
    pub capacity_bytes: u64,
    pub used_bytes: u64,
    /// The part of `used_bytes` that is still in memory.
    pub queued_bytes: u64,
    /// The cache's part of `--memory`.
    pub memory_bytes: u64,
    pub hit_bytes: u64,
    pub miss_bytes: u64,
    pub evicted_bytes: u64,
    /// Segments that were evicted or damaged during a warming that had used them.
    pub lost_warm_segments: u64,
    pub skipped_bytes: u64,
    pub damaged_reads: u64,
    pub errors: u64,
}
