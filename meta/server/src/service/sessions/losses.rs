//! Tells the other mounts which files a session may have left without its last writes. `docs/design/coherence.md` describes the protocol.
//!
//! The ended session keeps its delegations and locks until every other mount of the bucket has answered or has ended too.
//! Its end is committed only afterwards, so a new leader repeats an interrupted report.
//! If an answer is late, the session is fenced meanwhile, so that readers do not wait for a second lease.

use super::session::Session;
use crate::service::core::Core;
use crate::service::reads::cold::Rows;
use crate::service::remote::Lease;
use futures::FutureExt;
use futures::future::{join, join_all};
use holdfast_meta_client::losses::{FILES_MAX, LostWrites};
use holdfast_meta_client::remote::wire::{Callback, PeerNews, Update};
use holdfast_meta_core::lease::Using;
use holdfast_meta_core::read;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::meta::{CacheScope, Kind};
use holdfast_objstore_proto::{BucketId, InodeId, SessionId};
use holdfast_objstore_rpc::Peer;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// No mount writes this many files in a second, or has them open. It bounds what a client can make the leader keep.
const RECENT_MAX: usize = 1 << 20;
/// A live mount answers a report within a round trip. Only a later answer is worth the commit of a fence.
const ANSWER_WAIT: Duration = Duration::from_millis(300);

/// What becomes of the ended session's delegations.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Afterwards {
    Freed,
    Inherited,
}

/// The files that a session may be writing under its write delegations. Most delegations cover files that were finished long ago.
/// It is `None` for a client that lists no files.
#[derive(Default)]
pub(crate) struct RecentWrites(Mutex<Option<Recent>>);

#[derive(Default)]
struct Recent {
    listed: Vec<InodeId>,
    /// Acquired, created or published since the last list arrived.
    newer: Vec<InodeId>,
    /// The same before that. The client may have made its list before it used them.
    older: Vec<InodeId>,
    /// When `listed` arrived.
    arrived: Option<Instant>,
    /// When the list before it arrived. The client has made `listed` after that.
    made_after: Option<Instant>,
    /// How often a list has differed from the one before it.
    changes: u64,
}

impl RecentWrites {
    pub fn note(&self, files: impl IntoIterator<Item = InodeId>) {
        if let Some(recent) = &mut *self.0.lock() {
            let room = RECENT_MAX - recent.newer.len();
            recent.newer.extend(files.into_iter().take(room));
        }
    }

    pub fn report(&self, listed: Option<Vec<InodeId>>) {
        let Some(mut listed) = listed else { return };
        listed.truncate(RECENT_MAX);
        let mut recent = self.0.lock();
        let recent = recent.get_or_insert_default();
        listed.sort_unstable();
        recent.changes += u64::from(recent.listed != listed);
        recent.listed = listed;
        recent.made_after = recent.arrived.replace(Instant::now());
        std::mem::swap(&mut recent.older, &mut recent.newer);
        recent.newer.clear();
    }

    /// Whether the client has had the file closed and committed at some moment after `since`, or with `None` at its last list.
    pub fn has_closed(&self, ino: InodeId, since: Option<Instant>) -> bool {
        self.0.lock().as_ref().is_some_and(|recent| recent.made_after >= since && recent.listed.binary_search(&ino).is_err())
    }

    pub fn list_changes(&self) -> u64 {
        self.0.lock().as_ref().map_or(0, |recent| recent.changes)
    }

    pub fn all(&self) -> BTreeSet<InodeId> {
        self.0.lock().iter().flat_map(|recent| recent.listed.iter().chain(&recent.newer).chain(&recent.older)).copied().collect()
    }
}

/// The end of a session that may have lost writes.
#[derive(Clone, Copy)]
struct End {
    session: SessionId,
    /// A mount that is cut off acknowledges writes until then.
    at: Instant,
    /// `None` for a session in this process.
    contact: Option<Instant>,
}

impl End {
    fn of(ended: &Session) -> Self {
        Self { session: ended.id, at: Instant::now(), contact: ended.lease.as_ref().map(|lease| *lease.contact.lock()) }
    }

    fn loss(self, files: Option<Vec<InodeId>>) -> LostWrites {
        let age_ms = |time: Instant| time.elapsed().as_millis() as u64;
        LostWrites { session: self.session, files, age_ms: age_ms(self.at), contact_age_ms: self.contact.map(age_ms) }
    }
}

#[derive(Default)]
pub(crate) struct Losses {
    /// The losses that no descriptor has received.
    pending: Mutex<BTreeMap<(BucketId, InodeId), End>>,
    /// The remote mounts.
    mounts: Mutex<BTreeSet<(BucketId, SessionId)>>,
}

