//! The replicated log by openraft over our group-committed write-ahead log. One member is a cluster of one.
//!
//! What always holds: openraft's tasks live in the current-thread runtime that called [`open`], so a local command
//! crosses no thread; a command is answered once it is durable and applied; stamps never go back, also across restarts; when
//! the write-ahead log or the state fails, every call answers [`Error::Failed`] and none hangs.
//! What it leaves out: elections, leases and the network, which `group` adds on top.

mod config;
mod dump;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod group;
mod health;
mod layout;
mod machine;
pub mod mirror;
mod network;
mod piggyback;
mod record;
mod recover;
mod renew;
mod runtime;
mod startup;
mod store;
mod types;
mod wal;
mod watch;
mod window;

pub use config::Config;
pub use dump::{DescribeCommand, Span, describe_tail, dump, dump_mirrors};
pub use group::{Group, superseded_marker};
pub use startup::{members_of_tail, sole_member_tail};
pub use types::generation;

use crate::{Devices, Error, Kept, MetaLog, Mirror, Result, StateMachine};
use bytes::Bytes;
use config::raft_config;
use health::Health;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_osd::log;
use machine::{Machine, Shared};
use mirror::folders::Folders;
use mirror::start::start;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{BasicNode, Raft, ServerState};
use recover::Restage;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use store::Store;
use tokio::sync::Semaphore;
use types::{Command, Types};
use wal::Wal;

/// Proposals answered neither way yet, at most; more wait.
const PROPOSALS_MAX: u32 = 4096;

/// Bytes written since the last checkpoint that call for another where the device has no room for the log to grow.
const TIGHT_BYTES: u64 = 1 << 20;
/// How long a start waits for segments to come back, and looks in between.
const GIVING_BACK_MAX: Duration = Duration::from_secs(1);
const GIVING_BACK_LOOK: Duration = Duration::from_millis(5);
/// Between two requests for one checkpoint.
const ASK_AGAIN: Duration = Duration::from_millis(10);

/// Bytes of the largest command.
pub const COMMAND_BYTES_MAX: usize = store::RECORD_BYTES_MAX;

struct RaftLog {
    raft: Raft<Types, Machine>,
    wal: Arc<Wal>,
    shared: Arc<Shared>,
    health: Arc<Health>,
    in_flight: Semaphore,
    wal_bytes_max: u64,
}

/// Opens the log in `dirs` (one folder for a copy in each data folder, in their order), re-applies to `sm` what it does not durably hold, and leads.
/// Where there are several devices it is on two before this returns.
///
/// To be called in the runtime whose thread is to do the work. Fails when the log is missing and not to be made, damaged, or
/// does not belong to the state.
///
/// Boxed, as other large futures at the border of a crate are: so openraft is compiled here, once, and not in every program that opens a log.
pub fn open(
    disk: Arc<dyn Disk>,
    dirs: Vec<PathBuf>,
    config: Config,
    clock: Arc<dyn Clock>,
    sm: Arc<dyn StateMachine>,
) -> BoxFuture<'static, Result<Arc<dyn MetaLog>>> {
    Box::pin(open_log(disk, dirs, config, clock, sm))
}

