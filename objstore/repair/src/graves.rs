//! Shards that a newer writing of their stripe leaves behind.
//!
//! What always holds: one is dropped only when no record names it, nobody can publish a record any more that does, and readers of such a record
//! have had their time.
//! What it leaves out: shards that nobody told of; a walk finds them ([`crate::walk`]).

use crate::cursor::KEYS;
use crate::queue::Job;
use crate::repair::Shared;
use futures::future::join_all;
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::{OsdId, StripeId};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Lots of shards that wait out their grace, at most; what does not fit is found by the next walk.
const GRAVES_MAX: usize = 65_536;

/// Unnamed shards of recovered stripes that are checked together.
const STRAYS_AT_ONCE: usize = 32;

type Shards = Vec<(OsdId, ShardKey)>;

#[derive(Default)]
pub(crate) struct Graves {
    all: Mutex<VecDeque<Grave>>,
    dug: Notify,
}

struct Grave {
    due: Instant,
    shards: Shards,
    /// When it was looked at last, a record of before could still be published.
    open: bool,
}

impl Shared {
    /// Drops shards that no record names, once readers of the record before have gone on.
    pub fn bury(&self, shards: Shards) {
        self.dig(shards, false);
    }

    fn dig(&self, shards: Shards, open: bool) {
        if shards.is_empty() {
            return;
        }
        let mut all = self.graves.all.lock();
        if all.len() < GRAVES_MAX {
            all.push_back(Grave { due: Instant::now() + self.config.grace, shards, open });
        }
        drop(all);
        self.graves.dug.notify_one();
    }

    pub async fn bury_on(self: Arc<Self>) {
        loop {
            let next = self.graves.all.lock().front().map(|g| g.due);
            let due = async {
                match next {
                    Some(at) => tokio::time::sleep_until(at).await,
                    None => self.graves.dug.notified().await,
                }
            };
            tokio::select! {
                biased;
                () = self.stopped() => return,
                () = due => {}
            }
            let (mut due, mut were_open) = (Vec::new(), Vec::new());
            {
                let (now, mut all) = (Instant::now(), self.graves.all.lock());
                while let Some(grave) = all.pop_front_if(|g| g.due <= now) {
                    if grave.open { &mut were_open } else { &mut due }.extend(grave.shards);
                }
            }
            let (open, closed) = were_open.into_iter().partition(|(_, key)| self.may_be_published(key.stripe));
            self.dig(open, true);
            // Its readers have their grace from now on.
            self.dig(closed, false);
            for shards in due.chunks(KEYS) {
                self.bury_now(shards.to_vec()).await;
                tokio::task::yield_now().await;
            }
        }
    }

    /// Whether there may yet be a record of a stripe that has none.
    pub fn may_be_published(&self, id: StripeId) -> bool {
        let is_live = || self.records.live(&[id]).map_or(true, |live| live.iter().any(|l| *l));
        self.records.stripe(id).map_or(true, |record| record.is_none() && (self.records.may_be_old() || is_live()))
    }

    /// Drops shards that no record names at this moment.
    pub async fn bury_now(&self, shards: Shards) {
        let (mut dead, mut hands, mut later, mut open) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let mut strays = Vec::new();
        for (osd, key) in shards {
            let held = hands.iter().any(|(id, _)| *id == key.stripe);
            if !held {
                match self.queue.hold(key.stripe) {
                    Some(hand) => hands.push((key.stripe, hand)),
                    None => {
                        later.push((osd, key));
                        continue;
                    }
                }
            }
            if self.in_doubt.lock().contains(&key.stripe) {
                later.push((osd, key));
                continue;
            }
            // In this order, because another thread may apply the publish between the two reads.
            let unpublished = self.may_be_published(key.stripe);
            match self.records.stripe(key.stripe) {
                Ok(Some(now)) if now.osds.get(key.shard as usize) == Some(&osd) => {}
                Ok(Some(now)) if self.may_have_moved(&now) => strays.push((now, osd, key)),
                Ok(None) if unpublished => open.push((osd, key)),
                Ok(_) => dead.push((osd, key)),
                Err(_) => later.push((osd, key)),
            }
        }
        for strays in strays.chunks(STRAYS_AT_ONCE) {
            let checks: Vec<_> = strays.iter().map(|(stripe, _, key)| self.may_need_stray(stripe, key.shard)).collect();
            // A later walk finds those again that stay.
            for ((stripe, osd, key), is_needed) in strays.iter().zip(join_all(checks).await) {
                if !is_needed {
                    dead.push((*osd, *key));
                } else if !self.queue.is_stuck(stripe.id) {
                    // The recorded keys may hold another encoding, which the scan cannot see.
                    self.queue.push(Job::of(stripe, 0));
                }
            }
        }
        if !dead.is_empty() {
            match self.objects.discard(dead.clone()).await {
                Ok(()) => {
                    self.metrics.dropped_shards.inc_by(dead.len() as u64);
                    self.workers.cleanup.advance(0);
                }
                Err(e) => {
                    self.workers.cleanup.fail(&e);
                    tracing::debug!("shards that no record names stay for now: {e}")
                }
            }
        }
        drop(hands);
        self.dig(later, false);
        self.dig(open, true);
    }
}
