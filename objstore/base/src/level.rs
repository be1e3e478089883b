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

/// What the levels from 5 on allow. Check for a feature, not for a number. `docs/dev/formats/levels.md` describes the formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Stripes above 4 MiB, stripes that small files share, and repacking into them.
    LargeStripes,
    /// The list of worn stripes, and the stored position of compaction.
    Reclamation,
    /// A writer gives up the ids of its failed writes.
    GivenUpStripes,
    /// Stored scrub progress, and the list of spans that have shards.
    ScanRecords,
    /// An OSD builds or pulls shards on request.
    RemoteBuilds,
    /// Several mounts buffer changes of one file or directory.
    Shares,
    /// A read of part of a chunk's map.
    MapParts,
    /// Zones and classes of disks.
    Topology,
    /// Maintenance, and the delay before a rebuild.
    OutagePolicy,
    /// A node's identity on its OSDs, with which it returns after losing its metadata disk.
    DeviceIdentity,
    /// Tokens that only obtain mounts, or only replicate.
    ScopedTokens,
    /// Identity policies, temporary keys, encryption settings and the cluster's S3 settings.
    S3Identities,
    /// Lifecycle rules in a tree, and trees that are cloned from a flat bucket.
    TreeObjects,
    /// Copies and restores keep their source's ETag, and may read from a snapshot.
    StoredCopies,
    /// A hard link into a directory quota in which the file has a name already.
    LinksWithinQuotas,
    Replication,
    /// Changes of an S3 key, and a replica's copy of its source's keys.
    KeyChanges,
    /// A replica's quota limits the result of a round, and a demoted replica follows its source past legal holds.
    ReplicaResults,
    /// Event logs, notification rules and webhooks.
    Events,
    /// Events with the object's headers and the client's name, and a removal for each key below a renamed directory.
    EventDetails,
    /// A bearer token in a webhook's sealed URL.
    BearerTokens,
    /// Each promotion of a replica has a number, and names the one that it replaces.
    NumberedPromotions,
    /// The versions that one round of a replica receives share their data.
    SharedVersions,
    /// A cluster with an S3 store shows there within seconds that it is running.
    StoreHeartbeats,
    /// Stored drive names and error counts, and OSDs that are offline.
    DiskRecords,
    /// A batch carries moves, replacements, unnamed files, truncations, extended attributes and removals of claimed names.
    /// A session may open an inode that it has yet to create.
    QueuedMoves,
    /// A mount asks for the maps or the write delegations of many files at once.
    Prefetches,
    /// Rows that lead from an inode to its names, finished files, and versions in trees.
    TreeHistory,
    /// One call returns a bucket, its rules, an object and the start of its map.
    WholeLookups,
    /// A peek at a directory names the entry or the attributes that it needs.
    NarrowPeeks,
    /// The only mount that locks a file decides its locks itself.
    DelegatedLocks,
    /// OSDs report the space that surely fits, and credits come from that figure.
    SureSpace,
    /// Temporary keys that name a user of an identity provider, and the policy variable for that user.
    SignIn,
    /// Restores check rights and serve ordinary users. A tree's history records how and when each name left.
    Undelete,
    /// The versions that a rename leaves behind count towards the bucket's quota.
    CountedRenames,
    /// A restore replaces a colleague's file for root, and remakes a directory within its user's groups. A snapshot's restore dates
    /// the directories and links that it makes.
    TeamRestores,
    /// Nodes compute the parity of a client's stripe.
    NodeParity,
    /// A client measures its link with requests that touch no disk.
    Echoes,
    /// A mount turns an idle write delegation into a read delegation.
    Downgrades,
    /// The stored lease says that a mount is read-only, or that its session is ending.
    LeaseMarks,
    /// The leader tells a mount how many mounts are adding to a quota.
    SharedQuotaWindows,
    /// Sealing keys have generations, and retired keys are kept.
    KeyRotation,
    /// Quotas for users and groups.
    OwnerQuotas,
    /// A versioned tree records the same events for S3's deletions as a flat bucket.
    UniformEvents,
    /// A directory that returns because S3 has removed a delete marker leaves again with its last key.
    UncoveredDirectories,
    /// A restore takes the owner of a directory for a member of a team, if nobody else can reach that directory.
    EnclosedTeams,
    /// A mount loads a map in bounded pages, and asks which of its chunks have moved.
    MapPages,
    /// One message reads ranges of many shards.
    RangeReads,
    /// A bucket has a device class for its short writes.
    FastClasses,
    /// OSDs compress shards.
    Compression,
    /// Tokens whose mounts refuse changes by root.
    RootSquash,
    /// The commit of a background copy leaves out what has become shared since it was planned.
    UnsharedCopies,
    /// A mount guesses attributes by inode number and lists directories ahead. Its guesses send hints to other holders.
    Guesses,
    /// The session of a silent mount outlives its lease, until another client needs what it holds.
    Lingering,
    /// A stalled mount reports its queued names, so that other clients can use their directory.
    WaitingNames,
    /// A deleted file can leave its quotas before it is freed, and a removed version leaves them at once.
    ReleasedOrphans,
    /// Root's `chown` passes quotas, an uncovered version must fit them, and a refusal names its quota.
    /// The default limit does not apply to the users that gateways run as.
    QuotaCallers,
}

