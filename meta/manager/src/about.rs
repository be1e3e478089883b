//! What a condition is about, so that nothing has to read it from the sentence.

use crate::condition::{Condition, Finding};
use crate::remedy::Remedy;
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct About {
    /// The id of an OSD or a node, such as `osd.2`.
    pub subject: Option<String>,
    /// The host that has found the condition in itself.
    pub host: Option<String>,
    /// The data directory with the affected copy of the metadata.
    pub directory: Option<String>,
    pub remedy: Option<Remedy>,
}

/// An OSD or a node. It is displayed as its label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Named {
    id: String,
    label: String,
}

impl Named {
    pub fn new(id: impl fmt::Display, label: String) -> Named {
        Named { id: id.to_string(), label }
    }

    pub(crate) fn id(&self) -> &str {
        &self.id
    }
}

impl fmt::Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label)
    }
}

impl Condition {
    pub(crate) fn about(&self) -> About {
        let disk = |osd: &dyn fmt::Display, remedy| About { subject: Some(osd.to_string()), remedy, ..About::default() };
        match self {
            Self::OsdLost(osd, _, step) | Self::UnusedOsdLost(osd, _, step) | Self::OsdOutOfService(osd, _, _, step) => {
                disk(osd, Some(step.remedy))
            }
            Self::OsdOffline(osd) => disk(osd, Some(Remedy::BringOnline)),
            Self::OsdLocked(osd) => disk(osd, Some(Remedy::ProvideKey)),
            Self::OsdRebuilding(osd, _) => disk(osd, Some(Remedy::AwaitRebuild)),
            Self::OsdDamaged(osd, _) => disk(osd, Some(Remedy::AwaitRepair)),
            Self::OsdUnreachable(osd, _) => disk(osd, Some(Remedy::CheckNetwork)),
            Self::OsdUnreported(osd, _) => disk(osd, None),
            Self::NodeDown(named)
            | Self::NodeInMaintenance(named, _)
            | Self::NodeExpectedBack(named, ..)
            | Self::CorruptShards(named, _)
            | Self::MissingShards(named, _)
            | Self::IdentityRestored(named, _)
            | Self::SlowDisk(named, _)
            | Self::DefectiveDisk(named) => About { subject: Some(named.id.clone()), ..About::default() },
            Self::ReplicaStopped(node, _, dir) => About { subject: Some(node.id.clone()), directory: dir.clone(), ..About::default() },
            Self::LogCopyBehind(_, dir) | Self::MetadataDirectoryMissing(dir) => About { directory: Some(dir.clone()), ..About::default() },
            _ => About::default(),
        }
    }
}

impl Finding {
    /// Whether it concerns the metadata in this data directory.
    pub fn is_about_directory(&self, dir: &str) -> bool {
        self.about.directory.as_deref() == Some(dir)
    }

    /// Whether it says that the metadata replica of this node has stopped.
    pub fn is_stopped_replica_of(&self, node: &str) -> bool {
        self.code == "ReplicaStopped" && self.about.subject.as_deref() == Some(node)
    }
}
