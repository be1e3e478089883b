//! Builds the [`Rescue`] of a session that has just ended, from the journal and the inodes. No I/O.

use super::Returns;
use super::journal::{Journal, Noted, merged};
use super::rescue::{Creation, Data, Item, Link, Obstacle, Rescue};
use crate::inode::{Inode, State};
use crate::tables::session::Session;
use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{AttrChange, Change, Kind, Name, XATTR_ACCESS_ACL, XATTR_DEFAULT_ACL};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The uncommitted data of an inode.
pub(crate) enum Contents {
    Clean,
    /// It changes what the file had before.
    Update,
    /// The file is new, but a writer is at work or bytes are missing.
    Unfinished,
    Kept(KeptFile),
}

pub(crate) struct KeptFile {
    pub size: u64,
    pub committed_size: u64,
    /// Disjoint.
    pub pieces: BTreeMap<u64, Bytes>,
    /// Its last writer is gone, and the close succeeded.
    pub is_closed: bool,
    pub has_replaced: bool,
    /// Other files may depend on its changes.
    pub is_update: bool,
}

type Place = (InodeId, Name);

/// What the lost steps have done to one inode.
#[derive(Default)]
struct Changes {
    creation: Option<Creation>,
    attrs: AttrChange,
    xattrs: Vec<(Name, Option<Bytes>)>,
    /// The committed directories below which it has had a name. A batch that was sent may have put it there.
    needs: BTreeSet<InodeId>,
}

/// The result of the lost steps.
#[derive(Default)]
struct Replay {
    inodes: BTreeMap<InodeId, Changes>,
    added: BTreeMap<Place, InodeId>,
    /// The directories that have lost more than new names.
    spoilt: BTreeSet<InodeId>,
    /// The committed inodes that were renamed, and the files that were emptied or updated.
    moved: BTreeSet<InodeId>,
    updated: BTreeSet<InodeId>,
}

impl Replay {
    fn of(journal: &Journal) -> Self {
        let mut replay = Self::default();
        for noted in journal.values() {
            replay.change_inode(noted);
            replay.change_names(noted);
        }
        replay
    }

    fn is_new(&self, ino: InodeId) -> bool {
        self.inodes.get(&ino).is_some_and(|changes| changes.creation.is_some())
    }

    fn create(&mut self, ino: InodeId, creation: Creation, attrs: AttrChange) {
        self.inodes.insert(ino, Changes { creation: Some(creation), attrs, ..Changes::default() });
    }

    fn change_inode(&mut self, noted: &Noted) {
        match &noted.change {
            Change::Create { ino, mode, owner, rdev, target, .. } | Change::CreateClaimed { ino, mode, owner, rdev, target, .. } => {
                let attrs = AttrChange { mode: Some(*mode), uid: Some(owner.uid), gid: Some(owner.gid), ..AttrChange::default() };
                self.create(*ino, Creation { rdev: *rdev, target: target.clone() }, attrs);
            }
            Change::CreateUnnamed { ino, .. } => self.create(*ino, Creation { rdev: 0, target: Bytes::new() }, AttrChange::default()),
            Change::SetAttr { ino, change } => {
                let attrs = &mut self.inodes.entry(*ino).or_default().attrs;
                *attrs = merged(attrs, change);
            }
            Change::SetXattr(set) => self.inodes.entry(set.ino).or_default().xattrs.push((set.name.clone(), set.value.clone())),
            Change::Empty { ino, .. } => _ = self.updated.insert(*ino),
            _ => {}
        }
    }

    fn change_names(&mut self, noted: &Noted) {
        let (removed, added) = noted.names();
        if let Some((dir, name)) = removed
            && self.added.remove(&(dir, name.clone())).is_none()
        {
            self.spoilt.insert(dir);
            self.spoilt.extend(added.map(|(dir, _)| dir));
            self.moved.insert(noted.inodes[1].ino);
        }

        let Some((dir, name)) = added else { return };
        let ino = noted.inodes[1].ino;
        if self.added.insert((dir, name.clone()), ino).is_none() && noted.has_victim() {
            self.spoilt.insert(dir);
        }

        let needs = if self.is_new(dir) { self.inodes[&dir].needs.clone() } else { BTreeSet::from([dir]) };
        self.inodes.entry(ino).or_default().needs.extend(needs);
    }
}

