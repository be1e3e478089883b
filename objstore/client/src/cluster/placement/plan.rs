//! Where a stripe's shards go: the code that fits, and a home for each shard.
//!
//! What always holds: homes are distinct OSDs in service with room for their shard, on as many hosts and devices as can be. A shard is never sent where this write knows that
//! its key is held under another digest, as long as any order of the homes avoids that.

use super::hosts::Hosts;
use super::topology::Policy;
use crate::cluster::Cluster;
use crate::cluster::slot::{Slot, Slots};
use crate::cluster::write::put::Round;
use crate::cluster::write::survivor::MIRROR;
use crate::{Error, Result};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_ec::placement::{Candidate, Site, follow_file, place, take_turns, without};
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use holdfast_objstore_proto::shard::{Hint, OsdSpace};
use holdfast_objstore_proto::stripe::shard_bytes;
use holdfast_objstore_proto::topology::DeviceClass;
use holdfast_objstore_proto::{Code, OsdId, StripeId, shard};
use smallvec::SmallVec;
use std::sync::Arc;

/// What a record adds to its shard on a device, at most: header, trailer and their padding.
pub(crate) const RECORD_OVERHEAD: u64 = 12 << 10;

/// What a write is, and what its earlier rounds have found out.
#[derive(Clone, Default)]
pub(crate) struct Known {
    /// It may take the room that is kept for the cluster's own copies.
    pub own: bool,
    /// The class of its bucket.
    pub class: Option<DeviceClass>,
    /// The fast class of its bucket, if it is a client's short write.
    pub fast_class: Option<DeviceClass>,
    /// A client waits for it, so it avoids OSDs that lag.
    pub may_bypass: bool,
    /// The place of a large stripe in its file.
    pub origin: Option<Hint>,
    /// OSDs that refused a shard; `true`: for want of room.
    pub refused: SmallVec<(OsdId, bool), 4>,
    /// Keys (home, shard) that are held there, and the code that made the shard: in any other the digest differs.
    /// `None`: the OSD said that it holds another digest.
    pub held: SmallVec<(OsdId, u8, Option<Code>), 8>,
}

impl Known {
    /// Remembers a round in `code` that stayed below its quorum.
    pub fn learn(&mut self, code: Code, round: &Round) {
        for (slot, shard, error) in &round.refused {
            match error {
                shard::Error::Corrupt { .. } => self.held.push((slot.osd, *shard, None)),
                error => self.refused.push((slot.osd, matches!(error, shard::Error::Full { .. }))),
            }
        }
        for (shard, home) in round.homes.iter().enumerate().filter(|(i, _)| round.acked >> i & 1 == 1) {
            self.held.push((home.osd, shard as u8, Some(code)));
        }
    }
}

/// OSDs that can take a shard, with their free bytes.
type Open = SmallVec<(Arc<Slot>, u64), 16>;

pub(crate) struct Plan {
    pub code: Code,
    /// Home of shard i.
    pub homes: SmallVec<Arc<Slot>, 6>,
    /// OSDs with room that no shard goes to, roomiest last.
    pub spares: SmallVec<Arc<Slot>, 6>,
    /// A spare must not bring its host above this many shards.
    pub host_max: usize,
    pub policy: Option<Policy>,
}

impl Cluster {
    /// Plans a stripe of `len` bytes: in `wanted` or the widest narrower code that fits what is in service and not full, with as much parity as
    /// those in service carry.
    pub(crate) fn plan(&self, id: StripeId, wanted: Code, len: u32, known: &Known) -> Result<Plan> {
        if let Some(plan) = self.plan_on_flash(id, wanted, len, known) {
            failpoint::reached("client.write_on_flash");
            return Ok(plan);
        }

        let slots = self.slots();
        let has_laggard = known.may_bypass && slots.list.iter().any(|slot| slot.lags());
        if has_laggard && let Some(plan) = self.plan_bypass(&slots, Slot::lags, id, wanted, len, known) {
            return Ok(plan);
        }

        match self.plan_with(&slots, |slot| !slot.hangs(), id, wanted, len, known) {
            // Where nothing can be written without those that hang, they are waited for.
            Err(_) if slots.list.iter().any(|s| s.hangs()) => self.plan_with(&slots, |_| true, id, wanted, len, known),
            planned => planned,
        }
    }

