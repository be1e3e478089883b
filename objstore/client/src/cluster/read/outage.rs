//! Reading remote OSDs through an outage.
//!
//! `Lost` and `Gone` need evidence from OSDs that replied. While unreachable OSDs could make a stripe readable, the read waits.
//! It does not wait for OSDs that were removed. The caller's record is then out of date, and the error makes it fetch a new one.
//! Nor does it wait for OSDs that [stay lost](crate::remote::losses).

use crate::cluster::Cluster;
use crate::{Error, Result, Upkeep};
use bytes::Bytes;
use holdfast_objstore_proto::StripeMeta;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const RETRY_AFTER: Duration = Duration::from_millis(50);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(1);
/// Retries of a stripe whose OSDs all replied afterwards. Its headers may be intact although its blocks are not.
const RETRIES_MAX: u32 = 4;

impl Cluster {
    /// Whether an OSD that should take shards cannot at the moment.
    pub(crate) fn has_outage(&self) -> bool {
        self.slots().list.iter().any(|s| !s.leaving() && (s.failure().is_some() || s.hangs() || s.owed() >= self.config.owed_max))
    }

    pub(crate) async fn read_remote(&self, stripe: &Arc<StripeMeta>, range: Range<u32>) -> Result<Vec<Bytes>> {
        match self.read_range(stripe, range.clone()).await {
            Err(error) if !stripe.is_bare() => Box::pin(self.wait_and_read(stripe, range, error)).await,
            result => result,
        }
    }

    async fn wait_and_read(&self, stripe: &Arc<StripeMeta>, range: Range<u32>, mut error: Error) -> Result<Vec<Bytes>> {
        let (deadline, need) = (Instant::now() + self.config.unavailable_wait, stripe.code.k as u32);
        let (mut pause, mut retries) = (RETRY_AFTER, 0);

        loop {
            let seen = self.examine(stripe, 0).await;
            let held = seen.good | seen.corrupt;
            if held == 0 && seen.absent & !stripe.missing != 0 {
                return Err(Error::Gone { stripe: stripe.id });
            }
            if (held | seen.down).count_ones() < need {
                return Err(error);
            }

            if seen.down == 0 {
                retries += 1;
                if retries > RETRIES_MAX {
                    return Err(error);
                }
            } else if self.has_waited(deadline) {
                return Err(Error::Unavailable { up: seen.good.count_ones() as usize, need: need as usize });
            } else {
                if let Some(bytes) = self.read_moved(stripe, range.clone()).await {
                    return Ok(bytes);
                }
                // The short pauses before this check let a late cluster map arrive.
                let may_return = seen.down & !self.slots().on_removed_osds(stripe) & !self.losses.given_up(stripe);
                if pause == RETRY_AFTER_MAX && (held | may_return).count_ones() < need {
                    return Err(error);
                }
                sleep(pause).await;
                pause = (pause * 2).min(RETRY_AFTER_MAX);
            }

            match self.read_osds(stripe, range.clone()).await {
                Err(again) => error = again,
                read => return read,
            }
        }
    }

    /// The caller's record may predate a repair. A stripe's data is the same wherever its shards are now.
    async fn read_moved(&self, stripe: &StripeMeta, range: Range<u32>) -> Option<Vec<Bytes>> {
        let same_data = |found: &StripeMeta| found.len == stripe.len && (found.code != stripe.code || found.digest == stripe.digest);
        let found = self.find_among(stripe.id, stripe.code.n(), &[]).await.filter(same_data)?;
        self.read_osds(&Arc::new(found), range).await.ok()
    }
}
