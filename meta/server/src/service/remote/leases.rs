//! The life of a remote session on the leader: opening, adoption after a failover, renewal and expiry.
//!
//! A client's silence is counted in timer ticks during which this leader could have heard it. A leader that was stalled or cut off
//! from its majority therefore evicts nobody for that time. Ticks are never early, so the count never runs ahead of real time.

use super::commands::Commands;
use super::lingering::Pause;
use super::marks::Marks;
use super::recalls::RecallQueue;
use crate::service::Service;
use crate::service::admin::buckets::is_system_name;
use crate::service::core::Core;
use crate::service::sessions::cause::Cause;
use crate::service::sessions::session::Session;
use holdfast_meta_client::locks::LockOutcome;
use holdfast_meta_client::losses::ContactAges;
use holdfast_meta_client::remote::wire::{
    BATCH_MAX, Caching, Notice, Opened, PeerNews, REPORT_INTERVAL, Renewal, Report, SessionKey, SpaceNews, Tenure, Update,
};
use holdfast_meta_client::{Appended, Glimpsed};
use holdfast_meta_core::lease::{Hold, Using};
use holdfast_meta_core::{FENCED_EPOCH, incarnation, leased_sessions, lingering_mark, read};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::cluster::ClusterMap;
use holdfast_objstore_proto::meta::{CacheScope, Command, MetaError, MetaResult, Reply, Request, SessionLease, SessionOwner};
use holdfast_objstore_proto::scope::Scope;
use holdfast_objstore_proto::{BucketId, InodeId, SessionEpoch, SessionId};
use holdfast_objstore_rpc::{Caller, Peer};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

pub(super) const TICK: Duration = Duration::from_millis(200);
const CODES_EVERY_TICKS: u32 = 10;
/// A tick that takes longer means that this process was stalled.
const STALL: Duration = Duration::from_secs(1);
/// A mount that has missed two heartbeats may be dead.
pub(super) const SILENT_AFTER: Duration = Duration::from_secs(2);
/// Service managers kill a process that takes much longer to stop.
const STOP_WAIT_MAX: Duration = Duration::from_secs(20);
/// A mount without a call for this long returns its delegations first.
const IDLE_AFTER: Duration = Duration::from_secs(3);
const HOST_CHARS_MAX: usize = 64;

pub(crate) struct Lease {
    /// As it was stored when this leader learnt of the session.
    pub(super) record: SessionLease,
    pub(super) marks: Marks,
    /// An earlier leader opened the session, so it may have grants to reclaim.
    pub is_adopted: bool,
    pub(super) silence: Told<Duration>,
    /// Locked before `silence`.
    pub(super) pause: Told<Pause>,
    /// The files in the mark that an earlier leader has stored for a lingering session.
    pub marked_files: OnceLock<Vec<InodeId>>,
    /// The last heartbeat, or the time at which this leader has learnt of the session.
    pub contact: Mutex<Instant>,
    updates: Mutex<Updates>,
    pub recalls: Arc<RecallQueue>,
    pub(super) commands: Commands,
    /// The process that holds the session, once it has reached this leader. Every request replaces it, because an older relay hides it.
    pub caller: Mutex<Option<Arc<Caller>>>,
    /// For a scoped token, [`Core::leased`] sets this before any request gets the session. [`Service::follow_scopes`] replaces it.
    pub scope: Mutex<Option<Arc<Scope>>>,
    report: Mutex<Option<(Report, Instant)>>,
    /// The answer to the takeover that has succeeded.
    pub inherited: tokio::sync::OnceCell<holdfast_meta_client::takeover::Inherited>,
}

#[derive(Default)]
struct Updates {
    /// The last update that was applied, and the inodes that it could not open.
    number: u64,
    stale: Vec<InodeId>,
    reclaimed: bool,
    locks: Vec<LockOutcome>,
    delegated_locks: Vec<InodeId>,
    peers: PeerNews,
    /// The session's count of calls, and the first update that found it.
    calls: Option<(u64, Instant)>,
}

