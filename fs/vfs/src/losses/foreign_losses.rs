//! Reports the writes that another mount may have lost. `docs/design/coherence.md` describes the protocol.
//!
//! A file that is open for writing gets an error in its log at once. Any other file waits in a table, of which every mount has a copy.
//! It leaves the other copies when a descriptor has reported the loss, or the file has been emptied.

use crate::inode::{Inode, State};
use crate::losses::Losses;
use crate::types::Error;
use holdfast_meta_client::losses::{FILES_MAX, LostWrites};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::meta::Kind;
use holdfast_objstore_proto::{InodeId, SessionId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The report of a session's end follows within a lease, so few of a mount's own sessions can still be reported.
const OWN_SESSIONS_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct ForeignLosses {
    /// Each loss that no descriptor has received, with the boot time after which an exempt program has started. Locked after an inode.
    pending: Mutex<BTreeMap<InodeId, u64>>,
    /// The losses in error logs that no descriptor has reported.
    logged: Mutex<BTreeSet<InodeId>>,
    /// This mount's earlier sessions. It knows exactly what they have lost.
    own_sessions: Mutex<VecDeque<SessionId>>,
}

impl State {
    /// Whether another mount may have been writing the file. Only a delegation excludes that.
    fn may_have_foreign_writer(&self) -> bool {
        !self.lease.is_held() && (self.writers > 0 || self.session.is_contended())
    }
}

impl Losses {
    pub(crate) fn own_session_ended(&self, session: SessionId) {
        let mut own = self.foreign_losses.own_sessions.lock();
        own.push_front(session);
        own.truncate(OWN_SESSIONS_MAX);
    }

    /// Records the errors. Returns the files that are open for writing.
    pub(crate) fn note_foreign_loss(&self, loss: LostWrites) -> BTreeSet<InodeId> {
        if self.foreign_losses.own_sessions.lock().contains(&loss.session) {
            self.track_own_losses(loss.files.unwrap_or_default());
            return BTreeSet::new();
        }
        let files = loss.files.unwrap_or_else(|| {
            let exposed =
                self.tables.inodes.iter().filter(|inode| inode.kind == Kind::File && inode.state.lock().may_have_foreign_writer());
            Vec::from_iter(BTreeSet::from_iter(exposed.map(|inode| inode.ino)))
        });
        if !files.is_empty() {
            tracing::warn!(session = %loss.session, files = files.len(), "another mount has ended, and may have lost writes");
        }

        let boot_time_of = |age_ms: u64| self.tables.clock.boot_ns().saturating_sub(age_ms.saturating_mul(1_000_000)).max(1);
        let lost_ns = boot_time_of(loss.age_ms);
        self.keep_foreign_losses(match loss.contact_age_ms {
            Some(age_ms) => self.exemption_times(&files, boot_time_of(age_ms), lost_ns),
            None => files.iter().map(|ino| (*ino, lost_ns)).collect(),
        });

        let open = files.into_iter().filter_map(|ino| self.tables.cached_inode(ino)).filter(|inode| inode.state.lock().writers > 0);
        open.inspect(|inode| self.adopt_foreign_loss(inode)).map(|inode| inode.ino).collect()
    }

    fn keep_foreign_losses(&self, files: Vec<(InodeId, u64)>) {
        let mut pending = self.foreign_losses.pending.lock();
        for (ino, at_ns) in files {
            pending.entry(ino).and_modify(|earlier| *earlier = at_ns.max(*earlier)).or_insert(at_ns);
        }

        if pending.len() > FILES_MAX {
            let mut by_age = Vec::from_iter(pending.iter().map(|(ino, at_ns)| (*at_ns, *ino)));
            by_age.sort_unstable();
            by_age.truncate(pending.len() - FILES_MAX);
            tracing::error!(files = by_age.len(), "the oldest files that may have lost writes will not report it");
            by_age.iter().for_each(|(_, ino)| _ = pending.remove(ino));
        }
    }

    /// The leader has reported `files` as possible losses of this mount. Each is withdrawn once it has no error left to report here.
    pub(crate) fn track_own_losses(&self, files: impl IntoIterator<Item = InodeId>) {
        if !self.is_stopped() {
            self.foreign_losses.logged.lock().extend(files);
        }
    }

    /// Another mount has reported these losses. Handles that are open here still report them, and later ones do not.
    pub(crate) fn forget_foreign_losses(&self, files: &[InodeId]) {
        for &ino in files {
            self.foreign_losses.pending.lock().remove(&ino);
            let is_dismissed = match self.tables.cached_inode(ino) {
                Some(inode) => inode.state.lock().errors.dismiss_foreign(),
                None => self.tables.unheard.lock().dismiss_foreign(ino),
            };
            if is_dismissed {
                self.foreign_losses.logged.lock().remove(&ino);
            }
        }
    }

    /// Moves the file's loss from the table to its error log, where the open handles find it.
    pub(crate) fn adopt_foreign_loss(&self, inode: &Inode) {
        let mut st = inode.state.lock();
        let Some(lost_ns) = self.foreign_losses.pending.lock().remove(&inode.ino) else { return };
        failpoint::reached("vfs.foreign_loss");
        st.errors.keep_in(&self.tables.config.ledger, inode.ino);
        st.errors.record_foreign(Error::Io, lost_ns);
        drop(st);
        self.foreign_losses.logged.lock().insert(inode.ino);
    }

    /// Lets the other mounts forget the losses that a descriptor has reported. A program that started later may skip one.
    pub(crate) fn confirm_reported_losses(&self) {
        let logged = Vec::from_iter(self.foreign_losses.logged.lock().iter().copied());
        logged.into_iter().for_each(|ino| self.confirm_if_reported(ino));
    }

    pub(crate) fn confirm_if_reported(&self, ino: InodeId) {
        if !self.foreign_losses.logged.lock().contains(&ino) {
            return;
        }
        let is_unseen = self.tables.cached_inode(ino).is_some_and(|inode| inode.state.lock().errors.is_unseen());
        if !is_unseen && !self.tables.unheard.lock().contains(ino) {
            self.foreign_losses.logged.lock().remove(&ino);
            self.tables.current_session().meta.loss_received(ino);
        }
    }

    /// Nothing remains of the contents that may have had a hole. The kernel sends the truncation of `O_TRUNC` after the open,
    /// so handles that have moved no data forget the loss. The others still report it.
    pub(crate) fn foreign_loss_emptied(&self, inode: &Inode) {
        self.adopt_foreign_loss(inode);
        if !self.foreign_losses.logged.lock().remove(&inode.ino) {
            return;
        }
        self.tables.current_session().meta.loss_received(inode.ino);
        if !inode.state.lock().errors.dismiss_foreign() {
            return;
        }
        let unused =
            self.tables.handles.iter().filter(|handle| handle.inode.ino == inode.ino && handle.traffic.get() == Default::default());
        for handle in Vec::from_iter(unused.map(|handle| handle.clone())) {
            let _ = handle.check_foreign_loss();
        }
    }

    /// The boot time after which a program must have started to be exempt from the file's losses.
    pub(super) fn exempt_after_ns(&self, inode: &Inode) -> u64 {
        let st = inode.state.lock();
        let pending = self.foreign_losses.pending.lock().get(&inode.ino).copied();
        pending.unwrap_or(0).max(st.errors.lost_ns)
    }

    /// Whether the file may lack another mount's writes, and no descriptor has reported that.
    pub(crate) fn has_foreign_loss(&self, inode: &Inode) -> bool {
        let st = inode.state.lock();
        st.errors.is_foreign() && st.errors.is_unseen() || self.foreign_losses.pending.lock().contains_key(&inode.ino)
    }
}
