//! Checks writes, truncations and queued creates against quotas before they are acknowledged. The service never refuses them later.
//!
//! The mount asks the leader for the committed usage, and then adds at most a *window* to it before it commits and asks again. It does
//! not see what other mounts have not committed, so a quota can be exceeded by their windows. `docs/design/space.md` has the details.
//! The lock of the allowances is never held together with an inode's.

mod allowance;
mod report;

pub(crate) use allowance::Reservation;

use crate::inode::{Inode, Scope, State};
use crate::names::Names;
use crate::tables::session::Session;
use crate::types::{Error, Result};
use allowance::{ANSWER_NS, Allowances, Charged, Taken};
use futures::stream::{self, StreamExt};
use holdfast_meta_client::{MetaResult, QuotaWriters, rules};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{AccountId, Amount, Attr, AttrChange, Owner, ProjectId, QuotaOwner, QuotaTarget, QuotaView};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The pause while the mount's other operations fill the window.
const WINDOW_POLL: Duration = Duration::from_millis(1);
const SYNCS_AT_ONCE: usize = 16;

#[derive(Default)]
pub(crate) struct Quotas {
    allowances: Allowances,
    /// The accounts that a task is committing in the background.
    committing: Mutex<BTreeSet<AccountId>>,
    /// The files that may be overwritten in place without a question, and until when. No file gets a new version that soon.
    overwritable: Mutex<(u64, BTreeSet<InodeId>)>,
}

impl Quotas {
    /// A command has added usage, so the next operation must ask the leader again.
    pub fn expire(&self) {
        self.allowances.expire();
    }

    /// The same for a command that has given a file to `owner`.
    pub(super) fn expire_owner(&self, owner: Owner) {
        self.allowances.expire_owner(owner);
    }
}

pub(crate) fn owner_of(attr: &Attr) -> Owner {
    Owner { uid: attr.uid, gid: attr.gid }
}

fn target_of(inode: &Inode) -> QuotaTarget {
    let st = inode.state.lock();
    match st.namespace.quota {
        Scope::Known { project, .. } if st.namespace.creation > 0 => QuotaTarget::Project(project),
        _ => QuotaTarget::Inode(inode.ino),
    }
}

/// False only if the inode is known not to count for the account.
fn may_count_for(st: &State, account: AccountId) -> bool {
    match account {
        AccountId::Bucket => true,
        AccountId::Directory(wanted) => !matches!(st.namespace.quota, Scope::Known { project, .. } if project != wanted),
        AccountId::Owner(owner) => st.attr.as_ref().is_none_or(|attr| QuotaOwner::both(owner_of(attr)).contains(&owner)),
    }
}

