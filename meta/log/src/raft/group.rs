//! A member of a networked Raft group.
//!
//! openraft orders and commits entries. Its own heartbeats wait for the disk, and its leases survive neither a restart nor a suspend.
//! This module therefore does failure detection, pre-voting and read leases itself, on a runtime that never touches the disk.
//!
//! | file | job |
//! |---|---|
//! | `view` | promises, the read lease and election timing, without I/O |
//! | `peers` | the shared view and the channels to other members |
//! | `wire` | messages and their validation |
//! | `handler` | serving requests |
//! | `proposals` | passing commands to openraft in rounds |
//! | `batching` | fewer appends and applies on the followers of a busy leader |
//! | `heartbeat`, `election` | the leader's and the follower's timers |
//! | `transfer` | sending and receiving images |
//! | `membership` | changing the members |
//! | `rejoin` | returning after the loss of the log |
//! | `upkeep` | following openraft, trimming the log, watching the local disk |

pub(super) mod batching;
mod election;
mod handler;
mod heartbeat;
mod membership;
pub(super) mod peers;
mod proposals;
mod rejoin;
pub(super) mod transfer;
mod upkeep;
pub(super) mod view;
pub(super) mod wire;

use super::{Config, PROPOSALS_MAX, RaftLog, mirror};
use crate::{Devices, Error, Kept, Leadership, Member, MemberChange, MetaLog, Mirror, Result};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::cluster::{NodeId, Term};
use holdfast_objstore_rpc::{Network, Service};
use peers::Peers;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, mpsc};

/// Append requests that may wait for the local disk at once.
const APPENDS_MAX: usize = 32;
const SUPERSEDED: &str = "the cluster was recovered from another node: this node replaces its outdated copy of the metadata";

/// What a log needs to join a networked group.
#[derive(Clone)]
pub struct Group {
    pub network: Arc<dyn Network>,
    /// Runs heartbeats, elections and the request handler. The WAL and the state machine stay on the runtime that opens the log.
    pub heartbeats: Handle,
    /// Encodes and sends the leader's appends that have several entries. Without it, the runtime of the log sends all appends.
    pub batches: Option<Handle>,
    /// Whether the state machine's device is out of space. Called ten times a second on the runtime that opens the log.
    pub state_tight: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The log replaces one that this member has lost. It must be set at every startup until [`MetaLog::is_rejoining`] is false.
    pub rejoining: bool,
}

impl Group {
    /// Runs everything on the current runtime.
    pub fn new(network: Arc<dyn Network>) -> Self {
        Self { network, heartbeats: Handle::current(), batches: None, state_tight: Arc::new(|| false), rejoining: false }
    }
}

/// The file that marks the log in `dir` as older than a forced recovery. Such a member must be emptied before it can rejoin.
pub fn superseded_marker(dir: &Path) -> PathBuf {
    dir.with_extension("superseded")
}

/// The state that the member's tasks share.
struct Local {
    log: Arc<RaftLog>,
    peers: Arc<Peers>,
    /// The runtime of the WAL and the state machine.
    runtime: Handle,
    /// The WAL directory beside the state.
    home: PathBuf,
    appends: Semaphore,
    proposals: mpsc::Sender<proposals::Proposal>,
    incoming: Mutex<transfer::Incoming>,
    /// Held during a membership change.
    changing: Mutex<()>,
    /// A shutdown has completed. A failed replica shuts its log down before its owner does.
    closed: Mutex<bool>,
}

/// The owner's handle. Dropping it stops the member.
struct GroupLog(Arc<Local>);

pub(super) fn start(log: Arc<RaftLog>, peers: Arc<Peers>, home: PathBuf, config: &Config) -> Arc<dyn MetaLog> {
    let Group { network, heartbeats, rejoining, .. } = peers.group.clone();
    let appends = Semaphore::new(APPENDS_MAX);
    let (proposals, proposed) = mpsc::channel(PROPOSALS_MAX as usize);
    let local = Arc::new(Local {
        log,
        peers,
        runtime: Handle::current(),
        home,
        appends,
        proposals,
        incoming: Mutex::default(),
        changing: Mutex::default(),
        closed: Mutex::default(),
    });

    local.spawn(&local.runtime, local.clone().track_raft());
    local.spawn(&local.runtime, local.clone().watch_storage());
    local.spawn(&local.runtime, local.clone().append_in_rounds(proposed));
    local.spawn(&heartbeats, local.clone().send_heartbeats());
    local.spawn(&heartbeats, local.clone().run_elections(config.id as u64 ^ config.node.rotate_left(32)));
    if rejoining {
        local.spawn(&heartbeats, local.clone().rejoin());
    }

    let watched = local.clone();
    heartbeats.spawn(async move {
        watched.log.ended().await;
        watched.resign(None, "the log has stopped").await;
        watched.publish_stop();
    });

    network.serve(Service::Entries, Arc::new(handler::RaftHandler(Arc::downgrade(&local))));
    let _entered = heartbeats.enter();
    network.serve(Service::Raft, Arc::new(handler::RaftHandler(Arc::downgrade(&local))));
    Arc::new(GroupLog(local))
}

