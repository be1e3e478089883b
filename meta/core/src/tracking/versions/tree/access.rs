//! Compares and intersects the rights of two inodes, without knowing who is in which group.
//!
//! An owner counts as having all rights, because it can change the mode. So does root.

use crate::KvRead;
use crate::files::{dir, xattr};
use crate::state::fail::Done;
use crate::state::record::Inode;
use crate::state::tx::Tx;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Acl, Grantee, InodeFlags, Name, User, XATTR_ACCESS_ACL};

pub(super) const READ: u32 = 4;
pub(super) const WRITE: u32 = 2;
pub(super) const SEARCH: u32 = 1;
const ALL: u32 = 7;
pub(super) const SET_GID: u32 = 0o2000;
pub(super) const SET_ID_BITS: u32 = 0o6000;

/// Whether the user's `ls -l` of the directory would succeed. Here an owner has only the rights of the mode.
pub(crate) fn may_list(kv: &dyn KvRead, directory: InodeId, user: &User) -> Done<bool> {
    has_rights(kv, directory, user, READ | SEARCH)
}

/// The same for a lookup in it.
pub(crate) fn may_search(kv: &dyn KvRead, directory: InodeId, user: &User) -> Done<bool> {
    has_rights(kv, directory, user, SEARCH)
}

fn has_rights(kv: &dyn KvRead, ino: InodeId, user: &User, rights: u32) -> Done<bool> {
    if user.is_root {
        return Ok(true);
    }

    let access = Access::of(kv, ino)?;
    if user.uid == access.uid {
        return Ok((access.mode >> 6) & rights == rights);
    }
    // The kernel checks the listing and each lookup apart, so two groups can give one right each.
    Ok([READ, SEARCH].into_iter().all(|right| rights & right == 0 || access.allows(user, right)))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Access {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    acl: Option<Acl>,
}

impl Access {
    pub(super) fn of(kv: &dyn KvRead, ino: InodeId) -> Done<Self> {
        let Inode { uid, gid, mode, flags, .. } = dir::inode(kv, ino)?;
        let mut acl = None;
        if flags.intersects(InodeFlags::ACCESS_ACL) {
            acl = xattr::stored(kv, ino)?.get(XATTR_ACCESS_ACL).and_then(|value| Acl::parse(value));
        }
        Ok(Self { uid, gid, mode, acl })
    }

    pub(super) fn private(uid: u32, gid: u32) -> Self {
        Self { uid, gid, mode: 0o700, acl: None }
    }

    /// The effective rights between those of the owner and of the others. Linux ignores an ACL whose mask is empty.
    fn grants(&self) -> Vec<(Grantee, u32)> {
        let mask = (self.mode >> 3) & ALL;
        match &self.acl {
            Some(acl) if mask != 0 => acl.grants(self.gid).map(|(grantee, rights)| (grantee, rights & mask)).collect(),
            _ => vec![(Grantee::Group(self.gid), mask)],
        }
    }

    /// The rights that all grants have which `counts` accepts.
    fn common(&self, counts: impl Fn(Grantee) -> bool) -> u32 {
        self.grants().into_iter().filter(|(grantee, _)| counts(*grantee)).fold(ALL, |common, (_, rights)| common & rights)
    }

    /// The least rights of a user, or of a member of a group whom no entry for a user names.
    pub(super) fn least(&self, who: Grantee) -> u32 {
        if matches!(who, Grantee::User(uid) if uid == 0 || uid == self.uid) {
            return ALL;
        }
        let own = self.grants().into_iter().filter(|(grantee, _)| *grantee == who).map(|(_, rights)| rights);
        let own = if matches!(who, Grantee::User(_)) { own.take(1).next() } else { own.reduce(|a, b| a | b) };
        own.unwrap_or_else(|| self.mode & self.common(|grantee| matches!(grantee, Grantee::Group(_))))
    }

    /// The same owner and entries, but nobody besides the owner has a right that `limit` does not give.
    pub(super) fn limited_by(&self, limit: &Self) -> Self {
        let grants = self.grants();
        let is_unnamed = |who: Grantee| who != Grantee::User(self.uid) && grants.iter().all(|(grantee, _)| *grantee != who);
        // A user whom only `limit` names may be in any group, or in none.
        let of_users = limit.common(|grantee| matches!(grantee, Grantee::User(_)) && is_unnamed(grantee));
        let allowed = |grantee: Grantee| limit.least(grantee) & if matches!(grantee, Grantee::User(_)) { ALL } else { of_users };
        let mut limited = self.clone();
        limited.mode &= !ALL | (limit.mode & limit.common(is_unnamed));
        match &mut limited.acl {
            Some(acl) => acl.limit(self.gid, allowed),
            None => limited.mode &= !(ALL << 3) | (allowed(Grantee::Group(self.gid)) << 3),
        }
        limited
    }

    /// Whether `limit` may deny somebody besides the owner one of `rights` that this gives.
    pub(super) fn exceeds(&self, limit: &Self, rights: u32) -> bool {
        let limited = self.limited_by(limit);
        let lost = self.grants().into_iter().zip(limited.grants()).map(|((_, before), (_, after))| before ^ after);
        lost.fold(self.mode ^ limited.mode, |all, lost| all | lost) & rights != 0
    }

    /// Whether the user has `rights` in `inner`, given that it can pass through this directory.
    pub(super) fn vouches_for(&self, uid: u32, inner: &Self, rights: u32) -> bool {
        let names_user = |access: &Self| access.uid == uid || access.grants().iter().any(|(grantee, _)| *grantee == Grantee::User(uid));
        if self.mode & SEARCH != 0 || names_user(self) || names_user(inner) {
            return false;
        }

        let passing = self.grants().into_iter().filter(|(grantee, given)| matches!(grantee, Grantee::Group(_)) && given & SEARCH != 0);
        let groups = Vec::from_iter(passing.map(|(group, _)| group));
        !groups.is_empty() && groups.into_iter().all(|group| inner.least(group) & rights == rights)
    }

    pub(super) fn allows(&self, user: &User, rights: u32) -> bool {
        if user.is_root || user.uid == self.uid {
            return true;
        }
        let has_all = |given: u32| given & rights == rights;
        let grants = self.grants();
        if let Some((_, given)) = grants.iter().find(|(grantee, _)| *grantee == Grantee::User(user.uid)) {
            return has_all(*given);
        }
        let mut own = grants.iter().filter(|(grantee, _)| matches!(grantee, Grantee::Group(gid) if user.groups.contains(gid))).peekable();
        if own.peek().is_some() {
            return own.any(|(_, given)| has_all(*given));
        }
        has_all(self.mode & self.common(|grantee| !user.has_all_groups && matches!(grantee, Grantee::Group(_))))
    }

    /// The caller stores the inode.
    pub(super) fn apply(&self, tx: &mut Tx, ino: InodeId, inode: &mut Inode) -> Done<()> {
        (inode.uid, inode.gid, inode.mode) = (self.uid, self.gid, self.mode);
        if self.acl.is_some() || inode.flags.intersects(InodeFlags::ACCESS_ACL) {
            let mut xattrs = xattr::stored(tx, ino)?;
            xattrs.0.remove(XATTR_ACCESS_ACL);
            xattrs.0.extend(self.acl.iter().map(|acl| (Name::from_static(XATTR_ACCESS_ACL), acl.encode_with_mode(self.mode))));
            xattr::store(tx, ino, inode, &xattrs);
        }
        Ok(())
    }

    pub fn give_to(&self, tx: &mut Tx, ino: InodeId) -> Done<()> {
        let mut inode = dir::inode(tx, ino)?;
        self.apply(tx, ino, &mut inode)?;
        dir::put(tx, ino, &inode);
        Ok(())
    }
}
