//! What waits for repair: by how few survivors a stripe has to spare, each stripe once.
//!
//! What always holds: bounded, for each number of spare shards, so that safer stripes never keep out those in more danger; a stripe that is in hand is in nobody else's; what is asked for a stripe in hand is done after it. A stripe that
//! could not be repaired *waits* (nothing for it to go to, or metadata did not answer) or is *lost* (more is gone than its code can replace),
//! until everything is tried again.

use holdfast_objstore_proto::{OsdId, StripeId, StripeMeta};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use tokio::sync::Notify;

/// A stripe to look at.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Job {
    pub id: StripeId,
    /// Shards someone could not use, as bits: they are verified whole.
    pub suspect: u64,
    /// Data bytes.
    pub bytes: u64,
    /// Shards that are known to lack, as bits, and how many the code can replace.
    gone: u64,
    parity: u8,
    /// Homes of the suspects.
    osds: Vec<OsdId>,
}

/// Why a stripe stays as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stuck {
    /// As safe as it should be; its code is narrower than its bucket's, and takes more room.
    Narrow,
    Waiting,
    Lost,
}

/// The queued stripes by their spare shards, and how many there are of each.
#[derive(Default)]
struct Order(BTreeMap<u8, BTreeSet<StripeId>>);

impl Order {
    fn insert(&mut self, job: &Job) {
        self.0.entry(job.spare()).or_default().insert(job.id);
    }

    fn remove(&mut self, job: &Job) {
        self.0.entry(job.spare()).or_default().remove(&job.id);
    }

    fn first(&self) -> Option<(u8, StripeId)> {
        self.0.iter().find_map(|(spare, ids)| Some((*spare, *ids.first()?)))
    }

    /// The number of stripes that have at most so many spare shards.
    fn up_to(&self, spare: u8) -> usize {
        self.0.range(..=spare).map(|(_, ids)| ids.len()).sum()
    }
}

#[derive(Default)]
struct Inner {
    jobs: BTreeMap<StripeId, Job>,
    order: Order,
    bytes: u64,
    /// Stripes in hand, with the job that is being done (none: someone only holds it) and what was asked meanwhile.
    held: BTreeMap<StripeId, (Option<Job>, Option<Job>)>,
    stuck: BTreeMap<StripeId, (Stuck, Job)>,
    /// Stripes that had too few shards at their last repair, each with the absent ones as bits. They stay here while they are retried.
    unreadable: BTreeMap<StripeId, u64>,
    /// Something did not fit: a walk must find it again.
    overflowed: bool,
    /// How often that was.
    passed_over: u64,
}

pub(crate) struct Queue {
    inner: Mutex<Inner>,
    max: usize,
    /// Told when there is something to take.
    pub wake: Notify,
    /// Told when there is room.
    pub room: Notify,
}

/// Counts for `status`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub queued: usize,
    pub queued_bytes: u64,
    pub in_hand: usize,
    pub narrow: usize,
    pub waiting: usize,
    pub lost: usize,
    pub unreadable: usize,
}

/// A stripe in hand; it is let go of when this is dropped.
pub(crate) struct Held {
    queue: Arc<Queue>,
    id: StripeId,
}

impl Job {
    pub fn of(stripe: &StripeMeta, suspect: u64) -> Job {
        let osds = stripe.osds.iter().enumerate().filter(|(i, _)| suspect >> i & 1 == 1).map(|(_, osd)| *osd).collect();
        Job { id: stripe.id, suspect, bytes: stripe.len as u64, gone: stripe.missing | suspect, parity: stripe.code.m, osds }
    }

    /// Also counts the shards on unavailable OSDs, as bits, against its redundancy.
    pub fn without(self, down: u64) -> Job {
        Job { gone: self.gone | down, ..self }
    }

    /// Its shards were looked at: these, as bits, are good and suspects no more, and these are corrupt or not there.
    pub fn found(&mut self, stripe: &StripeMeta, good: u64, bad: u64) {
        *self =
            Job { bytes: self.bytes, ..Job::of(stripe, self.suspect & !good | bad) }.without(self.gone & !good & stripe.code.all_shards());
    }

    /// Shards that may be lost before the stripe is.
    /// A stripe that lacks nothing comes last, whatever its code.
    pub fn spare(&self) -> u8 {
        if self.gone == 0 { u8::MAX } else { self.parity.saturating_sub(self.gone.count_ones() as u8) }
    }

