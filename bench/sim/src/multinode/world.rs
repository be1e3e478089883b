//! The hosts and the network of one run, with an operator's actions. Hosts are numbered from 0.

use super::host::{CLUSTER, Host, META_DIR};
use super::{Broken, Bug, Wires, ledger, stuck};
use crate::Failure;
use crate::clock::SimClock;
use crate::cluster::name;
use crate::devices::Devices;
use crate::history::End;
use crate::setup::Setup;
use crate::trace::Trace;
use futures::FutureExt;
use holdfast_fs_node::{
    Admission, Change, Client, ClientDeps, ClusterStatus, Join, Leader, LevelStep, Member, Node, founding_map, meta_targets,
};
use holdfast_fs_vfs::{NoKernel, Vfs};
use holdfast_meta_client::remote::{RemoteConfig, RemoteMeta};
use holdfast_meta_client::{MetaService, NoEvents};
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_proto::cluster::{NodeId, Roles, TokenId, TokenKind};
use holdfast_objstore_proto::meta::{Command, HoldChange, Owner, Shape};
use holdfast_objstore_proto::parity::Parity;
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::{Code, DeviceId, OsdId, StripeMeta};
use holdfast_objstore_rpc::Peer;
use holdfast_objstore_rpc::sim::SimNetwork;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The bucket of the random workload.
pub const SHARED: &str = "home";
const NODE_TOKEN: (TokenId, [u8; 32]) = (TokenId(1), [1; 32]);
const WAIT_MAX: Duration = Duration::from_secs(240);
const RUN_MAX: Duration = Duration::from_secs(1200);
const TOKEN_LIFETIME: Duration = Duration::from_secs(86_400);

pub struct World {
    pub network: SimNetwork,
    pub wires: Arc<Wires>,
    /// The mount option of the clients that start from now on.
    pub parity: Cell<Parity>,
    pub(super) clock: SimClock,
    pub(super) trace: Arc<Trace>,
    pub(super) bug: Option<Bug>,
    /// The cluster is founded without a chosen code.
    pub automatic_code: Cell<bool>,
    /// The token of [`World::mount`]. A rotation ends the first one.
    pub mount_token: Cell<TokenId>,
    pub(super) setup: Setup,
    rng: RefCell<Rng>,
    hosts: RefCell<BTreeMap<usize, Host>>,
    clients: RefCell<BTreeSet<String>>,
}

pub struct Mounted {
    pub vfs: Arc<Vfs>,
    pub client: Arc<Client>,
}

/// A host's disks at one moment.
pub struct HostCopy(Host);

/// Runs `scenario` in an empty world, in virtual time.
pub fn simulate<T>(seed: u64, bug: Option<Bug>, keep: bool, scenario: impl AsyncFnOnce(&World) -> Result<T, Broken>) -> Result<T, Failure> {
    crate::in_virtual_time(seed, keep, async |clock, trace| {
        let world = World::new(Setup { seed, ..Setup::default() }, bug, clock, trace);
        timeout(RUN_MAX, Box::pin(scenario(&world))).await.unwrap_or_else(|_| Err(stuck("the run does not end")))
    })
}

impl Drop for World {
    fn drop(&mut self) {
        // Endpoints and their handlers refer to each other.
        (0..self.host_count()).map(World::address).chain(self.clients.take()).for_each(|address| self.network.crash(&address));
    }
}

impl World {
    /// The token of every client.
    pub const CLIENT_TOKEN: TokenId = TokenId(2);
    pub const ALL_ROLES: Roles = Roles { meta: true, osd: true };

    pub(crate) fn new(setup: Setup, bug: Option<Bug>, clock: SimClock, trace: Arc<Trace>) -> World {
        let (network, rng) = (SimNetwork::new(setup.seed), Rng::new(!setup.seed).into());
        let (wires, parity, automatic_code, hosts, clients) = Default::default();
        World {
            network,
            wires,
            parity,
            clock,
            trace,
            bug,
            automatic_code,
            mount_token: World::CLIENT_TOKEN.into(),
            setup,
            rng,
            hosts,
            clients,
        }
    }