impl Feature {
    pub const fn level(self) -> FormatLevel {
        use Feature::*;
        match self {
            NarrowPeeks | DelegatedLocks | SureSpace => FormatLevel::V7,
            DiskRecords => FormatLevel::V6,
            EventDetails | BearerTokens | NumberedPromotions | SharedVersions => FormatLevel::V7,
            LargeStripes | Reclamation | GivenUpStripes | ScanRecords | RemoteBuilds | Shares | MapParts | Topology | OutagePolicy
            | DeviceIdentity | ScopedTokens | S3Identities | TreeObjects | StoredCopies | LinksWithinQuotas | Replication => {
                FormatLevel::V5
            }
            KeyChanges | ReplicaResults | StoreHeartbeats | QueuedMoves | Prefetches => FormatLevel::V6,
            Events | TreeHistory | WholeLookups => FormatLevel::V6,
            RootSquash | UnsharedCopies => FormatLevel::V9,
            KeyRotation => FormatLevel::V8,
            Compression => FormatLevel::V9,
            SignIn => FormatLevel::V7,
            NodeParity | Echoes => FormatLevel::V8,
            Undelete => FormatLevel::V7,
            CountedRenames | TeamRestores | UniformEvents | UncoveredDirectories => FormatLevel::V8,
            EnclosedTeams => FormatLevel::V9,
            MapPages | RangeReads => FormatLevel::V8,
            FastClasses => FormatLevel::V9,
            Guesses => FormatLevel::V9,
            Downgrades | LeaseMarks | SharedQuotaWindows | OwnerQuotas => FormatLevel::V8,
            Lingering | WaitingNames => FormatLevel::V9,
            ReleasedOrphans | QuotaCallers => FormatLevel::V9,
        }
    }
}

/// The refusal of a feature, with the level that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this needs format level {0}; run `holdfast admin upgrade` first")]
pub struct NeedsLevel(pub FormatLevel);

impl FormatLevel {
    pub fn has(self, feature: Feature) -> bool {
        self >= feature.level()
    }

    pub fn require(self, feature: Feature) -> Result<(), NeedsLevel> {
        if self.has(feature) { Ok(()) } else { Err(NeedsLevel(feature.level())) }
    }
}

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

    pub fn has(&self, feature: Feature) -> bool {
        self.get().has(feature)
    }

    pub fn require(&self, feature: Feature) -> Result<(), NeedsLevel> {
        self.get().require(feature)
    }

    /// Call only once `level` is durable in the metadata or committed in the cluster files. A lower level has no effect.
    pub fn raise(&self, level: FormatLevel) {
        self.0.fetch_max(level.0, Ordering::AcqRel);
    }
}
