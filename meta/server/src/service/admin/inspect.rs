//! What an operator asks about sessions: who they are, what they hold and wait for, and their eviction.

use super::status::SessionStatus;
use crate::service::Service;
use crate::service::sessions::cause::Cause;
use crate::service::sessions::session::Session;
use holdfast_meta_client::locks::Lock;
use holdfast_meta_client::{Busiest, Traffic};
use holdfast_meta_core::read::{self, PathSearch};
use holdfast_objstore_proto::cluster::TokenId;
use holdfast_objstore_proto::meta::{MetaError, MetaResult, Name};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The time over which the leader measures rates.
const RATE_WINDOW: Duration = Duration::from_millis(500);
/// Directory entries that a path search reads while it keeps changes waiting.
const STEP_ROWS: usize = 1024;
const SEARCH_TIME_MAX: Duration = Duration::from_secs(5);
const EVICTION_POLL: Duration = Duration::from_millis(50);

#[derive(Debug, Clone)]
pub struct ClientStatus {
    pub session: SessionStatus,
    /// As a remote client has reported it.
    pub host: Option<String>,
    /// `None` unless it is a mount.
    pub bucket: Option<Name>,
    /// The time since its last heartbeat, and the length of its lease. `None` within this process.
    pub silence: Option<(Duration, Duration)>,
    /// It was evicted, and the leader waits for the end of its lease.
    pub is_ending: bool,
    pub locks: usize,
    pub calls_per_s: u64,
    /// Bytes per second. `None` if it does not report them.
    pub rate: Option<Traffic>,
    pub busiest: Busiest,
}

/// A lock that a session holds, or has been waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockStatus {
    pub session: SessionId,
    pub lock: Lock,
    pub waited: Option<Duration>,
}

/// A recall that its holder has not answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecallStatus {
    pub session: SessionId,
    pub ino: InodeId,
    pub age: Duration,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Location {
    /// `None` if the inode is gone, or its creation is still queued on a mount.
    pub bucket: Option<Name>,
    /// Also `None` for a deleted file, and if the search ran out of time.
    pub path: Option<Vec<u8>>,
}

/// When an evicted mount's locks and delegations pass to others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    /// A mount that still runs has stopped using them by then.
    AfterLease,
    /// A mount that still runs can change nothing, but may serve stale data from its caches until its lease ends.
    Now,
}

impl Service {
    fn all_sessions(&self) -> BTreeMap<SessionId, Arc<Session>> {
        self.core.sessions.lock().clone()
    }

    /// Every session, without rates.
    pub fn clients(&self) -> Vec<ClientStatus> {
        let sessions = self.all_sessions();
        let buckets = self.core.view_applied(|kv| read::buckets(kv)).unwrap_or_default();

        let describe = |status: SessionStatus| {
            let session = sessions.get(&status.id)?;
            let lease = session.lease.as_ref();
            // A mount keeps the root of its bucket open.
            let mounted = buckets.iter().find(|bucket| match lease.and_then(|lease| lease.bucket()) {
                Some(id) => bucket.id == id,
                None => session.caching && self.core.opens.holders(bucket.root).contains(&session.id),
            });
            let report = lease.and_then(|lease| lease.report());
            Some(ClientStatus {
                host: report.as_ref().map(|report| report.host.clone()).filter(|host| !host.is_empty()),
                bucket: mounted.map(|bucket| bucket.name.clone()),
                silence: lease.map(|lease| (lease.silence(), lease.length())),
                is_ending: session.is_over(),
                locks: self.core.locks.count(session.id),
                calls_per_s: 0,
                rate: report.as_ref().map(|report| report.rate),
                busiest: report.map(|report| report.busiest.0).unwrap_or_default(),
                session: status,
            })
        };

        self.sessions().into_iter().filter_map(describe).collect()
    }

    /// Includes the sessions that have yet to reach this leader.
    pub fn scoped_tokens_in_use(&self) -> std::collections::BTreeSet<TokenId> {
        let token_of = |session: &Session| match session.lease.as_ref()?.peer() {
            holdfast_objstore_rpc::Peer::Scoped(token) => Some(token),
            _ => None,
        };
        self.all_sessions().values().filter_map(|session| token_of(session)).collect()
    }

    /// The bytes per second that the remote mounts have last reported. Nodes count their own mounts and gateways.
    pub fn remote_mount_rate(&self) -> Traffic {
        let mut sum = Traffic::default();
        for lease in self.all_sessions().values().filter_map(|session| session.lease.as_ref()) {
            if let Some(report) = lease.report().filter(|_| !matches!(lease.peer(), holdfast_objstore_rpc::Peer::Node(_))) {
                sum = Traffic { read: sum.read.saturating_add(report.rate.read), written: sum.written.saturating_add(report.rate.written) };
            }
        }
        sum
    }

