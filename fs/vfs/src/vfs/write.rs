//! `write`: admission, one of the routes of [`crate::data::route`], and completion.

use crate::data::batch::BATCHED_WRITE_BYTES_MAX;
use crate::data::full::WriteSpace;
use crate::data::route::{self, Conditions, Durability, Route};
use crate::data::stream::Striping;
use crate::data::write::{Admitted, FILE_BYTES_MAX};
use crate::delegations::acquire::Mode;
use crate::handle::Handle;
use crate::inode::Inode;
use crate::kernel::names::UNKNOWN_THREAD;
use crate::kernel::ordering::ChangeId;
use crate::recalls::claims::RangeClaim;
use crate::types::{Error, Result, WriteArgs};
use crate::vfs::Vfs;
use holdfast_meta_client::Use;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The longest direct write that is synced in advance, if its handle has that habit. The kernel cuts longer ones into several requests.
const FOLLOWED_BYTES_MAX: usize = 1 << 20;
/// Between the attempts to store a mapped page that this mount may not keep.
const SPACE_RETRY: Duration = Duration::from_secs(1);

impl Vfs {
    /// Writes all of `data` and answers its length. Errors of earlier background writes come first, once.
    pub async fn write(&self, a: WriteArgs) -> Result<u32> {
        self.write_for(UNKNOWN_THREAD, a).await
    }

    /// [`Vfs::write`] for a request of the kernel.
    pub async fn write_for(&self, thread: u32, a: WriteArgs) -> Result<u32> {
        self.tables.metrics().vfs_ops.inc();
        if a.from_cache {
            return Box::pin(self.write_back_pages(a)).await;
        }
        if a.direct || a.sync {
            crate::data::note_awaited_transfer(a.data.len());
        }
        let handle = self.tables.handle(a.handle)?;
        handle.writers.note(thread);
        handle.inode.last_writer.set(handle.uid);
        let change = self.kernel.begin_write(&handle, &a, thread);
        // The kernel sends the parts of an asynchronous append together.
        let _turn = if a.append && change.bypasses_cache() {
            Some(Box::pin(tokio::task::unconstrained(handle.append_turn.lock())).await)
        } else {
            None
        };
        change.follow_write_backs().await;
        let written = self.store(&a, (&handle, change.id()), &handle.inode).await;
        self.kernel.end_change(change, written.is_err()).await;
        written
    }

    /// Takes the dirty pages of a mapping. Their stores have succeeded, so they are accepted data, and never fail for lack of space.
    ///
    /// Under a delegation they wait for neither space nor the lease. An invalidation waits for them in the kernel, where no signal ends it,
    /// and its thread would keep the connection of a killed process open.
    async fn write_back_pages(&self, a: WriteArgs) -> Result<u32> {
        let inode = self.tables.inode(a.node)?;
        let len = u32::try_from(a.data.len()).map_err(|_| Error::Invalid)?;
        // The kernel names one of the handles that have mapped the file.
        inode.last_writer.set(self.tables.handle(a.handle).ok().and_then(|handle| handle.uid));
        let (_transfer, parts) = inode.begin_write_back(a.offset, &a.data);
        for (offset, data) in parts {
            let part = WriteArgs { offset, data, ..a };
            let Some(mut write) = self.admit(&part, None, &inode).await? else { continue };
            loop {
                match self.try_write(&mut write).await {
                    Ok(true) => break,
                    Ok(false) => {}
                    // Only a page without a delegation gets here, and the kernel keeps it meanwhile.
                    Err(Error::NoSpace) => {
                        self.tables.current_session().meta.progress(inode.ino);
                        tokio::time::sleep(SPACE_RETRY).await;
                    }
                    Err(error) => return Err(error),
                }
            }
            self.tables.count_written(None, write.len);
        }
        Ok(len)
    }

