//! Room while devices fill up, and for a stripe that they refused: what is written and unpublished still keeps what it overwrites.
//!
//! What always holds: a write that is told to have succeeded has room: near the end of it, nothing is buffered any more, and what was buffered
//! before comes first. Published at once, it lets the old stripes go, and the object cluster waits for those to be deleted; so overwriting
//! a file in place needs room for what is on its way and not for a second copy. A wait ends with its session or at its bound.

use crate::data::Writer;
use crate::data::write::Admitted;
use crate::inode::{Inode, State};
use crate::tables::session::Session;
use crate::types::{Error, Result};
use holdfast_objstore_client as objects;
use holdfast_objstore_client::space::{Buffers, Claim, Reservation};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use prometheus_client::metrics::counter::Counter;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// How long a write waits for room at most, as long as something that was published gives it back.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Published early is what comes to one part of the free room of this many …
const HIDDEN_PARTS: u64 = 8;
/// … and to this many bytes.
const HIDDEN_MIN: u64 = 8 << 20;
/// Overwrites that start a publish. Without a limit, a device of 2 GB/s would hold 10 GB of old data until the next periodic publish.
const OVERWRITTEN_BYTES_MAX: u64 = 96 << 20;
/// The next such publish waits this many times as long as the last took, so that devices with slow flushes spend little time on them.
const REST_FACTOR: u64 = 15;
/// A publish that waited through an outage says nothing about the next.
const REST_NS_MAX: u64 = 5_000_000_000;
/// Between tries.
const RETRY: Duration = Duration::from_millis(50);
/// A write that waits for other mounts checks its session and its delegation at this interval.
const ADMISSION_WAIT: Duration = Duration::from_secs(1);

/// Decides when landed data is published before it is due.
#[derive(Default)]
pub(super) struct EarlyPublishes {
    /// What has landed is being published.
    making_room: AtomicBool,
    /// The same in the queue's order. The queue may wait for room, so it must not hold up the other kind.
    publishing_overwrites: AtomicBool,
    /// Bytes that have landed since what had landed was published for want of room.
    hidden: AtomicU64,
    /// Bytes that have landed within committed files since overwrites last started a publish.
    overwritten: AtomicU64,
    /// The boot time before which overwrites start no publish.
    rested_at: AtomicU64,
}

/// The space of a write that is about to take its route.
pub(crate) struct WriteSpace {
    pub reservation: Reservation,
    /// Nothing is promised, so the write must reach the devices before its answer.
    pub is_tight: bool,
}

impl Buffers for Writer {
    fn write_back(self: Arc<Self>) {
        self.tables.runtime.clone().spawn(async move { drop(self.launch_dirty()) });
    }

    fn awaits_space(&self) -> bool {
        self.tables.awaits_space()
    }

    fn is_deleting(&self) -> bool {
        self.garbage.has_shards()
    }
}

/// What a stripe that was refused remembers.
pub(crate) struct RoomWait {
    until: Option<u64>,
    /// [`Writer::freeing_steps`] when the refused try began.
    steps: u64,
}

impl State {
    /// The OSDs count a stripe before its flight lands. The flights of a stalled session wait for space themselves.
    fn is_deleted_with_stripes(&self, s: &Session) -> bool {
        let unpublished = &self.data.unpublished;
        let has_stripes = !unpublished.pending.is_empty() || unpublished.in_flight() > 0 && !s.stall.is_active();
        has_stripes && self.is_nameless() && self.opens == 0 && s.queue.is_committed(self.namespace.last_essential_step())
    }

    /// Whether a Publish would free committed data, without waiting for the queue as that of a share does.
    fn has_landed_overwrites(&self) -> bool {
        let first = self.data.unpublished.pending.iter().next();
        self.lease.share().is_none() && first.is_some_and(|(offset, _)| offset < self.data.committed_size)
    }
}

impl Writer {
    /// Whether the ledger promises nothing more. A close must then wait for its data, because most programs check no later call.
    pub fn is_tight(&self) -> bool {
        let s = self.tables.current_session();
        s.stall.is_active() || self.tables.objects.admission().is_tight(s.id, self.tables.code())
    }