    pub fn address(host: usize) -> String {
        format!("h{host}:7400")
    }

    fn member(host: usize, roles: Roles) -> Member {
        Member { host: format!("h{host}"), address: World::address(host), roles }
    }

    pub(super) fn budget(&self) -> Budget {
        Budget::new(self.setup.budget_bytes)
    }

    pub(super) fn objects_config(&self) -> holdfast_objstore_client::Config {
        let cache_bytes = if self.setup.has_hard_disks || self.setup.has_shipped_limits { self.setup.budget_bytes / 2 } else { 1 << 20 };
        holdfast_objstore_client::Config { cache_bytes, ..holdfast_objstore_client::Config::networked() }
    }

    pub(super) fn draw(&self) -> u64 {
        self.rng.borrow_mut().next_u64()
    }

    pub(super) fn clock(&self) -> Arc<dyn Clock> {
        Arc::new(self.clock)
    }

    pub fn host_count(&self) -> usize {
        self.hosts.borrow().len()
    }

    fn host(&self, host: usize) -> Host {
        self.hosts.borrow()[&host].clone()
    }

    pub(crate) fn running(&self, host: usize) -> Option<Arc<Node>> {
        let host = self.host(host);
        host.process.filter(|_| !host.devices.power().is_off()).map(|process| process.0)
    }

    pub(crate) fn hardware(&self, host: usize) -> Arc<super::host::Hardware> {
        self.host(host).process.expect("the host is running").1
    }

    pub(crate) fn node_id(&self, host: usize) -> NodeId {
        self.host(host).id
    }

    pub(crate) fn roles(&self, host: usize) -> Roles {
        self.host(host).member.roles
    }

    pub(crate) fn devices(&self, host: usize) -> Devices {
        self.host(host).devices
    }

    /// Each OSD of a host, with the number of its device and, while the host runs, its state.
    pub(crate) fn osds(&self, host: usize) -> Vec<(OsdId, usize, Option<Arc<OsdState>>)> {
        let Host { osds, process, .. } = self.host(host);
        osds.into_iter().map(|(id, device)| (id, device, process.as_ref().and_then(|process| process.1.osds.get(id)))).collect()
    }

    pub fn node(&self, host: usize) -> Arc<Node> {
        self.host(host).process.expect("the host is running").0
    }

    /// Whether the host's process has begun this step towards the newest format level.
    pub fn has_begun(&self, host: usize, step: LevelStep) -> bool {
        self.host(host).process.expect("the host is running").1.level_steps.lock().contains(&(step, FormatLevel::NEWEST))
    }

    /// Founds a cluster on host 0 and joins the others.
    pub async fn form(&self, hosts: usize, osds_per_host: u16) -> Result<(), Broken> {
        let (member, osds): (_, Vec<OsdId>) = (World::member(0, World::ALL_ROLES), (0..osds_per_host).map(OsdId).collect());
        let devices: Vec<_> = osds.iter().map(|id| (*id, DeviceId(id.0.into()), false)).collect();
        let map = founding_map(&member, Code::new(1, 0), &devices, osds_per_host).map_err(stuck)?;
        self.install(0, member, Admission { node: NodeId::FOUNDER, osds, map }).await?;
        for (kind, hash) in [(TokenKind::Node, NODE_TOKEN.1), (TokenKind::Client, [2; 32])] {
            self.node(0).create_token(kind, String::new(), TOKEN_LIFETIME, hash).await.map_err(stuck)?;
        }
        for host in 1..hosts {
            self.join(host, World::ALL_ROLES, osds_per_host).await?;
        }
        Ok(())
    }

    /// Forms a cluster and creates the buckets `home` and `ledger`.
    pub async fn build(&self, hosts: usize, osds_per_host: u16, code: Code) -> Result<(), Broken> {
        self.form(hosts, osds_per_host).await?;
        self.change(Change::SetCode(code)).await?;
        let meta = self.node(0).client().meta().connect("admin", false, Arc::new(NoEvents)).await.map_err(stuck)?;
        for bucket in [SHARED, ledger::BUCKET] {
            let owner = Owner { uid: 0, gid: 0 };
            meta.submit(Command::CreateBucket { name: name(bucket), shape: Shape::Tree, code, owner, mode: 0o755 }).await.map_err(stuck)?;
        }
        meta.close_session().await;
        self.await_redundancy().await
    }

