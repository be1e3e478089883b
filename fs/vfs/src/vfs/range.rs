//! fallocate and copy_file_range. Both publish earlier writes first, and then change only the committed extent map.
//! Growing a file and zeroing a hole need no commit.
//!
//! The kernel holds the file's lock meanwhile, and updates its own page cache and size afterwards.

use crate::data::write::FILE_BYTES_MAX;
use crate::delegations::acquire::Mode;
use crate::handle::Handle;
use crate::inode::{Inode, State};
use crate::names::quota::{Reservation, owner_of};
use crate::tables::session::unexpected;
use crate::types::{CopyArgs, Error, HandleId, NodeId, Result};
use crate::vfs::Vfs;
use holdfast_meta_client::Use;
use holdfast_objstore_proto::meta::{Amount, Attr, AttrChange, ChangeRange, Command, Owner, RangeContent, Reply, WINDOW_BYTES_MIN};
use std::ops::Range;
use std::sync::Arc;

/// A smaller copy is left to the kernel, whose buffered reads and writes do not wait for a commit.
const SHARED_COPY_BYTES_MIN: u64 = 256 << 10;

impl State {
    fn take_exempt_bytes(&mut self, bytes: u64) -> bool {
        self.exempt_bytes.checked_sub(bytes).map(|rest| self.exempt_bytes = rest).is_some()
    }
}

impl Vfs {
    /// Allocation checks the free space but cannot reserve it, because every write goes to a new stripe.
    pub async fn fallocate(&self, id: HandleId, mode: i32, offset: u64, len: u64) -> Result<()> {
        self.tables.metrics().vfs_ops.inc();
        let inode = self.writable_inode(id)?;
        self.note_change(id, 0);
        inode.last_writer.set(crate::acting::user());
        self.change_allocation(id, inode.clone(), mode, offset, len).await?;

        let range = offset..offset.saturating_add(len).min(FILE_BYTES_MAX);
        let mut st = inode.state.lock();
        if mode & libc::FALLOC_FL_PUNCH_HOLE != 0 {
            st.allocation.punch(range);
        } else {
            let (stored, size) = st.attr.as_ref().map_or((0, 0), |attr| (attr.mapped + st.data.unwritten_bytes(), attr.size));
            st.allocation.add(range, stored, size);
        }
        Ok(())
    }

    async fn change_allocation(&self, id: HandleId, inode: Arc<Inode>, mode: i32, offset: u64, len: u64) -> Result<()> {
        let keep_size = mode & libc::FALLOC_FL_KEEP_SIZE != 0;
        let (content, allocates) = match mode & !libc::FALLOC_FL_KEEP_SIZE {
            0 => (RangeContent::Unchanged, true),
            libc::FALLOC_FL_ZERO_RANGE => (RangeContent::Hole, true),
            libc::FALLOC_FL_PUNCH_HOLE if keep_size => (RangeContent::Hole, false),
            _ => return Err(Error::NotSupported),
        };

        let end = offset.saturating_add(len);

        if allocates {
            let attr = self.delegations.current_attr(&inode).await?;
            let stored = attr.mapped.min(attr.size.saturating_sub(offset));
            if end > FILE_BYTES_MAX {
                return Err(Error::FileTooLarge);
            }
            self.writer.check_space(&inode, len.saturating_sub(stored)).await?;
            if content == RangeContent::Unchanged && (keep_size || end <= attr.size) {
                return self.names.change_attr(&inode, AttrChange { ctime: Some(self.tables.now()), ..Default::default() }).await.map(drop);
            }
            if content == RangeContent::Unchanged {
                let _reserved = self.reserve_growth(&inode, &self.delegations.hold(&inode, Use::Write).await?, Some(end), 0).await?;
                if self.names.queue_growth(&self.delegations.session().await?, &inode, end).await? {
                    return Ok(());
                }
            }
        }

        let len = end.min(FILE_BYTES_MAX).saturating_sub(offset);
        let change = ChangeRange { ino: inode.ino, offset, len, content, keep_size, mtime: self.tables.now() };
        if content == RangeContent::Hole && len > 0 {
            return self.zero(&*self.tables.handle(id)?, change).await;
        }
        self.change_range(&inode, change).await.map(drop)
    }

