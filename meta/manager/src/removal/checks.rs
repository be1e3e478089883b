//! The checks that keep a removal from losing data or blocking writes.

use crate::manager::{Manager, TICK};
use crate::protocol::{Result, refused};
use crate::status::list;
use holdfast_objstore_proto::cluster::{ClusterMap, OsdHealth};
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::{Code, OsdId, StripeId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const KEYS_PAGE: usize = 1024;
/// A live session may never publish a shard, so a removal waits for it only this long.
const PUBLISH_WAIT: Duration = Duration::from_secs(30);
/// A node erases a released OSD within this time. Until then the OSD may list shards that are about to vanish.
const ERASE_WITHIN: Duration = Duration::from_secs(60);

fn refers_to(stripe: &StripeMeta, osds: &[OsdId]) -> bool {
    stripe.osds.iter().any(|osd| osds.contains(osd))
}

impl Manager {
    /// Refuses unless the other OSDs are enough for every bucket's code and have space for the shards of `osds`.
    pub(super) fn check_capacity_without(&self, map: &ClusterMap, osds: &[OsdId]) -> Result<()> {
        let widest = self.fixed_codes(map)?.into_iter().max_by_key(|code| code.n()).unwrap_or(Code::new(1, 0));
        let liveness = self.liveness.lock();
        let (mut left, mut free, mut moving) = (0, 0u64, 0u64);
        for (id, osd) in &map.osds {
            let space = liveness.report(osd.node, *id).map(|report| report.space).unwrap_or_default();
            if osds.contains(id) || osd.is_leaving() {
                moving = moving.saturating_add(space.live);
            } else if osd.health == OsdHealth::Up {
                left += 1;
                free = free.saturating_add(space.free);
            }
        }
        let advice = "add an OSD or a node first. Nothing was changed";
        if left < widest.n() {
            return refused(format!("{left} OSDs would be left to write to, and the code {widest} needs {}; {advice}", widest.n()));
        }
        if free < moving.saturating_add(moving / 16) {
            return refused(format!("{} MiB would have to move, and the other OSDs have {} MiB free; {advice}", moving >> 20, free >> 20));
        }
        Ok(())
    }

    pub(super) async fn check_unreferenced(&self, osds: &[OsdId]) -> Result<()> {
        let (mut after, mut count) = (None, 0);
        while let Some(page) = self.next_stripes(&mut after).await? {
            count += page.iter().filter(|stripe| refers_to(stripe, osds)).count();
        }
        match count {
            0 => Ok(()),
            _ => refused(format!(
                "{count} stripes have a shard on {}; run holdfast disk drain and wait until status calls it drained. Nothing was changed",
                list(osds)
            )),
        }
    }

    /// The OSDs that their nodes may be about to erase.
    pub(crate) fn erasing(&self) -> Vec<OsdId> {
        self.released.lock().iter().filter(|(_, at)| at.elapsed() < ERASE_WITHIN).map(|(id, _)| *id).collect()
    }

    /// Refuses if any stripe has fewer than K shards that other OSDs confirm holding now.
    pub(super) async fn check_readable_without(&self, osds: &[OsdId]) -> Result<()> {
        let erasing: Vec<OsdId> = self.erasing().into_iter().filter(|id| !osds.contains(id)).collect();
        let without = [osds, erasing.as_slice()].concat();

        let (mut after, mut endangered) = (None, 0u64);
        while let Some(mut page) = self.next_stripes(&mut after).await? {
            page.retain(|stripe| refers_to(stripe, osds));
            while !page.is_empty() {
                let short = self.short_of_shards(std::mem::take(&mut page), &without).await;
                self.store.confirm().await?;
                for stripe in short {
                    // The stripe may have been deleted or moved during the check.
                    match self.store.service.stripe(stripe.id)? {
                        Some(now) if now == stripe => endangered += 1,
                        now => page.extend(now.filter(|now| refers_to(now, osds))),
                    }
                }
            }
        }

        match endangered {
            0 => Ok(()),
            _ if !erasing.is_empty() => refused(format!(
                "this would lose data: {endangered} stripes need {} during the replacement of {}. Wait {} s and for repair, \
                 then try again. Nothing was changed",
                list(osds),
                list(&erasing),
                ERASE_WITHIN.as_secs()
            )),
            _ => refused(format!(
                "this would lose data: {endangered} stripes cannot be read without {}. Start the nodes that are down and wait for repair, \
                 or delete the files that holdfast admin unreadable lists. Nothing was changed",
                list(osds)
            )),
        }
    }

    /// Those of `stripes`, which are in id order, that have fewer than K shards outside `without`.
    async fn short_of_shards(&self, mut stripes: Vec<Arc<StripeMeta>>, without: &[OsdId]) -> Vec<Arc<StripeMeta>> {
        let mut expected: BTreeMap<OsdId, BTreeSet<ShardKey>> = BTreeMap::new();
        for stripe in &stripes {
            let bad = stripe.missing | self.deps.repair.suspects_of(stripe.id);
            for (shard, osd) in stripe.osds.iter().enumerate().filter(|(shard, osd)| bad >> shard & 1 == 0 && !without.contains(osd)) {
                expected.entry(*osd).or_default().insert(ShardKey { stripe: stripe.id, shard: shard as u8 });
            }
        }
        let mut held: BTreeMap<StripeId, u8> = BTreeMap::new();
        for (osd, keys) in expected {
            let mut after = keys.first().and_then(|key| ShardKey::before(key.stripe));
            while after.as_ref() < keys.last() {
                // An OSD that does not answer confirms nothing.
                let page = self.deps.objects.holdings(osd, after, KEYS_PAGE).await.unwrap_or_default();
                page.iter().filter(|key| keys.contains(key)).for_each(|key| *held.entry(key.stripe).or_default() += 1);
                let Some(last) = page.last() else { break };
                after = Some(*last);
            }
        }
        stripes.retain(|stripe| held.get(&stripe.id).is_none_or(|count| *count < stripe.code.k));
        stripes
    }

    /// Waits a limited time until `osds` hold no shard that a session may still publish. Returns false if the time has run out.
    pub(super) async fn await_writes_in_flight(&self, osds: &[OsdId]) -> Result<bool> {
        let (service, deadline) = (&self.store.service, Instant::now() + PUBLISH_WAIT);
        for osd in osds {
            let mut after = None;
            while Instant::now() < deadline {
                let page = self.deps.objects.holdings(*osd, after, KEYS_PAGE).await.unwrap_or_default();
                let Some(last) = page.last() else { break };
                let ids: Vec<StripeId> = page.iter().map(|key| key.stripe).collect();
                self.store.confirm().await?;
                let in_flight =
                    ids.iter().zip(service.stripes_live(&ids)?).any(|(id, live)| live && !matches!(service.stripe(*id), Ok(Some(_))));
                if in_flight {
                    tokio::time::sleep(TICK).await;
                } else {
                    after = Some(*last);
                }
            }
        }
        Ok(Instant::now() < deadline)
    }
}
