//! Draws the plan of a seed. Each seed turns off about half of the features, and draws the weights of the others.

mod episodes;

use super::actions::{self, ACTIONS, Action, Draw, Mode};
use super::feature::Feature;
use super::plan::{Plan, Step, Values};
use crate::Bug;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::Code;

/// | Setting | Meaning |
/// |---|---|
/// | `hosts`, `disks` | The hosts with OSDs, and the OSDs of each. One host is a single process |
/// | `voters` | Further hosts, which have only metadata |
/// | `k`, `m` | The code |
/// | `segment_kib`, `segments`, `hard_disks` | The geometry and the class of each OSD |
/// | `pace` | The percentage of disk operations that take up to 3 ms |
/// | `checkpoint_kib`, `tight_memory` | The distance of metadata checkpoints, and a memory budget of 512 KiB |
/// | `cold_ms` | The age at which data is packed and compacted. 0 keeps the shipped thresholds |
/// | `day` | The seconds of a lifecycle day |
/// | `skew` | The clocks of the hosts differ by seconds, and those of the clients by weeks |
/// | `place` | The bucket that the mounts start on |
/// | `ruin` | The run ends with damage beyond the code |
/// | `commits` | The committed state is judged after each program, and with 2 also after each command of a mount. Those reads also warm the leader's cache |
/// | `jitter` | Messages and the kernel's invalidations take up to this many milliseconds longer |
/// | `small_mounts` | Mounts cache almost nothing, and publish few extents at a time |
/// | `lease` | The seconds of a lease. 0 keeps the shipped one |
/// | `node_parity` | Remote clients have `parity=nodes`. Otherwise they choose, and few plans write enough for a trial |
/// | `grows` | The cluster begins with one disk or one host, and grows to its layout before the first step |
/// | `closing_mounts` | One bit for each mount that learns of no `sync`, and so commits at a close and a rename. The others then also get a `sync` that discards its error |
/// | `previous_level` | A networked cluster begins at format level 9, until a step `upgrade` |
/// | `archives` | Remote mounts save their closed new files when a session ends, and put them back. No fault then excuses the loss of such a file |
pub const SETTINGS: &[&str] = &[
    "seed",
    "hosts",
    "disks",
    "voters",
    "k",
    "m",
    "segment_kib",
    "segments",
    "hard_disks",
    "pace",
    "checkpoint_kib",
    "tight_memory",
    "cold_ms",
    "day",
    "skew",
    "place",
    "ruin",
    "commits",
    "jitter",
    "small_mounts",
    "lease",
    "node_parity",
    "grows",
    "closing_mounts",
    "previous_level",
    "archives",
];

/// Hosts, disks, further voters, K and M. Three devices in one process are left out: one alone cannot tell which log is the newest.
const SINGLE: [[u64; 5]; 8] = [
    [1, 1, 0, 1, 0],
    [1, 2, 0, 1, 1],
    [1, 4, 0, 1, 2],
    [1, 4, 0, 2, 2],
    [1, 4, 0, 2, 1],
    [1, 4, 0, 2, 1],
    [1, 6, 0, 4, 2],
    [1, 6, 0, 4, 2],
];
const NETWORKED: [[u64; 5]; 7] =
    [[3, 2, 0, 4, 2], [3, 2, 0, 2, 1], [3, 1, 0, 2, 1], [4, 1, 0, 2, 1], [3, 1, 0, 1, 1], [2, 2, 1, 1, 1], [3, 2, 0, 2, 2]];

/// These features compete for space, and their faults need several of them in a certain order. One seed in four has little else.
const SPACE: [Feature; 6] = [Feature::Bulk, Feature::Full, Feature::Copies, Feature::Clones, Feature::Backups, Feature::Repacking];

/// The actions that change or remove the file at their `path`.
const CHANGES: [&str; 8] = ["write", "update", "save", "truncate", "punch", "unlink", "put", "delete"];

