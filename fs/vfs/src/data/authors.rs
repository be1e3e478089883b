//! Reports an eviction's loss to the threads that had already closed the lost files.
//!
//! A program such as `mv` never syncs, and never touches a file again after its `close`. An error on that file would not reach it.
//! Its next call that creates, renames or closes a file fails instead, once. Programs check those calls, unlike a `chmod` or a `stat`.

use crate::types::{Error, HandleId, NodeId, Result};
use crate::vfs::Vfs;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Most authors have exited, and never collect their error.
const THREADS_MAX: usize = 1 << 16;

/// For each thread that has not heard of its loss, the boot time of the eviction. Threads of another PID namespace share the id 0.
#[derive(Default)]
pub(crate) struct Authors(Mutex<BTreeMap<u32, u64>>);

impl Vfs {
    /// Runs a request of `thread` that changes a name. `created` gives the new inode, if no descriptor will report its loss.
    pub async fn authored<T>(
        &self,
        thread: u32,
        change: impl Future<Output = Result<T>>,
        created: impl FnOnce(&T) -> Option<NodeId>,
    ) -> Result<T> {
        self.await_lease().await?;
        self.report_to_author(thread).await?;
        let done = change.await.inspect_err(|error| self.author_has_heard(thread, *error))?;
        if let Some(inode) = created(&done).and_then(|node| self.inode(node).ok()) {
            inode.state.lock().set_author(thread);
        }
        Ok(done)
    }

    /// [`Vfs::flush`] for a request of the kernel.
    pub async fn flush_for(&self, thread: u32, id: HandleId) -> Result<()> {
        let handle = self.handle(id)?;
        if !handle.writable() {
            return self.flush(id).await;
        }
        handle.inode.state.lock().set_author(thread);
        self.flush(id).await.inspect_err(|error| self.author_has_heard(thread, *error))?;
        self.report_to_author(thread).await
    }

    /// A call that programs check has failed, so the thread needs no further report.
    pub fn author_has_heard(&self, thread: u32, error: Error) {
        if error == Error::Io {
            self.data.authors.0.lock().remove(&thread);
        }
    }

    pub(crate) fn author_has_lost(&self, thread: u32) {
        if !self.config.reports_to_authors {
            return;
        }
        let mut authors = self.data.authors.0.lock();
        if authors.len() >= THREADS_MAX {
            authors.pop_first();
        }
        authors.insert(thread, self.clock.boot_ns());
    }

    async fn report_to_author(&self, thread: u32) -> Result<()> {
        let Some(lost_ns) = self.data.authors.0.lock().remove(&thread) else { return Ok(()) };
        let is_reused_id = self.notify.lineage(thread).await.first().is_some_and(|task| task.started_ns > lost_ns);
        if is_reused_id { Ok(()) } else { Err(Error::Io) }
    }
}
