//! A member of a networked metadata group. It keeps the state and the log, and runs one [`Service`] for each term that it leads.

use super::core::{Kept, state_error};
use super::open::Startup;
use super::storage::Storage;
use super::{Deps, OpenError, Service, Status, remote};
use crate::Metrics;
use holdfast_meta_core::{KvRead, StateError};
use holdfast_meta_log::SharedLog;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_proto::meta::{MetaError, MetaResult};
use holdfast_objstore_rpc::Network;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Between checks of the state's health and of the number of voters.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RESTART_PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone)]
pub(super) enum Role {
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
    task: JoinHandle<()>,
}

impl Replica {
    /// Recovers the state and the log. Returns without waiting for a leader. All tasks and handlers run on the calling runtime.
    pub fn open(deps: Deps) -> BoxFuture<'static, Result<Arc<Self>, OpenError>> {
        Box::pin(async move {
            let (storage, startup) = Storage::open(deps).await?;
            let (storage, role) = (Arc::new(storage), Arc::new(Told::new(Role::Following)));
            let task = tokio::spawn(run(storage.clone(), role.clone(), startup));
            Ok(Arc::new(Self { storage, role, task }))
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

    /// Whether recovered metadata awaits confirmation according to the replicated state, and not to this member's superblock.
    pub fn is_unconfirmed_in_state(&self) -> Result<bool, OpenError> {
        Ok(self.read_local(holdfast_meta_core::is_unconfirmed)? && !self.storage.is_restored()?)
    }

    /// Moves the need for a confirmation from this member's superblock into the replicated state, where every later leader finds it.
    /// `leader` is this member's service. Needs format level 3.
    pub async fn replicate_unconfirmed(&self, leader: &Service) -> Result<(), OpenError> {
        leader.set_unconfirmed(true).await?;
        self.storage.clear_restored()
    }

    /// Hands over the leadership, checkpoints and closes. Remote sessions continue with the next leader.
    pub async fn shutdown(&self) -> Result<(), OpenError> {
        let _settled = self.storage.replacing.read().await;
        let leader = self.leader();
        self.stop();
        self.log().hand_over().await;
        if let Some(service) = leader {
            service.core.stop_work().await;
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

async fn run(storage: Arc<Storage>, role: Arc<Told<Role>>, startup: Startup) {
    let result = serve_storage(&storage, &role, startup).await;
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
async fn serve_storage(storage: &Storage, role: &Told<Role>, mut startup: Startup) -> Result<(), OpenError> {
    loop {
        let local = storage.local();
        let superseded = async {
            while !storage.is_superseded() {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            result = lead_terms(&local, role, startup) => return result,
            result = watch_storage(&local) => return result,
            () = superseded => change_role(role, Role::Following),
        }
        let _replacing = storage.replacing.write().await;
        startup = Box::pin(storage.replace()).await?;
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
            core.retire_snapshots();
            if let Some(Kept::Twin(twin)) = core.kept.clone() {
                tokio::task::spawn_blocking(move || twin.keep_in(Vec::new(), &[]));
            }
        }
        retired = replicated;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
