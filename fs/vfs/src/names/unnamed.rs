//! Queues the creation of a file without a name, for O_TMPFILE.
//!
//! It is an ordinary entry of the queue. Holding it back for longer would need the directory's delegation for the file's whole life,
//! because the commit takes the file's group, ACL and quota from there. The data of a file that is closed in time is never written.

use crate::inode::{Inode, Scope};
use crate::names::Names;
use crate::tables::session::Session;
use crate::types::Result;
use bytes::Bytes;
use holdfast_meta_client::rules::{self, New};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, Change, InodeFlags, Kind, Owner, Step};
use std::sync::Arc;

impl Names {
    /// The new inode counts as looked up and as open, so that its commit pins it. `None` if it has to be a command.
    pub(crate) async fn queue_unnamed(
        &self,
        s: &Arc<Session>,
        dir: &Arc<Inode>,
        ino: InodeId,
        mode: u32,
        owner: Owner,
    ) -> Result<Option<(Arc<Inode>, Attr)>> {
        if !self.delegate(s, dir).await? {
            return Ok(None);
        }
        self.load_default_acl(dir, None, Kind::File).await?;
        let Some(_reserved) = self.reserve_entry(dir, owner).await? else { return Ok(None) };

        let inode = self.tables.looked_up(ino, Kind::File);
        let now = self.tables.now();
        let mut parent = dir.state.lock();
        let mut st = inode.state.lock();

        let new = New { ino, kind: Kind::File, mode, owner, rdev: 0, target: &[] };
        let dir_attr =
            parent.draft(s, now).filter(|attr| rules::check_not_removed(attr).is_ok() && parent.namespace.quota != Scope::Unknown);
        let Some((mut attr, xattrs)) = dir_attr.and_then(|dir| parent.draft_child(&dir, &new, now)) else {
            drop((parent, st));
            self.commits.forget(&[(self.tables.node_of(ino), 1)]);
            return Ok(None);
        };

        attr.nlink = 0;
        attr.flags = attr.flags.with(InodeFlags::UNNAMED);
        self.hold_created(&mut st, &attr, &Bytes::new(), (dir.ino, parent.namespace.quota));
        st.opens += 1;

        let change = Change::CreateUnnamed { dir: dir.ino, ino, mode, owner };
        self.commits.enqueue(s, Some(Step { at: now, change }), &mut [(dir, &mut parent), (&inode, &mut st)]);
        st.namespace.creation = st.namespace.queued;
        self.hold_xattrs(&mut st, xattrs);
        Ok(Some((inode.clone(), attr)))
    }
}
