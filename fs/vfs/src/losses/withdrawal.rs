//! Takes back the reports of an eviction once everything that it had lost is in the bucket.

use crate::inode::Inode;
use crate::losses::Losses;
use holdfast_objstore_proto::InodeId;
use std::sync::Arc;
use std::sync::atomic::Ordering;

pub(crate) struct Reports {
    sessions_ended: u64,
    /// Each with the count of its errors after the eviction.
    inodes: Vec<(InodeId, u64)>,
    authors: Vec<u32>,
}

impl Losses {
    /// What the eviction that has just begun will report. `None` if that cannot be told apart from an earlier loss.
    pub(crate) fn coming_reports(&self, inodes: &[Arc<Inode>]) -> Option<Reports> {
        let mut reports = Reports { sessions_ended: self.tables.sessions_ended(), inodes: Vec::new(), authors: Vec::new() };
        for inode in inodes {
            let st = inode.state.lock();
            if st.errors.is_pending() || self.directory_losses.lock().contains_key(&inode.ino) {
                return None;
            }

            if !st.is_clean() {
                reports.inodes.push((inode.ino, st.errors.seq + 1));
                reports.authors.extend(st.author);
            }
        }
        Some(reports)
    }

    pub(crate) fn withdraw(&self, reports: Reports) {
        if self.tables.sessions_ended() != reports.sessions_ended {
            return;
        }

        for &(ino, seq) in &reports.inodes {
            match self.tables.cached_inode(ino) {
                Some(inode) => inode.state.lock().errors.withdraw(seq),
                None => self.tables.unheard.lock().withdraw(ino, seq),
            }
            self.directory_losses.lock().remove(&ino);
        }
        reports.authors.into_iter().for_each(|thread| self.author_has_heard(thread, crate::types::Error::Io));

        self.withdrawn.fetch_add(reports.inodes.len() as u64, Ordering::Relaxed);
        self.lost_paths.lock().withdraw_latest();
    }
}