    async fn store(&self, a: &WriteArgs, source: (&Handle, ChangeId), inode: &Arc<Inode>) -> Result<u32> {
        let Some(mut write) = self.admit(a, Some(source), inode).await? else { return Ok(0) };
        while !self.try_write(&mut write).await? {}
        if a.kill_suidgid && inode.state.lock().data.take_shown_suid() {
            self.tables.notify.inval_inode(self.tables.node_of(inode.ino), -1, 0).await;
        }
        self.tables.count_written(write.handle, write.len);
        Ok(write.len as u32)
    }

    /// `source` is `None` for the kernel's write-back. Returns `None` if there is nothing to write.
    async fn admit<'a>(
        &self,
        args: &'a WriteArgs,
        source: Option<(&'a Handle, ChangeId)>,
        inode: &'a Arc<Inode>,
    ) -> Result<Option<Admitted<'a>>> {
        let (handle, change) = source.unzip();
        let (errors, is_queued) = {
            let st = inode.state.lock();
            (st.errors.seq, st.namespace.queued() > 0)
        };
        let len = u32::try_from(args.data.len()).map_err(|_| Error::Invalid)?;
        // A page of a mapping belongs to the session in which it arrived.
        let sent_in = args.from_cache.then(|| self.tables.current_session().generation);

        let s = self.tables.current_session();
        if len > 0 && !args.from_cache {
            s.stall.check()?;
        }
        if is_queued && args.from_cache {
            s.await_rewrite(inode).await;
        } else if is_queued {
            let is_append = args.append || args.offset >= inode.state.lock().append_offset();
            if is_append {
                s.stall.cancels(pin!(self.writer.admit_append(&s, inode))).await?;
            } else {
                s.admit_rewrite(inode).await?;
            }
        }

        if let Some(h) = handle {
            if !h.writable() {
                return Err(Error::BadHandle);
            }
            self.delegations.await_lease().await?;
            h.check()?;
            self.writer.throttle_write(inode.ino, len).await;
            inode.yield_to_refresh().await;
            s.stall.cancels(pin!(inode.until(|st| st.session.admits_writers().then_some(())))).await?;
        }

        if len == 0 {
            return Ok(None);
        }
        let offset = (!args.append || args.from_cache).then_some(args.offset);
        if offset.is_some_and(|at| at.saturating_add(len.into()) > FILE_BYTES_MAX) {
            return Err(Error::FileTooLarge);
        }