    fn join(&mut self, other: Job) {
        self.suspect |= other.suspect;
        self.gone |= other.gone;
        for osd in other.osds {
            if !self.osds.contains(&osd) {
                self.osds.push(osd);
            }
        }
    }
}

impl Inner {
    fn insert(&mut self, mut job: Job, max: usize) -> bool {
        if let Some((_, again)) = self.held.get_mut(&job.id) {
            match again {
                Some(again) => again.join(job),
                None => *again = Some(job),
            }
            return true;
        }
        if !self.jobs.contains_key(&job.id) && self.order.up_to(job.spare()) >= max {
            self.overflowed = true;
            if let Some((_, stuck)) = self.stuck.get_mut(&job.id) {
                stuck.join(job);
            }
            return false;
        }
        // What was stuck is tried with all that is known: nobody else may know of its other shards.
        if let Some((_, stuck)) = self.stuck.remove(&job.id) {
            job.join(stuck);
        }
        if let Some(known) = self.jobs.get_mut(&job.id) {
            self.order.remove(known);
            known.join(job);
            self.order.insert(known);
            return true;
        }
        self.order.insert(&job);
        self.bytes += job.bytes;
        self.jobs.insert(job.id, job);
        true
    }
}

impl Queue {
    pub fn new(max: usize) -> Arc<Queue> {
        Arc::new(Queue { inner: Mutex::default(), max, wake: Notify::new(), room: Notify::new() })
    }

    /// Takes a stripe in, if there is room.
    pub fn push(&self, job: Job) -> bool {
        let taken = self.insert(job);
        self.inner.lock().passed_over += !taken as u64;
        taken
    }

    fn insert(&self, job: Job) -> bool {
        let taken = self.inner.lock().insert(job, self.max);
        if taken {
            self.wake.notify_one();
        }
        taken
    }

    /// Takes a stripe in, when there is room.
    pub async fn push_in_time(&self, job: Job) {
        loop {
            let room = self.room.notified();
            if self.insert(job.clone()) {
                return;
            }
            room.await;
        }
    }

    pub fn queued_ids(&self) -> Vec<StripeId> {
        self.inner.lock().jobs.keys().copied().collect()
    }

    /// Counts the shards in `down` (bits) against a stripe, if it is still queued.
    pub fn weaken(&self, id: StripeId, down: u64) {
        let q = &mut *self.inner.lock();
        if let Some(job) = q.jobs.get_mut(&id) {
            q.order.remove(job);
            job.gone |= down;
            q.order.insert(job);
        }
        self.wake.notify_one();
    }

    /// Whether a stripe is queued or being repaired.
    pub fn is_busy(&self) -> bool {
        let q = self.inner.lock();
        !q.jobs.is_empty() || q.held.values().any(|(job, _)| job.is_some())
    }

    /// Whether the next stripe has no redundancy left.
    pub fn is_next_urgent(&self) -> bool {
        self.inner.lock().order.first().is_some_and(|(spare, _)| spare == 0)
    }

    /// The stripe with the fewest survivors, into the caller's hand.
    pub fn take(self: &Arc<Self>) -> Option<(Job, Held)> {
        let mut q = self.inner.lock();
        let (_, id) = q.order.first()?;
        let job = q.jobs.remove(&id).expect("jobs and order name the same");
        q.order.remove(&job);
        q.bytes -= job.bytes;
        q.held.insert(id, (Some(job.clone()), None));
        drop(q);
        self.room.notify_waiters();
        Some((job, Held { queue: self.clone(), id }))
    }

    /// Takes one stripe in hand, if nobody has it.
    pub fn hold(self: &Arc<Self>, id: StripeId) -> Option<Held> {
        let mut q = self.inner.lock();
        if q.held.contains_key(&id) {
            return None;
        }
        // What waits for it is done after.
        let again = q.jobs.remove(&id).inspect(|job| {
            q.order.remove(job);
            q.bytes -= job.bytes;
        });
        q.held.insert(id, (None, again));
        Some(Held { queue: self.clone(), id })
    }

    /// Leaves a stripe that is in hand as it is, until it is tried again.
    pub fn stuck(&self, job: Job, why: Stuck) {
        let mut q = self.inner.lock();
        if q.stuck.len() < self.max {
            q.stuck.insert(job.id, (why, job));
        } else {
            q.overflowed = true;
            q.passed_over += 1;
        }
    }

