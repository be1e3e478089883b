//! Judges whether the OSDs can give a bucket its class and its fast class, now or after a change that an operator is about to make.
//!
//! It judges the layout, whether its OSDs are up or not.

use super::ClassSet;
use super::flash::does_without_flash;
use crate::Cluster;
use crate::cluster::slot::Slot;
use holdfast_objstore_ec::placement::{Position, Rule, Survival};
use holdfast_objstore_proto::topology::DeviceClass;
use holdfast_objstore_proto::{Code, OsdId};

/// Why a class cannot take the short writes of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlashObstacle {
    /// It is the bucket's own class, or every OSD has it.
    NoOtherClass,
    TooFewOsds {
        found: usize,
        needed: usize,
    },
    Weaker {
        on_flash: Survival,
        elsewhere: Survival,
    },
}

/// A change of some OSDs.
#[derive(Debug, Clone, Copy)]
pub enum OsdChange {
    Leave,
    /// `None` is the detected class.
    SetClass(Option<DeviceClass>),
}

/// The OSDs that stay, with their classes.
pub struct ClassLayout {
    osds: Vec<(Position, Option<DeviceClass>)>,
    flash: ClassSet,
}

impl Cluster {
    pub fn class_layout(&self) -> ClassLayout {
        self.class_layout_after(&[], OsdChange::Leave)
    }

    pub fn class_layout_after(&self, changed: &[OsdId], change: OsdChange) -> ClassLayout {
        let class = |slot: &Slot| match change {
            _ if !changed.contains(&slot.osd) => Some(slot.class()),
            OsdChange::Leave => None,
            OsdChange::SetClass(class) => Some(class.or_else(|| slot.detected_class())),
        };
        let slots = self.slots();
        let staying = slots.list.iter().filter(|slot| !slot.leaving());
        let osds = staying.filter_map(|slot| Some((slot.position(ClassSet::NONE), class(slot)?))).collect();
        ClassLayout { osds, flash: self.placing.flash() }
    }
}

impl ClassLayout {
    /// `class` and `code` are the bucket's.
    pub fn flash_obstacle(&self, code: Code, class: Option<DeviceClass>, fast: DeviceClass) -> Option<FlashObstacle> {
        let copies = code.copies();
        let flash = Vec::from_iter(self.osds.iter().filter(|(_, own)| *own == Some(fast)).map(|(at, _)| *at));
        if flash.len() < copies.n() {
            return Some(FlashObstacle::TooFewOsds { found: flash.len(), needed: copies.n() });
        }
        if class == Some(fast) || flash.len() == self.osds.len() {
            return Some(FlashObstacle::NoOtherClass);
        }

        let on_flash = Survival::of(&self.rule(copies, ClassSet::all_but(fast)).best_on(&flash), copies);
        let unclassed = || if self.needs_flash(copies) { ClassSet::NONE } else { self.flash };
        let elsewhere = self.rule(copies, class.map_or_else(unclassed, ClassSet::all_but)).survival();
        (!on_flash.covers(elsewhere)).then_some(FlashObstacle::Weaker { on_flash, elsewhere })
    }

    /// Whether the full stripes of a bucket without a class use the fast classes of the buckets.
    pub fn needs_flash(&self, code: Code) -> bool {
        !self.flash.is_empty() && !does_without_flash(self.rule(code, self.flash), self.rule(code, ClassSet::NONE))
    }

    /// Whether every shard of a full stripe can lie in the class.
    pub fn holds(&self, code: Code, class: DeviceClass) -> bool {
        self.rule(code, ClassSet::all_but(class)).fits_class()
    }

    fn rule(&self, code: Code, avoided: ClassSet) -> Rule {
        let position = |(at, class): &(Position, Option<DeviceClass>)| Position {
            is_other_class: class.is_some_and(|class| avoided.contains(class)),
            ..*at
        };
        Rule::new(code, &Vec::from_iter(self.osds.iter().map(position)))
    }
}
