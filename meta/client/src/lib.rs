//! The seam between those who use metadata and the service that keeps it.
//!
//! What always holds: what a [`Meta`] answers is linearizable; a session that was evicted gets [`MetaError::Evicted`]
//! from every call, for ever.
//! What it leaves out: POSIX (fs/vfs) and S3 (objstore/s3) rules about when to call what.

mod busiest;
mod delegation;
pub mod dismissals;
mod guess;
pub mod ids;
mod located;
pub mod locks;
pub mod losses;
pub mod map_part;
pub mod remote;
pub mod retry;
mod seam;
pub mod takeover;
pub mod timed;
mod traffic;

pub use busiest::{Busiest, Consumer, Loads};
pub use delegation::{
    ByteRanges, CREATOR_STAMP, Claim, Claimed, Delegations, DirPage, DirQuery, Glimpsed, NameChanges, PREFETCH_MAX, Prefetched,
    WaitingNames, Wanted,
};
pub use guess::{Guess, GuessReply, Hint};
pub use holdfast_meta_core::{finished::QUIET_NS, limits, rules};
pub use holdfast_objstore_proto::meta::{MetaError, MetaResult};
pub use holdfast_objstore_rpc::Appended;
pub use located::{Located, LocatedObject, ObjectQuery};
pub use map_part::MapPart;
pub use seam::*;
pub use traffic::Traffic;
