//! getattr and setattr.
//!
//! What always holds: under a grant the attributes here are answered; a change goes through the inode's order, so that a Publish under way cannot
//! bring old times back over it.

use crate::inode::{Inode, without_suid};
use crate::session::acquire::Mode;
use crate::types::{AttrReply, Caller, Error, HandleId, NodeId, Result, SetAttrArgs, SetTime};
use crate::vfs::Vfs;
use holdfast_meta_client::Use;
use holdfast_objstore_proto::meta::{Attr, AttrChange, Command, Kind, TimeNs};
use std::sync::Arc;

impl Vfs {
    pub async fn getattr(&self, node: NodeId, handle: Option<HandleId>) -> Result<AttrReply> {
        let (inode, attr) = self.attr_for_kernel(node, handle).await?;
        Ok(self.attr_reply(&inode, &attr))
    }

    pub(crate) async fn attr_for_kernel(&self, node: NodeId, handle: Option<HandleId>) -> Result<(Arc<Inode>, Attr)> {
        self.metrics().vfs_ops.inc();
        let inode = match handle {
            Some(h) => self.handle(h)?.inode.clone(),
            None => self.inode(node)?,
        };
        inode.state.lock().kernel.has_asked_for_attrs();
        match inode.kind {
            Kind::Dir => inode.yield_to_expiry().await,
            Kind::File if self.leased => inode.invalidated().await,
            _ => {}
        }
        let attr = self.current_attr(&inode).await?;
        Ok((inode, attr))
    }

    /// The cached attributes under a delegation, and the committed ones otherwise.
    pub(crate) async fn current_attr(&self, inode: &Inode) -> Result<Attr> {
        let s = self.session().await?;
        if let Some(own) = inode.state.lock().attr.clone() {
            return Ok(own);
        }
        let granting = self.granting();
        let (attr, grant) = s.meta.stat(inode.ino).await.map_err(|e| self.meta_error(&s, e))?;
        self.granted(&s, &granting, inode, &attr, grant, Use::Read);
        Ok(attr)
    }

    pub(crate) fn attr_reply(&self, inode: &Inode, committed: &Attr) -> AttrReply {
        let (attr, attr_valid) = self.attr_of(inode, committed);
        AttrReply { attr, attr_valid }
    }

    /// Changes what is named in `a`. The kernel has checked permissions; suid and sgid go with a change of owner, and with a truncation when asked.
    pub async fn setattr(&self, caller: Caller, node: NodeId, a: SetAttrArgs) -> Result<AttrReply> {
        self.metrics().vfs_ops.inc();
        let inode = match a.handle {
            Some(h) => self.handle(h)?.inode.clone(),
            None => self.inode(node)?,
        };
        inode.state.lock().kernel.has_asked_for_attrs();
        let sets_time = [a.atime, a.mtime].iter().any(|time| matches!(time, Some(SetTime::At(_))));
        if a.mode.or(a.uid).or(a.gid).is_some() || sets_time {
            self.check_owner(caller, node).await?;
        }
        if let Some(size) = a.size {
            match inode.kind {
                Kind::File => self.truncate(&inode, size, a.kill_suidgid).await?,
                Kind::Dir => return Err(Error::IsDir),
                _ => return Err(Error::Invalid),
            }
        }
        let now = self.now();
        let time = |t: Option<SetTime>| t.map(|t| if let SetTime::At(ns) = t { ns } else { now });
        // The times of a truncation are its own unless others are named.
        let (atime, mtime) = (time(a.atime), time(a.mtime));
        let mut change =
            AttrChange { mode: a.mode.map(|m| m & 0o7777), uid: a.uid, gid: a.gid, atime, mtime, ctime: Some(a.ctime.unwrap_or(now)) };
        let asked = change.mode.is_some()
            || change.uid.is_some()
            || change.gid.is_some()
            || atime.is_some()
            || mtime.is_some()
            || a.ctime.is_some();
        if !asked {
            let reply = self.getattr(node, a.handle).await?;
            let mode = without_suid(reply.attr.mode);
            // chown(-1, -1) arrives as a request without any field, and the kernel has not checked who sent it.
            let chown = a.size.is_none() && inode.kind != Kind::Dir && [0, reply.attr.uid].contains(&caller.uid);
            if !chown || mode == reply.attr.mode {
                return Ok(reply);
            }
            change.mode = Some(mode);
        }
        let attr = self.change_attr(&inode, change).await?;
        Ok(self.attr_reply(&inode, &attr))
    }

    /// One SetAttr in the inode's order.
    pub(crate) async fn change_attr(&self, inode: &Arc<Inode>, mut change: AttrChange) -> Result<Attr> {
        if let Some(attr) = self.queue_attr_change(&self.session().await?, inode, change).await? {
            return Ok(attr);
        }
        let (mode, s) = (self.hold(inode, if inode.kind == Kind::File { Use::Write } else { Use::Read }).await?, self.session().await?);
        let _changing = self.begin_change(&s, &[inode]).await?;
        let _order = inode.order.lock().await;
        if (change.uid.is_some() || change.gid.is_some()) && change.mode.is_none() && inode.kind != Kind::Dir {
            let known = match mode {
                Mode::Through(attr) => Some(attr.mode),
                Mode::Held => inode.state.lock().attr.as_ref().map(|a| a.mode),
            };
            let known = match known {
                Some(mode) => mode,
                None => self.current_attr(inode).await?.mode,
            };
            change.mode = Some(without_suid(known)).filter(|mode| *mode != known);
        }
        let attr = self.submit_attr(&s, Command::SetAttr { ino: inode.ino, change }).await?;
        self.learned(&s, inode, &attr);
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
}
