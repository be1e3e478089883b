//! What the operator does about a disk, as a word for programs and as advice for people.

use holdfast_objstore_proto::OsdId;
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Remedy {
    ReconnectOrReplace,
    /// No stored data needs the disk.
    ReplaceOrRemove,
    /// The OSD rejoins by itself when its disk responds.
    AwaitDisk,
    FreeSpace,
    BringOnline,
    ProvideKey,
    AwaitRebuild,
    AwaitRepair,
    CheckNetwork,
    /// The OSD rejoins by itself when its disk is connected or mounted.
    ConnectOrReplace,
    /// A remedy of a later release.
    #[serde(other)]
    Other,
}

/// What the advice for a disk depends on, beside its remedy.
#[derive(Debug, Clone, Copy, Default)]
pub struct Circumstances<'a> {
    /// `None` for several OSDs.
    pub osd: Option<&'a str>,
    /// The line has named the disk's host, where a replacement must run.
    pub names_host: bool,
    /// The node's metadata replica has stopped with the disk.
    pub had_replica: bool,
    /// Some data is unreadable, so the disk may have its only shards.
    pub is_data_unreadable: bool,
}

impl Remedy {
    /// What a disk with this remedy is, after "osd.1 is".
    pub fn fault(self) -> &'static str {
        match self {
            Self::ReconnectOrReplace | Self::ConnectOrReplace | Self::ReplaceOrRemove => "lost",
            Self::AwaitDisk => "unresponsive",
            Self::FreeSpace => "out of space",
            Self::BringOnline => "offline",
            Self::ProvideKey => "encrypted and locked",
            Self::AwaitRebuild => "rebuilding",
            Self::AwaitRepair => "damaged",
            Self::CheckNetwork => "unreachable",
            Self::Other => "impaired",
        }
    }

    pub fn advice(self, given: Circumstances<'_>) -> String {
        let (id, each) = given.osd.map_or(("OSD", " for each"), |id| (id, ""));
        let there = if given.names_host { " there" } else { "" };
        let restart = if given.had_replica { "restart the node, which copies its metadata back, then " } else { "" };
        let replace = format!("{restart}run `holdfast disk replace {id} NEW_DISK`{there}");

        match self {
            Self::ReconnectOrReplace if given.is_data_unreadable => "reconnect the disk and restart, and do not erase it".into(),
            Self::ConnectOrReplace if given.is_data_unreadable => "connect or mount the disk, and do not erase it".into(),
            // The replica needs the restart in any case, which also takes back a disk that works again.
            Self::ReconnectOrReplace | Self::ConnectOrReplace | Self::ReplaceOrRemove if given.had_replica => format!("{replace}{each}"),
            Self::ReconnectOrReplace => format!("reconnect the disk and restart, or {replace}{each}"),
            Self::ConnectOrReplace => format!("connect or mount the disk, and it rejoins by itself; if it is dead, {replace}{each}"),
            Self::ReplaceOrRemove => format!("no data needs the disk, so {replace} or `holdfast disk remove {id}`{each}"),
            Self::AwaitDisk if given.is_data_unreadable => "wait until the disk responds, and do not erase it".into(),
            Self::AwaitDisk => format!("wait, because the disk rejoins with its data when it responds; if it never does, {replace}{each}"),
            Self::FreeSpace => "free some space on its filesystem, and it rejoins with its data".into(),
            Self::BringOnline => format!("run `holdfast disk online {id}`{each}, or replace the disk"),
            Self::ProvideKey => "restart its node with the right `--disk-key-file`, and do not erase the disk".into(),
            Self::AwaitRebuild => "wait for the repair".into(),
            Self::AwaitRepair => "wait for the repair, and replace the disk if this recurs".into(),
            Self::CheckNetwork => "check its node, and the network to the leader".into(),
            Self::Other => "`holdfast status --all` has the details".into(),
        }
    }
}

/// The advice in the condition of one OSD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NextStep {
    pub remedy: Remedy,
    pub osd: OsdId,
    pub names_host: bool,
}

impl fmt::Display for NextStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.osd.to_string();
        f.write_str(&self.remedy.advice(Circumstances { osd: Some(&id), names_host: self.names_host, ..Circumstances::default() }))
    }
}