/// A segment that holds any stripe whole, as on a real device.
const SEGMENT_KIB: u64 = 4352;

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// Two seeds in three. It takes nothing from the random stream, and is independent of the settings that `Setup` derives from the seed.
fn node_parity(seed: u64) -> u64 {
    Rng::new(seed ^ 0x9a217).below(3).min(1)
}

/// One seed in four begins at the previous format level. It takes nothing from the plan's random stream.
fn previous_level(seed: u64) -> u64 {
    u64::from(Rng::new(seed ^ 0x01de7).below(4) == 0)
}

/// Two in three of those raise the level at some step.
fn add_upgrade(seed: u64, focus: [u64; 3], steps: &mut Vec<Step>) {
    let mut generator = Generator { rng: Rng::new(seed ^ 0x7a15e), focus, is_small: true };
    if generator.rng.below(3) > 0 {
        let step = generator.named("upgrade");
        steps.insert(generator.rng.below(steps.len() as u64) as usize, step);
    }
}

/// One seed in three, if the layout is one that a cluster without a chosen code can reach. It takes nothing from the plan's random stream.
fn grows(seed: u64, [hosts, disks, _, k, m]: [u64; 5]) -> bool {
    let has_default_code = Code::default_for(disks as usize) == Code::new(k as u8, m as u8);
    (hosts >= 3 || hosts == 1 && disks >= 4 && has_default_code) && Rng::new(seed ^ 0x620f).below(3) == 0
}

/// One seed in three has one or two such mounts. It takes nothing from the plan's random stream.
fn closing_mounts(seed: u64) -> u64 {
    let mut rng = Rng::new(seed ^ 0xc105e);
    if rng.below(3) == 0 { 1 + rng.below(6) } else { 0 }
}

/// One seed in three begins with a fast class, and later sets or removes one. It takes nothing from the plan's random stream.
/// On the small devices of a plan that `fills` the cluster, short writes also fill the flash.
fn add_flash(seed: u64, focus: [u64; 3], fills: bool, steps: &mut Vec<Step>) {
    let mut generator = Generator { rng: Rng::new(seed ^ 0xf1a54), focus, is_small: true };
    if generator.rng.below(3) > 0 {
        return;
    }

    let [mut first, later] = ["fast-class"; 2].map(|name| generator.named(name));
    first.values.set("off", 0);
    first.values.set("overlap", 0);
    steps.insert(generator.rng.below(steps.len() as u64) as usize, later);
    if fills {
        steps.insert(generator.rng.below(steps.len() as u64) as usize, generator.named("flood-flash"));
    }
    steps.insert(0, first);
}

/// One seed in three begins with compression, and later sets it again. It takes nothing from the plan's random stream.
fn add_compression(seed: u64, focus: [u64; 3], steps: &mut Vec<Step>) {
    let mut generator = Generator { rng: Rng::new(seed ^ 0x257d), focus, is_small: true };
    if generator.rng.below(3) > 0 {
        return;
    }

    let [mut first, later] = ["compress"; 2].map(|name| generator.named(name));
    for name in ["site", "off", "overlap"] {
        first.values.set(name, 0);
    }
    steps.insert(generator.rng.below(steps.len() as u64) as usize, later);
    steps.insert(0, first);
}

/// Half of the seeds get each of these steps, if they have its feature. It takes nothing from the plan's random stream.
fn add_rights(seed: u64, focus: [u64; 3], features: &[Feature], steps: &mut Vec<Step>) {
    let mut generator = Generator { rng: Rng::new(seed ^ 0x9e091e), focus, is_small: true };
    for name in ["share-folder", "copy-version", "set-token"] {
        let step = generator.named(name);
        if features.contains(&step.action.feature) && generator.rng.coin() {
            steps.insert(1 + generator.rng.below(steps.len() as u64) as usize, step);
        }
    }
}

