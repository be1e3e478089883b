//! Getting a grant, or learning that there is none.
//!
//! What always holds: a grant is installed only when its session is in force and no newer recall was seen; an operation under recall asks nobody.

use crate::delegations::Delegations;
use crate::delegations::lease::{Granted, Standing};
use crate::delegations::recent::Granting;
use crate::inode::{Inode, Scope, State};
use crate::tables::session::Session;
use crate::types::Result;
use holdfast_meta_client::{Grant, Use};
use holdfast_objstore_proto::meta::{Attr, InodeFlags, Kind};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The pause before an upgrade is requested again, unless the read delegation ends sooner.
const UPGRADE_RETRY: Duration = Duration::from_millis(10);
/// The pause after a page fault lost the delegation to another mount, which can use it meanwhile.
const MAP_RETRY: Duration = Duration::from_millis(2);
const MAP_TRIES: usize = 1000;

/// How an operation on an inode goes about it.
pub(crate) enum Mode {
    /// Under the grant (or its recall): from what is held.
    Held,
    /// Through to the service; with its attributes of a moment ago.
    Through(Attr),
}

impl Mode {
    /// The attributes that came in place of a delegation.
    pub fn committed(&self) -> Option<&Attr> {
        if let Self::Through(attr) = self { Some(attr) } else { None }
    }
}

/// An unanswered request for the write delegation.
pub(super) struct Acquiring<'a>(&'a Inode);

impl<'a> Acquiring<'a> {
    pub fn begin(inode: &'a Inode) -> Self {
        inode.state.lock().lease.begin_acquire();
        Self(inode)
    }
}

impl Drop for Acquiring<'_> {
    fn drop(&mut self) {
        self.0.state.lock().lease.end_acquire();
    }
}

impl State {
    /// Whether a reply with `grant` still describes the inode: the grant lasts, and no change by this mount overlapped the request.
    pub(crate) fn is_fresh(&self, s: &Session, granting: &Granting<'_>, grant: Grant) -> bool {
        !s.is_over()
            && grant != Grant::Through
            && grant == self.lease.current()
            && !self.namespace.is_changing()
            && !self.namespace.changed_after(granting.began_at)
    }
}