async fn open_log(
    disk: Arc<dyn Disk>,
    dirs: Vec<PathBuf>,
    mut config: Config,
    clock: Arc<dyn Clock>,
    sm: Arc<dyn StateMachine>,
) -> Result<Arc<dyn MetaLog>> {
    let home = dirs.first().cloned().unwrap_or_default();
    let folders = Folders::new(&config.mirrors, dirs);
    if folders.len() == 0 {
        return Err(Error::Failed("no directory for the metadata log".into()));
    }
    let (index, tail) = sm.restore()?;
    let tail = match tail {
        Some(bytes) => Some(record::decode::<record::Tail>(&bytes, "the log's record in the state").map_err(Error::Failed)?),
        None if index == 0 => None,
        None => return Err(Error::Failed(format!("the database holds commands up to {index} without the log's record"))),
    };
    let wal = recover_wal(disk, folders, &home, &mut config, &clock, &*sm, index, tail.as_ref()).await?;
    let health = wal.health.clone();
    let (vote, members) = {
        let state = wal.state.lock();
        (state.vote.map(|vote| types::term_of(vote.leader_id)).unwrap_or_default(), startup::newest_members(&state, tail.as_ref())?)
    };
    let peers = config.group.clone().map(|group| group::peers::Peers::new(&config, group, clock.clone(), vote, members));
    let machine = Machine::restore(wal.clone(), sm, index, tail.as_ref()).map_err(Error::Failed)?;
    let shared = machine.shared();
    let store = Store { wal: wal.clone(), clock, peers: peers.clone() };
    let links = network::Links { peers: peers.clone(), shared: shared.clone() };
    runtime::seed(config.id as u64);
    let raft = Raft::new(config.node, Arc::new(raft_config(&config)?), links, store, machine).await.map_err(failed)?;
    let this = Arc::new(RaftLog {
        raft,
        wal,
        shared,
        health,
        in_flight: Semaphore::new(PROPOSALS_MAX as usize),
        wal_bytes_max: config.wal_bytes_max,
    });
    let log = match peers {
        Some(peers) => group::start(this.clone(), peers, home, &config),
        None => {
            this.clone().lead(&config).await?;
            tokio::spawn(watch_role(this.raft.clone(), this.health.clone(), config.node));
            this.clone()
        }
    };
    tokio::spawn(checkpoint_when_grown(this.raft.clone(), this.wal.clone(), this.shared.clone()));
    // Starts one after the other leave segments with little in them; on a full device the next one may find none.
    if this.wal.crowded() || this.wal.tight() {
        this.give_segments_back().await;
    }
    Ok(log)
}

/// Reads the WAL and reconciles it with a state that ends at command `index`.
async fn recover_wal(
    disk: Arc<dyn Disk>,
    folders: Folders,
    home: &std::path::Path,
    config: &mut Config,
    clock: &Arc<dyn Clock>,
    sm: &dyn StateMachine,
    index: u64,
    tail: Option<&record::Tail>,
) -> Result<Arc<Wal>> {
    let went_back = startup::guard_stale_start(config, &startup::applied_members(tail)?)?;
    let mut started = start(&disk, &folders, config, index, &Restage::of(sm, index)).await?;
    let state = &mut started.state;
    tracing::debug!(entries = state.window.len(), "metadata log read");
    // A crash came between the installation of an image and the purge that follows it.
    let installed = tail
        .filter(|t| sm.installed() == Some(index) && state.vote.is_some() && state.window.id_at(t.applied.index) != Some(t.applied.into()));
    let skipped = installed.filter(|t| state.window.purged() < Some(t.applied.into())).map(|t| state.skip_to(t));
    let behind = match tail {
        Some(tail) if config.mirrors.behind_state => Some(state.begin_behind(tail)),
        // What the newest copy at hand lacks is in the state.
        Some(tail) if config.mirrors.accept_stale && state.window.last() < Some(tail.applied.into()) => {
            config.mirrors.doubt(mirror::Doubt::Stale)?;
            Some(state.begin_behind(tail))
        }
        _ => None,
    };
    let applied: Option<types::Id> = tail.map(|t| t.applied.into());
    if state.rewind(applied) {
        tracing::info!(?applied, "replaying the metadata log onto an older database");
    }
    check_state(state, tail)?;
    state.now_ns = state.now_ns.max(tail.map_or(0, |t| t.now_ns));

    let members = startup::newest_members(state, tail)?;
    // OSDs and learners may know terms and entries that a networked log has lost by going back.
    let networked = !config.address.is_empty() || members.nodes().any(|(_, node)| !node.addr.is_empty());
    let shared = startup::has_other_voters(&members, config.node) && config.recover.is_none() && !config.mirrors.behind_state;
    if networked && members.voter_ids().eq([config.node]) && config.mirrors.accept_stale {
        // A copy of the whole node looks intact from here.
        config.mirrors.doubt(mirror::Doubt::Stale)?;
    }
    let forced = config.recover.is_some() || networked && went_back.load(Ordering::Relaxed);
    if shared && (forced || config.mirrors.accept_stale) {
        return Err(Error::Refused(startup::STALE_VOTER.into()));
    }
    if shared && config.group.is_none() {
        return Err(Error::Refused("this node shares the metadata with other voters: start it with --listen".into()));
    }
    let only = (shared && started.set.members.len() == 1).then(|| folders.place_of(home));
    let wal = Wal::new(disk, folders, started, config, Arc::default(), clock.clone(), only);
    if let Some(purge) = skipped {
        wal.write(record::kind::TRUNCATE, record::encode(&record::Truncate { after: None })).await.map_err(failed)?;
        wal.write(record::kind::PURGE, record::encode(&purge)).await.map_err(failed)?;
    }
    let is_behind = behind.is_some();
    if let Some(purge) = behind {
        wal.write(record::kind::RESET, record::encode(&record::Reset {})).await.map_err(failed)?;
        wal.write(record::kind::PURGE, record::encode(&purge)).await.map_err(failed)?;
    }
    let (weak, bytes_max) = (Arc::downgrade(&wal), config.wal_bytes_max);
    sm.pace_by(Arc::new(move || weak.upgrade().map_or(0, |wal| wal.fill_permille(bytes_max))));
    wal.hold(sm);
    wal.replicated().await;
    // What was staged is only in what lies before the records above, until it is staged anew.
    if !is_behind {
        wal.renew().await.map_err(failed)?;
    }
    if forced {
        startup::force_sole_member(&wal, config).await?;
    }
    Ok(wal)
}

