//! Commits a change of names or attributes before it is answered: under `syncclose`, and for the kernel's NFS server.
//!
//! An NFS client takes every answered change as durable. The server asks a filesystem for that through a call that FUSE lacks.

use super::translate::errno;
use super::{VfsAdapter, handle, node};
use crate::filesystem::{Answer, Context};
use crate::footprint::Footprint;
use crate::op::{NodeId, Op};
use crate::reply::Reply;
use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// The kernel needs longer to reuse a thread's id.
const KNOWN_FOR: Duration = Duration::from_secs(1);

/// Whether each recent caller is a thread of the NFS server, and when that was read.
#[derive(Default)]
pub(super) struct NfsThreads([Mutex<Option<(u32, bool, Instant)>>; 32]);

impl NfsThreads {
    /// A program that takes the name only makes its own changes slower.
    fn contain(&self, thread: u32) -> bool {
        let mut slot = self.0[thread as usize % self.0.len()].lock();
        match *slot {
            Some((known, is_server, read_at)) if known == thread && read_at.elapsed() < KNOWN_FOR => is_server,
            _ => {
                // Unlike `stat`, this file does not block while the thread executes a program.
                let is_server = std::fs::read(format!("/proc/{thread}/task/{thread}/comm")).is_ok_and(|name| name == b"nfsd\n");
                *slot = Some((thread, is_server, Instant::now()));
                is_server
            }
        }
    }
}

/// The file whose attributes or size the request changes.
pub(super) fn changed_file(op: &Op) -> Option<NodeId> {
    match op {
        Op::Setattr(o) => Some(o.ino),
        Op::Setxattr(o) => Some(o.ino),
        Op::Removexattr(o) => Some(o.ino),
        Op::Fallocate(o) => Some(o.ino),
        _ => None,
    }
}

pub(super) fn changes_names(op: &Op) -> bool {
    matches!(op, Op::Create(_) | Op::Mknod(_) | Op::Mkdir(_) | Op::Symlink(_) | Op::Link(_) | Op::Unlink(_) | Op::Rmdir(_) | Op::Rename(_))
}

impl VfsAdapter {
    /// Also tells the mount that it is exported.
    pub(super) fn notice_nfs_server(&self, context: Context) -> bool {
        let is_server = self.nfs_threads.contain(context.pid);
        if is_server {
            self.vfs.note_nfs_server();
        }
        is_server
    }

    /// [`Self::on_name`], with a commit if the caller or the mount needs one.
    pub(super) fn on_name_durably(&self, context: Context, op: Op) -> Answer<'_> {
        if !changes_names(&op) && changed_file(&op).is_none() {
            return self.on_name(context, op);
        }
        let is_server = self.notice_nfs_server(context);
        if is_server || self.vfs.commits_each_change() {
            Answer::Later(Box::pin(self.change_and_commit(context, op, is_server)))
        } else {
            self.on_name(context, op)
        }
    }

    async fn change_and_commit(&self, context: Context, op: Op, is_server: bool) -> Reply {
        let change = match self.vfs.begin_durable_change().await {
            Ok(change) => change,
            Err(error) => return Reply::Err(errno(error)),
        };
        let (footprint, file) = (Footprint::of(&op), changed_file(&op));
        let allocating = if let Op::Fallocate(o) = &op { Some(handle(o.handle)) } else { None };

        let reply = match self.on_name(context, op) {
            Answer::Ready(reply) => reply,
            Answer::Later(work) => work.await,
        };
        let file = match &reply {
            Reply::Err(_) => return reply,
            Reply::Created(entry, _) => Some(entry.node),
            _ => file,
        };
        if !is_server && file.is_some_and(|file| self.vfs.awaits_creators_close(node(file))) {
            return reply;
        }

        // A punched hole is buffered like data.
        let committed = if let Some(handle) = allocating { self.vfs.fsync(handle, false).await } else { change.commit().await };
        match committed {
            Ok(()) => reply,
            Err(error) => {
                crate::dev::discard(self, context.unique, &footprint, &reply);
                Reply::Err(errno(error))
            }
        }
    }
}
