//! Compares the newest point of a replica with the source's, item by item.
//!
//! A position means the same in every point. A long verification therefore lets rounds run between its turns, and continues in the newer point.

use super::data::{self, Ranges, WHOLE_CHUNK};
use super::turn::{TURN, Turn};
use super::wire::{Digest, Reply, Request, ask, digest, malformed};
use super::{Site, stopped};
use holdfast_meta_core::replication::{self, Replica, SurveyItem};
use holdfast_meta_core::snapshot::Snapshot;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, MetaError, MetaResult};
use holdfast_objstore_proto::replication::{Position, ReplicationChange, Verification};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The data that one page of a deep verification reads.
const DEEP_BYTES: u64 = 16 << 20;
const EXAMPLES_MAX: usize = 10;

pub(super) fn is_due(site: &Site, replica: &Replica) -> bool {
    let (config, age) = (&replica.config, site.ctx.wall_time().saturating_sub(replica.deeply_verified.unwrap_or(replica.created)));
    let is_scheduled = !config.is_paused && config.verify_every_ns > 0 && age >= config.verify_every_ns;
    replica.last.is_some() && (replica.verifying.is_some() || is_scheduled)
}

/// The next items of a point, with their bytes of data. A deep digest covers the data, and is an error if that is unreadable.
pub(super) async fn digests(
    site: &Site,
    point: &Snapshot,
    after: Option<&Position>,
    is_deep: bool,
) -> MetaResult<Vec<(Position, MetaResult<Digest>, u64)>> {
    let items = site.ctx.view(|kv| replication::survey(kv, point, after, if is_deep { DEEP_BYTES } else { u64::MAX }))?;
    let read = |item: &SurveyItem| Ranges {
        ino: item.data.unwrap_or_default().0,
        chunk: item.position.chunk.unwrap_or(0),
        ranges: Vec::from_iter((is_deep && item.data.is_some()).then_some(WHOLE_CHUNK)),
    };
    let reads = Vec::from_iter(items.iter().map(read));
    let results = data::read(site, &reads).await?;
    Ok(items
        .into_iter()
        .zip(results)
        .map(|(item, data)| (item.position, data.map(|data| digest(&item.description, &data)), item.data.unwrap_or_default().1))
        .collect())
}

impl Turn {
    pub async fn verify(&self) -> MetaResult<()> {
        let replica = self.site.replica(self.bucket)?;
        let Some(mut progress) = replica.verifying else {
            return self.change(ReplicationChange::RequestVerification { is_deep: true }).await;
        };

        let (shown, source) = (self.shown()?, self.source().await?);
        let deadline = Instant::now() + TURN.min(Duration::from_nanos(replica.config.every_ns.unsigned_abs()));
        let slot = self.site.slot(self.bucket);
        if progress.items == 0 {
            *slot.compared_bytes.lock() = 0;
        }

        while progress.ended.is_none() && Instant::now() < deadline {
            let request = Request::Survey { point: shown.id, after: progress.after.clone(), is_deep: progress.is_deep };
            let own = digests(&self.site, &shown.snapshot, progress.after.as_ref(), progress.is_deep);
            let (theirs, own) = match futures::future::try_join(ask(&*source, &request), own).await {
                Err(MetaError::Stale) => return stopped("the source no longer has the replica's snapshot, so it cannot be verified"),
                both => both?,
            };

            let Reply::Survey(theirs) = theirs.reply else { return malformed() };
            if !progress.after.iter().chain(theirs.iter().map(|(position, _)| position)).is_sorted_by(|a, b| a < b) {
                return malformed();
            }

            progress.ended = (theirs.is_empty() && own.is_empty()).then(|| self.site.ctx.wall_time());
            let bytes = compare(&mut progress, theirs, own);
            *slot.compared_bytes.lock() += bytes;
            tokio::task::yield_now().await;
        }

        self.change(ReplicationChange::Verified(progress)).await
    }
}

/// Compares up to the end of the page that ends first. An empty page has reached the end of its point.
/// Returns the bytes of the replica's data that this covers.
fn compare(progress: &mut Verification, theirs: Vec<(Position, Digest)>, own: Vec<(Position, MetaResult<Digest>, u64)>) -> u64 {
    progress.after = theirs.last().map(|last| &last.0).into_iter().chain(own.last().map(|last| &last.0)).min().cloned();
    let mut items = BTreeMap::from_iter(theirs.into_iter().map(|(position, digest)| (position, (Some(digest), None))));
    let bytes = own.iter().filter(|(position, ..)| Some(position) <= progress.after.as_ref()).map(|(.., bytes)| bytes).sum();
    for (position, digest, _) in own {
        items.entry(position).or_default().1 = Some(digest);
    }
    for (position, digests) in items.into_iter().take_while(|(position, _)| Some(position) <= progress.after.as_ref()) {
        progress.items += 1;
        let what = match digests {
            (Some(theirs), Some(Ok(own))) if theirs == own => continue,
            (_, None) => "is missing here",
            (None, _) => "exists only here",
            (_, Some(Err(_))) => "is unreadable here",
            (Some(_), Some(Ok(_))) => "differs",
        };
        progress.differences += 1;
        if progress.examples.len() < EXAMPLES_MAX {
            let part = position.chunk.map_or(String::new(), |chunk| format!(": the data from byte {}", u64::from(chunk) * CHUNK_BYTES));
            progress.examples.push(format!("/{:.1000}{part} {what}", position.text()));
        }
    }
    bytes
}
