//! Gives a version its path again, for the command and for S3. Missing directories return first, with their owner, mode, ACL and quota.
//!
//! The file is always an inode that no mount has seen, so it is never a hard link. A path never leads through a symbolic link.
//! From format level 7 on, [`clearance`] decides the rights.

use super::access::{Access, SET_ID_BITS};
use super::clearance::{self, Clearance, Requester};
use super::sharing::{blank_copy, is_unseen};
use super::{directories, records, separate, versions_of};
use crate::KvRead;
use crate::commands::object::{self, Spot};
use crate::files::{dir, rules, xattr};
use crate::sessions::ids;
use crate::state::fail::{Done, broken};
use crate::state::feature::{Feature, Features};
use crate::state::record::{Body, Inode};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use crate::tracking::finished::Watched;
use crate::tracking::quota;
use crate::tracking::versions::{History, Version};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{ACL_HEADER, InodeFlags, Kind, MetaError, Name, Owner, Selection, TimeNs, XATTR_CAPABILITY};

/// For a directory without a record.
const PRIVATE_MODE: u32 = 0o700;

struct Undelete<'a> {
    ctx: Ctx,
    watched: &'a Watched,
    /// Directories that were created from this time on keep their mtime.
    began: TimeNs,
    /// `None` below format level 7.
    clearance: Option<Clearance>,
    /// Directories return only to hold the key, like those that a PUT makes.
    has_implicit_parents: bool,
}

pub(super) fn place(tx: &mut Tx, ctx: Ctx, watched: &Watched, key: &Name, version: &Version, requester: Requester) -> Done<()> {
    let Some(mut ino) = version.ino else { return Ok(()) };
    let mut undelete = Undelete::begin(tx, ctx, watched, key, version, requester)?;
    undelete.has_implicit_parents = matches!(requester, Requester::S3) && level::format_level(tx)?.has(Feature::UncoveredDirectories);
    let access = undelete.clearance.as_ref().map(|clearance| &clearance.access);

    let path = key.slice_ref(key.strip_suffix(b"\0").unwrap_or(key));
    if requester.overwrites()
        && dir::inode(tx, ino)?.kind() == Kind::Symlink
        && let Some((parent, name, _)) = object::symlink_at(tx, &watched.record, &path)?
    {
        return undelete.link_record(tx, parent, &name, &path, ino, None).map(drop);
    }

    let spot = object::locate_path(tx, &watched.record, &path)?;
    if directories::is_key(key) {
        let directory = undelete.directory_of_key(tx, spot, version.created)?;
        return directories::uncover(tx, ctx, directory, ino);
    }
    if spot.found.is_some() && (!requester.overwrites() || records::is_record(key)) {
        return Err(MetaError::Exists.into());
    }

    let original = dir::inode(tx, ino)?;
    let parent = undelete.make_parents(tx, &spot, version.created)?;
    if records::is_record(key) {
        return undelete.link_record(tx, parent, &spot.name, &records::path_of(key), ino, access).map(drop);
    }

    let replaced = undelete.clearance.as_ref().and_then(|clearance| clearance.replaced);
    let is_limited = undelete.clearance.as_ref().is_some_and(|clearance| clearance.is_limited);
    let loses_capability = original.flags.intersects(InodeFlags::CAPABILITY)
        && (!requester.is_administrator() || replaced.map_or(Ok(false), |present| differ_in_capability(tx, ino, present))?);
    // S3 uncovers a version with its own S3 ACL. The command adds a version, and the old one stays as it was.
    let is_new_version = !matches!(requester, Requester::S3);
    let loses_s3_acl = is_new_version && replaced.map_or(Ok(false), |present| has_other_s3_acl(tx, ino, present))?;
    let differs = undelete.clearance.is_some() && (is_limited || loses_capability || loses_s3_acl);

    let own = Selection::One { key: key.clone(), sequence: version.sequence };
    if !is_unseen(&original) || differs && versions_of(tx, ino, 2)?.len() > 1 {
        separate(tx, ctx, ino, &own)?;
        let moved = History::in_tree(tx, watched.id, key)?.at(tx, version.sequence)?;
        ino = moved.and_then(|version| version.ino).ok_or_else(|| broken("a separation has lost its version"))?;
    }
    if is_new_version && differs {
        separate(tx, ctx, ino, &own)?;
        tx.delete(keys::orphan(ino));
    }

    let mut inode = dir::inode(tx, ino)?;
    match access {
        Some(access) => access.apply(tx, ino, &mut inode)?,
        None if !requester.is_administrator() => inode.mode &= !SET_ID_BITS,
        None => {}
    }
    if loses_capability {
        xattr::drop_capability(tx, ino, &mut inode)?;
    }
    if loses_s3_acl {
        object::set_header_of(tx, ino, ACL_HEADER, None)?;
    }

    undelete.link(tx, parent, &spot.name, ino, inode)
}

/// For a PUT that copies a version to its own key. Returns the rights of the new file.
pub(super) fn make_room_for_copy(tx: &mut Tx, ctx: Ctx, watched: &Watched, key: &Name, version: &Version) -> Done<Access> {
    let undelete = Undelete::begin(tx, ctx, watched, key, version, Requester::S3)?;
    let spot = object::locate(tx, &watched.record, key)?;
    undelete.make_parents(tx, &spot, version.created)?;
    Ok(undelete.clearance.ok_or(MetaError::NeedsUpgrade)?.access)
}

fn differ_in_capability(kv: &dyn KvRead, one: InodeId, other: InodeId) -> Done<bool> {
    Ok(xattr::stored(kv, one)?.get(XATTR_CAPABILITY) != xattr::stored(kv, other)?.get(XATTR_CAPABILITY))
}