/// The names of inodes, as the mount's programs have last seen them.
struct Places {
    root: InodeId,
    /// The uncommitted names come first. The flag is set for committed ones.
    of: BTreeMap<InodeId, Vec<(Place, bool)>>,
}

impl Places {
    /// Finds the names of all directories, and of the `wanted` inodes.
    fn find(root: InodeId, replay: &Replay, inodes: &[Arc<Inode>], wanted: &BTreeSet<InodeId>) -> Self {
        let mut of = BTreeMap::<InodeId, Vec<(Place, bool)>>::new();
        for (place, ino) in &replay.added {
            of.entry(*ino).or_default().push((place.clone(), false));
        }

        for dir in inodes.iter().filter(|inode| inode.kind == Kind::Dir) {
            let st = dir.state.lock();
            let cached = BTreeMap::from_iter(st.cached_entries().filter(|(_, ino)| wanted.contains(ino)));
            for (name, ino) in cached.into_iter().filter(|(name, _)| !replay.added.contains_key(&(dir.ino, (*name).clone()))) {
                of.entry(ino).or_default().push(((dir.ino, name.clone()), true));
            }
        }

        for inode in inodes.iter().filter(|inode| !replay.is_new(inode.ino) && (inode.kind == Kind::Dir || wanted.contains(&inode.ino))) {
            let st = inode.state.lock();
            if let Some(place) = st.kernel.place().or_else(|| st.track.place.clone()) {
                of.entry(inode.ino).or_insert_with(|| vec![(place, true)]);
            }
        }

        Self { root, of }
    }

    /// `dir` and the directories above it, without the root. The flag is false if the chain breaks before the root.
    fn chain(&self, mut dir: InodeId) -> (Vec<InodeId>, bool) {
        let mut chain = Vec::new();
        // Caches that were read at different times could form a cycle.
        while dir != self.root && !chain.contains(&dir) {
            chain.push(dir);
            let Some(places) = self.of.get(&dir) else { break };
            dir = places[0].0.0;
        }
        (chain, dir == self.root)
    }

    fn path(&self, dir: InodeId, name: &[u8]) -> Vec<u8> {
        let name_of = |dir: &InodeId| self.of.get(dir).map_or_else(|| format!("<inode {}>", dir.0).into(), |places| places[0].0.1.clone());
        let mut parts = Vec::from_iter(self.chain(dir).0.iter().rev().map(name_of));
        parts.push(Bytes::copy_from_slice(name));
        parts.join(&b'/')
    }

    fn links(&self, ino: InodeId) -> Vec<Link> {
        let link =
            |&((dir, ref name), is_committed): &(Place, bool)| Link { dir, name: name.clone(), path: self.path(dir, name), is_committed };
        match self.of.get(&ino) {
            Some(places) => places.iter().map(link).collect(),
            // No inode has the number 0, so such a file stays in the archive.
            None => vec![link(&((InodeId(0), format!("<inode {}>", ino.0).into()), true))],
        }
    }
}