impl Updates {
    fn idle_time(&mut self, calls: u64) -> Duration {
        self.calls.take_if(|(known, _)| *known != calls);
        self.calls.get_or_insert_with(|| (calls, Instant::now())).1.elapsed()
    }
}

impl Lease {
    pub fn owner(&self) -> SessionOwner {
        self.record.owner
    }

    pub fn length(&self) -> Duration {
        Duration::from_millis(self.record.length_ms.into())
    }

    /// The margin covers the partial first tick, clock drift, and the client's invalidation of its kernel caches.
    pub(super) fn is_expired(&self, silence: Duration) -> bool {
        silence >= self.length() + self.length() / 16 + 2 * TICK
    }

    pub async fn expired(&self) {
        self.silence.until(|silence| self.is_expired(*silence).then_some(())).await;
    }

    pub fn silence(&self) -> Duration {
        self.silence.get()
    }

    /// Treats the lease of an evicted session as expired.
    pub fn forfeit(&self) {
        self.silence.tell(|silence| *silence = 2 * (self.length() + TICK));
    }

    /// It is never `ReadOnly`. See [`Self::is_read_only`].
    pub fn cache_scope(&self) -> CacheScope {
        self.record.scope.writable()
    }

    pub fn bucket(&self) -> Option<BucketId> {
        if let CacheScope::Bucket(bucket) = self.cache_scope() { Some(bucket) } else { None }
    }

    /// The host name is printed in logs and tables.
    pub(super) fn keep_report(&self, report: Report) {
        let host = report.host.chars().take(HOST_CHARS_MAX).map(|c| if c.is_ascii_graphic() { c } else { '?' }).collect();
        let busiest = Appended(report.busiest.0.bounded());
        *self.report.lock() = Some((Report { host, busiest, rate: report.rate, missing_osds: report.missing_osds }, Instant::now()));
    }

    /// The last report. Its rates are zero once it is old.
    pub fn report(&self) -> Option<Report> {
        let (report, received) = self.report.lock().clone()?;
        Some(if received.elapsed() < 3 * REPORT_INTERVAL {
            report
        } else {
            Report { rate: Default::default(), missing_osds: Default::default(), busiest: Default::default(), ..report }
        })
    }

    pub(crate) fn has_reclaimed(&self) -> bool {
        self.updates.lock().reclaimed
    }

    pub fn peer(&self) -> Peer {
        match self.record.owner {
            SessionOwner::Node(node) => Peer::Node(node),
            SessionOwner::Client(token) => Peer::Client(token),
            SessionOwner::Scoped(token) => Peer::Scoped(token),
        }
    }
}

impl Service {
    /// Ends the remote sessions whose owner is `expelled`. Their calls fail at once. A mount's grants are freed when its lease ends.
    pub async fn evict_owners(&self, expelled: impl Fn(Peer) -> bool) {
        for (session, _) in self.core.all_leased().into_iter().filter(|(_, lease)| expelled(lease.peer())) {
            self.core.evict_in_background(session, Cause::new("its token or its node was removed"));
        }
    }

    /// Gives each scoped session the scope that its token has in `map`, and evicts the mounts of buckets outside it.
    /// Call it with every new map, in order.
    pub fn follow_scopes(&self, map: &ClusterMap) {
        for (session, lease) in self.core.all_leased() {
            let Peer::Scoped(token) = lease.peer() else { continue };
            let Some(scope) = map.scope_of(token) else { continue };

            *lease.scope.lock() = Some(scope.clone());
            if lease.bucket().is_some_and(|bucket| scope.lists(bucket) == Some(false)) {
                self.core.evict_in_background(session, Cause::new("its bucket was removed from its token"));
            }
        }
    }

