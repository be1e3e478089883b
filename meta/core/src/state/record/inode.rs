//! An inode's record.

use crate::state::fail::{Done, broken};
use crate::tracking::usage::Charge;
use holdfast_objstore_proto::meta::{Attr, InodeFlags, Kind, MetaError, MetaResult, Name, ProjectId, TimeNs};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub(crate) struct Inode {
    pub bucket: BucketId,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub rdev: u32,
    pub nlink: u32,
    pub size: u64,
    /// Bytes of all its chunk maps, those beyond a cut included until they are reaped.
    pub mapped: u64,
    pub atime: TimeNs,
    pub mtime: TimeNs,
    pub ctime: TimeNs,
    pub btime: TimeNs,
    pub change: u64,
    pub number: u64,
    pub body: Body,
    /// Only at format level 3. Without one, the record ends before this field.
    #[serde(skip_serializing_if = "ProjectId::is_none", deserialize_with = "project_if_present")]
    pub project: ProjectId,
    #[serde(skip)]
    pub flags: InodeFlags,
    #[serde(skip)]
    pub marks: Marks,
    /// What the record added to its accounts when it was decoded or last resized. `None` for a new inode.
    #[serde(skip)]
    pub stored: Option<Charge>,
}

/// What the history of a tree and the quotas note about an inode. Clients never see it. Only from format level 6 on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Marks {
    /// Versions refer to the inode. They keep it as a name does, and do not count in `nlink`.
    pub has_versions: bool,
    /// Its writer was cut off.
    pub is_incomplete: bool,
    /// The orphan counts for no quota. A new name, version or size ends that. Needs format level 9.
    pub is_released: bool,
}

impl Marks {
    /// Bits of the stored mode, above those of [`InodeFlags`].
    const HAS_VERSIONS: u32 = 1 << 26;
    const IS_INCOMPLETE: u32 = 1 << 27;
    const IS_RELEASED: u32 = 1 << 30;

    fn pack(self, mode: u32) -> u32 {
        mode | (u32::from(self.has_versions) * Self::HAS_VERSIONS)
            | (u32::from(self.is_incomplete) * Self::IS_INCOMPLETE)
            | (u32::from(self.is_released) * Self::IS_RELEASED)
    }

    fn unpack(word: u32) -> (Self, u32) {
        let marks = Self {
            has_versions: word & Self::HAS_VERSIONS != 0,
            is_incomplete: word & Self::IS_INCOMPLETE != 0,
            is_released: word & Self::IS_RELEASED != 0,
        };
        (marks, word & !(Self::HAS_VERSIONS | Self::IS_INCOMPLETE | Self::IS_RELEASED))
    }
}

fn project_if_present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ProjectId, D::Error> {
    Ok(ProjectId::deserialize(deserializer).unwrap_or_default())
}

/// The flags are stored in the upper half of the mode.
impl Serialize for Inode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let marks = Marks { is_released: self.is_released(), ..self.marks };
        Self::serialize(&Self { mode: marks.pack(self.flags.pack(self.mode)), ..self.clone() }, serializer)
    }
}

impl<'de> Deserialize<'de> for Inode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let packed = Self::deserialize(deserializer)?;
        let (marks, word) = Marks::unpack(packed.mode);
        let (flags, mode) = InodeFlags::unpack(word);
        let mut inode = Self { flags, marks, mode, ..packed };
        inode.marks.is_released = inode.is_released();
        Ok(Self { stored: Charge::of(&inode), ..inode })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Body {
    File {
        /// Disjoint, ascending: chunk ranges whose maps died in a truncation and are not yet all reaped.
        cuts: Vec<Cut>,
        /// The hidden orphan that stands for the cuts.
        tail: Option<InodeId>,
        /// The reaper has begun: the inode is gone for everyone else.
        reaping: bool,
    },
    Dir {
        /// Itself for a root.
        parent: InodeId,
        next_cookie: u64,
        /// Made (or changed) through a mount: it does not vanish with its last key.
        explicit: bool,
        /// Root of a flat bucket: names are whole keys.
        flat: bool,
    },
    Symlink {
        target: Name,
    },
    Fifo,
    Socket,
    CharDev,
    BlockDev,
}

