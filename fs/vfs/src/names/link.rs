//! link: another name for a file.

use crate::kernel::names::UNKNOWN_THREAD;
use crate::names::{Names, check_name};
use crate::types::{EntryReply, Error, NodeId, Result};
use bytes::Bytes;
use holdfast_meta_client::Use;
use holdfast_objstore_proto::meta::{Command, Kind};

impl Names {
    pub async fn link(&self, node: NodeId, new_parent: NodeId, new_name: Bytes) -> Result<EntryReply> {
        self.tables.metrics().vfs_ops.inc();
        check_name(&new_name)?;
        let inode = self.tables.inode(node)?;
        if inode.kind == Kind::Dir {
            return Err(Error::NotPermitted);
        }
        inode.state.lock().confirm_removed_links();
        let dir = self.in_dir(new_parent)?;
        let s = self.delegations.session().await?;
        let attr = match self.queue_link(&s, &dir.dir, &new_name, &inode).await? {
            Some(attr) => attr,
            None => {
                let _changing = self.begin_change(&s, &[&dir.dir, &inode]).await?;
                dir.dir.forget_name(&new_name);
                let attr =
                    self.delegations.submit_attr(&s, Command::Link { dir: dir.dir.ino, name: new_name.clone(), ino: inode.ino }).await?;
                self.links_changed(inode.ino, Some(attr.nlink));
                self.delegations.learned(&s, &inode, &attr);
                attr
            }
        };
        let inode = self.tables.looked_up(attr.ino, attr.kind);
        let attr = self.named(&dir.dir, &inode, attr, Use::Read).await;
        let entry_valid = self.kernel.name_valid(&s, &dir.dir, &new_name, dir.grant, UNKNOWN_THREAD);
        Ok(self.entry_of(&inode, &attr, entry_valid))
    }
}