    /// `absent` is `None` for a stripe that can be read.
    pub fn note_unreadable(&self, id: StripeId, absent: Option<u64>) {
        let mut q = self.inner.lock();
        q.unreadable.remove(&id);
        if let Some(absent) = absent.filter(|_| q.unreadable.len() < self.max) {
            q.unreadable.insert(id, absent);
        }
    }

    /// The shards of an unreadable stripe that their OSDs did not hold at its last repair, as bits.
    pub fn absent_of(&self, id: StripeId) -> u64 {
        self.inner.lock().unreadable.get(&id).copied().unwrap_or(0)
    }

    /// Those that are beyond repair, at most `max`; `None` while others are still to be looked at.
    pub fn lost(&self, max: usize) -> Option<Vec<StripeId>> {
        let q = self.inner.lock();
        let idle = q.jobs.is_empty() && q.held.is_empty();
        idle.then(|| q.stuck.iter().filter(|(_, (why, _))| *why == Stuck::Lost).map(|(id, _)| *id).take(max).collect())
    }

    /// Drops those that are beyond repair and `gone` by now, of at most `max`.
    pub fn forget_lost(&self, max: usize, gone: impl Fn(StripeId) -> bool) {
        let lost: Vec<StripeId> = self.inner.lock().unreadable.keys().copied().take(max).collect();
        // Not under the lock: whoever is asked may take a while.
        let gone: Vec<StripeId> = lost.into_iter().filter(|id| gone(*id)).collect();
        let mut q = self.inner.lock();
        for id in gone {
            q.stuck.remove(&id);
            q.unreadable.remove(&id);
        }
    }

    /// Whether the stripe was tried and stays as it is for now.
    pub fn is_stuck(&self, id: StripeId) -> bool {
        self.inner.lock().stuck.contains_key(&id)
    }

    /// Whether any of these stripes is queued, in hand or stuck.
    pub fn knows_any(&self, ids: RangeInclusive<StripeId>) -> bool {
        let q = self.inner.lock();
        q.jobs.range(ids.clone()).next().is_some()
            || q.stuck.range(ids.clone()).next().is_some()
            || q.held.range(ids).any(|(_, (job, again))| job.is_some() || again.is_some())
    }

    /// What waits is tried again, and what is lost if that says so.
    pub fn retry(&self, lost: bool) {
        let mut q = self.inner.lock();
        let (stays, stuck) = std::mem::take(&mut q.stuck).into_iter().partition(|(_, (why, _))| *why == Stuck::Lost && !lost);
        q.stuck = stays;
        for (_, (_, job)) in stuck {
            q.insert(job, usize::MAX);
        }
        drop(q);
        self.wake.notify_one();
    }

    /// Whether something did not fit since this was last asked.
    pub fn overflowed(&self) -> bool {
        std::mem::take(&mut self.inner.lock().overflowed)
    }

    /// How often something did not fit. While this stays the same, what a walk found is here or was mended.
    pub fn passed_over(&self) -> u64 {
        self.inner.lock().passed_over
    }

    /// Shards of a stripe that are known to lack and not repaired yet, as bits.
    pub fn suspects_of(&self, stripe: StripeId) -> u64 {
        let q = self.inner.lock();
        let in_hand = q.held.get(&stripe).into_iter().flat_map(|(job, again)| job.iter().chain(again));
        let waiting = q.jobs.get(&stripe).into_iter().chain(q.stuck.get(&stripe).map(|(_, job)| job));
        in_hand.chain(waiting).fold(0, |bits, job| bits | job.suspect)
    }

    pub fn counts(&self) -> Counts {
        let q = self.inner.lock();
        let stuck = |of: Stuck| q.stuck.values().filter(|(why, _)| *why == of).count();
        let in_hand = q.held.values().filter(|(job, _)| job.is_some()).count();
        let (narrow, waiting, lost) = (stuck(Stuck::Narrow), stuck(Stuck::Waiting), stuck(Stuck::Lost));
        let taken_bytes: u64 = q.held.values().filter_map(|(job, _)| job.as_ref()).map(|job| job.bytes).sum();
        Counts { queued: q.jobs.len(), queued_bytes: q.bytes + taken_bytes, in_hand, narrow, waiting, lost, unreadable: q.unreadable.len() }
    }

