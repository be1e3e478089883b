//! Counts what happened in runs. A property that nothing has put to the test is not kept by a green run.

use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A feature took effect.
    Feature,
    /// Two features took effect in one bucket.
    Pair,
    /// A variant of `Command`, or of a change inside it, was applied without an error.
    Command,
    /// A background worker did work.
    Worker,
    /// A failpoint was reached.
    Mark,
    /// Something else that the simulator or a metric has counted.
    Event,
}

impl Kind {
    pub const ALL: [Kind; 6] = [Kind::Feature, Kind::Pair, Kind::Command, Kind::Worker, Kind::Mark, Kind::Event];

    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// A count of zero says that the thing exists and did not happen.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Coverage(BTreeMap<(Kind, String), u64>);

impl Coverage {
    pub fn add(&mut self, kind: Kind, what: &str, count: u64) {
        *self.0.entry((kind, what.into())).or_default() += count;
    }

    /// Counts each thing once that happened in `run`, so the totals are numbers of runs.
    pub fn join(&mut self, run: &Coverage) {
        run.0.iter().for_each(|((kind, what), count)| self.add(*kind, what, (*count).min(1)));
    }

    pub fn count(&self, kind: Kind, what: &str) -> u64 {
        self.0.get(&(kind, what.into())).copied().unwrap_or(0)
    }

    pub fn of(&self, kind: Kind) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().filter(move |((of, _), _)| *of == kind).map(|((_, what), count)| (what.as_str(), *count))
    }
}
