//! What background work asks of the cluster: looking at stripes and OSDs, and dropping what no record names.

use super::rebuild::flush_shard;
use crate::cluster::Cluster;
use crate::cluster::placement::plan::Known;
use crate::cluster::placement::spread::Spread;
use crate::demand::maintenance;
use crate::remote::Role;
use crate::space::Claim;
use crate::upkeep::{ClientDemand, Examined, Impairment, MoveFilter, Outlook, Placed, Rebuild, Standing, Upkeep, Usage};
use crate::{Error, Result, Site};
use futures::future::join_all;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::cluster::HostId;
use holdfast_objstore_proto::scan::HeldSpan;
use holdfast_objstore_proto::scrub::{ScrubStep, Scrubbed};
use holdfast_objstore_proto::shard::{self, ShardKey};
use holdfast_objstore_proto::stripe::{COPIES_BYTES_MAX, shard_bytes};
use holdfast_objstore_proto::topology::{DeviceClass, Topology};
use holdfast_objstore_proto::{Code, DeviceId, OsdId, StripeId, StripeMeta};
use std::ops::Range;
use std::sync::Arc;

impl Upkeep for Cluster {
    fn examine<'a>(&'a self, stripe: &'a Arc<StripeMeta>, whole: u64) -> BoxFuture<'a, Examined> {
        if let Some(store) = self.external() {
            return Box::pin(crate::cluster::external::examine(&**store, stripe, whole));
        }
        Box::pin(self.examine_shards(stripe, whole, 0))
    }

    fn examine_only<'a>(&'a self, stripe: &'a Arc<StripeMeta>, shards: u64) -> BoxFuture<'a, Examined> {
        if self.external().is_some() { self.examine(stripe, shards) } else { Box::pin(self.examine_shards(stripe, shards, !shards)) }
    }

    fn bad_ranges<'a>(&'a self, stripe: &'a StripeMeta, shard: u8) -> BoxFuture<'a, Vec<Range<u32>>> {
        Box::pin(maintenance(self.find_bad_ranges(stripe, shard)))
    }

