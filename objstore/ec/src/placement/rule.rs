//! Placement with zones and device classes. Without either, it chooses the same OSDs as [`super::place`].
//!
//! Each shard has a [`Cost`], which depends on the other shards. The costs are convex and the failure domains are nested.
//! So taking the cheapest OSD for one shard after another gives the cheapest stripe, and so does moving single shards while that helps.

use super::{Candidate, Site, ranked};
use holdfast_objstore_proto::scan::survived;
use holdfast_objstore_proto::topology::ZoneId;
use holdfast_objstore_proto::{Code, OsdId, StripeId};
use smallvec::SmallVec;

/// An OSD as a possible home for the shards of one bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub zone: ZoneId,
    pub site: Site,
    /// The bucket has a device class, and the OSD has another.
    pub is_other_class: bool,
}

/// What speaks against a shard's position, or against those of a stripe. Less is better, and earlier fields count first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cost {
    /// Shards beyond m on one device, one host and one zone, where the layout could avoid that.
    excess: [usize; 3],
    other_class: usize,
    /// Pairs of shards on one host, one device and one zone.
    pairs: [usize; 3],
}

impl Cost {
    /// Whether one failure that the layout could tolerate would make the stripe unreadable.
    pub fn is_unsafe(&self) -> bool {
        self.excess != [0; 3]
    }

    fn plus(self, other: Cost) -> Cost {
        let sum = |a: [usize; 3], b: [usize; 3]| [0, 1, 2].map(|at| a[at] + b[at]);
        Cost {
            excess: sum(self.excess, other.excess),
            other_class: self.other_class + other.other_class,
            pairs: sum(self.pairs, other.pairs),
        }
    }
}

/// A stripe survives the loss of any `zones` zones, or else of any `hosts` hosts, or else of any `disks` disks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Survival {
    pub zones: u32,
    pub hosts: u32,
    pub disks: u32,
}

impl Survival {
    pub fn of(shards: &[Position], code: Code) -> Survival {
        Survival {
            zones: survived(shards.iter().map(|at| at.zone).collect(), code.k.into()),
            hosts: survived(shards.iter().map(|at| at.site.host).collect(), code.k.into()),
            disks: survived(shards.iter().map(|at| at.site).collect(), code.k.into()),
        }
    }

    /// Whether it survives every loss that `other` does.
    pub fn covers(self, other: Survival) -> bool {
        self.zones >= other.zones && self.hosts >= other.hosts && self.disks >= other.disks
    }
}

/// The number of shards that share a position's device, host and zone.
#[derive(Clone, Copy, Default)]
struct Neighbours([usize; 3]);

impl Neighbours {
    fn of(at: Position, shards: &[Position]) -> Neighbours {
        shards.iter().fold(Neighbours::default(), |so_far, shard| so_far.with(at, *shard))
    }

    fn shared(a: Position, b: Position) -> [usize; 3] {
        [a.site == b.site, a.site.host == b.site.host, a.zone == b.zone].map(usize::from)
    }

    fn with(self, at: Position, shard: Position) -> Neighbours {
        let shared = Self::shared(at, shard);
        Neighbours([0, 1, 2].map(|level| self.0[level] + shared[level]))
    }

    fn without(self, at: Position, shard: Position) -> Neighbours {
        let shared = Self::shared(at, shard);
        Neighbours([0, 1, 2].map(|level| self.0[level] - shared[level]))
    }
}

/// How the stripes of one code are placed on one layout.
#[derive(Debug, Clone, Copy)]
pub struct Rule {
    code: Code,
    /// Whether the layout can keep a stripe to m shards on each device, host and zone.
    protects: [bool; 3],
    lowest: Cost,
    survival: Survival,
}

impl Rule {
    /// `layout` has the OSDs that the cluster is meant to have, whether they are up or not.
    pub fn new(code: Code, layout: &[Position]) -> Rule {
        fn protects<D: Ord>(code: Code, layout: &[Position], domain: fn(&Position) -> D) -> bool {
            let mut domains: Vec<D> = layout.iter().map(domain).collect();
            domains.sort_unstable();
            domains.chunk_by(|a, b| a == b).map(|osds| osds.len().min(code.m.into())).sum::<usize>() >= code.n()
        }
        let protects =
            [protects(code, layout, |at| at.site), protects(code, layout, |at| at.site.host), protects(code, layout, |at| at.zone)];
        let rule = Rule { code, protects, lowest: Cost::default(), survival: Survival::default() };
        let best = rule.best_on(layout);
        Rule { lowest: rule.total(&best), survival: Survival::of(&best, code), ..rule }
    }

