//! The CPU time of each thread of the servers. A thread that needs t seconds per operation allows 1/t a second on any number of cores.

use crate::machine::read;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Nanoseconds, by the thread's directory in `/proc`.
pub struct ThreadTimes(BTreeMap<PathBuf, u64>);

impl ThreadTimes {
    pub fn take(pids: &[u32]) -> Self {
        let threads = pids.iter().flat_map(|pid| std::fs::read_dir(format!("/proc/{pid}/task"))).flatten().flatten();
        let time = |thread: PathBuf| read(thread.join("schedstat")).split(' ').next()?.parse().ok().map(|ns| (thread, ns));
        Self(threads.filter_map(|thread| time(thread.path())).collect())
    }

    /// The name and the seconds of the thread that has run longest since `before`.
    pub fn busiest_since(&self, before: &Self) -> Option<(String, f64)> {
        let used = self.0.iter().map(|(thread, ns)| (ns.saturating_sub(before.0.get(thread).copied().unwrap_or(0)), thread));
        used.max().filter(|(ns, _)| *ns > 0).map(|(ns, thread)| (read(thread.join("comm")), ns as f64 / 1e9))
    }
}
