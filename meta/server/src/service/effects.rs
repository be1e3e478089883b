//! What requests leave behind for background work. A publisher does not know who listens, and never waits.
//!
//! Effects are hints in memory. The rows say what is to be done, so a new term starts with one look at them.
//! The effects that only `apply` can see come from the state itself: staged bytes, event logs and unfinished files.

pub(crate) mod backlog;
mod fragments;
mod moves;
mod orphans;

use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Command, Outcome, Reply};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;
use tokio::time::Instant;

/// A command that publishes this much is a batch by itself. It fills a segment of an OSD.
const BULK_BYTES_MIN: u64 = 64 << 20;

/// Something that may have happened. Publishing one without need is harmless.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    StripesRetired,
    /// A bulk write was committed while no download was running.
    BulkWritten,
    /// A session has ended, so nobody can publish its stripe ids.
    RangesClosed,
    /// The space of retired and partly overwritten stripes is needed now.
    SpaceWanted,
    RepackingWanted,
    /// A write is waiting for space that a backup hold could free.
    WriteStarved,
    /// A snapshot or a backup hold has changed.
    RetentionChanged,
    /// A schedule, or the lifetime of a snapshot, has changed.
    SchedulesChanged,
    /// A lifecycle rule has changed, or something else that expires against the trusted time.
    ExpiriesChanged,
    /// Existing files have to be counted.
    AccountsChanged,
    BucketJobStarted,
    ReplicaChanged,
}

/// What a command may leave behind that its answer does not name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Leaves {
    Nothing,
    /// Retired stripes.
    Stripes,
    /// Those, and orphans.
    Orphans,
}

#[derive(Default)]
pub(crate) struct Effects {
    subscriptions: RwLock<Vec<(Effect, Subscription)>>,
    pub orphans: orphans::Orphans,
    pub fragments: fragments::Fragments,
    pub moves: Mutex<moves::Moves>,
    /// When each event log was last read, by the clock that counts suspensions and by the runtime's. A new leader counts from its own start.
    pub event_reads: Mutex<BTreeMap<BucketId, (u64, Instant)>>,
}

impl Effects {
    /// The subscription lasts until the end of the term.
    pub fn subscribe(&self, effects: &[Effect]) -> Subscription {
        let subscription = Subscription::default();
        self.subscriptions.write().extend(effects.iter().map(|effect| (*effect, subscription.clone())));
        subscription
    }

    /// Earlier subscriptions get it first. A woken worker therefore also finds it in those that its constructor has made.
    pub fn publish(&self, effect: Effect) {
        for (_, subscription) in self.subscriptions.read().iter().filter(|(wanted, _)| *wanted == effect) {
            subscription.0.is_pending.store(true, Ordering::Release);
            subscription.0.arrived.notify_one();
        }
    }

    /// Looks at what a command's answer left behind.
    pub fn publish_reply(&self, reply: &Reply, leaves: Leaves) {
        match reply {
            Reply::Unlinked { ino, nlink: 0 } | Reply::Renamed { replaced: Some((ino, 0)), .. } => self.orphans.look_at([*ino]),
            Reply::Put { replaced: Some(ino), .. } | Reply::Removed { ino: Some(ino) } => self.orphans.look_at([*ino]),
            Reply::PutVersion { replaced: Some(ino), .. } => self.orphans.look_at([*ino]),
            Reply::Protected => self.publish(Effect::ExpiriesChanged),
            Reply::Batch(outcomes) => self
                .orphans
                .look_at(outcomes.iter().filter_map(|outcome| if let Outcome::Orphaned(ino) = outcome { Some(*ino) } else { None })),
            _ => {}
        }
        if leaves >= Leaves::Orphans {
            self.orphans.look_at_all();
        }
        if leaves >= Leaves::Stripes {
            self.publish(Effect::StripesRetired);
        }
    }
}

/// Remembers that one of its effects was published, until that is taken. It has one waiter.
#[derive(Clone, Default)]
pub(crate) struct Subscription(Arc<Mailbox>);

#[derive(Default)]
struct Mailbox {
    is_pending: AtomicBool,
    arrived: Notify,
}

impl Subscription {
    pub fn is_pending(&self) -> bool {
        self.0.is_pending.load(Ordering::Acquire)
    }

    pub fn take(&self) -> bool {
        self.0.is_pending.swap(false, Ordering::AcqRel)
    }

    /// Waits for an effect and takes it. Cancel-safe.
    pub async fn next(&self) {
        while !self.take() {
            self.0.arrived.notified().await;
        }
    }
}

pub(crate) fn is_bulk_write(command: &Command) -> bool {
    command.publishes().flat_map(|publish| &publish.stripes).map(|stripe| u64::from(stripe.len)).sum::<u64>() >= BULK_BYTES_MIN
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn an_effect_waits_for_each_of_its_subscribers_and_wakes_no_other() {
        let effects = Effects::default();
        let all = [
            effects.subscribe(&[Effect::SpaceWanted]),
            effects.subscribe(&[Effect::StripesRetired, Effect::SpaceWanted]),
            effects.subscribe(&[Effect::StripesRetired]),
        ];
        let woken = || all.each_ref().map(|subscription| subscription.next().now_or_never().is_some());
        assert_eq!(woken(), [false; 3]);
        effects.publish(Effect::SpaceWanted);
        effects.publish(Effect::SpaceWanted);
        assert_eq!(woken(), [true, true, false]);
        assert_eq!(woken(), [false; 3]);
    }
}
