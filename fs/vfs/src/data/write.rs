//! write: admission, one of the routes of [`super::route`], and completion.
//!
//! What always holds: the budget is charged before any lock; the grant is checked in the same critical section that takes the data in; an append's
//! offset is chosen there too, whatever the kernel guessed.

use super::batch::BATCHED_WRITE_BYTES_MAX;
use super::pending::whole;
use super::route::{self, Conditions, Durability, Route};
use crate::handle::Handle;
use crate::inode::{Inode, State};
use crate::session::acquire::Mode;
use crate::session::share::RangeClaim;
use crate::types::{Error, Result, WriteArgs};
use crate::vfs::Vfs;
use holdfast_meta_client::Use;
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use holdfast_objstore_proto::stripe::{INLINE_BYTES_MAX, STRIPE_BYTES_MAX};
use std::ops::Range;
use std::sync::Arc;

/// The highest offset a file can have data at: chunk numbers are 32 bits, and `off_t` is signed.
pub(crate) const FILE_BYTES_MAX: u64 = (u32::MAX as u64) * CHUNK_BYTES;

/// Large stripes that one file may have in memory. A stripe needs all of its disks, so one must be able to fall behind for a few seeks.
const STREAM_STRIPES: u64 = 6;

/// A write that has passed the checks that precede its route.
struct Admitted<'a> {
    args: &'a WriteArgs,
    /// `None` for the kernel's write-back, which takes whichever handle it finds, or none.
    handle: Option<&'a Handle>,
    inode: &'a Arc<Inode>,
    len: u64,
    /// `None` for an append.
    offset: Option<u64>,
    durability: Durability,
    /// The file's errors so far. A loss may shorten the file while the write waits, which must then report it instead of leaving a hole.
    errors: u64,
    /// The session in which the kernel's write-back sent it.
    sent_in: Option<u64>,
}

impl Admitted<'_> {
    /// Whether the kernel has put it into its page cache.
    fn is_paged(&self) -> bool {
        !self.args.direct && self.handle.is_some_and(Handle::is_paged)
    }

    fn range(&self) -> Option<Range<u64>> {
        self.offset.map(|at| at..at + self.len)
    }

    /// The kernel has no pages under a share.
    fn may_use_share(&self) -> bool {
        self.handle.is_some() && !self.is_paged()
    }

    fn may_buffer(&self, st: &State) -> bool {
        let is_delegated = st.lease.may_buffer() && !st.data.is_publishing_through();
        is_delegated || self.may_use_share() && self.range().is_some_and(|range| st.has_claimed(&range))
    }

    /// The offset at which it starts, or `None` if it must begin again. Ask in the critical section that takes the data.
    fn start(&self, st: &State) -> Result<Option<u64>> {
        if !self.may_buffer(st) || st.errors.seq != self.errors {
            return Ok(None);
        }
        let at = self.offset.unwrap_or_else(|| st.append_offset());
        if at.saturating_add(self.len) > FILE_BYTES_MAX { Err(Error::FileTooLarge) } else { Ok(Some(at)) }
    }
}

impl Vfs {
    /// Writes all of `data` and answers its length. Errors of earlier background writes come first, once.
    pub async fn write(&self, a: WriteArgs) -> Result<u32> {
        self.metrics().vfs_ops.inc();
        let handle = if a.from_cache { None } else { Some(self.handle(a.handle)?) };
        let inode = match &handle {
            Some(h) => &h.inode,
            None => &self.inode(a.node)?,
        };
        let _turn = match &handle {
            // Only the last part is small. It waits for the others, but small appends may still share a stripe.
            Some(h) if a.append && a.direct => {
                Some(Box::pin(tokio::task::unconstrained(h.append_turn.lock())).await).filter(|_| a.data.len() > BATCHED_WRITE_BYTES_MAX)
            }
            _ => None,
        };
        let range = a.offset..a.offset.saturating_add(a.data.len() as u64);
        let watch = (self.is_shared() && handle.is_some()).then(|| inode.watch_fills(range));
        let Some(mut write) = self.admit(&a, handle.as_deref(), inode).await? else { return Ok(0) };
        while !self.try_write(&mut write).await? {}
        if let (Some(watch), Some(handle)) = (watch, &handle) {
            self.uncache_written(watch, handle, a.append).await;
        }
        if a.kill_suidgid && std::mem::take(&mut inode.state.lock().data.suid_shown) {
            self.notify.inval_inode(self.node_of(inode.ino), -1, 0).await;
        }
        self.count_written(write.handle, write.len);
        Ok(write.len as u32)
    }

