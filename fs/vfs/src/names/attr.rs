//! getattr and setattr.
//!
//! What always holds: under a grant the attributes here are answered; a change goes through the inode's order, so that a Publish under way cannot
//! bring old times back over it.

use crate::delegations::acquire::Mode;
use crate::delegations::guesses::Want;
use crate::inode::{Inode, without_suid};
use crate::kernel::refresh::{Outdated, Waiter};
use crate::names::Names;
use crate::types::{AttrReply, Caller, Error, HandleId, NodeId, Result};
use holdfast_meta_client::Use;
use holdfast_objstore_proto::meta::{Attr, AttrChange, Command, Kind, TimeNs};
use std::sync::Arc;

impl Names {
    pub async fn getattr(&self, node: NodeId, handle: Option<HandleId>) -> Result<AttrReply> {
        let (inode, attr) = self.attr_for_kernel(node, handle).await?;
        Ok(self.attr_reply(&inode, &attr))
    }

    pub(crate) async fn attr_for_kernel(&self, node: NodeId, handle: Option<HandleId>) -> Result<(Arc<Inode>, Attr)> {
        self.tables.metrics().vfs_ops.inc();
        let inode = match handle {
            Some(h) => self.tables.handle(h)?.inode.clone(),
            None => self.tables.inode(node)?,
        };
        inode.state.lock().kernel.has_asked_for_attrs();
        match inode.kind {
            Kind::Dir => inode.yield_to_expiry().await,
            Kind::File if self.tables.leased => {
                inode.invalidated().await;
                let is_miss = {
                    let mut st = inode.state.lock();
                    self.delegations.note_use(&mut st, Want::Name);
                    st.may_guess_attributes()
                };
                if is_miss {
                    Box::pin(self.guess_siblings(&*self.delegations.session().await?, &inode)).await;
                }
            }
            _ => {}
        }
        let attr = self.delegations.current_attr(&inode).await?;
        Ok((inode, attr))
    }

    pub(crate) fn attr_reply(&self, inode: &Inode, committed: &Attr) -> AttrReply {
        let (attr, attr_valid) = self.kernel.attr_of(inode, committed);
        AttrReply { attr, attr_valid }
    }

    /// One SetAttr in the inode's order.
    pub(crate) async fn change_attr(&self, inode: &Arc<Inode>, change: AttrChange) -> Result<Attr> {
        self.change_attr_as(None, inode, change).await
    }

    /// The same for a change that may give the inode to another owner. No quota refuses that to root.
    pub(crate) async fn change_attr_as(&self, caller: Option<Caller>, inode: &Arc<Inode>, mut change: AttrChange) -> Result<Attr> {
        if let Some(attr) = self.queue_attr_change(&self.delegations.session().await?, inode, change).await? {
            return Ok(attr);
        }

        let (mode, s) = (
            self.delegations.hold(inode, if inode.kind == Kind::File { Use::Write } else { Use::Read }).await?,
            self.delegations.session().await?,
        );
        let may_move_usage = self.may_move_usage(&inode.state.lock(), &change);
        if may_move_usage && inode.kind == Kind::File {
            // The new owner's quota must have room for the whole file. A failed write is reported to the file's handles.
            let _ = Box::pin(self.commits.sync_unless_space_is_awaited(inode)).await?;
        }

        let _changing = self.begin_change(&s, &[inode]).await?;
        let _order = inode.order.lock().await;

        if (change.uid.is_some() || change.gid.is_some()) && change.mode.is_none() && inode.kind != Kind::Dir {
            let known = match mode {
                Mode::Through(attr) => Some(attr.mode),
                Mode::Held => inode.state.lock().attr.as_ref().map(|a| a.mode),
            };
            let known = match known {
                Some(mode) => mode,
                None => self.delegations.current_attr(inode).await?.mode,
            };
            change.mode = Some(without_suid(known)).filter(|mode| *mode != known);
        }
        let command = match caller.filter(|_| change.uid.or(change.gid).is_some()) {
            Some(caller) => Command::SetAttrAs { ino: inode.ino, change, caller: caller.uid },
            None => Command::SetAttr { ino: inode.ino, change },
        };
        let attr = self.delegations.submit_attr(&s, command).await?;
        if may_move_usage {
            self.quotas.expire_owner(super::quota::owner_of(&attr));
        }
        self.delegations.learned(&s, inode, &attr);
        self.overrule(inode, &change);
        Ok(attr)
    }

    /// What was set explicitly counts over own unpublished times and over a pending clearing of suid.
    fn overrule(&self, inode: &Inode, change: &AttrChange) {
        let mut st = inode.state.lock();
        if change.mode.is_some() {
            st.data.mode_was_set();
        }
        let Some(own) = &mut st.attr else { return };
        let set = |own: &mut TimeNs, to: Option<TimeNs>| *own = to.unwrap_or(*own);
        set(&mut own.mtime, change.mtime);
        set(&mut own.ctime, change.ctime);
        own.mode = change.mode.unwrap_or(own.mode);
    }

    /// Call before a change that only the owner may make. The kernel allows it by the owner that it has stored, however old.
    ///
    /// Errors: `Stale` if that owner was outdated. The kernel then repeats a call that names a path.
    pub async fn check_owner(&self, caller: Caller, node: NodeId) -> Result<()> {
        if caller.uid == 0 || !self.tables.is_shared() {
            return Ok(());
        }
        let inode = self.tables.inode(node)?;
        if self.delegations.current_attr(&inode).await?.uid == caller.uid {
            return Ok(());
        }
        if !inode.state.lock().kernel.has_outdated_access() {
            return if inode.state.lock().kernel.is_access_unrefreshed() { Err(Error::NotPermitted) } else { Ok(()) };
        }
        self.kernel.refresh(&inode, Outdated::ACCESS, Waiter { thread: caller.pid, has_descriptor: false }).await;
        Err(Error::Stale)
    }

    /// The current attributes, if the kernel may have checked permissions against older ones.
    pub async fn unrefreshed_access(&self, node: NodeId) -> Result<Option<Attr>> {
        let inode = self.tables.inode(node)?;
        if !inode.state.lock().kernel.is_access_unrefreshed() {
            return Ok(None);
        }
        self.delegations.current_attr(&inode).await.map(Some)
    }
}
