//! Making pending stripes stable and reachable: flush, then one numbered Publish.
//!
//! What always holds: publishes of one inode are serial and numbered; data is stable before it is named; callers that wait together share one Publish; a
//! size is published only as far as the data before it is written.

use crate::data::Writer;
use crate::data::extent::Place;
use crate::data::shorten::range_of;
use crate::inode::{Inode, State};
use crate::tables::session::{Session, unexpected};
use crate::types::{Error, Result};
use holdfast_meta_client::MetaError;
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::meta::{Attr, Command, Extent, Inline, Publish, Reply, TimeNs, WriteMode};
use holdfast_objstore_proto::{InodeId, StripeId, StripeMeta};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

/// Tries when the number turns out to be another's.
const NUMBER_TRIES: usize = 3;

/// Which of a file's pending extents a publish may name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    /// All, or those under the seal of the running batch.
    Batch,
    /// Those up to this landing. Later ones may have been written after a change that is still queued.
    LandedBy(u64),
}

/// What one Publish will say.
pub(crate) struct Snapshot {
    pub(super) extents: Vec<Extent>,
    pub stripes: Vec<Arc<StripeMeta>>,
    /// Those of `stripes` that are durable, once they have been flushed.
    pub stable: Option<Vec<Arc<StripeMeta>>>,
    inline: Vec<Inline>,
    number: u64,
    size: u64,
    /// Size and times are all there is to say about changes up to here.
    attr_changes: Option<u64>,
    mtime: TimeNs,
    ctime: TimeNs,
    clear_suid: bool,
    /// No Publish has named any of the stripes before.
    pub(super) fresh: bool,
}

impl Snapshot {
    /// Of one write on top of the committed attributes.
    pub(super) fn of_write(committed: &Attr, extents: Vec<Extent>, inline: Vec<Inline>, now: TimeNs, clear_suid: bool) -> Self {
        let (number, size) = (committed.number + 1, committed.size.max(extents.last().map_or(0, |last| range_of(last).end)));
        let (stripes, stable, attr_changes) = Default::default();
        Self { extents, stripes, stable, inline, number, size, attr_changes, mtime: now, ctime: now, clear_suid, fresh: true }
    }

    /// Of all of a file's changes, whose data is one extent of a shared stripe.
    pub(super) fn of_member(st: &State, extent: Extent) -> Option<Self> {
        let own = st.attr.as_ref()?;
        Some(Self {
            attr_changes: Some(st.data.attr_changes),
            ctime: own.ctime,
            ..Self::of_write(own, vec![extent], Vec::new(), own.mtime, st.data.clear_suid)
        })
    }

    /// Whether a loss requires a shorter Publish. Writes that follow an old loss do not.
    pub fn covers_dropped_data(&self, st: &State) -> bool {
        let end = self.extents.last().map_or(0, |last| range_of(last).end);
        st.data.dropped_data && (st.data.shortened.is_some() || self.size > end.max(st.data.committed_size))
    }

    pub fn to_publish(&self, ino: InodeId, stripes: Vec<Arc<StripeMeta>>) -> Publish {
        let Self { number, size, mtime, ctime, clear_suid, .. } = *self;
        Publish { ino, number, extents: self.extents.clone(), stripes, inline: self.inline.clone(), size, mtime, ctime, clear_suid }
    }
}

impl Writer {
    /// Publishes what was pending when called, and what joined it meanwhile. Carried to its end when the caller goes away: what metadata has
    /// applied must not be said again.
    pub(crate) async fn publish(&self, s: &Arc<Session>, inode: &Arc<Inode>) -> Result<()> {
        self.publish_scope(s, inode, Scope::All).await.map(drop)
    }

    /// Returns false, and publishes nothing, if data outside `scope` has overwritten pending data.
    pub(super) async fn publish_scope(&self, s: &Arc<Session>, inode: &Arc<Inode>, scope: Scope) -> Result<bool> {
        let Some(me) = self.me.upgrade() else { return Err(Error::Io) };
        let (s, inode) = (s.clone(), inode.clone());
        Detach::new(&self.tables.runtime, async move { me.publish_pending_now(&s, &inode, scope).await }).await
    }

    async fn publish_pending_now(&self, s: &Session, inode: &Inode, scope: Scope) -> Result<bool> {
        s.settle(inode).await?;
        let (mut landed, changes) = {
            let st = inode.state.lock();
            (st.data.unpublished.landed, st.data.attr_changes)
        };
        let _order = loop {
            let order = inode.order.lock().await;
            if !inode.state.lock().namespace.is_being_emptied() {
                break order;
            }
            drop(order);
            s.settle(inode).await?;
        };
        if let Scope::LandedBy(limit) = scope {
            let st = inode.state.lock();
            if st.data.unpublished.displacing > limit && !s.queue.is_drained() {
                return Ok(false);
            }
            landed = limit;
        }
        let mut result = Ok(true);
        let ended = loop {
            match self.snapshot(s, inode, &mut landed, changes, scope) {
                Ok(Some(snapshot)) => result = result.and(self.publish_one(s, inode, snapshot).await.map(|()| true)),
                Ok(None) => break result,
                Err(e) => break Err(e),
            }
        };
        if std::mem::take(&mut inode.state.lock().data.cut) {
            inode.changed.notify_waiters();
        }
        ended
    }