    /// Joins a host with empty disks.
    pub async fn join(&self, host: usize, roles: Roles, osds: u16) -> Result<(), Broken> {
        let mut join = Join { token: NODE_TOKEN.0, hash: NODE_TOKEN.1, key: [0; 32], member: World::member(host, roles), osds };
        self.rng.borrow_mut().fill(&mut join.key);
        let admission = self.node(self.leader().await?).join(join.clone()).await.map_err(stuck)?;
        self.install(host, join.member, admission).await
    }

    async fn install(&self, host: usize, member: Member, admission: Admission) -> Result<(), Broken> {
        let formatted = Host::format(self, member, admission).await?;
        self.hosts.borrow_mut().insert(host, formatted);
        self.power_on(host).await?;
        self.node(host).ready().await.map_err(stuck)
    }

    pub async fn add_osd(&self, host: usize) -> Result<OsdId, Broken> {
        let id = self.node(host).reserve_osd().await.map_err(stuck)?;
        self.replace_osd(host, id).await.map(|()| id)
    }

    /// Takes the disk of an OSD that has left the cluster out of its host.
    pub(crate) fn pull_osd(&self, host: usize, osd: OsdId) {
        self.hosts.borrow_mut().entry(host).and_modify(|machine| {
            machine.osds.retain(|(id, _)| *id != osd);
            machine.process.iter().for_each(|process| process.1.removed.lock().push(osd));
        });
    }

    /// Gives a running host an empty disk for an OSD.
    pub(crate) async fn replace_osd(&self, host: usize, id: OsdId) -> Result<(), Broken> {
        let mut machine = self.host(host);
        let added = machine.add_osd(self, id).await;
        self.hosts.borrow_mut().entry(host).and_modify(|host| host.osds = machine.osds);
        added?;
        self.node(host).report().await.map_err(stuck)
    }

    pub async fn power_on(&self, host: usize) -> Result<(), Broken> {
        let mut machine = self.host(host);
        self.trace.note(format_args!("h{host} starts as {}", machine.id));
        Box::pin(machine.boot(self)).await?;
        self.hosts.borrow_mut().insert(host, machine);
        Ok(())
    }

    /// The disk of the host's first OSD fails every call from now on. The host keeps running.
    pub fn fail_osd_disk(&self, host: usize) {
        let machine = self.host(host);
        machine.devices.lose(machine.osds[0].1);
    }

    /// The same for the disk with its metadata.
    pub fn fail_metadata_disk(&self, host: usize) {
        self.host(host).devices.lose(0);
    }

    pub fn power_off(&self, host: usize) {
        self.stop(host, End::PowerCut);
    }

    pub(crate) fn stop(&self, host: usize, end: End) {
        self.trace.note(format_args!("h{host} stops"));
        self.hosts.borrow_mut().entry(host).and_modify(|machine| machine.stop(self, end));
    }

    /// Stops a host and empties the disk with its metadata. Its OSDs stay.
    pub async fn lose_metadata(&self, host: usize) -> Result<(), Broken> {
        self.power_off(host);
        self.trace.note(format_args!("h{host} loses its metadata"));
        let mut machine = self.host(host);
        Box::pin(machine.lose_metadata(self)).await?;
        self.hosts.borrow_mut().insert(host, machine);
        Ok(())
    }

    /// Restarts a host with an empty replica on another disk. Returns the host as it would be with only the former disk.
    pub async fn replace_metadata(&self, host: usize) -> Result<HostCopy, Broken> {
        self.power_off(host);
        let mut former = self.copy(host);
        former.0.replica_in_doubt.get_or_insert_default();
        self.lose_metadata(host).await?;
        let mut machine = self.host(host);
        if self.bug != Some(Bug::ForgetfulVote) {
            Box::pin(machine.announce_replacement(self)).await?;
        }
        self.hosts.borrow_mut().insert(host, machine);
        self.power_on(host).await.map(|()| former)
    }

