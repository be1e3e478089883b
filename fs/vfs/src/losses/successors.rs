//! Exempts the successors of a lost mount from its errors, such as a database that is started here after the other host has died.
//!
//! The report of a loss comes a lease after the death, and a successor usually starts sooner. A program cannot have seen the lost writes
//! if it started after the leader's last contact with that mount, and had neither data nor locks of the file before the report.
//!
//! An NFS server that started that late has a new write verifier, so its clients send their unsynced writes again.
//! They learn that from the answer to a sync, which must therefore succeed even before the server has moved any data.

use crate::handle::Handle;
use crate::inode::Inode;
use crate::losses::Losses;
use crate::types::Task;
use futures::future::join_all;
use holdfast_objstore_proto::InodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// The kernel rounds the start of a task down to a tick of this length.
const START_TICK_NS: u64 = 10_000_000;
/// A task's lineage cannot be read while it executes a program, and that can wait for this report. Such a task keeps its error.
const LINEAGE_WAIT: Duration = Duration::from_secs(2);
/// The oldest programs are forgotten first.
const PROGRAMS_MAX: usize = 1024;

/// Whether each exempt program, by its start and its id, has moved data of a file with a loss.
#[derive(Default)]
pub(crate) struct Successors(Mutex<BTreeMap<(u64, u32), Arc<AtomicBool>>>);

impl Task {
    fn is_nfs_server_since(&self, lost_ns: u64) -> bool {
        self.is_nfs_server && self.started_ns > lost_ns
    }
}

impl Losses {
    /// For each file, the boot time after which a program must have started to be exempt.
    pub(super) fn exemption_times(&self, files: &[InodeId], contact_ns: u64, lost_ns: u64) -> Vec<(InodeId, u64)> {
        let contact_ns = contact_ns.saturating_sub(START_TICK_NS).clamp(1, lost_ns);

        // Only a handle that was opened after the contact can belong to such a program.
        let used = self.tables.handles.iter().filter(|handle| handle.opened_ns > contact_ns && handle.has_had_data_or_locks());
        let used = BTreeSet::from_iter(used.map(|handle| handle.inode.ino));
        let was_used = |ino| self.tables.cached_inode(ino).is_some_and(|inode| inode.state.lock().last_user_opened_ns > contact_ns);

        files.iter().map(|&ino| (ino, if used.contains(&ino) || was_used(ino) { lost_ns } else { contact_ns })).collect()
    }

    /// Call it after a report. A handle that is still being opened is judged when its open ends.
    pub(crate) async fn exempt_open_successors(&self, files: &BTreeSet<InodeId>) {
        let handles = self.tables.handles.iter().filter(|handle| handle.writable() && files.contains(&handle.inode.ino));
        let handles = Vec::from_iter(handles.map(|handle| handle.clone()));

        let exempt_all = join_all(handles.iter().map(|handle| self.exempt_if_successor(handle)));
        let _ = tokio::time::timeout(LINEAGE_WAIT, exempt_all).await;
    }

    /// Call it only for a handle that can write.
    pub(super) async fn exempt_if_successor(&self, handle: &Handle) {
        let (seq, lost_ns) = match &handle.inode.state.lock().errors {
            errors if errors.is_foreign() && handle.opened_ns > errors.lost_ns => (errors.seq, errors.lost_ns),
            _ => return,
        };
        let Some(&thread) = handle.opener.get().filter(|_| !handle.has_seen(seq)) else { return };

        // A later task may have got the id of the thread that opened the file.
        let lineage = self.tables.notify.lineage(thread).await;
        let is_opener = lineage.first().is_some_and(|task| task.started_ns <= handle.opened_ns);
        let program = lineage.iter().find(|task| task.begins_program);

        if is_opener && lineage[0].is_nfs_server_since(lost_ns) {
            handle.program_has_data.get_or_init(|| Arc::new(AtomicBool::new(true)));
            handle.skip_errors(seq);
        } else if let Some(program) = program.filter(|program| is_opener && program.started_ns > lost_ns) {
            handle.program_has_data.get_or_init(|| self.data_flag_of(program));
            handle.skip_errors(seq);
        }
    }

    /// Whether `thread` belongs to an NFS server that started after the file's losses.
    pub(crate) async fn is_later_nfs_server(&self, thread: u32, inode: &Inode) -> bool {
        let lineage = self.tables.notify.lineage(thread).await;
        lineage.first().is_some_and(|task| task.is_nfs_server_since(self.exempt_after_ns(inode)))
    }

    /// Redis reads its log through one descriptor, and may sync another before it has appended anything.
    pub(super) async fn count_reads_for_program(&self, thread: u32, handle: &Handle) {
        if let Some(program) = self.tables.notify.lineage(thread).await.iter().find(|task| task.begins_program) {
            handle.program_has_data.get_or_init(|| self.data_flag_of(program));
        }
    }

    fn data_flag_of(&self, program: &Task) -> Arc<AtomicBool> {
        let mut programs = self.successors.0.lock();
        let flag = programs.entry((program.started_ns, program.id)).or_default().clone();

        if programs.len() > PROGRAMS_MAX {
            programs.pop_first();
        }
        flag
    }
}