    fn rebuild(&self, rebuild: Rebuild) -> BoxFuture<'_, Result<Arc<StripeMeta>>> {
        if rebuild.stripe.is_external() {
            let why = "its object in the store is missing or damaged".into();
            return Box::pin(std::future::ready(Err(Error::Lost { stripe: rebuild.stripe.id, why })));
        }
        Box::pin(maintenance(async move {
            // A stripe without redundancy is durable data at risk, so it does not wait for buffered writes.
            let claim = if self.reserve_for(&rebuild.stripe) == super::rebuild::Reserve::Use { Claim::Accepted } else { Claim::Copy };
            let _space = self.admission.admit_copy(claim, rebuild.stripe.code, rebuild.stripe.len.into()).await?;
            self.rebuild_shards(rebuild).await
        }))
    }

    fn reencode(&self, stripe: Arc<StripeMeta>, code: Code, task: u64) -> BoxFuture<'_, Result<Arc<StripeMeta>>> {
        Box::pin(maintenance(async move {
            let _space = self.admission.admit_copy(Claim::Copy, code, stripe.len.into()).await?;
            // Other shard borders need a copy of the data.
            let _memory = self.reserve_memory(2 * stripe.len).await;
            self.reencode_stripe(stripe, code, task).await
        }))
    }

    fn fitting(&self, code: Code, len: u32) -> Option<Code> {
        let wanted = if len <= COPIES_BYTES_MAX { code.copies() } else { code };
        let slots = self.slots();
        if self.is_networked() {
            return self.fit(&slots, |slot| !slot.hangs(), wanted, len, &Known::default()).ok().map(|(code, _)| code);
        }
        let mut fits = wanted;
        loop {
            let room = shard_bytes(fits, len) as u64 + crate::cluster::placement::plan::RECORD_OVERHEAD;
            let takes =
                |s: &&Arc<crate::cluster::Slot>| s.failure().is_none() && !s.leaving() && !s.hangs() && s.service.space().free >= room;
            match wanted.narrowed(slots.list.iter().filter(takes).count())? {
                same if same == fits => return self.holds_shards(fits, len).then_some(fits),
                narrower => fits = narrower,
            }
        }
    }

    fn crowded(&self, stripe: &StripeMeta) -> u64 {
        Spread::of(self).crowded(stripe)
    }

    fn crowded_each(&self, stripes: &[Arc<StripeMeta>]) -> Vec<u64> {
        let mut spread = Spread::of(self);
        stripes.iter().map(|stripe| spread.crowded(stripe)).collect()
    }

    fn impaired(&self) -> Vec<(OsdId, Impairment)> {
        self.judge_devices();
        self.slots().list.iter().filter_map(|slot| Some((slot.osd, slot.impairment()?))).collect()
    }

    fn takes_shard(&self, stripe: &StripeMeta) -> bool {
        !self.free_for(stripe, &self.slots(), self.reserve_for(stripe)).is_empty()
    }

    fn holdings(&self, osd: OsdId, after: Option<ShardKey>, max: usize) -> BoxFuture<'_, Result<Vec<ShardKey>>> {
        Box::pin(async move {
            let Some(slot) = self.slot(osd).filter(|s| s.failure().is_none()) else { return Ok(Vec::new()) };
            slot.service.list(after, max).await.map_err(|_| Error::Unavailable { up: 0, need: 1 })
        })
    }

    fn depends_on(&self, id: StripeId, osd: OsdId, absent: Vec<OsdId>) -> BoxFuture<'_, bool> {
        Box::pin(self.is_dependent(id, osd, absent))
    }

    fn held_spans(&self, osd: OsdId, from: StripeId, max: usize) -> BoxFuture<'_, Result<Option<Vec<HeldSpan>>>> {
        Box::pin(async move {
            let unavailable = || Error::Unavailable { up: 0, need: 1 };
            self.slot(osd).ok_or_else(unavailable)?.service.spans(from, max).await.map_err(|_| unavailable())
        })
    }

    fn scrub(&self, osd: OsdId, step: ScrubStep) -> BoxFuture<'_, Result<Scrubbed>> {
        Box::pin(async move {
            let unavailable = || Error::Unavailable { up: 0, need: 1 };
            self.slot(osd).ok_or_else(unavailable)?.service.scrub(step).await.map_err(|_| unavailable())
        })
    }

    fn discard(&self, shards: Vec<(OsdId, ShardKey)>) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.discard_shards(shards))
    }

    fn find_record(&self, id: StripeId) -> BoxFuture<'_, Option<StripeMeta>> {
        Box::pin(self.find(id))
    }

    fn standing(&self) -> Vec<Standing> {
        if self.external().is_some() {
            return vec![Standing { osd: OsdId::EXTERNAL, up: true, leaving: false }];
        }
        let slots = self.slots();
        slots.list.iter().map(|s| Standing { osd: s.osd, up: s.failure().is_none(), leaving: s.leaving() }).collect()
    }

    fn usage(&self) -> Vec<Usage> {
        let usage = |s: &Arc<crate::cluster::Slot>| Usage {
            osd: s.osd,
            site: s.site,
            responsive: s.failure().is_none() && !s.hangs(),
            leaving: s.leaving(),
            returns: s.service.remote().unwrap_or_default().returns,
            space: s.service.space(),
        };
        self.slots().list.iter().map(usage).collect()
    }

    fn copy_shard(&self, stripe: Arc<StripeMeta>, shard: usize, to: OsdId, task: u64) -> BoxFuture<'_, Result<Arc<StripeMeta>>> {
        Box::pin(maintenance(self.rebuild_on(Rebuild { stripe, shards: 1 << shard, readable: 1 << shard, task }, Some(to))))
    }

    fn likely_homes(&self, stripe: &StripeMeta, shards: u64) -> Vec<OsdId> {
        let wanted = (0..stripe.osds.len()).filter(|shard| shards >> shard & 1 == 1);
        wanted
            .filter_map(|shard| self.homes_for(stripe, shard, usize::MAX, self.reserve_for(stripe)).first().map(|home| home.osd))
            .collect()
    }

    fn likely_sources(&self, stripe: &StripeMeta, gone: u64) -> Vec<OsdId> {
        let sources = self.preference(stripe, 0).into_iter().filter(|shard| gone >> shard & 1 == 0);
        sources.filter_map(|shard| stripe.osds.get(usize::from(shard)).copied()).take(stripe.code.k.into()).collect()
    }

    fn likely_homes_in(&self, stripe: &StripeMeta, code: Code) -> Vec<OsdId> {
        let plan = self.plan(stripe.id, code, stripe.len, &Known { class: self.stripe_class(stripe), ..Known::default() });
        plan.map_or(Vec::new(), |plan| plan.homes.iter().map(|home| home.osd).collect())
    }

    fn demand(&self) -> Vec<ClientDemand> {
        if self.external().is_some() {
            let site = Site { host: HostId::default(), device: DeviceId::default() };
            return vec![ClientDemand { osd: OsdId::EXTERNAL, site, units: self.activity() }];
        }
        let units = |slot: &crate::cluster::Slot| slot.service.remote().map_or_else(|| slot.demand.units(), |remote| remote.activity);
        self.slots().list.iter().map(|slot| ClientDemand { osd: slot.osd, site: slot.site, units: units(slot) }).collect()
    }

    fn topology(&self) -> Arc<Topology> {
        self.current_topology()
    }

    fn osd_class(&self, osd: OsdId) -> Option<DeviceClass> {
        self.slot(osd)?.class()
    }

    fn harmless_moves(&self, stripe: &StripeMeta) -> Option<MoveFilter> {
        Some(self.policy_of(stripe)?.harmless_moves(stripe, self.slots()))
    }

    fn placed(&self, stripe: &StripeMeta, intact: u64) -> Option<Placed> {
        self.judge_placement(stripe, intact)
    }

    fn outlook(&self, code: Code, class: Option<DeviceClass>, counts: &dyn Fn(OsdId) -> bool) -> Outlook {
        self.outlook_on(code, class, counts)
    }

    fn activity(&self) -> u64 {
        let m = &self.metrics;
        let own = m.writes.get() + m.write_rounds.get() + m.reads.get() + m.flushes.get();
        self.slots().list.iter().filter_map(|s| s.service.remote()).fold(own, |sum, remote| sum.wrapping_add(remote.activity))
    }
}