    /// Call it before an orderly stop. Waits until the silent mounts have answered or are evicted, for one lease at most.
    ///
    /// The next leader would start their leases again, block their buckets meanwhile, and not know which files they were writing.
    pub async fn let_silent_mounts_expire(&self) {
        let deadline = Instant::now() + self.core.config.session_lease.min(STOP_WAIT_MAX);
        let is_awaited = |(session, lease): (Arc<Session>, Arc<Lease>)| {
            let is_lost = session.is_over() || lease.silence() >= SILENT_AFTER.min(lease.length() / 3);
            let expires_in_time = lease.is_expired(lease.silence() + deadline.saturating_duration_since(Instant::now()));
            session.caching && is_lost && expires_in_time && (session.is_over() || !lease.is_lingering())
        };

        let mut has_waited = false;
        while Instant::now() < deadline && self.core.may_read().is_ok() && self.core.all_leased().into_iter().any(is_awaited) {
            if !std::mem::replace(&mut has_waited, true) {
                tracing::info!("waiting for the lease of a silent mount to end before the leadership moves");
            }
            tokio::time::sleep(TICK).await;
        }
    }
}

impl Core {
    pub(crate) fn tenure(&self) -> MetaResult<Tenure> {
        self.tenure.get().copied().ok_or(MetaError::NotLeader)
    }

    pub(super) fn all_leased(&self) -> Vec<(Arc<Session>, Arc<Lease>)> {
        self.sessions.lock().values().filter_map(|session| Some((session.clone(), session.lease.clone()?))).collect()
    }

    pub(super) fn leased_by_id(&self, id: SessionId) -> Option<(Arc<Session>, Arc<Lease>)> {
        let session = self.sessions.lock().get(&id).cloned()?;
        let lease = session.lease.clone()?;
        Some((session, lease))
    }

    /// The live session that `key` names, if it belongs to `peer`.
    pub(crate) fn leased(&self, peer: Peer, key: SessionKey) -> MetaResult<(Arc<Session>, Arc<Lease>)> {
        if key.tenure != self.tenure()? {
            return Err(MetaError::NotLeader);
        }
        let session = self.sessions.lock().get(&key.session).cloned().ok_or(MetaError::Evicted)?;
        let lease = session.lease.clone().filter(|lease| lease.peer() == peer).ok_or(MetaError::NotPermitted)?;
        self.admits(&session)?;
        if session.epoch == FENCED_EPOCH {
            return Err(MetaError::Evicted);
        }
        if let Peer::Scoped(token) = peer
            && session.scope().is_none()
        {
            let scope = self.scope_of(token)?;
            // One that has arrived meanwhile may be newer.
            lease.scope.lock().get_or_insert(scope);
        }
        *lease.caller.lock() = Some(Caller::current());
        Ok((session, lease))
    }

    /// Adds the session unless it is known. Returns its lease length in milliseconds.
    fn register(&self, id: SessionId, epoch: SessionEpoch, client: &str, record: SessionLease, is_adopted: bool) -> u32 {
        if let SessionOwner::Scoped(token) = record.owner {
            self.grants.lock().add_scoped(id, token);
        }
        self.losses.add_mount(id, record.scope.writable());
        if is_adopted {
            self.handovers.adopt(id, record.scope);
            if record.scope != CacheScope::Nothing {
                self.credits.lock().adopt(id);
            }
        }

        let mut sessions = self.sessions.lock();
        let session = sessions.entry(id).or_insert_with(|| {
            let recalls = Arc::new(RecallQueue::default());
            let mut session = Session::new(id, epoch, client, record.scope != CacheScope::Nothing, recalls.clone());

            let lease = Lease {
                record,
                marks: Marks::default(),
                is_adopted,
                silence: Told::default(),
                pause: Told::default(),
                marked_files: OnceLock::new(),
                contact: Mutex::new(Instant::now()),
                updates: Mutex::default(),
                recalls,
                commands: Commands::default(),
                caller: Mutex::default(),
                scope: Mutex::default(),
                report: Mutex::default(),
                inherited: Default::default(),
            };
            if epoch == FENCED_EPOCH {
                lease.forfeit();
            }

            session.lease = Some(Arc::new(lease));
            Arc::new(session)
        });
        session.lease.as_ref().map_or(0, |lease| lease.record.length_ms)
    }

