//! A member of a networked metadata group. It keeps the state and the log, and runs one [`Service`] for each term that it leads.

use super::open::Startup;
use super::storage::{Relocation, Storage};
use crate::Metrics;
use crate::service::core::Kept;
use crate::service::errors::state_error;
use crate::service::{Deps, OpenError, Service, Status, remote};
use holdfast_meta_core::{KvRead, StateError};
use holdfast_meta_log::SharedLog;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_proto::meta::{MetaError, MetaResult};
use holdfast_objstore_rpc::Network;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

/// Between checks of the state's health and of the number of voters.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RESTART_PAUSE: Duration = Duration::from_millis(20);

/// The sender is used once the storage is open again.
type Move = (Relocation, oneshot::Sender<()>);

#[derive(Clone)]
pub(crate) enum Role {
    Following,
    Leading(Arc<Service>),
    Stopped,
}

impl Role {
    pub fn service(&self) -> Option<Arc<Service>> {
        match self {
            Role::Leading(service) if !service.is_deposed() => Some(service.clone()),
            _ => None,
        }
    }
}

/// Moves to `next`, and deposes the current service. `Stopped` is final.
fn change_role(role: &Told<Role>, next: Role) {
    let former = role.tell(|role| if matches!(role, Role::Stopped) { next } else { std::mem::replace(role, next) });
    if let Role::Leading(service) = former {
        service.core.depose();
    }
}

/// Dropping it without [`Replica::shutdown`] is a crash: the next start recovers.
pub struct Replica {
    storage: Arc<Storage>,
    role: Arc<Told<Role>>,
    moves: mpsc::Sender<Move>,
    task: JoinHandle<()>,
}

