//! Room while devices fill up, and for a stripe that they refused: what is written and unpublished still keeps what it overwrites.
//!
//! What always holds: a write that is told to have succeeded has room: near the end of it, nothing is buffered any more, and what was buffered
//! before comes first. Published at once, it lets the old stripes go, and the object cluster waits for those to be deleted; so overwriting
//! a file in place needs room for what is on its way and not for a second copy. A wait ends with its session or at its bound.

use crate::data::Writer;
use crate::inode::Inode;
use crate::tables::session::Session;
use holdfast_meta_client::credit::{user_bytes, wait_for_unreserved_space};
use prometheus_client::metrics::counter::Counter;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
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
/// Buffered writes end where this part of all room is left, within these bounds: what is free on paper may be in rests that no shard fits in.
const TIGHT_PARTS: u64 = 32;
const TIGHT_BYTES: (u64, u64) = (8 << 20, 1 << 30);
/// A refusal with more than this part free says nothing of the next write.
const REFUSED_PARTS: u64 = 4;
/// Bytes buffered between two looks at the room, at most: others take from it too.
const LOOK_BYTES: u64 = 64 << 20;
/// Other writers use the room too. A look counts only until they could have taken it at this rate, which is 10 GB/s.
const OTHERS_BYTES_PER_NS: u64 = 10;

/// Decides when landed data is published before it is due.
#[derive(Default)]
pub(super) struct EarlyPublishes {
    /// What has landed is being published.
    making_room: AtomicBool,
    /// Bytes that have landed since what had landed was published for want of room.
    hidden: AtomicU64,
    /// Bytes that have landed within committed files since overwrites last started a publish.
    overwritten: AtomicU64,
    /// The boot time before which overwrites start no publish.
    rested_at: AtomicU64,
}

/// What may be buffered before the room is looked at again.
#[derive(Default)]
pub(crate) struct Allowance {
    left: AtomicI64,
    /// The boot time at which `left` ends.
    expires_ns: AtomicU64,
    /// Free bytes at which a stripe was refused, and what has to come to them before anything is buffered again; 0: none was.
    refused: AtomicU64,
}

impl Allowance {
    /// Takes `len` bytes off it; `look` answers all room, what is free of it, and what is buffered. Whether they do not surely fit.
    fn exceeded(&self, len: u64, now_ns: u64, look: impl FnOnce() -> (u64, u64, u64)) -> bool {
        let len = len as i64;
        if self.left.fetch_sub(len, Ordering::Relaxed) > len && now_ns < self.expires_ns.load(Ordering::Relaxed) {
            return false;
        }
        let (total, free, buffered) = look();
        if free > self.refused.load(Ordering::Relaxed) {
            self.refused.store(0, Ordering::Relaxed);
        }
        let kept = kept(total) + buffered;
        let room = if self.refused.load(Ordering::Relaxed) > 0 { 0 } else { free.saturating_sub(kept) };
        self.left.store(room.min(LOOK_BYTES) as i64, Ordering::Relaxed);
        self.expires_ns.store(now_ns.saturating_add(room / OTHERS_BYTES_PER_NS), Ordering::Relaxed);
        room as i64 <= len
    }

    fn refused(&self, total: u64, free: u64) {
        // With so much free it was something else, and has passed.
        if free > total / REFUSED_PARTS {
            return;
        }
        self.refused.store(free + kept(total), Ordering::Relaxed);
        self.left.store(0, Ordering::Relaxed);
    }

    /// The next write looks.
    pub fn renew(&self) {
        self.left.store(0, Ordering::Relaxed);
    }
}

fn kept(total: u64) -> u64 {
    (total / TIGHT_PARTS).clamp(TIGHT_BYTES.0, TIGHT_BYTES.1)
}

/// What a stripe that was refused remembers.
pub(crate) struct RoomWait {
    until: Option<u64>,
    /// Publishes when the refused try began.
    published: u64,
}

impl Writer {
    /// Whether `len` more bytes may find no room once they are written back. Then they are written at once, and whoever writes or closes hears of it:
    /// most programs look at no later moment.
    pub fn is_tight(&self, len: u64) -> bool {
        self.allowance.exceeded(len, self.tables.clock.boot_ns(), || {
            let space = self.tables.objects.space(self.tables.code());
            // Small files are kept in whole copies, which take more of the room.
            let (k, m) = (self.tables.code().k as u64, self.tables.code().m as u64);
            let buffered = self.tables.dirty_bytes() * (k * (m + 1)).div_ceil(k + m);
            // Free space beyond a remote mount's credit counts as taken.
            let withheld = self.tables.current_session().meta.space_credit().map_or(0, |credit| {
                let beyond_credit = space.free.saturating_sub(kept(space.total) + user_bytes(credit.own_bytes, self.tables.code()));
                beyond_credit.max(user_bytes(credit.others_bytes, self.tables.code()))
            });
            tracing::trace!(?space, buffered, withheld, "the mount looks at the free space");
            let doubtful = space.doubtful.saturating_sub(kept(space.total));
            // Each other mount of the process may buffer its own share of the rest before it looks again.
            let (taken, mounts) = (buffered.saturating_add(withheld).saturating_add(doubtful), self.writers.members().len().max(1) as u64);
            (space.total, space.free, taken + space.free.saturating_sub(taken.saturating_add(kept(space.total))) / mounts * (mounts - 1))
        })
    }

