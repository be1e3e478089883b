//! Making lost shards of a stripe anew.
//!
//! What always holds: a shard is only made from shards of the record's writing whose checksums agreed; it counts as made when it is stable
//! on its home and was read back from there. It goes to its own home where that takes new shards and no other device has fewer of the
//! stripe's, else to an OSD that no shard of the stripe is on, so that homes stay distinct.

use super::build::Reserved;
use crate::cluster::Cluster;
use crate::cluster::placement::plan::{RECORD_OVERHEAD, candidate};
use crate::cluster::read::Faults;
use crate::cluster::read::decode::Have;
use crate::cluster::slot::{Slot, Slots};
use crate::remote::Role;
use crate::upkeep::{Rebuild, repair_reserve};
use crate::{Error, Result, ShardFault};
use bytes::Bytes;
use futures::future::OptionFuture;
use holdfast_objstore_base::checksum::block_crcs;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_ec::layout::Piece;
use holdfast_objstore_ec::placement::{self, Candidate, Site};
use holdfast_objstore_proto::shard::{self, FlushToken, Hint, OsdSpace, ShardHead, ShardKey, ShardPut, ShardRead, TASK_SESSION};
use holdfast_objstore_proto::{OsdId, SessionEpoch, SessionId, StripeMeta};
use smallvec::SmallVec;
use std::sync::Arc;

/// Homes tried for one shard.
const HOMES_MAX: usize = 3;
/// Data bytes of the stripes that one process rebuilds or re-encodes at once, however small its budget.
pub(crate) const MEMORY_BYTES: u64 = 32 << 20;

/// Whether a shard may go into the [`repair_reserve`] of an OSD that did not have it before.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reserve {
    Keep,
    Use,
}

/// New shards with their headers, and the memory that they take.
pub(crate) struct Made {
    pub shards: Vec<ShardRead>,
    _memory: Option<Reserved>,
}

impl Cluster {
    pub(crate) async fn rebuild_shards(&self, r: Rebuild) -> Result<Arc<StripeMeta>> {
        self.rebuild_on(r, None).await
    }