    /// Evicts the in-process sessions of earlier leaders, and starts the grace period for the remote ones.
    /// Without a network all sessions are evicted.
    pub(crate) async fn adopt_sessions(&self) -> MetaResult<()> {
        let leases = BTreeMap::from_iter(self.view_applied(|kv| leased_sessions(kv).map(Ok))?);
        let mut evictions = Vec::new();
        for (session, epoch, client, _) in self.view_applied(|kv| read::sessions(kv))? {
            match leases.get(&session).filter(|_| self.term.is_some()) {
                Some(record) => {
                    // This leader does not know what a lingering session has missed, so it ends it like a fenced one.
                    let mark = self.view_applied(|kv| lingering_mark(kv, session).map(Ok))?;
                    self.register(session, if mark.is_some() { FENCED_EPOCH } else { epoch }, &client, *record, true);
                    if let Some((mark, (_, lease))) = mark.zip(self.leased_by_id(session)) {
                        lease.marked_files.get_or_init(|| mark.files);
                    }
                    self.grace.wait_for(session, record.scope);
                }
                None => evictions.push(async move {
                    self.mark_incomplete(|_, row| row.writer == session).await;
                    self.propose_own(Command::Evict { session }).await
                }),
            }
        }
        futures::future::join_all(evictions).await.into_iter().try_for_each(|result| result.map(drop))
    }

    /// Call once this service has committed a command, so that no earlier service has the same index.
    pub(crate) fn begin_tenure(&self) -> MetaResult<()> {
        let (incarnation, index) = self.view_applied(|kv| Ok(Ok((incarnation(kv)?, self.log.applied()))))?;
        self.tenure.get_or_init(|| Tenure { incarnation, term: self.term.unwrap_or_default(), index });
        Ok(())
    }

    pub(super) async fn open_leased(self: &Arc<Self>, peer: Peer, client: String, nonce: u64, caching: Caching) -> MetaResult<Opened> {
        let release = Caller::current().release.clone();
        let _no_upgrade = if release.supports(FormatLevel::NEWEST) { None } else { Some(self.older_sessions.read().await) };
        if !release.supports(self.config.level.get()) {
            return Err(MetaError::NotPermitted);
        }
        let mut is_read_only = matches!(caching, Caching::ReadOnly(_));
        if let Peer::Scoped(token) = peer {
            let scope = self.scope_of(token)?;
            self.check_caching(&scope, &caching)?;
            is_read_only |= scope.read_only;
        }

        let owner = match peer {
            Peer::Node(node) => SessionOwner::Node(node),
            Peer::Client(token) => SessionOwner::Client(token),
            Peer::Scoped(token) => SessionOwner::Scoped(token),
        };
        // The client has given up on a slow reply. A second commit would only make the leader slower.
        let is_repeated = |(session, lease): &(Arc<Session>, Arc<Lease>)| {
            (lease.record.owner, lease.record.nonce) == (owner, nonce) && !session.is_over()
        };
        if let Some((session, lease)) = self.all_leased().into_iter().find(is_repeated) {
            return self.reply_to_open(session.id, session.epoch, lease.record.length_ms);
        }

        self.make_room_for_session().await;
        self.check_session_limit()?;
        let scope = match caching {
            Caching::Nothing => CacheScope::Nothing,
            Caching::Bucket(name) | Caching::ReadOnly(name) => {
                let bucket = self.bucket(&name)?.id;
                if is_read_only { CacheScope::ReadOnly(bucket) } else { CacheScope::Bucket(bucket) }
            }
            Caching::AllBuckets => CacheScope::AllBuckets,
        };
        let lease = SessionLease { owner, nonce, scope, length_ms: self.config.session_lease.as_millis().try_into().unwrap_or(u32::MAX) };
        let command = Command::OpenLeasedSession { client: client.clone(), lease };
        match self.propose(&Request { session: SessionId(0), epoch: SessionEpoch(0), seq: 0, acked: 0, command, callers: None }).await? {
            Reply::Session { session, epoch } => self.reply_to_open(session, epoch, self.register(session, epoch, &client, lease, false)),
            other => Err(MetaError::Failed(format!("unexpected reply to OpenLeasedSession: {other:?}"))),
        }
    }

