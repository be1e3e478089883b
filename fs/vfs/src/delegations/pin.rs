//! Tells the metadata service which files are open, so that they outlive their last name.
//!
//! No other client can unlink a file that this mount holds. Its open is therefore reported only before the delegation is returned,
//! or before this mount commits a change that may leave the file without a name.
//! The leader can revoke the read delegation of a silent mount, so a file that stays open under one is reported within a second.

use crate::delegations::Delegations;
use crate::inode::{Inode, State};
use crate::tables::session::Session;
use crate::types::Result;
use futures::future::join_all;
use holdfast_meta_client::{MetaError, MetaResult};
use holdfast_objstore_proto::InodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Locked after an inode.
#[derive(Default)]
pub(crate) struct Pins {
    deferred: BTreeMap<InodeId, Arc<Inode>>,
    removals: usize,
}

/// A synchronous unlink or rename is under way. Only the service knows its victim, so no pin is deferred meanwhile.
pub(crate) struct Removing<'a>(&'a Mutex<Pins>);

impl Drop for Removing<'_> {
    fn drop(&mut self) {
        self.0.lock().removals -= 1;
    }
}

impl State {
    pub(crate) fn needs_pin(&self) -> bool {
        self.is_in_use() && self.session.pinned.is_none()
    }

    fn is_in_use(&self) -> bool {
        self.opens > 0 || self.namespace.is_being_linked()
    }

    /// Whether the reaper cannot have freed the file, although it has no name.
    pub(crate) fn is_kept_open(&self) -> bool {
        self.opens > 0 && (self.session.pinned.is_some() || self.namespace.is_being_created())
    }
}

impl Delegations {
    /// False if the caller has to pin the file now. In the service's own process that costs nothing once the file exists there.
    pub(crate) fn defer_pin(&self, inode: &Arc<Inode>, was_open: bool) -> bool {
        let (st, mut pins) = (inode.state.lock(), self.pins.lock());
        // The commit that leaves a file without a name pins it, if it has been open ever since that change.
        let defer = st.needs_pin()
            && st.lease.may_cache()
            && (!st.is_nameless() || was_open && st.namespace.queued() > 0)
            && pins.removals == 0
            && (self.tables.leased || st.namespace.is_being_created());
        if defer {
            pins.deferred.insert(inode.ino, inode.clone());
        }
        defer
    }

    /// Reports the file if it is open and not yet reported.
    pub(crate) async fn pin(&self, s: &Arc<Session>, inode: &Inode) -> Result<()> {
        if !inode.state.lock().needs_pin() {
            return Ok(());
        }
        s.settle(inode).await?;
        self.report_open(s, inode).await.map_err(|e| self.meta_error(s, e))
    }

    pub(super) async fn report_open(&self, s: &Arc<Session>, inode: &Inode) -> MetaResult<()> {
        s.meta.opened(inode.ino).await?;
        let mut st = inode.state.lock();
        if st.needs_pin() && !s.is_over() {
            st.session.pinned = Some(Arc::downgrade(s));
            self.pins.lock().deferred.remove(&inode.ino);
        } else {
            s.meta.closed(inode.ino);
        }
        Ok(())
    }

    /// A file that is gone is not tried again. Its handles get `Stale`.
    pub(crate) async fn pin_all(&self, s: &Arc<Session>, inodes: Vec<Arc<Inode>>) {
        let pin = async |inode: Arc<Inode>| {
            if inode.state.lock().needs_pin() && self.report_open(s, &inode).await == Err(MetaError::Stale) {
                self.pins.lock().deferred.remove(&inode.ino);
            }
        };
        join_all(inodes.into_iter().map(pin)).await;
    }

    /// Pins the files that are open under a read delegation, and were `earlier` too. Returns the others, for the next call.
    pub(crate) async fn pin_lasting_reads(&self, earlier: &BTreeSet<InodeId>) -> BTreeSet<InodeId> {
        let s = self.tables.current_session();
        if s.is_over() || !self.may_linger() {
            return BTreeSet::new();
        }

        let mut deferred = Vec::from_iter(self.pins.lock().deferred.values().cloned());
        deferred.retain(|inode| !inode.state.lock().lease.may_buffer());
        let (lasting, recent): (Vec<_>, Vec<_>) = deferred.into_iter().partition(|inode| earlier.contains(&inode.ino));
        let recent = recent.into_iter().map(|inode| inode.ino).collect();

        self.pin_all(&s, lasting).await;
        recent
    }

    /// Pins the open files that a batch may leave without a name. Call it before the batch is submitted.
    pub(crate) async fn pin_nameless(&self, s: &Arc<Session>, inodes: impl Iterator<Item = &Arc<Inode>>) {
        let is_at_risk = |st: &State| st.needs_pin() && (st.is_nameless() || st.namespace.is_being_linked());
        let reports = Vec::from_iter(inodes.filter(|inode| is_at_risk(&inode.state.lock())).map(|inode| self.report_open(s, inode)));
        // A pin fails if the file is already gone, or together with the session.
        join_all(reports).await;
    }

    /// Ends the pin, unless the file is still in use.
    pub(crate) fn unpin(&self, inode: &Inode, st: &mut State) {
        if st.is_in_use() {
            return;
        }
        self.pins.lock().deferred.remove(&inode.ino);
        if let Some(s) = st.session.pinned.take().and_then(|s| s.upgrade()) {
            s.meta.closed(inode.ino);
        }
    }

    pub(crate) async fn begin_removal(&self, s: &Arc<Session>) -> Removing<'_> {
        self.begin_removal_among(s, |_| true).await
    }

    /// The victim of such a removal has committed names. The pin of a file that is still to be created or emptied would wait for the queue.
    pub(crate) async fn begin_removal_ahead_of_queue(&self, s: &Arc<Session>) -> Removing<'_> {
        self.begin_removal_among(s, |st| st.namespace.origin() == 0).await
    }

    async fn begin_removal_among(&self, s: &Arc<Session>, may_be_victim: fn(&State) -> bool) -> Removing<'_> {
        let mut deferred: Vec<_> = {
            let mut pins = self.pins.lock();
            pins.removals += 1;
            pins.deferred.values().cloned().collect()
        };
        let removing = Removing(&self.pins);
        deferred.retain(|inode| may_be_victim(&inode.state.lock()));
        // A pin fails if the file is already gone, or together with the session.
        join_all(deferred.iter().map(|inode| self.pin(s, inode))).await;
        removing
    }
}
