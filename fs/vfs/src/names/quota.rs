//! Checks writes, truncations and queued creates against quotas before they are acknowledged. The service never refuses them later.
//!
//! The mount asks the leader for the committed usage, and then adds at most a *window* to it before it commits and asks again. It does
//! not see what other mounts have not committed, so a quota can be exceeded by their windows. `docs/design/space.md` has the details.
//! The lock of the allowances is never held together with an inode's.

use crate::inode::{Inode, Scope};
use crate::names::Names;
use crate::tables::session::Session;
use crate::types::{Error, Result};
use futures::stream::{self, StreamExt};
use holdfast_meta_client::{MetaError, MetaResult, QuotaWriters};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Amount, ProjectId, QuotaTarget, QuotaView, Usage};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The smallest window. It holds the largest write that the kernel sends.
pub(crate) const WINDOW_BYTES_MIN: u64 = 2 << 20;
/// A window is at most this large, or one part of [`WINDOW_PARTS`] of the limit if that is more.
const WINDOW_BYTES: u64 = 8 << 20;
const WINDOW_PARTS: u64 = 100;
/// How long an answer of the leader is used.
const ANSWER_NS: u64 = 1_000_000_000;
/// The wait for deleted files to be freed. It covers two grace periods of the leader's reaper.
const REAPER_WAIT: Duration = Duration::from_secs(5);
const REAPER_POLL: Duration = Duration::from_millis(50);
/// The pause while the mount's other operations fill the window.
const WINDOW_POLL: Duration = Duration::from_millis(1);
const SYNCS_AT_ONCE: usize = 16;

/// This mount's share of one quota. The amounts are sums since the first use.
#[derive(Default)]
struct Allowance {
    reserved: Amount,
    /// The part of `reserved` whose operations have ended, so that a sync commits it.
    acknowledged: Amount,
    /// The part of `acknowledged` that is known to be committed.
    committed: Amount,
    /// The bound on `reserved` that follows from the leader's last answer.
    ceiling: Amount,
    window: Amount,
    expires_ns: u64,
}

#[derive(Default)]
pub(crate) struct Quotas {
    allowances: Mutex<BTreeMap<ProjectId, Allowance>>,
    is_committing: AtomicBool,
    /// The usage of unlinked files when a wait for them last ended in vain. They may be open, so no call waits for them again.
    not_freed: Mutex<Option<Amount>>,
    /// The files that may be overwritten in place without a question, and until when. No file gets a new version that soon.
    overwritable: Mutex<(u64, BTreeSet<InodeId>)>,
}

/// Usage that an operation may add. It must live until the operation has changed the inode.
#[derive(Default)]
pub(crate) struct Reservation<'a>(Option<(&'a Quotas, ProjectId, Amount)>);

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let Some((quotas, project, need)) = self.0 else { return };
        let mut allowances = quotas.allowances.lock();
        for id in accounts(project) {
            let allowance = allowances.entry(id).or_default();
            allowance.acknowledged = add(allowance.acknowledged, need);
        }
    }
}

fn add(a: Amount, b: Amount) -> Amount {
    a.zip(b, u64::saturating_add)
}

fn accounts(project: ProjectId) -> impl Iterator<Item = ProjectId> {
    std::iter::once(ProjectId::NONE).chain(Some(project).filter(|project| !project.is_none()))
}

/// What a mount may have uncommitted. The bytes shrink with the room, which keeps the usual overshoot far below its bound.
/// Several `writers` divide a quarter of the room, and near the limit the window of one mount.
fn window(usage: &Usage, writers: u32) -> Amount {
    let writers = u64::from(writers.max(1));
    let share = |room: u64| room / 4 / writers;
    let bytes = |limit: u64| share(usage.room().bytes).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES.max(limit / WINDOW_PARTS));
    let files = |limit: u64| share(usage.room().files).clamp(limit / WINDOW_PARTS / writers, limit / WINDOW_PARTS);
    Amount { bytes: usage.limits.bytes.map_or(u64::MAX, bytes), files: usage.limits.files.map_or(u64::MAX, files) }
}

fn target_of(inode: &Inode) -> QuotaTarget {
    let st = inode.state.lock();
    match st.namespace.quota {
        Scope::Known(project) if st.namespace.creation > 0 => QuotaTarget::Project(project),
        _ => QuotaTarget::Inode(inode.ino),
    }
}

fn or_unlimited<T: Default>(answer: MetaResult<T>) -> MetaResult<T> {
    match answer {
        // The format level has no quotas, or the mount's cluster map does not show the upgrade yet.
        Err(MetaError::NeedsUpgrade) => Ok(T::default()),
        answer => answer,
    }
}

enum Taken {
    /// Whether half of a window is uncommitted now.
    Yes(bool),
    /// No window is large enough.
    Never,
    NotNow,
}

