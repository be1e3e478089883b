//! The periodic work of this process, listed for `status`.

use holdfast_fs_node::{Activity, WorkerStatus};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The unit and the activity of each loop, by name.
static LOOPS: Mutex<BTreeMap<&str, (&str, Arc<Activity>)>> = Mutex::new(BTreeMap::new());

/// Lists a loop. It counts as stopped once the result is dropped, and a restarted loop continues its counts.
pub fn register(name: &'static str, unit: &'static str) -> Arc<Activity> {
    LOOPS.lock().entry(name).or_insert_with(|| (unit, Arc::default())).1.clone()
}

pub fn list() -> Vec<WorkerStatus> {
    LOOPS.lock().iter().map(|(name, (unit, activity))| activity.status(name, Arc::strong_count(activity) == 1, unit)).collect()
}
