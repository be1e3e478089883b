//! The seam to background work: what repair, scrub and draining ask of a cluster of devices, beside what its users do.
//!
//! What always holds: nothing here changes a stripe's record; it answers the record that is true now, and the caller commits it by
//! compare-and-swap or gives back what was written ([`Upkeep::discard`]). A provider whose store keeps its own redundancy has no such seam.

use crate::{Error, Objects, Result, Site, Survival};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::scan::HeldSpan;
use holdfast_objstore_proto::scrub::{ScrubStep, Scrubbed};
use holdfast_objstore_proto::shard::{OsdSpace, ShardKey};
use holdfast_objstore_proto::topology::{DeviceClass, Topology};
use holdfast_objstore_proto::{Code, OsdId, StripeId, StripeMeta};
use std::ops::Range;
use std::sync::Arc;

/// What an examination of a stripe found. Bit `i` is shard `i`; each is set in one of the four.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Examined {
    /// Its home holds it, of the writing that the record names; and it is stable, also where the record calls it missing.
    pub good: u64,
    /// Its home is in service and does not hold it, or holds another writing of it.
    pub absent: u64,
    /// Held, but its bytes are not what was written.
    pub corrupt: u64,
    /// Its home is out of service, or not known here.
    pub down: u64,
}

/// One OSD, as placement sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    pub osd: OsdId,
    /// It is in service.
    pub up: bool,
    /// It gets no new shards, and what it has should be moved elsewhere.
    pub leaving: bool,
}

/// One OSD, as rebalancing sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    pub osd: OsdId,
    pub site: Site,
    /// It is in service and does not hang.
    pub responsive: bool,
    pub leaving: bool,
    /// How often it has become available. This reveals an outage between two looks.
    pub returns: u64,
    pub space: OsdSpace,
}

/// Why an OSD in service gets a new shard only if no other OSD spreads the stripe as well.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Impairment {
    /// Its device takes this many times as long as its peers.
    Slow { times: u32 },
    /// Part of its device is unreadable. Repair moves its shards away.
    Defects,
}

/// How a stored stripe meets the zones and its bucket's device class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Placed {
    /// It is complete, and no stripe of its code and class could be placed better.
    pub is_best: bool,
    pub is_outside_class: bool,
    /// The zone failures that its intact shards survive.
    pub zones: u32,
}

/// Whether a stripe is placed no worse with this shard on this OSD.
pub type MoveFilter = Box<dyn Fn(usize, OsdId) -> bool + Send>;

/// How a new stripe would be placed if no OSD were full.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Outlook {
    pub survives: Survival,
    pub shards_outside_class: usize,
}

/// How much clients have used one OSD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientDemand {
    pub osd: OsdId,
    pub site: Site,
    /// In [`DEMAND_UNIT`](crate::DEMAND_UNIT)s. It falls only when the OSD restarts.
    pub units: u64,
}

/// The last 5 % of an OSD. Repair leaves them to clients, and to stripes without redundancy.
pub fn repair_reserve(space: &OsdSpace) -> u64 {
    space.total / 20
}

/// Shards to make anew.
#[derive(Debug, Clone)]
pub struct Rebuild {
    pub stripe: Arc<StripeMeta>,
    /// Those to make anew, as bits; at least one.
    pub shards: u64,
    /// Of those, the ones whose present copy is good and only stands in the wrong place.
    pub readable: u64,
    /// The number of this task: it stands in the heads of what is written.
    pub task: u64,
}

/// All calls may be made concurrently and retried; dropping a future leaves at worst shards that no record names.
pub trait Upkeep: Objects {
    /// Looks at every shard of a stripe, from the device: at its head, and for those in `whole` (bits) at every byte.
    fn examine<'a>(&'a self, stripe: &'a Arc<StripeMeta>, whole: u64) -> BoxFuture<'a, Examined>;

    /// Verifies only `shards` (bits). Any other may count as good without a read, if its OSD is in service.
    fn examine_only<'a>(&'a self, stripe: &'a Arc<StripeMeta>, shards: u64) -> BoxFuture<'a, Examined> {
        self.examine(stripe, shards)
    }

    /// The ranges of one shard that cannot be read, in order. After many read errors, it includes ranges that it has not tried.
    fn bad_ranges<'a>(&'a self, stripe: &'a StripeMeta, _shard: u8) -> BoxFuture<'a, Vec<Range<u32>>> {
        Box::pin(std::future::ready(Vec::from_iter(std::iter::once(0..stripe.shard_bytes()))))
    }

    /// Makes shards anew from the others: on their home where it takes new shards and no other device has fewer of the stripe's, else on an OSD
    /// that has none of the stripe. They are
    /// stable and were read again when this returns. Answers the record that is true now: those made are no longer missing; one that
    /// found no home stays as it was. `Unavailable` when none found one, `Lost` when too few others can be read.
    fn rebuild(&self, rebuild: Rebuild) -> BoxFuture<'_, Result<Arc<StripeMeta>>>;

    /// Writes all of a stripe again in another code, stable and read again when this returns, beside what is there: both records
    /// can be read until one of them is discarded. `Unavailable` when not all shards found a home.
    fn reencode(&self, stripe: Arc<StripeMeta>, code: Code, task: u64) -> BoxFuture<'_, Result<Arc<StripeMeta>>>;