    fn reply_to_open(&self, session: SessionId, epoch: SessionEpoch, lease_ms: u32) -> MetaResult<Opened> {
        let outage_deadline_s = self.mount_deadline().map(|deadline| deadline.as_secs().try_into().unwrap_or(u32::MAX));
        Ok(Opened { tenure: self.tenure()?, session, epoch, outage_deadline_s, lease_ms })
    }

    pub(super) fn renew(self: &Arc<Self>, session: &Arc<Session>, lease: &Lease, update: &Update) -> MetaResult<Renewal> {
        let mut updates = lease.updates.lock();
        if !(updates.number..=updates.number + 1).contains(&update.number) || update.notices.len() > BATCH_MAX {
            return Err(MetaError::Invalid("the update is out of order or too large".into()));
        }
        let inline_wanted = if update.number > updates.number { update.inline_wanted } else { 0 };
        if update.number > updates.number {
            updates.number = update.number;
            updates.stale.clear();
            // Before the notices, which can end the grace period.
            updates.locks = self.update_locks(session, update).ok_or_else(|| {
                tracing::warn!(session = %session.id, "invalid lock update");
                self.evict_in_background(session.clone(), Cause::new("it sent an invalid update of its locks"));
                MetaError::Evicted
            })?;
            for notice in &update.notices {
                if !self.apply_notice(session, lease, &mut updates, *notice)? {
                    tracing::warn!(session = %session.id, ?notice, "invalid reclaim");
                    self.evict_in_background(session.clone(), Cause::new("it reclaimed a delegation that it cannot have"));
                    return Err(MetaError::Evicted);
                }
            }
            updates.delegated_locks = self.delegate_locks(session, update, &updates.locks);
            updates.peers = self.exchange_write_news(session, lease, update);
        }
        lease.silence.tell(|silence| *silence = Duration::ZERO);
        *lease.contact.lock() = Instant::now();
        let may_write = !session.scope().is_some_and(|scope| scope.read_only);
        lease.recalls.awaits_space.store(may_write && session.caching && update.awaits_space, Ordering::Relaxed);
        let (credit, lender) = {
            // The end of a session takes this lock too, so a late heartbeat leaves no credit behind.
            let credits = self.credits.lock();
            let in_use = (may_write && session.caching && !session.is_over()).then_some(update.reserved_bytes);
            (credits.renew(session.id, in_use), credits.lender())
        };
        self.displace_for_writer(session, lease, credit.own_bytes, update);
        // A new leader cannot tell before its background work has started.
        let is_freeing = may_write && update.is_refused && lender.is_none_or(|lender| lender.is_freeing());
        let space = Some(SpaceNews { sessions: self.sessions.lock().len() as u32, is_freeing });
        let peers = updates.peers.clone();
        let delegated_locks = updates.delegated_locks.clone();

        let inline_wanted = if may_write { inline_wanted } else { 0 };
        let inline_allowance = self.inline_allowances.lock().renew(session.id, inline_wanted, self.room_for_long_inline(), Instant::now());

        let mut limits = self.write_limits();
        let is_idle = updates.idle_time(session.calls()) >= IDLE_AFTER;
        limits.delegations.crowded |= is_idle && self.grants.lock().table().is_crowded_for_idle();
        Ok(Renewal {
            stale: updates.stale.clone(),
            credit,
            limits,
            locks: updates.locks.clone(),
            peers,
            delegated_locks,
            space,
            has_lost_mount: !session.caching && self.has_lost_mount(),
            has_stalled_mount: self.has_stalled_mount.load(Ordering::Relaxed),
            contacts: ContactAges::of(&updates.peers.lost),
            newest_recall: Some(lease.recalls.newest()),
            missed: None,
            inline_allowance,
        })
    }