    /// What a batch publishes of the file. The caller holds its `order` until the outcome is recorded.
    pub(crate) fn snapshot_now(&self, s: &Session, inode: &Inode) -> Option<Snapshot> {
        let (mut landed, changes) = {
            let st = inode.state.lock();
            (st.data.unpublished.landed, st.data.attr_changes)
        };
        self.snapshot(s, inode, &mut landed, changes, Scope::Batch).ok()?
    }

    pub(crate) fn published_in_batch(&self, s: &Session, inode: &Inode, snap: Snapshot, attr: Attr) {
        self.tables.metrics().vfs_publishes.inc();
        self.tables.metrics().vfs_extents_published.inc_by(snap.extents.len() as u64);
        let attr = Attr { number: snap.number, size: snap.size, ..attr };
        self.published(s, inode, &attr, &snap.stable.unwrap_or_default(), snap.attr_changes, snap.clear_suid);
    }

    /// `None` when everything up to `landed` and `changes` has been said. Where not all that has landed fits, `landed` grows to that: what an extent
    /// left out lies over may have been named by nobody.
    fn snapshot(&self, s: &Session, inode: &Inode, landed: &mut u64, mut changes: u64, scope: Scope) -> Result<Option<Snapshot>> {
        let mut guard = inode.state.lock();
        let st = &mut *guard;
        if s.is_over() {
            return Ok(None);
        }
        let Some(attr) = st.written_attr().cloned() else {
            if st.data.unpublished.pending.is_empty() {
                return Ok(None);
            }
            // Data without the grant it was taken in under: it must not pass for published.
            st.data.unpublished.begin_publish(st.data.unpublished.landed);
            drop(guard);
            tracing::error!(inode = %inode.ino, "unpublished data without attributes");
            self.unpublishable(inode, None);
            self.losses.record_error(s, inode, Error::Io);
            return Err(Error::Io);
        };
        let seal = if scope == Scope::Batch { st.seal(s, inode.ino) } else { None };
        if let Some(seal) = seal {
            (*landed, changes) = (seal.landed, seal.attr_changes);
        }
        let newest = match scope {
            // A waiting sync takes the ended landings for durable, so whatever has overwritten them must be published with them.
            Scope::LandedBy(limit) if !s.queue.is_drained() => limit.max(st.data.unpublished.displacing).max(*landed),
            _ => st.data.unpublished.landed,
        };
        // Also when all of it was overwritten since: until that is said the file has what was there before both.
        let data_left = st.data.unpublished.ended < *landed && !st.data.unpublished.pending.is_empty();
        let leaves_out = newest < st.data.unpublished.landed;
        let unwritten = seal.is_none() && (!st.data.pages.is_empty() || st.data.unpublished.in_flight() > 0 || leaves_out);
        let attr_left = st.data.attr_published < changes || st.data.clear_suid;
        if !data_left && !attr_left {
            return Ok(None);
        }
        // While attributes wait for data that is not written yet, there is nothing to say without extents.
        if !data_left && unwritten && st.data.resized_to <= st.data.committed_size {
            return Ok(None);
        }
        let unpublished = &st.data.unpublished;
        let config = &self.tables.config;
        let max = if scope == Scope::Batch { config.batch_extents_max } else { config.publish_extents_max };
        let born = match seal {
            Some(seal) => seal.landed,
            None => cut(max, unpublished.pending.len(), unpublished.pending.iter().map(|(_, p)| p.born), unpublished.landed).min(newest),
        };
        st.data.cut = seal.is_none() && born < newest;
        if st.data.cut {
            *landed = newest;
        }
        st.data.shortened = None;
        st.data.last_number = attr.number + 1;
        let fresh = st.data.unpublished.unnamed();
        st.data.unpublished.begin_publish(born);
        let mut extents = Vec::with_capacity(st.data.unpublished.pending.len());
        let (mut stripes, mut inline) = (Vec::new(), Vec::new());
        let mut last: Option<StripeId> = None;
        let mut seen: HashSet<StripeId> = HashSet::new();
        for (offset, p) in st.data.unpublished.pending.iter().filter(|(_, p)| p.born <= born) {
            extents.push(Extent { offset, len: p.len, stripe: p.stripe.id, stripe_offset: p.stripe_offset });
            if last != Some(p.stripe.id) && seen.insert(p.stripe.id) {
                match &p.inline {
                    Some(data) => inline.push(Inline { stripe: p.stripe.id, data: data.data.clone() }),
                    None => stripes.push(p.stripe.clone()),
                }
            }
            last = Some(p.stripe.id);
        }
        let complete = !unwritten && extents.len() == st.data.unpublished.pending.len();
        let end = extents.last().map_or(0, |e| e.offset + e.len as u64);
        let (size, attr_changes) = match seal {
            Some(seal) => (seal.size.max(st.data.resized_to), Some(seal.attr_changes)),
            None if complete => (attr.size, Some(st.data.attr_changes)),
            None => (end.max(st.data.resized_to), None),
        };
        Ok(Some(Snapshot {
            size: size.max(st.data.committed_size),
            number: attr.number + 1,
            attr_changes,
            mtime: attr.mtime,
            ctime: attr.ctime,
            clear_suid: st.data.clear_suid,
            extents,
            stripes,
            stable: None,
            inline,
            fresh,
        }))
    }