/// Creates the empty log of a member that will join a group, in place of any log in `dirs`.
pub fn create_empty(disk: Arc<dyn Disk>, dirs: Vec<PathBuf>, mut config: Config) -> BoxFuture<'static, Result<()>> {
    Box::pin(async move {
        config.mirrors.behind_state = true;
        let folders = Folders::new(&config.mirrors, dirs);
        for member in start(&disk, &folders, &config, 0, &Restage::default()).await?.members {
            member.close_log().await.map_err(failed)?;
        }
        Ok(())
    })
}

impl RaftLog {
    /// A checkpoint, and its end, if that comes soon.
    async fn give_segments_back(&self) {
        let short = || self.wal.crowded() || self.wal.tight();
        if !checkpoint(&self.raft, &self.shared).await {
            return;
        }
        let done = async {
            while short() && self.health.failure().is_none() {
                tokio::time::sleep(GIVING_BACK_LOOK).await;
            }
        };
        if tokio::time::timeout(GIVING_BACK_MAX, done).await.is_err() {
            tracing::debug!("the log's segments come back later");
        }
    }
}

/// Whether a folder has a copy of the log, whatever its state.
pub fn has_copy(disk: &dyn Disk, dir: &std::path::Path) -> bool {
    log::Log::exists(disk, dir)
}

/// Which entries these copies have, without changing anything. `None`: none can be read.
pub async fn span(disk: &Arc<dyn Disk>, copies: &mirror::Config) -> Option<Span> {
    let seen: Vec<mirror::set::Seen> = copies.dirs.iter().map(|dir| mirror::set::read(&**disk, dir)).collect();
    let there: Vec<usize> = (0..copies.dirs.len()).filter(|place| log::Log::exists(&**disk, &copies.dirs[*place])).collect();
    // Others are from before they were left out, or from before a restore; they are looked at only where there is nothing else.
    let counting: Vec<usize> = match mirror::set::judge_without(&seen, &copies.left) {
        mirror::set::Judged::Newest { set, .. } => there.iter().copied().filter(|p| set.members.contains(&(*p as mirror::Place))).collect(),
        _ => Vec::new(),
    };
    let entered = dump::Entered::default();
    for dir in if counting.is_empty() { there } else { counting }.into_iter().map(|place| &copies.dirs[place]) {
        if let Err(e) = log::dump(&**disk, dir, &entered, &mut |_| Ok(())).await {
            tracing::debug!(dir = %dir.display(), error = %e, "a copy of the metadata log cannot be looked at");
        }
    }
    entered.0.into_inner()
}