    /// Whether a stripe can be written with those alone that do not hang.
    pub(crate) fn can_go_round(&self, id: StripeId, code: Code, len: u32) -> bool {
        self.plan_with(&self.slots(), |slot| !slot.hangs(), id, code, len, &Known::default()).is_ok()
    }

    pub(crate) fn plan_with(
        &self,
        known_slots: &Slots,
        takes_part: impl Fn(&Slot) -> bool,
        id: StripeId,
        wanted: Code,
        len: u32,
        known: &Known,
    ) -> Result<Plan> {
        let (code, open) = self.fit(known_slots, takes_part, wanted, len, known)?;
        if open.len() < code.n() {
            return known_slots.plan_on_survivor().ok_or(Error::Unavailable { up: open.len(), need: code.n() });
        }
        let candidates: SmallVec<Candidate, 16> = open.iter().map(|(s, free)| candidate(s, *free)).collect();
        let slot = |osd: &OsdId| known_slots.get(*osd).expect("placement answers candidates").clone();
        let policy = self.policy(code, known.class);
        let mut homes = match policy {
            Some(policy) => policy.rule.place(id, &candidates, |osd| policy.position(&slot(&osd))),
            None => place(id, code, &candidates),
        };
        crate::cluster::health::impaired::replace(id, &mut homes, &candidates, known_slots, policy);
        match known.origin {
            Some(Hint { inode, chunk, .. }) => {
                follow_file(inode.0, u64::from(chunk) * CHUNK_BYTES / u64::from(shard_bytes(code, len)), &mut homes)
            }
            None => take_turns(id, code, &mut homes),
        }
        let mut spares: SmallVec<(Arc<Slot>, u64), 16> = open.into_iter().filter(|(s, _)| !homes.contains(&s.osd)).collect();
        spares.sort_by_key(|(_, free)| *free);
        let mut spares: SmallVec<OsdId, 16> = spares.into_iter().map(|(s, _)| s.osd).collect();
        let held: SmallVec<(OsdId, u8), 8> =
            known.held.iter().filter(|(_, _, by)| *by != Some(code)).map(|(osd, shard, _)| (*osd, *shard)).collect();
        let host_max = known_slots.host_max(code);
        if policy.is_some() {
            // Another order of the same homes keeps their zones and classes, so it comes before any spare.
            avoid(&mut homes, &mut SmallVec::new(), &held, host_max, |osd| slot(&osd).site);
        }
        avoid(&mut homes, &mut spares, &held, host_max, |osd| slot(&osd).site);
        Ok(Plan { code, homes: homes.iter().map(slot).collect(), spares: spares.iter().map(slot).collect(), host_max, policy })
    }

    /// The widest code that fits, and the OSDs that can take its shards. Only a [survivor](crate::cluster::write::survivor) is fewer than the code needs.
    pub(crate) fn fit(
        &self,
        slots: &Slots,
        takes_part: impl Fn(&Slot) -> bool,
        wanted: Code,
        len: u32,
        known: &Known,
    ) -> Result<(Code, Open)> {
        let (mut code, mut open, hosts) = (wanted, Open::new(), slots.hosts());
        let zones = slots.zones();
        loop {
            // A narrower code has larger shards, which fewer OSDs may have room for; so until it settles.
            let room = shard_bytes(code, len) as u64 + RECORD_OVERHEAD;
            let full = candidates(slots, &takes_part, self.config.owed_max, room, known, &mut open);
            let narrowed = |up: usize| wanted.narrowed(up).or_else(|| (up == 1 && slots.survivor().is_some()).then_some(MIRROR));
            let with_room = narrowed(open.len() + full);
            let fits = narrowed(open.len()).and_then(|fits| match &hosts {
                Some(hosts) => hosts.narrow(fits, &Hosts::of(open.iter().map(|(s, _)| s.site.host)), full > 0),
                None => Some(fits),
            });
            let fits = fits.and_then(|fits| match &zones {
                // While the metadata has a leader, the last zone goes on alone.
                Some(zones) => zones.narrow(fits, &Hosts::of(open.iter().map(|(s, _)| s.zone())), full > 0).or((full == 0).then_some(fits)),
                None => Some(fits),
            });
            match fits {
                // OSDs that are away cost parity where they must; those that are only full never do.
                Some(fits) if with_room.is_some_and(|all| fits.m < all.m) => return Err(Error::Full),
                Some(fits) if fits == code && !self.holds_shards(code, len) => return Err(Error::TooLong),
                Some(fits) if fits == code => return Ok((code, open)),
                Some(fits) => code = fits,
                None if with_room.is_some() && full > 0 => return Err(Error::Full),
                None => return Err(Error::Unavailable { up: open.len(), need: wanted.n().min(2).max(open.len() + 1) }),
            }
        }
    }
}

