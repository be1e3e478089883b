//! Finds stripes that are written but not committed, and that would be lost with an OSD.
//!
//! No record names such a stripe, so repair does not restore its shards. Its commit can follow its flush without another look at the OSDs.
//! A stripe that is written after this check has K+1 shards on working OSDs, and survives the loss of one.

use holdfast_meta_core::read::StripeUse;
use holdfast_meta_server::Service;
use holdfast_objstore_client::Upkeep;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::meta::MetaResult;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const KEYS_PAGE: usize = 1024;
/// The other shards of a stripe may still be on their way.
const ARRIVAL_WAIT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(200);

/// The reason why `osd` must not be erased, if there is one. Call it before the check of the records, which covers later commits.
pub async fn uncommitted_refusal(service: &Service, objects: &dyn Upkeep, osd: OsdId, absent: &[OsdId]) -> MetaResult<Option<String>> {
    let mut after = None;
    loop {
        let Ok(page) = objects.holdings(osd, after, KEYS_PAGE).await else {
            // A failed OSD must stay replaceable.
            let is_up = objects.standing().iter().any(|standing| standing.osd == osd && standing.up);
            return Ok(is_up.then(|| format!("{osd} did not list its shards; try again; nothing was changed")));
        };
        let Some(last) = page.last() else { return Ok(None) };

        after = Some(*last);

        for id in page.iter().map(|key| key.stripe) {
            let deadline = Instant::now() + ARRIVAL_WAIT;
            while service.stripe_uses(&[id])? == [StripeUse::Publishable] && objects.depends_on(id, osd, absent.to_vec()).await {
                if Instant::now() >= deadline {
                    return Ok(Some(format!(
                        "{osd} is needed: a write that is not committed yet has too few shards elsewhere; let its writer sync or its \
                         upload end, and wait for repair (holdfast status); nothing was changed"
                    )));
                }
                sleep(POLL).await;
            }
        }

        tokio::task::yield_now().await;
    }
}
