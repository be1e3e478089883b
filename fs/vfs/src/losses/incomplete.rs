//! The files whose writes a stopped mount has lost, on the mount that replaces it.
//!
//! A program that uses absolute paths can sleep through the stop and go on with such a file. The next descriptor that is open for writing
//! therefore gets EIO, and until then the file replaces no other. Emptying the file ends both.
//! A later program that opens the file with `O_RDWR` gets no error, because a database recovers as after a power cut.

use crate::inode::Inode;
use crate::ledger::Note;
use crate::ledger::record::Record;
use crate::losses::Losses;
use crate::types::{Error, HandleId};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Kind;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A deleted file keeps its entry. Beyond this number, the files with the lowest inode numbers are forgotten.
const FILES_MAX: usize = 1 << 16;

#[derive(Default)]
pub(crate) struct Incomplete(Mutex<BTreeMap<InodeId, Mark>>);

enum Mark {
    /// Only a program that started before this boot time can have made the lost writes.
    Waiting { before_ns: u64, _note: Note },
    /// The inode's error log has the loss.
    Logged,
}

impl Losses {
    pub(crate) fn mark_incomplete(&self, ino: InodeId, before_ns: u64) {
        let _note = self.tables.config.ledger.note(|| Record::Incomplete { before_ns, ino });
        let mut files = self.incomplete.0.lock();
        files.insert(ino, Mark::Waiting { before_ns, _note });
        if files.len() > FILES_MAX {
            files.pop_first();
        }
    }

    /// Call it after `thread` has opened a file.
    pub(crate) async fn report_incomplete(&self, thread: u32, inode: &Inode, id: HandleId) {
        let before_ns = match self.incomplete.0.lock().get(&inode.ino) {
            Some(Mark::Waiting { before_ns, .. }) => *before_ns,
            _ => return,
        };
        let Some(handle) = self.tables.handle(id).ok().filter(|handle| handle.writable()) else { return };
        let program = self.tables.notify.lineage(thread).await.into_iter().find(|task| task.begins_program);
        if handle.updates() && program.is_some_and(|task| task.started_ns > before_ns) {
            return;
        }
        let mut files = self.incomplete.0.lock();
        if let Some(mark @ Mark::Waiting { .. }) = files.get_mut(&inode.ino) {
            let mut st = inode.state.lock();
            st.errors.keep_in(&self.tables.config.ledger, inode.ino);
            st.errors.record(Error::Io);
            *mark = Mark::Logged;
        }
    }

    /// The kernel sends the truncation of `O_TRUNC` after the open, so the new descriptor may have an error to forget.
    pub(crate) fn incomplete_emptied(&self, inode: &Arc<Inode>) {
        let mark = self.incomplete.0.lock().remove(&inode.ino);
        if !matches!(mark, Some(Mark::Logged)) || !inode.state.lock().errors.is_unseen() {
            return;
        }
        let handles =
            Vec::from_iter(self.tables.handles.iter().filter(|handle| Arc::ptr_eq(&handle.inode, inode)).map(|handle| handle.clone()));
        for handle in handles {
            let _ = handle.check();
        }
    }

    pub(crate) fn has_incomplete_files(&self) -> bool {
        !self.incomplete.0.lock().is_empty()
    }

    pub(crate) fn is_incomplete(&self, inode: &Inode) -> bool {
        match self.incomplete.0.lock().get(&inode.ino) {
            Some(Mark::Waiting { .. }) => inode.kind == Kind::File,
            Some(Mark::Logged) => inode.state.lock().errors.is_unseen(),
            None => false,
        }
    }

    pub(crate) async fn process_start_ns(&self) -> u64 {
        let own = self.tables.notify.lineage(std::process::id()).await;
        own.first().map_or_else(|| self.tables.clock.boot_ns(), |task| task.started_ns)
    }
}
