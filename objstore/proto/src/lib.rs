//! All that crosses, or will one day cross, a process border: ids, the shard protocol, the metadata protocol.
//!
//! What always holds: ids, counts and sizes are different types; every encoded form starts with a version.
//! What it leaves out: behaviour. Whoever serves a protocol implements its trait; whoever calls it sees only this crate.

pub mod access;
pub mod caller;
pub mod cluster;
pub mod code;
pub mod compression;
pub mod csi;
pub mod disks;
pub mod events;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod gather;
pub mod ids;
pub mod meta;
pub mod outage;
pub mod parity;
pub mod queue;
pub mod replication;
pub mod scan;
pub mod scope;
pub mod scrub;
pub mod sentences;
pub mod shard;
pub mod space;
pub mod stripe;
pub mod topology;

pub use code::{Code, Codec};
pub use ids::*;
pub use stripe::StripeMeta;
