//! The conditions of `status`, without those that come or go only for a moment.

use holdfast_fs_node::Finding;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// A restart of a node ends sooner.
pub const CHANGE_MIN: Duration = Duration::from_secs(30);

/// Identifies a condition while the counts, times and errors in its sentence change.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    code: String,
    /// The OSD or node that it is about.
    subject: Option<String>,
    /// Tells apart conditions that agree in the other fields.
    ordinal: usize,
}

pub type Conditions = BTreeMap<Key, Finding>;

pub struct Lasting {
    settled: Conditions,
    /// Since when every observation has contradicted `settled`.
    changing: BTreeMap<Key, Instant>,
}

impl Lasting {
    pub fn new(found: Vec<Finding>) -> Self {
        Self { settled: with_keys(found), changing: BTreeMap::new() }
    }

    pub fn conditions(&self) -> &Conditions {
        &self.settled
    }

    pub fn observe(&mut self, found: Vec<Finding>, now: Instant) {
        let mut found = with_keys(found);
        let earlier = std::mem::take(&mut self.changing);
        for key in BTreeSet::from_iter(found.keys().chain(self.settled.keys()).cloned()) {
            let since = earlier.get(&key).copied().unwrap_or(now);
            if found.contains_key(&key) != self.settled.contains_key(&key) && now - since < CHANGE_MIN {
                self.changing.insert(key, since);
            } else if let Some(finding) = found.remove(&key) {
                self.settled.insert(key, finding);
            } else {
                self.settled.remove(&key);
            }
        }
    }
}

fn with_keys(found: Vec<Finding>) -> Conditions {
    let mut conditions = Conditions::new();
    for finding in found {
        let mut key = Key {
            code: finding.code.clone(),
            subject: finding.about.subject.clone().filter(|_| finding.code != super::NO_LEADER),
            ordinal: 0,
        };
        while conditions.contains_key(&key) {
            key.ordinal += 1;
        }
        conditions.insert(key, finding);
    }
    conditions
}