impl Losses {
    pub fn add_mount(&self, session: SessionId, scope: CacheScope) {
        if let CacheScope::Bucket(bucket) = scope {
            self.mounts.lock().insert((bucket, session));
        }
    }

    pub fn remove_mount(&self, session: SessionId, scope: CacheScope) {
        if let CacheScope::Bucket(bucket) = scope {
            self.mounts.lock().remove(&(bucket, session));
        }
    }

    fn has_several_mounts(&self, bucket: BucketId) -> bool {
        self.mounts.lock().range((bucket, SessionId(0))..=(bucket, SessionId(u64::MAX))).nth(1).is_some()
    }

    fn keep(&self, bucket: BucketId, end: End, files: &[InodeId]) {
        let mut pending = self.pending.lock();
        pending.extend(files.iter().map(|ino| ((bucket, *ino), end)));
        if pending.len() > FILES_MAX {
            let mut by_age = Vec::from_iter(pending.iter().map(|(file, end)| (end.at, *file)));
            by_age.sort_unstable();
            by_age.truncate(pending.len() - FILES_MAX);
            tracing::warn!(files = by_age.len(), "new mounts will not learn of the oldest files that may have lost writes");
            by_age.iter().for_each(|(_, file)| _ = pending.remove(file));
        }
    }

    fn pending_in(&self, bucket: BucketId) -> Vec<LostWrites> {
        let mut losses = BTreeMap::new();
        for (&(_, ino), end) in self.pending.lock().range((bucket, InodeId(0))..=(bucket, InodeId(u64::MAX))) {
            let loss = losses.entry(end.session).or_insert_with(|| end.loss(None));
            loss.files.get_or_insert_default().push(ino);
        }
        losses.into_values().collect()
    }
}

impl Core {
    /// Applies the part of an update that concerns lost writes, and returns that of the renewal.
    pub(crate) fn exchange_write_news(&self, session: &Session, lease: &Lease, update: &Update) -> PeerNews {
        session.writes.report(update.writes.files.clone());
        self.losses_received(session, &update.writes.received);
        let mut news = PeerNews { received: lease.recalls.take_received_losses(), ..PeerNews::default() };
        if let Some(bucket) = lease.bucket() {
            news.has_peers = self.losses.has_several_mounts(bucket);
            if update.number == 1 && !lease.is_adopted {
                news.lost = self.losses.pending_in(bucket);
            }
        }
        news
    }

    pub(crate) fn losses_received(&self, session: &Session, files: &[InodeId]) {
        if files.is_empty() || !self.may_write(session) {
            return;
        }
        let scope = session.cache_scope();
        let mut pending = self.losses.pending.lock();
        if let CacheScope::Bucket(bucket) = scope {
            files.iter().for_each(|ino| _ = pending.remove(&(bucket, *ino)));
        } else {
            pending.retain(|(_, ino), _| !files.contains(ino));
        }
        drop(pending);
        self.other_mounts(session, scope).iter().for_each(|mount| mount.events.losses_received(files));
    }

    pub(crate) fn may_write(&self, session: &Session) -> bool {
        match session.lease.as_ref().map(|lease| lease.peer()) {
            _ if session.lease.as_ref().is_some_and(|lease| lease.is_read_only()) => false,
            // A revoked token has no scope any more, but its mount may have written.
            Some(Peer::Scoped(token)) => session.caching && !self.scope_of(token).is_ok_and(|scope| scope.read_only),
            _ => session.caching,
        }
    }

    fn other_mounts(&self, besides: &Session, scope: CacheScope) -> Vec<Arc<Session>> {
        let is_in_scope = |other: &Session| match scope {
            CacheScope::Bucket(bucket) => other.cache_scope().covers(bucket),
            _ => other.caching,
        };
        self.sessions.lock().values().filter(|other| other.id != besides.id && is_in_scope(other)).cloned().collect()
    }

    /// For a session that has ended without saying what it has lost.
    pub(crate) async fn report_possible_loss(self: &Arc<Self>, ended: &Session) {
        if !self.may_write(ended) {
            return;
        }
        if let Some(files) = ended.lease.as_ref().and_then(|lease| lease.marked_files.get()) {
            self.mark_incomplete(|ino, row| row.writer == ended.id && files.contains(&ino)).await;
            return self.report_loss(ended, files.clone(), Afterwards::Freed).await;
        }
        if ended.lease.as_ref().is_some_and(|lease| lease.is_adopted && !lease.has_reclaimed()) {
            failpoint::reached("meta.loss_unknown");
            self.mark_incomplete(|_, row| row.writer == ended.id).await;
            return self.tell_mounts(ended, ended.cache_scope(), None, Afterwards::Freed).await;
        }
        let recent = ended.writes.all();
        self.mark_incomplete(|ino, row| row.writer == ended.id && recent.contains(&ino)).await;
        self.report_loss(ended, self.files_at_risk(ended), Afterwards::Freed).await;
    }

