//! Keeps redundancy: finds shards that are missing, corrupt or in the wrong place, and has them made anew.
//!
//! What always holds: a stripe's record changes only by compare-and-swap, after what it will name is stable and was read back. One
//! stripe is in one hand at a time. What could not be repaired is not forgotten: it is looked at again when OSDs change and now and then.
//! Queues are bounded; what does not fit is found again by the next walk. Clients keep their share of the devices.
//!
//! The parts: [`queue`](Repair) (fewest survivors first), the worker that empties it, *walks* that hold what OSDs hold against what
//! records name (after a start, a loss, a replacement), *scrubs*, which also have the shards read, and
//! [`reconcile`], which fences what ended sessions may still send and drops what they left.
//! What it leaves out: which OSDs there are and what becomes of them (the operator, through `fs/daemon`), and the arithmetic.

mod by_osd;
mod census;
mod codes;
mod config;
mod cursor;
mod damage;
mod doubled;
mod graves;
mod harm;
pub mod locate;
mod membership;
mod mend;
mod metrics;
mod pace;
mod pass;
mod progress;
mod queue;
mod ration;
mod rebalance;
pub mod reconcile;
mod records;
mod repair;
mod scrub;
mod spans;
mod walk;

pub use census::Census;
pub use codes::Obstacle;
pub use config::Config;
pub use harm::Harm;
pub use holdfast_objstore_proto::scrub::Depth;
pub use membership::Survey;
pub use metrics::Metrics;
pub use pace::CopyPace;
pub use progress::Progress;
pub use rebalance::Rebalance;
pub use reconcile::Reconciler;
pub use records::{BucketCode, Ranges, Records, Reencoding};
pub use repair::Repair;
pub use scrub::{ScrubState, ScrubStatus, ScrubStore};
pub use walk::{Begun, Ticket};
