//! Lock requests, and the signals that interrupt them.

use super::{VfsAdapter, handle, later, reply};
use crate::filesystem::{Answer, Undo};
use crate::op::{Getlk, Lock, Setlk};
use crate::reply::Reply;
use holdfast_fs_vfs::locks::{LockArgs, LockClass, LockMode, LockReply};
use tokio::sync::oneshot;

fn args(o: &Setlk) -> Option<LockArgs> {
    let Lock { start, end, kind, pid } = o.lock;
    let mode = match kind {
        libc::F_UNLCK => LockMode::Unlocked,
        libc::F_RDLCK => LockMode::Shared,
        libc::F_WRLCK => LockMode::Exclusive,
        _ => return None,
    };
    let class = if o.flock { LockClass::Flock } else { LockClass::Record };
    Some(LockArgs { handle: handle(o.handle), class, owner: o.owner.0, start, end, mode, pid, wait: o.waits_for_holders() })
}

impl VfsAdapter {
    pub(super) fn test_lock(&self, Getlk { ino, handle, owner, lock }: Getlk) -> Answer<'_> {
        let args = args(&Setlk { ino, handle, owner, lock, wait: false, flock: false }).filter(|args| args.mode != LockMode::Unlocked);
        let Some(args) = args else { return Answer::Ready(Reply::Err(libc::EINVAL)) };
        later(async move {
            reply(self.vfs.test_lock(args).await, |conflict| {
                Reply::Lock(conflict.map_or(Lock { kind: libc::F_UNLCK, ..lock }, |held| {
                    let kind = if held.mode == LockMode::Exclusive { libc::F_WRLCK } else { libc::F_RDLCK };
                    Lock { start: held.start, end: held.end, kind, pid: held.pid }
                }))
            })
        })
    }

    pub(super) fn undo_for(&self, o: &Setlk) -> Option<Undo> {
        // Without a timeout, only the request of a killed program is abandoned. Its exit releases the lock.
        self.vfs.outage_timeout()?;
        self.vfs.undo_for_lock(args(o)?)
    }

    pub(super) fn set_lock(&self, unique: u64, o: &Setlk) -> Answer<'_> {
        let Some(args) = args(o) else { return Answer::Ready(Reply::Err(libc::EINVAL)) };
        let (interrupt, interrupted) = oneshot::channel();
        self.interrupts.lock().insert(unique, interrupt);
        later(async move {
            // A call that does not wait for another lock never returns EINTR on a local filesystem.
            let interrupted = async { if args.wait { _ = interrupted.await } else { std::future::pending().await } };
            let result = self.vfs.set_lock(args, interrupted).await;
            self.interrupts.lock().remove(&unique);
            reply(result, |reply| match reply {
                LockReply::Done => Reply::Empty,
                LockReply::WouldBlock => Reply::Err(libc::EAGAIN),
                LockReply::Deadlock => Reply::Err(libc::EDEADLK),
                LockReply::Interrupted => Reply::Err(libc::EINTR),
                LockReply::TooManyLocks => Reply::Err(libc::ENOLCK),
            })
        })
    }
}