    /// With `only`, no other OSD may take a shard.
    pub(crate) async fn rebuild_on(&self, r: Rebuild, only: Option<OsdId>) -> Result<Arc<StripeMeta>> {
        let stripe = &r.stripe;
        let homes_for = |record: &StripeMeta, shard: usize| {
            // Repair prefers a crowded host to a missing shard. A move can wait, and a writer (task 0) can narrow the code.
            let has_choice = r.task == 0 || r.readable >> shard & 1 == 1;
            let reserve = if r.task == 0 { Reserve::Use } else { self.reserve_for(record) };
            let mut homes =
                self.homes_for(record, shard, if has_choice { self.slots().host_max(record.code) } else { usize::MAX }, reserve);
            homes.retain(|home| only.is_none_or(|only| home.osd == only));
            // A writer has just given up waiting for an overdue OSD.
            homes.retain(|home| r.task != 0 || !home.is_overdue());
            homes
        };
        let mut wanted: SmallVec<usize, 4> = (0..stripe.code.n()).filter(|i| r.shards >> i & 1 == 1).collect();
        assert!(!wanted.is_empty(), "a rebuild names shards");
        let mut record = (**stripe).clone();
        let mut homeless = wanted.clone();
        homeless.retain(|shard| homes_for(&record, *shard).is_empty());
        if homeless.len() == wanted.len() {
            return Err(Error::Unavailable {
                up: self.slots().list.iter().filter(|s| s.failure().is_none()).count(),
                need: stripe.code.n(),
            });
        }
        let mut made = 0;
        if let (Some(Role::Leader(_)), 1..) = (self.role, r.task) {
            let (mut planned, mut homes) = (record.clone(), Vec::new());
            for &shard in &wanted {
                // An OSD that another shard is to leave is not free until that move has succeeded.
                let is_free = |home: &Arc<Slot>| home.osd == stripe.osds[shard] || !stripe.osds.contains(&home.osd);
                if let Some(home) = homes_for(&planned, shard).into_iter().next().filter(is_free) {
                    planned.osds[shard] = home.osd;
                    planned.missing &= !(1 << shard);
                    homes.push((shard, home));
                }
            }
            for (shard, home) in self.delegate(&r, &homes).await {
                self.note_rebuilt(&mut record, shard, home);
                wanted.retain(|other| *other != shard);
                made += 1;
            }
            if made > 0 && wanted.iter().all(|shard| homes_for(&record, *shard).is_empty()) {
                return Ok(Arc::new(record));
            }
        }
        let mut faults = Faults::new();
        let Made { shards, _memory } = match self.make_shards(&r, &wanted, &mut faults).await {
            Err(_) if made > 0 => return Ok(Arc::new(record)),
            shards => shards?,
        };
        for (shard, read) in wanted.into_iter().zip(shards) {
            let mut put = put_of(read, false);
            for home in homes_for(&record, shard).into_iter().take(HOMES_MAX) {
                // It had room for it before, if perhaps in another order: what is kept back there makes up for that.
                put.background = home.osd == stripe.osds[shard];
                match self.place_shard(&home, &put).await {
                    Ok(()) => {
                        self.note_rebuilt(&mut record, shard, home.osd);
                        made += 1;
                        break;
                    }
                    Err(shard::Error::Fenced { .. }) => return Err(Error::Fenced { stripe: stripe.id }),
                    // Its failure was told, and what is full is in `status`: no line for each stripe.
                    Err(e @ (shard::Error::Down { .. } | shard::Error::Full { .. })) => {
                        tracing::debug!(stripe = %stripe.id, shard, osd = %home.osd, "a rebuilt shard could not be placed: {e}")
                    }
                    Err(e) => {
                        tracing::warn!(stripe = %stripe.id, shard, osd = %home.osd, "a rebuilt shard could not be placed: {e}")
                    }
                }
            }
        }
        match made {
            0 => Err(Error::Unavailable { up: 0, need: 1 }),
            _ => {
                // Others that turned out to be damaged are next.
                for (shard, why) in faults.into_iter().filter(|(shard, _)| r.shards >> shard & 1 == 0) {
                    self.repair.report(stripe.clone(), shard, why);
                }
                Ok(Arc::new(record))
            }
        }
    }

    fn note_rebuilt(&self, record: &mut StripeMeta, shard: usize, home: OsdId) {
        self.metrics.rebuilt_shards.inc();
        self.metrics.rebuilt_bytes.inc_by(record.shard_bytes().into());
        record.osds[shard] = home;
        record.missing &= !(1 << shard);
    }

    /// The wanted shards, in their order.
    pub(crate) async fn make_shards(&self, r: &Rebuild, wanted: &[usize], faults: &mut Faults) -> Result<Made> {
        let (stripe, made_bytes) = (&r.stripe, r.stripe.shard_bytes() * wanted.len() as u32);
        // A writer does not wait behind repair.
        let reserve = |bytes: u32| OptionFuture::from((r.task != 0).then(|| self.reserve_memory(bytes)));
        let mut copied = None;
        if wanted.iter().all(|shard| r.readable >> shard & 1 == 1) {
            let memory = reserve(made_bytes).await;
            copied = self.read_in_place(r, wanted).await.into_iter().collect::<Option<Vec<Bytes>>>().map(|bytes| (bytes, memory));
        }
        let unread = if copied.is_some() { !r.readable } else { r.shards };
        let (bytes, memory) = match copied {
            Some(copied) => copied,
            None => {
                let mut memory = reserve(stripe.len).await;
                let bytes = self.shards_of(r, wanted, faults).await?;
                memory.iter_mut().for_each(|memory| memory.shrink(made_bytes.into()));
                (bytes, memory)
            }
        };
        let author = self.author(stripe, r.task, unread).await?;
        let shards = wanted.iter().zip(bytes).map(|(shard, data)| ShardRead { head: head_of(stripe, *shard, author), data }).collect();
        Ok(Made { shards, _memory: memory })
    }

