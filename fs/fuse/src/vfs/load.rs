//! Counts each request of a mount for its caller, for `holdfast top` and the metrics of buckets.

use super::{VfsAdapter, handle};
use crate::filesystem::Context;
use crate::op::Op;
use holdfast_fs_vfs::Consumer;
use holdfast_objstore_base::load::Load;

impl VfsAdapter {
    /// A read counts when it ends, because only then its length is known.
    pub(super) fn count_request(&self, c: Context, op: &Op) {
        let (caller, written) = match op {
            // The kernel sends a release in nobody's name.
            Op::Read(_) | Op::Release(_) | Op::Releasedir(_) => return,
            Op::Write(o) if o.cached => {
                (self.vfs.opener_uid(handle(o.handle)).map_or(Consumer::Writeback, Consumer::User), o.data.len() as u64)
            }
            Op::Write(o) => (Consumer::User(c.uid), o.data.len() as u64),
            _ => (Consumer::User(c.uid), 0),
        };
        self.vfs.count_load(&caller, Load { written, ..Load::REQUEST });
    }

    pub(super) fn count_read(&self, uid: u32, bytes: usize) {
        self.vfs.count_load(&Consumer::User(uid), Load { read: bytes as u64, ..Load::REQUEST });
    }
}