impl Cluster {
    async fn examine_shards(&self, stripe: &Arc<StripeMeta>, whole: u64, trusted: u64) -> Examined {
        let is_up = |shard: &usize| self.slot(stripe.osds[*shard]).is_some_and(|slot| slot.failure().is_none());
        let good = trusted & (0..stripe.osds.len()).filter(is_up).fold(0, |bits, shard| bits | 1u64 << shard);
        let looks = (0..stripe.code.n() as u8).filter(|shard| good >> shard & 1 == 0).map(|shard| async move {
            let slot = stripe.osds.get(shard as usize).and_then(|osd| self.slot(*osd));
            let Some(slot) = slot.filter(|s| s.failure().is_none()) else { return (shard, None) };
            let key = ShardKey { stripe: stripe.id, shard };
            let answer = if whole >> shard & 1 == 1 { slot.service.verify(key).await } else { slot.service.look(key).await };
            // One that the record calls missing came late, and perhaps after the last flush: it counts once it is stable.
            let answer = match answer {
                Ok(head) if stripe.missing >> shard & 1 == 1 => flush_shard(&slot, &head).await.map(|()| head),
                answer => answer,
            };
            (shard, Some(answer))
        });
        let mut seen = Examined { good, ..Examined::default() };
        for (shard, answer) in join_all(looks).await {
            let bit = 1 << shard;
            match answer {
                Some(Ok(head)) if head.digest == stripe.digest => seen.good |= bit,
                Some(Ok(_) | Err(shard::Error::NotFound { .. })) => seen.absent |= bit,
                Some(Err(shard::Error::Corrupt { .. })) => seen.corrupt |= bit,
                None | Some(Err(_)) => seen.down |= bit,
            }
        }
        seen
    }

    pub(crate) async fn discard_shards(&self, shards: Vec<(OsdId, ShardKey)>) -> Result<()> {
        if self.role == Some(Role::Client) {
            self.repair.superseded(shards);
            return Ok(());
        }
        let mut of: Vec<(OsdId, Vec<ShardKey>)> = Vec::new();
        for (osd, key) in shards {
            match of.iter_mut().find(|(o, _)| *o == osd) {
                Some((_, keys)) => keys.push(key),
                None => of.push((osd, vec![key])),
            }
        }
        let (mut full, mut refused) = (false, 0);
        let asked = of.len();
        for (osd, keys) in of {
            let Some(slot) = self.slot(osd).filter(|s| s.failure().is_none() && !s.hangs()) else { continue };
            let dropped = match slot.service.drop_shards(keys).await {
                Ok(()) => slot.service.flush().await,
                Err(e) => Err(e),
            };
            match dropped {
                Ok(()) | Err(shard::Error::Down { .. }) => {}
                Err(e) => {
                    full |= matches!(e, shard::Error::Full { .. });
                    refused += 1;
                }
            }
        }
        match refused {
            0 => Ok(()),
            _ if full => Err(Error::Full),
            _ => Err(Error::Unavailable { up: asked - refused, need: asked }),
        }
    }
}