    /// Leaves the last free space to writes that other mounts have already acknowledged.
    pub(crate) async fn yield_to_other_mounts(&self, len: u64) {
        let (meta, code) = (self.tables.current_session().meta.clone(), self.tables.code());
        wait_for_unreserved_space(&*meta, code, len, || self.tables.objects.space(code).surely_free()).await;
    }

    /// What is buffered was told to have succeeded: where room is short it goes to the devices before anything that might take its room.
    pub(super) async fn write_back_own(&self) {
        if self.tables.dirty_bytes() == 0 {
            return;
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
        for inode in active {
            inode.until(|st| (st.data.unpublished.buffered_bytes == 0).then_some(())).await;
        }
    }

    /// A stripe was refused for want of room.
    pub(super) fn refused_for_room(&self) {
        let space = self.tables.objects.space(self.tables.code());
        self.allowance.refused(space.total, space.free);
    }

    pub(super) fn room_wait(&self) -> RoomWait {
        RoomWait { until: None, published: self.tables.metrics().vfs_publishes.get() }
    }

    /// After a refusal for want of room: has what has landed published, and answers whether another try is worth it.
    pub(super) async fn room_may_come(&self, s: &Session, inode: &Inode, wait: &mut RoomWait) -> bool {
        let now = self.tables.clock.boot_ns();
        let until = *wait.until.get_or_insert(now.saturating_add(WAIT_MAX.as_nanos() as u64));
        let published = std::mem::replace(&mut wait.published, self.tables.metrics().vfs_publishes.get());
        if s.is_over() || now >= until {
            return false;
        }
        // What was published since the refused try began may have given room.
        if wait.published != published {
            return true;
        }
        if !self.make_room(&self.tables.metrics().vfs_room_publishes) {
            return false;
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
                    && self.tables.clock.boot_ns() >= self.early.rested_at.load(Ordering::Relaxed)
            };
            if overwritten >= OVERWRITTEN_BYTES_MAX && is_rested() {
                self.early.overwritten.store(0, Ordering::Relaxed);
                self.publish_overwrites();
            }
        }
        let hidden = self.early.hidden.fetch_add(len as u64, Ordering::Relaxed) + len as u64;
        if hidden < HIDDEN_MIN || hidden < self.tables.objects.space(self.tables.code()).free / HIDDEN_PARTS {
            return;
        }
        self.early.hidden.store(0, Ordering::Relaxed);
        self.make_room(&self.tables.metrics().vfs_room_publishes);
    }

    /// Nothing waits for this space, so the queued changes go first.
    fn publish_overwrites(&self) {
        let s = self.tables.current_session();
        if s.queue.is_drained() {
            self.make_room(&self.tables.metrics().vfs_overwrite_publishes);
        } else if let Some(me) = self.me.upgrade() {
            self.tables.runtime.spawn(async move {
                if s.queue.drain().await.is_ok() {
                    me.make_room(&me.tables.metrics().vfs_overwrite_publishes);
                }
            });
        }
    }

    /// Has what has landed published, in the background; whether there is any, or is being published already.
    fn make_room(&self, rounds: &Counter) -> bool {
        let Some(me) = self.me.upgrade() else { return false };
        if self.early.making_room.swap(true, Ordering::AcqRel) {
            return true;
        }
        let active: Vec<Arc<Inode>> = self.active.lock().values().cloned().collect();
        let landed: Vec<Arc<Inode>> = active
            .into_iter()
            .filter(|i| {
                // The batch that creates or empties a file may be the one that waits for space.
                let st = i.state.lock();
                !st.data.unpublished.pending.is_empty() && st.namespace.origin() == 0
            })
            .collect();
        if landed.is_empty() {
            self.early.making_room.store(false, Ordering::Release);
            return false;
        }
        rounds.inc();
        // Not here: whoever waits for a stripe may hold what a Publish of its inode needs.
        self.tables.runtime.spawn(async move {
            let started = me.tables.clock.boot_ns();
            for inode in landed {
                me.publish_ahead_of_queue(&inode).await;
            }
            let now = me.tables.clock.boot_ns();
            me.early.rested_at.store(now + (now.saturating_sub(started) * REST_FACTOR).min(REST_NS_MAX), Ordering::Relaxed);
            me.early.making_room.store(false, Ordering::Release);
        });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn nothing_is_buffered_that_may_not_fit_nor_after_a_refusal_until_room_has_come_back() {
        let a = Allowance::default();
        let at = |len, free, buffered| a.exceeded(len, 0, || (512 * MIB, free, buffered));
        assert!(!at(MIB, 100 * MIB, 0));
        // Not looked at again until much was taken.
        assert!(!at(MIB, 0, 0));
        a.renew();
        assert!(at(MIB, 16 * MIB, 0), "a part is kept");
        assert!(!at(MIB, 40 * MIB, 0));
        a.renew();
        assert!(at(MIB, 40 * MIB, 24 * MIB), "what is buffered takes room too");
        a.refused(512 * MIB, 100 * MIB);
        assert!(at(1, 100 * MIB, 0) && at(1, 116 * MIB, 0));
        assert!(!at(1, 117 * MIB, 0));
    }

    #[test]
    fn a_look_ends_when_others_could_have_taken_the_room() {
        let allowance = Allowance::default();
        let is_tight = |ms: u64, free| allowance.exceeded(1, ms * 1_000_000, || (512 * MIB, free, 0));
        assert!(!is_tight(0, 116 * MIB));
        assert!(!is_tight(10, 0));
        assert!(is_tight(11, 0));
    }
}
