//! The features that a seed turns on and off. A full cluster, a degraded one and a lost mount count as features.

macro_rules! features {
    ($($name:ident),*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Feature { $($name),* }

        impl Feature {
            pub const ALL: &[Feature] = &[$(Feature::$name),*];
        }
    };
}

features!(
    Files,
    Races,
    SharedWrites,
    Locks,
    Mappings,
    Copies,
    Bulk,
    Objects,
    Versions,
    Lifecycle,
    Snapshots,
    Clones,
    Backups,
    Repacking,
    Quotas,
    Codes,
    Replicas,
    Events,
    Operating,
    Full,
    Degraded,
    Outages,
    LostMounts,
    Flash,
    Compression
);

impl Feature {
    pub fn is_fault(self) -> bool {
        matches!(self, Feature::Degraded | Feature::Outages | Feature::LostMounts)
    }

    pub fn name(self) -> String {
        format!("{self:?}")
    }

    /// The name of a pair, in a fixed order.
    pub fn with(self, other: Feature) -> String {
        format!("{:?}+{:?}", self.min(other), self.max(other))
    }
}
