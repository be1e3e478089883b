//! Finds the shards that have moved since restored metadata was backed up.
//!
//! Repair, rebalancing and re-encoding move shards, and the restored records still name the old places. Once the metadata is confirmed,
//! shards that no record names are deleted. A pass must therefore end before that, and leave no stripe in doubt.

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta_client::MetaResult;
use holdfast_meta_server::Service;
use holdfast_objstore_client::{Cluster, Standing, Upkeep};
use holdfast_objstore_proto::{OsdId, StripeMeta};
use std::sync::Arc;

const PAGE: usize = 1024;
const STRIPES_AT_ONCE: usize = 32;
/// Repair can change a record between the search and the correction.
const ATTEMPTS: usize = 3;
/// What `Upkeep::find` reports as the place of a shard that it did not find.
const NOWHERE: OsdId = OsdId(u16::MAX);

/// Numbers of stripes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Located {
    pub corrected: u64,
    /// Their shards may be on an OSD that is down, or on one that the metadata does not accept.
    pub in_doubt: u64,
}

enum Finding {
    /// The record is right, or no OSD has anything better.
    Settled,
    Moved(StripeMeta),
    InDoubt,
}

/// Corrects the records of all stripes whose shards are elsewhere.
pub async fn locate_shards(service: &Service, objects: &Cluster) -> MetaResult<Located> {
    let (mut after, mut sum) = (None, Located::default());
    loop {
        service.confirm().await?;
        let page = service.stripes(after, PAGE)?;
        let Some(last) = page.last() else { return Ok(sum) };
        after = Some(last.id);
        let steps: Vec<_> = page.into_iter().filter(is_on_osds).map(|stripe| locate(service, objects, stripe)).collect();
        let results: Vec<Located> = stream::iter(steps).buffered(STRIPES_AT_ONCE).try_collect().await?;
        for located in results {
            sum.corrected += located.corrected;
            sum.in_doubt += located.in_doubt;
        }
    }
}

fn is_on_osds(stripe: &Arc<StripeMeta>) -> bool {
    !stripe.is_bare() && !stripe.is_external()
}

async fn locate(service: &Service, objects: &Cluster, mut old: Arc<StripeMeta>) -> MetaResult<Located> {
    for _ in 0..ATTEMPTS {
        match search(objects, &old).await {
            Finding::Settled => return Ok(Located::default()),
            Finding::Moved(new) => {
                if service.swap_stripe(old.clone(), Arc::new(new)).await? {
                    return Ok(Located { corrected: 1, in_doubt: 0 });
                }
            }
            Finding::InDoubt => {}
        }
        match service.stripe(old.id)?.filter(is_on_osds) {
            Some(current) if current == old => break,
            Some(current) => old = current,
            None => return Ok(Located::default()),
        }
    }
    Ok(Located { corrected: 0, in_doubt: 1 })
}

async fn search(objects: &Cluster, old: &Arc<StripeMeta>) -> Finding {
    let (examined, needed) = (objects.examine(old, 0).await, u32::from(old.code.k));
    let is_good = |shard: usize| examined.good >> shard & 1 == 1;
    if (0..old.osds.len()).all(is_good) {
        return Finding::Settled;
    }
    let (found, standing) = (objects.find(old.id).await.filter(|found| found.len == old.len), objects.standing());
    let Some(mut new) = found else {
        let has_left = (examined.good | examined.down | examined.corrupt).count_ones() < needed;
        return if has_left && standing.iter().any(|osd| !osd.up) { Finding::InDoubt } else { Finding::Settled };
    };
    if (new.code, new.digest) == (old.code, old.digest) {
        let found = new.osds.clone();
        for (shard, osd) in old.osds.iter().enumerate() {
            // An OSD that is down keeps its place, unless it has another shard of the stripe by now.
            if is_good(shard) || (found[shard] == NOWHERE && !found.contains(osd)) {
                new.osds[shard] = *osd;
                new.missing &= !(1 << shard) | old.missing;
            }
        }
    } else if examined.good.count_ones() >= needed {
        return Finding::Settled;
    }
    place_missing(&mut new.osds, &standing);
    if (&new.osds, new.digest) == (&old.osds, old.digest) { Finding::Settled } else { Finding::Moved(new) }
}

/// A record can only name OSDs of the cluster. Repair rebuilds the shards, which are marked as missing.
fn place_missing(osds: &mut [OsdId], standing: &[Standing]) {
    for shard in 0..osds.len() {
        let best = standing.iter().min_by_key(|candidate| (!candidate.up, osds.contains(&candidate.osd), candidate.leaving));
        if let Some(best) = best.filter(|_| osds[shard] == NOWHERE) {
            osds[shard] = best.osd;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_that_was_not_found_gets_an_osd_in_service() {
        let standing = [0, 1, 2, 3].map(|id| Standing { osd: OsdId(id), up: id != 2, leaving: false });
        let mut osds = [OsdId(1), NOWHERE, OsdId(0), NOWHERE];
        place_missing(&mut osds, &standing);
        assert_eq!(osds, [1, 3, 0, 0].map(OsdId));
    }
}