/// Lets each fault that the plan has meet closed files that nobody has synced. It takes nothing from the plan's random stream.
fn add_moves(seed: u64, focus: [u64; 3], features: &[Feature], steps: &mut Vec<Step>) {
    let mut generator = Generator { rng: Rng::new(seed ^ 0x307e5), focus, is_small: true };
    for faults in [&["isolate"][..], &["isolate", "power-cut"], &["blackout"]] {
        let scene = generator.around_move(faults, 30);
        if scene.iter().all(|step| features.contains(&step.action.feature)) {
            let place = generator.rng.below(steps.len() as u64) as usize;
            steps.splice(place..place, scene);
        }
    }
}

fn features_of(bug: Bug) -> &'static [Feature] {
    match bug {
        Bug::UncheckedReplace => &[Feature::Operating],
        Bug::BlindFlush | Bug::UnflushedPut | Bug::UnfencedDrop | Bug::RenumberedRetry => &[Feature::Outages],
        Bug::StaleMirror => &[Feature::Degraded, Feature::Outages],
        Bug::MissingFence | Bug::LateWrite => &[Feature::LostMounts],
        Bug::FullAtHalf | Bug::OverstatedSpace => &[Feature::Full],
        _ => &[],
    }
}

struct Generator {
    rng: Rng,
    /// The bucket, the file and the site that most steps use, so that features meet.
    focus: [u64; 3],
    is_small: bool,
}

impl Generator {
    fn value(&mut self, draw: Draw) -> u64 {
        let rng = &mut self.rng;
        let mut mostly = |focus: u64, others: &[u64]| if rng.below(4) > 0 { focus } else { pick(rng, others) };
        match draw {
            Draw::Place => mostly(self.focus[0], &[0, 1, 2, 2, 3, 4, 11]),
            Draw::Shared => mostly(self.focus[1], &[0, 1, 2]),
            Draw::Site => mostly(0, &[0, self.focus[2]]),
            Draw::Path => rng.below(actions::PATHS),
            Draw::InTree => mostly(u64::from(self.focus[0] != 2), &[0, 1]),
            Draw::Below(end) => rng.below(end),
            Draw::OneOf(choices) => pick(rng, choices),
            Draw::Percent(percent) => u64::from(rng.below(100) < percent),
            Draw::LargeKib if self.is_small => 0,
            Draw::LargeKib => pick(rng, &[0, 300, 1024, 2500]),
            Draw::Kib if self.is_small => pick(rng, &[0, 1, 3, 8, 12, 20, 40, 70]),
            Draw::Kib => pick(rng, &[0, 1, 3, 12, 20, 70, 70, 300, 300, 1024, 2500, 9000]),
        }
    }

    fn step(&mut self, action: &'static Action) -> Step {
        let mut values = Values(action.arguments.iter().map(|(name, draw)| (*name, self.value(*draw))).collect());
        values.set("pause", pick(&mut self.rng, &[0, 0, 0, 0, 0, 1, 20, 20, 300, 1500]));
        values.set("overlap", u64::from(self.rng.below(4) == 0));
        values.set("seed", 1 + self.rng.below(9999));
        Step { action, values }
    }

    /// `weights` has one entry for each action.
    fn weighted(&mut self, weights: &[u64]) -> Step {
        let mut left = self.rng.below(weights.iter().sum());
        let chosen = weights.iter().position(|weight| left.checked_sub(*weight).map(|rest| left = rest).is_none());
        self.step(&ACTIONS[chosen.expect("the draw is below the sum")])
    }

    fn named(&mut self, name: &str) -> Step {
        self.step(actions::named(name).expect("the table has the action"))
    }

    /// A census of owners that begins just before `next`, in its bucket if it names one.
    fn census_for(&mut self, next: &mut Step) -> Step {
        let mut census = self.named("owner-quota");
        let has_place = next.action.arguments.iter().any(|(name, _)| *name == "place");
        census.values.set("place", if has_place { next.values.get("place") } else { self.focus[0] % 2 });
        census.values.set("again", u64::from(self.rng.below(4) > 0));
        census.values.set("kib", 0);
        census.values.set("overlap", 1);
        next.values.set("pause", 300);
        census
    }