impl Replica {
    /// Recovers the state and the log. Returns without waiting for a leader. All tasks and handlers run on the calling runtime.
    pub fn open(deps: Deps) -> BoxFuture<'static, Result<Arc<Self>, OpenError>> {
        Box::pin(async move {
            let (storage, startup) = Storage::open(deps).await?;
            let (storage, role) = (Arc::new(storage), Arc::new(Told::new(Role::Following)));
            let (moves, requested) = mpsc::channel(1);
            let task = tokio::spawn(run(storage.clone(), role.clone(), startup, requested));
            Ok(Arc::new(Self { storage, role, moves, task }))
        })
    }

    /// Serves the `Meta` and `Lease` protocols.
    pub fn serve(&self, network: &dyn Network) {
        let runtime = self.local().core.runtime.clone();
        let _runtime = runtime.enter();
        remote::serve(network, &self.role);
    }

    /// Serves the clients that reach this member but not the leader.
    pub fn relay(&self, network: Arc<dyn Network>) {
        let (runtime, storage) = (self.local().core.runtime.clone(), Arc::downgrade(&self.storage));
        let _runtime = runtime.enter();
        let find_leader = Box::new(move || storage.upgrade()?.local().core.log.leadership().leader);
        network.serve(holdfast_objstore_rpc::Service::Relay, Arc::new(remote::Relay::new(self.role.clone(), find_leader, network.clone())));
    }

    /// The current log. A recovery of the cluster from another node replaces it.
    pub fn log(&self) -> SharedLog {
        self.local().core.log.clone()
    }

    /// The service of the current term, if this member leads.
    pub fn leader(&self) -> Option<Arc<Service>> {
        self.role.get().service()
    }

    /// Waits until this member leads. `None` once it has failed or shut down.
    pub async fn next_leader(&self) -> Option<Arc<Service>> {
        self.role.until(|role| if matches!(role, Role::Stopped) { Some(None) } else { role.service().map(Some) }).await
    }

    /// A service that never leads, for work on this member's own storage: checkpoints, exports, mirrors and health.
    pub fn local(&self) -> Arc<Service> {
        self.storage.local()
    }

    /// Reads this member's applied state, which may be behind the leader's.
    pub fn read_local<T>(&self, read: impl FnOnce(&dyn KvRead) -> Result<T, StateError>) -> MetaResult<T> {
        self.local().core.state.view(|kv| read(kv)).map_err(state_error)
    }

    /// The incarnation of this member's applied state.
    pub fn incarnation(&self) -> MetaResult<u32> {
        self.read_local(holdfast_meta_core::incarnation)
    }

    pub fn status(&self) -> Status {
        self.leader().unwrap_or_else(|| self.local()).status()
    }

    pub fn metrics(&self) -> &Metrics {
        &self.storage.metrics
    }

    /// Why this member has stopped for good.
    pub fn failure(&self) -> Option<String> {
        let _settled = self.storage.replacing.try_read().ok()?;
        self.local().core.state.check().err().map(|e| e.reason).or_else(|| self.log().leadership().stopped)
    }

    /// Why this member cannot vote for the time being.
    pub fn absence(&self) -> Option<&'static str> {
        if self.storage.replacing.try_read().is_err() {
            return Some("it is being moved or replaced, and votes again afterwards");
        }
        self.storage.rejoining.load(Ordering::Acquire).then_some("it was lost, and votes again once it is copied from the leader")
    }

    /// Stops this member for good, because its files are gone.
    pub fn fail(&self, why: String) {
        self.local().core.state.fail(&StateError::new(why));
    }

    /// Closes the storage, runs `relocation` on a thread that may block, and opens the storage where that says.
    /// To the other members this is a restart. It continues if the caller is dropped.
    pub async fn relocate(&self, relocation: Relocation) -> Result<(), OpenError> {
        let (reopened, done) = oneshot::channel();
        if self.moves.send((relocation, reopened)).await.is_ok() && done.await.is_ok() {
            return Ok(());
        }
        Err(OpenError::Refused(self.failure().unwrap_or_else(|| "the metadata has stopped".into())))
    }

    /// Whether recovered metadata awaits confirmation according to the replicated state, and not to this member's superblock.
    pub fn is_unconfirmed_in_state(&self) -> Result<bool, OpenError> {
        Ok(self.read_local(holdfast_meta_core::is_unconfirmed)? && !self.storage.is_restored()?)
    }

    /// Moves the need for a confirmation from this member's superblock into the replicated state, where every later leader finds it.
    /// `leader` is this member's service.
    pub async fn replicate_unconfirmed(&self, leader: &Service) -> Result<(), OpenError> {
        leader.set_unconfirmed(true).await?;
        self.storage.clear_restored()
    }

    /// Hands over the leadership, checkpoints and closes. Remote sessions continue with the next leader.
    pub async fn shutdown(&self) -> Result<(), OpenError> {
        // Background work may be waiting for a checkpoint.
        self.local().core.state.set_awaits_space(false);
        let _settled = self.storage.replacing.read().await;
        let leader = self.leader();
        self.stop();
        self.log().hand_over().await;
        if let Some(service) = leader {
            service.stop_work().await;
        }
        self.local().shutdown().await
    }

    fn stop(&self) {
        self.task.abort();
        change_role(&self.role, Role::Stopped);
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn run(storage: Arc<Storage>, role: Arc<Told<Role>>, startup: Startup, moves: mpsc::Receiver<Move>) {
    let result = serve_storage(&storage, &role, startup, moves).await;
    let local = storage.local();
    if let Err(error) = &result {
        let cause = if let OpenError::State(cause) = error { cause.clone() } else { StateError::new(error.to_string()) };
        local.core.state.fail(&cause);
    }
    change_role(&role, Role::Stopped);
    if result.is_err() {
        // A member that cannot serve must not keep the leadership.
        local.core.log.shutdown().await;
    }
}

/// Returns when the log stops or the state fails.
async fn serve_storage(
    storage: &Storage,
    role: &Told<Role>,
    mut startup: Startup,
    mut moves: mpsc::Receiver<Move>,
) -> Result<(), OpenError> {
    loop {
        let local = storage.local();

        let superseded = async {
            while !storage.is_superseded() {
                // On a full disk this is tried again.
                if let Err(error) = storage.finish_rejoining() {
                    tracing::debug!(%error, "the replica is not yet recorded as complete");
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        let requested = tokio::select! {
            biased;
            result = lead_terms(&local, role, startup) => return result,
            result = watch_storage(&local) => return result,
            () = superseded => None,
            Some(requested) = moves.recv() => Some(requested),
        };

        let (leader, (relocation, reopened)) = (role.get().service(), requested.unzip());
        change_role(role, Role::Following);
        local.core.state.set_awaits_space(false);
        let _replacing = storage.replacing.write().await;
        if let Some(service) = leader.filter(|_| relocation.is_some()) {
            local.core.log.hand_over().await;
            service.stop_work().await;
        }

        startup = Box::pin(storage.reopen(relocation)).await?;
        if let Some(reopened) = reopened {
            let _ = reopened.send(());
        }
    }
}

/// Returns when the log stops.
async fn lead_terms(local: &Service, role: &Told<Role>, mut startup: Startup) -> Result<(), OpenError> {
    let log = &local.core.log;
    loop {
        let leadership = log.leadership();
        if leadership.stopped.is_some() {
            return Ok(());
        }

        let Some(term) = leadership.leading else {
            log.leadership_change(leadership).await;
            continue;
        };

        let service = local.for_term(term);
        match service.take_over(&mut startup).await {
            Ok(()) => {
                change_role(role, Role::Leading(service.clone()));
                tokio::select! {
                    biased;
                    () = service.deposed() => {}
                    () = term_ended(log, term) => {}
                    () = service.core.expire_leases() => {}
                }
                change_role(role, Role::Following);
            }
            Err(OpenError::Meta(MetaError::NotLeader | MetaError::OutcomeUnknown(_) | MetaError::Retry(_))) => service.core.depose(),
            Err(error) => return Err(error),
        }

        tokio::time::sleep(RESTART_PAUSE).await;
    }
}

async fn term_ended(log: &SharedLog, term: Term) {
    let mut leadership = log.leadership();
    while leadership.leading == Some(term) && leadership.stopped.is_none() {
        leadership = log.leadership_change(leadership).await;
    }
}

/// Returns when the state fails. Retires the database copies and the pool snapshots once other voters protect the metadata.
async fn watch_storage(local: &Service) -> Result<(), OpenError> {
    let (core, mut retired) = (&local.core, false);
    loop {
        core.state.check()?;
        let replicated = core.has_several_voters();
        if replicated && !retired {
            local.retire_snapshots();
            if let Some(twin) = core.kept.as_ref().and_then(Kept::twin).cloned() {
                tokio::task::spawn_blocking(move || twin.keep_in(Vec::new(), &[]));
            }
        }
        retired = replicated;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
