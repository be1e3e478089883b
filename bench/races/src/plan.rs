//! What a seed draws: a workload, two to four of its calls, and its settings.
//!
//! A race between two calls rarely shows in a mix of all calls, and shows within seconds in a small subset.
//! A call's prefix is its role: `w-` changes something, `r-` checks it, and `n-` only disturbs.

use crate::workloads::{WORKLOADS, Workload};
use holdfast_objstore_base::rng::Rng;
use std::fmt;

pub struct Plan {
    pub workload: &'static Workload,
    words: Vec<&'static str>,
}

pub fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.below(items.len() as u64) as usize]
}

impl Plan {
    /// `without` has workloads, words, and combinations of words such as `w-map+large`.
    pub fn draw(seed: u64, without: &[&str]) -> Self {
        let mut rng = Rng::new(seed);
        let allowed = WORKLOADS.iter().filter(|workload| !without.contains(&workload.name));
        let weighted = Vec::from_iter(allowed.flat_map(|workload| std::iter::repeat_n(workload, workload.weight)));
        let workload = pick(&mut rng, &weighted);
        loop {
            let plan = Self::draw_for(workload, &mut rng);
            let is_excluded = without.iter().any(|words| words.split('+').all(|word| plan.has(word)));
            if (workload.is_valid)(&plan) && !is_excluded {
                return plan;
            }
        }
    }

    fn draw_for(workload: &'static Workload, rng: &mut Rng) -> Self {
        let mut words = Vec::new();
        for role in ["w-", "r-"] {
            let calls = Vec::from_iter(workload.calls.iter().copied().filter(|call| call.starts_with(role)));
            words.push(pick(rng, &calls));
        }
        for _ in 0..rng.below(3) {
            words.push(pick(rng, workload.calls));
        }
        words.sort_unstable();
        words.dedup();
        words.extend(workload.settings.iter().map(|choices| pick(rng, choices)));
        Self { workload, words }
    }

    /// The error is the first unknown word.
    pub fn parse(text: &str) -> Result<Self, &str> {
        let mut given = text.split_whitespace();
        let name = given.next().unwrap_or_default();
        let workload = WORKLOADS.iter().find(|workload| workload.name == name).ok_or(name)?;
        let known = || workload.calls.iter().chain(workload.settings.iter().copied().flatten()).copied();
        let words = given.map(|word| known().find(|known| *known == word).ok_or(word)).collect::<Result<_, _>>()?;
        Ok(Self { workload, words })
    }

    pub fn has(&self, word: &str) -> bool {
        self.words.contains(&word)
    }

    pub fn has_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.has(word))
    }

    /// One of the plan's calls with the prefix `role`, or the empty string.
    pub fn call(&self, role: &str, rng: &mut Rng) -> &'static str {
        let calls = Vec::from_iter(self.words.iter().copied().filter(|word| word.starts_with(role)));
        if calls.is_empty() { "" } else { pick(rng, &calls) }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.workload.name, self.words.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn seeds_draw_every_word_and_their_plans_can_be_typed_again() {
        let mut drawn = BTreeSet::new();
        for seed in 0..3000 {
            let plan = Plan::draw(seed, &[]);
            assert!((2..=4).contains(&(plan.words.len() - plan.workload.settings.len())), "{plan}");
            assert_eq!(Plan::parse(&plan.to_string()).map(|parsed| parsed.words), Ok(plan.words.clone()));
            drawn.extend(plan.words.iter().map(|word| (plan.workload.name, *word)));
            assert!(!Plan::draw(seed, &["w-map"]).has("w-map"));
        }
        let words = |workload: &Workload| workload.calls.len() + workload.settings.concat().len();
        assert_eq!(drawn.len(), WORKLOADS.iter().map(words).sum::<usize>());
    }
}
