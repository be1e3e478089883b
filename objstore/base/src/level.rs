//! Format levels: the set of on-disk formats that a cluster may write.
//!
//! A cluster has one level, stored in its metadata. The level only rises. Readers accept every format up to
//! [`FormatLevel::NEWEST`]; writers consult a [`CurrentLevel`] before they use a format that an older release cannot read.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// A numbered set of on-disk formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FormatLevel(pub u32);

impl FormatLevel {
    /// The formats of the first release.
    pub const V1: FormatLevel = FormatLevel(1);
    /// The formats of release `1b00535`.
    pub const V2: FormatLevel = FormatLevel(2);
    /// Also guarantees that no process of release `1b00535` is connected, so it allows new network messages too.
    pub const V3: FormatLevel = FormatLevel(3);
    /// The formats and messages of release 0.3.0. No process of release `2f2fba71` is connected.
    pub const V4: FormatLevel = FormatLevel(4);
    /// The formats and messages of release 0.4.0. No process of release 0.3.0 is connected.
    pub const V5: FormatLevel = FormatLevel(5);
    /// The formats and messages of release 0.5.0. No process of release 0.4.0 is connected.
    pub const V6: FormatLevel = FormatLevel(6);
    /// The formats and messages of release 0.6.0. No process of release 0.5.0 is connected.
    pub const V7: FormatLevel = FormatLevel(7);
    /// The formats and messages of release 0.7.0. No process of release 0.6.0 is connected.
    pub const V8: FormatLevel = FormatLevel(8);
    /// The formats and messages of release 0.8.0. No process of release 0.7.0 is connected.
    pub const V9: FormatLevel = FormatLevel(9);
    /// The formats and messages of release 0.9.0. No process of release 0.8.0 is connected.
    pub const V10: FormatLevel = FormatLevel(10);
    /// The lowest level at which a cluster serves. Lower levels are only replayed and migrated.
    pub const OLDEST_SERVED: FormatLevel = FormatLevel::V9;
    /// The level of new clusters, and the highest that this build reads.
    pub const NEWEST: FormatLevel = FormatLevel::V10;
}

/// The refusal of a feature, with the level that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this needs format level {0}; run `holdfast admin upgrade` first")]
pub struct NeedsLevel(pub FormatLevel);

impl fmt::Display for FormatLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The level of a running cluster. Clones share one value, so an upgrade reaches every component without a restart.
#[derive(Clone, Debug)]
pub struct CurrentLevel(Arc<AtomicU32>);

impl CurrentLevel {
    pub fn new(level: FormatLevel) -> CurrentLevel {
        CurrentLevel(Arc::new(AtomicU32::new(level.0)))
    }

    pub fn get(&self) -> FormatLevel {
        FormatLevel(self.0.load(Ordering::Acquire))
    }

    /// Whether the formats of `level` may be written.
    pub fn allows(&self, level: FormatLevel) -> bool {
        self.get() >= level
    }

    /// Call only once `level` is durable in the metadata or committed in the cluster files. A lower level has no effect.
    pub fn raise(&self, level: FormatLevel) {
        self.0.fetch_max(level.0, Ordering::AcqRel);
    }
}
