//! Objects and their versions in the working tree of a replica.
//!
//! The locks that bind are those of the newest complete point. An unfinished round can therefore always be rolled back.

use super::receive::Receiver;
use super::{Goal, replica};
use crate::files::dir;
use crate::state::fail::{Done, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::limits::KEY_BYTES_MAX;
use crate::state::record::{Body, Inode};
use crate::state::tx::Tx;
use crate::tracking::snapshot::view::View;
use crate::tracking::versions::tree::{self, directories, records};
use crate::tracking::versions::{History, Settings, Version, lock};
use crate::{KvRead, format_level};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Governance, Kind, Name, ObjectLock, TimeNs};
use holdfast_objstore_proto::replication::{FileId, FileState, VersionState};

/// The year 2189. Sequence numbers follow the clock, and later sums with them must not overflow.
const TIME_MAX: TimeNs = TimeNs::MAX / 4 * 3;

fn check_version(new: &VersionState, settings: &Settings, is_tree: bool) -> Done<()> {
    let fits = |kind| match kind {
        Kind::File => !is_tree || !records::is_record(&new.key),
        _ => is_tree && new.key == records::key(&records::path_of(&new.key), kind),
    };
    let is_valid = new.sequence <= TIME_MAX.unsigned_abs()
        && new.superseded.iter().chain([&new.created]).all(|time| (0..=TIME_MAX).contains(time))
        && if new.sequence == 0 { new.is_null && new.object.is_some() && !is_tree } else { settings.is_versioned() }
        && (new.lock == ObjectLock::default() || settings.has_lock && new.object.is_some())
        && new.object.as_ref().is_none_or(|object| fits(object.kind));
    if is_valid { Ok(()) } else { invalid("the bucket cannot have such a version") }
}

/// The parts of a version's old lock that its new lock does not continue.
pub(super) fn uncovered(mut old: ObjectLock, new: ObjectLock) -> ObjectLock {
    old.legal_hold.take_if(|_| new.legal_hold == Some(true));
    old.retention.take_if(|old| new.retention.is_some_and(|new| new.mode == old.mode && new.until_ms >= old.until_ms));
    old
}

impl Receiver {
    pub fn put_version(&mut self, tx: &mut Tx, new: &VersionState) -> Done<()> {
        let mut settings = Settings::of(tx, self.files.bucket)?;
        let is_tree = self.is_tree_with_versions(tx)?;
        check_version(new, &settings, is_tree)?;

        self.change_history(tx, &new.key, |this, tx, history| {
            this.check_lock(tx, &new.key, new.sequence, Some(new))?;
            let mut kept = None;
            match history.at(tx, new.sequence)? {
                Some(old) if this.object_id(tx, &old)? == new.object.as_ref().map(|object| object.id) => kept = old.ino,
                Some(Version { ino: Some(old), .. }) if is_tree && new.object.is_some() => {
                    tree::detach(tx, old, &new.key, new.sequence)?;
                    this.keep_for_round(tx, old)?;
                }
                Some(old) => this.discard(tx, history, old)?,
                None => {}
            }

            let ino = match (&new.object, kept) {
                (None, _) => None,
                (Some(object), _) if is_tree => Some(this.shared_inode(tx, object, new.is_whole)?),
                (Some(object), Some(ino)) => {
                    this.files.bind(tx, object.id, ino, this.round.number);
                    this.update(tx, object)?;
                    Some(ino)
                }
                (Some(_), None) if !new.is_whole => return invalid("it refers to an object that the replica does not have"),
                (Some(object), None) => {
                    let (ino, inode) = this.new_file(tx, object)?;
                    dir::put(tx, ino, &inode);
                    Some(ino)
                }
            };

            let version = Version { sequence: new.sequence, ino, created: new.created, superseded: new.superseded, lock: new.lock };
            history.insert(tx, &mut settings, version, new.is_null, this.ctx.now)
        })
    }

    fn is_tree_with_versions(&self, tx: &Tx) -> Done<bool> {
        Ok(self.files.flat_root.is_none() && Settings::of(tx, self.files.bucket)?.is_versioned())
    }

    /// The inode of a version in a tree. Names and other versions may refer to it too.
    fn shared_inode(&mut self, tx: &mut Tx, object: &FileState, is_whole: bool) -> Done<InodeId> {
        match self.files.find(tx, object.id)? {
            // The record of a directory is a copy, which never has a name.
            Some((_, inode)) if inode.kind() != object.kind || inode.is_dir() && inode.nlink > 0 => invalid("its inode has another use"),
            Some((ino, _)) => {
                if is_whole {
                    self.files.bind(tx, object.id, ino, self.round.number);
                    self.update(tx, object)?;
                }
                Ok(ino)
            }
            None if !is_whole => invalid("it refers to an object that the replica does not have"),
            None => {
                let (ino, inode) = self.new_file(tx, object)?;
                dir::put(tx, ino, &Inode { nlink: 0, ..inode });
                Ok(ino)
            }
        }
    }

