//! O_TMPFILE: a file that starts as an orphan. Its handle keeps it alive until it is linked.

use crate::inode::Inode;
use crate::types::{Caller, CreateReply, Error, NodeId, Result};
use crate::vfs::Vfs;
use holdfast_objstore_proto::meta::{Command, Owner};
use std::time::Duration;

/// Ends the open that a queued creation has counted.
struct Provisional<'a>(&'a Vfs, &'a Inode);

impl Drop for Provisional<'_> {
    fn drop(&mut self) {
        let mut st = self.1.state.lock();
        st.opens -= 1;
        self.0.delegations.unpin(self.1, &mut st);
    }
}

impl Vfs {
    pub async fn tmpfile(&self, caller: Caller, parent: NodeId, mode: u32, flags: i32) -> Result<CreateReply> {
        self.tables.metrics().vfs_ops.inc();
        let dir = self.names.in_dir(parent)?;
        let owner = Owner { uid: caller.uid, gid: caller.gid };

        loop {
            let s = self.delegations.session().await?;
            let ino = s.ids.inode().await.map_err(|e| self.delegations.meta_error(&s, e))?;
            let flags = flags & !libc::O_TRUNC;

            let (inode, attr, opened) = if let Some((inode, attr)) = self.names.queue_unnamed(&s, &dir.dir, ino, mode, owner).await? {
                let _provisional = Provisional(self, &inode);
                (inode.clone(), attr, self.open_inode(&inode, flags, false).await)
            } else {
                s.drain_unless_stalled().await?;
                let attr = self.delegations.submit_attr(&s, Command::CreateUnnamed { dir: dir.dir.ino, ino, mode, owner }).await?;
                let inode = self.tables.looked_up(ino, attr.kind);
                (inode.clone(), attr, self.open_inode(&inode, flags, false).await)
            };

            match opened.inspect_err(|_| self.commits.forget(&[(self.tables.node_of(ino), 1)])) {
                Ok(open) => return Ok(CreateReply { entry: self.names.entry_of(&inode, &attr, Duration::ZERO), open }),
                // The reaper freed the empty file before it was opened.
                Err(Error::Stale) => {}
                Err(error) => return Err(error),
            }
        }
    }
}