    /// Copies the disks of a running or a stopped host.
    pub fn copy(&self, host: usize) -> HostCopy {
        self.trace.note(format_args!("h{host} is copied"));
        HostCopy(self.host(host).copy(self))
    }

    /// Starts `copy` as a stopped or a new host.
    pub async fn start_copy(&self, host: usize, copy: &HostCopy) -> Result<(), Broken> {
        let mut machine = copy.0.copy(self);
        machine.member.address = World::address(host);
        self.hosts.borrow_mut().insert(host, machine);
        self.power_on(host).await
    }

    /// Waits until a process must exit, and ends it. Returns its host and the explanation.
    pub async fn await_refusal(&self) -> Result<(usize, String), Broken> {
        let refusal = |(number, host): (&usize, &Host)| Some((*number, host.process.as_ref()?.1.witness.refused().now_or_never()?));
        let (host, why) = self.wait_for("a refusal", || self.hosts.borrow().iter().find_map(refusal)).await?;
        self.power_off(host);
        Ok((host, why))
    }

    /// The shards on a running host.
    pub async fn shards(&self, host: usize) -> Result<BTreeSet<ShardKey>, Broken> {
        let (osds, mut held) = (self.host(host).process.expect("the host is running").1.osds.services(), BTreeSet::new());
        for osd in osds {
            held.extend(osd.list(None, usize::MAX).await.map_err(stuck)?);
        }
        Ok(held)
    }

    /// Wipes a host and joins it again under its name and address. Its old node is removed before or afterwards.
    pub async fn replace(&self, host: usize, remove_first: bool) -> Result<(), Broken> {
        let old = self.host(host);
        self.power_off(host);
        if remove_first {
            self.remove(old.id).await?;
        }
        self.join(host, old.member.roles, old.osds.len() as u16).await?;
        self.remove(old.id).await
    }

    pub async fn remove(&self, id: NodeId) -> Result<(), Broken> {
        self.change(Change::RemoveNode(id)).await?;
        self.await_status("the removal", |status| status.nodes.iter().all(|node| node.id != id)).await
    }

    /// Makes a stopped host the only voter, and starts it.
    pub async fn recover(&self, host: usize) -> Result<(), Broken> {
        self.host(host).recover(self).await?;
        self.power_on(host).await
    }

    /// The file of a metadata backup that holds its data.
    pub async fn back_up(&self) -> Result<Vec<u8>, Broken> {
        let (_, leader) = self.wait_for("a leader", || self.leading()).await?;
        let (mut export, hold) = leader.background.service.back_up(CLUSTER.to_be_bytes(), RUN_MAX, false).await.map_err(stuck)?;
        let mut file = export.start();
        while let Some(block) = export.next_block().map_err(stuck)? {
            file.extend(block);
        }
        if let Some(hold) = hold {
            leader.background.service.change_hold(HoldChange::Complete { id: hold.id }).await.map_err(stuck)?;
        }
        Ok(file)
    }

    /// Restores a backup on a stopped host, and starts it.
    pub async fn restore(&self, host: usize, backup: &[u8]) -> Result<(), Broken> {
        self.trace.note(format_args!("h{host} restores a backup"));
        Box::pin(self.host(host).restore(self, backup)).await?;
        self.power_on(host).await
    }

    /// Whether the host keeps the shards that its metadata does not know.
    pub fn is_unconfirmed(&self, host: usize) -> bool {
        self.host(host).process.expect("the host is running").1.unconfirmed.load(Ordering::Acquire)
    }

    /// Confirms recovered metadata that has several voters again.
    pub async fn confirm(&self) -> Result<(), Broken> {
        let (host, leader) = self.wait_for("a leader", || self.leading()).await?;
        leader.manager.confirm_recovery().await.map_err(stuck)?;
        holdfast_meta_server::superblock::confirm(&self.devices(host), std::path::Path::new(META_DIR), CLUSTER.to_be_bytes())
            .map_err(stuck)?;
        self.host(host).process.iter().for_each(|process| process.1.unconfirmed.store(false, Ordering::Release));
        Ok(())
    }