    fn has_lost_mount(&self) -> bool {
        let is_silent = |lease: &Arc<Lease>| lease.silence.get() > lease.length() / 5 && !lease.is_lingering();
        let mounts = Vec::from_iter(self.sessions.lock().values().filter(|session| session.caching).cloned());
        mounts.iter().any(|session| session.is_over() || session.lease.as_ref().is_some_and(is_silent))
    }

    /// False if the session claims something that it cannot have.
    fn apply_notice(self: &Arc<Self>, session: &Session, lease: &Lease, updates: &mut Updates, notice: Notice) -> MetaResult<bool> {
        // An honest mount can name an inode of a deleted snapshot, so this is no reason to evict it.
        if !self.permits_notice(session, notice)? {
            if let Notice::Open(ino) = notice {
                updates.stale.push(ino);
            }
            return Ok(!matches!(notice, Notice::Reclaimed { .. }));
        }

        match notice {
            Notice::Reclaim { ino, stamp, using } => {
                let hold = Hold::new(session.id, using.into(), stamp);
                if !session.caching || updates.reclaimed || lease.is_read_only() && hold.using != Using::Read {
                    return Ok(false);
                }
                if self.grants.lock().reclaim(ino, hold) {
                    return Ok(true);
                }
                let holds = self.grants.lock().table().row(ino).holds;
                let rivals = Vec::from_iter(holds.iter().filter(|other| lease.is_adopted && hold.conflicts_with(other)).map(|h| h.session));
                for loser in self.evict_lesser_rivals(session, rivals) {
                    self.grants.lock().release(&[ino], loser);
                }
                return Ok(self.grants.lock().reclaim(ino, hold));
            }
            Notice::Reclaimed { stamp_max } => {
                if !self.grants.lock().skip_stamps(stamp_max) {
                    return Ok(false);
                }
                updates.reclaimed = true;
                self.grace.settle(session.id);
            }
            Notice::Open(ino) => match self.opened(session, ino) {
                Err(MetaError::Stale) => updates.stale.push(ino),
                result => result?,
            },
            Notice::Close(ino) => self.closed(session, ino),
            Notice::Return { ino, stamp } => {
                self.grants.lock().answered(ino, session.id, stamp, None);
                lease.recalls.answered(ino, stamp, Glimpsed::Returned);
            }
            Notice::Downgrade { ino, stamp } => self.grants.lock().downgrade(ino, session.id, stamp),
            Notice::Lagging(ino) => self.grants.lock().mark_lagging(&[ino], session.id),
            Notice::Glimpsed { ino, stamp, answer } => lease.recalls.answered(ino, stamp, answer),
            Notice::Progress(ino) => session.moved(&[ino]),
        }
        Ok(true)
    }

    fn refresh_bucket_codes(&self) {
        if let Ok(buckets) = self.view_applied(|kv| read::buckets(kv)) {
            self.credits.lock().codes = buckets.iter().filter(|bucket| !is_system_name(&bucket.name)).map(|bucket| bucket.code).collect();
        }
    }

    /// Runs for the whole term.
    pub(crate) async fn expire_leases(self: &Arc<Self>) {
        let mut listed_at = None;
        for tick in (0..CODES_EVERY_TICKS).cycle() {
            if tick == 0 && listed_at != Some(self.log.applied()) {
                listed_at = Some(self.log.applied());
                self.refresh_bucket_codes();
            }

            let started = Instant::now();
            tokio::time::sleep(TICK).await;
            let listening = started.elapsed() < STALL && self.may_read().is_ok();

            let leased = self.all_leased();
            self.has_stalled_mount.store(leased.iter().any(|(session, _)| session.awaits_space()), Ordering::Relaxed);

            for (session, lease) in leased {
                if !listening {
                    session.moved_all();
                    continue;
                }
                lease.silence.tell(|silence| *silence += TICK);
                self.judge_silence(&session, &lease);
            }
            self.relieve_table_of_delegations();
            self.displace_for_local_writers();
        }
    }
}
