//! The versions of one key. A head row holds the current version, and each older one has a row under the head's number.
//!
//! An object from before versioning has no head. It is the null version, with sequence number 0, and gets its head at its first change.

use super::{Settings, lock, tree};
use crate::files::dir;
use crate::state::fail::{Done, broken};
use crate::state::record::{decode, encode, load};
use crate::state::tx::Tx;
use crate::state::{clock, keys, level};
use crate::tracking::callers;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{Governance, InodeFlags, Kind, Name, ObjectLock, TimeNs, VersionId, Versioning};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Deserializer, Serialize};
use std::ops::ControlFlow;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    pub sequence: u64,
    /// `None` for a delete marker.
    pub ino: Option<InodeId>,
    pub created: TimeNs,
    /// When it became noncurrent.
    pub superseded: Option<TimeNs>,
    pub lock: ObjectLock,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// Stands for the key in the rows of older versions. 0 while the head is not stored.
    pub number: u64,
    pub current: Version,
    /// The sequence number of the null version.
    pub null: Option<u64>,
    /// Only in a tree, and from format level 7 on. Without one, the record ends before this field.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "departure_if_present")]
    pub departure: Option<Departure>,
}

/// How a file left its path, for the newest delete marker that a change of the tree has caused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Departure {
    /// Of the marker.
    pub sequence: u64,
    /// By the clock of the mount, which is free of the delay until the commit.
    pub at: TimeNs,
    pub cause: Leaving,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Leaving {
    /// On a mount.
    Removed,
    /// The old and the new path share a directory whose path has this many bytes.
    Moved { shared: u16 },
    /// By S3, a lifecycle rule or a restore.
    Deleted,
    /// S3 has uncovered the version below the marker, and the tree could not take it.
    Blocked,
}

fn departure_if_present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Departure>, D::Error> {
    Ok(Option::<Departure>::deserialize(deserializer).unwrap_or_default())
}

impl Head {
    fn new(number: u64, current: Version, null: Option<u64>) -> Self {
        Self { number, current, null, departure: None }
    }

    pub fn departure_of(&self, marker: &Version) -> Option<Departure> {
        self.departure.filter(|departure| departure.sequence == marker.sequence)
    }

    pub fn id(&self, version: &Version) -> VersionId {
        if self.null == Some(version.sequence) { VersionId::Null } else { VersionId::Sequence(version.sequence) }
    }
}

pub(crate) struct History {
    bucket: BucketId,
    /// The root of a flat bucket, whose entry follows the head. In a tree, the head follows the entry.
    root: Option<InodeId>,
    key: Name,
    /// `None` if the key has no version.
    pub head: Option<Head>,
}

/// Whether any key of the bucket has a head.
pub(crate) fn has_any(kv: &(impl KvRead + ?Sized), bucket: BucketId) -> Result<bool, StateError> {
    let (from, mut found) = (keys::version_head(bucket, b""), false);
    kv.scan(&from, &keys::end_of(&from), &mut |_, _| {
        found = true;
        ControlFlow::Break(())
    })?;
    Ok(found)
}

impl History {
    /// `root` is the root of a flat bucket.
    pub fn load(kv: &(impl KvRead + ?Sized), bucket: BucketId, root: InodeId, key: &Name) -> Done<Self> {
        let mut head = load(kv, &keys::version_head(bucket, key))?;
        if head.is_none()
            && let Some(entry) = dir::find(kv, root, key)?
        {
            let created = dir::inode(kv, entry.ino)?.mtime;
            let current = Version { sequence: 0, ino: Some(entry.ino), created, superseded: None, lock: ObjectLock::default() };
            head = Some(Head::new(0, current, Some(0)));
        }
        Ok(Self { bucket, root: Some(root), key: key.clone(), head })
    }

    /// The recorded versions of a path. The tree may be ahead of them.
    pub fn in_tree(kv: &(impl KvRead + ?Sized), bucket: BucketId, key: &Name) -> Done<Self> {
        Ok(Self { bucket, root: None, key: key.clone(), head: load(kv, &keys::version_head(bucket, key))? })
    }

    pub fn of(kv: &(impl KvRead + ?Sized), bucket: BucketId, flat_root: Option<InodeId>, key: &Name) -> Done<Self> {
        match flat_root {
            Some(root) => Self::load(kv, bucket, root, key),
            None => Self::in_tree(kv, bucket, key),
        }
    }

