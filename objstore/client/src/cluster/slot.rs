//! One OSD as the cluster sees it: its service, its device, its flush domain, and how many puts it owes us; and the set of all of them.
//!
//! What always holds: an OSD that owes more than the limit gets no new shards until it answers, so a hung one costs a bounded
//! amount of memory, and new stripes are written without it in full instead of with holes; the same holds for one that has not answered a call
//! for some seconds, where the others carry a code without it. One that came in the place of another answers
//! only for what it acknowledged itself.

use super::health::judge::{Peers, Reports, judge};
use super::placement::hosts::Hosts;
use super::placement::topology::Labels;
use crate::Impairment;
use crate::demand::Demand;
use holdfast_objstore_ec::placement::Site;
use holdfast_objstore_proto::cluster::HostId;
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_proto::{Code, DeviceId, OsdId, StripeId, StripeMeta};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

pub(crate) struct Slot {
    pub osd: OsdId,
    /// What it is lost with.
    pub site: Site,
    pub labels: Labels,
    pub domain: u64,
    pub service: Arc<dyn ShardService>,
    /// The calls of this process's clients. The node of a remote OSD counts those of all processes.
    pub demand: Demand,
    pub read_lags: super::health::hedges::ReadLags,
    pub lagging: super::health::lagging::Lagging,
    /// Calls answered without: they still run.
    owed: AtomicU32,
    /// Reads that were too slow since it last answered one.
    overtaken: AtomicU32,
    /// Reads that must still find their shard before the OSD counts as complete again.
    unproven: AtomicU32,
    leaving: AtomicBool,
    impairment: Mutex<Option<Impairment>>,
    /// Of one that came in the place of another: the writings it acknowledged.
    acked: Option<Mutex<Acked>>,
}

/// A saturated device answers some reads while others are slow. After this many without an answer, it has stopped.
const OVERTAKEN_MAX: u32 = 32;

/// See [`Slot::may_lack_shards`].
const PROVING_READS: u32 = 64;

/// Writings are remembered as long as so many others came after, at least: those that wait for a flush are fewer. One that is forgotten
/// costs a repair that finds its shard in place.
const ACKED_MAX: usize = 32_768;

/// Stripes with their digests, the newest and those before.
#[derive(Default)]
struct Acked {
    new: HashSet<(StripeId, u64)>,
    old: HashSet<(StripeId, u64)>,
}

/// Every OSD that stripes may name.
pub(crate) struct Slots {
    /// In order of their ids.
    pub list: Vec<Arc<Slot>>,
    /// Those in service when the set was made share one flush domain.
    pub one_domain: bool,
    /// Some device or host has several OSDs, and there are others.
    pub crowded: bool,
    /// The host of all OSDs, unless there are several hosts.
    pub sole_host: Option<HostId>,
    pub host_count: usize,
    /// The highest id in this layout or an earlier one.
    newest: Option<OsdId>,
}

impl Slots {
    /// `osds` have distinct ids. Of `before`, the slot of an OSD whose service is still the same is kept.
    pub fn new(osds: Vec<Arc<dyn ShardService>>, before: Option<&Slots>) -> Slots {
        let kept = |service: &Arc<dyn ShardService>| {
            let slot = before?.get(service.osd())?;
            std::ptr::addr_eq(Arc::as_ptr(&slot.service), Arc::as_ptr(service)).then(|| slot.clone())
        };
        let came =
            |service: Arc<dyn ShardService>| match service.remote().is_none() && before.is_some_and(|b| b.get(service.osd()).is_some()) {
                true => Slot::in_place_of_another(service),
                false => Slot::new(service),
            };
        let mut list: Vec<Arc<Slot>> = osds.into_iter().map(|s| kept(&s).unwrap_or_else(|| came(s))).collect();
        list.sort_by_key(|s| s.osd);
        assert!(list.windows(2).all(|w| w[0].osd < w[1].osd), "ids of OSDs are distinct");
        let mut domains = list.iter().filter(|s| s.service.failure().is_none()).map(|s| s.domain);
        let first = domains.next();
        let one_domain = domains.all(|d| Some(d) == first);
        let devices: HashSet<Site> = list.iter().map(|s| s.site).collect();
        let hosts: HashSet<HostId> = list.iter().map(|s| s.site.host).collect();
        let crowded = [devices.len(), hosts.len()].iter().any(|domains| (2..list.len()).contains(domains));
        let host_count = hosts.len();
        let sole_host = (hosts.len() <= 1).then(|| hosts.into_iter().next().unwrap_or_default());
        let newest = list.last().map(|s| s.osd).max(before.and_then(|b| b.newest));
        Slots { list, one_domain, crowded, sole_host, host_count, newest }
    }

    /// The hosts of the OSDs that are not leaving, reachable or not. `None` on a single host.
    pub fn hosts(&self) -> Option<Hosts> {
        self.sole_host.is_none().then(|| Hosts::of(self.list.iter().filter(|s| !s.leaving()).map(|s| s.site.host)))
    }

    /// The most shards of a stripe that a writer may put on one host.
    pub fn host_max(&self, code: Code) -> usize {
        if self.hosts().is_some_and(|hosts| hosts.protect(code)) { code.m as usize } else { code.n() }
    }

    pub fn get(&self, osd: OsdId) -> Option<&Arc<Slot>> {
        let at = self.list.binary_search_by_key(&osd, |s| s.osd).ok()?;
        Some(&self.list[at])
    }

