//! This mount's share of an inode that others change too. `recalls::claims` obtains and returns it.
//!
//! A share only permits buffering. The inode counts as not held, so reads and all other changes go to the service, which calls this
//! mount back like any other. `docs/design/coherence.md` describes the protocol.

use crate::delegations::Delegations;
use crate::inode::{Inode, State};
use crate::types::Result;
use bytes::Bytes;
use holdfast_meta_client::{ByteRanges, MetaError, Use};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, TimeNs};
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::time::Duration;

/// An fsync recalls the other writers after this long. A resent request starts its peeks again, so slow writers could starve it.
const FLUSH_WAIT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Sharing {
    pub share: Option<Share>,
    /// Until when writes do not ask, and the attributes of the refusal.
    pub refused: Option<(Duration, Attr)>,
    pub backoffs: u32,
    /// The inodes of changes of names between their claim and their place in the queue.
    pub creating: BTreeSet<InodeId>,
    pub report: Option<Report>,
}

/// The reports of a directory's waiting names, until its delegation or share has ended. `recalls::waiting` sends them.
pub(crate) struct Report {
    pub stamp: u64,
    pub mtime: TimeNs,
    pub ctime: TimeNs,
    /// The mount's count of changes when the last accepted report was made.
    pub accepted: Option<u64>,
}

pub(crate) struct Share {
    /// With this mount's writes. Other mounts can change only the size and the times.
    pub attr: Attr,
    pub ranges: ByteRanges,
    pub claimed_at: Duration,
    /// The names that queued changes have added recently. An entry holds while its inode is being created.
    pub names: HashMap<Bytes, InodeId>,
}

impl State {
    pub(crate) fn sharing(&mut self) -> &mut Sharing {
        self.session.sharing.get_or_insert_default()
    }

    pub(crate) fn begin_share(&mut self, attr: Attr, now: Duration) {
        self.session.is_contended = true;
        self.sharing().share = Some(Share { attr, ranges: ByteRanges::default(), claimed_at: now, names: HashMap::new() });
    }

    pub(crate) fn share(&self) -> Option<&Share> {
        self.session.sharing.as_ref()?.share.as_ref()
    }

    pub(crate) fn share_mut(&mut self) -> Option<&mut Share> {
        self.session.sharing.as_mut()?.share.as_mut()
    }

    pub(crate) fn shared_attr(&self) -> Option<&Attr> {
        self.share().map(|share| &share.attr)
    }

    /// The attributes that buffered writes change: those of the delegation or of the share.
    pub(crate) fn written_attr(&self) -> Option<&Attr> {
        self.attr.as_ref().or_else(|| self.shared_attr())
    }

    pub(crate) fn has_claimed(&self, range: &Range<u64>) -> bool {
        // A command holds the inode's order while it waits for recalls, so this share must stay clean meanwhile.
        self.lease.usable_share().is_some()
            && !self.namespace.is_changing()
            && self.share().is_some_and(|share| share.ranges.contains(range))
    }
}

impl crate::delegations::SessionHold {
    pub fn creating(&self) -> BTreeSet<InodeId> {
        self.sharing.as_ref().map(|sharing| sharing.creating.clone()).unwrap_or_default()
    }

    pub fn report(&mut self) -> Option<&mut Report> {
        self.sharing.as_mut()?.report.as_mut()
    }

    /// Whether the leader keeps other clients from the queued names, and lets them change the others.
    pub fn has_reported_names(&self) -> bool {
        self.sharing.as_ref().and_then(|sharing| sharing.report.as_ref()).is_some_and(|report| report.accepted.is_some())
    }

    pub fn end_report(&mut self) {
        self.sharing.iter_mut().for_each(|sharing| sharing.report = None);
    }

    pub fn shared_attr_mut(&mut self) -> Option<&mut Attr> {
        Some(&mut self.sharing.as_mut()?.share.as_mut()?.attr)
    }
}

impl Delegations {
    /// The attributes of a refusal that is too recent to ask again. A quota needs the current size.
    pub(crate) fn recent_refusal(&self, inode: &Inode) -> Option<Attr> {
        let st = inode.state.lock();
        let (until, attr) = st.session.sharing.as_ref()?.refused.as_ref()?;
        (!st.lease.is_held() && !st.namespace.has_quota() && self.tables.boot_time() < *until).then(|| attr.clone())
    }

    /// Commits what other mounts have written. They have nothing uncommitted while this mount holds a delegation.
    pub(crate) async fn flush_other_writers(&self, inode: &Inode) -> Result<()> {
        if !self.tables.is_shared() {
            return Ok(());
        }
        let s = self.session().await?;
        if inode.state.lock().lease.is_held() {
            return Ok(());
        }
        if let Ok(flushed) = tokio::time::timeout(FLUSH_WAIT, s.meta.flush(inode.ino)).await {
            return flushed.map_err(|e| self.meta_error(&s, e));
        }
        let granting = self.granting();
        match s.meta.getattr(inode.ino).await {
            Ok((attr, grant)) => _ = self.granted(&s, &granting, inode, &attr, grant, Use::Read),
            // A directory that has been removed has nothing to commit.
            Err(MetaError::Stale) => {}
            Err(error) => return Err(self.meta_error(&s, error)),
        }
        Ok(())
    }
}
