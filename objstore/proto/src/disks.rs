//! What the metadata keeps about the disk of each OSD, and what its host reports.

use crate::OsdId;
pub use holdfast_objstore_base::real::drive::Drive;
use serde::{Deserialize, Serialize};

/// What a host observes of one of its OSDs. It crosses the network in postcard encoding, so variants are only appended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Observation {
    #[default]
    Serving,
    /// It serves, but has left a call unanswered for this long.
    Slow { seconds: u64 },
    /// It is new, and does not have its shards yet.
    Filling,
    /// It serves, but some of its shards are corrupt or missing.
    Damaged,
    /// The operator has closed it.
    Offline,
    /// Its disk answers, and its node lacks the key. Its data is intact, so it is never given up.
    Locked,
    /// The startup went on without it. It enters service once it is open.
    Late,
    /// It cannot be opened until its filesystem has free space.
    AwaitsSpace,
    /// It could not be opened.
    Missing,
    /// It left service because its disk did not answer. It rejoins when the disk does.
    Hung,
    /// It failed in service.
    Failed,
    /// Its disk was not there at the startup. The service takes it in when it appears.
    Absent,
}

impl Observation {
    pub fn is_in_service(self) -> bool {
        matches!(self, Self::Serving | Self::Slow { .. } | Self::Filling | Self::Damaged)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorCounts {
    pub read: u64,
    pub write: u64,
    pub checksum: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskRecord {
    /// The last opening that changed the record. `errors` already includes its counts.
    pub last: Opening,
    /// The totals since the OSD was created or cleared.
    pub errors: ErrorCounts,
    /// While the OSD is offline: the wall-clock time at which its rebuild starts.
    pub offline_until_ns: Option<u64>,
}

/// What a host has seen since it opened an OSD.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opening {
    /// A replacement has a new log.
    pub log_id: [u8; 16],
    /// Rises with each opening of that log.
    pub epoch: u64,
    pub drives: Vec<Drive>,
    pub errors: ErrorCounts,
}

/// A report may be repeated, because it has totals and no increments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskReport {
    pub osd: OsdId,
    /// The last two openings by this process at most, the older one first.
    pub openings: Vec<Opening>,
    pub offline_until_ns: Option<u64>,
}
