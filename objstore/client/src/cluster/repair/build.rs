//! Builds the rewriter's stripes on storage nodes, so that their data does not cross the leader. A single process uses its worker threads.
//!
//! The node writes as a client, under the session of the leader's packer. The stripe is unreachable until the leader commits it, and
//! garbage once that session ends. A lost, late or repeated request is therefore harmless.

use crate::cluster::read::cache::Room;
use crate::cluster::{Cluster, Slot};
use crate::demand::maintenance;
use crate::space::Claim;
use crate::{Error, Objects, StripeWrite};
use bytes::Bytes;
use holdfast_objstore_base::budget::Charge;
use holdfast_objstore_base::exec;
use holdfast_objstore_proto::gather::{Part, assemble};
use holdfast_objstore_proto::shard::{Hint, StripeBuild};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{OsdId, StripeMeta};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::task::JoinSet;

/// The memory for one stripe of background work.
pub(crate) struct Reserved {
    charge: Charge,
    cache: Option<Room>,
}

impl Reserved {
    /// Returns all but `bytes`.
    pub(crate) fn shrink(&mut self, bytes: u64) {
        drop(self.charge.split(self.charge.bytes().saturating_sub(bytes)));
        self.cache = None;
    }
}

struct Assembled {
    data: Bytes,
    _memory: Reserved,
}

impl AsRef<[u8]> for Assembled {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Cluster {
    /// [`assemble`] for background work. Drop the bytes before a flush, which may need their memory to narrow the stripe.
    pub async fn assemble(&self, parts: &[Part]) -> Result<Bytes, Vec<usize>> {
        let memory = self.reserve_memory(parts.last().map_or(0, Part::end)).await;
        let data = maintenance(assemble(parts, |stripe, range| self.read_source(stripe, range))).await?;
        Ok(Bytes::from_owner(Assembled { data, _memory: memory }))
    }

    /// Does not wait for a stripe whose OSDs are all down and out. A lost fast class leaves thousands of those, and would stall the packer.
    async fn read_source(&self, stripe: &Arc<StripeMeta>, range: Range<u32>) -> Result<Vec<Bytes>, Error> {
        let is_lost = |osd: &OsdId| self.slot(*osd).is_some_and(|slot| slot.leaving() && slot.failure().is_some());
        if !stripe.osds.is_empty() && stripe.osds.iter().all(is_lost) {
            return Err(Error::Unavailable { up: 0, need: stripe.code.k.into() });
        }
        self.read_bypassing_disk_cache(stripe, range).await
    }

    /// Waits until background work may hold a stripe of `len` bytes. A large one displaces read-ahead.
    pub(crate) async fn reserve_memory(&self, len: u32) -> Reserved {
        let charge = self.repair_memory.charge(len.into()).await;
        Reserved { charge, cache: if len > STRIPE_BYTES_MAX { self.cache.lend(len.into()) } else { None } }
    }

    /// One OSD of each host that can build stripes.
    pub(crate) fn builders(&self) -> Vec<Arc<Slot>> {
        let mut usable = self.slots().list.clone();
        usable.retain(|slot| self.is_networked() && slot.failure().is_none() && !slot.leaving() && !slot.hangs());
        usable.sort_by_key(|slot| slot.site.host);
        usable.dedup_by_key(|slot| slot.site.host);
        usable
    }

    /// How many stripes are worth building at once. The leader takes its own number of threads for that of each node.
    pub fn builder_count(&self) -> usize {
        let has_threads = self.external().is_none() && !self.profile().is_hard_disk;
        let threads = if has_threads { self.workers.count() } else { 0 };
        if self.is_networked() { self.builders().len() * (threads / 4).max(1) } else { threads }
    }

    /// On the leader. The hosts take turns. The stripe is durable on return.
    pub async fn build_elsewhere(&self, build: StripeBuild) -> Option<Arc<StripeMeta>> {
        let _space = self.admission.admit_copy(Claim::Copy, build.code, build.parts.last()?.end().into()).await.ok()?;
        if !self.is_networked() {
            return self.build_here(build).await;
        }
        let (builders, id, len) = (self.builders(), build.id, build.parts.last()?.end());
        let builder = builders[self.builds.fetch_add(1, Ordering::Relaxed).checked_rem(builders.len())?].service.clone();
        // A fragmented chunk has hundreds of parts, which take a while to encode.
        self.on_worker(async move { builder.build(build).await }).await.filter(|stripe| (stripe.id, stripe.len) == (id, len))
    }

    /// On the storage node.
    pub(crate) async fn build_here(&self, build: StripeBuild) -> Option<Arc<StripeMeta>> {
        let me = self.me.upgrade()?;
        self.on_worker(async move { me.build(build).await }).await
    }

    async fn on_worker(&self, build: impl Future<Output = Option<Arc<StripeMeta>>> + Send + 'static) -> Option<Arc<StripeMeta>> {
        let Some(worker) = self.workers.next() else { return build.await };
        // The set cancels the task if the caller gives up.
        let mut task = JoinSet::new();
        task.spawn_on(exec::background(maintenance(build)), &worker);
        task.join_next().await?.ok()?
    }

    async fn build(&self, build: StripeBuild) -> Option<Arc<StripeMeta>> {
        let StripeBuild { id, code, session, epoch, hint, parts } = build;
        let len = parts.last()?.end();
        // This node may have less memory than the leader.
        if len > self.sizes(code)?.full {
            return None;
        }
        let data = self.assemble(&parts).await.ok()?;
        // A storage node writes as a client. The leader has admitted the stripe.
        let claim = if self.is_networked() { Claim::New } else { Claim::Copy };
        let written = self.write(StripeWrite { id, code, data: vec![data], session, epoch, hint, claim }).await.ok()?;

        self.flush(vec![written]).await.ok()?.pop()
    }

    /// The file and the chunk for which the stripe was written.
    pub async fn origin(&self, stripe: &StripeMeta) -> Option<Hint> {
        maintenance(self.any_head(stripe, 0)).await.map(|head| head.hint)
    }
}