    /// The shards whose OSDs have left the cluster, as a bit mask. Ids only grow, so an id above all known ones may be a new OSD.
    pub fn on_removed_osds(&self, stripe: &StripeMeta) -> u64 {
        let is_removed = |osd: OsdId| self.get(osd).is_none() && Some(osd) <= self.newest;
        stripe.osds.iter().enumerate().filter(|(_, osd)| is_removed(**osd)).map(|(shard, _)| 1 << shard).sum()
    }

    /// The device that a shard of a stripe lies on. One whose OSD is not known lies on none that another does.
    pub fn site_of(&self, stripe: &StripeMeta, shard: usize) -> Site {
        let unknown = Site { host: self.sole_host.unwrap_or(HostId(u32::MAX - shard as u32)), device: DeviceId(u64::MAX - shard as u64) };
        self.get(stripe.osds[shard]).map_or(unknown, |s| s.site)
    }
}

impl Slot {
    /// Whether a recent read found no shard, as on a disk that is being rebuilt.
    pub fn may_lack_shards(&self) -> bool {
        self.unproven.load(Ordering::Relaxed) > 0
    }

    pub fn note_shard(&self, is_absent: bool) {
        let next = |left: u32| if is_absent { Some(PROVING_READS) } else { left.checked_sub(1) };
        let _ = self.unproven.try_update(Ordering::Relaxed, Ordering::Relaxed, next);
    }

    pub fn new(service: Arc<dyn ShardService>) -> Arc<Slot> {
        Self::with(service, None)
    }

    fn in_place_of_another(service: Arc<dyn ShardService>) -> Arc<Slot> {
        Self::with(service, Some(Mutex::default()))
    }

    fn with(service: Arc<dyn ShardService>, acked: Option<Mutex<Acked>>) -> Arc<Slot> {
        let site = Site { host: service.remote().unwrap_or_default().host, device: service.device() };
        let (osd, domain) = (service.osd(), service.domain());
        Arc::new(Slot {
            osd,
            site,
            labels: Labels::new(site.host),
            domain,
            service,
            demand: Demand::default(),
            read_lags: Default::default(),
            lagging: Default::default(),
            owed: AtomicU32::new(0),
            overtaken: AtomicU32::new(0),
            unproven: AtomicU32::new(0),
            leaving: AtomicBool::new(false),
            impairment: Mutex::default(),
            acked,
        })
    }

    /// A shard of this writing was put here.
    pub fn acknowledged(&self, stripe: StripeId, digest: u64) {
        let Some(acked) = &self.acked else { return };
        let mut acked = acked.lock();
        if acked.new.len() == ACKED_MAX {
            acked.old = std::mem::take(&mut acked.new);
        }
        acked.new.insert((stripe, digest));
    }

    /// Whether a shard of this writing that was put on the OSD of this number was put here, and not on the one before.
    pub fn answers_for(&self, stripe: StripeId, digest: u64) -> bool {
        self.acked.as_ref().is_none_or(|acked| {
            let acked = acked.lock();
            acked.new.contains(&(stripe, digest)) || acked.old.contains(&(stripe, digest))
        })
    }

    /// Whether it gets no new shards.
    pub fn leaving(&self) -> bool {
        self.leaving.load(Ordering::Relaxed)
    }

    pub fn set_leaving(&self, leaving: bool) {
        self.leaving.store(leaving, Ordering::Relaxed);
    }

    /// As of the last `Cluster::judge_devices`.
    pub fn impairment(&self) -> Option<Impairment> {
        *self.impairment.lock()
    }

    pub fn set_impairment(&self, impairment: Option<Impairment>) {
        *self.impairment.lock() = impairment;
    }

    pub fn has_defects(&self) -> bool {
        self.impairment() == Some(Impairment::Defects)
    }

    /// Why it is out of service, if it is.
    pub fn failure(&self) -> Option<String> {
        self.service.failure()
    }

    /// Whether a call of it has not been answered for long. It may still be, and what needs it waits until it is given up.
    pub fn hangs(&self) -> bool {
        judge(&Reports { waited: self.service.waits(), ..Reports::default() }, &Peers::default()).is_hung
    }

    pub fn read_was_overtaken(&self) {
        self.overtaken.fetch_add(1, Ordering::Relaxed);
    }

    pub fn read_was_answered(&self) {
        if self.overtaken.load(Ordering::Relaxed) > 0 {
            self.overtaken.store(0, Ordering::Relaxed);
        }
    }

    /// Whether it is in service and answers no reads. An overtaken read is dropped, so [`ShardService::waits`] does not show that.
    pub fn is_silent(&self) -> bool {
        self.overtaken.load(Ordering::Relaxed) >= OVERTAKEN_MAX && self.failure().is_none()
    }

    pub fn owed(&self) -> u32 {
        self.owed.load(Ordering::Relaxed)
    }

    /// Notes one more call that nobody waits for; `None` at the limit.
    pub fn owe(self: &Arc<Self>, owed_max: u32) -> Option<Owed> {
        self.owed.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| (n < owed_max).then_some(n + 1)).ok()?;
        Some(Owed(self.clone()))
    }
}

/// A call that runs on without its caller.
pub(crate) struct Owed(Arc<Slot>);

impl Drop for Owed {
    fn drop(&mut self) {
        self.0.owed.fetch_sub(1, Ordering::Relaxed);
    }
}
