//! The size of the stripes that a mount gathers, and how dirty runs are joined into them.

use crate::data::pages::{Frozen, JOINED_RUNS_MAX};
use holdfast_objstore_proto::meta::CHUNK_BYTES;

/// Groups adjacent runs, up to `stripe_bytes` each. Without large stripes, every run stays alone.
pub(super) fn join(runs: Vec<Frozen>, stripe_bytes: u32) -> Vec<Vec<Frozen>> {
    let mut groups: Vec<Vec<Frozen>> = Vec::with_capacity(runs.len());
    let end = |run: &Frozen| run.offset + run.data.len() as u64;
    for run in runs {
        let continues = |group: &[Frozen]| group.last().map(end) == Some(run.offset) && end(&run) - group[0].offset <= stripe_bytes.into();
        match groups.last_mut() {
            Some(group) if u64::from(stripe_bytes) > CHUNK_BYTES && group.len() < JOINED_RUNS_MAX && continues(group) => group.push(run),
            _ => groups.push(vec![run]),
        }
    }
    groups
}