    /// Gives a stopped host another address, and the addresses of `--join`.
    pub fn readdress(&self, host: usize, address: &str, seeds: &[&str]) {
        self.clients.borrow_mut().insert(address.into());
        let seeds = seeds.iter().map(ToString::to_string).collect();
        self.hosts.borrow_mut().entry(host).and_modify(|machine| (machine.member.address, machine.seeds) = (address.into(), seeds));
    }

    /// Gives a stopped host the keys of this many rotations. The network has no TLS, so all hosts still reach each other, as through etcd.
    pub fn install_keys(&self, host: usize, rotations: usize) {
        self.trace.note(format_args!("h{host} takes the keys of rotation {rotations}"));
        self.hosts.borrow_mut().entry(host).and_modify(|machine| machine.rotations = rotations);
    }

    /// Makes a change that must succeed.
    pub async fn change(&self, change: Change) -> Result<(), Broken> {
        let done = self.node(self.leader().await?).change(change).await.map_err(stuck)?;
        self.trace.note(format_args!("{done}"));
        Ok(())
    }

    pub(crate) fn client_deps(&self, address: &str, peer: Peer) -> ClientDeps {
        self.clients.borrow_mut().insert(address.into());
        ClientDeps {
            seeds: (0..self.host_count()).map(World::address).collect(),
            network: self.network.endpoint(address, peer),
            clock: self.clock(),
            budget: self.budget(),
            objects: holdfast_objstore_client::Config {
                may_list: !matches!(peer, Peer::Scoped(_)),
                may_idle: true,
                parity: self.parity.get(),
                ..self.objects_config()
            },
            seed: self.draw(),
        }
    }

    pub async fn client(&self, address: &str) -> Result<Arc<Client>, Broken> {
        Client::connect(self.client_deps(address, Peer::Client(World::CLIENT_TOKEN))).await.map_err(stuck)
    }

    pub(crate) async fn connect(&self, deps: &ClientDeps) -> Result<(Arc<Client>, Arc<dyn MetaService>), Broken> {
        let client = Client::connect(deps.clone()).await.map_err(stuck)?;
        let meta: Arc<dyn MetaService> = if self.bug == Some(Bug::RenumberedRetry) {
            let config = RemoteConfig { renumber_retries: true, ..RemoteConfig::new(deps.seed) };
            RemoteMeta::new(deps.network.clone(), meta_targets(&client.map()), self.clock(), config)
        } else {
            client.meta()
        };
        Ok((client, meta))
    }

    pub async fn mount(&self, address: &str, bucket: &str) -> Result<Mounted, Broken> {
        self.mount_as(Peer::Client(self.mount_token.get()), address, bucket).await
    }

    pub async fn mount_as(&self, peer: Peer, address: &str, bucket: &str) -> Result<Mounted, Broken> {
        self.mount_with(peer, address, bucket, Default::default()).await
    }

    pub async fn mount_with(&self, peer: Peer, address: &str, bucket: &str, config: holdfast_fs_vfs::Config) -> Result<Mounted, Broken> {
        let deps = self.client_deps(address, peer);
        let (client, meta) = self.connect(&deps).await?;
        let config = holdfast_fs_vfs::Config { is_scoped: matches!(peer, Peer::Scoped(_)), ..config };
        let vfs = Vfs::connect(meta, client.objects(), name(bucket), Arc::new(NoKernel), deps.budget, deps.clock, config).await;
        Ok(Mounted { vfs: vfs.map_err(|e| stuck(format!("{address} cannot mount: {e}")))?, client })
    }

    pub(crate) fn leading(&self) -> Option<(usize, Arc<Leader>)> {
        let hosts = self.hosts.borrow();
        let leaders = hosts
            .iter()
            .filter(|(_, host)| !host.devices.power().is_off())
            .filter_map(|(number, host)| Some((*number, host.process.as_ref()?.0.leader()?)));
        leaders.max_by_key(|(_, leader)| leader.background.service.term())
    }

    /// Waits for a leader, and returns its host.
    pub async fn leader(&self) -> Result<usize, Broken> {
        self.wait_for("a leader", || Some(self.leading()?.0)).await
    }