    /// Takes half a second.
    pub async fn clients_with_rates(&self) -> Vec<ClientStatus> {
        let sessions = self.all_sessions();
        let count = |session: &Session| (session.calls(), session.events.traffic(), session.events.loads());
        let (before, started) = (BTreeMap::from_iter(sessions.iter().map(|(id, session)| (*id, count(session)))), Instant::now());
        futures::future::join(sleep(RATE_WINDOW), self.refresh_locks(RATE_WINDOW)).await;
        let (mut clients, elapsed) = (self.clients(), started.elapsed());
        for client in &mut clients {
            let Some((session, before)) = sessions.get(&client.session.id).zip(before.get(&client.session.id)) else { continue };
            let (calls, traffic, loads) = count(session);
            client.calls_per_s = ((calls - before.0) as f64 / elapsed.as_secs_f64()) as u64;
            if session.lease.is_none() {
                client.rate = Some(traffic.rate_since(before.1, elapsed));
                client.busiest = Busiest::between(&before.2, &loads, elapsed);
            }
        }
        clients
    }

    /// At most `max` waiters and `max` holders, and the number of all of them. The locks that others wait for come first.
    /// Call [`Self::refresh_locks`] before.
    pub fn locks(&self, max: usize) -> (Vec<LockStatus>, usize) {
        self.core.locks.list(max)
    }

    /// The recalls that have been unanswered for at least `age`, oldest first.
    pub fn overdue_recalls(&self, age: Duration) -> Vec<RecallStatus> {
        let mut overdue = Vec::new();
        for (session, holder) in self.all_sessions() {
            overdue.extend(holder.open_recalls().into_iter().map(|(ino, since)| RecallStatus { session, ino, age: since.elapsed() }));
        }
        overdue.retain(|recall| recall.age >= age);
        overdue.sort_by_key(|recall| std::cmp::Reverse(recall.age));
        overdue
    }

    /// Blocks for up to five seconds. It needs no quorum, because an operator asks when things are stuck.
    pub fn locate(&self, inodes: &BTreeSet<InodeId>) -> MetaResult<BTreeMap<InodeId, Location>> {
        let (core, started) = (&self.core, std::time::Instant::now());
        let mut search = core.view_applied(|kv| PathSearch::new(kv, inodes.iter().copied()).map(Ok))?;
        while !search.is_done() && started.elapsed() < SEARCH_TIME_MAX {
            core.view_applied(|kv| search.step(kv, STEP_ROWS).map(Ok))?;
        }
        let buckets = core.view_applied(|kv| read::buckets(kv))?;
        let locate = |ino: &InodeId| {
            let attr = core.view_applied(|kv| read::getattr(kv, *ino)).ok();
            let bucket = attr.and_then(|attr| buckets.iter().find(|bucket| bucket.id == attr.bucket));
            (*ino, Location { bucket: bucket.map(|bucket| bucket.name.clone()), path: search.path(*ino) })
        };
        Ok(inodes.iter().map(locate).collect())
    }

    /// Ends a session, and waits up to `wait` until others may have what it held. Returns whether they may.
    /// The eviction continues afterwards, but a new leader does not resume one that has not been committed.
    pub async fn evict(&self, id: SessionId, release: Release, wait: Duration) -> MetaResult<bool> {
        self.core.check_term()?;
        let session = self.all_sessions().remove(&id).ok_or(MetaError::NotFound)?;
        let deadline = Instant::now() + wait;
        let (core, ending) = (self.core.clone(), session.clone());
        let begun = self.core.runtime.spawn(async move {
            core.record_dismissal(&ending).await?;
            core.evict_in_background(ending, Cause::new("an operator ran `holdfast client evict`"));
            MetaResult::Ok(())
        });
        let Ok(begun) = timeout_at(deadline, begun).await else { return Ok(false) };
        begun.map_err(|error| MetaError::Failed(error.to_string()))??;

        while self.core.sessions.lock().contains_key(&id) {
            self.core.check_term()?;
            if Instant::now() >= deadline {
                return Ok(false);
            }
            // Repeated, because a heartbeat that was already admitted renews the lease once more.
            session.lease.iter().filter(|_| release == Release::Now).for_each(|lease| lease.forfeit());
            sleep(EVICTION_POLL).await;
        }
        Ok(true)
    }
}