impl Names {
    /// Reserves usage of a file that belongs to `owner`, or of a directory's new entry that will.
    ///
    /// `None`: the usage is too much to leave uncommitted. The caller must add it with a command that the service checks.
    pub(crate) async fn reserve(&self, inode: &Inode, owner: Owner, need: Amount) -> Result<Option<Reservation<'_>>> {
        let scope = inode.state.lock().namespace.quota;
        match self.try_reserve(scope, owner, need, self.tables.clock.boot_ns()) {
            Ok(outcome) => Ok(outcome),
            Err(_) => Box::pin(self.reserve_after_asking(inode, owner, need)).await,
        }
    }

    /// The same for an inode that `caller` creates in a delegated directory.
    pub(super) async fn reserve_entry(&self, dir: &Inode, caller: Owner) -> Result<Option<Reservation<'_>>> {
        let owner = dir.state.lock().attr.as_ref().map_or(caller, |attr| rules::new_owner(attr, caller));
        self.reserve(dir, owner, Amount::ONE_FILE).await
    }

    /// Whether the change may move usage between the quotas of users or groups. Only the leader can allow that.
    pub(super) fn may_move_usage(&self, st: &State, change: &AttrChange) -> bool {
        let keeps = |new: Option<u32>, old: fn(&Attr) -> u32| new.is_none() || new == st.attr.as_ref().map(old);
        if keeps(change.uid, |attr| attr.uid) && keeps(change.gid, |attr| attr.gid) {
            return false;
        }
        match st.namespace.quota {
            Scope::Unlimited => false,
            Scope::Unknown => self.tables.has_met_owner_quotas.load(Ordering::Relaxed),
            Scope::Known { counts_owners, .. } => counts_owners,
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
        if view.replaced_bytes.is_some_and(|bytes| bytes > view.bucket.room_after_deletions().bytes) {
            return Err(Error::QuotaExceeded);
        }
        self.quotas.overwritable.lock().1.insert(inode.ino);
        Ok(())
    }

    /// Answers like [`Self::reserve`]. An error names the account about which the leader must be asked.
    fn try_reserve(
        &self,
        scope: Scope,
        owner: Owner,
        need: Amount,
        now_ns: u64,
    ) -> std::result::Result<Option<Reservation<'_>>, AccountId> {
        let charged = match scope {
            Scope::Known { project, counts_owners } if need != Amount::default() => {
                Charged { project, owner: counts_owners.then_some(owner) }
            }
            Scope::Unknown if need != Amount::default() => return Err(AccountId::Bucket),
            _ => return Ok(Some(Reservation::default())),
        };

        match self.quotas.allowances.take(charged, need, now_ns) {
            Taken::Yes(reservation, half_used) => {
                if let Some(account) = half_used {
                    self.commit_in_background(account);
                }
                Ok(Some(reservation))
            }
            Taken::Never => Ok(None),
            Taken::NotNow(account) => Err(account),
        }
    }

    async fn reserve_after_asking(&self, inode: &Inode, owner: Owner, need: Amount) -> Result<Option<Reservation<'_>>> {
        let allowances = &self.quotas.allowances;
        if allowances.are_too_many() {
            let s = self.delegations.session().await?;
            s.telling(inode.ino, self.commit_acknowledged(&s, AccountId::Bucket)).await?;
            allowances.forget_idle_owners();
        }

        let mut has_committed = false;
        loop {
            let s = self.delegations.session().await?;
            let committed = allowances.committed(owner);
            let asked_ns = self.tables.clock.boot_ns();
            let (view, writers, scope) = self.ask(&s, inode, owner).await?;
            allowances.renew(&view, writers, &committed, asked_ns);
            let account = match self.try_reserve(scope, owner, need, asked_ns) {
                Ok(outcome) => return self.delegations.await_lease().await.map(|()| outcome),
                Err(account) => account,
            };

            if has_committed {
                if !view.has_room(need) {
                    return Err(Error::QuotaExceeded);
                }
                tokio::time::sleep(WINDOW_POLL).await;
            }
            // This also commits the deletions that are still queued.
            s.telling(inode.ino, self.commit_acknowledged(&s, account)).await?;
            has_committed = true;
        }
    }

    /// Asks which quotas apply to the inode, and keeps that for its delegation.
    pub(super) async fn learn_scope(&self, s: &Session, inode: &Inode) -> Result<()> {
        self.ask(s, inode, Owner { uid: 0, gid: 0 }).await.map(drop)
    }

    /// The same, with their usage and that of `owner`.
    async fn ask(&self, s: &Session, inode: &Inode, owner: Owner) -> Result<(QuotaView, QuotaWriters, Scope)> {
        let grant = inode.state.lock().lease.current();
        let asked = s.telling(inode.ino, s.meta.quota_window(self.tables.bucket.id, target_of(inode), owner)).await;
        let (view, writers) = asked.map_err(|e| self.delegations.meta_error(s, e))?;
        self.quotas.allowances.note_revision(&view);

        let project = view.directory.map_or(ProjectId::NONE, |(project, _)| project);
        let scope = Scope::Known { project, counts_owners: view.owners.is_some() };
        let mut st = inode.state.lock();
        // The quotas may have changed before a newer delegation.
        if st.lease.current() == grant {
            st.namespace.quota = scope;
        }
        Ok((view, writers, scope))
    }

    pub(super) async fn quota_view(&self, s: &Session, inode: &Inode) -> MetaResult<QuotaView> {
        s.meta.quota(self.tables.bucket.id, target_of(inode), None).await
    }

    /// Commits the queue, and the data that the mount has acknowledged for the account.
    async fn commit_acknowledged(&self, s: &Arc<Session>, account: AccountId) -> Result<()> {
        let (covered, acknowledged) = self.quotas.allowances.uncommitted(account);
        s.drain_unless_stalled().await?;
        let mut inodes = if acknowledged.is_empty() { Vec::new() } else { self.writer.active_inodes() };
        inodes.retain(|inode| may_count_for(&inode.state.lock(), covered));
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
        self.quotas.allowances.mark_committed(acknowledged);
        Ok(())
    }

    /// Frees the first half of a window while writers fill the second. Each user and group has a turn of its own, and the rest share one.
    fn commit_in_background(&self, account: AccountId) {
        let Some(me) = self.me.upgrade() else { return };
        let turn = if matches!(account, AccountId::Owner(_)) { account } else { AccountId::Bucket };
        let is_first = self.quotas.committing.lock().insert(turn);
        if !is_first {
            return;
        }

        self.tables.runtime.spawn(async move {
            let s = me.tables.current_session();
            // The writer that fills the window meets the error again.
            let _ = me.commit_acknowledged(&s, account).await;
            me.quotas.committing.lock().remove(&turn);
        });
    }
}