    async fn zero(&self, handle: &Handle, change: ChangeRange) -> Result<()> {
        let inode = &handle.inode;
        let mode = self.delegations.hold(inode, Use::Write).await?;
        let s = self.delegations.session().await?;
        let range = change.offset..change.offset + change.len;
        let size_min = if change.keep_size { 0 } else { range.end };
        let may_buffer = matches!(mode, Mode::Held) && !handle.syncs() && self.commits.is_queueing(&s);
        let reserved = if may_buffer { Some(self.reserve_growth(inode, &mode, Some(size_min), 0).await?) } else { None };
        let zeroing = async {
            if may_buffer && self.writer.zero_hole(&s, inode, range.clone(), size_min).await? {
                return self.delegations.await_write_lease(Some(handle)).await;
            }
            drop(reserved);
            self.commit_ranges(inode, change).await.map(drop)
        };
        self.in_order_with_pages(inode, range.clone(), zeroing).await
    }

    /// Returns the number of bytes copied. `NotSupported` makes the kernel copy the data instead.
    pub async fn copy_file_range(&self, args: CopyArgs) -> Result<u64> {
        self.tables.metrics().vfs_ops.inc();
        let (source, inode) = (self.tables.handle(args.from)?, self.writable_inode(args.to)?);
        if !source.readable() {
            return Err(Error::BadHandle);
        }
        if args.len < SHARED_COPY_BYTES_MIN {
            return Err(Error::NotSupported);
        }
        self.note_change(args.to, 0);
        inode.last_writer.set(crate::acting::user());
        self.commits.sync_unless_space_is_awaited(&source.inode).await??;
        source.inode.check_readable(args.from).await?;
        self.note_copy_from(&source).await?;
        let content = RangeContent::Copy { source: source.inode.ino, offset: args.from_offset };
        let change =
            ChangeRange { ino: inode.ino, offset: args.to_offset, len: args.len, content, keep_size: false, mtime: self.tables.now() };
        self.change_range(&inode, change).await
    }

    /// The attributes for a decision of the binding. The kernel does not get them.
    pub async fn current_attr(&self, node: NodeId) -> Result<Attr> {
        self.delegations.current_attr(&*self.tables.inode(node)?).await
    }

    /// The same, if they need no call.
    pub fn cached_attr(&self, node: NodeId) -> Option<Attr> {
        self.tables.inode(node).ok()?.state.lock().attr.clone()
    }

    /// If the file has set-ID bits, gives it the mode that `new_mode` computes.
    pub async fn clear_set_id_bits(&self, node: NodeId, new_mode: impl FnOnce(&Attr) -> u32) -> Result<()> {
        let inode = self.tables.inode(node)?;
        let attr = self.delegations.current_attr(&inode).await?;
        let mode = if attr.mode & (libc::S_ISUID | libc::S_ISGID) == 0 { attr.mode } else { new_mode(&attr) };
        if mode != attr.mode {
            self.names.change_attr(&inode, AttrChange { mode: Some(mode), ctime: Some(self.tables.now()), ..Default::default() }).await?;
            self.tables.notify.inval_inode(node, -1, 0).await;
        }
        Ok(())
    }

    fn writable_inode(&self, id: HandleId) -> Result<Arc<Inode>> {
        let handle = self.tables.handle(id)?;
        if !handle.writable() {
            return Err(Error::BadHandle);
        }
        handle.check()?;
        Ok(handle.inode.clone())
    }

    /// Returns the number of bytes changed.
    async fn change_range(&self, inode: &Arc<Inode>, change: ChangeRange) -> Result<u64> {
        self.delegations.hold(inode, Use::Write).await?;
        let len = if change.content == RangeContent::Unchanged { 0 } else { change.len };
        self.in_order_with_pages(inode, change.offset..change.offset.saturating_add(len), self.commit_ranges(inode, change)).await
    }

