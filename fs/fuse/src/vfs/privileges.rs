//! Keeps the set-ID bits and the capability of a file when the kernel changes its owner or size for a purpose of its own.
//!
//! | Request | Sent by | Looks like |
//! |---|---|---|
//! | The owner and the group | Overlayfs, after it has set the mode of a copy | `chown` |
//! | The size | Overlayfs, after it has set the capability of a copy | `truncate` |
//! | Nothing | A write to a file with a capability, which the kernel removes | `chown(-1, -1)` |
//!
//! Only the caller's system call tells the first and the last from `chown`. For a caller that /proc does not show, they count as `chown`.

use super::credentials::Credentials;
use super::translate::setattr_args;
use super::{VfsAdapter, node, system_call};
use crate::op;
use bytes::Bytes;
use holdfast_fs_vfs::{AttrReply, Caller, Error, NodeId, Result, SetAttrArgs, SetXattrArgs};
use holdfast_objstore_proto::meta::{Attr, InodeFlags, Kind, XATTR_CAPABILITY, XattrCondition};
use libc::c_long;

/// The calls that make overlayfs copy a file up.
const COPYING_UP: &[c_long] = &[
    libc::SYS_openat,
    libc::SYS_openat2,
    libc::SYS_utimensat,
    libc::SYS_fchmod,
    libc::SYS_fchmodat,
    SYS_FCHMODAT2,
    libc::SYS_linkat,
    libc::SYS_renameat2,
    libc::SYS_setxattr,
    libc::SYS_lsetxattr,
    libc::SYS_fsetxattr,
    libc::SYS_removexattr,
    libc::SYS_lremovexattr,
    libc::SYS_fremovexattr,
    SYS_SETXATTRAT,
    SYS_REMOVEXATTRAT,
    // With `index=on`, a file with several links is copied before it loses one.
    libc::SYS_unlinkat,
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    libc::SYS_renameat,
];
#[cfg(target_arch = "x86_64")]
const OLDER_COPYING_UP: &[c_long] =
    &[libc::SYS_open, libc::SYS_utime, libc::SYS_utimes, libc::SYS_chmod, libc::SYS_link, libc::SYS_rename, libc::SYS_unlink];
#[cfg(not(target_arch = "x86_64"))]
const OLDER_COPYING_UP: &[c_long] = &[];

/// The requests of these calls say whether the caller may keep the set-ID bits.
const CHANGING_DATA: &[c_long] = &[
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_pwrite64,
    libc::SYS_pwritev,
    libc::SYS_pwritev2,
    libc::SYS_splice,
    libc::SYS_copy_file_range,
    libc::SYS_fallocate,
    libc::SYS_truncate,
    libc::SYS_ftruncate,
];

/// These have one number on all architectures.
const SYS_FCHMODAT2: c_long = 452;
const SYS_SETXATTRAT: c_long = 463;
const SYS_REMOVEXATTRAT: c_long = 466;

/// /proc does not show whether a program has 32 bits. These are its calls of the `chown` family on x86 and on ARM.
const CHOWN_IN_32_BITS: &[c_long] = &[16, 95, 182, 198, 207, 212, 298, 325];

fn is_no_chown(call: c_long) -> bool {
    [COPYING_UP, OLDER_COPYING_UP, CHANGING_DATA].iter().any(|calls| calls.contains(&call)) && !CHOWN_IN_32_BITS.contains(&call)
}

async fn is_outside_chown(caller: Caller) -> bool {
    system_call::awaited_by(caller.pid).await.is_some_and(is_no_chown)
}

fn has_set_id(attr: &Attr) -> bool {
    attr.kind != Kind::Dir && attr.mode & (libc::S_ISUID | libc::S_ISGID) != 0
}

/// Overlayfs passes on the change of any user with the credentials of whoever has mounted it, so this asks /proc.
fn may_write_with_set_id(caller: Caller, attr: &Attr) -> bool {
    Credentials::of(caller).mode_after_write(attr) == attr.mode
}

impl VfsAdapter {
    pub(super) async fn setattr(&self, caller: Caller, o: op::Setattr) -> Result<AttrReply> {
        let (node, mut args) = (node(o.ino), setattr_args(&o));
        let sets_other_fields = args.mode.is_some() || args.atime.is_some() || args.ctime.is_some();

        match (args.uid, args.gid, args.size) {
            _ if sets_other_fields => {}
            (Some(_), Some(_), None) if args.mtime.is_none() => {
                let attr = self.vfs.current_attr(node).await?;
                args.mode = (has_set_id(&attr) && is_outside_chown(caller).await).then_some(attr.mode);
            }
            (None, None, None) if args.mtime.is_none() => {
                let attr = self.vfs.current_attr(node).await?;
                if has_set_id(&attr) && may_write_with_set_id(caller, &attr) && is_outside_chown(caller).await {
                    return self.vfs.getattr(node, args.handle).await;
                }
            }
            // Only this mount uses the files of its overlay, so it has their attributes.
            (None, None, Some(size)) if let Some(attr) = self.vfs.cached_attr(node) => {
                args.kill_suidgid |= has_set_id(&attr) && !may_write_with_set_id(caller, &attr);
                // Before a real truncation by path, the kernel has fetched the attributes and removed the capability.
                if args.handle.is_none() && size >= attr.size && attr.flags.intersects(InodeFlags::CAPABILITY) {
                    return Box::pin(self.resize_with_capability(caller, node, args)).await;
                }
            }
            _ => {}
        }
        self.vfs.setattr(caller, node, args).await
    }

    /// Every truncation removes the capability. The copy has no name in the overlay yet, so nobody sees it without one.
    async fn resize_with_capability(&self, caller: Caller, node: NodeId, args: SetAttrArgs) -> Result<AttrReply> {
        let value = self.vfs.getxattr(node, XATTR_CAPABILITY).await;
        let resized = self.vfs.setattr(caller, node, args).await?;
        let value = match value {
            // An unsynced write has removed it.
            Err(Error::NoAttribute) => return Ok(resized),
            value => value?,
        };

        let name = Bytes::from_static(XATTR_CAPABILITY);
        self.vfs.setxattr(node, SetXattrArgs { name, value, condition: XattrCondition::Always, clear_sgid: false }).await?;
        self.vfs.getattr(node, None).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_number_of_a_chown_keeps_the_bits() {
        assert!(is_no_chown(libc::SYS_utimensat) && is_no_chown(libc::SYS_write));
        assert!(!CHOWN_IN_32_BITS.iter().chain(&[libc::SYS_fchown, libc::SYS_fchownat, -1, 0]).any(|call| is_no_chown(*call)));
    }
}