impl Local {
    /// Runs `task` until it ends or the log stops.
    fn spawn(&self, runtime: &Handle, task: impl Future<Output = ()> + Send + 'static) {
        let log = self.log.clone();
        runtime.spawn(async move {
            tokio::select! {
                biased;
                () = log.ended() => {}
                () = task => {}
            }
        });
    }

    fn publish_stop(&self) {
        self.peers.update(|view, _| view.stopped = self.log.health.failure().map(String::from));
    }

    fn not_leader(&self) -> Error {
        let other = self.peers.leadership.get().leader.filter(|(node, _)| node.0 != self.peers.node);
        Error::NotLeader { leader: other.map(|(_, address)| address) }
    }

    fn term(&self) -> Result<Term> {
        if self.log.health.failure().is_some() {
            return Err(self.log.health.failed());
        }
        self.peers.read(|view, _| view.leading()).ok_or_else(|| self.not_leader())
    }

    /// The result of `work`, or `None` if the term ends first.
    async fn during<T>(&self, term: Term, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.peers.leadership.until(|now| (now.leading != Some(term)).then_some(())) => None,
        }
    }
}

impl MetaLog for GroupLog {
    fn propose(&self, command: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async { self.0.propose(self.0.term()?, command).await })
    }

    fn propose_in(&self, term: Term, command: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(self.0.propose(term, command))
    }

    fn may_read(&self) -> Result<()> {
        self.may_read_in(self.0.term()?)
    }

    fn may_read_in(&self, term: Term) -> Result<()> {
        match self.0.peers.read(|view, now| (view.leading() == Some(term)).then(|| view.has_lease(now))) {
            Some(true) => Ok(()),
            Some(false) => Err(Error::Unconfirmed),
            None => Err(self.0.not_leader()),
        }
    }

    fn confirm(&self, term: Term) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            loop {
                let updated = self.0.peers.updated.notified();
                match self.may_read_in(term) {
                    Err(Error::Unconfirmed) => updated.await,
                    result => return result,
                }
            }
        })
    }

    fn leadership(&self) -> Leadership {
        self.0.peers.leadership.get()
    }

    fn leadership_change(&self, seen: Leadership) -> BoxFuture<'_, Leadership> {
        Box::pin(self.0.peers.leadership.until(move |now| (*now != seen).then(|| now.clone())))
    }

    fn members(&self) -> Vec<Member> {
        self.0.members()
    }

    fn change_members(&self, term: Term, change: MemberChange) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.0.during(term, self.0.change_members(term, change)).await.unwrap_or(Err(Error::OutcomeUnknown)) })
    }

    fn hand_over(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if self.0.successor().is_some() {
                // A task of its own, because a cancelled handover would leave the term closed to proposals.
                let _ = self.0.peers.group.heartbeats.spawn(self.0.clone().hand_over("a handover was requested")).await;
            }
        })
    }

    fn set_address(&self, node: NodeId, address: String) {
        self.0.peers.update(|view, _| view.set_address(node.0, address));
    }

    fn is_rejoining(&self) -> bool {
        self.0.peers.read(|view, _| view.rejoin.is_some())
    }

    fn is_superseded(&self) -> bool {
        self.0.peers.read(|view, _| view.superseded)
    }

    fn applied(&self) -> u64 {
        self.0.log.applied()
    }

    fn mirrors(&self) -> Vec<Mirror> {
        self.0.log.mirrors()
    }

    fn devices(&self, now: Devices) -> BoxFuture<'_, Vec<PathBuf>> {
        self.0.log.devices(now)
    }

    fn reached(&self) -> Option<mirror::Reached> {
        self.0.log.reached()
    }

    fn notes(&self) -> Vec<String> {
        let superseded = self.0.peers.read(|view, _| view.superseded).then(|| SUPERSEDED.to_string());
        self.0.log.notes().into_iter().chain(superseded).collect()
    }

    fn tight(&self) -> bool {
        self.0.log.tight() || self.0.peers.read(|view, now| view.quorum_is_tight(now))
    }

    fn kept(&self) -> Kept {
        self.0.log.kept()
    }

    fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let mut closed = self.0.closed.lock().await;
            if *closed {
                return;
            }
            self.0.peers.update(|view, _| view.stopping = true);
            self.0.clone().hand_over("this node is stopping").await;
            self.0.log.health.stop();
            self.0.publish_stop();
            self.0.log.close().await;
            drop(self.0.log.shared.replacing.lock().await);
            *self.0.incoming.lock().await = transfer::Incoming::default();
            *closed = true;
        })
    }
}

impl Drop for GroupLog {
    fn drop(&mut self) {
        self.0.log.health.stop();
        self.0.log.wal.grown.notify_one();
    }
}
