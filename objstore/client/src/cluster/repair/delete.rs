//! Deleting stripes that no map refers to.
//!
//! What always holds: reads that had begun before are over, or are a lease late; when it is answered, the deletion is durable on every OSD in service that a stripe's record names
//! and that answers as the others do. One that hangs has it in hand; OSDs out of service are skipped. Both are counted, and are told again with
//! later deletions; after a restart reconciling deletes there, as it does for shards of abandoned rounds on other OSDs. One in service that refuses (a full device has no room for the record either)
//! fails the call: it must be repeated.

use crate::cluster::Cluster;
use crate::cluster::slot::Slot;
use crate::cluster::write::flush::flush_together;
use crate::{Error, Result};
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::{BoxFuture, failpoint};
use holdfast_objstore_proto::shard;
use holdfast_objstore_proto::{OsdId, StripeId, StripeMeta};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long nobody may answer before the rest goes on without those that are asked still: room must come back while a device hangs.
const HUNG: Duration = Duration::from_secs(2);

/// Stripes whose deletions are remembered for OSDs that missed them, at most for each.
const MISSED_MAX: usize = 64 << 10;

/// Deletions that did not get to an OSD, which may come back with the shards.
#[derive(Default)]
pub(crate) struct Missed(Mutex<BTreeMap<OsdId, BTreeSet<StripeId>>>);

impl Missed {
    fn add(&self, osd: OsdId, ids: impl Iterator<Item = StripeId>) {
        let mut all = self.0.lock();
        let of = all.entry(osd).or_default();
        for id in ids {
            if of.len() < MISSED_MAX {
                of.insert(id);
            }
        }
    }
}

/// What OSDs answered.
type Answers = SmallVec<(Arc<Slot>, shard::Result<()>), 6>;

impl Cluster {
    pub(crate) async fn delete_stripes(&self, stripes: Vec<Arc<StripeMeta>>) -> Result<()> {
        self.readers.quiesce().await;
        let mut of: Vec<(Arc<Slot>, Vec<StripeId>)> = Vec::new();
        for stripe in &stripes {
            self.cache.forget(stripe.id);
            for osd in &stripe.osds {
                let Some(slot) = self.slot(*osd).filter(|s| s.service.failure().is_none()) else {
                    failpoint::reached("client.delete_skipped");
                    self.metrics.deletes_skipped.inc();
                    continue;
                };
                match of.iter_mut().find(|(s, _)| s.osd == *osd) {
                    Some((_, ids)) => ids.push(stripe.id),
                    None => of.push((slot, vec![stripe.id])),
                }
            }
        }
        let again = self.missed_by(&mut of);
        let one = |(slot, ids): (Arc<Slot>, Vec<StripeId>)| -> (_, BoxFuture<'static, Answers>) {
            let asked = slot.clone();
            (
                SmallVec::from([asked]),
                Box::pin(async move {
                    let deleted = slot.service.delete(ids).await;
                    SmallVec::from([(slot, deleted)])
                }),
            )
        };
        let (deleted, hung) = self.but_for_hung(of.into_iter().map(one).collect()).await;
        // Every delete was answered before the first flush begins: one flush of a domain serves all its OSDs.
        let mut domains: Vec<SmallVec<Arc<Slot>, 6>> = Vec::new();
        for (slot, _) in deleted.iter().filter(|(_, answer)| answer.is_ok()) {
            match domains.iter_mut().find(|d| d[0].domain == slot.domain) {
                Some(domain) => domain.push(slot.clone()),
                None => domains.push(SmallVec::from([slot.clone()])),
            }
        }
        let flush =
            |slots: SmallVec<Arc<Slot>, 6>| -> (_, BoxFuture<'static, Answers>) { (slots.clone(), Box::pin(flush_together(slots))) };
        let (flushed, hung_then) = self.but_for_hung(domains.into_iter().map(flush).collect()).await;
        let has = |osd: OsdId| flushed.iter().any(|(slot, answer)| slot.osd == osd && answer.is_ok());
        again.into_iter().filter(|(osd, _)| !has(*osd)).for_each(|(osd, ids)| self.missed.add(osd, ids.into_iter()));
        for stripe in &stripes {
            stripe.osds.iter().filter(|osd| !has(**osd)).for_each(|osd| self.missed.add(*osd, std::iter::once(stripe.id)));
        }
        let (mut skipped, mut refused, mut full) = (hung + hung_then, 0, false);
        for error in deleted.iter().chain(&flushed).filter_map(|(_, r)| r.as_ref().err()) {
            match error {
                // It has left service, and is as one that was out of it before.
                shard::Error::Down { .. } => skipped += 1,
                other => {
                    failpoint::reached("client.delete_refused");
                    refused += 1;
                    full |= matches!(other, shard::Error::Full { .. });
                    tracing::warn!("a delete was refused: {other}");
                }
            }
        }
        self.metrics.deletes_skipped.inc_by(skipped);
        match refused {
            0 => {
                self.metrics.deletes.inc_by(stripes.len() as u64);
                self.admission.note_deletion();
                Ok(())
            }
            _ if full => Err(Error::Full),
            _ => Err(Error::Unavailable { up: deleted.len() - refused, need: deleted.len() }),
        }
    }

    /// Adds what OSDs in service have missed; answers what that was.
    fn missed_by(&self, of: &mut Vec<(Arc<Slot>, Vec<StripeId>)>) -> BTreeMap<OsdId, BTreeSet<StripeId>> {
        let mut missed = self.missed.0.lock();
        if missed.is_empty() {
            return BTreeMap::new();
        }
        let serves = |osd: &OsdId| self.slot(*osd).filter(|s| s.service.failure().is_none() && !s.hangs());
        let again: BTreeMap<_, _> = missed.extract_if(.., |osd, _| serves(osd).is_some()).collect();
        for (osd, ids) in &again {
            match of.iter_mut().find(|(s, _)| s.osd == *osd) {
                Some((_, all)) => all.extend(ids),
                None => of.extend(serves(osd).map(|slot| (slot, ids.iter().copied().collect()))),
            }
        }
        again
    }

    /// What was answered; how many OSDs hang while others answer: their calls go on by themselves.
    async fn but_for_hung(&self, calls: Vec<(SmallVec<Arc<Slot>, 6>, BoxFuture<'static, Answers>)>) -> (Answers, u64) {
        let mut answers = Answers::new();
        let mut asked: SmallVec<Arc<Slot>, 6> = calls.iter().flat_map(|(slots, _)| slots.iter().cloned()).collect();
        let mut open: FuturesUnordered<_> = calls.into_iter().map(|(_, call)| call).collect();
        loop {
            tokio::select! {
                biased;
                answer = open.next() => match answer {
                    Some(answer) => {
                        asked.retain(|slot| !answer.iter().any(|(a, _)| Arc::ptr_eq(a, slot)));
                        answers.extend(answer);
                    }
                    None => return (answers, 0),
                },
                () = tokio::time::sleep(HUNG), if !answers.is_empty() => break,
            }
        }
        failpoint::reached("client.delete_hung");
        // As long as the OSD is in service: then they fail.
        tokio::spawn(async move { while open.next().await.is_some() {} });
        (answers, asked.len() as u64)
    }
}