/// Chunk maps in `from..to` that were born at or before inode number `number` are dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cut {
    pub from: u32,
    pub to: u32,
    pub number: u64,
}

impl Body {
    pub fn file() -> Body {
        Body::File { cuts: Vec::new(), tail: None, reaping: false }
    }
    /// First cookie of a directory: 1 and 2 are `.` and `..`.
    pub fn dir(parent: InodeId, explicit: bool, flat: bool) -> Body {
        Body::Dir { parent, next_cookie: 3, explicit, flat }
    }
}

impl Inode {
    pub fn new(attr: Attr, body: Body) -> Self {
        let Attr { bucket, mode, uid, gid, rdev, nlink, size, mapped, atime, mtime, ctime, btime, change, number, flags, .. } = attr;
        let (project, stored) = (ProjectId::NONE, None);
        Self {
            bucket,
            mode,
            uid,
            gid,
            rdev,
            nlink,
            size,
            mapped,
            atime,
            mtime,
            ctime,
            btime,
            change,
            number,
            body,
            project,
            flags,
            marks: Marks::default(),
            stored,
        }
    }
    /// Records a change at `now` that one of [`crate::files::rules`] describes.
    pub fn change_by(
        &mut self,
        kv: &impl crate::KvRead,
        ino: InodeId,
        now: TimeNs,
        rule: impl FnOnce(&mut Attr) -> MetaResult<()>,
    ) -> Done<()> {
        self.changed(kv, now);
        let mut attr = Attr { mapped: self.mapped, ..self.attr(ino) };
        match rule(&mut attr) {
            Err(MetaError::Failed(why)) => return Err(broken(why).into()),
            result => result?,
        }
        *self = Self {
            project: self.project,
            stored: self.stored,
            marks: self.marks,
            ..Self::new(attr, std::mem::replace(&mut self.body, Body::Fifo))
        };
        Ok(())
    }
    pub fn kind(&self) -> Kind {
        match self.body {
            Body::File { .. } => Kind::File,
            Body::Dir { .. } => Kind::Dir,
            Body::Symlink { .. } => Kind::Symlink,
            Body::Fifo => Kind::Fifo,
            Body::Socket => Kind::Socket,
            Body::CharDev => Kind::CharDev,
            Body::BlockDev => Kind::BlockDev,
        }
    }
    pub fn is_dir(&self) -> bool {
        matches!(self.body, Body::Dir { .. })
    }
    /// Whether a name or a version keeps the inode. Any other is an orphan.
    pub fn is_linked(&self) -> bool {
        self.nlink > 0 || self.marks.has_versions
    }
    pub fn is_released(&self) -> bool {
        self.marks.is_released && !self.is_linked()
    }
    pub fn reaping(&self) -> bool {
        matches!(self.body, Body::File { reaping: true, .. })
    }
    pub fn cuts(&self) -> &[Cut] {
        match &self.body {
            Body::File { cuts, .. } => cuts,
            _ => &[],
        }
    }
    /// Whether a chunk map born at `born` died in a truncation.
    pub fn dead(&self, chunk: u32, born: u64) -> bool {
        self.cuts().iter().any(|c| c.from <= chunk && chunk < c.to && born <= c.number)
    }
    pub fn attr(&self, ino: InodeId) -> Attr {
        // What a cut killed is not the file's any more, though it is still counted; how much of it there is, only reaping tells.
        let mapped = if self.cuts().is_empty() { self.mapped } else { self.mapped.min(self.size.saturating_add(4095) & !4095) };
        Attr {
            ino,
            bucket: self.bucket,
            kind: self.kind(),
            mode: self.mode,
            uid: self.uid,
            gid: self.gid,
            rdev: self.rdev,
            nlink: self.nlink,
            size: self.size,
            mapped,
            atime: self.atime,
            mtime: self.mtime,
            ctime: self.ctime,
            btime: self.btime,
            change: self.change,
            number: self.number,
            flags: self.flags,
        }
    }
    /// Stamps a change of attributes.
    pub fn changed(&mut self, kv: &impl crate::KvRead, now: TimeNs) {
        self.ctime = if crate::state::clock::is_from_wrong_clock(kv, self.ctime, now) { now } else { self.ctime.max(now) };
        self.change += 1;
    }
}
