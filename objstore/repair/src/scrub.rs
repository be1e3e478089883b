//! Schedules scrubs, stores their progress, and queues the damage that they find.
//!
//! A *light* scrub compares the metadata with what the OSDs hold. A *deep* one also has every block read. One runs at a time, with a
//! smaller share of the devices than repair. [`by_device`] is the usual method, and [`by_stripe`] the one without the help of OSDs.

mod by_device;
mod by_stripe;
mod state;

pub(crate) use state::Scrub;
pub use state::{ScrubState, ScrubStatus, ScrubStore};

use crate::pace::{Priority, Work};
use crate::queue::Job;
use crate::repair::Shared;
use futures::FutureExt;
use holdfast_objstore_client::Examined;
use holdfast_objstore_proto::scan::ScanResult;
use holdfast_objstore_proto::scrub::{Depth, ScrubRecord};
use holdfast_objstore_proto::{OsdId, StripeMeta};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A crash repeats at most this much of a scrub.
const SAVE_EVERY: Duration = Duration::from_secs(10);
/// Neither a scrub nor a shutdown waits longer for a commit.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Between two checks for a scrub that is due, or for an OSD that has returned.
const LOOK_EVERY: Duration = Duration::from_secs(60);

impl Shared {
    pub(crate) async fn scrub_on(self: Arc<Self>) {
        let saving = async {
            loop {
                sleep(SAVE_EVERY).await;
                self.save_scrubs(|_| ()).await;
            }
        };
        tokio::select! {
            biased;
            () = self.stopped() => {}
            () = self.run_scrubs() => {}
            () = saving => {}
        }
        self.save_scrubs(|_| ()).await;
    }

    pub(crate) fn scrub_status(&self) -> ScrubStatus {
        let (total, standing) = (self.records.count(), self.objects.standing());
        // The shards of an OSD that is marked out are rebuilt from others.
        let status = self.scrub.status(|osd| standing.iter().any(|s| s.osd == osd && (s.up || !s.leaving)));
        let has_shards = total > 0 && standing.iter().all(|s| s.osd != OsdId::EXTERNAL);
        ScrubStatus { total, unverified_age_s: status.unverified_age_s.filter(|_| has_shards), ..status }
    }

    /// Queues what was damaged or beyond repair before this startup. No index shows that.
    pub(crate) fn queue_known_damage(&self) {
        let ScrubRecord { lost, damaged, .. } = self.scrub.record();
        for (id, shards) in lost.into_iter().map(|id| (id, u64::MAX)).chain(damaged) {
            if let Ok(Some(stripe)) = self.records.stripe(id) {
                self.queue.push(Job::of(&stripe, shards & stripe.code.all_shards()));
            }
        }
    }

    pub(crate) fn note_repaired_damage(&self) {
        self.scrub.keep_damage_if(|id| self.queue.knows_any(id..=id));
    }

    async fn run_scrubs(&self) {
        loop {
            let osds: Vec<OsdId> = self.objects.standing().iter().map(|s| s.osd).collect();
            let by_device = (!osds.contains(&OsdId::EXTERNAL)).then_some(&osds[..]);
            let Some((running, is_by_device)) = self.scrub.begin(&self.config, by_device) else {
                self.between_scrubs().await;
                continue;
            };
            self.save_scrubs(|_| ()).await;
            let stripes = is_by_device.then(|| self.records.count());
            tokio::select! {
                biased;
                () = self.scrub.asked() => continue,
                () = self.scrub_by_device(running.depth), if is_by_device => {}
                () = self.repeat_light_checks(), if is_by_device && running.depth == Depth::Deep => {}
                () = self.scrub_by_stripe(running.depth, running.after), if !is_by_device => {}
            }
            let now = self.scrub.clock.wall_ns();
            self.save_scrubs(|record| state::finish(record, now, stripes)).await;
        }
    }

    /// Runs beside a deep scrub, which can take weeks on busy disks. The faults count for that scrub.
    async fn repeat_light_checks(&self) {
        loop {
            sleep(self.config.light_every).await;
            self.scrub_by_device(Depth::Light).await;
        }
    }

    /// Lets the OSDs that missed the last deep scrub catch up, until the next scrub should begin.
    async fn between_scrubs(&self) {
        let due = async {
            while !self.scrub.is_due(&self.config) {
                sleep(LOOK_EVERY).await;
            }
        };
        let catching_up = async {
            loop {
                self.read_devices().await;
                sleep(LOOK_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            () = self.scrub.asked() => {}
            () = due => {}
            () = catching_up => {}
        }
    }

    /// Stores the progress with `change`, which `status` shows only afterwards. A failed save is repeated by the next.
    async fn save_scrubs(&self, change: impl Fn(&mut ScrubRecord)) {
        let mut saved = self.scrub.saved.lock().await;
        // A stop drops the repairs in progress, which then look finished.
        if self.stopped().now_or_never().is_none() {
            self.note_repaired_damage();
        }
        let mut record = self.scrub.record();
        change(&mut record);
        if record != *saved {
            match timeout(SAVE_TIMEOUT, self.records.record_scan(ScanResult::Scrubs(Box::new(record.clone())))).await {
                Ok(Ok(())) => *saved = record,
                failed => tracing::debug!("the scrub progress is saved later: {failed:?}"),
            }
        }
        self.scrub.update(change);
    }

    /// Examines every shard of a stripe, and queues it if one is missing or corrupt.
    async fn scrub_stripe(&self, stripe: &Arc<StripeMeta>, depth: Depth) -> Examined {
        let (whole, shard_bytes) = if depth == Depth::Deep { (u64::MAX, stripe.shard_bytes().into()) } else { (0, 0) };
        let work =
            Work { priority: Priority::Normal, osds: stripe.osds.to_vec(), shard_bytes, bytes: shard_bytes * stripe.code.n() as u64 };
        let turn = self.scrub_pace.admit(work).await;
        let seen = self.objects.examine(stripe, whole).await;
        drop(turn);
        let wrong = seen.corrupt | seen.absent;
        if wrong != 0 && self.is_unchanged(stripe) {
            let reported = self.queue.suspects_of(stripe.id);
            self.queue.push_in_time(Job::of(stripe, wrong).without(seen.down)).await;
            self.harms.corrupt(stripe, seen.corrupt & self.count_faults(stripe, wrong) & !reported);
        } else if seen.corrupt != 0 {
            self.queue.push_in_time(Job::of(stripe, seen.corrupt)).await;
        }
        seen
    }

    /// A stripe that was deleted or moved since its record was read lacks nothing.
    fn is_unchanged(&self, stripe: &Arc<StripeMeta>) -> bool {
        self.records.stripe(stripe.id).map_or(true, |now| now.as_ref() == Some(stripe))
    }

    /// Returns those of `shards` that this scrub had not found before.
    fn count_faults(&self, stripe: &StripeMeta, shards: u64) -> u64 {
        let new = self.scrub.add_faults(stripe.id, shards);
        self.metrics.scrub_faults.inc_by(new.count_ones().into());
        new
    }

    fn count_scrubbed(&self, stripes: u64, shards: u64, bytes: u64) {
        self.metrics.scrubbed_shards.inc_by(shards);
        self.metrics.scrubbed_bytes.inc_by(bytes);
        self.scrub.update_running(|running| (running.stripes, running.bytes) = (running.stripes + stripes, running.bytes + bytes));
    }
}
