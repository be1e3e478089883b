//! Reports an eviction's loss to the threads that had already closed the lost files.
//!
//! A program such as `mv` never syncs, and never touches a file again after its `close`. An error on that file would not reach it.
//! Its next call that creates, renames or closes a file fails instead, once. Programs check those calls, unlike a `chmod` or a `stat`.

use crate::losses::Losses;
use crate::types::{Error, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Most authors have exited, and never collect their error.
const THREADS_MAX: usize = 1 << 16;

/// For each thread that has not heard of its loss, the boot time of the eviction. Threads of another PID namespace share the id 0.
#[derive(Default)]
pub(crate) struct Authors(Mutex<BTreeMap<u32, u64>>);

impl Losses {
    /// A call that programs check has failed, so the thread needs no further report.
    pub fn author_has_heard(&self, thread: u32, error: Error) {
        if error == Error::Io {
            self.authors.0.lock().remove(&thread);
        }
    }

    pub(crate) fn author_has_lost(&self, thread: u32) {
        if !self.tables.config.reports_to_authors {
            return;
        }
        let mut authors = self.authors.0.lock();
        if authors.len() >= THREADS_MAX {
            authors.pop_first();
        }
        authors.insert(thread, self.tables.clock.boot_ns());
    }

    pub(crate) async fn report_to_author(&self, thread: u32) -> Result<()> {
        let Some(lost_ns) = self.authors.0.lock().remove(&thread) else { return Ok(()) };
        let is_reused_id = self.tables.notify.lineage(thread).await.first().is_some_and(|task| task.started_ns > lost_ns);
        if is_reused_id { Ok(()) } else { Err(Error::Io) }
    }
}