        // The sync that will follow runs within the write, so the data can go inline, or its puts can carry their flush.
        let is_followed = handle.is_some_and(Handle::writes) && args.direct && args.data.len() <= FOLLOWED_BYTES_MAX;
        // Only a sync that the program has asked for may overtake queued changes.
        let is_followed = is_followed && self.tables.current_session().queue.is_drained();
        let durability = match handle {
            Some(h) if args.sync || h.syncs() || is_followed => Durability::Now,
            _ => Durability::Later,
        };
        Ok(Some(Admitted { args, handle, change, inode, len: len.into(), offset, durability, errors, sent_in }))
    }

    /// What mappings dirtied before an eviction is lost like the rest: it must not come back with the next session.
    fn check_session(&self, write: &Admitted<'_>) -> Result<()> {
        let Some(sent_in) = write.sent_in else { return Ok(()) };
        let is_replaced = self.tables.current_session().generation != sent_in;
        let evicted = if is_replaced { Some(sent_in) } else { write.inode.state.lock().kernel.void_pages() };
        evicted.map_or(Ok(()), |generation| Err(self.delegations.refuse_mapped_page(write.inode, generation)))
    }

    /// Also returns whether the write may stay on this mount. `None`: begin again.
    async fn hold_for_write(&self, write: &Admitted<'_>) -> Result<Option<(Mode, bool)>> {
        if write.args.from_cache && !self.tables.current_session().is_over() && write.may_buffer(&write.inode.state.lock()) {
            return Ok(Some((Mode::Held, true)));
        }
        if let Some(attr) = self.delegations.recent_refusal(write.inode).filter(|_| write.may_use_share()) {
            return Ok(Some((Mode::Through(attr), false)));
        }
        let mode = match self.delegations.hold(write.inode, Use::Write).await? {
            Mode::Through(_) if write.is_paged() && self.tables.is_shared() => {
                Box::pin(self.delegations.hold_for_page(write.inode, false)).await?
            }
            Mode::Through(attr) if write.may_use_share() && self.tables.is_shared() => {
                return Ok(match Box::pin(self.recalls.claim_range(write.inode, write.range(), &attr)).await? {
                    RangeClaim::Granted => Some((Mode::Through(attr), true)),
                    RangeClaim::Refused => Some((Mode::Through(attr), false)),
                    RangeClaim::Ended => None,
                });
            }
            mode => mode,
        };
        let is_held = matches!(mode, Mode::Held);
        Ok(Some((mode, is_held)))
    }

    /// False: the delegation or the count of errors has changed, begin again.
    async fn try_write(&self, write: &mut Admitted<'_>) -> Result<bool> {
        let Admitted { args, inode, len, .. } = *write;
        self.check_session(write)?;
        let Some((mode, is_delegated)) = self.hold_for_write(write).await? else { return Ok(false) };
        // A page of a mapping lies within the file.
        let end = write.offset.map(|at| at + len);
        let _reserved = if args.from_cache { None } else { Some(self.reserve_growth(inode, &mode, end, len).await?) };
        if !(args.from_cache && is_delegated) {
            self.delegations.await_write_lease(write.handle).await?;
        }
        let Some(WriteSpace { mut reservation, is_tight }) = self.writer.reserve_space(write, is_delegated).await? else {
            return Ok(false);
        };
        self.check_session(write)?;

        let may_write_behind = self.tables.config.write_behind && !inode.state.lock().lease.is_recalled();
        let striping = if args.direct && args.data.len() > BATCHED_WRITE_BYTES_MAX { self.writer.striping(write) } else { Striping::Alone };
        let gathers = striping == Striping::Gathered;
        let is_taken = match route::choose(args, write.durability, Conditions { is_delegated, is_tight, may_write_behind, gathers }) {
            Route::Through => {
                let is_written = Box::pin(self.writer.write_through(write, reservation)).await?;
                if is_written && (write.is_paged() || args.from_cache) {
                    drop(self.kernel.uncache_after(inode, 0..u64::MAX));
                }
                return Ok(is_written);
            }
            Route::Buffered if args.from_cache => Box::pin(self.writer.write_buffered(write, &mut reservation)).await?,
            Route::Buffered if gathers => {
                let s = self.tables.current_session();
                s.stall.cancels(Box::pin(self.writer.write_gathered(write, &mut reservation)).as_mut()).await??
            }
            Route::Buffered => {
                let s = self.tables.current_session();
                s.stall.cancels(pin!(self.writer.write_buffered(write, &mut reservation))).await??
            }
            Route::Direct => self.writer.write_direct(write).await?,
            Route::Behind => Box::pin(self.writer.write_behind(write, &mut reservation, striping)).await?,
        };
        drop(reservation);
        if is_taken {
            self.complete(write).await?;
        } else if self.tables.is_stopping() && self.tables.current_session().is_over() {
            // A shutdown leaves the delegations in place, and no session follows it.
            return Err(Error::Io);
        } else {
            let before = std::mem::replace(&mut write.errors, inode.state.lock().errors.seq);
            write.handle.filter(|_| write.errors != before).map_or(Ok(()), Handle::check)?;
            // Perhaps a recall that has not reached this side yet.
            tokio::task::yield_now().await;
        }
        Ok(is_taken)
    }

    async fn complete(&self, write: &Admitted<'_>) -> Result<()> {
        match (write.durability, write.handle) {
            (Durability::Now, Some(handle)) => Box::pin(self.commits.sync_for(handle)).await?,
            _ => self.writer.bound_pending(write.inode).await,
        }
        if write.args.from_cache { Ok(()) } else { self.delegations.await_write_lease(write.handle).await }
    }
}
