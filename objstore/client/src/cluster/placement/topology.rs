//! Applies zones and device classes to the OSDs. docs/design/repair.md has the design.
//!
//! A [`Policy`] exists only for a stripe that a zone or a class concerns. Every other stripe is placed without this module.

mod fit;
mod flash;

pub use fit::{ClassLayout, FlashObstacle, OsdChange};

use super::hosts::Hosts;
use crate::cluster::Cluster;
use crate::cluster::slot::{Slot, Slots};
use crate::upkeep::{MoveFilter, Outlook, Placed};
use holdfast_objstore_ec::placement::{Cost, Position, Rule, Survival};
use holdfast_objstore_proto::cluster::HostId;
use holdfast_objstore_proto::stripe::COPIES_BYTES_MAX;
use holdfast_objstore_proto::topology::{DeviceClass, Topology, ZoneId};
use holdfast_objstore_proto::{BucketId, Code, OsdId, StripeId, StripeMeta};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// A detected class becomes known without a change of the layout.
const RULE_AGE_MAX: Duration = Duration::from_millis(500);

type BucketOf = Box<dyn Fn(StripeId) -> Option<BucketId> + Send + Sync>;
/// By the code and the avoided classes.
type Rules = BTreeMap<(Code, ClassSet), (Instant, Rule)>;

/// A bit for each device class.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClassSet(u8);

impl ClassSet {
    pub const NONE: ClassSet = ClassSet(0);

    fn all_but(class: DeviceClass) -> ClassSet {
        ClassSet(!(1 << class as u8))
    }

    fn without(self, other: ClassSet) -> ClassSet {
        ClassSet(self.0 & !other.0)
    }

    fn contains(self, class: DeviceClass) -> bool {
        self.0 >> class as u8 & 1 == 1
    }

    fn is_empty(self) -> bool {
        self == Self::NONE
    }
}

impl FromIterator<DeviceClass> for ClassSet {
    fn from_iter<I: IntoIterator<Item = DeviceClass>>(classes: I) -> ClassSet {
        ClassSet(classes.into_iter().fold(0, |bits, class| bits | 1 << class as u8))
    }
}

#[derive(Default)]
pub(crate) struct Placing {
    topology: RwLock<Arc<Topology>>,
    /// The [`ClassSet`] of the buckets' fast classes.
    flash: AtomicU8,
    rules: Mutex<Rules>,
    bucket_of: OnceLock<BucketOf>,
}

impl Placing {
    /// The caller holds the write lock of the slots.
    pub fn label(&self, slots: &Slots) {
        let topology = self.topology.read().clone();
        let zones = topology.zone_ids();
        for slot in &slots.list {
            slot.labels.zone.store(zones.of(slot.site.host).0, Ordering::Relaxed);
            *slot.labels.chosen.lock() = topology.osds.get(&slot.osd).copied();
        }
        self.flash.store(ClassSet::from_iter(topology.fast_buckets.values().copied()).0, Ordering::Relaxed);
        self.forget_rules();
    }

    fn flash(&self) -> ClassSet {
        ClassSet(self.flash.load(Ordering::Relaxed))
    }

    pub fn forget_rules(&self) {
        self.rules.lock().clear();
    }
}

/// The zone and the class of one OSD.
pub(crate) struct Labels {
    zone: AtomicU32,
    chosen: Mutex<Option<DeviceClass>>,
    detected: Mutex<Option<DeviceClass>>,
    /// The class as of the last refresh of the profile, for the paths that must not take a lock.
    is_hard_disk: AtomicBool,
}

impl Labels {
    pub fn new(host: HostId) -> Labels {
        Labels { zone: host.0.into(), chosen: Mutex::default(), detected: Mutex::default(), is_hard_disk: AtomicBool::new(false) }
    }
}

impl Slot {
    pub fn zone(&self) -> ZoneId {
        HostId(self.labels.zone.load(Ordering::Relaxed))
    }

    /// `None` if nobody has set it, and this process has not seen the OSD in service.
    pub fn class(&self) -> Option<DeviceClass> {
        let chosen = *self.labels.chosen.lock();
        chosen.or_else(|| self.detected_class())
    }

    fn detected_class(&self) -> Option<DeviceClass> {
        if self.failure().is_none() {
            let detected = if self.service.profile().is_hard_disk { DeviceClass::Hdd } else { DeviceClass::Ssd };
            *self.labels.detected.lock() = Some(detected);
        }
        *self.labels.detected.lock()
    }

    pub fn is_hard_disk(&self) -> bool {
        self.labels.is_hard_disk.load(Ordering::Relaxed)
    }

