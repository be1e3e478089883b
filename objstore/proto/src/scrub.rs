//! The steps in which an OSD verifies its own device, and the progress of scrubs as the metadata stores it.

use crate::shard::ShardKey;
use crate::{OsdId, StripeId};
use holdfast_objstore_base::clock::WallNs;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Depth {
    /// Compares the metadata with what the OSDs hold.
    Light,
    /// Also reads every block.
    Deep,
}

/// Where an OSD's pass over its device continues. Only that OSD interprets it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubCursor {
    /// A replacement has another log, and starts from the beginning.
    pub log: u64,
    /// The end of the log when the pass began, as generation and block. The pass skips later records, so it always ends.
    pub until: (u32, u32),
    pub segment: u32,
    pub block: u32,
}

/// Every step may be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScrubStep {
    /// Lists the shards that earlier reads found damaged. It reads nothing.
    KnownDamage,
    /// Verifies the next shards in device order. `None` begins a pass.
    Read(Option<ScrubCursor>),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scrubbed {
    /// With the stripe digest from each header. Only the metadata knows whether that is the right one.
    pub intact: Vec<(ShardKey, u64)>,
    /// They failed a check, or were part of a read that failed.
    pub suspects: Vec<ShardKey>,
    /// `None` at the end of the pass.
    pub next: Option<ScrubCursor>,
}

/// A scrub in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    pub depth: Depth,
    pub started_ns: WallNs,
    /// The last stripe of a scrub that goes by stripe: incarnation, group, counter.
    pub after: Option<(u32, u32, u64)>,
    pub stripes: u64,
    /// Bytes verified.
    pub bytes: u64,
    /// Shards found missing or corrupt.
    pub faults: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    pub started_ns: WallNs,
    pub ended_ns: WallNs,
    pub stripes: u64,
    pub bytes: u64,
    pub faults: u64,
}

/// One OSD's part of a deep scrub, until it is complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DevicePass {
    pub osd: OsdId,
    /// Everything on the OSD was verified or written after this time.
    pub verified_ns: WallNs,
    pub cursor: Option<ScrubCursor>,
}

/// What survives a restart and a change of leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubRecord {
    pub running: Option<Running>,
    pub light: Option<Ended>,
    pub deep: Option<Ended>,
    /// Until a scrub has ended, the periods count from here.
    pub since_ns: WallNs,
    /// The running scrub has the OSDs read their own devices.
    pub is_by_device: bool,
    /// The pass of an unavailable OSD stays here after its scrub has ended.
    pub passes: Vec<DevicePass>,
    /// Damage that is not repaired yet, with the shards as bits.
    pub damaged: Vec<(StripeId, u64)>,
    /// Stripes beyond repair.
    pub lost: Vec<StripeId>,
}