    /// A write that is under way when a fault or an operator's change begins.
    fn work_for(&mut self, fault: &mut Step) -> Step {
        let mut work = self.named("stream");
        work.values.set("mount", fault.values.get("mount"));
        work.values.set("overlap", 1);
        fault.values.set("pause", self.rng.below(3 * work.values.get("gap")));
        work
    }

    /// Gives a download a large object, and changes that object while the download pauses.
    fn around_download(&mut self, download: Step) -> [Step; 3] {
        let (create, change) = (pick(&mut self.rng, &["write", "put"]), pick(&mut self.rng, &CHANGES));
        let path = download.values.get("path");
        let mut steps = [self.named(create), download, self.named(change)];
        for (step, (pause, overlap)) in steps.iter_mut().zip([(0, 0), (0, 1), (500, 0)]) {
            [("path", path), ("pause", pause), ("overlap", overlap)].into_iter().for_each(|(name, value)| step.values.set(name, value));
        }
        if !self.is_small {
            steps[0].values.set("kib", pick(&mut self.rng, &[1024, 2500, 9000]));
        }
        steps
    }

    /// A source gains much data and loses it, with a round after each. Its replica promises to keep the point between.
    fn damage_between_rounds(&mut self, has_bulk: bool) -> Vec<Step> {
        let (add, remove) = if has_bulk && self.rng.coin() { ("make-many", "thin") } else { ("write-sparse", "free") };
        let mut steps = Vec::from([add, "sync-replica", remove, "sync-replica"].map(|name| self.named(name)));
        steps.iter_mut().for_each(|step| step.values.set("overlap", 0));
        steps
    }

    /// The `faults` begin while a mount moves files in. An isolation lasts `seconds`, and a power cut hits the leader.
    /// The next mount then uses the directory.
    fn around_move(&mut self, faults: &[&str], seconds: u64) -> Vec<Step> {
        let mut work = self.named("move-in");
        let (mount, dir) = (work.values.get("mount"), work.values.get("dir"));
        work.values.set("overlap", 1);
        let span_ms = 100 + work.values.get("count") * work.values.get("gap");

        let mut steps = vec![work];
        for name in faults {
            let mut fault = self.named(name);
            let values = match *name {
                "isolate" => vec![("mount", mount), ("seconds", seconds), ("evict", 0), ("pause", self.rng.below(span_ms))],
                "power-cut" => vec![("site", 0), ("host", actions::faults::LEADER), ("pause", self.rng.below(700 * seconds))],
                _ => vec![("pause", self.rng.below(span_ms))],
            };
            values.into_iter().for_each(|(name, value)| fault.values.set(name, value));
            steps.push(fault);
        }

        let mut meddle = self.named("meddle");
        meddle.values.set("mount", (mount + 1) % 3);
        meddle.values.set("dir", dir);
        steps.push(meddle);
        steps
    }

    /// A disk misses a synced write, and returns with the next start.
    fn stale_disk(&mut self) -> [Step; 3] {
        let mut steps = ["hurt-disk", "write", "power-cut"].map(|name| self.named(name));
        steps[0].values.set("how", 3);
        steps[1].values.set("sync", 1);
        steps[1].values.set("overlap", 0);
        steps
    }

    /// Steps that leave a bucket with many files, and with dead bytes between them.
    fn ageing(&mut self) -> Vec<Step> {
        let mut steps = vec![self.named("make-many"), self.named("make-many"), self.named("idle"), self.named("thin")];
        for (step, set) in [(0, 0), (1, 1), (3, 2)] {
            steps[step].values.set("set", set);
            steps[step].values.set("overlap", 0);
        }
        steps
    }
}

