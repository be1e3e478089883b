//! What the metadata keeps about the disk of each OSD, and what its host reports. Both need `Feature::DiskRecords`.

use crate::OsdId;
pub use holdfast_objstore_base::real::drive::Drive;
use serde::{Deserialize, Serialize};

/// The failure of an OSD that the operator has taken offline. The leader recognises it in a heartbeat by this text.
pub const OFFLINE: &str = "it was taken offline";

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
