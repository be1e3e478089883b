//! Serves `holdfast admin sync` to ordinary users, through two attributes of any file. The kernel names the caller.
//!
//! ```text
//! getxattr XATTR_SYNC_BEGIN   the thread's next syncfs(2) is part of the command, and clears no loss
//! syncfs                      makes the kernel send the dirty pages of mappings
//! getxattr XATTR_SYNC         syncs the mount, and returns one byte: 0, or the errno
//! ```
//! The outcome is a value, because a `getxattr` that fails during an eviction is repeated, and the repetition would find the loss reported.

use super::VfsAdapter;
use super::translate::errno;
use crate::filesystem::Context;
use crate::op;
use crate::reply::Reply;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ffi::CStr;

pub const XATTR_SYNC_BEGIN: &CStr = c"system.holdfast.sync.begin";
pub const XATTR_SYNC: &CStr = c"system.holdfast.sync";

/// An interrupted command leaves its entry behind. The oldest one makes way.
const THREADS_MAX: usize = 1024;

/// The user and the thread of each command that has begun.
#[derive(Default)]
pub(super) struct Announced(Mutex<VecDeque<(u32, u32)>>);

impl Announced {
    fn add(&self, context: Context) {
        let mut threads = self.0.lock();
        threads.push_front((context.uid, context.pid));
        threads.truncate(THREADS_MAX);
    }

    pub fn take(&self, context: Context) -> bool {
        let mut threads = self.0.lock();
        let position = threads.iter().position(|thread| *thread == (context.uid, context.pid));
        position.and_then(|position| threads.remove(position)).is_some()
    }
}

pub(super) fn is_request(name: &[u8]) -> bool {
    name == XATTR_SYNC.to_bytes() || name == XATTR_SYNC_BEGIN.to_bytes()
}

impl VfsAdapter {
    pub(super) async fn answer_user_sync(&self, context: Context, request: op::Getxattr) -> Reply {
        if request.size == 0 {
            return Reply::Err(libc::EINVAL);
        }
        if &request.name[..] == XATTR_SYNC_BEGIN.to_bytes() {
            self.announced.add(context);
            return Reply::data(Bytes::from_static(&[0]));
        }

        // Only a `fuseblk` mount has received that call.
        self.announced.take(context);
        let outcome = self.vfs.sync_for_user(context.uid).await.map_or_else(errno, |()| 0);
        Reply::data(Bytes::from(vec![outcome as u8]))
    }
}