impl Quotas {
    fn take(&self, project: ProjectId, need: Amount, now_ns: u64) -> Taken {
        let mut allowances = self.allowances.lock();
        for id in accounts(project) {
            let Some(allowance) = allowances.get(&id).filter(|allowance| now_ns < allowance.expires_ns) else { return Taken::NotNow };
            if !need.fits_in(allowance.window) {
                return Taken::Never;
            }
            if !need.fits_in(allowance.ceiling.zip(allowance.reserved, u64::saturating_sub)) {
                return Taken::NotNow;
            }
        }
        let mut is_half_used = false;
        for id in accounts(project) {
            let allowance = allowances.entry(id).or_default();
            allowance.reserved = add(allowance.reserved, need);
            let uncommitted = allowance.reserved.zip(allowance.committed, u64::saturating_sub);
            is_half_used |= !add(uncommitted, uncommitted).fits_in(allowance.window);
        }
        Taken::Yes(is_half_used)
    }

    fn committed(&self) -> BTreeMap<ProjectId, Amount> {
        self.allowances.lock().iter().map(|(id, allowance)| (*id, allowance.committed)).collect()
    }

    /// The `acknowledged` amounts that a commit for `project` has to cover. If the bucket itself has a limit, which the second value
    /// says, that is all of them.
    fn uncommitted(&self, project: ProjectId) -> (Vec<(ProjectId, Amount)>, bool) {
        let allowances = self.allowances.lock();
        let is_limited = |whole: &Allowance| whole.window.bytes.min(whole.window.files) < u64::MAX;
        let is_whole_bucket = project.is_none() || allowances.get(&ProjectId::NONE).is_some_and(is_limited);
        let due = allowances.iter().filter(|(id, own)| (is_whole_bucket || **id == project) && own.acknowledged != own.committed);
        (due.map(|(id, own)| (*id, own.acknowledged)).collect(), is_whole_bucket)
    }

    /// A command has added usage, so the next operation must ask the leader again.
    pub fn expire(&self) {
        self.allowances.lock().values_mut().for_each(|allowance| allowance.expires_ns = 0);
    }
}