    /// `None` for each wanted shard that has no readable copy.
    async fn read_in_place(&self, r: &Rebuild, wanted: &[usize]) -> Vec<Option<Bytes>> {
        let mut bytes: Vec<Option<Bytes>> = vec![None; wanted.len()];
        for (at, shard) in wanted.iter().enumerate().filter(|(_, s)| r.readable >> **s & 1 == 1) {
            bytes[at] = self.get(&r.stripe, *shard as u8, 0, r.stripe.shard_bytes()).await.ok();
        }
        bytes
    }

    /// All bytes of each wanted shard: as they stand where they can be read, else decoded.
    async fn shards_of(&self, r: &Rebuild, wanted: &[usize], faults: &mut Faults) -> Result<Vec<Bytes>> {
        let (stripe, len) = (&r.stripe, r.stripe.shard_bytes());
        let mut bytes = self.read_in_place(r, wanted).await;
        let absent: SmallVec<usize, 4> = (0..wanted.len()).filter(|at| bytes[*at].is_none()).collect();
        if !absent.is_empty() {
            let have: SmallVec<Have, 4> = wanted
                .iter()
                .zip(&bytes)
                .filter_map(|(shard, b)| Some(Have { piece: Piece { shard: *shard, offset: 0, len }, bytes: b.clone()? }))
                .collect();
            let shards: SmallVec<usize, 4> = absent.iter().map(|at| wanted[*at]).collect();
            let avoid = shards.iter().fold(0, |bits, s| bits | 1 << s);
            let Some(decoded) = self.decode_blocks(stripe, &shards, 0..len, &have, avoid, faults).await else {
                let may_return = |shard: u8| self.slot(stripe.osds[shard as usize]).is_some_and(|s| !s.leaving());
                if self.is_networked() && faults.iter().any(|(shard, why)| *why == ShardFault::Down && may_return(*shard)) {
                    return Err(Error::Unavailable { up: stripe.code.n() - faults.len(), need: stripe.code.n() });
                }
                return self.shards_in_parts(stripe, wanted, faults).await.ok_or_else(|| Error::Lost {
                    stripe: stripe.id,
                    why: format!("too few shards of {} are left to make others from", stripe.code),
                });
            };
            for (nth, at) in absent.into_iter().enumerate() {
                bytes[at] = Some(decoded.slice(nth * len as usize..(nth + 1) * len as usize));
            }
        }
        Ok(bytes.into_iter().flatten().collect())
    }

    /// The session, epoch and hint for new shards of a stripe. A client may not write as a task, so it keeps the stripe's session.
    pub(crate) async fn author(&self, stripe: &StripeMeta, task: u64, unread: u64) -> Result<(SessionId, SessionEpoch, Hint)> {
        match (self.any_head(stripe, unread).await, self.role) {
            (Some(head), Some(Role::Client)) => Ok((head.session, head.epoch, head.hint)),
            (None, Some(_)) => Err(Error::Unavailable { up: 0, need: 1 }),
            (head, _) => Ok((TASK_SESSION, SessionEpoch(task), head.map(|head| head.hint).unwrap_or_default())),
        }
    }

    /// It asks the shards in `unread` (bits) last. An OSD has the header of a shard that was just read in its cache.
    pub(crate) async fn any_head(&self, stripe: &StripeMeta, unread: u64) -> Option<ShardHead> {
        let mut order = self.preference(stripe, 0);
        order.sort_by_key(|shard| unread >> shard & 1);
        for shard in order {
            let Some(slot) = self.slot(*stripe.osds.get(usize::from(shard))?).filter(|s| s.failure().is_none() && !s.hangs()) else {
                continue;
            };
            if let Ok(head) = slot.service.head(ShardKey { stripe: stripe.id, shard }).await
                && head.digest == stripe.digest
            {
                return Some(head);
            }
        }
        None
    }

