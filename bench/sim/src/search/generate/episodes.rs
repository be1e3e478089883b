//! Draws many short episodes for one running cluster. Each has two or three features, two small files, pauses, and a check at its end.

use super::{Generator, closing_mounts, node_parity, pick, previous_level};
use crate::search::actions::{ACTIONS, Action, Mode};
use crate::search::feature::Feature;
use crate::search::mounts::MOUNTS;
use crate::search::plan::{Plan, Step, Values};
use holdfast_objstore_base::sim::Rng;

/// Enough to hide the cost of forming and dissolving the cluster, and few enough for a quick replay.
const EPISODES: usize = 40;
/// Hosts, disks, K and M.
const LAYOUTS: [[u64; 4]; 3] = [[1, 2, 1, 1], [3, 1, 2, 1], [3, 1, 1, 1]];
const FEATURES: [Feature; 7] =
    [Feature::Races, Feature::SharedWrites, Feature::Locks, Feature::Mappings, Feature::Copies, Feature::Objects, Feature::Snapshots];
/// It has a directory of its own.
const BYSTANDER_FILE: u64 = 7;
/// These take long, or leave the episode's files.
const LEFT_OUT: [&str; 6] = ["race", "schedule", "download", "stream", "write-sparse", "free"];

impl Plan {
    pub fn draw_episodes(seed: u64) -> Plan {
        let mut rng = Rng::new(seed ^ 0xe9150de5);
        let [hosts, disks, k, m] = pick(&mut rng, &LAYOUTS);
        let settings = Values(vec![
            ("seed", seed),
            ("hosts", hosts),
            ("disks", disks),
            ("k", k),
            ("m", m),
            ("segment_kib", 1024),
            ("segments", 64),
            ("pace", pick(&mut rng, &[0, 10, 50])),
            ("checkpoint_kib", 256),
            ("cold_ms", pick(&mut rng, &[0, 300, 3000])),
            ("day", 20),
            ("commits", 2),
            ("jitter", pick(&mut rng, &[0, 3, 10])),
            ("small_mounts", u64::from(rng.below(3) == 0)),
            ("lease", 5),
            ("node_parity", u64::from(hosts > 1) * node_parity(seed)),
            ("closing_mounts", closing_mounts(seed)),
            ("previous_level", u64::from(hosts > 1) * previous_level(seed)),
            ("archives", u64::from(hosts > 1 && Rng::new(seed ^ 0xa2c41).coin())),
        ]);

        let mut generator = Generator { rng, focus: [0; 3], is_small: true };
        let mut steps = Vec::new();

        if generator.rng.below(4) == 0 {
            let mut versioning = generator.named("versioning");
            versioning.values = Values(vec![("tree", 1)]);
            steps.push(versioning);
        }

        for _ in 0..EPISODES {
            steps.extend(generator.episode());
        }
        if hosts > 1 {
            generator.add_lingering(&mut steps);
        }
        if settings.is("archives") {
            steps.extend(generator.around_move(&["isolate"], 10));
            steps.push(generator.named("check"));
        }
        Plan { settings, steps }
    }
}

impl Generator {
    fn episode(&mut self) -> Vec<Step> {
        let features = [Feature::Files, pick(&mut self.rng, &FEATURES), pick(&mut self.rng, &FEATURES)];
        let is_on = |action: &Action| features.contains(&action.feature) && action.mode == Mode::Call && !LEFT_OUT.contains(&action.name);
        let weight = |action: &Action| if action.feature == Feature::Files { action.weight } else { 2 * action.weight };
        let weights = Vec::from_iter(ACTIONS.iter().map(|action| if is_on(action) { weight(action) } else { 0 }));

        let files = [0, pick(&mut self.rng, &[1, 3])];
        let first = self.rng.below(MOUNTS as u64);
        let mounts = [first, first, (first + 1) % MOUNTS as u64];

        let mut steps = if self.rng.coin() { self.behind_the_queue(&files, first) } else { Vec::new() };
        for _ in 0..4 + self.rng.below(6) {
            let mut step = self.weighted(&weights);
            self.confine(&mut step, &files, &mounts);
            steps.push(step);
        }

        // A later place comes first, so that an insertion moves none of the others.
        let mut places = Vec::from_iter((0..1 + self.rng.below(3)).map(|_| self.rng.below(steps.len() as u64 - 1) as usize));
        places.sort_unstable();
        for place in places.into_iter().rev() {
            if self.rng.below(4) > 0 {
                self.add_intruder(&mut steps, place);
            }

            let is_gateway = steps[place].action.feature == Feature::Objects;
            let name = if self.rng.below(12) == 0 { "strike-in-call" } else { "hold" };
            let mut pause = self.named(name);
            pause.values.set("mount", if is_gateway { MOUNTS as u64 } else { steps[place].values.get("mount") });
            pause.values.set("pause", 0);

            steps[place].values.set("overlap", 1);
            steps[place + 1].values.set("pause", pick(&mut self.rng, &[1, 10, 30]));
            steps.insert(place, pause);
        }

        if self.rng.below(5) == 0 {
            self.add_shortage(&mut steps, first);
        }
        steps.push(Step { values: Values(vec![("pause", pick(&mut self.rng, &[30, 200]))]), ..self.named("check") });
        steps
    }

