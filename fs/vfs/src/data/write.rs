//! Takes the data of an admitted write.
//!
//! The budget is charged before any lock. The delegation is checked in the critical section that takes the data.
//! An append's offset is chosen there too, whatever the kernel guessed.

use crate::data::Writer;
use crate::data::batch::BATCHED_WRITE_BYTES_MAX;
use crate::data::pages::Frozen;
use crate::data::pending::whole;
use crate::data::route::Durability;
use crate::data::stream::{self, Striping};
use crate::data::writeback::{Departed, Storage};
use crate::handle::Handle;
use crate::inode::{Inode, State};
use crate::kernel::ordering::ChangeId;
use crate::types::{Error, Result, WriteArgs};
use holdfast_objstore_base::{exec, failpoint};
use holdfast_objstore_client::space::{Reservation, buffered_cost};
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

/// The highest offset a file can have data at: chunk numbers are 32 bits, and `off_t` is signed.
pub(crate) const FILE_BYTES_MAX: u64 = (u32::MAX as u64) * CHUNK_BYTES;
/// Large stripes that one file may have in memory. A stripe needs all of its disks, so one must be able to fall behind for a few seeks.
const STREAM_STRIPES: u64 = 6;

/// A write that has passed the checks that precede its route.
pub(crate) struct Admitted<'a> {
    pub args: &'a WriteArgs,
    /// `None` for the kernel's write-back, which takes whichever handle it finds, or none.
    pub handle: Option<&'a Handle>,
    /// `None` for the kernel's write-back.
    pub change: Option<ChangeId>,
    pub inode: &'a Arc<Inode>,
    pub len: u64,
    /// `None` for an append.
    pub offset: Option<u64>,
    pub durability: Durability,
    /// The file's errors so far. A loss may shorten the file while the write waits, which must then report it instead of leaving a hole.
    pub errors: u64,
    /// The session in which the kernel's write-back sent it.
    pub sent_in: Option<u64>,
}

