//! Bugs put in on purpose, each at a seam: the checkers must find them, or they are not to be believed.
//!
//! What always holds: nothing of this is in the product; a bug is a wrapper round one of its doors.

mod calls;
mod disk;
mod mirror;
mod roots;
mod shards;

pub use calls::Calls;

use holdfast_meta_server::SnapshotStore;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_proto::shard::ShardService;
use std::sync::Arc;

/// A bug to plant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// The metadata log answers before its flush.
    AckBeforeFlush,
    /// OSDs answer before their flush.
    ShardAckBeforeFlush,
    /// The log is purged up to a checkpoint that is not stable yet.
    PurgeBeforeCheckpoint,
    /// A stripe is acknowledged with one shard fewer than the quorum.
    QuorumOffByOne,
    /// A former record passes for the one that should lie there.
    StaleRecord,
    /// Deletes are acknowledged and not done.
    LostDelete,
    /// A start takes the word of any one device for it that its copy of the log counts.
    StaleMirror,
    /// OSDs say that ranges of ended sessions are fenced, and still take what comes.
    MissingFence,
    /// The root of a snapshot names a stripe that was deleted.
    DanglingRoot,
    /// A replacement takes the old OSD for empty, and does not ask whether stripes need it.
    UncheckedReplace,
    /// A resent command gets a new sequence number, so it runs twice.
    RenumberedRetry,
    /// A flush succeeds although the OSD lost the write in a restart.
    BlindFlush,
    /// A put that asks for a flush is answered as durable without one.
    UnflushedPut,
    /// A delayed drop removes a shard that was rebuilt meanwhile.
    UnfencedDrop,
    /// While one mount is struck, the others fail with EIO.
    BystanderError,
    /// A mount that was struck fails with EIO after it has healed.
    ErrorAfterHealing,
    /// Writes fail with ENOSPC once half of the space is used.
    FullAtHalf,
    /// OSDs report space that they lack, so mounts reserve it.
    OverstatedSpace,
    /// A close syncs its file for the mount's own purposes, ahead of the queue.
    OvertakingSync,
    /// A mount gives up accepted data that finds no space.
    DroppedWhenFull,
    /// A mount that was evicted while it lingered writes its lost data again, after others have read the file.
    LateWrite,
    /// An unlink waits for the accepted data that lacks space. Only a scripted test plants it.
    UnlinkAwaitsSpace,
    /// ENOSPC takes three seconds. Only a scripted test plants it.
    LateRefusal,
    /// `copy_file_range` stores the bytes again. Only a scripted test plants it.
    UnsharedCopy,
    /// Writes are refused until a deleted file has been freed. Only a scripted test plants it.
    DeletedFilesCount,
    /// Mounts save no archive of their closed files. Only a scripted test plants it.
    NoArchive,
    /// A return compares no change counter. Only a scripted test plants it.
    UncheckedReturn,
    /// A voter that has lost its log votes at once. Only a scripted test exposes it, so it is not in [`Bug::ALL`].
    ForgetfulVote,
}

impl Bug {
    pub const ALL: [(&'static str, Bug); 21] = [
        ("ack-before-flush", Bug::AckBeforeFlush),
        ("shard-ack-before-flush", Bug::ShardAckBeforeFlush),
        ("purge-before-checkpoint", Bug::PurgeBeforeCheckpoint),
        ("quorum-off-by-one", Bug::QuorumOffByOne),
        ("stale-record", Bug::StaleRecord),
        ("lost-delete", Bug::LostDelete),
        ("stale-mirror", Bug::StaleMirror),
        ("missing-fence", Bug::MissingFence),
        ("dangling-root", Bug::DanglingRoot),
        ("unchecked-replace", Bug::UncheckedReplace),
        ("renumbered-retry", Bug::RenumberedRetry),
        ("blind-flush", Bug::BlindFlush),
        ("unflushed-put", Bug::UnflushedPut),
        ("unfenced-drop", Bug::UnfencedDrop),
        ("bystander-error", Bug::BystanderError),
        ("error-after-healing", Bug::ErrorAfterHealing),
        ("full-at-half", Bug::FullAtHalf),
        ("overstated-space", Bug::OverstatedSpace),
        ("overtaking-sync", Bug::OvertakingSync),
        ("dropped-when-full", Bug::DroppedWhenFull),
        ("late-write", Bug::LateWrite),
    ];

    /// Whether the search looks for the bug in episodes, which draw either layout.
    pub fn is_in_episodes(self) -> bool {
        matches!(self, Bug::BystanderError | Bug::ErrorAfterHealing | Bug::OvertakingSync | Bug::DroppedWhenFull)
    }

    /// Whether the bug is planted in a networked cluster. The others are planted in a single process.
    pub fn is_networked(self) -> bool {
        matches!(self, Bug::RenumberedRetry | Bug::BlindFlush | Bug::UnflushedPut | Bug::UnfencedDrop | Bug::ForgetfulVote | Bug::LateWrite)
    }
}

/// The door to devices, with a bug in it.
pub fn disk(disk: Arc<dyn Disk>, bug: Option<Bug>) -> Arc<dyn Disk> {
    match bug {
        Some(bug @ (Bug::AckBeforeFlush | Bug::PurgeBeforeCheckpoint)) => Arc::new(disk::Unflushed { inner: disk, bug }),
        Some(Bug::StaleMirror) => Arc::new(mirror::Believing { inner: disk }),
        _ => disk,
    }
}

/// The door to roots of snapshots, with a bug in it.
pub fn roots(store: Arc<dyn SnapshotStore>, bug: Option<Bug>) -> Arc<dyn SnapshotStore> {
    if bug == Some(Bug::DanglingRoot) { Arc::new(roots::Dangling(store)) } else { store }
}

/// Whether an OSD that is to be replaced may hold shards, with a bug in the answer.
pub fn may_hold(truth: bool, bug: Option<Bug>) -> bool {
    truth && bug != Some(Bug::UncheckedReplace)
}

/// An OSD, with a bug in it.
pub fn shards(service: Arc<dyn ShardService>, bug: Option<Bug>) -> Arc<dyn ShardService> {
    match bug {
        Some(
            bug @ (Bug::ShardAckBeforeFlush
            | Bug::QuorumOffByOne
            | Bug::StaleRecord
            | Bug::LostDelete
            | Bug::MissingFence
            | Bug::OverstatedSpace),
        ) => Arc::new(shards::Shards::new(service, bug)),
        _ => service,
    }
}
