//! Repeats the kernel's permission check where the kernel may have used an old mode or owner.
//!
//! That is possible only for an inode that another client has changed and that this process could not refresh, as without
//! CAP_DAC_READ_SEARCH. The check goes by the mode bits, and refuses only what they certainly deny.

use super::credentials::Credentials;
use super::translate::errno;
use super::{VfsAdapter, caller, later, node};
use crate::filesystem::{Answer, Context};
use crate::op::{NodeId, Op};
use crate::reply::Reply;

const READ: u32 = 4;
const WRITE: u32 = 2;
const SEARCH: u32 = 1;
/// The kernel's __FMODE_EXEC. Running a program opens it for reading without the right to read it.
const OPEN_FOR_EXEC: i32 = 0x20;

/// The inodes on which `op` needs rights, and those rights.
fn needed_rights(op: &Op) -> [Option<(NodeId, u32)>; 2] {
    let change = |dir| Some((dir, WRITE | SEARCH));
    let first = match op {
        Op::Open(o) if o.flags & OPEN_FOR_EXEC != 0 => Some((o.ino, SEARCH)),
        Op::Open(o) if o.flags & libc::O_ACCMODE == libc::O_RDONLY => Some((o.ino, READ)),
        Op::Open(o) if o.flags & libc::O_ACCMODE == libc::O_WRONLY => Some((o.ino, WRITE)),
        Op::Open(o) => Some((o.ino, READ | WRITE)),
        Op::Setattr(o) if o.size.is_some() && o.handle.is_none() => Some((o.ino, WRITE)),
        // The kernel looks up `.` and `..` only for file handles.
        Op::Lookup(o) if o.name != "." && o.name != ".." => Some((o.parent, SEARCH)),
        Op::Create(o) => change(o.parent),
        Op::Mknod(o) => change(o.parent),
        Op::Mkdir(o) => change(o.parent),
        Op::Symlink(o) => change(o.parent),
        Op::Unlink(o) => change(o.parent),
        Op::Rmdir(o) => change(o.parent),
        Op::Link(o) => change(o.new_parent),
        Op::Rename(o) => return [change(o.parent), change(o.new_parent)],
        _ => None,
    };
    [first, None]
}

impl VfsAdapter {
    pub(super) fn dispatch_if_permitted(&self, c: Context, op: Op) -> Answer<'_> {
        if c.uid == 0 || !self.vfs.has_unrefreshed_access() {
            return self.dispatch(c, op);
        }
        let needed = needed_rights(&op);
        if needed[0].is_none() {
            return self.dispatch(c, op);
        }
        later(async move {
            for (ino, rights) in needed.into_iter().flatten() {
                match self.vfs.unrefreshed_access(node(ino)).await {
                    Ok(Some(attr)) if Credentials::of(caller(c)).is_denied(&attr, rights) => return Reply::Err(libc::EACCES),
                    Ok(_) => {}
                    Err(e) => return Reply::Err(errno(e)),
                }
            }
            match self.dispatch(c, op) {
                Answer::Ready(reply) => reply,
                Answer::Later(work) => work.await,
            }
        })
    }
}