    /// Stripes with a suspect shard on this OSD that are not repaired yet.
    pub fn suspects(&self, osd: OsdId) -> usize {
        let q = self.inner.lock();
        let in_hand = q.held.values().flat_map(|(job, again)| job.iter().chain(again));
        q.jobs.values().chain(q.stuck.values().map(|(_, job)| job)).chain(in_hand).filter(|job| job.osds.contains(&osd)).count()
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut q = self.queue.inner.lock();
        if let Some((_, Some(again))) = q.held.remove(&self.id) {
            q.insert(again, usize::MAX);
            drop(q);
            self.queue.wake.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::{Code, Codec};

    fn stripe(counter: u64, missing: u64) -> StripeMeta {
        let code = Code::new(4, 2);
        let id = StripeId { incarnation: 1, group: 0, counter };
        StripeMeta { id, codec: Codec::for_code(code), code, len: 100, digest: 1, osds: (0..6).map(OsdId).collect(), missing }
    }

    #[test]
    fn the_fewest_survivors_come_first() {
        let q = Queue::new(10);
        for (counter, missing) in [(1, 0b1), (2, 0), (3, 0b11), (4, 0b11)] {
            assert!(q.push(Job::of(&stripe(counter, missing), 0)));
        }
        q.push(Job::of(&stripe(2, 0), 0b111));
        let order: Vec<u64> = std::iter::from_fn(|| q.take()).map(|(job, _)| job.id.counter).collect();
        assert_eq!(order, [2, 3, 4, 1]);
    }

    #[test]
    fn a_queue_that_is_full_of_safer_stripes_takes_one_in_more_danger() {
        let q = Queue::new(2);
        let taken =
            [0, 0, 0, 0b1, 0b1, 0b1, 0b11].into_iter().zip(1..).map(|(missing, counter)| q.push(Job::of(&stripe(counter, missing), 0)));
        assert_eq!(taken.collect::<Vec<_>>(), [true, true, false, true, true, false, true]);
        assert!(q.is_next_urgent());
    }

    #[test]
    fn what_is_known_of_a_stuck_stripe_is_kept_when_it_is_asked_for_again() {
        let q = Queue::new(10);
        q.push(Job::of(&stripe(1, 0), 0b100001));
        let (job, held) = q.take().unwrap();
        q.stuck(job, Stuck::Waiting);
        drop(held);
        q.push(Job::of(&stripe(1, 0), 1));
        assert_eq!(q.suspects_of(stripe(1, 0).id), 0b100001);
        let (mut job, _held) = q.take().unwrap();
        job.found(&stripe(1, 0), 0b11110, 0b100001);
        assert_eq!(job.suspect, 0b100001);
        // Also when there is no room for it.
        q.stuck(job, Stuck::Waiting);
        drop(_held);
        (10..20).for_each(|counter| assert!(q.push(Job::of(&stripe(counter, 0), 1))));
        assert!(!q.push(Job::of(&stripe(1, 0), 0b10)));
        assert_eq!(q.suspects_of(stripe(1, 0).id), 0b100011);
    }

    #[test]
    fn a_stripe_in_hand_is_in_one_hand_and_what_is_asked_meanwhile_comes_after() {
        let q = Queue::new(10);
        q.push(Job::of(&stripe(1, 0), 1));
        let (job, held) = q.take().unwrap();
        assert!(q.hold(job.id).is_none());
        q.push(Job::of(&stripe(1, 0), 2));
        assert!(q.take().is_none());
        assert_eq!((q.suspects(OsdId(0)), q.suspects(OsdId(1))), (1, 1));
        drop(held);
        assert_eq!(q.take().unwrap().0.suspect, 2);
        assert_eq!(q.counts(), Counts::default());
    }

    #[test]
    fn what_does_not_fit_is_said_and_what_is_stuck_is_counted_until_it_is_tried_again() {
        let q = Queue::new(2);
        for counter in 1..=3 {
            assert_eq!(q.push(Job::of(&stripe(counter, 0), 1)), counter < 3);
        }
        assert!(q.overflowed() && !q.overflowed());
        let (job, held) = q.take().unwrap();
        q.stuck(job, Stuck::Lost);
        drop(held);
        assert_eq!((q.counts().queued, q.counts().lost, q.suspects(OsdId(0))), (1, 1, 2));
        q.retry(false);
        assert_eq!((q.counts().queued, q.counts().lost), (1, 1));
        q.retry(true);
        assert_eq!((q.counts().queued, q.counts().lost), (2, 0));
        let (job, held) = q.take().unwrap();
        q.stuck(job, Stuck::Narrow);
        drop(held);
        assert_eq!((q.counts().narrow, q.counts().waiting), (1, 0), "it is as safe as it should be");
    }
}
