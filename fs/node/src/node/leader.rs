//! Starts the manager and the background work for each term that this node leads.
//!
//! Each term has its own object client. Its requests carry the term, so OSDs refuse the work of a deposed leader.

use super::Node;
use super::serve::expulsion;
use crate::client::osd_locations;
use crate::guard::{GuardedNetwork, Peers};
use crate::{Background, BackgroundDeps, Guard, Store, WorkerStatus};
use holdfast_meta_manager::{self as manager, Error, MISSED_ROTATION, Manager, MapStore, Result, Sealed};
use holdfast_meta_server::{Replica, Service};
use holdfast_objstore_base::exec;
use holdfast_objstore_client::remote::{RemoteCluster, Role};
use holdfast_objstore_proto::cluster::{ClusterMap, MapVersion, Secret, Term};
use holdfast_objstore_proto::topology::TopologyChange;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub struct Leader {
    pub background: Arc<Background>,
    pub manager: Manager,
    /// A join holds it shared, and an upgrade exclusively.
    pub(super) joins: tokio::sync::RwLock<()>,
}

impl Leader {
    /// Like [`Background::change_topology`]. A new version of the map then wakes the processes that watch the leader.
    pub async fn change_topology(&self, change: TopologyChange) -> Result<()> {
        self.background.change_topology(change).await?;
        self.manager.announce_codes().await
    }

    pub fn workers(&self) -> Vec<WorkerStatus> {
        self.background.workers().into_iter().chain(self.manager.worker()).collect()
    }
}

impl Node {
    pub(super) async fn lead(self: Arc<Self>) {
        let Some(replica) = &self.replica else { return };
        loop {
            let service = tokio::select! {
                biased;
                () = self.stopped() => None,
                service = replica.next_leader() => service,
            };

            let Some(service) = service else { return };
            // On etcd, a node that has missed a rotation can win an election. It would serve the clients of the former CA.
            if MapStore::stored_authority(replica).is_some_and(|stored| self.examine_authority(&stored) == Sealed::WithUnknownKey) {
                return;
            }

            let guard = tokio::select! {
                biased;
                () = self.stopped() => return,
                () = service.deposed() => continue,
                guard = self.new_guard(replica, &service) => guard,
            };
            *self.guard.lock() = Some(guard.clone());

            let deps = &self.client_deps;
            let network = Arc::new(GuardedNetwork { network: deps.network.clone(), guard: guard.clone() });
            let osds = RemoteCluster::new(network, Role::Leader(service.term()), deps.budget.clone(), deps.objects.clone());
            tokio::select! {
                biased;
                () = self.stopped() => guard.finish().await,
                () = service.deposed() => {}
                () = guard.run() => {}
                () = exec::background(self.run_term(replica, &service, &osds, &guard)) => {}
            }

            self.guard.lock().take();
            let leader = self.leader.lock().take();
            if let Some(leader) = leader {
                leader.background.stop().await;
            }
            osds.close();

            // Another leader may receive the confirmation.
            if replica.is_unconfirmed_in_state().is_ok_and(|unconfirmed| unconfirmed) {
                self.machine.unconfirmed().store(false, Ordering::Release);
            }
        }
    }

    /// Makes the process exit if it lacks the key.
    fn examine_authority(&self, stored: &Secret) -> Sealed {
        let sealed = self.machine.examine_authority(stored);
        if sealed == Sealed::WithUnknownKey {
            self.witness.refuse(MISSED_ROTATION.into());
        }
        sealed
    }