    /// OSDs that may become the home of a shard, best first: on the device with fewest of the others its own, then those without a shard of
    /// the stripe.
    pub(crate) fn homes_for(&self, stripe: &StripeMeta, shard: usize, host_max: usize, reserve: Reserve) -> SmallVec<Arc<Slot>, 8> {
        let slots = self.slots();
        let others = placement::without((0..stripe.osds.len()).map(|i| slots.site_of(stripe, i)), shard);
        let free = self.free_for(stripe, &slots, reserve);
        let candidates: SmallVec<Candidate, 16> = free.iter().map(|s| candidate(s, s.service.space().free)).collect();
        let ranked = placement::place_one(stripe.id, &others, &candidates);
        let mut homes: SmallVec<Arc<Slot>, 8> = ranked.iter().filter_map(|osd| slots.get(*osd).cloned()).collect();
        let is_shared = (0..stripe.osds.len()).any(|i| i != shard && stripe.osds[i] == stripe.osds[shard] && stripe.missing >> i & 1 == 0);
        if let Some(own) = slots.get(stripe.osds[shard]).filter(|s| !is_shared && self.takes(s, stripe, |space| space.free_own)) {
            let at = homes.iter().position(|home| home.site.sharing(&others) >= own.site.sharing(&others)).unwrap_or(homes.len());
            homes.insert(at, own.clone());
        }
        homes.retain(|home| home.site.sharing(&others).host < host_max);
        if let Some(cost) = self.policy_of(stripe).map(|policy| policy.instead_of_stored(stripe, &slots, shard)) {
            // Only a lost shard, which has no limit, may go where the stripe survives less.
            homes.retain(|home| host_max == usize::MAX || cost(home).is_some());
            homes.sort_by_cached_key(|home| (cost(home).ok_or(()), home.has_defects(), home.impairment().is_some()));
        } else if homes.first().is_some_and(|home| home.impairment().is_some()) {
            homes.sort_by_cached_key(|home| (home.site.sharing(&others), home.has_defects(), home.impairment().is_some()));
        }
        homes
    }