fn failed(e: impl std::fmt::Display) -> Error {
    Error::Failed(e.to_string())
}

/// The state must be a prefix of the log, and the log must reach back to it.
fn check_state(state: &wal::State, tail: Option<&record::Tail>) -> Result<()> {
    let applied: Option<types::Id> = tail.map(|t| t.applied.into());
    let (purged, last) = (state.window.purged(), state.window.last());
    if applied < purged {
        let index = |id: Option<types::Id>| id.map_or(0, |id| id.index);
        return Err(Error::StateBehind { applied: index(applied), purged: index(purged) });
    }
    let Some(applied) = applied else { return Ok(()) };
    if state.window.id_at(applied.index) != Some(applied) {
        return Err(Error::Failed(format!(
            "the metadata log ends before the database or differs from it: applied {applied:?}, last entry {last:?}"
        )));
    }
    Ok(())
}

impl RaftLog {
    /// Elects this member and waits until its term's first entry, and so all before it, is applied.
    async fn lead(self: Arc<Self>, config: &Config) -> Result<()> {
        let fresh = !self.raft.is_initialized().await.map_err(failed)?;
        if fresh {
            let members = BTreeMap::from([(config.node, BasicNode::new(&config.address))]);
            self.raft.initialize(members).await.map_err(failed)?;
        } else {
            self.raft.trigger().elect(false).await.map_err(failed)?;
        }
        let wait = self.raft.wait(Some(Duration::from_secs(600)));
        let ready = wait.metrics(
            |m| {
                let applied_now = m.last_applied.is_some_and(|id| id.leader_id.term == m.current_term);
                m.running_state.is_err() || (m.state == ServerState::Leader && applied_now)
            },
            "leads",
        );
        let metrics = tokio::select! {
            biased;
            metrics = ready => metrics.map_err(failed)?,
            () = self.ended() => return Err(self.health.failed()),
        };
        if let Err(e) = metrics.running_state {
            self.health.fail(e);
            return Err(self.health.failed());
        }
        self.health.set_leader(true, Some(config.address.clone()));
        Ok(())
    }

    /// Stops openraft and closes the WAL.
    async fn close(&self) {
        if let Err(e) = self.raft.shutdown().await {
            tracing::warn!(error = %e, "raft did not stop cleanly");
        }
        let (last, committed) = {
            let state = self.wal.state.lock();
            (state.number, state.committed)
        };
        if let Some(id) = committed {
            let body = record::encode(&record::Committed { id: id.into() });
            // Only spares the next start a second look; a failure here is reported by the log itself.
            let _ = self.wal.write(record::kind::COMMITTED, body).await;
        }
        self.wal.grown.notify_one();
        self.wal.close(last).await;
    }

    async fn ended(&self) {
        loop {
            let changed = self.health.changed.notified();
            if self.health.failure().is_some() {
                return;
            }
            changed.await;
        }
    }

    /// Waits while too much was written since the last checkpoint.
    async fn room(&self) -> Result<()> {
        loop {
            let changed = self.health.changed.notified();
            if self.health.failure().is_some() {
                return Err(self.health.failed());
            }
            if self.wal.state.lock().bytes <= self.wal_bytes_max {
                return Ok(());
            }
            // A follower that restarts above the limit writes nothing that would ask for a checkpoint.
            self.wal.grown.notify_one();
            changed.await;
        }
    }