impl Plan {
    /// A planted bug limits the plans to the layouts and the feature that run its code.
    pub fn draw(seed: u64, bug: Option<Bug>) -> Plan {
        if bug.is_some_and(Bug::is_in_episodes) {
            return Plan::draw_episodes(seed);
        }
        let mut rng = Rng::new(seed ^ 0x5ea2c4);
        let has_faults = rng.below(4) > 0;
        let is_about_space = rng.below(4) == 0;
        let needed = bug.map_or(&[][..], features_of);
        let is_on = |feature: &&Feature| match feature {
            Feature::Files => true,
            Feature::Flash | Feature::Compression => false,
            _ if needed.contains(feature) => true,
            _ if is_about_space && SPACE.contains(feature) => rng.below(5) > 0,
            _ if is_about_space => (has_faults || !feature.is_fault()) && rng.below(4) == 0,
            Feature::Full => rng.below(6) == 0,
            _ if feature.is_fault() => has_faults && rng.below(3) > 0,
            _ => rng.coin(),
        };
        let features: Vec<Feature> = Feature::ALL.iter().filter(is_on).copied().collect();
        let has = |feature| features.contains(&feature);
        let is_networked = rng.below(5) < 3;
        let layouts = match bug {
            // With parity, a replacement loses nothing that the plan could not lose anyway.
            Some(Bug::UncheckedReplace) => &SINGLE[..1],
            // Only a cluster with a spare OSD moves shards.
            Some(Bug::UnfencedDrop) => &NETWORKED[3..5],
            _ if bug.map_or(is_networked, Bug::is_networked) => &NETWORKED,
            _ => &SINGLE,
        };
        let [hosts, disks, voters, k, m] = pick(&mut rng, layouts);
        // Small segments fill and are cleaned within a few steps. They hold only small stripes.
        let is_small = !has(Feature::Bulk) && !has(Feature::Full) && rng.coin();
        let has_large_stripes = !is_small && !has(Feature::Full) && rng.below(4) == 0;
        let (segment_kib, segments) = match (is_small, has_large_stripes) {
            (true, _) => (pick(&mut rng, &[512, 1024]), 64),
            (_, true) => (17 << 10, 24),
            // Below 16 segments, an OSD keeps no reserve for the rewriter.
            _ if has(Feature::Full) => (SEGMENT_KIB, pick(&mut rng, &[12, 16, 16, 17])),
            _ => (SEGMENT_KIB, 48),
        };
        let flat_chance = if has(Feature::Versions) { 3 } else { 0 };
        let focus = [if rng.below(10) < flat_chance { 2 } else { rng.below(2) }, rng.below(3), u64::from(has(Feature::Replicas))];
        let values = [
            seed,
            hosts,
            disks,
            voters,
            k,
            m,
            segment_kib,
            segments,
            u64::from(has_large_stripes && rng.coin()),
            // A full device that cleans in no time at all would do so for ever in one moment.
            pick(&mut rng, &[10, 10, 50, if has(Feature::Full) { 10 } else { 0 }]),
            pick(&mut rng, &[64, 256]),
            u64::from(is_small && hosts == 1 && rng.coin()),
            if rng.below(10) == 0 { 0 } else { pick(&mut rng, &[300, 3000, 20_000]) },
            pick(&mut rng, &[5, 20]),
            u64::from(has_faults && rng.coin()),
            focus[0] % 2,
            u64::from(rng.below(3) == 0 && has_faults),
            u64::from(rng.below(4) > 0),
            pick(&mut rng, &[0, 3, 10]),
            u64::from(rng.below(3) == 0),
        ];
        let mut settings = Values(SETTINGS.iter().copied().zip(values).collect());
        settings.set("node_parity", u64::from(hosts > 1) * node_parity(seed));
        settings.set("grows", u64::from(bug.is_none() && grows(seed, [hosts, disks, voters, k, m])));
        settings.set("closing_mounts", u64::from(bug.is_none()) * closing_mounts(seed));
        settings.set("previous_level", u64::from(hosts > 1 && bug.is_none() && !settings.is("grows")) * previous_level(seed));

        let least = |feature: &Feature| if is_about_space && SPACE.contains(feature) || needed.contains(feature) { 2 } else { 0 };
        let factor = |feature: &Feature| match feature {
            Feature::Flash | Feature::Compression => 0,
            _ => u64::from(has(*feature)) << (least(feature) + rng.below(3)),
        };
        let factors: Vec<u64> = Feature::ALL.iter().map(factor).collect();
        let weights: Vec<u64> = ACTIONS.iter().map(|action| action.weight * factors[action.feature as usize]).collect();
        let count = if is_about_space { 4 + rng.below(30) } else { 30 + rng.below(70) };
        let (mut generator, mut steps) = (Generator { rng, focus, is_small }, Vec::new());
        // Most steps on versions do nothing until the bucket has them.
        if has(Feature::Versions) && generator.rng.below(4) > 0 {
            steps.push(generator.named("versioning"));
            // Later, most plans have suspended versioning or set another quota.
            if has(Feature::Quotas) && generator.rng.coin() {
                steps.push(generator.named("exceed-quota"));
            }
        }
        // In production, rounds run all the time.
        let has_rounds = has(Feature::Replicas) && generator.rng.coin();
        if has_rounds {
            steps.push(generator.named("replicate"));
        }
        if is_about_space && has(Feature::Bulk) {
            steps.extend(generator.ageing());
        }
        if hosts == 1 && has(Feature::Degraded) && has(Feature::Outages) && generator.rng.below(3) == 0 {
            steps.extend(generator.stale_disk());
        }
        for _ in 0..count {
            let mut step = generator.weighted(&weights);
            let is_rare = matches!(step.action.name, "restore" | "clone" | "change-owners" | "power-cut" | "restart");
            if has(Feature::Quotas) && is_rare && generator.rng.coin() {
                steps.push(generator.census_for(&mut step));
            }
            if (step.action.mode == Mode::Fault || step.action.feature == Feature::Operating) && generator.rng.coin() {
                steps.push(generator.work_for(&mut step));
            }
            // A round matters most on each side of a step that removes much.
            let removes_much = matches!(step.action.name, "thin" | "free" | "restore");
            if has_rounds && removes_much {
                steps.push(generator.named("sync-replica"));
            }
            match step.action.name {
                "download" => steps.extend(generator.around_download(step)),
                "spoil-parity" => steps.extend([step, generator.named("stream")]),
                _ => steps.push(step),
            }
            if has_rounds && (removes_much || generator.rng.below(16) == 0) {
                steps.push(generator.named("sync-replica"));
            }
        }
        // A promotion ends what a replica has promised about its points.
        if has_rounds {
            steps.extend(generator.damage_between_rounds(has(Feature::Bulk)));
            steps.push(generator.named("settle"));
        }
        // The checker of a race's names knows no file that appears after it was seen absent.
        if hosts > 1 && bug.is_none() && steps.iter().all(|step| step.action.name != "race") {
            settings.set("archives", 1);
            add_moves(seed, focus, &features, &mut steps);
        }
        if bug.is_none() {
            add_flash(seed, focus, has(Feature::Full), &mut steps);
        }
        if bug.is_none() {
            add_compression(seed, focus, &mut steps);
            add_rights(seed, focus, &features, &mut steps);
        }
        if settings.is("previous_level") {
            add_upgrade(seed, focus, &mut steps);
        }
        // A run ends by using a promise.
        let is_ending = |action: &Action| action.is_ending() || is_about_space && action.name == "fill";
        let endings = ACTIONS.iter().filter(|action| is_ending(action) && has(action.feature));
        steps.extend(Vec::from_iter(endings).into_iter().map(|action| generator.step(action)));
        if settings.is("grows") && has(Feature::Full) {
            steps.extend(["free", "fill-short"].map(|name| generator.named(name)));
        }
        Plan { settings, steps }
    }
}
