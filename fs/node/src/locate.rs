//! Finds the shards that have moved since restored metadata was backed up.
//!
//! A pass runs at startup, when an OSD that it lacked returns, and before a confirmation. Files are then readable and have their
//! redundancy again. Repair makes the same search for single stripes.

use crate::Background;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta_client::MetaResult;
use holdfast_meta_server::Service;
use holdfast_objstore_client::{Cluster, Upkeep};
use holdfast_objstore_proto::StripeMeta;
use holdfast_objstore_repair::Repair;
use holdfast_objstore_repair::locate::{Finding, search};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const PAGE: usize = 1024;
const STRIPES_AT_ONCE: usize = 32;
/// Repair can change a record between the search and the correction.
const ATTEMPTS: usize = 3;
/// How long a confirmation waits for repair to examine the corrected stripes.
const REPAIR_WAIT: Duration = Duration::from_secs(5);
const OSD_POLL: Duration = Duration::from_millis(250);

/// Numbers of stripes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Located {
    pub corrected: u64,
    /// Their shards may be on an OSD that is down, or on one that the metadata does not accept.
    pub in_doubt: u64,
    /// They were not found although every known OSD is in service.
    pub missing: u64,
    /// They cannot be read because their recorded OSDs are down. Nothing shows whether they have moved.
    pub unreachable: u64,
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
            sum.missing += located.missing;
            sum.unreachable += located.unreachable;
        }
    }
}

/// Searches at once, and again after an OSD has returned, until every stripe is found. The restored node starts before the others.
/// Repair's scan compares only keys, so it misses a stripe that was encoded again on the same OSDs.
pub(crate) async fn as_osds_return(service: &Service, objects: &Cluster, repair: &Repair) {
    let up = || BTreeSet::from_iter(objects.standing().iter().filter(|osd| osd.up).map(|osd| osd.osd));
    loop {
        let mut searched = up();
        let located = match locate_shards(service, objects).await {
            Ok(located) => located,
            Err(error) => return tracing::warn!(%error, "the search for moved shards failed; `holdfast meta confirm` repeats it"),
        };
        if located.corrected > 0 {
            tracing::info!(stripes = located.corrected, "found shards that had moved since the metadata was saved");
        }
        // Even without a correction, stripes of expired holds may have gone.
        repair.look_at_all();
        if located.in_doubt + located.missing + located.unreachable == 0 {
            return;
        }
        searched = &searched & &up();
        while up().is_subset(&searched) {
            tokio::time::sleep(OSD_POLL).await;
        }
    }
}

impl Background {
    /// The search that precedes a confirmation. Repair then examines again what it has counted as lost under an old record.
    pub async fn locate_before_confirming(&self) -> MetaResult<Located> {
        let located = locate_shards(&self.service, &self.packs.objects).await;
        let drained = async || {
            while self.repair.progress().queued > 0 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let retried = async {
            // Jobs that began with an old record end first.
            drained().await;
            self.repair.look_at_all();
            drained().await;
        };
        if tokio::time::timeout(REPAIR_WAIT, retried).await.is_err() {
            self.repair.look_at_all();
        }
        located
    }
}

fn is_on_osds(stripe: &Arc<StripeMeta>) -> bool {
    !stripe.is_bare() && !stripe.is_external()
}

async fn locate(service: &Service, objects: &Cluster, mut old: Arc<StripeMeta>) -> MetaResult<Located> {
    let mut unresolved = Located::default();
    for _ in 0..ATTEMPTS {
        unresolved = Located { in_doubt: 1, ..Located::default() };

        let examined = objects.examine(&old, 0).await;
        let is_reachable = (examined.good | examined.corrupt).count_ones() >= u32::from(old.code.k);
        match search(objects, &old, examined).await {
            Finding::Settled => return Ok(Located { unreachable: u64::from(!is_reachable), ..Located::default() }),
            Finding::Moved(new) => {
                if service.swap_stripe(old.clone(), Arc::new(new)).await? {
                    return Ok(Located { corrected: 1, ..Located::default() });
                }
            }
            Finding::Missing if !service.account_for_missing(old.id).await? => return Ok(Located::default()),
            Finding::Missing if objects.standing().iter().all(|osd| osd.up) => unresolved = Located { missing: 1, ..Located::default() },
            Finding::Missing => {}
        }

        match service.stripe(old.id)?.filter(is_on_osds) {
            Some(current) if current == old => break,
            Some(current) => old = current,
            None => return Ok(Located::default()),
        }
    }
    Ok(unresolved)
}
