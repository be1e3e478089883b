//! The rules of a tree's namespace, as pure functions of names and attributes.
//!
//! A mount applies them when it queues a change, and the state machine applies them again at the commit. The mount has acknowledged
//! the change by then, so a check that only the state machine made would lose it. Every such check therefore belongs here.
//!
//! Callers look up the names, advance `ctime` and store the results. A rule that fails changes nothing. `MetaError::Failed` means
//! that the attributes contradict the names. Replicas of different releases must agree, so a changed result needs a new format level.

use crate::state::limits::{LINKS_MAX, NAME_BYTES_MAX, TARGET_BYTES_MAX};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, AttrChange, InodeFlags, Kind, MetaError, MetaResult, Owner, RenameMode, TimeNs, Xattrs};

const MODE_BITS: u32 = 0o7777;
const SGID: u32 = 0o2000;

/// A request for a new inode.
pub struct New<'a> {
    pub ino: InodeId,
    pub kind: Kind,
    pub mode: u32,
    pub owner: Owner,
    pub rdev: u32,
    pub target: &'a [u8],
}

/// What a rename does to its two names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Renaming {
    /// Both are links of one inode, and both stay.
    Nothing,
    /// The source name goes. An inode at the target name must pass [`check_removal`].
    Move,
    Exchange,
}

fn invalid<T>(why: &str) -> MetaResult<T> {
    Err(MetaError::Invalid(why.into()))
}

pub fn check_name(name: &[u8]) -> MetaResult<()> {
    if name.len() > NAME_BYTES_MAX {
        return Err(MetaError::NameTooLong);
    }
    if name.is_empty() || name == b"." || name == b".." || name.iter().any(|b| matches!(b, 0 | b'/')) {
        return invalid("not a name");
    }
    Ok(())
}

/// A removed directory takes no change of names.
pub fn check_not_removed(dir: &Attr) -> MetaResult<()> {
    if dir.nlink == 0 { Err(MetaError::NotFound) } else { Ok(()) }
}

/// The owner of an inode that `caller` makes in `dir`.
pub fn new_owner(dir: &Attr, caller: Owner) -> Owner {
    Owner { gid: if dir.mode & SGID == 0 { caller.gid } else { dir.gid }, ..caller }
}

/// The attributes of an inode made in `dir`, before a default ACL applies. A setgid directory passes on its group, and passes the
/// bit to subdirectories.
pub fn new_attr(dir: &Attr, new: &New, now: TimeNs) -> MetaResult<Attr> {
    match new.kind {
        Kind::Symlink if new.target.is_empty() || new.target.contains(&0) => return invalid("not a symlink's target"),
        Kind::Symlink if new.target.len() > TARGET_BYTES_MAX => return Err(MetaError::NameTooLong),
        kind if kind != Kind::Symlink && !new.target.is_empty() => return invalid("only a symlink has a target"),
        _ => {}
    }

    let (is_dir, sgid) = (new.kind == Kind::Dir, dir.mode & SGID);
    Ok(Attr {
        ino: new.ino,
        bucket: dir.bucket,
        kind: new.kind,
        mode: (new.mode & MODE_BITS) | if is_dir { sgid } else { 0 },
        uid: new.owner.uid,
        gid: new_owner(dir, new.owner).gid,
        rdev: if matches!(new.kind, Kind::CharDev | Kind::BlockDev) { new.rdev } else { 0 },
        nlink: if is_dir { 2 } else { 1 },
        size: new.target.len() as u64,
        mapped: 0,
        atime: now,
        mtime: now,
        ctime: now,
        btime: now,
        change: 1,
        number: 0,
        flags: InodeFlags::NONE,
    })
}

/// Applies the default ACL in `of_dir` to the mode of a new inode, and returns that inode's extended attributes.
pub fn inherit_acl(of_dir: &Xattrs, kind: Kind, mode: &mut u32) -> Xattrs {
    if let Some(acl) = of_dir.default_acl().filter(|_| kind != Kind::Symlink) {
        *mode &= !acl.umask();
    }
    of_dir.inherited(kind)
}

