//! Finds the shards that have moved since restored metadata was backed up.
//!
//! Repair, rebalancing and re-encoding move shards, and the restored records still name the old places. Once the metadata is confirmed,
//! shards that no record names are deleted. A pass must therefore end before that.

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta_client::MetaResult;
use holdfast_meta_server::Service;
use holdfast_objstore_client::{Cluster, Upkeep};
use holdfast_objstore_proto::{OsdId, StripeMeta};
use std::sync::Arc;

const PAGE: usize = 1024;
const STRIPES_AT_ONCE: usize = 32;

/// Corrects the records of all stripes whose shards are elsewhere. Returns their number.
pub async fn locate_shards(service: &Service, objects: &Cluster) -> MetaResult<u64> {
    let (mut after, mut corrected) = (None, 0);
    loop {
        service.confirm().await?;
        let page = service.stripes(after, PAGE)?;
        let Some(last) = page.last() else { return Ok(corrected) };
        after = Some(last.id);
        let on_osds = page.into_iter().filter(|stripe| !stripe.is_bare() && !stripe.is_external());
        let steps: Vec<_> = on_osds.map(|stripe| locate(service, objects, stripe)).collect();
        corrected += stream::iter(steps).buffered(STRIPES_AT_ONCE).try_collect::<Vec<u64>>().await?.iter().sum::<u64>();
    }
}

async fn locate(service: &Service, objects: &Cluster, old: Arc<StripeMeta>) -> MetaResult<u64> {
    let good = objects.examine(&old, 0).await.good;
    let is_good = |shard: usize| good >> shard & 1 == 1;
    if (0..old.osds.len()).all(is_good) {
        return Ok(0);
    }
    let Some(mut new) = objects.find(old.id).await.filter(|found| found.len == old.len) else { return Ok(0) };
    if (new.code, new.digest) == (old.code, old.digest) {
        let found = new.osds.clone();
        for (shard, osd) in old.osds.iter().enumerate() {
            // An OSD that is down keeps its place, unless it has another shard of the stripe by now.
            let is_unknown = found[shard] == OsdId(u16::MAX) && !found.contains(osd);
            if is_good(shard) || is_unknown {
                new.osds[shard] = *osd;
                new.missing &= !(1 << shard) | old.missing;
            }
        }
    } else if good.count_ones() >= u32::from(old.code.k) {
        return Ok(0);
    }
    let has_moved = (&new.osds, new.digest) != (&old.osds, old.digest);
    Ok(u64::from(has_moved && service.swap_stripe(old, Arc::new(new)).await?))
}
