//! Repeats queries that an eviction interrupted. They change nothing, so the next session can answer them.

use crate::filesystem::Answer;
use crate::op::Op;
use crate::reply::Reply;
use holdfast_fs_vfs::Vfs;

fn is_query(op: &Op) -> bool {
    match op {
        Op::Open(open) => open.flags & libc::O_TRUNC == 0,
        Op::Lookup(_) | Op::Getattr(_) | Op::Statx(_) | Op::Readlink(_) | Op::Getxattr(_) | Op::Listxattr(_) => true,
        Op::Read(_) | Op::Lseek(_) | Op::Readdir(_) | Op::Readdirplus(_) | Op::Getlk(_) => true,
        _ => false,
    }
}

/// Answers `op` with `dispatch`. A mount without a lease is not evicted for being cut off, and skips the cost of this.
pub(super) fn across_sessions<'a>(vfs: &'a Vfs, op: Op, dispatch: impl Fn(Op) -> Answer<'a> + Send + Sync + 'a) -> Answer<'a> {
    if !vfs.is_leased() || !is_query(&op) {
        return dispatch(op);
    }
    Answer::Later(Box::pin(async move {
        loop {
            let ended = vfs.sessions_ended();
            let reply = match dispatch(op.clone()) {
                Answer::Ready(reply) => reply,
                Answer::Later(work) => work.await,
            };
            if !matches!(reply, Reply::Err(libc::EIO)) || vfs.sessions_ended() == ended {
                return reply;
            }
        }
    }))
}