    async fn propose_here(&self, command: Bytes) -> Result<Bytes> {
        if command.len() > COMMAND_BYTES_MAX {
            return Err(Error::Failed(format!("a command of {} bytes; the largest is {COMMAND_BYTES_MAX}", command.len())));
        }
        let _in_flight = self.in_flight.acquire().await.expect("never closed");
        self.room().await?;
        self.wal.metrics.proposals.inc();
        match self.raft.client_write(Command { now_ns: 0, bytes: command }).await {
            Ok(done) => Ok(done.data),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Err(Error::NotLeader { leader: to.leader_node.map(|n| n.addr) })
            }
            Err(e) => {
                // The first failure knows better than whoever met its consequences.
                self.health.fail(e);
                Err(self.health.failed())
            }
        }
    }
}

impl MetaLog for RaftLog {
    fn propose(&self, command: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(self.propose_here(command))
    }

    fn may_read(&self) -> Result<()> {
        self.health.leads()
    }

    fn applied(&self) -> u64 {
        self.shared.applied.load(Ordering::Acquire)
    }

    fn mirrors(&self) -> Vec<Mirror> {
        self.wal.shown()
    }

    fn devices(&self, now: Devices) -> BoxFuture<'_, Vec<PathBuf>> {
        Box::pin(self.wal.devices(now))
    }

    fn reached(&self) -> Option<mirror::Reached> {
        self.wal.reached()
    }

    fn notes(&self) -> Vec<String> {
        self.wal.mirrors.notes.clone()
    }

    fn kept(&self) -> Kept {
        self.wal.kept(self.shared.sm.keep().unwrap_or(0))
    }

    fn tight(&self) -> bool {
        let tight = self.wal.tight();
        if tight {
            self.wal.look_for_room();
            // A checkpoint gives segments back.
            self.wal.grown.notify_one();
        }
        tight
    }

    fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            // New proposals are refused. Those on their way are ahead of this blank entry, so they have their answers when it has
            // its own; waiting for their callers instead would wait for futures that nobody may be polling.
            self.health.stop();
            if let Err(e) = self.raft.write_blank().await {
                tracing::warn!(error = %e, "proposals on their way were not waited for");
            }
            self.close().await;
        })
    }
}

/// Keeps the one atomic that reads look at.
async fn watch_role(raft: Raft<Types, Machine>, health: Arc<Health>, node: u64) {
    let mut rx = raft.server_metrics();
    drop(raft);
    loop {
        {
            let m = rx.borrow_watched();
            let leader = m.current_leader.and_then(|id| m.membership_config.get_node(&id).map(|n| n.addr.clone()));
            health.set_leader(m.state == ServerState::Leader && m.current_leader == Some(node), leader);
        }
        if rx.changed().await.is_err() {
            // The core is gone: by shutdown, which has its own reason on record, or by a failure.
            health.fail("raft stopped");
            return;
        }
    }
}

/// Asks for a checkpoint whenever enough was written, or few segments are left.
async fn checkpoint_when_grown(raft: Raft<Types, Machine>, wal: Arc<Wal>, shared: Arc<Shared>) {
    loop {
        wal.grown.notified().await;
        if wal.health.failure().is_some() {
            return;
        }
        let (bytes, tight) = (wal.state.lock().bytes, wal.tight());
        let grown = bytes >= wal.checkpoint_bytes || tight && bytes >= TIGHT_BYTES || wal.crowded();
        if grown && !checkpoint(&raft, &shared).await {
            return;
        }
    }
}

/// Has a checkpoint begun, unless one is under way. False: Raft has ended.
async fn checkpoint(raft: &Raft<Types, Machine>, shared: &Shared) -> bool {
    let begun = shared.begun.load(Ordering::Acquire);
    // Raft passes over a request that comes before it has heard that the last one has ended.
    while !shared.building.load(Ordering::Acquire) && shared.begun.load(Ordering::Acquire) == begun {
        if raft.trigger().snapshot().await.is_err() {
            return false;
        }
        tokio::time::sleep(ASK_AGAIN).await;
    }
    true
}
