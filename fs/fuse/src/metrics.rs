//! The duration of FUSE requests, from their receipt until their reply is ready.

use crate::op::Op;
use crate::reply::Reply;
use holdfast_objstore_base::latency::Latencies;

pub type Metrics = Latencies<Timed>;

macro_rules! timed {
    ($($variant:ident = $label:literal),* $(,)?) => {
        holdfast_objstore_base::timed_operations! {
            /// A lock request that may wait for a conflict has its own label, because any duration is normal for it.
            pub enum Timed { $($variant = $label,)* Setlkw = "setlkw" }
        }

        impl Timed {
            pub(crate) fn of(op: &Op) -> Self {
                match op {
                    Op::Setlk(lock) if lock.wait => Self::Setlkw,
                    $(Op::$variant { .. } => Self::$variant,)*
                }
            }
        }
    };
}

timed! {
    Lookup = "lookup", Getattr = "getattr", Statx = "statx", Setattr = "setattr", Access = "access", Statfs = "statfs",
    Readlink = "readlink", Symlink = "symlink", Mknod = "mknod", Mkdir = "mkdir", Create = "create", Tmpfile = "tmpfile",
    Unlink = "unlink", Rmdir = "rmdir", Rename = "rename", Link = "link",
    Open = "open", Read = "read", Write = "write", Flush = "flush", Fsync = "fsync", Release = "release", Syncfs = "syncfs",
    Fallocate = "fallocate", Lseek = "lseek", CopyFileRange = "copy_file_range",
    Opendir = "opendir", Readdir = "readdir", Readdirplus = "readdirplus", Fsyncdir = "fsyncdir", Releasedir = "releasedir",
    Setxattr = "setxattr", Getxattr = "getxattr", Listxattr = "listxattr", Removexattr = "removexattr",
    Getlk = "getlk", Setlk = "setlk",
}

/// Errors such as ENOENT and EEXIST are ordinary answers.
pub(crate) fn is_failure(reply: &Reply) -> bool {
    matches!(reply, Reply::Err(libc::EIO | libc::ENOSPC | libc::EDQUOT | libc::ESTALE | libc::ENOLCK | libc::ENOMEM))
}