    /// `None` if there is nothing to write.
    async fn admit<'a>(&self, args: &'a WriteArgs, handle: Option<&'a Handle>, inode: &'a Arc<Inode>) -> Result<Option<Admitted<'a>>> {
        let errors = inode.state.lock().errors.seq;
        let len = u32::try_from(args.data.len()).map_err(|_| Error::Invalid)?;
        if let Some(h) = handle {
            if !h.writable() {
                return Err(Error::BadHandle);
            }
            self.await_lease().await?;
            h.check()?;
            self.throttle_write(inode.ino, len).await;
            inode.yield_to_refresh().await;
            inode.until(|st| st.session.admits_writers().then_some(())).await;
        }
        if len == 0 {
            return Ok(None);
        }
        let offset = (!args.append || args.from_cache).then_some(args.offset);
        if offset.is_some_and(|at| at.saturating_add(len.into()) > FILE_BYTES_MAX) {
            return Err(Error::FileTooLarge);
        }
        // The sync that will follow runs within the write. Started after the answer, it costs the thread more sleeps than it saves time.
        let is_followed = handle.is_some_and(Handle::writes) && args.direct && args.data.len() <= INLINE_BYTES_MAX;
        let durability = match handle {
            Some(h) if args.sync || h.syncs() || is_followed => Durability::Now,
            _ => Durability::Later,
        };
        let sent_in = args.from_cache.then(|| self.current_session().generation);
        Ok(Some(Admitted { args, handle, inode, len: len.into(), offset, durability, errors, sent_in }))
    }

    /// What mappings dirtied before an eviction is lost like the rest: it must not come back with the next session.
    fn check_session(&self, write: &Admitted<'_>) -> Result<()> {
        let Some(sent_in) = write.sent_in else { return Ok(()) };
        let is_replaced = self.current_session().generation != sent_in;
        let evicted = if is_replaced { Some(sent_in) } else { write.inode.state.lock().kernel.void_pages() };
        evicted.map_or(Ok(()), |generation| Err(self.refuse_mapped_page(write.inode, generation)))
    }

    /// Also returns whether the write may stay on this mount. `None`: begin again.
    async fn hold_for_write(&self, write: &Admitted<'_>) -> Result<Option<(Mode, bool)>> {
        if let Some(attr) = self.recent_refusal(write.inode).filter(|_| write.may_use_share()) {
            return Ok(Some((Mode::Through(attr), false)));
        }
        let mode = match self.hold(write.inode, Use::Write).await? {
            Mode::Through(_) if write.is_paged() && self.is_shared() => Box::pin(self.hold_for_page(write.inode, false)).await?,
            Mode::Through(attr) if write.may_use_share() && self.is_shared() => {
                return Ok(match Box::pin(self.claim_range(write.inode, write.range(), &attr)).await? {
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
        let end = if args.from_cache { Some(0) } else { write.offset.map(|at| at + len) };
        let _reserved = self.reserve_growth(inode, &mode, end, len).await?;
        self.await_write_lease(write.handle).await?;
        self.check_session(write)?;

        let is_tight = is_delegated && !args.from_cache && self.is_tight(len);
        if is_tight {
            self.write_back_buffered().await;
        }
        if is_tight || !is_delegated {
            self.yield_to_other_mounts(len).await;
        }
        let may_write_behind = self.config.write_behind && !inode.state.lock().lease.is_recalled();
        let gathers = args.direct && args.data.len() > BATCHED_WRITE_BYTES_MAX && self.gathers(write);
        let is_taken = match route::choose(args, write.durability, Conditions { is_delegated, is_tight, may_write_behind, gathers }) {
            Route::Through => {
                let is_written = Box::pin(self.write_through(inode, write.offset, &args.data, args.kill_suidgid)).await?;
                if is_written && (write.is_paged() || args.from_cache) {
                    drop(self.uncache_after(inode, 0..u64::MAX));
                }
                return Ok(is_written);
            }
            Route::Buffered => self.write_buffered(write).await?,
            Route::Direct => self.write_direct(write).await?,
            Route::Behind => Box::pin(self.write_behind(write)).await?,
        };
        if is_taken {
            self.complete(write).await?;
        } else {
            let before = std::mem::replace(&mut write.errors, inode.state.lock().errors.seq);
            write.handle.filter(|_| write.errors != before).map_or(Ok(()), Handle::check)?;
            // Perhaps a recall that has not reached this side yet.
            tokio::task::yield_now().await;
        }
        Ok(is_taken)
    }

    fn gathers(&self, write: &Admitted<'_>) -> bool {
        let Some(mut behind) = write.handle.map(|handle| handle.behind.lock()) else { return false };
        behind.continues_stream(write.args.offset, write.len)
            && (behind.is_slow() || self.objects.has_hard_disks(Some(self.bucket.id)))
            && self.stripe_bytes().is_some()
    }

    fn touch_for(&self, write: &Admitted<'_>, st: &mut State) {
        self.touch(write.inode, st);
        if let Some(range) = write.range() {
            st.data.will_change(range);
        }
        st.data.has_mapped_stores |= write.args.from_cache;
        if !write.may_use_share() {
            st.kernel.note_paged_write();
        }
        if write.handle.is_some_and(Handle::updates) {
            st.note_update(self.clock.boot_ns());
        }
    }

    async fn complete(&self, write: &Admitted<'_>) -> Result<()> {
        match (write.durability, write.handle) {
            (Durability::Now, Some(handle)) => Box::pin(self.sync_for(handle)).await?,
            _ => self.bound_pending(write.inode).await,
        }
        self.await_write_lease(write.handle).await
    }

    /// Starts the flight, and waits until it is within the handle's window. It waits for the devices if memory is short.
    async fn write_behind(&self, write: &Admitted<'_>) -> Result<bool> {
        let charge = self.data.budget.try_charge(write.len).filter(|_| write.len <= STRIPE_BYTES_MAX.into());
        let Some(charge) = charge else { return self.write_direct(write).await };
        let (s, inode) = (self.session().await?, write.inode);
        let (below, departed, mark) = {
            let mut st = inode.state.lock();
            let Some(at) = write.start(&st)?.filter(|_| self.is_current(&s)) else { return Ok(false) };
            let range = at..at + write.len;
            // What is dirty there is older: it departs first, so that this write lies over it.
            let below = st.data.pages.take_overlapping(range.clone());
            let below = st.depart_runs(inode, below);
            let departed = st.depart(inode, whole(at, write.args.data.clone()), vec![charge], true);
            st.wrote(range.end, self.now(), write.args.kill_suidgid);
            st.kept_meanwhile(&range);
            self.touch_for(write, &mut st);
            (below, departed, st.data.unpublished.mark())
        };
        self.metrics().vfs_writes_behind.inc();
        self.launch(&s, below);
        self.launch_unqueued(&s, departed);
        let (window, began) = (write.handle.map_or(1, |handle| handle.behind.lock().window()), self.clock.boot_ns());
        inode.until(|st| (st.data.unpublished.flights_before(mark) <= window).then_some(())).await;
        write.handle.iter().for_each(|handle| handle.behind.lock().waited(write.len, self.clock.boot_ns().saturating_sub(began)));
        Ok(true)
    }

    /// Durable and published, with the handle's own errors.
    pub(crate) async fn sync_for(&self, handle: &Handle) -> Result<()> {
        let synced = self.sync_with_path(&handle.inode).await;
        handle.check().and(synced)
    }

    pub(super) async fn sync_with_path(&self, inode: &Arc<Inode>) -> Result<()> {
        let s = self.session().await?;
        self.sync_inode_in(&s, inode).await?;
        s.queue.commit_directory_renames().await
    }

    /// Into dirty pages. False: the grant went away or the count of `errors` has changed, begin again.
    async fn write_buffered(&self, write: &Admitted<'_>) -> Result<bool> {
        let (inode, a) = (write.inode, write.args);
        let mut charge = None;
        let mut charged = 0;
        let stripe_bytes = self.stripe_bytes().unwrap_or(0);
        loop {
            if !a.from_cache {
                self.bound_dirty(inode).await;
            }
            let need = {
                let mut guard = inode.state.lock();
                let st = &mut *guard;
                let Some(at) = write.start(st)? else { return Ok(false) };
                let plan = st.data.pages.plan(at, a.data.len());
                if plan.charge_bytes <= charged {
                    let end = at + a.data.len() as u64;
                    let was_clean = st.data.pages.is_empty();
                    st.data.pages.stripe_bytes = stripe_bytes;
                    let copied = st.data.pages.apply(plan, &a.data, charge.take());
                    self.metrics().vfs_copied.inc_by(copied);
                    st.wrote(end, self.now(), a.kill_suidgid);
                    if !a.from_cache {
                        st.kept_meanwhile(&(at..end));
                    }
                    self.touch_for(write, st);
                    self.pressable(inode, st);
                    let filled = st.data.pages.take_filled(at..end);
                    if was_clean
                        || !filled.is_empty() && st.data.pages.overlaps(0..at).chain(st.data.pages.overlaps(end..u64::MAX)).next().is_none()
                    {
                        st.data.dirty_since = self.clock.boot_ns();
                    }
                    let departed = st.depart_runs(inode, filled);
                    drop(guard);
                    if !departed.is_empty() {
                        let s = self.current_session();
                        self.launch(&s, departed);
                    }
                    return Ok(true);
                }
                plan.charge_bytes
            };
            // Give back before waiting: two writers that each hold a part would wait for each other.
            drop(charge.take());
            charge = match self.data.budget.try_charge(need) {
                Some(c) => Some(c),
                None => {
                    self.metrics().vfs_budget_waits.inc();
                    let _waiting = self.data.budget.waiters.count(1);
                    self.press(false);
                    Some(self.data.budget.charge(need, || self.objects.drop_caches()).await)
                }
            };
            charged = need;
        }
    }

    /// Straight to the devices; a small one that is about to be synced may travel in its Publish instead. False: the grant went away, begin
    /// again.
    async fn write_direct(&self, write: &Admitted<'_>) -> Result<bool> {
        let Admitted { inode, args: a, offset, errors, .. } = *write;
        let s = self.session().await?;
        let mut at = None;
        let mut from = 0;
        // The kernel sends at most 1 MiB: one turn. Larger writes take several, in order.
        while from < a.data.len() {
            let data = a.data.slice(from..a.data.len().min(from + STRIPE_BYTES_MAX as usize));
            let len = data.len() as u64;
            let (departed, below) = {
                let mut guard = inode.state.lock();
                let st = &mut *guard;
                if !write.may_buffer(st) || st.errors.seq != errors {
                    return if from == 0 { Ok(false) } else { Err(Error::Io) };
                }
                let start = *at.get_or_insert_with(|| offset.unwrap_or_else(|| st.append_offset()));
                let range = start + from as u64..start + from as u64 + len;
                if range.end > FILE_BYTES_MAX {
                    return Err(Error::FileTooLarge);
                }
                // What is dirty there is older: it departs first, so that this write lies over it.
                let below = st.data.pages.take_overlapping(range.clone());
                let below = st.depart_runs(inode, below);
                self.touch_for(write, st);
                let inline = write.durability != Durability::Later && self.may_inline(&s, st, data.len());
                let mut departed = st.depart(inode, whole(range.start, data), Vec::new(), false);
                departed.inline = inline;
                (departed, below)
            };
            self.launch(&s, below);
            if !departed.inline && departed.bytes() <= BATCHED_WRITE_BYTES_MAX {
                self.write_batched(&s, inode, departed, a.kill_suidgid).await?;
            } else {
                let landed = |st: &mut State, end: Option<u64>| st.wrote(end.unwrap_or(0), self.now(), a.kill_suidgid);
                Box::pin(self.fly(&s, &mut [departed], landed)).await?;
            }
            from += len as usize;
        }
        Ok(true)
    }

    /// Waits while one inode has too much unwritten, so that its recall stays short.
    async fn bound_dirty(&self, inode: &Arc<Inode>) {
        let max = self.config.inode_dirty_bytes_max;
        let limit = |st: &State| {
            if st.data.pages.stripe_bytes > STRIPE_BYTES_MAX {
                max.max(STREAM_STRIPES * u64::from(st.data.pages.stripe_bytes))
            } else {
                max
            }
        };
        let over = |st: &State| st.data.pages.bytes() + st.data.unpublished.buffered_bytes > limit(st);
        let departed = {
            let mut st = inode.state.lock();
            if !over(&st) {
                return;
            }
            // A stream's last stripe stays whole. The flights alone bring the inode below its limit.
            let is_stream = self.config.batch_writeback && st.data.pages.bytes() <= CHUNK_BYTES.min(max)
                || st.data.pages.stripe_bytes > 0 && st.data.pages.bytes() <= limit(&st) / 2;
            let runs = if is_stream { Vec::new() } else { st.data.pages.take_all() };
            st.depart_runs(inode, runs)
        };
        self.metrics().vfs_inode_waits.inc();
        let s = self.current_session();
        self.launch(&s, departed);
        inode.until(|st| (!over(st) || st.data.unpublished.in_flight() == 0).then_some(())).await;
    }

    /// Starts a publish when much is pending, and waits for it when there is far too much.
    async fn bound_pending(&self, inode: &Arc<Inode>) {
        let max = self.config.pending_extents_max;
        let start = {
            let mut st = inode.state.lock();
            let n = st.data.unpublished.pending.len().max(st.data.unpublished.dead_len());
            if n <= max && !st.data.cut {
                return;
            }
            !std::mem::replace(&mut st.data.publishing, true)
        };
        if start && let Some(me) = self.me.upgrade() {
            let inode = inode.clone();
            self.runtime.spawn(async move {
                me.publish_pending(&inode).await;
                inode.state.lock().data.publishing = false;
                inode.changed.notify_waiters();
            });
        }
        inode.until(|st| (st.data.unpublished.pending.len() <= 8 * max && !st.data.cut || !st.data.publishing).then_some(())).await;
    }
}

impl State {
    /// Where an append goes: behind all that is there and all that is on its way.
    pub(crate) fn append_offset(&self) -> u64 {
        self.size().max(self.data.unpublished.flying_end())
    }
}
