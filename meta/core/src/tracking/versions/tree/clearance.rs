//! Decides whether a version may return to its path, and with which rights. The plan of a restore and its commit use the same functions.
//!
//! A restored file is readable by nobody who could not read it before. A path that exists gains no rights, unless root gives it back
//! to its former owner.
//! A directory that was never removed counts with its present rights. A user does only what its own system calls could.

use super::access::{Access, READ, SEARCH, SET_GID, SET_ID_BITS, WRITE};
use super::openings;
use super::records::{self, Stay};
use crate::files::dir;
use crate::state::fail::Done;
use crate::state::feature::{Feature, Features};
use crate::state::record::BucketRecord;
use crate::tracking::versions::{History, Version};
use crate::{KvRead, format_level};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{Grantee, Kind, MetaError, TimeNs, User, VersionChange};
use holdfast_objstore_proto::{BucketId, InodeId};

#[derive(Clone, Copy)]
pub(crate) enum Requester<'a> {
    /// It replaces a file, but changes no directory.
    S3,
    /// `holdfast versions restore`. Without a user, it is an administrator's.
    Command { overwrites: bool, began: TimeNs, user: Option<&'a User> },
}

impl<'a> Requester<'a> {
    pub fn of(change: &'a VersionChange) -> Option<Self> {
        match change {
            &VersionChange::Restore { overwrites, began } => Some(Self::Command { overwrites, began, user: None }),
            VersionChange::RestoreAs { overwrites, began, user } => {
                Some(Self::Command { overwrites: *overwrites, began: *began, user: Some(&**user) })
            }
            _ => None,
        }
    }

    pub fn overwrites(self) -> bool {
        matches!(self, Self::S3 | Self::Command { overwrites: true, .. })
    }

    pub fn narrows(self) -> bool {
        matches!(self, Self::Command { overwrites: true, .. })
    }

    /// Nobody else restores set-ID bits and capabilities.
    pub fn is_administrator(self) -> bool {
        matches!(self, Self::Command { user: None, .. })
    }

    fn is_root(self) -> bool {
        matches!(self, Self::Command { user: None | Some(User { is_root: true, .. }), .. })
    }

    fn user(self) -> Option<&'a User> {
        if let Self::Command { user, .. } = self { user } else { None }
    }
}

pub(crate) struct Clearance {
    /// The existing directories that lose rights.
    pub narrowed: Vec<(InodeId, Access)>,
    /// The missing directories, outermost first, each with its record.
    pub(super) missing: Vec<(Option<InodeId>, Access)>,
    pub(super) access: Access,
    /// The file that the version replaces.
    pub(super) replaced: Option<InodeId>,
    /// `access` differs from the version's.
    pub is_limited: bool,
    /// The version, or a missing directory above it, gets the user's group.
    pub changes_group: bool,
    /// The version keeps its own owner and rights, although it replaces another user's file.
    pub changes_owner: bool,
}

/// The reason names no path, because a user may not be allowed to see it. A stored reply has it, so its words need a level to change.
pub(crate) type Verdict = Result<Clearance, &'static str>;

pub(crate) const UNKNOWN_OWNER: &str = "a directory above it was made again, and nothing shows that its owner could read the former one; \
    give it to its former owner, or move it away";
pub(crate) const UNKNOWN_OWNER_BELOW_LEVEL_9: &str =
    "a directory above it was made again by a user who could not read the former one; move that directory away";

/// A directory on the way to a version.
struct Ancestor {
    /// The length of its path.
    end: usize,
    live: Option<InodeId>,
    /// See [`Stay::directories`].
    formers: Vec<InodeId>,
}

/// The root comes first.
fn ancestors(kv: &dyn KvRead, bucket: BucketId, root: InodeId, history: &History, version: &Version) -> Done<Vec<Ancestor>> {
    let path = records::path_of(history.key());
    let stay = Stay::of(kv, history, version)?;
    let mut way = vec![Ancestor { end: 0, live: Some(root), formers: Vec::new() }];
    let mut live = Some(root);
    let mut start = 0;
    for end in (0..path.len()).filter(|end| path[*end] == b'/') {
        if let Some(parent) = live {
            live = dir::find(kv, parent, &path[start..end])?.filter(|entry| entry.kind == Kind::Dir).map(|entry| entry.ino);
        }
        way.push(Ancestor { end, live, formers: stay.directories(kv, bucket, &path[..end])? });
        start = end + 1;
    }
    Ok(way)
}

