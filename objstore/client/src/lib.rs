//! Stripes over many OSDs: fan-out, quorum, hedging, decoding, deletion, behind one trait.
//!
//! What always holds: a stripe is immutable once written; a read returns verified bytes or an error, never wrong bytes.
//! What it leaves out: names, inodes, when to publish. Metadata decides what is reachable.

mod cluster;
#[cfg(feature = "testing")]
pub mod conformance;
mod demand;
pub mod disk_cache;
mod down;
pub mod external;
#[cfg(feature = "testing")]
pub mod fake;
mod metrics;
pub mod objects;
pub mod remote;
mod repair;
pub mod space;
mod upkeep;
mod watched;

pub use cluster::{ClassLayout, Cluster, Config, FlashObstacle, HANGS, OsdChange, Stream, writable_code, write_quorum};
pub use demand::{DEMAND_UNIT, maintenance};
pub use down::DownOsd;
#[cfg(feature = "testing")]
pub use fake::Fake;
pub use holdfast_objstore_ec::placement::{Site, Survival};
pub use holdfast_objstore_ec::tolerance::{Tolerance, default_code, tolerance};
pub use metrics::Metrics;
pub use objects::*;
pub use repair::{CountingSink, RepairSink, ShardFault};
pub use upkeep::{ClientDemand, Examined, Impairment, MoveFilter, Outlook, Placed, Rebuild, Standing, Upkeep, Usage, repair_reserve};
pub use watched::Watched;