    /// The inodes that may lack writes if the session ends now.
    pub(crate) fn files_at_risk(&self, ended: &Session) -> Vec<InodeId> {
        let recent = ended.writes.all();
        let mut shared = Vec::new();
        let mut delegated = Vec::new();
        {
            let rows = self.grants.lock();
            for ino in rows.table().inodes(|_, row| row.hold(ended.id).is_some_and(|hold| hold.using != Using::Read)) {
                if rows.table().row(ino).is_shared() { shared.push(ino) } else { delegated.push(ino) }
            }
        }
        // The list may be outdated: a mount announces no file until it has learnt of its peers.
        let is_open_elsewhere = |ino| self.opens.holders(ino).iter().any(|holder| *holder != ended.id);
        delegated.retain(|ino| recent.contains(ino) || is_open_elsewhere(*ino));
        shared.into_iter().chain(delegated).collect()
    }

    /// Ignores the `inodes` that are no files, or that the session could not write.
    pub(crate) async fn report_loss(self: &Arc<Self>, ended: &Session, inodes: Vec<InodeId>, afterwards: Afterwards) {
        if !self.may_write(ended) {
            return;
        }
        let mut by_bucket = BTreeMap::<BucketId, Vec<InodeId>>::new();
        for ino in inodes.into_iter().take(RECENT_MAX) {
            let found = self.when_cached(Rows::Inode(ino), || self.view_applied(|kv| read::getattr(kv, ino))).await;
            if let Ok(attr) = found
                && attr.kind == Kind::File
                && ended.cache_scope().covers(attr.bucket)
            {
                by_bucket.entry(attr.bucket).or_default().push(ino);
            }
        }
        for (bucket, files) in by_bucket {
            failpoint::reached("meta.loss_reported");
            tracing::warn!(session = %ended.id, client = %ended.client, files = files.len(), "the session may have lost writes");
            let lost = BTreeSet::from_iter(files.iter().copied());
            self.mark_incomplete(|ino, _| lost.contains(&ino)).await;
            self.losses.keep(bucket, End::of(ended), &files);
            self.tell_mounts(ended, CacheScope::Bucket(bucket), Some(files), afterwards).await;
        }
    }

    async fn tell_mounts(self: &Arc<Self>, ended: &Session, scope: CacheScope, files: Option<Vec<InodeId>>, afterwards: Afterwards) {
        let mut mounts = self.other_mounts(ended, scope);
        // The first renewal tells a session that has not begun yet.
        mounts.retain(|mount| mount.lease.as_ref().is_none_or(|lease| lease.is_adopted || lease.has_reclaimed()));
        let fenced = self.locks.begin_fence(files.as_deref().unwrap_or_default());
        let loss = End::of(ended).loss(files);
        let callback = |ticket| Callback::WritesLost { ticket, loss: loss.clone() };
        let asked = Vec::from_iter(mounts.iter().map(|mount| self.ask_mount(mount.clone(), callback).shared()));
        let mut all = std::pin::pin!(join_all(asked.iter().cloned()));

        // A session in several buckets has further reports to make. The calls of a mount in this process cannot be held back.
        let may_fence = afterwards == Afterwards::Freed
            && loss.files.is_some()
            && ended.lease.as_ref().is_some_and(|lease| lease.bucket().is_some())
            && mounts.iter().all(|mount| mount.lease.is_some());
        let answers = match tokio::time::timeout(ANSWER_WAIT, &mut all).await {
            Ok(answers) => answers,
            Err(_) if may_fence => {
                let leases = Vec::from_iter(mounts.iter().filter_map(|mount| mount.lease.clone()));
                leases.iter().for_each(|lease| lease.begin_overdue_report());
                let answers = asked
                    .iter()
                    .cloned()
                    .zip(leases)
                    .map(|(answer, lease)| answer.inspect(move |has_answered: &bool| lease.end_overdue_report(*has_answered)));
                let answers = Vec::from_iter(answers);
                join(join_all(answers), self.fence(ended)).await.0
            }
            Err(_) => all.await,
        };

        let unanswered = mounts.iter().zip(answers).filter(|(_, has_answered)| !has_answered).map(|(mount, _)| mount.id);
        let silent = Vec::from_iter(unanswered.chain([ended.id]));
        self.locks.end_fence(&fenced, &silent);
        if loss.files.is_none() {
            // The grace period has blocked new locks so far.
            let locked = self.locks.locked_by(&BTreeSet::from_iter(mounts.iter().map(|mount| mount.id)));
            self.locks.end_fence(&self.locks.begin_fence(&locked), &silent);
        }
    }
}