impl Ancestor {
    /// The user has named the first `named` bytes of the path, and needs the right to read the other names.
    /// The kernel has checked the present directories above the user's top.
    fn admits(&self, kv: &dyn KvRead, user: &User, named: usize, is_above_top: bool) -> Done<bool> {
        let rights = if self.end >= named { READ | SEARCH } else { SEARCH };
        for &directory in self.live.iter().filter(|_| !is_above_top).chain(&self.formers) {
            if !Access::of(kv, directory)?.allows(user, rights) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether its name is in its parent now, or in the list of the user's own versions.
    fn is_known_to(&self, kv: &dyn KvRead, user: &User) -> Done<bool> {
        for &record in &self.formers {
            if owns(user, dir::inode(kv, record)?.uid) {
                return Ok(true);
            }
        }
        Ok(self.live.is_some())
    }
}

fn depth_of_top(way: &[Ancestor], user: &User) -> Option<usize> {
    way.iter().position(|ancestor| ancestor.live == Some(user.top))
}

fn is_reachable(kv: &dyn KvRead, way: &[Ancestor], user: &User) -> Done<bool> {
    let Some(top) = depth_of_top(way, user) else { return Ok(false) };
    for (depth, ancestor) in way.iter().enumerate() {
        if !ancestor.admits(kv, user, usize::MAX, depth < top)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn owns(user: &User, uid: u32) -> bool {
    user.is_root || user.uid == uid
}

/// What a user may know of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sight {
    Own,
    /// It is another user's, in a directory that the user could list.
    Foreign,
    /// It lies below a directory that the user could not list. The path of the topmost one has this many bytes.
    Behind(usize),
    /// The user has named a path that it could not look up. Any answer would confirm a guess.
    Nothing,
}

/// The user has named the first `named` bytes of the path.
pub(crate) fn sight(
    kv: &dyn KvRead,
    bucket: BucketId,
    record: &BucketRecord,
    history: &History,
    version: &Version,
    user: &User,
    named: usize,
) -> Done<Sight> {
    let Some(ino) = version.ino else { return Ok(Sight::Nothing) };
    let is_own = owns(user, dir::inode(kv, ino)?.uid);
    let way = ancestors(kv, bucket, record.root, history, version)?;
    let Some(top) = depth_of_top(&way, user) else { return Ok(Sight::Nothing) };

    for (depth, ancestor) in way.iter().enumerate() {
        let has_unknown_rights = ancestor.live.is_none() && ancestor.formers.is_empty();
        if has_unknown_rights && !is_own || !ancestor.admits(kv, user, named, depth < top)? {
            return Ok(if ancestor.end >= named { Sight::Behind(ancestor.end) } else { Sight::Nothing });
        }
    }
    Ok(if is_own { Sight::Own } else { Sight::Foreign })
}

/// The length of the path of the topmost directory that keeps a former name in a version's path from the user.
///
/// [`sight`] checks the last rights of each directory. They tell nothing of a name that left before it, or one above it, was opened.
pub(crate) fn concealing_directory(
    kv: &dyn KvRead,
    bucket: BucketId,
    record: &BucketRecord,
    history: &History,
    version: &Version,
    user: &User,
) -> Done<Option<usize>> {
    let path = records::path_of(history.key());
    let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let way = ancestors(kv, bucket, record.root, history, version)?;

    let mut departure = openings::departure(kv, record.root, history, version)?;
    for (depth, ancestor) in way.iter().enumerate() {
        for &directory in ancestor.live.iter().chain(&ancestor.formers) {
            if let Some(moment) = departure
                && openings::is_opened_since(kv, directory, moment)?
            {
                departure = None;
            }
        }
        if departure.is_some() {
            continue;
        }

        let is_known = match (way.get(depth + 1), ancestor.live) {
            (Some(child), _) => child.is_known_to(kv, user)?,
            (None, Some(live)) => dir::find(kv, live, name)?.is_some(),
            (None, None) => false,
        };
        if !is_known {
            return Ok(Some(ancestor.end));
        }
    }
    Ok(None)
}

/// The rights with which a user's `mkdir`, `chgrp` and `chmod` could make the directory again.
fn remade_by(user: &User, parent: &Access, former: &Access, level: FormatLevel) -> Option<Access> {
    if !owns(user, former.uid) {
        return None;
    }

    let inherits = |gid| parent.mode & SET_GID != 0 && parent.gid == gid;
    let is_member = user.is_root || user.groups.contains(&former.gid);
    let mut directory = former.clone();
    if !is_member && !inherits(former.gid) {
        directory.gid = *user.groups.first().filter(|_| level.has(Feature::TeamRestores))?;
        directory = directory.limited_by(former);
    }

    let keeps_set_gid = inherits(directory.gid) || is_member && level.has(Feature::TeamRestores);
    directory.mode &= !SET_ID_BITS | if keeps_set_gid { SET_GID } else { 0 };
    Some(directory)
}

/// The rights of a file that replaces another. `None` if the present owner could not read the version.
fn replacing(former: &Access, present: &Access) -> Option<Access> {
    let mut access = if former.uid == present.uid {
        former.limited_by(present)
    } else if former.least(Grantee::User(present.uid)) & READ != 0 {
        let mut access = present.limited_by(former);
        access.mode &= !SET_ID_BITS;
        access
    } else {
        return None;
    };
    access.mode &= present.mode | 0o077;
    if former.gid != present.gid {
        access.mode &= !SET_GID;
    }
    Some(access)
}

pub(crate) fn check(
    kv: &dyn KvRead,
    bucket: BucketId,
    record: &BucketRecord,
    history: &History,
    version: &Version,
    requester: Requester,
) -> Done<Verdict> {
    check_at(format_level(kv)?, kv, bucket, record, history, version, requester)
}

/// The verdict that a cluster at `level` gives.
pub(crate) fn check_at(
    level: FormatLevel,
    kv: &dyn KvRead,
    bucket: BucketId,
    record: &BucketRecord,
    history: &History,
    version: &Version,
    requester: Requester,
) -> Done<Verdict> {
    const FOREIGN_DIRECTORY: &str = "a directory that would have to return belongs to another user or group";

    let ino = version.ino.ok_or(MetaError::NoSuchVersion)?;
    let kind = dir::inode(kv, ino)?.kind();
    let former = Access::of(kv, ino)?;
    let way = ancestors(kv, bucket, record.root, history, version)?;
    let user = requester.user();
    let deepest = way.iter().rev().find_map(|ancestor| ancestor.live).unwrap_or(record.root);
    let mut parent = Access::of(kv, deepest)?;

    if let Some(user) = user {
        if !owns(user, former.uid) || !is_reachable(kv, &way, user)? || !parent.allows(user, WRITE | SEARCH) {
            return Ok(Err("you may not create it in its directory"));
        }
        if matches!(kind, Kind::CharDev | Kind::BlockDev) {
            return Ok(Err("only an administrator restores a device"));
        }
    }

    let mut narrowed = Vec::new();
    let mut missing = Vec::new();
    let mut changes_group = false;
    for (depth, ancestor) in way.iter().enumerate() {
        if let Some(live) = ancestor.live {
            match narrow(kv, &way[..depth], live, &ancestor.formers, requester, level)? {
                Ok(access) => narrowed.extend(access.map(|access| (live, access))),
                Err(why) => return Ok(Err(why)),
            }
            continue;
        }
        let mut access = match (ancestor.formers.first(), user) {
            (Some(first), _) => Access::of(kv, *first)?,
            (None, Some(user)) => Access::private(user.uid, user.groups.first().copied().unwrap_or(parent.gid)),
            (None, None) => Access::private(0, 0),
        };
        for later in ancestor.formers.iter().skip(1) {
            access = access.limited_by(&Access::of(kv, *later)?);
        }
        if let Some(user) = user {
            let Some(remade) = remade_by(user, &parent, &access, level) else { return Ok(Err(FOREIGN_DIRECTORY)) };
            changes_group |= remade.gid != access.gid;
            access = remade;
        }
        parent = access.clone();
        missing.push((ancestor.formers.first().copied(), access));
    }

    let mut access = former.clone();
    let mut replaced = None;
    let mut changes_owner = false;
    let path = records::path_of(history.key());
    let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    if missing.is_empty()
        && requester.overwrites()
        && let Some(entry) = dir::find(kv, deepest, name)?.filter(|entry| entry.kind == kind && kind != Kind::Dir)
    {
        let present = Access::of(kv, entry.ino)?;
        // This also keeps the rule of a sticky directory.
        if user.is_some_and(|user| !owns(user, present.uid)) {
            return Ok(Err("the present file belongs to another user"));
        }
        if kind == Kind::File {
            match replacing(&former, &present) {
                Some(limited) => access = limited,
                None if requester.is_root() && level.has(Feature::TeamRestores) => changes_owner = true,
                None => return Ok(Err("the owner of the present file could not read this version; move that file away")),
            }
            replaced = Some(entry.ino);
        }
    }

    match user {
        Some(user) if kind == Kind::Dir => {
            let Some(remade) = remade_by(user, &parent, &access, level) else { return Ok(Err(FOREIGN_DIRECTORY)) };
            changes_group |= remade.gid != access.gid;
            access = remade;
        }
        _ if !requester.is_administrator() => access.mode &= !SET_ID_BITS,
        _ => {}
    }

    let is_limited = access.mode != former.mode || access.uid != former.uid || former.exceeds(&access, READ | WRITE | SEARCH);
    Ok(Ok(Clearance { narrowed, missing, access, replaced, is_limited, changes_group, changes_owner }))
}

/// Whether the user can pass through the directories `above` only as a member of a group that could read `former`.
fn is_enclosed(kv: &dyn KvRead, above: &[Ancestor], uid: u32, former: &Access) -> Done<bool> {
    for live in above.iter().filter_map(|ancestor| ancestor.live) {
        if Access::of(kv, live)?.vouches_for(uid, former, READ | SEARCH) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The new rights of a directory that has replaced the version's own, if it shows more.
fn narrow(
    kv: &dyn KvRead,
    above: &[Ancestor],
    live: InodeId,
    formers: &[InodeId],
    requester: Requester,
    level: FormatLevel,
) -> Done<Result<Option<Access>, &'static str>> {
    let mut narrowed = None;
    for &record in formers {
        let former = Access::of(kv, record)?;
        let present = narrowed.clone().map_or_else(|| Access::of(kv, live), Ok)?;

        // Only the groups of the requesting user are known.
        let owner = requester.user().filter(|user| user.uid == present.uid && level.has(Feature::TeamRestores));
        let could_read = former.least(Grantee::User(present.uid)) & (READ | SEARCH) == READ | SEARCH
            || owner.is_some_and(|owner| former.allows(owner, READ | SEARCH));
        if !could_read && level.has(Feature::EnclosedTeams) {
            if !is_enclosed(kv, above, present.uid, &former)? {
                return Ok(Err(UNKNOWN_OWNER));
            }
        } else if !could_read {
            return Ok(Err(UNKNOWN_OWNER_BELOW_LEVEL_9));
        }

        if !present.exceeds(&former, READ | SEARCH) {
            continue;
        }
        if requester.user().is_some_and(|user| !owns(user, present.uid)) {
            return Ok(Err("another user has made a directory above it again, and more users can read that"));
        }
        if !requester.narrows() {
            return Ok(Err("a directory above it was made again, and more users can read that; \
                `holdfast versions restore --overwrite` narrows its rights"));
        }
        narrowed = Some(present.limited_by(&former));
    }
    Ok(Ok(narrowed))
}