/// `None` if the inode has nothing that could return. An update is added to `replay`.
fn item_of(inode: &Inode, replay: &mut Replay, places: &Places, is_above_new: bool) -> Option<Item> {
    let (ino, kind, links) = (inode.ino, inode.kind, places.links(inode.ino));
    let has_new_link = links.iter().any(|link| !link.is_committed);
    let mut st = inode.state.lock();
    if st.is_nameless() || replay.is_new(ino) && !has_new_link {
        return None;
    }

    let mut obstacle = st.track.was_locked.then_some(Obstacle::Locked);
    let data = match st.take_contents() {
        // The session has ended just after the acknowledgement of its Publish.
        Contents::Clean if kind == Kind::File && replay.is_new(ino) && st.size() > 0 => return None,
        Contents::Clean if kind == Kind::File && replay.is_new(ino) => Some(Data::new(0, false, [])),
        // The bucket has it under its former name.
        Contents::Clean if replay.moved.contains(&ino) => return None,
        Contents::Clean if has_new_link => None,
        Contents::Clean if replay.inodes.contains_key(&ino) && (st.namespace.is_private() || is_above_new) => None,
        Contents::Clean | Contents::Unfinished => return None,
        Contents::Update => {
            replay.updated.extend((!replay.is_new(ino)).then_some(ino));
            return None;
        }
        Contents::Kept(KeptFile { size, committed_size, pieces, is_closed, has_replaced, is_update }) => {
            let mut data = Data::new(size, !is_closed, pieces);
            let is_supplement = committed_size > 0 && data.absent_bytes() > 0;
            data.is_partial |= is_supplement;

            replay.updated.extend(is_update.then_some(ino));
            obstacle = obstacle.or((!is_closed).then_some(Obstacle::Open)).or(has_replaced.then_some(Obstacle::Replacement));
            // The same, if that Publish had only a part of the file.
            obstacle = obstacle.or((is_supplement && replay.is_new(ino)).then_some(Obstacle::Changed));
            Some(data)
        }
    };

    let changes = replay.inodes.get(&ino);
    let creation = changes.and_then(|changes| changes.creation.clone());
    let mut needs = changes.map(|changes| changes.needs.clone()).unwrap_or_default();
    needs.extend(creation.is_none().then_some(ino));
    if data.is_some() {
        needs.extend(links.iter().filter(|link| link.is_committed).map(|link| link.dir));
    }

    let own = st.attr.as_ref().map(|attr| AttrChange {
        mode: Some(attr.mode),
        uid: Some(attr.uid),
        gid: Some(attr.gid),
        atime: Some(attr.atime),
        mtime: Some(attr.mtime),
        ctime: None,
    });
    let attrs = own.or(changes.map(|changes| changes.attrs)).unwrap_or_default();
    let mut xattrs = changes.map(|changes| changes.xattrs.clone()).unwrap_or_default();
    settle_acls(&mut xattrs, &st, creation.is_some());

    Some(Item { ino, kind, creation, attrs, xattrs, links, data, needs, obstacle })
}

/// Gives `xattrs` the ACLs as programs have last seen them, with the entries that follow the mode.
/// A new inode states them even if it has none, because its directory may have another default ACL than at its creation.
fn settle_acls(xattrs: &mut Vec<(Name, Option<Bytes>)>, st: &State, is_new: bool) {
    let Some((attr, known)) = st.attr.as_ref().zip(st.known_xattrs()) else { return };
    let acls = [(XATTR_ACCESS_ACL, attr.kind != Kind::Symlink), (XATTR_DEFAULT_ACL, attr.kind == Kind::Dir)];

    for (acl, is_possible) in acls {
        if is_possible && (is_new || xattrs.iter().any(|(name, _)| name == acl)) {
            xattrs.retain(|(name, _)| name != acl);
            xattrs.push((Name::from_static(acl), known.shown(acl, attr.mode)));
        }
    }
}

/// Whether a change that stays lost may be one on which the item depends.
fn follows_other_loss(item: &Item, replay: &Replay, places: &Places, has_moved_dir: bool) -> bool {
    // Below a directory whose rename is lost, the file would appear under another path.
    let has_other_path = |link: &Link| {
        let (chain, is_whole) = places.chain(link.dir);
        has_moved_dir && (!is_whole || chain.iter().any(|dir| replay.moved.contains(dir)))
    };
    let is_in_spoilt = |link: &Link| replay.spoilt.contains(&link.dir);

    replay.moved.contains(&item.ino)
        || replay.updated.iter().any(|file| !places.of.contains_key(file))
        || item.needs.iter().any(|dir| replay.spoilt.contains(dir))
        || item.links.iter().any(|link| is_in_spoilt(link) || has_other_path(link))
}