/// A directory loses an entry of the kind `removed` and gains one of the kind `added`.
pub fn change_entries(dir: &mut Attr, removed: Option<Kind>, added: Option<Kind>, now: TimeNs) -> MetaResult<()> {
    let below_zero = |what: &str| MetaError::Failed(format!("{what} of a directory fell below zero"));
    let mut nlink = dir.nlink.checked_sub((removed == Some(Kind::Dir)).into()).ok_or_else(|| below_zero("links"))?;
    if added == Some(Kind::Dir) {
        nlink = one_more_link(nlink)?;
    }
    let size = (dir.size + u64::from(added.is_some())).checked_sub(removed.is_some().into()).ok_or_else(|| below_zero("entries"))?;
    (dir.nlink, dir.size, dir.mtime) = (nlink, size, now);
    Ok(())
}

fn one_more_link(nlink: u32) -> MetaResult<u32> {
    if nlink < LINKS_MAX { Ok(nlink + 1) } else { Err(MetaError::TooManyLinks) }
}

/// An inode gains a name in `dir`. Without links, only a file from O_TMPFILE can, and only once.
pub fn add_link(dir: &Attr, inode: &mut Attr) -> MetaResult<()> {
    if inode.kind == Kind::Dir {
        return Err(MetaError::NotPermitted);
    }
    if inode.bucket != dir.bucket {
        return invalid("a link stays in its bucket");
    }
    if inode.nlink == 0 && !inode.flags.intersects(InodeFlags::UNNAMED) {
        return Err(MetaError::NotFound);
    }
    inode.nlink = one_more_link(inode.nlink)?;
    inode.flags = inode.flags.without(InodeFlags::UNNAMED);
    Ok(())
}

/// Whether an inode may lose a name. Rmdir and the rename of a directory expect a directory. Unlink and other renames do not.
pub fn check_removal(victim: &Attr, expects_dir: bool) -> MetaResult<()> {
    match (victim.kind == Kind::Dir, expects_dir) {
        (true, false) => Err(MetaError::IsDir),
        (false, true) => Err(MetaError::NotDir),
        (true, true) if victim.size > 0 => Err(MetaError::NotEmpty),
        _ => Ok(()),
    }
}

/// An inode loses a name. A directory has only one.
pub fn drop_link(inode: &mut Attr) -> MetaResult<()> {
    let left = if inode.kind == Kind::Dir { Some(0) } else { inode.nlink.checked_sub(1) };
    inode.nlink = left.ok_or_else(|| MetaError::Failed(format!("links of {} fell below zero", inode.ino)))?;
    Ok(())
}

/// Decides a rename of the inode `moved` to a name that holds `target`.
pub fn renaming(mode: RenameMode, moved: InodeId, target: Option<InodeId>) -> MetaResult<Renaming> {
    match (mode, target) {
        (RenameMode::NoReplace, Some(_)) => Err(MetaError::Exists),
        (RenameMode::Exchange, None) => Err(MetaError::NotFound),
        (_, Some(target)) if target == moved => Ok(Renaming::Nothing),
        (RenameMode::Exchange, Some(_)) => Ok(Renaming::Exchange),
        (RenameMode::Replace | RenameMode::NoReplace, _) => Ok(Renaming::Move),
    }
}

pub fn set_attr(inode: &mut Attr, change: &AttrChange) {
    inode.mode = change.mode.map_or(inode.mode, |mode| mode & MODE_BITS);
    inode.uid = change.uid.unwrap_or(inode.uid);
    inode.gid = change.gid.unwrap_or(inode.gid);
    inode.atime = change.atime.unwrap_or(inode.atime);
    inode.mtime = change.mtime.unwrap_or(inode.mtime);
    inode.ctime = change.ctime.unwrap_or(inode.ctime);
}