fn has_other_s3_acl(kv: &dyn KvRead, version: InodeId, present: InodeId) -> Done<bool> {
    let acl =
        |ino| -> Done<_> { Ok(object::info(kv, ino)?.and_then(|info| info.headers.into_iter().find(|(name, _)| name == ACL_HEADER))) };
    let own = acl(version)?;
    Ok(own.is_some() && own != acl(present)?)
}

impl<'a> Undelete<'a> {
    /// Checks the rights, and narrows those of the directories that need it.
    fn begin(tx: &mut Tx, ctx: Ctx, watched: &'a Watched, key: &Name, version: &Version, requester: Requester) -> Done<Self> {
        let began = if let Requester::Command { began, .. } = requester { began } else { TimeNs::MAX };
        if !level::has_undelete(tx)? {
            return Ok(Self { ctx, watched, began, clearance: None, has_implicit_parents: false });
        }
        let history = History::in_tree(tx, watched.id, key)?;
        let verdict = clearance::check(tx, watched.id, &watched.record, &history, version, requester)?;
        let clearance = verdict.map_err(|why| MetaError::KeyConflict(why.into()))?;
        for (ino, access) in &clearance.narrowed {
            let mut directory = dir::open(tx, *ino)?;
            access.apply(tx, *ino, &mut directory)?;
            directory.changed(tx, ctx.now);
            dir::put(tx, *ino, &directory);
        }
        Ok(Self { ctx, watched, began, clearance: Some(clearance), has_implicit_parents: false })
    }

    /// A missing directory returns as it would for a file in it.
    fn directory_of_key(&self, tx: &mut Tx, mut spot: Spot, time: TimeNs) -> Done<InodeId> {
        if let Some(found) = spot.found {
            return Ok(found.ino);
        }
        spot.missing.push(std::mem::take(&mut spot.name));
        spot.is_dir = false;
        self.make_parents(tx, &spot, time)
    }

    fn make_parents(&self, tx: &mut Tx, spot: &Spot, time: TimeNs) -> Done<InodeId> {
        let below: usize = spot.missing.iter().map(|name| name.len() + 1).sum();
        let mut end = spot.key.len() - usize::from(spot.is_dir) - spot.name.len() - below;
        let mut parent = spot.dir;
        for (depth, name) in spot.missing.iter().enumerate() {
            end += name.len() + 1;
            let path = spot.key.slice(..end - 1);
            let (record, access) = match &self.clearance {
                Some(clearance) => {
                    let (record, access) = clearance.missing.get(depth).ok_or_else(|| broken("a missing directory has no rights"))?;
                    (*record, Some(access))
                }
                None => (records::directory_at(tx, self.watched.id, &path, time)?, None),
            };
            parent = match record {
                Some(record) => self.link_record(tx, parent, name, &path, record, access)?,
                None => self.make_directory(tx, parent, name, access)?,
            };
        }
        Ok(parent)
    }

    /// Without `access`, nobody but the parent's owner can enter it.
    fn make_directory(&self, tx: &mut Tx, parent: InodeId, name: &Name, access: Option<&Access>) -> Done<InodeId> {
        let ino = ids::own_inode(tx)?;
        let above = dir::open(tx, parent)?;
        let owner = access.map_or(Owner { uid: above.uid, gid: above.gid }, |access| Owner { uid: access.uid, gid: access.gid });
        let new = rules::New { ino, kind: Kind::Dir, mode: PRIVATE_MODE, owner, rdev: 0, target: &[] };
        let attr = rules::new_attr(&above.attr(parent), &new, self.ctx.now)?;
        tx.delta.inodes += 1;
        self.link(tx, parent, name, ino, Inode::new(attr, Body::dir(parent, false, false)))?;
        Ok(ino)
    }

    /// Gives a copy of the record its name.
    fn link_record(
        &self,
        tx: &mut Tx,
        parent: InodeId,
        name: &Name,
        path: &Name,
        record: InodeId,
        access: Option<&Access>,
    ) -> Done<InodeId> {
        let (ino, mut inode) = blank_copy(tx, self.ctx, record, parent)?;
        inode.btime = self.ctx.now;
        if let Some(access) = access {
            access.apply(tx, ino, &mut inode)?;
        }

        if self.has_implicit_parents && inode.is_dir() {
            inode.body = Body::dir(parent, false, false);
            // The key `directory/` stays deleted.
            tx.delete(keys::info(ino));
        }

        let limits = records::take_limits(tx, ino, &mut inode)?;
        records::note_return(tx, ino)?;
        self.link(tx, parent, name, ino, inode)?;
        if let Some(limits) = limits {
            quota::reinstate(tx, self.watched.id, path, limits)?;
        }
        Ok(ino)
    }

    /// Gives a nameless inode its name, and stores it.
    fn link(&self, tx: &mut Tx, parent: InodeId, name: &Name, ino: InodeId, mut inode: Inode) -> Done<()> {
        let now = self.ctx.now;
        let mut directory = dir::open_to_change(tx, parent)?;
        let mtime = directory.mtime;
        inode.nlink = if inode.is_dir() { 2 } else { 1 };
        inode.project = directory.project;
        inode.changed(tx, now);
        dir::put(tx, ino, &inode);
        match dir::find(tx, parent, name)? {
            Some(old) => {
                dir::replace(tx, parent, &mut directory, name, old, ino, inode.kind(), now)?;
                dir::drop_link(tx, old.ino, dir::inode(tx, old.ino)?, now)?;
            }
            None => dir::add(tx, parent, &mut directory, name, ino, inode.kind(), now)?,
        }
        if directory.btime >= self.began {
            directory.mtime = mtime;
        }
        dir::put(tx, parent, &directory);
        Ok(())
    }
}