    /// The inode of the current version.
    pub fn object(&self) -> Option<InodeId> {
        self.head?.current.ino
    }

    pub fn current_id(&self) -> Option<VersionId> {
        self.head.map(|head| head.id(&head.current))
    }

    /// The newest version that `is_wanted` accepts.
    pub fn newest(&self, kv: &dyn KvRead, is_wanted: impl Fn(&Version) -> bool) -> Result<Option<Version>, StateError> {
        self.newest_first(kv, u64::MAX).find(|version| version.as_ref().map_or(true, &is_wanted)).transpose()
    }

    /// The versions with sequence numbers below `below`. It reads them in pages, and ends after an error.
    pub fn newest_first(&self, kv: &dyn KvRead, below: u64) -> impl Iterator<Item = Result<Version, StateError>> {
        const PAGE: usize = 16;
        let mut next = Some(below);
        let pages = std::iter::from_fn(move || match self.below(kv, next.take()?, PAGE) {
            Ok(page) => {
                next = page.get(PAGE - 1).map(|last| last.sequence);
                Some(Vec::from_iter(page.into_iter().map(Ok)))
            }
            Err(error) => Some(vec![Err(error)]),
        });
        pages.flatten()
    }

    /// Notes how the marker came about that has just been added.
    pub fn note_departure(&mut self, tx: &mut Tx, at: TimeNs, cause: Leaving) -> Done<()> {
        if let Some(head) = &mut self.head
            && level::has_undelete(tx)?
        {
            head.departure = Some(Departure { sequence: head.current.sequence, at, cause });
            tx.put(keys::version_head(self.bucket, &self.key), encode(&*head));
        }
        Ok(())
    }

    /// Lets a version in a tree refer to another inode with the same contents.
    pub fn move_to(&mut self, tx: &mut Tx, version: Version, ino: InodeId, now: TimeNs) -> Done<()> {
        tree::attach(tx, ino, &self.key, version.sequence)?;
        if version.ino.map_or(Ok(false), |old| tree::detach(tx, old, &self.key, version.sequence))? {
            tree::counting::count(tx, ino, &self.key, version.sequence)?;
        }
        self.rewrite(tx, Version { ino: Some(ino), ..version }, now)
    }

    pub fn key(&self) -> &Name {
        &self.key
    }

    /// The version with this id, or with `None` the current one.
    pub fn find(&self, kv: &(impl KvRead + ?Sized), id: Option<VersionId>) -> Result<Option<(VersionId, Version)>, StateError> {
        let Some(head) = &self.head else { return Ok(None) };
        let sequence = match id {
            None => Some(head.current.sequence),
            Some(VersionId::Null) => head.null,
            Some(VersionId::Sequence(sequence)) => (head.null != Some(sequence)).then_some(sequence),
        };
        let Some(sequence) = sequence else { return Ok(None) };
        Ok(self.at(kv, sequence)?.map(|version| (head.id(&version), version)))
    }

    pub fn at(&self, kv: &(impl KvRead + ?Sized), sequence: u64) -> Result<Option<Version>, StateError> {
        match &self.head {
            Some(head) if head.current.sequence == sequence => Ok(Some(head.current)),
            Some(head) => load(kv, &keys::version(self.bucket, head.number, sequence)),
            None => Ok(None),
        }
    }

