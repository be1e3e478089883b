//! The size of the stripes that a mount gathers, and how dirty runs are joined into them.

use super::pages::{Frozen, JOINED_RUNS_MAX};
use crate::vfs::Vfs;
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use parking_lot::Mutex;
use std::sync::atomic::AtomicU64;

/// Asking for the size visits every OSD. A stripe that has become too long meanwhile is split when it is written.
const SIZE_AGE_NS_MAX: u64 = 200_000_000;

#[derive(Default)]
pub(super) struct Gathering {
    /// The boot time until which the size holds, and the size.
    size: Mutex<(u64, Option<u32>)>,
    /// Dirty bytes of the files that were closed since the queue was last hurried for them.
    pub closed_bytes: AtomicU64,
}

impl Vfs {
    /// `None` where stripes are neither large nor shared.
    pub(super) fn stripe_bytes(&self) -> Option<u32> {
        let (now, mut size) = (self.clock.boot_ns(), self.data.gathering.size.lock());
        if now >= size.0 {
            *size = (now + SIZE_AGE_NS_MAX, self.objects.stripe_sizes(self.code()).map(|sizes| sizes.now));
        }
        size.1
    }
}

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