    pub fn refresh_class(&self) {
        self.labels.is_hard_disk.store(self.class() == Some(DeviceClass::Hdd), Ordering::Relaxed);
    }

    pub(crate) fn position(&self, avoided: ClassSet) -> Position {
        let is_other_class = !avoided.is_empty() && self.class().is_some_and(|own| avoided.contains(own));
        Position { zone: self.zone(), site: self.site, is_other_class }
    }
}

impl Slots {
    /// The zones of the OSDs that are not leaving. `None` while each host is a zone of its own.
    pub fn zones(&self) -> Option<Hosts> {
        let has_zones = self.list.iter().any(|slot| slot.zone() != slot.site.host);
        has_zones.then(|| Hosts::of(self.list.iter().filter(|slot| !slot.leaving()).map(|slot| slot.zone())))
    }

    pub fn zone_of(&self, stripe: &StripeMeta, shard: usize) -> ZoneId {
        self.get(stripe.osds[shard]).map_or_else(|| self.site_of(stripe, shard).host, |slot| slot.zone())
    }
}

/// The rule for one code and one device class.
#[derive(Clone, Copy)]
pub(crate) struct Policy {
    pub rule: Rule,
    avoided: ClassSet,
    /// The shards of a stored stripe may stay in these classes, although none moves there.
    tolerated: ClassSet,
}

impl Policy {
    pub fn position(&self, slot: &Slot) -> Position {
        slot.position(self.avoided)
    }

    fn positions(&self, stripe: &StripeMeta, slots: &Slots) -> Vec<Position> {
        let unknown = |shard| Position { zone: slots.zone_of(stripe, shard), site: slots.site_of(stripe, shard), is_other_class: false };
        let avoided = self.avoided.without(self.tolerated);
        let position = |(shard, osd): (usize, &OsdId)| slots.get(*osd).map_or_else(|| unknown(shard), |slot| slot.position(avoided));
        stripe.osds.iter().enumerate().map(position).collect()
    }

    /// The cost of an OSD as the home of one shard of a write. `None` if it is unsafe, and the present home is not.
    pub fn instead_of(self, homes: &[Arc<Slot>], shard: usize) -> impl Fn(&Slot) -> Option<Cost> + use<> {
        self.replacing(homes.iter().map(|home| self.position(home)).collect(), shard)
    }

    /// The same for a stored stripe.
    pub fn instead_of_stored(self, stripe: &StripeMeta, slots: &Slots, shard: usize) -> impl Fn(&Slot) -> Option<Cost> + use<> {
        self.replacing(self.positions(stripe, slots), shard)
    }

    fn replacing(self, mut others: Vec<Position>, shard: usize) -> impl Fn(&Slot) -> Option<Cost> {
        let present = others.remove(shard);
        let was_unsafe = self.rule.cost(present, &others).is_unsafe();
        move |slot: &Slot| Some(self.rule.cost(self.position(slot), &others)).filter(|cost| was_unsafe || !cost.is_unsafe())
    }

    pub fn harmless_moves(self, stripe: &StripeMeta, slots: Arc<Slots>) -> MoveFilter {
        let shards = self.positions(stripe, &slots);
        // Repacking takes whole copies off the flash, so a move would be wasted.
        let is_on_flash = |osd: &OsdId| slots.get(*osd).and_then(|slot| slot.class()).is_some_and(|class| self.tolerated.contains(class));
        if stripe.len <= COPIES_BYTES_MAX && stripe.osds.iter().any(is_on_flash) {
            return Box::new(|_, _| false);
        }

        Box::new(move |shard, to| {
            let others = [&shards[..shard], &shards[shard + 1..]].concat();
            slots.get(to).is_some_and(|to| self.rule.cost(self.position(to), &others) <= self.rule.cost(shards[shard], &others))
        })
    }

    /// The shards to move, as bits. Only a stripe that could be placed better calls `free`.
    pub fn misplaced(&self, stripe: &StripeMeta, slots: &Slots, free: impl FnOnce() -> Vec<Position>) -> u64 {
        let shards = self.positions(stripe, slots);
        if self.rule.is_best(&shards) { 0 } else { self.rule.misplaced(&shards, &free()) }
    }
}

impl Cluster {
    /// Ignores a topology that is not newer than the present one.
    pub fn set_topology(&self, topology: Arc<Topology>) {
        let slots = self.slots.write();
        if topology.version > self.current_topology().version {
            *self.placing.topology.write() = topology;
            self.placing.label(&slots);
        }
    }

    /// Lets repair find the class of a stored stripe. Only the first call counts.
    pub fn find_buckets_with(&self, bucket_of: impl Fn(StripeId) -> Option<BucketId> + Send + Sync + 'static) {
        let _ = self.placing.bucket_of.set(Box::new(bucket_of));
    }