    /// OSDs that have no shard of a stripe and could take one.
    pub(crate) fn free_for<'a>(&self, stripe: &StripeMeta, slots: &'a Slots, reserve: Reserve) -> SmallVec<&'a Arc<Slot>, 16> {
        let free = |space: OsdSpace| if reserve == Reserve::Use { space.free } else { space.free.saturating_sub(repair_reserve(&space)) };
        slots.list.iter().filter(|s| !stripe.osds.contains(&s.osd) && !s.has_defects() && self.takes(s, stripe, free)).collect()
    }

    /// Only a stripe that has lost all of its redundancy may use the reserve.
    pub(crate) fn reserve_for(&self, stripe: &StripeMeta) -> Reserve {
        let (slots, absent) = (self.slots(), stripe.missing | placement::doubled(&stripe.osds));
        let is_intact =
            |(shard, osd): &(usize, &OsdId)| absent >> shard & 1 == 0 && slots.get(**osd).is_some_and(|s| s.failure().is_none());
        let intact = stripe.osds.iter().enumerate().filter(is_intact).count();
        if stripe.code.m > 0 && intact <= usize::from(stripe.code.k) { Reserve::Use } else { Reserve::Keep }
    }

    fn takes(&self, slot: &Slot, stripe: &StripeMeta, free: impl Fn(OsdSpace) -> u64) -> bool {
        let room = stripe.shard_bytes() as u64 + RECORD_OVERHEAD;
        let takes_new = slot.failure().is_none() && !slot.leaving() && slot.owed() < self.config.owed_max && !slot.hangs();
        takes_new && free(slot.service.space()) >= room
    }

    /// Shards that lie on one device with others while one with fewer could take them, as bits.
    /// A shard that shares its OSD always counts, and moves first.
    pub(crate) fn crowded_shards(&self, stripe: &StripeMeta) -> u64 {
        let doubled = placement::doubled(&stripe.osds);
        if doubled != 0 && !stripe.is_external() {
            return doubled;
        }
        let slots = self.slots();
        if let Some(policy) = self.policy_of(stripe) {
            let free = || self.free_for(stripe, &slots, Reserve::Keep).iter().map(|slot| policy.position(slot)).collect();
            return policy.misplaced(stripe, &slots, free);
        }
        // Without parity, every further host or disk is one more that the stripe cannot do without.
        if !slots.crowded || stripe.is_bare() || stripe.code.m == 0 {
            return 0;
        }
        let shards: SmallVec<Site, 6> = (0..stripe.osds.len()).map(|i| slots.site_of(stripe, i)).collect();
        let free: SmallVec<Site, 16> = self.free_for(stripe, &slots, Reserve::Keep).iter().map(|s| s.site).collect();
        placement::crowded(&shards, &free)
    }

    /// A shard, as a bit, that can leave a device with defects without a loss of fault tolerance. Any other follows after its move.
    pub(crate) fn rescuable_shard(&self, stripe: &StripeMeta, slots: &Slots) -> u64 {
        let can_leave = |shard: &usize| {
            let Some(own) = slots.get(stripe.osds[*shard]).filter(|own| own.has_defects()) else { return false };
            let best = self.homes_for(stripe, *shard, slots.host_max(stripe.code), Reserve::Keep).into_iter().next();
            let others = placement::without((0..stripe.osds.len()).map(|i| slots.site_of(stripe, i)), *shard);
            let cost = self.policy_of(stripe).map(|policy| policy.instead_of_stored(stripe, slots, *shard));
            let rank = |home: &Slot| (cost.as_ref().map(|cost| cost(home).ok_or(())), home.site.sharing(&others));
            best.is_some_and(|to| to.osd != own.osd && rank(&to) <= rank(own))
        };
        (0..stripe.osds.len()).find(can_leave).map_or(0, |shard| 1 << shard)
    }

    /// Puts a shard on its home, makes it stable, and reads it back from the device.
    pub(crate) async fn place_shard(&self, home: &Slot, put: &ShardPut) -> shard::Result<()> {
        let key = put.head.key;
        let mut tries = 0;
        loop {
            let placed = match home.service.put(put.clone()).await {
                Ok(()) => match flush_shard(home, &put.head).await {
                    Ok(()) => home.service.verify(key).await,
                    Err(e) => Err(e),
                },
                Err(e) => Err(e),
            };
            match placed {
                Ok(head) if head.digest == put.head.digest => {
                    home.acknowledged(key.stripe, put.head.digest);
                    return Ok(());
                }
                // Now that the OSD knows it, a put takes its place: what is good of it counts until then.
                Err(shard::Error::Corrupt { .. }) if tries == 0 => tries = 1,
                // Another writing of the stripe that no record names, or bytes that did not reach the device: it makes room.
                Ok(_) | Err(shard::Error::Corrupt { .. }) if tries < 2 && self.role != Some(Role::Client) => {
                    failpoint::reached("client.rebuild_made_room");
                    tries = 2;
                    home.service.drop_shards(vec![key]).await?;
                }
                Ok(_) => return Err(shard::Error::Corrupt { osd: home.osd, key, why: "another writing of it is held".into() }),
                Err(e) => return Err(e),
            }
        }
    }
}

pub(crate) fn head_of(stripe: &StripeMeta, shard: usize, (session, epoch, hint): (SessionId, SessionEpoch, Hint)) -> ShardHead {
    let key = ShardKey { stripe: stripe.id, shard: shard as u8 };
    ShardHead { key, codec: stripe.codec, code: stripe.code, stripe_len: stripe.len, digest: stripe.digest, session, epoch, hint }
}

pub(crate) fn put_of(ShardRead { head, data }: ShardRead, background: bool) -> ShardPut {
    ShardPut { head, crcs: block_crcs(&data).into(), data, background }
}

/// Makes one shard durable. `NotFound` means that its OSD lost it before the flush.
pub(crate) async fn flush_shard(home: &Slot, head: &ShardHead) -> shard::Result<()> {
    let absent = home.service.flush_shards(vec![FlushToken { key: head.key, digest: head.digest }]).await?;
    if absent.is_empty() { Ok(()) } else { Err(shard::Error::NotFound { osd: home.osd, key: head.key }) }
}