impl Delegations {
    /// Around every call whose answer may carry a grant, so that recalls overtaking the answer are remembered.
    pub(crate) fn granting(&self) -> Granting<'_> {
        Granting::begin(&self.recent, self.changes.load(Ordering::SeqCst))
    }

    /// The next value for [`State::changed_at`].
    pub(crate) fn next_change(&self) -> u64 {
        self.changes.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Takes note of a grant in an answer; true when it is held now.
    pub(crate) fn granted(&self, s: &Session, granting: &Granting<'_>, inode: &Inode, attr: &Attr, grant: Grant, using: Use) -> bool {
        let mut st = inode.state.lock();
        if s.is_over() {
            return false;
        }
        st.session.is_contended = grant == Grant::Through && !st.lease.is_held();
        if inode.kind != Kind::File {
            self.accept_grant(s, inode, &mut st, grant, using);
            if st.attr.is_none() {
                st.kernel.observe_attrs(attr);
                st.attr = st.is_fresh(s, granting, grant).then(|| attr.clone());
            }
        } else if st.lease.is_held() {
            // Only this mount changes a file that it holds, so the cached attributes are at least as new.
            self.accept_grant(s, inode, &mut st, grant, using);
        } else {
            st.kernel.observe_size(attr.size);
            st.kernel.observe_attrs(attr);
            // A file that is open for writing is held exclusively or not at all. Otherwise two mounts could each wait for the other's
            // recall with a page locked.
            if (using == Use::Read && st.writers > 0) || st.namespace.changed_after(granting.began_at) {
                if let Some(stamp) = self.recent.lock().seen(inode.ino) {
                    st.lease.seen_recall(stamp);
                }
                st.lease.decline(grant);
            } else if self.accept_grant(s, inode, &mut st, grant, using) {
                let newer = st.session.own_change.take().filter(|own| own.change > attr.change);
                let newest = newer.as_deref().unwrap_or(attr);
                st.kernel.observe_attrs(newest);
                st.absorb(newest);
            }
        }
        st.lease.is_held()
    }

    /// Records a grant without attributes. True if the inode was not held before.
    pub(crate) fn accept_grant(&self, s: &Session, inode: &Inode, st: &mut State, grant: Grant, using: Use) -> bool {
        if s.is_over() {
            return false;
        }
        if let Some(stamp) = self.recent.lock().seen(inode.ino) {
            st.lease.seen_recall(stamp);
        }
        let is_new = st.lease.grant(grant, using) == Granted::New;
        if is_new {
            debug_assert_eq!(st.lease.share(), None, "the service recalls a share before any grant");
            self.garbage.bury(st.discard());
        }
        if using == Use::Write {
            self.note_write_use(inode.ino, st);
        }
        self.kernel.note_held(inode, st);
        is_new
    }

    /// Attributes that an answer carried outside a grant's own reply.
    pub(crate) fn learned(&self, s: &Session, inode: &Inode, attr: &Attr) {
        if inode.kind != Kind::File {
            return;
        }
        let mut st = inode.state.lock();
        if !s.is_over() && st.lease.is_held() {
            st.absorb(attr);
        } else if st.session.own_change.as_ref().is_none_or(|own| own.change < attr.change) {
            st.session.own_change = Some(Box::new(attr.clone()));
        }
    }

    /// Under the grant if it can be had. A read delegation that cannot be upgraded is being recalled, and that is waited for.
    pub(crate) async fn hold(&self, inode: &Inode, using: Use) -> Result<Mode> {
        loop {
            let mode = self.hold_any(inode, using).await?;
            if matches!(mode, Mode::Through(_)) || inode.state.lock().lease.standing(using) != Standing::No {
                return Ok(mode);
            }
            let _ = Box::pin(tokio::time::timeout(UPGRADE_RETRY, inode.until(|st| (!st.lease.is_held()).then_some(())))).await;
        }
    }

    /// A delegation for a page that enters the kernel's cache, also if the file is contended. Without it, nothing would invalidate the
    /// page before another mount's write returns, and two mounts could each write back their own copy of it.
    /// Gives up only if the service keeps granting nothing, as it does when its table is full.
    pub(crate) async fn hold_for_page(&self, inode: &Inode, may_be_dirtied: bool) -> Result<Mode> {
        let is_reader = self.tables.config.is_scoped || self.tables.config.starts_read_only;
        let only_reads = || is_reader && !may_be_dirtied && inode.state.lock().writers == 0;
        let using = || if only_reads() { Use::MapRead } else { Use::Map };
        for _ in 0..MAP_TRIES {
            let mode = self.hold_any(inode, using()).await?;
            if matches!(mode, Mode::Held) || (!may_be_dirtied && self.tables.current_session().meta.delegations().crowded) {
                return Ok(mode);
            }
            tokio::time::sleep(MAP_RETRY).await;
        }
        self.hold_any(inode, using()).await
    }

    /// Asks for `using` once, and settles for a read delegation.
    pub(crate) async fn hold_any(&self, inode: &Inode, using: Use) -> Result<Mode> {
        self.await_lease().await?;
        let is_settled = |st: &State| st.lease.standing(using.held()) != Standing::No || (st.lease.is_held() && st.lease.is_recalled());
        let known = match &*inode.state.lock() {
            st if is_settled(st) => Some(Mode::Held),
            st => st.shared_attr().filter(|_| matches!(using, Use::Read | Use::Write)).cloned().map(Mode::Through),
        };
        let mode = match known {
            Some(mode) => mode,
            None => self.request(&*self.session().await?, inode, using).await?,
        };
        inode.until(|st| (!st.data.is_publishing_through() || !st.lease.is_held()).then_some(())).await;
        Ok(mode)
    }

    pub(crate) async fn request(&self, s: &Session, inode: &Inode, using: Use) -> Result<Mode> {
        let _acquiring = (using.held() == Use::Write).then(|| Acquiring::begin(inode));
        s.settle(inode).await?;
        let granting = self.granting();
        let (attr, grant) = s.meta.acquire(inode.ino, using).await.map_err(|e| self.meta_error(s, e))?;
        Ok(self.acquired(s, &granting, inode, attr, grant, using))
    }

    pub(crate) fn acquired(&self, s: &Session, granting: &Granting<'_>, inode: &Inode, mut attr: Attr, grant: Grant, using: Use) -> Mode {
        if attr.flags.intersects(InodeFlags::KEEPS_VERSIONS) {
            self.tables.keeps_versions.store(true, std::sync::atomic::Ordering::Relaxed);
            attr.flags = attr.flags.without(InodeFlags::KEEPS_VERSIONS);
        }
        if attr.flags.intersects(InodeFlags::OWNER_QUOTAS) {
            self.tables.has_met_owner_quotas.store(true, std::sync::atomic::Ordering::Relaxed);
            attr.flags = attr.flags.without(InodeFlags::OWNER_QUOTAS);
        }
        let is_limited = attr.flags.intersects(InodeFlags::QUOTA);
        if is_limited {
            // Before the grant, so that no write can use it unchecked.
            inode.state.lock().namespace.set_quota(Scope::Unknown);
            attr.flags = attr.flags.without(InodeFlags::QUOTA);
        }
        let is_held = self.granted(s, granting, inode, &attr, grant, using.held());
        if is_held && !is_limited && using.held() == Use::Write {
            // A late reply may be older than the quota.
            let mut st = inode.state.lock();
            if st.lease.current() == grant {
                st.namespace.set_quota(Scope::Unlimited);
            }
        }
        if is_held { Mode::Held } else { Mode::Through(attr) }
    }

    /// The cached attributes under a delegation, and the committed ones otherwise.
    pub(crate) async fn current_attr(&self, inode: &Inode) -> Result<Attr> {
        let s = self.session().await?;
        if let Some(own) = inode.state.lock().attr.clone() {
            return Ok(own);
        }
        let granting = self.granting();
        let (attr, grant) = s.meta.stat(inode.ino).await.map_err(|e| self.meta_error(&s, e))?;
        self.granted(&s, &granting, inode, &attr, grant, Use::Read);
        Ok(attr)
    }
}