    pub(crate) fn current_topology(&self) -> Arc<Topology> {
        self.placing.topology.read().clone()
    }

    pub(crate) fn bucket_class(&self, bucket: BucketId) -> Option<DeviceClass> {
        self.placing.topology.read().buckets.get(&bucket).copied()
    }

    pub(crate) fn stripe_class(&self, stripe: &StripeMeta) -> Option<DeviceClass> {
        self.stripe_classes(stripe).0
    }

    /// The class of a stripe, and the classes in which its shards may also stay.
    ///
    /// Only the leader knows a stripe's bucket, and only once it is published. Otherwise the stripe keeps to the class that it is in.
    fn stripe_classes(&self, stripe: &StripeMeta) -> (Option<DeviceClass>, ClassSet) {
        let unclassed = (None, self.placing.flash());
        if self.placing.topology.read().buckets.is_empty() {
            return unclassed;
        }
        if let Some(bucket) = self.placing.bucket_of.get().and_then(|bucket_of| bucket_of(stripe.id)) {
            let fast = self.fast_class(bucket).filter(|_| stripe.len <= COPIES_BYTES_MAX);
            return self.bucket_class(bucket).map_or(unclassed, |class| (Some(class), ClassSet::from_iter(fast)));
        }
        let mut classes = stripe.osds.iter().filter_map(|osd| self.slot(*osd)?.class());
        classes.next().filter(|first| classes.all(|class| class == *first)).map_or(unclassed, |class| (Some(class), ClassSet::NONE))
    }

    /// The classes that new shards of a bucket with this class avoid.
    fn avoided(&self, code: Code, class: Option<DeviceClass>) -> ClassSet {
        class.map_or_else(|| self.flash_to_avoid(code), ClassSet::all_but)
    }

    pub(crate) fn policy(&self, code: Code, class: Option<DeviceClass>) -> Option<Policy> {
        let avoided = self.avoided(code, class);
        let is_concerned = !avoided.is_empty() || !self.placing.topology.read().zones.is_empty();
        is_concerned.then(|| Policy { rule: self.rule(code, avoided), avoided, tolerated: ClassSet::NONE })
    }

    pub(crate) fn policy_of(&self, stripe: &StripeMeta) -> Option<Policy> {
        if stripe.is_bare() || stripe.is_external() {
            return None;
        }
        let (class, tolerated) = self.stripe_classes(stripe);
        self.policy(stripe.code, class).map(|policy| Policy { tolerated, ..policy })
    }

    fn rule(&self, code: Code, avoided: ClassSet) -> Rule {
        // Both locks are held, so that a rule of an older layout is never stored after the others were forgotten.
        let (slots, now) = (self.slots.read(), Instant::now());
        let mut rules = self.placing.rules.lock();
        if let Some((_, rule)) = rules.get(&(code, avoided)).filter(|(at, _)| now < *at + RULE_AGE_MAX) {
            return *rule;
        }
        let layout: Vec<Position> = slots.list.iter().filter(|slot| !slot.leaving()).map(|slot| slot.position(avoided)).collect();
        let rule = Rule::new(code, &layout);
        rules.insert((code, avoided), (now, rule));
        rule
    }

    pub(crate) fn judge_placement(&self, stripe: &StripeMeta, intact: u64) -> Option<Placed> {
        let policy = self.policy_of(stripe)?;
        let shards = policy.positions(stripe, &self.slots());
        let left: Vec<ZoneId> = shards.iter().enumerate().filter(|(shard, _)| intact >> shard & 1 == 1).map(|(_, at)| at.zone).collect();
        Some(Placed {
            is_best: left.len() == shards.len() && policy.rule.is_best(&shards),
            is_outside_class: shards.iter().any(|at| at.is_other_class),
            zones: holdfast_objstore_proto::scan::survived(left, stripe.code.k.into()),
        })
    }

    pub(crate) fn outlook_on(&self, code: Code, class: Option<DeviceClass>, counts: &dyn Fn(OsdId) -> bool) -> Outlook {
        let (slots, avoided) = (self.slots(), self.avoided(code, class));
        let osds: Vec<Position> =
            slots.list.iter().filter(|slot| !slot.leaving() && counts(slot.osd)).map(|slot| slot.position(avoided)).collect();
        let Some(code) = code.narrowed(osds.len()) else { return Outlook::default() };
        let shards = self.rule(code, avoided).best_on(&osds);
        Outlook { survives: Survival::of(&shards, code), shards_outside_class: shards.iter().filter(|at| at.is_other_class).count() }
    }
}
