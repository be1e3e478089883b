//! A scrub in which every OSD reads its own device, at its own speed. No shard crosses the network.
//!
//! The leader admits each step and compares the digests in its answer with the records. A cursor advances only after the damage behind
//! it is queued, and both are saved together. The scan finds the shards that an OSD does not hold at all.

use super::LOOK_EVERY;
use crate::pace::{Priority, Work};
use crate::records::Failure;
use crate::repair::Shared;
use crate::walk::Page;
use futures::future::{join, join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_proto::scrub::{Depth, DevicePass, ScrubCursor, ScrubStep, Scrubbed};
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::{OsdId, StripeMeta};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Records that are read between two yields, and suspects that are examined at once.
const BATCH: usize = 64;
/// After this many failures of one step, the scrub may end without the OSD.
const ATTEMPTS: u32 = 3;
const RETRY_AFTER: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(50);
/// While stripes wait for repair, an OSD rests this many times as long as its last step took.
const REST_FACTOR: u32 = 9;

impl Shared {
    pub(super) async fn scrub_by_device(&self, depth: Depth) {
        if depth == Depth::Deep {
            join(self.compare_indexes(), self.read_devices()).await;
        } else {
            let steps: Vec<_> = self.objects.standing().iter().map(|s| self.scrub_step(s.osd, ScrubStep::KnownDamage)).collect();
            join(self.compare_indexes(), join_all(steps)).await;
        }
    }

    /// Counts the absent shards in a page of the scan that a scrub waits for.
    pub(crate) fn count_absent(&self, page: &Page) {
        let scan = *self.scrub.scan.lock();
        if scan.is_none_or(|scan| self.walks.is_fulfilled(scan)) {
            return;
        }
        for job in page.lacking.iter().filter(|job| job.suspect != 0) {
            if let Some(stripe) = page.stripes.iter().find(|stripe| stripe.id == job.id).filter(|stripe| self.is_unchanged(stripe)) {
                self.count_faults(stripe, job.suspect);
            }
        }
    }

    async fn compare_indexes(&self) {
        self.walks.state.lock().quiet_at = None;
        let ticket = {
            let mut scan = self.scrub.scan.lock();
            *scan.insert(self.walks.ask_quiet())
        };
        while !self.walks.is_fulfilled(ticket) {
            sleep(POLL).await;
        }
    }

    /// Continues the unfinished passes until no available OSD has one.
    pub(super) async fn read_devices(&self) {
        let (mut reading, mut passes) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            for pass in self.scrub.passes() {
                if reading.insert(pass.osd) {
                    passes.push(self.read_device(pass));
                }
            }
            let all = async {
                while let Some(osd) = passes.next().await {
                    reading.remove(&osd);
                }
            };
            if timeout(LOOK_EVERY, all).await.is_ok() {
                return;
            }
        }
    }

    async fn read_device(&self, DevicePass { osd, mut cursor, .. }: DevicePass) -> OsdId {
        while let Some(next) = self.scrub_step(osd, ScrubStep::Read(cursor)).await {
            cursor = next;
            if cursor.is_none() {
                self.scrub.update(|record| record.passes.retain(|pass| pass.osd != osd));
                break;
            }
            self.scrub.update(|record| record.passes.iter_mut().filter(|pass| pass.osd == osd).for_each(|pass| pass.cursor = cursor));
        }
        osd
    }

    /// Returns [`Scrubbed::next`], or `None` if the OSD cannot take the step now.
    async fn scrub_step(&self, osd: OsdId, step: ScrubStep) -> Option<Option<ScrubCursor>> {
        for _ in 0..ATTEMPTS {
            if !self.objects.standing().iter().any(|s| s.osd == osd && s.up) {
                break;
            }
            match self.try_scrub_step(osd, step).await {
                Ok(next) => {
                    self.workers.scrub.advance(0);
                    return Some(next);
                }
                Err(why) => self.workers.scrub.fail(format!("{osd}: {why}")),
            }
            sleep(RETRY_AFTER).await;
        }
        None
    }

    async fn try_scrub_step(&self, osd: OsdId, step: ScrubStep) -> Result<Option<ScrubCursor>, Failure> {
        let turn = self.scrub_pace.admit(Work { priority: Priority::Normal, osds: vec![osd], shard_bytes: 0, bytes: 0 }).await;
        let begun = Instant::now();
        let Scrubbed { intact, mut suspects, next } = self.objects.scrub(osd, step).await.map_err(|_| "it did not answer a scrub")?;

        let (mut stripes, mut shards, mut bytes) = (0, 0, 0);
        for batch in intact.chunks(BATCH) {
            for (key, digest) in batch {
                match self.record_naming(osd, *key)? {
                    Some(stripe) if stripe.digest == *digest => {
                        stripes += u64::from(key.shard == 0);
                        shards += 1;
                        bytes += u64::from(stripe.shard_bytes());
                    }
                    Some(_) => suspects.push(*key),
                    None => {}
                }
            }
            tokio::task::yield_now().await;
        }

        let rested = Instant::now() + begun.elapsed() * REST_FACTOR;
        drop(turn);

        for batch in suspects.chunks(BATCH) {
            let checks: Vec<_> = batch.iter().map(|key| self.check_suspect(osd, *key)).collect();
            join_all(checks).await.into_iter().collect::<Result<(), Failure>>()?;
        }
        while self.queue.is_busy() && Instant::now() < rested {
            sleep(POLL).await;
        }

        self.count_scrubbed(stripes, shards + suspects.len() as u64, bytes);
        Ok(next)
    }

    /// Reads the whole stripe. That tells a bad sector from its neighbours, and gives the stripe its true rank in the queue.
    async fn check_suspect(&self, osd: OsdId, key: ShardKey) -> Result<(), Failure> {
        let Some(stripe) = self.record_naming(osd, key)? else { return Ok(()) };
        let is_known = (self.scrub.faults_of(stripe.id) & self.queue.suspects_of(stripe.id)) >> key.shard & 1 == 1;
        if !is_known && self.scrub_stripe(&stripe, Depth::Deep).await.down >> key.shard & 1 == 1 {
            return Err(format!("shard {key} could not be examined"));
        }
        Ok(())
    }

    /// `None` if the shard is unpublished or garbage.
    fn record_naming(&self, osd: OsdId, key: ShardKey) -> Result<Option<Arc<StripeMeta>>, Failure> {
        Ok(self.records.stripe(key.stripe)?.filter(|stripe| stripe.osds.get(usize::from(key.shard)) == Some(&osd)))
    }
}