    pub async fn wait_for<T>(&self, what: &str, condition: impl Fn() -> Option<T>) -> Result<T, Broken> {
        let deadline = Instant::now() + WAIT_MAX;
        while Instant::now() < deadline {
            match condition() {
                Some(found) => return Ok(found),
                None => sleep(Duration::from_millis(200)).await,
            }
        }
        let status =
            self.leading().map(|(_, leader)| leader.manager.status()).map(|status| (status.reasons, status.tolerance, status.nodes));
        Err(stuck(format!("timed out waiting for {what}; status: {status:?}")))
    }

    pub async fn await_status(&self, what: &str, holds: impl Fn(&ClusterStatus) -> bool) -> Result<(), Broken> {
        self.wait_for(what, || holds(&self.leading()?.1.manager.status()).then_some(())).await
    }

    pub async fn await_drained(&self, osd: OsdId) -> Result<(), Broken> {
        self.await_status("a drain", |status| status.osds.iter().any(|shown| shown.id == osd.to_string() && shown.state == "drained")).await
    }

    /// Waits until status promises that any host may fail, and then checks the promise against the OSDs.
    pub async fn await_redundancy(&self) -> Result<(), Broken> {
        let full = |status: &ClusterStatus| status.health == "ok" && status.tolerance.data.hosts > 0 && status.tolerance.metadata.hosts > 0;
        let status = self.wait_for("full redundancy", || Some(self.leading()?.1.manager.status()).filter(full)).await;
        self.trace.note(format_args!("status reports full redundancy"));
        self.check_claim(&status.map_err(|(_, why)| ("redundancy", why))?).await
    }

    /// Every stripe has its shards on distinct OSDs, and survives the worst losses that `status` claims it does.
    async fn check_claim(&self, status: &ClusterStatus) -> Result<(), Broken> {
        let (claim, mut host_of) = (status.tolerance.data, BTreeMap::new());
        for (number, host) in self.hosts.borrow().iter().filter(|(_, host)| host.process.is_some()) {
            host_of.extend(host.osds.iter().map(|(osd, _)| (*osd, *number)));
        }
        for stripe in self.stripes().await? {
            let osds: BTreeSet<&OsdId> = stripe.osds.iter().filter(|osd| host_of.contains_key(osd)).collect();
            let mut per_host: Vec<usize> =
                (0..self.host_count()).map(|host| osds.iter().filter(|osd| host_of[**osd] == host).count()).collect();
            per_host.sort_unstable();
            let worst = per_host.iter().rev().take(claim.hosts as usize).sum::<usize>().max(claim.disks as usize);
            let is_doubled = BTreeSet::from_iter(&stripe.osds).len() < stripe.osds.len();
            if is_doubled || osds.len() < usize::from(stripe.code.k) + worst {
                return Err(("redundancy", format!("the health is ok and claims {claim:?}, but not for {stripe:?}")));
            }
        }
        self.check_shards().await
    }

    /// The records of all stripes that have shards.
    async fn stripes(&self) -> Result<Vec<Arc<StripeMeta>>, Broken> {
        let all = self.wait_for("the stripe records", || self.leading()?.1.background.service.stripes(None, usize::MAX).ok()).await?;
        Ok(all.into_iter().filter(|stripe| !stripe.is_bare()).collect())
    }

    /// Every shard that a record relies on must be on its OSD.
    async fn check_shards(&self) -> Result<(), Broken> {
        let stripes = self.stripes().await?;
        let osds: Vec<_> =
            self.hosts.borrow().values().flat_map(|host| &host.process).flat_map(|process| process.1.osds.services()).collect();
        let mut held = BTreeSet::new();
        for osd in osds {
            held.extend(osd.list(None, usize::MAX).await.map_err(stuck)?.into_iter().map(|key| (osd.osd(), key)));
        }
        for stripe in stripes {
            for (shard, osd) in (0..).zip(&stripe.osds) {
                if stripe.missing >> shard & 1 == 0 && !held.contains(&(*osd, ShardKey { stripe: stripe.id, shard })) {
                    return Err(("redundancy", format!("{osd} lacks shard {shard} of {stripe:?}")));
                }
            }
        }
        Ok(())
    }
}
