//! Names each metadata command and its feature. The matches are exhaustive, so a new variant does not compile until it is listed here.

use super::feature::Feature;
use holdfast_objstore_proto::access::S3Change;
use holdfast_objstore_proto::events::EventChange;
use holdfast_objstore_proto::meta::{
    BucketChange, Change, CodeChange, Command, HistoryChange, HoldChange, ProtectionChange, QuotaChange, RangeContent, RepackChange,
    RestoreStep, SnapshotChange, VersionChange, WriteMode,
};
use holdfast_objstore_proto::replication::ReplicationChange;
use holdfast_objstore_proto::topology::TopologyChange;

trait Variant {
    fn name(&self) -> &'static str;
}

macro_rules! commands {
    ($($feature:ident: $($variant:ident)*;)*) => {
        const COMMANDS: &[&str] = &[$($(stringify!($variant),)*)*];

        fn describe(command: &Command) -> (Feature, &'static str) {
            match command { $($(Command::$variant { .. } => (Feature::$feature, stringify!($variant)),)*)* }
        }
    };
}

macro_rules! changes {
    ($($change:ident: $($variant:ident)*;)*) => {
        const CHANGES: &[&str] = &[$($(concat!(stringify!($change), "::", stringify!($variant)),)*)*];

        $(impl Variant for $change {
            fn name(&self) -> &'static str {
                match self { $($change::$variant { .. } => concat!(stringify!($change), "::", stringify!($variant)),)* }
            }
        })*
    };
}

commands! {
    Files: OpenSession CloseSession GrantStripes GrantInodes Create Link Unlink Rmdir Rename SetAttr Truncate Publish CreateBucket
        ReapOrphan ForgetStripes Pack Relocate RelocateUnshared Restage RaiseIncarnation RaiseFormatLevel OpenLeasedSession UpdateMap
        DiscardStripes SetXattr CreateUnnamed Batch RenameWithWhiteout ReportClock ReapOrphans RecordScan ChangeLease SetAttrAs
        NoteReads;
    LostMounts: Evict;
    Clones: DeleteBucket Bucket;
    Objects: PutObject DeleteObject CreateUpload PutPart CompleteUpload AbortUpload SetObjectHeader PutObjectWithUmask
        CompleteUploadWithUmask DeleteObjectWithAgent;
    Degraded: SwapStripe SetDiskRecords;
    Copies: ChangeRange;
    Operating: CreateAccessKey DeleteAccessKey SetRepairShare S3 SetOutagePolicy ChangeTopology;
    Codes: ChangeCodes;
    Backups: SetUnconfirmed Hold;
    Snapshots: Snapshot Restore;
    Versions: Protect ChangeVersion History;
    Lifecycle: Expire;
    Quotas: Quota;
    Events: Events;
    Repacking: Repack;
    SharedWrites: Write;
    Replicas: Replication;
}

changes! {
    Change: Create Link Unlink Rmdir Rename SetAttr Publish CreateClaimed Move UnlinkClaimed RenameClaimed CreateUnnamed Empty SetXattr;
    BucketChange: Clone Delete Rename Step CloneAsTree;
    CodeChange: Begin DefaultChosen Home Bucket Reencoded Follow;
    EventChange: SetRules Keep Listen CreateWebhook SetWebhook DeleteWebhook Delivered Trim;
    HoldChange: Begin Seal Complete Release Purge GiveWay NameFile;
    ProtectionChange: EnableVersioning SuspendVersioning Lock Lifecycle;
    QuotaChange: Set BeginCensus Count Counted SetOwners CountOwners Release NoteGatewayUser SetBucket;
    RepackChange: Split List Unlist SetPaused;
    ReplicationChange: Pin Unpin Attach Demote Configure RequestRound RequestVerification ReleaseHeld Begin RollBack Receive Advance
        Confirm Verified Promote Follow;
    RestoreStep: Copy Link Remove Attributes;
    SnapshotChange: Create Delete Purge Schedule CreateBeforeRestore;
    TopologyChange: Zone OsdClass BucketClass BucketFastClass Compress;
    VersionChange: Delete Header Retention LegalHold Restore RestoreAs;
    HistoryChange: IndexNames Finish MarkIncomplete Walk Separate Purge WriteRefused;
    S3Change: CreateKey NewBuckets DisksEncrypted ReplaceKey CopyKeys ReplaceWholeKey NoteKeyUses;
    WriteMode: Claimed At Append;
    RangeContent: Unchanged Hole Copy;
}

pub fn all() -> impl Iterator<Item = &'static str> {
    COMMANDS.iter().chain(CHANGES).copied()
}

/// The command's feature, and the names of the command and of the changes inside it.
pub fn names(command: &Command) -> (Feature, Vec<&'static str>) {
    let mut names = match command {
        Command::Batch(steps) => steps.iter().map(|step| step.change.name()).collect(),
        Command::Bucket(change) => vec![change.name()],
        Command::ChangeCodes(change) => vec![change.name()],
        Command::History(change) => vec![change.name()],
        Command::Events(change) => vec![change.name()],
        Command::Hold(change) => vec![change.name()],
        Command::Protect { change, .. } => vec![change.name()],
        Command::Quota(change) => vec![change.name()],
        Command::Repack(change) => vec![change.name()],
        Command::Replication(_, change) => vec![change.name()],
        Command::Restore(step) => vec![step.name()],
        Command::Snapshot(change) => vec![change.name()],
        Command::ChangeTopology(change) => vec![change.name()],
        Command::ChangeVersion { change, .. } => vec![change.name()],
        Command::S3(change) => vec![change.name()],
        Command::Write(mode, _) => vec![mode.name()],
        Command::ChangeRange(range) => vec![range.content.name()],
        _ => Vec::new(),
    };

    let (feature, name) = describe(command);
    names.push(name);
    (feature, names)
}