impl Names {
    /// `None`: the usage is too much to leave uncommitted. The caller must add it with a command that the service checks.
    pub(crate) async fn reserve(&self, inode: &Inode, need: Amount) -> Result<Option<Reservation<'_>>> {
        let scope = inode.state.lock().namespace.quota;
        match self.try_reserve(scope, need, self.tables.clock.boot_ns()) {
            Some(outcome) => Ok(outcome),
            None => Box::pin(self.reserve_after_asking(inode, need)).await,
        }
    }

    /// A write within a file adds no bytes to it, but the file's versions then keep a copy, which counts for the bucket.
    pub(crate) async fn check_room_for_version(&self, inode: &Inode) -> Result<()> {
        let now_ns = self.tables.clock.boot_ns();
        let is_known = {
            let mut overwritable = self.quotas.overwritable.lock();
            if now_ns >= overwritable.0 {
                *overwritable = (now_ns + ANSWER_NS, BTreeSet::new());
            }
            overwritable.1.contains(&inode.ino)
        };
        if is_known || inode.state.lock().namespace.creation > 0 {
            return Ok(());
        }
        let s = self.delegations.session().await?;
        let view = Box::pin(self.quota_view(&s, inode)).await.map_err(|e| self.delegations.meta_error(&s, e))?;
        // What is about to be freed does not count, so that a purge makes room at once.
        if view.replaced_bytes.is_some_and(|bytes| bytes > view.bucket.room().bytes.saturating_add(view.bucket.unlinked.bytes)) {
            return Err(Error::QuotaExceeded);
        }
        self.quotas.overwritable.lock().1.insert(inode.ino);
        Ok(())
    }

    /// Answers like [`Self::reserve`], or `None` if the leader must be asked.
    fn try_reserve(&self, scope: Scope, need: Amount, now_ns: u64) -> Option<Option<Reservation<'_>>> {
        let project = match scope {
            Scope::Known(project) if need != Amount::default() => project,
            Scope::Unknown if need != Amount::default() => return None,
            _ => return Some(Some(Reservation::default())),
        };
        match self.quotas.take(project, need, now_ns) {
            Taken::Yes(is_half_used) => {
                if is_half_used {
                    self.commit_in_background(project);
                }
                Some(Some(Reservation(Some((&self.quotas, project, need)))))
            }
            Taken::Never => Some(None),
            Taken::NotNow => None,
        }
    }

    async fn reserve_after_asking(&self, inode: &Inode, need: Amount) -> Result<Option<Reservation<'_>>> {
        let (mut has_committed, mut waited) = (false, Duration::ZERO);
        loop {
            let s = self.delegations.session().await?;
            let (committed, asked_ns) = (self.quotas.committed(), self.tables.clock.boot_ns());
            let (view, writers, project) = self.learn_scope(&s, inode).await?;
            let scope = Scope::Known(project);
            for (id, usage) in view.accounts() {
                let mut allowances = self.quotas.allowances.lock();
                let allowance = allowances.entry(id).or_default();
                let window = window(&usage, if id.is_none() { writers.bucket } else { writers.directory });
                // The answer includes all that was committed before the question.
                allowance.ceiling = add(committed.get(&id).copied().unwrap_or_default(), usage.room().zip(window, u64::min));
                (allowance.window, allowance.expires_ns) = (window, asked_ns + ANSWER_NS);
            }
            if let Some(outcome) = self.try_reserve(scope, need, asked_ns) {
                return self.delegations.await_lease().await.map(|()| outcome);
            }
            if has_committed && view.has_room(need) {
                tokio::time::sleep(WINDOW_POLL).await;
            } else if has_committed {
                let unlinked = view.accounts().map(|(_, usage)| usage.unlinked).reduce(add);
                if waited >= REAPER_WAIT {
                    *self.quotas.not_freed.lock() = unlinked;
                }
                if !view.is_worth_waiting(need) || *self.quotas.not_freed.lock() == unlinked {
                    return Err(Error::QuotaExceeded);
                }
                waited += REAPER_POLL;
                s.meta.progress(inode.ino);
                tokio::time::sleep(REAPER_POLL).await;
            }
            // This also commits the deletions that are still queued.
            s.telling(inode.ino, self.commit_acknowledged(&s, project)).await?;
            has_committed = true;
        }
    }

    /// Asks which quotas apply to the inode, and keeps that for its delegation.
    pub(super) async fn learn_scope(&self, s: &Session, inode: &Inode) -> Result<(QuotaView, QuotaWriters, ProjectId)> {
        let grant = inode.state.lock().lease.current();
        let asked = or_unlimited(s.meta.quota_window(self.tables.bucket.id, target_of(inode)).await);
        let (view, writers) = asked.map_err(|e| self.delegations.meta_error(s, e))?;
        let project = view.directory.map_or(ProjectId::NONE, |(project, _)| project);
        let mut st = inode.state.lock();
        // The quotas may have changed before a newer delegation.
        if st.lease.current() == grant {
            st.namespace.quota = Scope::Known(project);
        }
        Ok((view, writers, project))
    }

    pub(super) async fn quota_view(&self, s: &Session, inode: &Inode) -> MetaResult<QuotaView> {
        or_unlimited(s.meta.quota(self.tables.bucket.id, target_of(inode)).await)
    }

    /// Commits the queue, and the data that the mount has acknowledged under the quotas of `project`.
    async fn commit_acknowledged(&self, s: &Arc<Session>, project: ProjectId) -> Result<()> {
        let (acknowledged, is_whole_bucket) = self.quotas.uncommitted(project);
        s.drain_unless_stalled().await?;
        let mut inodes = if acknowledged.is_empty() { Vec::new() } else { self.writer.active_inodes() };
        inodes.retain(|inode| is_whole_bucket || !matches!(inode.state.lock().namespace.quota, Scope::Known(other) if other != project));
        self.writer.write_together(&inodes).await;
        let sync = |inode: Arc<Inode>| async move {
            let errors = inode.state.lock().errors.seq;
            // Data that is lost is reported to its own handles, and uses no quota. Data that an outage keeps back still counts.
            self.commits.sync_inode_in(s, &inode).await.err().filter(|_| inode.state.lock().errors.seq == errors)
        };
        let failures: Vec<Option<Error>> = stream::iter(inodes).map(sync).buffer_unordered(SYNCS_AT_ONCE).collect().await;
        if let Some(error) = failures.into_iter().flatten().next() {
            return Err(error);
        }
        let mut allowances = self.quotas.allowances.lock();
        for (id, amount) in acknowledged {
            let allowance = allowances.entry(id).or_default();
            allowance.committed = allowance.committed.zip(amount, u64::max);
        }
        Ok(())
    }

    /// Frees the first half of a window while writers fill the second.
    fn commit_in_background(&self, project: ProjectId) {
        let Some(me) = self.me.upgrade().filter(|_| !self.quotas.is_committing.swap(true, Ordering::AcqRel)) else { return };
        self.tables.runtime.spawn(async move {
            let s = me.tables.current_session();
            // The writer that fills the window meets the error again.
            let _ = me.commit_acknowledged(&s, project).await;
            me.quotas.is_committing.store(false, Ordering::Release);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::meta::Limits;

    #[test]
    fn a_window_stays_within_the_documented_bound_and_shrinks_with_the_room() {
        let window = |limit: u64, used: u64| {
            window(
                &Usage { used: Amount::of_bytes(used), limits: Limits { bytes: Some(limit), files: Some(limit) }, ..Usage::default() },
                1,
            )
        };
        assert_eq!(window(100 << 30, 0), Amount { bytes: 1 << 30, files: 1 << 30 });
        assert_eq!([0, 84 << 20, 200 << 20].map(|used| window(100 << 20, used).bytes), [8 << 20, 4 << 20, 2 << 20]);
        assert_eq!(window(99, 0).files, 0);
    }
}
