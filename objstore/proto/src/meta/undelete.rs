//! The pages of `holdfast versions`, and the requests that a user makes for them through a mount.

use super::{Kind, Name, TimeNs, VersionId};
use crate::caller::{Actor, Caller};
use crate::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

/// The entry of a copy's record that names its source, if that is a version of the same key. The commit removes it.
pub const RESTORE_HEADER: &str = "holdfast-restore";
/// The start of the attribute names through which a program asks its mount for versions.
pub const XATTR_VERSIONS_PREFIX: &str = "system.holdfast.versions.";
/// The largest value of such an attribute.
pub const VERSIONS_PIECE_BYTES: usize = 32 << 10;
/// Every restored file has the user's groups in its command.
pub const USER_GROUPS_MAX: usize = 256;

/// Where a page begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryCursor {
    /// Empty for the first page.
    pub key: Name,
    /// A listing continues with the versions of `key` below this sequence number. A restore ignores all versions from this number on.
    pub below: u64,
    /// The leader's time at the first page of a restore.
    pub began: TimeNs,
    /// The first and the last moment of the deletion that a restore undoes.
    pub deletion: Option<(TimeNs, TimeNs)>,
}

impl Default for HistoryCursor {
    fn default() -> Self {
        Self { key: Name::new(), below: u64::MAX, began: 0, deletion: None }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    pub key: Name,
    pub sequence: u64,
    pub path: Name,
    pub id: VersionId,
    /// `None` for a delete marker.
    pub kind: Option<Kind>,
    pub size: u64,
    pub created: TimeNs,
    pub is_current: bool,
    pub is_locked: bool,
    pub is_incomplete: bool,
    /// What a restore or a purge does with the version.
    pub fate: Option<Fate>,
    /// No version has the contents of the time that the restore asks for.
    pub is_nearest: bool,
    /// Why the version does not return, or what differs when it does.
    pub reason: Option<String>,
    /// Only its actor leaves the leader for a client, beside the page. See [`actors_of`].
    #[serde(skip)]
    pub caller: Option<Caller>,
}

/// The actor of each entry. Empty if none has one, as is always so below format level 10.
pub fn actors_of(entries: &[HistoryEntry]) -> Vec<Option<Actor>> {
    if entries.iter().all(|entry| entry.caller.is_none()) {
        return Vec::new();
    }
    entries.iter().map(|entry| entry.caller.as_ref().map(|caller| caller.actor.clone())).collect()
}

/// The inverse of [`actors_of`].
pub fn set_actors(entries: &mut [HistoryEntry], actors: Vec<Option<Actor>>) {
    for (entry, actor) in entries.iter_mut().zip(actors) {
        entry.caller = actor.map(Caller::from);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fate {
    Restored,
    Overwritten,
    /// The path has other contents, and the restore does not overwrite.
    Changed,
    /// Something else is at the path or above it.
    Blocked,
    /// Its return would give somebody new rights, or the user may not restore it.
    Skipped,
    /// A journal or a lock whose database or repository does not return with it.
    Withheld,
    /// It was deleted before the latest deletion.
    Older,
    Purged,
    /// A purge leaves the version, or a restore has nothing better than the present file.
    Kept,
}

/// The entries of one page, and the start of the next. A page can be empty before the end.
pub type HistoryPage = (Vec<HistoryEntry>, Option<HistoryCursor>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreTarget {
    /// The last version of each missing path.
    All,
    /// What the latest deletion has removed.
    Last,
    At(TimeNs),
    /// This long before the first page.
    Ago(TimeNs),
    /// One version of the path itself.
    Version(VersionId),
    /// The same version, but the path stays as it is. The data goes into an empty file of the user. Needs format level 10.
    Copy {
        version: VersionId,
        into: InodeId,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionRestore {
    pub target: RestoreTarget,
    pub overwrites: bool,
    pub is_dry_run: bool,
}

/// A caller of a mount, as its kernel has named it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub uid: u32,
    pub groups: Vec<u32>,
    /// False if the caller may be in further groups.
    pub has_all_groups: bool,
    /// No mode and no ACL restricts it.
    pub is_root: bool,
    /// The directory that the caller has reached. It sees nothing outside.
    pub top: InodeId,
}

/// What a program asks of its mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserRequest {
    /// From [`User::top`], as are the paths in the answer.
    pub path: Name,
    /// `None` lists the versions.
    pub restore: Option<VersionRestore>,
}

/// What the mount then asks of the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserQuery {
    pub bucket: BucketId,
    pub user: User,
    pub request: UserRequest,
    /// It may name the files of other users, so it stays in the mount.
    pub cursor: HistoryCursor,
}

/// One page, as the program gets it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserReply {
    Page { entries: Vec<HistoryEntry>, is_last: bool },
    Failed(String),
}

impl UserRequest {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a request encodes")
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

impl UserReply {
    /// The actors follow the reply, where an older program ignores them.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = postcard::to_vec(self).expect("a reply encodes");
        let actors = if let Self::Page { entries, .. } = self { actors_of(entries) } else { Vec::new() };
        if !actors.is_empty() {
            bytes.extend(postcard::to_vec(&actors).expect("actors encode"));
        }
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut reply, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        if let Self::Page { entries, .. } = &mut reply
            && !rest.is_empty()
        {
            set_actors(entries, postcard::from_bytes(rest).ok()?);
        }
        Some(reply)
    }
}