    /// `None`: begin again, because the reports were old or accepted writes still need the space. `NoSpace`: those wait for space themselves.
    pub(crate) async fn reserve_space(&self, write: &Admitted<'_>, is_delegated: bool) -> Result<Option<WriteSpace>> {
        let s = self.tables.current_session();
        let (admission, session, code) = (self.tables.objects.admission(), s.id, self.tables.code());
        if write.args.from_cache && is_delegated {
            // Without a promise, the page waits for space as other accepted data does.
            return Ok(Some(WriteSpace { reservation: admission.promise(session, code, write.len).unwrap_or_default(), is_tight: false }));
        }

        s.stall.check()?;
        if admission.await_reports().await {
            return Ok(None);
        }

        if is_delegated && let Some(reservation) = admission.promise(session, code, write.len) {
            return Ok(Some(WriteSpace { reservation, is_tight: false }));
        }

        // Not after the refusal: the queue may then be waiting for this write's flight.
        if is_delegated || admission.is_tight(session, code) {
            Box::pin(self.commit_deletions(&s, write.inode)).await?;
        }

        let admit = async {
            if is_delegated {
                self.write_back_buffered().await;
            }
            // A longer write has one stripe in flight at a time.
            admission.admit(session, code, write.len.min(STRIPE_BYTES_MAX.into()), ADMISSION_WAIT).await
        };
        let admitted = Box::pin(s.telling_while(write.inode.ino, || write.may_lock_page(), admit)).await;

        s.stall.check()?;
        match admitted {
            Ok(reservation) => Ok(Some(WriteSpace { reservation, is_tight: true })),
            Err(objects::Error::Full) => Err(Error::NoSpace),
            Err(_) => {
                // An attempt ends before `telling` makes its first report.
                if write.may_lock_page() {
                    s.meta.progress(write.inode.ino);
                }
                Ok(None)
            }
        }
    }

    /// `NoSpace` if `bytes` would not fit after all pending deletions. It reserves nothing.
    pub(crate) async fn check_space(&self, inode: &Inode, bytes: u64) -> Result<()> {
        let space = || self.tables.objects.space(self.tables.code());
        // While too few OSDs are in service, the space is unknown.
        let fits = |space: objects::UsableSpace| space.total == 0 || bytes <= space.free;
        if fits(space()) {
            return Ok(());
        }

        let s = self.tables.current_session();
        let deletions = async {
            self.commit_deletions(&s, inode).await?;
            let until = tokio::time::Instant::now() + WAIT_MAX;
            loop {
                // A stripe goes from the mount to the leader, and then leaves the OSDs. In any other order, all three answers could miss it.
                let keeps_deleted = self.hurry_own_deletions(&s);
                let is_freeing = self.tables.objects.admission().await_reclaimer(s.id, Claim::New).await;
                self.tables.objects.refresh_space().await;
                if fits(space()) {
                    return Ok(());
                }
                if !(is_freeing || keeps_deleted) || s.is_over() || tokio::time::Instant::now() >= until {
                    return Err(Error::NoSpace);
                }
                tokio::time::sleep(RETRY).await;
            }
        };
        if bytes > space().total { Err(Error::NoSpace) } else { Box::pin(s.telling(inode.ino, deletions)).await }
    }

    /// Starts to delete the dead stripes. Returns whether the mount still has stripes that will go, and of which the leader knows nothing.
    fn hurry_own_deletions(&self, s: &Session) -> bool {
        let mut keeps_deleted = false;
        for inode in self.active_inodes() {
            keeps_deleted |= inode.state.lock().is_deleted_with_stripes(s);
            self.bury_dead(&inode);
        }

        keeps_deleted || self.garbage.has_shards()
    }

    /// `NoSpace` if that would wait during a stall. The caller learns of an ended session at its next step.
    async fn commit_deletions(&self, s: &Session, inode: &Inode) -> Result<()> {
        s.stall.cancels(pin!(s.telling(inode.ino, s.queue.commit_deletions()))).await.map(drop)
    }

    /// What is buffered was told to have succeeded: where room is short it goes to the devices before anything that might take its room.
    pub(super) async fn write_back_own(&self) {
        let s = self.tables.current_session();
        for inode in self.launch_dirty() {
            let _ = s.stall.cancels(pin!(inode.until(|st| (st.data.unpublished.buffered_bytes == 0).then_some(())))).await;
        }
    }

    /// Returns the inodes that may have flights.
    fn launch_dirty(&self) -> Vec<Arc<Inode>> {
        if self.tables.dirty_bytes() == 0 {
            return Vec::new();
        }
        let (s, active) = (self.tables.current_session(), self.active_inodes());
        for inode in &active {
            let departed = {
                let mut st = inode.state.lock();
                let runs = st.data.pages.take_all();
                st.depart_runs(inode, runs)
            };
            self.launch(&s, departed);
        }
        active
    }

    pub(super) fn room_wait(&self) -> RoomWait {
        RoomWait { until: None, steps: self.freeing_steps() }
    }

    /// Grows when this mount has done something that may free space.
    fn freeing_steps(&self) -> u64 {
        self.tables.metrics().vfs_publishes.get() + self.tables.metrics().vfs_stripes_deleted.get()
    }