    /// Whether the inode holds data that a lock of the newest point may protect.
    pub fn may_be_locked(&self, tx: &Tx, ino: InodeId) -> Done<bool> {
        if !Settings::of(tx, self.files.bucket)?.has_lock {
            return Ok(false);
        }
        let shown = View::of(tx.before(), &self.shown.snapshot);
        for (key, sequence) in tree::versions_of(tx, ino, usize::MAX)? {
            if self.files.history(&shown, &key)?.at(&shown, sequence)?.is_some_and(|old| old.ino == Some(ino)) {
                return Ok(true);
            }
        }
        Ok(self.files.flat_root.is_some())
    }

    pub fn remove_version(&mut self, tx: &mut Tx, key: &Name, sequence: u64) -> Done<()> {
        self.change_history(tx, key, |this, tx, history| {
            let Some(old) = history.at(tx, sequence)? else { return Ok(()) };
            this.check_lock(tx, key, sequence, None)?;
            this.discard(tx, history, old)
        })
    }

    /// The root keeps its times.
    fn change_history(&mut self, tx: &mut Tx, key: &Name, change: impl FnOnce(&mut Self, &mut Tx, &mut History) -> Done<()>) -> Done<()> {
        if self.is_tree_with_versions(tx)? {
            let is_directory = directories::is_key(key) && directories::have_versions(tx, &Settings::of(tx, self.files.bucket)?)?;
            let path = if is_directory { key.slice(..key.len() - 1) } else { records::path_of(key) };
            if path.len() > crate::files::paths::PATH_BYTES_MAX
                || path.ends_with(b"/")
                || crate::commands::object::why_no_path(&path).is_some()
            {
                return invalid("it is not a path");
            }
            let mut history = self.files.history(tx, key)?;
            return change(self, tx, &mut history);
        }

        let root = self.files.root;
        let Inode { mtime, ctime, body: Body::Dir { flat: true, .. }, .. } = dir::open(tx, root)? else {
            return invalid("a tree bucket has no versions");
        };
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            return invalid("it is not a key");
        }

        let mut history = History::load(tx, self.files.bucket, root, key)?;
        change(self, tx, &mut history)?;
        let changed = dir::open(tx, root)?;
        dir::put(tx, root, &Inode { mtime, ctime, ..changed });
        Ok(())
    }

    fn object_id(&self, kv: &dyn KvRead, version: &Version) -> Done<Option<FileId>> {
        Ok(version.ino.map(|ino| self.files.id(kv, ino)).transpose()?)
    }

    /// The caller has checked the lock.
    fn discard(&mut self, tx: &mut Tx, history: &mut History, version: Version) -> Done<()> {
        history.remove(tx, &Version { lock: ObjectLock::default(), ..version }, Governance::Respect, self.ctx.now)?;
        match version.ino {
            Some(ino) if self.files.flat_root.is_none() => self.keep_for_round(tx, ino)?,
            Some(ino) => self.count_loss(1, dir::inode(tx, ino)?.mapped),
            None => {}
        }
        Ok(())
    }

    /// A source may have lifted a legal hold or bypassed governance between two points, so only compliance retention binds its records.
    /// From format level 6 on, the same applies to the rollback of a failback. The leader holds a point whose locked version vanishes.
    fn check_lock(&self, tx: &Tx, key: &Name, sequence: u64, new: Option<&VersionState>) -> Done<()> {
        if !Settings::of(tx, self.files.bucket)?.has_lock {
            return Ok(());
        }
        let shown = View::of(tx.before(), &self.shown.snapshot);
        let Some(old) = self.files.history(&shown, key)?.at(&shown, sequence)? else { return Ok(()) };
        let passes_holds = format_level(tx)?.has(Feature::ReplicaResults);
        let follows_source =
            matches!(self.round.goal, Goal::Pull { .. }) || (passes_holds && replica::active(tx, self.files.bucket)?.is_demoted);
        let mut binding = old.lock;
        let governance = if follows_source { Governance::Bypass } else { Governance::Respect };
        binding.legal_hold.take_if(|_| follows_source);
        // The trusted time lags after downtime. The point keeps the version, and expires only after the trusted time has passed `now`.
        binding.retention.take_if(|retention| follows_source && passes_holds && retention.until_ms <= self.ctx.now / 1_000_000);
        let id = self.object_id(&shown, &old)?;
        // In a tree, a version moves to a copy. The leader holds the older point if that copy has other data.
        let is_same = |object: &FileState| Some(object.id) == id || self.files.flat_root.is_none();
        if let Some(new) = new.filter(|new| new.object.as_ref().map_or(id.is_none(), is_same)) {
            binding = uncovered(binding, new.lock);
        }
        lock::check_removal(tx, &binding, governance, self.ctx.now)
    }
}