    pub(crate) async fn publish_one(&self, s: &Session, inode: &Inode, mut snap: Snapshot) -> Result<()> {
        let resumptions = s.resumptions();
        let stripes = match snap.stable.take() {
            Some(stable) => stable,
            None => {
                let (mut stable, has_failed) = s.telling(inode.ino, self.stabilise(s, snap.stripes.clone())).await;
                if has_failed {
                    Box::pin(self.resend_lost(s, inode, &mut snap, &mut stable)).await;
                }
                stable
            }
        };
        let all = std::mem::take(&mut snap.stripes);
        let lost = stripes.len() < all.len();
        let extents = &mut snap.extents;
        if lost {
            let stable: HashSet<StripeId> = stripes.iter().map(|m| m.id).chain(snap.inline.iter().map(|i| i.stripe)).collect();
            if snap.fresh {
                self.garbage.bury(all.into_iter().filter(|m| !stable.contains(&m.id)).collect());
            }
            let dropped = extents.extract_if(.., |e| !stable.contains(&e.stripe)).map(|e| range_of(&e)).collect();
            inode.state.lock().data.map.forget();
            self.losses.record_loss(s, inode, Error::Io, |_| dropped);
        }
        let size = {
            // Dropped data must not leave a file of the full length that ends in zeros.
            let st = inode.state.lock();
            st.trim_to_shortened(extents);
            let end = extents.last().map_or(0, |e| e.offset + e.len as u64);
            if st.data.dropped_data { st.data.committed_size.max(end) } else { snap.size }
        };
        let is_shortened = size < std::mem::replace(&mut snap.size, size);
        let is_share = inode.state.lock().lease.share().is_some();
        if is_share {
            // The queue cannot carry a share's data. If the session ends here, the command below fails.
            let _ = s.telling(inode.ino, s.queue.drain()).await;
        }
        for attempt in 0.. {
            let publish = snap.to_publish(inode.ino, stripes.clone());
            let command = if is_share { Command::Write(WriteMode::Claimed, publish) } else { Command::Publish(publish) };
            self.tables.metrics().vfs_publishes.inc();
            match self.submit_flushed(s, command, &[inode.last_writer.get()], resumptions).await {
                Ok(Reply::Attr(attr)) => {
                    self.tables.metrics().vfs_extents_published.inc_by(snap.extents.len() as u64);
                    self.published(s, inode, &attr, &stripes, snap.attr_changes, snap.clear_suid);
                    if is_shortened {
                        self.tables.runtime.spawn(self.tables.notify.inval_inode(self.tables.node_of(inode.ino), size as i64, 0));
                    }
                    return if lost { Err(Error::Io) } else { Ok(()) };
                }
                Ok(other) => {
                    self.unpublishable(inode, None);
                    return Err(unexpected(other));
                }
                Err(MetaError::PublishRefused(why)) if attempt < NUMBER_TRIES && !is_share => {
                    tracing::warn!(inode = %inode.ino, snap.number, why, "publish refused");
                    let (attr, _) = s.meta.getattr(inode.ino).await.map_err(|e| self.delegations.meta_error(s, e))?;
                    snap.number = attr.number + 1;
                }
                // Nobody can reach the inode any more: its bytes may go with it.
                Err(MetaError::Stale) => {
                    // The stripes must be garbage before they stop being pending, or a writer that lacks space could miss them.
                    if snap.fresh {
                        self.garbage.bury(stripes);
                    }
                    self.unpublishable(inode, None);
                    return Ok(());
                }
                Err(e) => {
                    failpoint::reached("vfs.publish_failed");
                    // A refusal for want of space has consumed the number.
                    let consumed = matches!(e, MetaError::NoSpace).then_some(snap.number);
                    let refused = refused(&e);
                    let e = self.delegations.meta_error(s, e);
                    self.delegations.await_recorded_losses(s);
                    if refused && snap.fresh {
                        self.garbage.bury(stripes);
                    }
                    self.unpublishable(inode, consumed);
                    self.losses.record_loss(s, inode, e, |_| snap.extents.iter().filter(|_| refused).map(range_of).collect());
                    return Err(e);
                }
            }
        }
        unreachable!("every attempt returns or counts")
    }

