//! Setting a file's size: part of the inode's numbering.
//!
//! What always holds: what lies beyond the new size is gone from every layer here before metadata hears of it, so that nothing written before can
//! come back when the file grows again.

use crate::data::write::FILE_BYTES_MAX;
use crate::delegations::acquire::Mode;
use crate::error_log::Reads;
use crate::inode::{Inode, without_suid};
use crate::types::{AttrReply, Caller, Error, NodeId, Result, SetAttrArgs, SetTime};
use crate::vfs::Vfs;
use holdfast_meta_client::{MetaError, Use};
use holdfast_objstore_proto::meta::{ANY_NUMBER, AttrChange, Command, Kind, Reply, TimeNs};
use std::sync::Arc;

/// Tries against others who publish to the same file.
const TRIES: usize = 1000;
/// `sed -i` gives its new file away before it flushes its last buffer. This much of it passes the new owner's quotas.
const EXEMPT_BYTES: u64 = 256 << 10;

/// The size is settled, whatever came of it. A map read meanwhile may be of before.
struct Truncating<'a> {
    inode: &'a Inode,
    size: u64,
    committed: bool,
}

impl Drop for Truncating<'_> {
    fn drop(&mut self) {
        self.inode.state.lock().data.end_truncation(self.size, self.committed);
    }
}

impl Vfs {
    pub(super) async fn truncate(&self, inode: &Arc<Inode>, size: u64, kill_suidgid: bool) -> Result<()> {
        if size > FILE_BYTES_MAX {
            return Err(Error::FileTooLarge);
        }

        let _reserved = match size {
            0 => None,
            _ => Some(self.reserve_growth(inode, &self.delegations.hold(inode, Use::Write).await?, Some(size), 0).await?),
        };
        // The commit that empties a file keeps its committed contents by itself.
        if self.tables.keeps_versions() && (size > 0 || inode.state.lock().has_dirty_data()) {
            Box::pin(self.keep_closed_contents(inode)).await?;
        }
        inode.last_writer.set(crate::acting::user());
        if size == 0 && self.tables.leased {
            inode.state.lock().keep_after_emptying();
        }

        let now = self.tables.now();
        let had = loop {
            if let Some(mode) = self.truncate_once(inode, size, now).await? {
                break mode;
            }
        };
        inode.state.lock().allocation.truncate(size);
        if size == 0 {
            // No older contents remain.
            inode.state.lock().errors.set_reads(Reads::Allowed);
            self.losses.incomplete_emptied(inode);
            self.losses.foreign_loss_emptied(inode);
        }

        if kill_suidgid && without_suid(had) != had {
            self.names.change_attr(inode, AttrChange { mode: Some(without_suid(had)), ctime: Some(now), ..Default::default() }).await?;
        }
        Ok(())
    }

    /// Answers the mode. `None`: a grant came while the size was to be set without one, begin again under it.
    async fn truncate_once(&self, inode: &Arc<Inode>, size: u64, now: TimeNs) -> Result<Option<u32>> {
        if let Some(mode) = self.names.queue_resize(&self.delegations.session().await?, inode, size).await? {
            return Ok(Some(mode));
        }

        let mode = self.delegations.hold(inode, Use::Write).await?;
        let s = self.delegations.session().await?;
        let _changing = self.names.begin_change(&s, &[inode]).await?;
        let _order = inode.order.lock().await;

        let mut truncating = Truncating { inode, size, committed: false };
        let mut number = None;

        if let Mode::Held = mode {
            let mut st = inode.state.lock();
            let st = &mut *st;
            if let Some(a) = &mut st.attr {
                st.data.begin_truncation(size, a.size);
                (a.size, a.mtime, a.ctime) = (size, now, now);
                number = Some(a.number + 1);
            }
        }

        for _ in 0..TRIES {
            let next = match number.take() {
                Some(n) => n,
                None => {
                    let granting = self.delegations.granting();
                    let (attr, grant) = s.meta.getattr(inode.ino).await.map_err(|e| self.delegations.meta_error(&s, e))?;
                    if self.delegations.granted(&s, &granting, inode, &attr, grant, Use::Read) && matches!(mode, Mode::Through(_)) {
                        return Ok(None);
                    }
                    // Writes that need no number would otherwise win every time.
                    ANY_NUMBER
                }
            };
            match s.submit(Command::Truncate { ino: inode.ino, number: next, size, mtime: now }).await {
                Ok(Reply::Attr(attr)) => {
                    self.delegations.learned(&s, inode, &attr);
                    truncating.committed = true;
                    return Ok(Some(attr.mode));
                }
                Ok(other) => return Err(crate::tables::session::unexpected(other)),
                Err(MetaError::PublishRefused(_)) => tokio::task::yield_now().await,
                Err(e) => return Err(self.delegations.meta_error(&s, e)),
            }
        }
        Err(Error::Io)
    }

    /// Changes what is named in `a`. The kernel has checked permissions; suid and sgid go with a change of owner, and with a truncation when asked.
    pub async fn setattr(&self, caller: Caller, node: NodeId, a: SetAttrArgs) -> Result<AttrReply> {
        self.tables.metrics().vfs_ops.inc();
        let inode = match a.handle {
            Some(h) => self.tables.handle(h)?.inode.clone(),
            None => self.tables.inode(node)?,
        };

        a.handle.into_iter().for_each(|id| self.note_change(id, caller.pid));
        inode.state.lock().kernel.has_asked_for_attrs();
        let sets_time = [a.atime, a.mtime].iter().any(|time| matches!(time, Some(SetTime::At(_))));
        if a.mode.or(a.uid).or(a.gid).is_some() || sets_time {
            self.names.check_owner(caller, node).await?;
        }

        if let Some(size) = a.size {
            match inode.kind {
                Kind::File => self.truncate(&inode, size, a.kill_suidgid).await?,
                Kind::Dir => return Err(Error::IsDir),
                _ => return Err(Error::Invalid),
            }
        }
        let now = self.tables.now();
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
            let reply = self.names.getattr(node, a.handle).await?;
            let mode = without_suid(reply.attr.mode);
            // chown(-1, -1) arrives as a request without any field, and the kernel has not checked who sent it.
            let chown = a.size.is_none() && inode.kind != Kind::Dir && [0, reply.attr.uid].contains(&caller.uid);
            if !chown || mode == reply.attr.mode {
                return Ok(reply);
            }
            change.mode = Some(mode);
        }
        if atime.is_some() {
            self.tables.read_notes.withdraw(inode.ino);
        }
        let attr = self.names.change_attr_as(Some(caller), &inode, change).await?;
        if caller.uid == 0 && a.uid.or(a.gid).is_some() {
            let mut st = inode.state.lock();
            st.exempt_bytes = if st.writers > 0 { EXEMPT_BYTES } else { 0 };
        }
        Ok(self.names.attr_reply(&inode, &attr))
    }
}