impl Returns {
    /// Also returns whether the rescue has everything that the session has lost.
    pub(super) fn capture(&self, ended: &Session, inodes: &[Arc<Inode>]) -> Option<(Rescue, bool)> {
        let _settled = self.settling.lock();
        // An operation that has seen the session alive notes its entry before it unlocks its inodes.
        let unclean = BTreeSet::from_iter(inodes.iter().filter(|inode| !inode.state.lock().is_clean()).map(|inode| inode.ino));
        let mut replay = Replay::of(&std::mem::take(&mut *self.journal.lock()));
        let places = Places::find(self.tables.root, &replay, inodes, &unclean);

        let new_dirs = BTreeSet::from_iter(replay.added.keys().map(|(dir, _)| *dir));
        let above_new = BTreeSet::from_iter(new_dirs.into_iter().flat_map(|dir| places.chain(dir).0));
        let changed = Vec::from_iter(inodes.iter().filter(|inode| unclean.contains(&inode.ino)));
        // The acknowledged commands of an unfinished batch have committed these.
        let is_committed = |inode: &&&Arc<Inode>| {
            let st = inode.state.lock();
            !replay.inodes.contains_key(&inode.ino)
                && !replay.updated.contains(&inode.ino)
                && !st.has_dirty_data()
                && !st.data.has_dropped_data()
        };
        let committed = BTreeSet::from_iter(changed.iter().filter(is_committed).map(|inode| inode.ino));
        let mut items =
            Vec::from_iter(changed.iter().filter_map(|inode| item_of(inode, &mut replay, &places, above_new.contains(&inode.ino))));
        if items.iter().all(|item| item.kind == Kind::Dir || item.is_only_attributes()) {
            return None;
        }

        let updated_dirs = replay.updated.iter().filter_map(|file| places.of.get(file)).flatten().map(|((dir, _), _)| *dir);
        replay.spoilt.extend(updated_dirs);
        let has_moved_dir = changed.iter().any(|inode| inode.kind == Kind::Dir && replay.moved.contains(&inode.ino));
        let incarnation = ended.meta.incarnation_for_returns();
        let common =
            self.tables.config.stops_after_eviction.then_some(Obstacle::Stopped).or(incarnation.is_none().then_some(Obstacle::Level));
        for item in &mut items {
            let follows = follows_other_loss(item, &replay, &places, has_moved_dir);
            item.obstacle = common.or(item.obstacle).or(follows.then_some(Obstacle::OtherLoss));
        }
        items.retain(|item| item.obstacle.is_none() || !item.is_only_attributes());
        items.sort_by_cached_key(|item| (item.kind != Kind::Dir, places.chain(item.links[0].dir).0.len(), item.ino));

        let rescued = BTreeSet::from_iter(items.iter().filter(|item| item.obstacle.is_none()).map(|item| item.ino));
        let is_covered = |inode: &&Arc<Inode>| {
            let is_gone = replay.is_new(inode.ino) && !places.of.contains_key(&inode.ino) && inode.state.lock().opens == 0;
            rescued.contains(&inode.ino)
                || committed.contains(&inode.ino)
                || is_gone
                || inode.kind == Kind::Dir && !replay.inodes.contains_key(&inode.ino)
        };
        let is_everything = replay.spoilt.is_empty() && changed.iter().all(is_covered);

        let needed = BTreeSet::from_iter(items.iter().flat_map(|item| item.needs.iter().copied()));
        let version_of = |inode: &Arc<Inode>| Some((inode.ino, inode.state.lock().acknowledged_version()?));
        let versions = inodes.iter().filter(|inode| needed.contains(&inode.ino)).filter_map(version_of).collect();
        let ended_at = self.tables.clock.wall_ns() / 1_000_000_000;

        Some((Rescue { session: ended.id, incarnation, ended_at, versions, items }, is_everything))
    }
}