    /// One further episode, in which a mount is cut off beyond its lease.
    fn add_lingering(&mut self, steps: &mut Vec<Step>) {
        let ends = Vec::from_iter((1..=steps.len()).filter(|end| steps[end - 1].action.name == "check"));
        let place = pick(&mut self.rng, &ends);

        let mut linger = self.named("linger");
        linger.values.set("seconds", 0);
        steps.splice(place..place, [linger, self.named("check")]);
    }

    /// Space goes away before one of the steps. Small files mostly fit into reserved blocks, so a full filesystem is the rarer kind.
    fn add_shortage(&mut self, steps: &mut Vec<Step>, mount: u64) {
        let name = if self.rng.below(4) == 0 { "fill-filesystem" } else { "refuse-stripes" };
        let mut shortage = self.named(name);
        shortage.values.set("pause", 0);
        shortage.values.set("seconds", pick(&mut self.rng, &[1, 2, 5, 15]));
        if name == "refuse-stripes" {
            shortage.values.set("mount", mount);
        }

        // A file of this size needs a stripe. The later steps come while it waits.
        let mut write = self.named("write");
        self.confine(&mut write, &[0, BYSTANDER_FILE], &[mount]);
        write.values.set("kib", 70);
        write.values.set("pause", 100);
        let place = self.rng.below(steps.len() as u64) as usize;
        steps[place].values.set("pause", pick(&mut self.rng, &[0, 300, 1000]));
        steps.splice(place..place, [shortage, write]);
    }

    /// A mount closes a file that nobody recalls, and then updates another in place. The next steps meet its queue with entries.
    fn behind_the_queue(&mut self, files: &[u64], mount: u64) -> Vec<Step> {
        let mut steps = vec![self.named("write"), self.named("update")];
        for (step, files) in steps.iter_mut().zip([&[BYSTANDER_FILE][..], files]) {
            self.confine(step, files, &[mount]);
            step.values.set("sync", 0);
            step.values.set("overlap", 0);
        }
        steps
    }

    /// Steps leave a file alone while another uses it. An intruder does not: it comes just before or after the step at `place`,
    /// from the next mount, and reads the file again at the end.
    fn add_intruder(&mut self, steps: &mut Vec<Step>, place: usize) {
        let files = [steps[place].values.get("path").max(steps[place].values.get("file"))];
        let mounts = [(steps[place].values.get("mount") + 1) % MOUNTS as u64];
        for (name, at) in [("read", steps.len()), ("intrude", place + usize::from(self.rng.coin()))] {
            let mut step = self.named(name);
            self.confine(&mut step, &files, &mounts);
            steps.insert(at, step);
        }
    }

    /// Makes a step short, and turns it to the episode's files and mounts.
    fn confine(&mut self, step: &mut Step, files: &[u64], mounts: &[u64]) {
        for (name, value) in &mut step.values.0 {
            *value = match *name {
                "path" | "to" | "file" => pick(&mut self.rng, files),
                "mount" | "other" => pick(&mut self.rng, mounts),
                "place" | "into" | "name" | "seconds" => 0,
                "pause" => pick(&mut self.rng, &[0, 0, 1, 10]),
                // A shorter file is not copied by reference.
                "kib" if step.action.name == "copy" => 256,
                "count" if step.action.name == "copy" => 1,
                "count" | "gap" => (*value).min(3),
                "calls" => (*value).min(6),
                _ => *value,
            };
        }
    }
}
