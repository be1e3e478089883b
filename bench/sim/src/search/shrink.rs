//! Shortens a plan while the same property fails.

use super::plan::Step;
use super::{Plan, run};
use crate::{Bug, Failure};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Drops whole episodes, whole features, whole actions, ever shorter runs of steps, and then the pauses and overlaps.
/// It starts no run after `time`.
pub fn shrink(plan: &Plan, failure: Failure, bug: Option<Bug>, time: Duration) -> (Plan, Failure) {
    let (begun, mut best) = (Instant::now(), (plan.clone(), failure));
    let attempt = |best: &mut (Plan, Failure), plan: Plan| {
        let failure = (begun.elapsed() < time).then(|| run(&plan, bug, false).err()).flatten();
        failure.filter(|failure| failure.promise == best.1.promise).map(|failure| *best = (plan, failure)).is_some()
    };

    // A run ends at its failure, so the failing episode alone is the cheapest attempt, and often enough.
    let failing = plan.steps[..best.1.steps.saturating_sub(1).min(plan.steps.len())].iter().filter(|step| ends_episode(step)).count();
    let episodes = Vec::from_iter(plan.steps.split_inclusive(ends_episode));
    if episodes.len() > 1 && failing < episodes.len() {
        for earlier in [0, 1, 3, 7, 15].into_iter().filter(|earlier| *earlier < failing).chain([failing]) {
            if attempt(&mut best, Plan { steps: episodes[failing - earlier..=failing].concat(), ..plan.clone() }) {
                break;
            }
        }
    }

    let features = BTreeSet::from_iter(best.0.steps.iter().map(|step| step.action.feature));
    for feature in features.into_iter().rev() {
        let mut shorter = best.0.clone();
        shorter.steps.retain(|step| step.action.feature != feature);
        attempt(&mut best, shorter);
    }

    for name in BTreeSet::from_iter(best.0.steps.iter().map(|step| step.action.name)) {
        let mut shorter = best.0.clone();
        shorter.steps.retain(|step| step.action.name != name);
        attempt(&mut best, shorter);
    }

    let mut len = best.0.steps.len().div_ceil(2).max(1);
    loop {
        let (before, mut end) = (best.0.steps.len(), best.0.steps.len());
        while end > 0 {
            let (start, mut shorter) = (end.saturating_sub(len), best.0.clone());
            shorter.steps.drain(start..end);
            attempt(&mut best, shorter);
            end = start;
        }
        if len == 1 && best.0.steps.len() == before {
            break;
        }
        len = len.min(best.0.steps.len()).div_ceil(2).max(1);
    }

    for name in ["overlap", "pause"] {
        let mut simpler = best.0.clone();
        simpler.steps.iter_mut().for_each(|step| step.values.set(name, 0));
        attempt(&mut best, simpler);
    }

    best
}

fn ends_episode(step: &Step) -> bool {
    step.action.name == "check"
}