    /// The code that a new stripe of `len` bytes in a bucket of `code` would get now. `None`: none fits.
    fn fitting(&self, code: Code, len: u32) -> Option<Code>;

    /// Shards that would be lost with others of their stripe, and that [`Upkeep::rebuild`] would put where fewer are, as bits.
    fn crowded(&self, stripe: &StripeMeta) -> u64;

    /// [`Upkeep::crowded`] for each stripe, with one look at the OSDs.
    fn crowded_each(&self, stripes: &[Arc<StripeMeta>]) -> Vec<u64> {
        stripes.iter().map(|stripe| self.crowded(stripe)).collect()
    }

    /// In order.
    fn impaired(&self) -> Vec<(OsdId, Impairment)> {
        Vec::new()
    }

    /// Whether an OSD that has no shard of the stripe could take one now.
    fn takes_shard(&self, stripe: &StripeMeta) -> bool;

    /// Keys that an OSD holds, greater than `after`, in order, at most `max`. Empty when it is out of service.
    fn holdings(&self, osd: OsdId, after: Option<ShardKey>, max: usize) -> BoxFuture<'_, Result<Vec<ShardKey>>>;

    /// Whether a stripe without a record needs its shard on the OSD. The shards on the `absent` OSDs do not count.
    fn depends_on(&self, _: StripeId, _: OsdId, _absent: Vec<OsdId>) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(true))
    }

    /// The spans that an OSD holds keys of, in order, from the span that starts at `from`, at most `max`. `None` if it cannot tell.
    fn held_spans(&self, osd: OsdId, from: StripeId, max: usize) -> BoxFuture<'_, Result<Option<Vec<HeldSpan>>>> {
        let _ = (osd, from, max);
        Box::pin(std::future::ready(Ok(None)))
    }

    /// One step of an OSD's scrub of its own device.
    fn scrub(&self, osd: OsdId, step: ScrubStep) -> BoxFuture<'_, Result<Scrubbed>> {
        let _ = (osd, step);
        Box::pin(std::future::ready(Err(Error::Unavailable { up: 0, need: 1 })))
    }

    /// Forgets single shards that no record names, durably, where their OSD is in service.
    fn discard(&self, shards: Vec<(OsdId, ShardKey)>) -> BoxFuture<'_, Result<()>>;

    /// The record that the shards on the OSDs in service add up to. `None` if there are too few.
    fn find_record(&self, _: StripeId) -> BoxFuture<'_, Option<StripeMeta>> {
        Box::pin(std::future::ready(None))
    }

    /// Every OSD of the cluster, in order.
    fn standing(&self) -> Vec<Standing>;

    /// Every OSD, in order. Empty for a provider that cannot rebalance.
    fn usage(&self) -> Vec<Usage> {
        Vec::new()
    }

    /// Copies one shard to an OSD that holds no shard of the stripe. Returns the record that names the durable, verified copy.
    fn copy_shard(&self, stripe: Arc<StripeMeta>, shard: usize, to: OsdId, task: u64) -> BoxFuture<'_, Result<Arc<StripeMeta>>> {
        let _ = (stripe, shard, to, task);
        Box::pin(std::future::ready(Err(Error::Unavailable { up: 0, need: 1 })))
    }

    /// The OSD that [`Upkeep::rebuild`] would try first, for each of `shards` (bits) that has one.
    fn likely_homes(&self, stripe: &StripeMeta, shards: u64) -> Vec<OsdId> {
        let _ = (stripe, shards);
        Vec::new()
    }

    /// The OSDs that a decode would read while the shards in `gone` (bits) are unavailable.
    fn likely_sources(&self, stripe: &StripeMeta, gone: u64) -> Vec<OsdId> {
        stripe.osds.iter().enumerate().filter(|(shard, _)| gone >> shard & 1 == 0).map(|(_, osd)| *osd).collect()
    }

    /// The OSDs that [`Upkeep::reencode`] would probably write to.
    fn likely_homes_in(&self, stripe: &StripeMeta, code: Code) -> Vec<OsdId> {
        let _ = (stripe, code);
        Vec::new()
    }

    /// Every OSD, in order. Empty for a provider that does not measure demand.
    fn demand(&self) -> Vec<ClientDemand> {
        Vec::new()
    }

    fn topology(&self) -> Arc<Topology> {
        Arc::default()
    }

    /// `None` while it is unknown.
    fn osd_class(&self, _: OsdId) -> Option<DeviceClass> {
        None
    }

    /// `None` if no zone or class concerns the stripe.
    fn harmless_moves(&self, _: &StripeMeta) -> Option<MoveFilter> {
        None
    }

    /// `None` if no zone or class concerns the stripe. `intact` has a bit for each shard that can be read.
    fn placed(&self, _: &StripeMeta, _intact: u64) -> Option<Placed> {
        None
    }

    /// On those of the staying OSDs that `counts` accepts.
    fn outlook(&self, _: Code, _: Option<DeviceClass>, _counts: &dyn Fn(OsdId) -> bool) -> Outlook {
        Outlook::default()
    }

    /// Grows with every call that a user makes: while it stands still, nobody needs the devices.
    fn activity(&self) -> u64;
}