    async fn in_order_with_pages<T>(&self, inode: &Arc<Inode>, range: Range<u64>, change: impl Future<Output = Result<T>>) -> Result<T> {
        let in_kernel = self.kernel.begin_range_change(inode, range);
        in_kernel.follow_write_backs().await;
        let changed = change.await;
        self.kernel.end_change(in_kernel, changed.is_err()).await;
        changed
    }

    async fn commit_ranges(&self, inode: &Arc<Inode>, change: ChangeRange) -> Result<u64> {
        self.commits.sync_unless_space_is_awaited(inode).await??;
        let mut done = 0;
        while done < change.len {
            match self.commit_range(inode, change.after(done)).await? {
                0 => break,
                len => done += len,
            }
        }
        Ok(done)
    }

    async fn commit_range(&self, inode: &Arc<Inode>, change: ChangeRange) -> Result<u64> {
        let s = self.delegations.session().await?;
        let _changing = self.names.begin_change(&s, &[inode]).await?;
        let _order = inode.order.lock().await;
        let reply = self.delegations.submit(&s, Command::ChangeRange(change)).await;
        inode.state.lock().data.forget_map(change.offset..change.offset.saturating_add(change.len).min(FILE_BYTES_MAX));
        self.names.quotas.expire();
        let (attr, len) = match reply? {
            Reply::RangeChanged { attr, len } => (attr, len),
            other => return Err(unexpected(other)),
        };
        self.delegations.learned(&s, inode, &attr);
        // A mapping may have written meanwhile, in which case `learned` kept the old size.
        if let Some(own) = inode.state.lock().attr.as_mut().filter(|own| own.change == attr.change) {
            own.size = own.size.max(attr.size);
        }
        Ok(len)
    }

    /// Reserves the growth of a file to `end`, or without one by an append of `len`. `mode` is how the caller holds it for writing.
    pub(super) async fn reserve_growth(&self, inode: &Arc<Inode>, mode: &Mode, end: Option<u64>, len: u64) -> Result<Reservation<'_>> {
        let (size, owner) = match (inode.state.lock(), mode) {
            (st, _) if !st.namespace.has_quota() => return Ok(Reservation::default()),
            (st, Mode::Held) => (st.append_offset(), st.attr.as_ref().map(owner_of)),
            (_, Mode::Through(attr)) => (attr.size, Some(owner_of(attr))),
        };
        let owner = match owner {
            Some(owner) => owner,
            None => owner_of(&Box::pin(self.delegations.current_attr(inode)).await?),
        };
        if len > 0 && end.is_some_and(|end| (1..=size).contains(&end)) {
            self.names.check_room_for_version(inode).await?;
        }

        // An append must not extend the file first, so it always has to fit a window.
        let growth = end.map_or(len.min(WINDOW_BYTES_MIN), |end| end.saturating_sub(size));
        let mut reserved = self.names.reserve(inode, owner, Amount::of_bytes(growth)).await;
        if matches!((&reserved, mode, end), (Err(Error::QuotaExceeded), Mode::Through(_), Some(_))) {
            // Another mount may have extended the file.
            let rest = (size + growth).saturating_sub(Box::pin(self.delegations.current_attr(inode)).await?.size);
            if rest < growth {
                reserved = self.names.reserve(inode, owner, Amount::of_bytes(rest)).await;
            }
        }
        if matches!(reserved, Err(Error::QuotaExceeded)) && inode.state.lock().take_exempt_bytes(growth) {
            reserved = self.names.reserve(inode, Owner { uid: 0, gid: 0 }, Amount::of_bytes(growth)).await;
        }
        if let Some(reservation) = reserved? {
            return Ok(reservation);
        }
        let (len, content) = (size + growth, RangeContent::Unchanged);
        let extend = ChangeRange { ino: inode.ino, offset: 0, len, content, keep_size: false, mtime: self.tables.now() };
        Box::pin(self.change_range(inode, extend)).await.map(|_| Reservation::default())
    }
}