    /// What the best stripe on the layout survives.
    pub fn survival(&self) -> Survival {
        self.survival
    }

    /// Whether that stripe has no shard in another class.
    pub fn fits_class(&self) -> bool {
        self.lowest.other_class == 0
    }

    /// The homes of a new stripe. Among equally good OSDs, the weights decide as in [`super::place`].
    pub fn place(&self, id: StripeId, candidates: &[Candidate], position: impl Fn(OsdId) -> Position) -> SmallVec<OsdId, 6> {
        let ranked = ranked(id, candidates);
        let positions: Vec<Position> = ranked.iter().map(|(_, candidate)| position(candidate.osd)).collect();
        self.choose(&positions).into_iter().map(|rank| ranked[rank].1.osd).collect()
    }

    /// One of the cheapest stripes on these OSDs. All of those survive the same number of failures.
    pub fn best_on(&self, osds: &[Position]) -> Vec<Position> {
        self.choose(osds).into_iter().map(|at| osds[at]).collect()
    }

    /// The cost of one more shard beside `others`.
    pub fn cost(&self, at: Position, others: &[Position]) -> Cost {
        self.cost_beside(at, Neighbours::of(at, others))
    }

    fn total(&self, shards: &[Position]) -> Cost {
        (0..shards.len()).map(|shard| self.cost(shards[shard], &shards[..shard])).fold(Cost::default(), Cost::plus)
    }

    /// Whether no stripe on the layout is placed better. It looks at no other OSD.
    pub fn is_best(&self, shards: &[Position]) -> bool {
        self.worth_moving(self.total(shards)) <= self.worth_moving(self.lowest)
    }

    /// The shards to move, as bits. `free` has each OSD that holds none of them and has space for one.
    pub fn misplaced(&self, shards: &[Position], free: &[Position]) -> u64 {
        let (mut shards, mut free, mut moved) = (shards.to_vec(), free.to_vec(), 0);
        loop {
            let beside: Vec<Neighbours> = free.iter().map(|at| Neighbours::of(*at, &shards)).collect();
            let improvement = |(from, &old): (usize, &Position)| {
                let cost = |at: Position, all: Neighbours| self.worth_moving(self.cost_beside(at, all.without(at, old)));
                let now = cost(old, Neighbours::of(old, &shards));
                let (then, to) = free.iter().zip(&beside).enumerate().map(|(to, (at, all))| (cost(*at, *all), to)).min()?;
                (then < now).then_some((now, from, to))
            };
            let Some((_, from, to)) = shards.iter().enumerate().filter_map(improvement).max() else { return moved };
            moved |= 1 << from;
            shards[from] = free.swap_remove(to);
        }
    }

    /// Without parity, spreading a stripe only adds to the disks that it cannot do without.
    fn worth_moving(&self, cost: Cost) -> Cost {
        if self.code.m == 0 { Cost { pairs: [0; 3], ..cost } } else { cost }
    }

    /// The indexes of up to n OSDs, in order. Of equally good ones it takes the first.
    fn choose(&self, osds: &[Position]) -> Vec<usize> {
        let mut left: Vec<(usize, Neighbours)> = (0..osds.len()).map(|at| (at, Neighbours::default())).collect();
        let mut chosen = Vec::with_capacity(self.code.n());
        while chosen.len() < self.code.n() {
            let Some(best) = (0..left.len()).min_by_key(|i| self.cost_beside(osds[left[*i].0], left[*i].1)) else { break };
            let (taken, _) = left.remove(best);
            left.iter_mut().for_each(|(at, beside)| *beside = beside.with(osds[*at], osds[taken]));
            chosen.push(taken);
        }
        chosen.sort_unstable();
        chosen
    }

    fn cost_beside(&self, at: Position, Neighbours(counts @ [device, host, zone]): Neighbours) -> Cost {
        let excess = [0, 1, 2].map(|level| usize::from(self.protects[level] && counts[level] >= usize::from(self.code.m)));
        Cost { excess, other_class: at.is_other_class.into(), pairs: [host, device, zone] }
    }
}