    async fn new_guard(&self, replica: &Arc<Replica>, service: &Arc<Service>) -> Arc<Guard> {
        loop {
            let peers = Peers::new(self.id, self.client.link.clone(), replica.clone());
            let store = self.client.objects().external().cloned();
            match Guard::new(service.clone(), self.witness.clone(), store, Some(peers), self.client_deps.seed).await {
                Ok(guard) => return guard,
                // The read lease has lapsed, or the term is over.
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }

    /// Runs until dropped.
    async fn run_term(&self, replica: &Arc<Replica>, service: &Arc<Service>, osds: &Arc<RemoteCluster>, guard: &Arc<Guard>) {
        // Stale metadata is refused before this node is ready. A failover does not wait for the dead leader's testimony.
        if self.client.link.leader.get().term == Term::default() {
            guard.settled().await;
        }

        let leader = loop {
            match self.assemble(replica, service, osds, guard).await {
                Ok(leader) => break Arc::new(leader),
                Err(Error::NotLeader) => tokio::time::sleep(Duration::from_millis(50)).await,
                Err(e) => {
                    tracing::error!("cannot manage the cluster: {e}");
                    tokio::time::sleep(Duration::from_secs(5)).await;
                }
            }
        };

        *self.leader.lock() = Some(leader.clone());
        tracing::info!("this node leads the cluster in term {}", service.term().number);

        // The manager answers at once. Only repair waits to learn which hosts are alive.
        let repair = async {
            osds.ready().await;
            self.machine.on_lead(&leader.background);
            leader.background.start();
        };
        futures::join!(leader.manager.run(), repair, self.evict_expelled(service));
    }

    async fn assemble(
        &self,
        replica: &Arc<Replica>,
        service: &Arc<Service>,
        osds: &Arc<RemoteCluster>,
        guard: &Arc<Guard>,
    ) -> Result<Leader> {
        let (link, located) = (self.client.link.clone(), osds.clone());
        let observer = Arc::new(move |map: Arc<ClusterMap>| {
            located.set_layout(osd_locations(&map));
            located.note_losses(&map);
            link.adopt(map);
        });

        let (known, keys) = (self.client.map(), self.machine.s3_keys());
        if self.automatic_code && known.version.epoch == 0 {
            manager::begin_automatic_codes(service, known.code).await?;
        }
        service.confirm().await?;
        if known.version.epoch == 0 && !known.nodes.is_empty() {
            manager::begin_outage_policy(service).await?;
        }

        osds.objects().set_topology(service.topology().await?);
        let outage_policy = service.outage_policy()?;

        let (clock, unconfirmed, listed, machine) =
            (self.client_deps.clock.clone(), self.machine.unconfirmed(), osds.clone(), self.machine.clone());
        if replica.is_unconfirmed_in_state().map_err(|e| Error::Unavailable(e.to_string()))? {
            unconfirmed.store(true, Ordering::Release);
        } else if unconfirmed.load(Ordering::Acquire) && replica.log().external().is_some() {
            // On etcd any metadata node can lead next, and it must keep the unreferenced data too.
            replica.replicate_unconfirmed(service).await.map_err(|e| Error::Unavailable(e.to_string()))?;
        }
        let defers_skip = unconfirmed.load(Ordering::Acquire);

        let examine = |stored: &Secret| self.examine_authority(stored);
        let maps =
            MapStore::open(service.clone(), replica.log(), &known, self.founding.as_ref(), keys, examine, defers_skip, observer).await?;

        let deps = BackgroundDeps {
            service: service.clone(),
            code: maps.map().code,
            clock: clock.clone(),
            scrubs: self.machine.scrubs(),
            unconfirmed: unconfirmed.clone(),
            guard: Some(guard.clone()),
            osds: Arc::new(move || listed.services()),
        };
        let background =
            Arc::new(Background::with_config(&Store::around(osds.objects()), deps, holdfast_objstore_repair::Config::networked()));
        osds.attach_repair(&background.repair.sink());
        // Status must not report an idle repair before its first walk.
        background.repair.look_at_all();

        let deps = manager::Deps {
            replica: replica.clone(),
            objects: osds.objects(),
            repair: background.repair.clone(),
            clock,
            unconfirmed,
            sole_tolerance: Box::new(move || machine.metadata_disk_tolerance()),
            outage_policy,
            config: self.config.clone(),
        };
        Ok(Leader { background, manager: Manager::new(maps, deps), joins: Default::default() })
    }

    /// Ends the sessions of removed nodes, and of revoked and expired tokens. The other sessions follow their token's scope.
    async fn evict_expelled(&self, service: &Service) {
        let mut seen = MapVersion::default();
        loop {
            let map = self.client.link.map.until(|map| (map.version > seen).then(|| map.clone())).await;
            seen = map.version;
            service.evict_owners(|peer| expulsion(&map, peer).is_some()).await;
            service.follow_scopes(&map);
        }
    }
}