/// Collects the OSDs that can take a shard of `room` bytes with the bytes free there; answers how many more are only full.
fn candidates(slots: &Slots, takes_part: impl Fn(&Slot) -> bool, owed_max: u32, room: u64, known: &Known, open: &mut Open) -> usize {
    open.clear();
    let mut full = 0;
    for slot in &slots.list {
        match known.refused.iter().find(|(osd, _)| *osd == slot.osd) {
            Some((_, true)) => full += 1,
            Some((_, false)) => {}
            None if slot.failure().is_some() || slot.leaving() || slot.owed() >= owed_max || !takes_part(slot) => {}
            None => match slot.service.space() {
                space if known.own && space.free_own >= room => open.push((slot.clone(), space.free_own)),
                OsdSpace { free, .. } if free >= room => open.push((slot.clone(), free)),
                _ => full += 1,
            },
        }
    }
    full
}

/// An OSD as placement sees it: by its free space in MiB.
pub(crate) fn candidate(slot: &Slot, free: u64) -> Candidate {
    Candidate { osd: slot.osd, site: slot.site, weight: (free >> 20).clamp(1, u32::MAX as u64) as u32 }
}

/// Reorders `homes`, or takes from `spares`, so that no shard goes where its key is held already. A spare whose device has more of the other
/// shards than the home it replaces is the last resort.
fn avoid(homes: &mut [OsdId], spares: &mut SmallVec<OsdId, 16>, held: &[(OsdId, u8)], host_max: usize, site: impl Fn(OsdId) -> Site) {
    if held.is_empty() {
        return;
    }
    let clash = |osd: OsdId, shard: usize| held.contains(&(osd, shard as u8));
    for i in 0..homes.len() {
        if !clash(homes[i], i) {
            continue;
        }
        let sites = without(homes.iter().map(|home| site(*home)), i);
        let others = |osd: OsdId| site(osd).sharing(&sites);
        let usable = |at: &usize| !clash(spares[*at], i) && others(spares[*at]).host < host_max;
        let spare = (0..spares.len()).rev().filter(usable).min_by_key(|at| others(spares[*at]));
        let other = (0..homes.len()).find(|&j| j != i && !clash(homes[j], i) && !clash(homes[i], j));
        match (spare, other) {
            (Some(at), Some(j)) if others(spares[at]) > others(homes[i]) => homes.swap(i, j),
            (Some(at), _) => std::mem::swap(&mut homes[i], &mut spares[at]),
            (None, Some(j)) => homes.swap(i, j),
            (None, None) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::DeviceId;

    #[test]
    fn shards_avoid_homes_that_hold_their_key() {
        let osds = |n: u16| (0..n).map(OsdId).collect::<Vec<_>>();
        let device = |osd: OsdId| Site { host: Default::default(), device: DeviceId(osd.0 as u64 % 9) };
        let mut homes = osds(4);
        let held: Vec<_> = (0..4u8).map(|i| (OsdId(i as u16), i)).collect();
        avoid(&mut homes, &mut SmallVec::new(), &held, 4, device);
        assert!(homes.iter().enumerate().all(|(i, h)| h.0 != i as u16), "{homes:?}");
        let mut sorted = homes.clone();
        sorted.sort();
        assert_eq!(sorted, osds(4));

        let mut homes = osds(2);
        let mut spares = SmallVec::from(&[OsdId(9)]);
        avoid(&mut homes, &mut spares, &[(OsdId(1), 1)], 2, device);
        assert_eq!((homes, spares[0]), (vec![OsdId(1), OsdId(0)], OsdId(9)), "osd.9 lies on one device with osd.0");

        let mut homes = osds(2);
        let mut spares = SmallVec::from(&[OsdId(5), OsdId(9)]);
        avoid(&mut homes, &mut spares, &[(OsdId(1), 1)], 2, device);
        assert_eq!((homes, spares[0]), (vec![OsdId(0), OsdId(5)], OsdId(1)));
    }
}