impl Admitted<'_> {
    /// Whether the kernel has put it into its page cache.
    pub fn is_paged(&self) -> bool {
        !self.args.direct && self.handle.is_some_and(Handle::is_paged)
    }

    /// Whether the kernel may keep a page locked until the answer. A recall then waits for this write, so its waits must report progress.
    pub fn may_lock_page(&self) -> bool {
        self.args.from_cache || self.is_paged()
    }

    pub fn range(&self) -> Option<Range<u64>> {
        self.offset.map(|at| at..at + self.len)
    }

    /// The kernel has no pages under a share.
    pub fn may_use_share(&self) -> bool {
        self.handle.is_some() && !self.is_paged()
    }

    pub fn may_buffer(&self, st: &State) -> bool {
        let is_delegated = st.lease.may_buffer() && !st.data.is_publishing_through();
        is_delegated || self.may_use_share() && self.range().is_some_and(|range| st.has_claimed(&range))
    }

    /// Records where it starts. Call it before the size rises.
    pub fn place(&self, st: &mut State, at: u64) {
        if let Some(change) = self.change {
            st.place_change(change, at..at + self.len);
        }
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

impl Writer {
    /// Call it for each large direct write.
    pub(crate) fn striping(&self, write: &Admitted<'_>) -> Striping {
        let Some(mut behind) = write.handle.map(|handle| handle.behind.lock()) else { return Striping::Alone };
        let is_stream = behind.continues_stream(write.args.offset, write.len);
        let Some(sizes) = self.tables.stripe_sizes().filter(|_| is_stream) else { return Striping::Alone };

        let is_slow = behind.is_slow() || self.tables.objects.has_hard_disks(Some(self.tables.bucket.id));
        stream::choose(write.args.offset, write.len, self.tables.code().k.into(), sizes, is_slow)
    }

    fn touch_for(&self, write: &Admitted<'_>, st: &mut State) {
        self.touch(write.inode, st);
        if let Some(range) = write.range() {
            st.data.will_change(range);
        }
        st.data.keep = self.keep_for(write);
        st.data.has_mapped_stores |= write.args.from_cache;
        if !write.may_use_share() {
            st.kernel.note_paged_write();
        }
        if write.handle.is_some_and(Handle::updates) {
            st.note_update(self.tables.clock.boot_ns());
        }
    }

    /// Keeps `run` as a data shard. Returns the runs that leave without a full stripe, and the stripe that it completes.
    fn hold(&self, inode: &Arc<Inode>, st: &mut State, run: Frozen, shards: usize) -> (Vec<Departed>, Option<Departed>) {
        let was_clean = st.data.pages.is_empty();
        st.data.pages.stripe_bytes = self.tables.stripe_bytes().unwrap_or(0);
        let leaving = st.data.pages.hold(run, shards);

        if was_clean || !leaving.stripe.is_empty() && st.data.pages.is_empty() {
            st.data.dirty_since = self.tables.clock.boot_ns();
        }
        self.pressable(inode, st);

        let others = st.depart_runs(inode, leaving.others);
        if leaving.stripe.is_empty() {
            return (others, None);
        }
        failpoint::reached("vfs.held_stripe");
        (others, Some(st.depart_together(inode, leaving.stripe)))
    }

    /// Starts the flight or holds the buffer, and waits until the flights are within the handle's window. It waits for the devices if
    /// memory is short.
    pub(crate) async fn write_behind(&self, write: &Admitted<'_>, space: &mut Reservation, striping: Striping) -> Result<bool> {
        let charge = self.tables.budget.try_charge(write.len).filter(|_| write.len <= STRIPE_BYTES_MAX.into());
        let Some(charge) = charge else { return self.write_direct(write).await };
        let (s, inode) = (self.delegations.session().await?, write.inode);
        let (below, departed, shards, mark) = {
            let mut st = inode.state.lock();
            let Some(at) = write.start(&st)?.filter(|_| !s.is_over()) else { return Ok(false) };
            let range = at..at + write.len;
            write.place(&mut st, at);
            // An append may start elsewhere than the kernel has guessed.
            let striping = if at == write.args.offset { striping } else { Striping::Alone };
            let joins_held = matches!(striping, Striping::Held(_)) && st.data.pages.overlaps(range.clone()).next().is_none();
            let mut below = if joins_held { Vec::new() } else { st.depart_before_direct(inode, &range) };
            // The bytes lie in one of the binding's few receive buffers.
            st.data.stop_keeping();

            let run = Frozen { offset: at, data: write.args.data.clone(), charge: Some(charge), space: std::mem::take(space) };
            let (departed, shards) = match striping {
                Striping::Held(shards) => {
                    let (others, stripe) = self.hold(inode, &mut st, run, shards);
                    below.extend(others);
                    (stripe, shards)
                }
                _ => (Some(st.depart_together(inode, vec![run])), 1),
            };

            st.wrote(range.end, self.tables.now(), write.args.kill_suidgid);
            st.kept_meanwhile(&range);
            self.touch_for(write, &mut st);
            (below, departed, shards, st.data.unpublished.mark())
        };
        self.tables.metrics().vfs_writes_behind.inc();
        self.launch(&s, below);
        departed.into_iter().for_each(|departed| self.launch_unqueued(&s, departed));

        let (window, began) = (
            write.handle.map_or(1, |handle| handle.behind.lock().window(self.tables.config.stripes_in_flight_max, shards)),
            self.tables.clock.boot_ns(),
        );
        // The write is accepted. In a stall, the next one is refused.
        let _ = s.stall.cancels(pin!(inode.until(|st| (st.data.unpublished.flights_before(mark) <= window).then_some(())))).await;
        write.handle.iter().for_each(|handle| handle.behind.lock().waited(write.len, began..self.tables.clock.boot_ns()));
        Ok(true)
    }

    /// [`Writer::write_buffered`] for a direct stream, which has many writes in flight.
    ///
    /// A write that passed a waiting one would start a run of its own. Such runs are copied again, and end their stripe early.
    pub(crate) async fn write_gathered(&self, write: &Admitted<'_>, space: &mut Reservation) -> Result<bool> {
        let _turn = match write.handle {
            Some(handle) => Some(tokio::task::unconstrained(handle.gather_turn.lock()).await),
            None => None,
        };

        exec::bulk_step().await;
        self.write_buffered(write, space).await
    }

    /// Into dirty pages. False: the grant went away or the count of `errors` has changed, begin again.
    pub(crate) async fn write_buffered(&self, write: &Admitted<'_>, space: &mut Reservation) -> Result<bool> {
        let (inode, a) = (write.inode, write.args);
        let _admitted = if a.from_cache { None } else { self.pace_write(inode, write.offset, write.len).await };
        let mut charge = None;
        let mut charged = 0;
        let (stripe_bytes, code) = (self.tables.stripe_bytes().unwrap_or(0), self.tables.code());
        loop {
            if !a.from_cache {
                self.bound_dirty(inode).await;
            }
            let s = self.tables.current_session();
            let need = {
                let mut guard = inode.state.lock();
                let st = &mut *guard;
                let Some(at) = write.start(st)?.filter(|_| !s.is_over()) else { return Ok(false) };
                let plan = st.data.pages.plan(at, a.data.len());
                if plan.charge_bytes <= charged {
                    let end = at + a.data.len() as u64;
                    write.place(st, at);
                    let was_clean = st.data.pages.is_empty();
                    st.data.pages.stripe_bytes = stripe_bytes;
                    let copied = st.data.pages.apply(plan, &a.data, charge.take());
                    st.data.pages.cover(at..end, space, |len| buffered_cost(code, len));
                    self.tables.metrics().vfs_copied.inc_by(copied);
                    st.wrote(end, self.tables.now(), a.kill_suidgid);
                    if !a.from_cache {
                        st.kept_meanwhile(&(at..end));
                    }
                    self.touch_for(write, st);
                    self.pressable(inode, st);
                    let filled = st.data.pages.take_filled(at..end);
                    if was_clean
                        || !filled.is_empty() && st.data.pages.overlaps(0..at).chain(st.data.pages.overlaps(end..u64::MAX)).next().is_none()
                    {
                        st.data.dirty_since = self.tables.clock.boot_ns();
                    }
                    let departed = st.depart_runs(inode, filled);
                    drop(guard);
                    if !departed.is_empty() {
                        self.launch(&s, departed);
                    }
                    return Ok(true);
                }
                plan.charge_bytes
            };
            // Give back before waiting: two writers that each hold a part would wait for each other.
            drop(charge.take());
            charge = match self.tables.budget.try_charge(need) {
                Some(c) => Some(c),
                None => {
                    self.tables.metrics().vfs_budget_waits.inc();
                    let _waiting = self.tables.budget.waiters.count(1);
                    self.press(false);
                    let drop_caches = || {
                        self.reader.drop_blocks();
                        self.tables.objects.drop_caches();
                    };
                    Some(Box::pin(s.telling(inode.ino, self.tables.budget.charge(need, drop_caches))).await)
                }
            };
            charged = need;
        }
    }

    /// Straight to the devices; a small one that is about to be synced may travel in its Publish instead. False: the grant went away, begin
    /// again.
    pub(crate) async fn write_direct(&self, write: &Admitted<'_>) -> Result<bool> {
        let Admitted { inode, args: a, offset, errors, .. } = *write;
        let s = self.delegations.session().await?;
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
                if from == 0 {
                    write.place(st, start);
                }
                let below = st.depart_before_direct(inode, &range);
                self.touch_for(write, st);
                let is_synced = write.durability == Durability::Now && data.len() == a.data.len();
                let storage = if is_synced { self.storage_for_sync(&s, st, data.len()) } else { Storage::Stripe };
                st.data.stop_keeping();
                let mut departed = st.depart(inode, whole(range.start, data), Vec::new(), false);
                departed.storage = storage;
                (departed, below)
            };
            self.launch(&s, below);
            if !departed.storage.is_inline() && departed.bytes() <= BATCHED_WRITE_BYTES_MAX {
                self.write_batched(&s, inode, departed, a.kill_suidgid).await?;
            } else {
                let landed = |st: &mut State, end: Option<u64>| st.wrote(end.unwrap_or(0), self.tables.now(), a.kill_suidgid);
                Box::pin(self.fly(&s, &mut [departed], landed)).await?;
            }
            from += len as usize;
        }
        Ok(true)
    }

    /// Waits while one inode has too much unwritten, so that its recall stays short.
    async fn bound_dirty(&self, inode: &Arc<Inode>) {
        let max = self.tables.config.inode_dirty_bytes_max;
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
            let is_stream = self.tables.config.batch_writeback && st.data.pages.bytes() <= CHUNK_BYTES.min(max)
                || st.data.pages.stripe_bytes > 0 && st.data.pages.bytes() <= limit(&st) / 2;
            let runs = if is_stream { Vec::new() } else { st.data.pages.take_all() };
            st.depart_runs(inode, runs)
        };
        self.tables.metrics().vfs_inode_waits.inc();
        let s = self.tables.current_session();
        self.launch(&s, departed);
        inode.until(|st| (!over(st) || st.data.unpublished.in_flight() == 0).then_some(())).await;
    }

    /// Starts a publish when much is pending, and waits for it when there is far too much.
    pub(crate) async fn bound_pending(&self, inode: &Arc<Inode>) {
        let max = self.tables.config.pending_extents_max;
        let start = {
            let mut st = inode.state.lock();
            let n = st.data.unpublished.pending.len().max(st.data.unpublished.dead_len());
            if n <= max && !st.data.cut && !st.data.holds_writers {
                return;
            }
            !st.data.holds_writers && !std::mem::replace(&mut st.data.publishing, true)
        };
        if start && let Some(me) = self.me.upgrade() {
            let inode = inode.clone();
            self.tables.runtime.spawn(async move {
                me.publish_pending(&inode).await;
                inode.state.lock().data.publishing = false;
                inode.changed.notify_waiters();
            });
        }
        let is_bounded = |st: &State| st.data.unpublished.pending.len() <= 8 * max && !st.data.cut || !st.data.publishing;
        let bounded = pin!(inode.until(|st| (is_bounded(st) && !st.data.holds_writers).then_some(())));
        let _ = self.tables.current_session().stall.cancels(bounded).await;
    }
}

impl State {
    /// Starts the flights that must precede a direct write. What is dirty in its `range` is older, and must lie below it.
    /// What is dirty between the committed size and that range would be a hole if the write were published alone.
    fn depart_before_direct(&mut self, inode: &Arc<Inode>, range: &Range<u64>) -> Vec<Departed> {
        let runs = self.data.pages.take_overlapping(range.start.min(self.data.committed_size)..range.end);
        self.depart_runs(inode, runs)
    }

    /// Where an append goes: behind all that is there and all that is on its way.
    pub(crate) fn append_offset(&self) -> u64 {
        self.size().max(self.data.unpublished.flying_end())
    }
}
