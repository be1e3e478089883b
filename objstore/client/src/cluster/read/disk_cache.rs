//! The cluster's use of a [`DiskCache`]. Only the reads of clients go through it: repair and scrubs must see the OSDs themselves.

use crate::cluster::Cluster;
use crate::disk_cache::DiskCache;
use crate::{Objects, Result};
use bytes::Bytes;
use holdfast_objstore_base::budget::Charge;
use holdfast_objstore_proto::StripeMeta;
use std::ops::Range;
use std::sync::Arc;

tokio::task_local! {
    static BYPASS: ();
}

impl Cluster {
    /// `memory` pays for the cache's index and buffers. Only the first call has an effect.
    pub fn attach_disk_cache(&self, cache: Arc<DiskCache>, memory: Charge) {
        self.disk_cache.get_or_init(|| (cache, memory));
    }

    pub fn disk_cache(&self) -> Option<&Arc<DiskCache>> {
        self.disk_cache.get().map(|(cache, _)| cache)
    }

    /// [`Objects::read`] for background work, whose data no client will ask for.
    pub async fn read_bypassing_disk_cache(&self, stripe: &Arc<StripeMeta>, range: Range<u32>) -> Result<Vec<Bytes>> {
        BYPASS.scope((), self.read(stripe, range)).await
    }

    /// Reads bytes that are not in memory.
    pub(crate) async fn read_stored(&self, stripe: &Arc<StripeMeta>, range: Range<u32>) -> Result<Vec<Bytes>> {
        match self.disk_cache().filter(|_| !stripe.is_bare() && BYPASS.try_with(|()| ()).is_err()) {
            Some(cache) => Box::pin(cache.read(stripe, range, &|range| Box::pin(self.read_osds(stripe, range)))).await,
            None => self.read_osds(stripe, range).await,
        }
    }
}
