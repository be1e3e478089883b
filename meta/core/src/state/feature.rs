//! The rules that changed with the levels from 5 on. Replay needs all of them, because every log starts at level 1.

use holdfast_objstore_base::level::{FormatLevel, NeedsLevel};

/// Check for a feature, not for a number. `docs/dev/formats/levels.md` describes the formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    /// Stripes above 4 MiB, stripes that small files share, and repacking into them.
    LargeStripes,
    /// The list of worn stripes, and the stored position of compaction.
    Reclamation,
    /// A writer gives up the ids of its failed writes.
    GivenUpStripes,
    /// Stored scrub progress, and the list of spans that have shards.
    ScanRecords,
    /// Several mounts buffer changes of one file or directory.
    Shares,
    /// Zones and classes of disks.
    Topology,
    /// Maintenance, and the delay before a rebuild.
    OutagePolicy,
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
    /// Each promotion of a replica has a number, and names the one that it replaces.
    NumberedPromotions,
    /// The versions that one round of a replica receives share their data.
    SharedVersions,
    /// Stored drive names and error counts, and OSDs that are offline.
    DiskRecords,
    /// Rows that lead from an inode to its names, finished files, and versions in trees.
    TreeHistory,
    /// Restores check rights and serve ordinary users. A tree's history records how and when each name left.
    Undelete,
    /// The versions that a rename leaves behind count towards the bucket's quota.
    CountedRenames,
    /// A restore replaces a colleague's file for root, and remakes a directory within its user's groups. A snapshot's restore dates
    /// the directories and links that it makes.
    TeamRestores,
    /// Quotas for users and groups.
    OwnerQuotas,
    /// A versioned tree records the same events for S3's deletions as a flat bucket.
    UniformEvents,
    /// A directory that returns because S3 has removed a delete marker leaves again with its last key.
    UncoveredDirectories,
    /// A restore takes the owner of a directory for a member of a team, if nobody else can reach that directory.
    EnclosedTeams,
    /// A bucket has a device class for its short writes.
    FastClasses,
    /// OSDs compress shards.
    Compression,
    /// Tokens whose mounts refuse changes by root.
    RootSquash,
    /// A deleted file can leave its quotas before it is freed, and a removed version leaves them at once.
    ReleasedOrphans,
    /// Root's `chown` passes quotas, an uncovered version must fit them, and a refusal names its quota.
    /// The default limit does not apply to the users that gateways run as.
    QuotaCallers,
    /// Events and versions name who has made the change.
    Callers,
}

impl Feature {
    const fn level(self) -> FormatLevel {
        use Feature::*;
        match self {
            LargeStripes | Reclamation | GivenUpStripes | ScanRecords | Shares | Topology | OutagePolicy | ScopedTokens | S3Identities
            | TreeObjects | StoredCopies | LinksWithinQuotas | Replication => FormatLevel::V5,
            KeyChanges | ReplicaResults | Events | DiskRecords | TreeHistory => FormatLevel::V6,
            EventDetails | NumberedPromotions | SharedVersions | Undelete => FormatLevel::V7,
            CountedRenames | TeamRestores | OwnerQuotas | UniformEvents | UncoveredDirectories => FormatLevel::V8,
            EnclosedTeams | FastClasses | Compression | RootSquash | ReleasedOrphans | QuotaCallers => FormatLevel::V9,
            Callers => FormatLevel::V10,
        }
    }
}

pub(crate) trait Features {
    fn has(self, feature: Feature) -> bool;
    fn require(self, feature: Feature) -> Result<(), NeedsLevel>;
}

impl Features for FormatLevel {
    fn has(self, feature: Feature) -> bool {
        self >= feature.level()
    }

    fn require(self, feature: Feature) -> Result<(), NeedsLevel> {
        if self.has(feature) { Ok(()) } else { Err(NeedsLevel(feature.level())) }
    }
}
