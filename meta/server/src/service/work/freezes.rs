//! The commands of a worker that freeze a bucket. One that waits for a mount goes on in the background, so that the worker can
//! serve the other buckets.

use holdfast_objstore_proto::meta::{MetaError, MetaResult};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinHandle;

/// How long a worker waits for a new command, and how often it then looks for its outcome.
pub(super) const PATIENCE: Duration = Duration::from_secs(1);

/// At most one command runs for each key.
pub(super) struct Freezes<K>(BTreeMap<K, JoinHandle<MetaResult<()>>>);

impl<K: Ord + Copy> Freezes<K> {
    pub fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, key: K) -> bool {
        self.0.contains_key(&key)
    }

    /// Starts `command`, unless the key has one. `None` while the outcome is open, and [`Self::take_ended`] then has it later.
    pub async fn run(&mut self, key: K, command: impl Future<Output = MetaResult<()>> + Send + 'static) -> Option<MetaResult<()>> {
        if self.contains(key) {
            return None;
        }

        let task = self.0.entry(key).or_insert_with(|| tokio::spawn(command));
        let outcome = tokio::time::timeout(PATIENCE, outcome_of(task)).await.ok()?;
        self.0.remove(&key);
        Some(outcome)
    }

    /// The outcomes of the commands that have ended in the background.
    pub async fn take_ended(&mut self) -> BTreeMap<K, MetaResult<()>> {
        let mut outcomes = BTreeMap::new();
        for (key, mut task) in Vec::from_iter(self.0.extract_if(.., |_, task| task.is_finished())) {
            outcomes.insert(key, outcome_of(&mut task).await);
        }
        outcomes
    }
}

impl<K> Drop for Freezes<K> {
    fn drop(&mut self) {
        self.0.values().for_each(JoinHandle::abort);
    }
}

async fn outcome_of(task: &mut JoinHandle<MetaResult<()>>) -> MetaResult<()> {
    match task.await {
        Ok(outcome) => outcome,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(error) => Err(MetaError::Failed(error.to_string())),
    }
}