    /// After a refusal for want of room: has what has landed published, and answers whether another try is worth it.
    pub(super) async fn room_may_come(&self, s: &Session, inode: &Inode, claim: Claim, wait: &mut RoomWait) -> bool {
        let now = self.tables.clock.boot_ns();
        let until = *wait.until.get_or_insert(now.saturating_add(WAIT_MAX.as_nanos() as u64));
        let steps = std::mem::replace(&mut wait.steps, self.freeing_steps());
        if s.is_over() || now >= until {
            return false;
        }
        // What was published or deleted since the refused try began may have given room.
        if wait.steps != steps {
            return true;
        }

        // Accepted data may belong to a deleted file itself. It waits in a stall, which drops such data.
        let keeps_deleted = self.hurry_own_deletions(s) && claim == Claim::New && !s.stall.is_active();
        let is_publishing = self.make_room(s);
        if !keeps_deleted && !is_publishing && !self.garbage.has_shards() {
            return self.freeing_steps() != wait.steps;
        }
        s.meta.progress(inode.ino);
        tokio::time::sleep(RETRY).await;
        true
    }

    /// `len` bytes have landed. What is written and not published hides as much again of what it overwrites: once that is a good part of the
    /// room there is, it is published, so that the OSDs do not clean round stripes that are about to end.
    /// Overwrites are published sooner, so that a fast writer reuses the space that it frees.
    pub(super) fn landed(&self, len: u32, is_overwrite: bool) {
        if is_overwrite && !self.tables.config.batch_writeback {
            let overwritten = self.early.overwritten.fetch_add(len.into(), Ordering::Relaxed) + u64::from(len);
            let is_rested = || {
                !self.early.making_room.load(Ordering::Acquire)
                    && !self.early.publishing_overwrites.load(Ordering::Acquire)
                    && self.tables.clock.boot_ns() >= self.early.rested_at.load(Ordering::Relaxed)
            };
            if overwritten >= OVERWRITTEN_BYTES_MAX && is_rested() {
                self.early.overwritten.store(0, Ordering::Relaxed);
                self.publish_after_queue(&self.tables.metrics().vfs_overwrite_publishes);
            }
        }
        let hidden = self.early.hidden.fetch_add(len as u64, Ordering::Relaxed) + len as u64;
        if hidden < HIDDEN_MIN || hidden < self.tables.objects.space(self.tables.code()).free / HIDDEN_PARTS {
            return;
        }
        self.early.hidden.store(0, Ordering::Relaxed);
        self.publish_after_queue(&self.tables.metrics().vfs_room_publishes);
    }

    /// Nothing waits for this space, so the queued changes go first.
    fn publish_after_queue(&self, rounds: &Counter) {
        let Some(me) = self.me.upgrade() else { return };
        if self.early.publishing_overwrites.swap(true, Ordering::AcqRel) {
            return;
        }
        rounds.inc();
        self.tables.runtime.spawn(async move {
            let started = me.tables.clock.boot_ns();
            for inode in me.with_landed_data() {
                me.publish_pending(&inode).await;
            }
            me.rest_after_publish(started);
            me.early.publishing_overwrites.store(false, Ordering::Release);
        });
    }

    /// Has what has landed published, in the background; whether there is any, or is being published already.
    /// Call it only after a refusal, because overwrites pass the queue here.
    fn make_room(&self, s: &Session) -> bool {
        let Some(me) = self.me.upgrade() else { return false };
        if self.early.making_room.swap(true, Ordering::AcqRel) {
            return true;
        }
        let is_drained = s.queue.is_drained();
        let mut landed = self.with_landed_data();
        landed.retain(|inode| is_drained || inode.state.lock().has_landed_overwrites());
        if landed.is_empty() {
            self.early.making_room.store(false, Ordering::Release);
            return false;
        }
        self.tables.metrics().vfs_room_publishes.inc();
        // Not here: whoever waits for a stripe may hold what a Publish of its inode needs.
        self.tables.runtime.spawn(async move {
            let started = me.tables.clock.boot_ns();
            for inode in landed {
                let may_overtake = inode.state.lock().has_landed_overwrites();
                if may_overtake { me.publish_ahead_of_queue(&inode).await } else { me.publish_if_queue_is_empty(&inode).await }
            }
            me.rest_after_publish(started);
            me.early.making_room.store(false, Ordering::Release);
        });
        true
    }

    fn with_landed_data(&self) -> Vec<Arc<Inode>> {
        let mut inodes = self.active_inodes();
        inodes.retain(|inode| {
            // The batch that creates or empties a file may be the one that waits for space.
            let st = inode.state.lock();
            !st.data.unpublished.pending.is_empty() && st.namespace.origin() == 0
        });
        inodes
    }

    fn rest_after_publish(&self, started: u64) {
        let now = self.tables.clock.boot_ns();
        self.early.rested_at.store(now + (now.saturating_sub(started) * REST_FACTOR).min(REST_NS_MAX), Ordering::Relaxed);
    }
}