    /// Flushes; after a failure one by one, to keep what can be kept. True: some are lost.
    pub(crate) async fn stabilise(&self, s: &Session, stripes: Vec<Arc<StripeMeta>>) -> (Vec<Arc<StripeMeta>>, bool) {
        if stripes.is_empty() {
            return (stripes, false);
        }
        self.tables.metrics().vfs_flushes.inc();
        match self.flush_stripes(s, &stripes).await {
            Ok(stable) => (stable, false),
            Err(e) => {
                failpoint::reached("vfs.flush_failed");
                tracing::warn!(error = %e, "flush failed");
                let mut stable = Vec::new();
                for stripe in &stripes {
                    stable.extend(self.flush_stripes(s, std::slice::from_ref(stripe)).await.unwrap_or_default());
                }
                let lost = stable.len() < stripes.len();
                (stable, lost)
            }
        }
    }

    fn published(&self, s: &Session, inode: &Inode, attr: &Attr, stripes: &[Arc<StripeMeta>], changes: Option<u64>, cleared: bool) {
        let mut guard = inode.state.lock();
        if s.is_over() {
            return;
        }
        let st = &mut *guard;
        let stable: HashMap<StripeId, &Arc<StripeMeta>> = stripes.iter().map(|m| (m.id, m)).collect();
        let map = &mut st.data.map;
        st.data.unpublished.end_publish(|offset, p| match (&p.inline, stable.get(&p.stripe.id)) {
            (Some(_), _) => map.lay(offset, p, &self.reader.inlined),
            (None, Some(&stripe)) => map.lay(offset, Place { stripe: stripe.clone(), ..p }, &self.reader.inlined),
            (None, None) => {}
        });
        self.reader.note_inline(inode.ino, map);
        // What was overwritten while the Publish was on its way is not in the pending tree any more, but it is in metadata's map, under a
        // pending extent. The cache may lack it; the pending extent hides that until its own Publish lies over it.
        st.data.attr_published = st.data.attr_published.max(changes.unwrap_or(0));
        if cleared {
            st.data.clear_suid = false;
        }
        st.absorb_published(attr);
        inode.changed.notify_waiters();
        drop(guard);
        self.reader.bound_maps();
    }

    /// What the Publish named is lost.
    fn unpublishable(&self, inode: &Inode, consumed: Option<u64>) {
        let mut st = inode.state.lock();
        st.data.unpublished.end_publish(|_, _| {});
        st.data.map.forget();
        st.data.attr_published = st.data.attr_changes;
        st.data.resized_to = 0;
        st.data.clear_suid = false;
        if let (Some(number), Some(a)) = (consumed, &mut st.attr) {
            a.number = a.number.max(number);
        }
        inode.changed.notify_waiters();
    }
}

/// Whether a Publish that was answered so is known not to be applied, now or later.
pub(crate) fn refused(e: &MetaError) -> bool {
    matches!(
        e,
        MetaError::PublishRefused(_)
            | MetaError::NoSpace
            | MetaError::Stale
            | MetaError::FileTooLarge
            | MetaError::Invalid(_)
            | MetaError::QuotaExceeded
    )
}

/// The last landing a Publish takes, so that it names at most `max` extents, unless one landing alone brings more.
fn cut(max: usize, len: usize, born: impl Iterator<Item = u64>, landed: u64) -> u64 {
    if len <= max {
        return landed;
    }
    let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
    for b in born {
        *counts.entry(b).or_default() += 1;
    }
    let mut sum = 0;
    let mut last = None;
    for (b, n) in counts {
        sum += n;
        if sum > max && last.is_some() {
            break;
        }
        last = Some(b);
    }
    last.unwrap_or(landed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publish_takes_whole_landings_up_to_its_limit() {
        assert_eq!(cut(3, 3, [3, 1, 2].into_iter(), 9), 9);
        assert_eq!(cut(2, 3, [3, 1, 2].into_iter(), 9), 2);
        let many: Vec<u64> = (0..12 * 1024).map(|i| i / 1024).collect();
        assert_eq!(cut(4096, many.len(), many.clone().into_iter(), 99), 3);
        assert_eq!(cut(4, 5, vec![5; 5].into_iter(), 9), 5);
    }
}
