//! A scrub in the order of stripe ids, with one call per shard. It serves an external store and a request to check the headers.
//!
//! A light one reads each header. It covers the stripes that exist when it begins or resumes, so it ends under continuous writes.

use crate::repair::Shared;
use crate::walk::Scan;
use futures::future::join_all;
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::scrub::Depth;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// Which stripes there were at one moment: of each block of ids the last one. Ids of a block are published about in their order.
#[derive(Default)]
struct There(HashMap<(u32, u32, u64), u64>);

impl There {
    fn block(id: StripeId) -> (u32, u32, u64) {
        (id.incarnation, id.group, id.counter >> 9)
    }

    fn add(&mut self, id: StripeId) {
        let last = self.0.entry(Self::block(id)).or_default();
        *last = id.counter.max(*last);
    }

    fn has(&self, id: StripeId) -> bool {
        self.0.get(&Self::block(id)).is_some_and(|last| id.counter <= *last)
    }
}

impl Shared {
    /// What there is now, from the records alone: far faster than anybody writes.
    async fn there(&self) -> There {
        let (mut there, mut after) = (There::default(), None);
        loop {
            let begun = Instant::now();
            match self.records.stripes(after, self.config.page) {
                Ok(stripes) => {
                    stripes.iter().for_each(|(s, _)| there.add(s.id));
                    after = stripes.last().map(|(s, _)| s.id);
                    if stripes.len() < self.config.page {
                        return there;
                    }
                    self.pace.after(begun.elapsed()).await;
                }
                Err(why) => {
                    self.workers.scrub.fail(&why);
                    tracing::debug!("a scrub waits: {why}");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        }
    }

    pub(super) async fn scrub_by_stripe(&self, depth: Depth, after: Option<(u32, u32, u64)>) {
        let (there, mut scan, mut after) = (self.there().await, Scan::default(), after.map(super::state::id_of));
        loop {
            let mut page = match self.page(&mut scan, after, None).await {
                Ok(page) => page,
                Err(why) => {
                    self.workers.scrub.fail(&why);
                    tracing::debug!("a scrub waits: {why}");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    continue;
                }
            };

            self.workers.scrub.advance(0);
            page.stripes.retain(|stripe| there.has(stripe.id) && !stripe.is_bare());
            for job in page.lacking {
                self.queue.push_in_time(job).await;
            }

            let (mut shards, mut bytes) = (0, 0);
            let looks: Vec<_> = page.stripes.iter().map(|stripe| self.scrub_stripe(stripe, depth)).collect();
            for (stripe, seen) in page.stripes.iter().zip(join_all(looks).await) {
                shards += u64::from((seen.good | seen.corrupt).count_ones());
                bytes += u64::from(seen.good.count_ones()) * if depth == Depth::Deep { u64::from(stripe.shard_bytes()) } else { 0 };
            }
            self.count_scrubbed(page.stripes.len() as u64, shards, bytes);

            after = page.last;
            if after.is_none() {
                return;
            }
            self.scrub.update_running(|running| running.after = after.map(super::state::parts_of));
            tokio::task::yield_now().await;
        }
    }
}