    /// Up to `max` versions with sequence numbers below `below`, newest first.
    pub fn below(&self, kv: &(impl KvRead + ?Sized), below: u64, max: usize) -> Result<Vec<Version>, StateError> {
        let (Some(head), Some(newest)) = (&self.head, below.checked_sub(1).filter(|_| max > 0)) else { return Ok(Vec::new()) };
        let mut found = Vec::from_iter((head.current.sequence <= newest).then_some(Ok(head.current)));
        if head.number != 0 && found.len() < max {
            let end = keys::end_of(&keys::versions(self.bucket, head.number));
            kv.scan(&keys::version(self.bucket, head.number, newest), &end, &mut |_, value| {
                found.push(decode(value));
                if found.len() == max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        }
        found.into_iter().collect()
    }

    /// Gives an object from before versioning its head. The caller stores the head.
    fn adopt(&mut self, tx: &mut Tx, settings: &mut Settings, now: TimeNs) -> Done<()> {
        if let Some(head) = self.head.as_mut().filter(|head| head.number == 0) {
            head.number = settings.next_sequence(tx, self.bucket, now)?;
            if let Some(ino) = head.current.ino {
                let mut inode = dir::inode(tx, ino)?;
                inode.flags = inode.flags.with(InodeFlags::VERSION);
                dir::put(tx, ino, &inode);
            }
        }
        Ok(())
    }

    /// Adds a current version, whose inode already has its flag. Returns its id, and the inode of a null version that it replaced.
    pub fn push(
        &mut self,
        tx: &mut Tx,
        settings: &mut Settings,
        ino: Option<InodeId>,
        lock: ObjectLock,
        now: TimeNs,
    ) -> Done<(VersionId, Option<InodeId>)> {
        let is_null = settings.versioning != Versioning::Enabled;
        self.push_as(tx, settings, (ino, lock), is_null, now)
    }

    /// The same, but the caller decides whether it is the null version. Any other version replaces nothing.
    pub fn push_as(
        &mut self,
        tx: &mut Tx,
        settings: &mut Settings,
        version: (Option<InodeId>, ObjectLock),
        is_null: bool,
        now: TimeNs,
    ) -> Done<(VersionId, Option<InodeId>)> {
        self.push_dated(tx, settings, version, is_null, None, now)
    }

    /// The same for a version that has existed `since` an earlier time. The version before it still ages from now.
    pub fn push_dated(
        &mut self,
        tx: &mut Tx,
        settings: &mut Settings,
        (ino, lock): (Option<InodeId>, ObjectLock),
        is_null: bool,
        since: Option<TimeNs>,
        now: TimeNs,
    ) -> Done<(VersionId, Option<InodeId>)> {
        let replaced = if is_null { self.find(tx, Some(VersionId::Null))?.map(|(_, null)| null) } else { None };
        if let Some(null) = &replaced {
            self.remove(tx, null, Governance::Respect, now)?;
        }
        self.adopt(tx, settings, now)?;

        let sequence = settings.next_sequence(tx, self.bucket, now)?;
        let stamp = settings.stamp(tx, now)?;
        let mut earliest = self.head.map_or(0, |head| head.current.created);
        if clock::is_from_wrong_clock(tx, earliest, stamp) && level::has_undelete(tx)? {
            earliest = 0;
        }
        let created = since.map_or(stamp, |since| since.min(stamp).max(earliest));

        if let (None, Some(ino)) = (self.root, ino) {
            tree::attach(tx, ino, &self.key, sequence)?;
        }
        let current = Version { sequence, ino, created, superseded: None, lock };
        let mut head = Head { current, ..self.head.unwrap_or(Head::new(sequence, current, None)) };
        if let Some(Head { current: old, .. }) = self.head {
            tx.put(keys::version(self.bucket, head.number, old.sequence), encode(&Version { superseded: Some(stamp), ..old }));
            if let (None, Some(ino)) = (self.root, old.ino) {
                tree::counting::count(tx, ino, &self.key, old.sequence)?;
            }
        }
        if is_null {
            head.null = Some(sequence);
        }
        callers::note_version(tx, self.bucket, head.number, sequence);

        self.head = Some(head);
        self.store(tx, now)?;
        Ok((head.id(&current), replaced.and_then(|null| null.ino)))
    }

    /// Adds or replaces a version that another cluster has numbered. A replaced one must have the same inode.
    pub fn insert(&mut self, tx: &mut Tx, settings: &mut Settings, version: Version, is_null: bool, now: TimeNs) -> Done<()> {
        let current = Version { superseded: None, ..version };
        let mut head = self.head.unwrap_or(Head::new(0, current, None));
        if head.number == 0 && version.sequence == 0 && version.lock == ObjectLock::default() {
            self.head = Some(Head::new(0, current, Some(0)));
            return self.store_entry(tx, now);
        }

        // As in `set_lock`, every change raises the bucket's number.
        settings.last_sequence = settings.last_sequence.max(version.sequence);
        let number = settings.next_sequence(tx, self.bucket, now)?;
        if head.number == 0 {
            head.number = number;
        }

        if let (None, Some(ino)) = (self.root, version.ino) {
            tree::attach(tx, ino, &self.key, version.sequence)?;
        }
        for ino in version.ino.into_iter().chain(head.current.ino).filter(|_| self.root.is_some()) {
            let mut inode = dir::inode(tx, ino)?;
            inode.flags = inode.flags.with(InodeFlags::VERSION);
            dir::put(tx, ino, &inode);
        }

        let older = if version.sequence < head.current.sequence { version } else { std::mem::replace(&mut head.current, current) };
        if older.sequence < head.current.sequence {
            let superseded = older.superseded.or(Some(head.current.created));
            tx.put(keys::version(self.bucket, head.number, older.sequence), encode(&Version { superseded, ..older }));
        }

        head.null = if is_null { Some(version.sequence) } else { head.null.filter(|null| *null != version.sequence) };
        self.head = Some(head);
        self.store(tx, now)
    }

    /// Removes a version for good, unless it is locked. The next older one takes the place of a current version.
    pub fn remove(&mut self, tx: &mut Tx, version: &Version, governance: Governance, now: TimeNs) -> Done<()> {
        lock::check_removal(tx, &version.lock, governance, now)?;
        let mut head = self.head.ok_or_else(|| broken("a version has no head"))?;
        head.null = head.null.filter(|null| *null != version.sequence);
        callers::forget_version(tx, self.bucket, head.number, version.sequence)?;

        if head.current.sequence == version.sequence {
            self.head = self.below(tx, version.sequence, 1)?.pop().map(|older| {
                tx.delete(keys::version(self.bucket, head.number, older.sequence));
                Head { current: Version { superseded: None, ..older }, ..head }
            });
            if let (None, Some(Head { current: Version { ino: Some(ino), sequence, .. }, .. })) = (self.root, self.head) {
                tree::counting::uncount(tx, self.bucket, ino, &self.key, sequence)?;
            }
        } else {
            tx.delete(keys::version(self.bucket, head.number, version.sequence));
            self.head = Some(head);
        }

        if self.head.is_none() && head.number != 0 {
            tx.delete(keys::version_head(self.bucket, &self.key));
        }
        self.store(tx, now)?;

        if let (None, Some(ino)) = (self.root, version.ino) {
            tree::detach(tx, ino, &self.key, version.sequence)?;
        } else if let Some(ino) = version.ino {
            let mut inode = dir::inode(tx, ino)?;
            inode.flags = inode.flags.without(InodeFlags::VERSION);
            inode.marks.is_released = crate::tracking::quota::deletions::are_released(tx)?;
            dir::drop_link(tx, ino, inode, now)?;
        }
        Ok(())
    }

    /// The caller has checked that the lock may change.
    pub fn set_lock(&mut self, tx: &mut Tx, settings: &mut Settings, version: Version, now: TimeNs) -> Done<()> {
        self.adopt(tx, settings, now)?;
        // A recursive deletion that has already looked for locks sees from this number that it must look again.
        if level::has_level_4(tx)? {
            settings.next_sequence(tx, self.bucket, now)?;
        }
        self.rewrite(tx, version, now)
    }

    fn rewrite(&mut self, tx: &mut Tx, version: Version, now: TimeNs) -> Done<()> {
        let head = self.head.as_mut().ok_or_else(|| broken("a version has no head"))?;
        if head.current.sequence == version.sequence {
            head.current = version;
        } else {
            tx.put(keys::version(self.bucket, head.number, version.sequence), encode(&version));
        }
        self.store(tx, now)
    }

    /// Stores the head, and makes the directory entry agree with it.
    fn store(&self, tx: &mut Tx, now: TimeNs) -> Done<()> {
        if let Some(head) = &self.head {
            tx.put(keys::version_head(self.bucket, &self.key), encode(head));
        }
        self.store_entry(tx, now)
    }

    fn store_entry(&self, tx: &mut Tx, now: TimeNs) -> Done<()> {
        let Some(dir) = self.root else { return Ok(()) };
        let mut root = dir::open(tx, dir)?;
        match (dir::find(tx, dir, &self.key)?, self.head.and_then(|head| head.current.ino)) {
            (Some(entry), Some(ino)) if entry.ino != ino => dir::replace(tx, dir, &mut root, &self.key, entry, ino, Kind::File, now)?,
            (Some(entry), None) => dir::remove(tx, dir, &mut root, &self.key, entry, now)?,
            (None, Some(ino)) => dir::add(tx, dir, &mut root, &self.key, ino, Kind::File, now)?,
            _ => return Ok(()),
        }
        dir::put(tx, dir, &root);
        Ok(())
    }
}
