//! `--etcd`: the checks at startup, recovery into an empty directory, and etcd's part of `status`.

use super::files::{self, NodeFile};
use super::sealing::{self, SealingKeys};
use super::{backends, store};
use crate::settings::{EtcdOptions, NetworkOptions, Options};
use anyhow::{Context, anyhow, bail, ensure};
use holdfast_meta_etcd::{Config, Contents, Error, Etcd, Identity};
use holdfast_meta_server::{External, Service, Status, superblock};
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_host::credentials::Credentials;
use holdfast_objstore_host::layout::{Backends, Layout, Membership};
use holdfast_objstore_proto::cluster::NodeId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A prefix that this process may use.
pub(crate) struct Plan {
    etcd: Arc<Etcd>,
    options: EtcdOptions,
    outage_deadline: std::time::Duration,
    identity: Identity,
    /// The prefix does not hold `identity` yet.
    unclaimed: bool,
    /// Set when an empty directory takes the place of a lost one.
    pub recovered: Option<Secrets>,
}

/// The contents of a data directory that the log and the store cannot rebuild.
#[derive(Serialize, Deserialize)]
pub(crate) struct Secrets {
    pub keys: Credentials,
    pub node: Option<StoredNode>,
    pub sealing: Option<SealingKeys>,
}

impl Secrets {
    fn node_id(&self) -> NodeId {
        self.node.as_ref().map_or(NodeId::FOUNDER, |node| node.membership.node)
    }

    fn generation(&self) -> Option<u32> {
        self.node.as_ref().map(|node| &node.file.sealing).or(self.sealing.as_ref()).map(|keys| keys.generation)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StoredNode {
    pub address: String,
    pub membership: Membership,
    pub file: NodeFile,
}

/// Replaces the root key that a recovery would use. Blocks.
pub(crate) type RootKeyWriter = Arc<dyn Fn(&Credentials) -> anyhow::Result<()> + Send + Sync>;

impl Plan {
    /// Compares the prefix with the directories, and gives empty directories the id of an existing cluster. Writes nothing. Blocks.
    pub fn examine(
        etcd: Arc<Etcd>,
        args: &Options,
        layout: &mut Layout,
        store: Option<&store::Plan>,
        disk: &dyn Disk,
    ) -> anyhow::Result<Plan> {
        let identity = Identity { cluster: layout.cluster, store: layout.backends.store.clone(), seed: None };
        let outage_deadline = args.etcd.timeout.unwrap_or(args.limits.for_requests());
        let mut plan = Plan { etcd, options: args.etcd.clone(), outage_deadline, identity, unclaimed: false, recovered: None };

        let name = plan.name();
        let joins = layout.fresh && args.network.as_ref().is_some_and(|network| !network.join.is_empty());

        match plan.etcd.contents().map_err(|e| plan.refusal(e))? {
            Contents::Foreign(key) => {
                bail!("{name} holds keys that are not Holdfast's ({key}); choose an empty prefix; nothing was changed")
            }
            Contents::Empty | Contents::Unused(_) if joins => bail!("{name} holds no cluster to join; check --etcd; nothing was changed"),
            Contents::Cluster(found) if joins => plan.identity = found,
            Contents::Empty if layout.fresh => plan.unclaimed = true,
            Contents::Empty => {
                ensure!(
                    args.accept_stale,
                    "{name} is empty, but should hold this cluster's metadata; check --etcd. If etcd has lost it, --accept-stale continues \
                     from the local metadata, which may lack the latest changes; nothing was changed"
                );
                ensure!(
                    superblock::has_state(disk, &layout.meta_dir()),
                    "there is no local metadata to continue from; restore a backup first"
                );
                (plan.identity.seed, plan.unclaimed) = (Some(layout.node()), true);
            }
            Contents::Unused(found) if layout.fresh && found.seed.is_none() => {
                plan.unclaimed = true;
                // The interrupted start may have claimed the store already.
                if store.is_some_and(|store| store.owner == Some(found.cluster)) {
                    plan.identity.cluster = found.cluster;
                }
            }
            Contents::Cluster(found) | Contents::Unused(found) if layout.fresh => {
                plan.identity = found;
                plan.recovered = Some(plan.recover(args.network.as_ref(), layout, store)?);
                // Metadata of a higher level raises the directory's. Metadata of a lower level is migrated.
                layout.start_at_level(FormatLevel::OLDEST_SERVED);
            }
            Contents::Cluster(found) | Contents::Unused(found) => {
                ensure!(found.cluster == layout.cluster, "{name} belongs to another cluster ({:032x}); nothing was changed", found.cluster);
                plan.identity = found;
                if layout.member.is_none() {
                    plan.refuse_live_leader()?;
                }
            }
        }

        layout.cluster = plan.identity.cluster;
        Ok(plan)
    }

    fn recover(&self, network: Option<&NetworkOptions>, layout: &Layout, store: Option<&store::Plan>) -> anyhow::Result<Secrets> {
        let (name, cluster) = (self.name(), self.identity.cluster);
        backends::compare(&Backends { store: self.identity.store.clone(), ..layout.backends.clone() }, &layout.backends)?;
        let Some(store) = store else {
            bail!(
                "{name} belongs to another cluster ({cluster:032x}), whose OSDs are not in {}; use that cluster's data directories, --join it, \
                 or choose an empty prefix; nothing was changed",
                layout.home().display()
            );
        };
        store.require(cluster)?;
        self.refuse_live_leader()?;
        let stored = self.etcd.secrets().map_err(|e| self.refusal(e))?;
        let stored: anyhow::Result<Vec<Secrets>> = stored.iter().map(|bytes| files::decode(bytes)).collect();
        let secrets = choose(stored.with_context(|| format!("cannot read the keys in {name}"))?, network)?;
        tracing::info!("recovering the cluster {cluster:032x} from {name}");
        Ok(secrets)
    }

    fn refuse_live_leader(&self) -> anyhow::Result<()> {
        let way = match self.etcd.live_leader().map_err(|e| self.refusal(e))?.as_deref() {
            None => return Ok(()),
            Some("") => "stop it first, or restart it with --listen and --join it".into(),
            Some(address) => format!("to add this node, use --join {address} with --listen and --token-file"),
        };
        bail!("the cluster in {} has a live leader; {way}; nothing was changed", self.name())
    }

    /// Writes the cluster id to a new prefix. It precedes the store's claim and the formatting, so that a crash can be resumed. Blocks.
    pub fn claim(&self, layout: &Layout, disk: &dyn Disk) -> anyhow::Result<()> {
        // A joining node has learnt its cluster only now.
        ensure!(layout.cluster == self.identity.cluster, "{} belongs to another cluster than the token; nothing was changed", self.name());
        if !self.unclaimed {
            return Ok(());
        }
        if self.identity.seed.is_some() {
            superblock::write_to_raise(disk, &layout.meta_dir(), layout.cluster.to_be_bytes(), true)?;
        }
        self.etcd.claim(&self.identity).map_err(|e| self.refusal(e))
    }

    /// A cluster on local OSDs cannot be recovered from etcd, so its secrets stay local.
    pub fn stores_secrets(&self) -> bool {
        self.identity.store.is_some()
    }

    /// Leaves out damaged ones. Blocks.
    fn stored_secrets(&self) -> anyhow::Result<Vec<Secrets>> {
        let stored = if self.stores_secrets() { self.etcd.secrets().map_err(|e| self.refusal(e))? } else { Vec::new() };
        Ok(stored.iter().filter_map(|bytes| files::decode(bytes).ok()).collect())
    }

    /// The newest sealing keys that a single process has stored. Blocks.
    pub fn sealing_keys(&self) -> anyhow::Result<Option<SealingKeys>> {
        Ok(sealing::newest(self.stored_secrets()?.into_iter().filter_map(|secrets| secrets.sealing), |keys| keys))
    }

    /// `None` unless a single process can be recovered from etcd. A member finds its root key in the metadata.
    pub fn root_key_writer(&self, layout: &Layout, sealing: Option<SealingKeys>) -> Option<RootKeyWriter> {
        if self.identity.store.is_none() || layout.member.is_some() {
            return None;
        }
        let etcd = self.etcd.clone();
        let identity = self.identity.clone();
        let node = layout.node();
        Some(Arc::new(move |keys: &Credentials| {
            let secrets = files::encode(&Secrets { keys: keys.clone(), node: None, sealing: sealing.clone() })?;
            etcd.store_secrets(&identity, node, &secrets).context("cannot store the root key in etcd")
        }))
    }

    /// Stores the secrets that a recovery needs, and returns the log for the metadata service. Blocks.
    pub fn finish(
        self,
        layout: &Layout,
        keys: &Credentials,
        sealing: Option<SealingKeys>,
        node: Option<StoredNode>,
    ) -> anyhow::Result<External> {
        let address = node.as_ref().map(|node| node.address.clone());
        let own = Secrets { keys: keys.clone(), node, sealing };

        // An earlier copy of this node's directory must not replace the keys of a later rotation.
        let is_outdated =
            self.stored_secrets()?.iter().any(|stored| stored.node_id() == own.node_id() && stored.generation() > own.generation());
        if self.stores_secrets() && layout.has_metadata() && !is_outdated {
            let secrets = files::encode(&own)?;
            self.etcd.store_secrets(&self.identity, layout.node(), &secrets).with_context(|| format!("cannot write to {}", self.name()))?;
        }

        let config = Config {
            cluster: layout.cluster,
            node: layout.node(),
            address,
            quota_bytes: self.options.quota_bytes,
            outage_deadline: self.outage_deadline,
            clock: Arc::new(RealClock),
        };
        Ok(External {
            evicts_mounts: self.options.timeout.is_some(),
            open: Arc::new(move |machine, loader| Box::pin(holdfast_meta_etcd::open(self.etcd.clone(), config.clone(), machine, loader))),
            pool: Arc::default(),
        })
    }

    fn name(&self) -> String {
        format!("etcd at {}", self.etcd.address)
    }

    fn refusal(&self, error: Error) -> anyhow::Error {
        anyhow!("cannot use {}: {error}; nothing was changed", self.name())
    }
}

/// Picks the node to return as: the only one, or the newest with this address, or else with this host name.
fn choose(mut stored: Vec<Secrets>, network: Option<&NetworkOptions>) -> anyhow::Result<Secrets> {
    let Some(network) = network.filter(|_| stored.len() > 1) else {
        return stored.pop().context("the cluster's keys were deleted in etcd");
    };
    let address = network.advertise.clone().unwrap_or_else(|| network.listen.to_string());
    let newest = |matches: &dyn Fn(&StoredNode) -> bool| stored.iter().rposition(|secrets| secrets.node.as_ref().is_some_and(matches));
    let same_host = |node: &StoredNode| network.host.as_ref().is_some_and(|host| host.eq_ignore_ascii_case(&node.file.host));
    if let Some(index) = newest(&|node| node.address == address).or_else(|| newest(&same_host)) {
        return Ok(stored.swap_remove(index));
    }
    let hosts: Vec<&str> = stored.iter().filter_map(|secrets| Some(secrets.node.as_ref()?.file.host.as_str())).collect();
    bail!("name the lost node that this one replaces with --host: {}; nothing was changed", hosts.join(", "))
}

/// Completes with the reason when a log on etcd has stopped for good. The process must then exit, because its cache is stale.
pub(crate) async fn log_stopped(layout: &Layout, metadata: Option<Arc<Service>>) -> String {
    let Some(metadata) = metadata.filter(|_| layout.backends.etcd.is_some()) else { return std::future::pending().await };
    let why = metadata.log_stopped().await;
    metadata.status().failed.unwrap_or(why)
}

/// Runs `shutdown`. During an etcd outage, tells the user what it waits for, and adds the outage to its error.
pub(crate) async fn explain_shutdown(
    layout: &Layout,
    status: impl Fn() -> Status,
    shutdown: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    if layout.backends.etcd.is_none() {
        return shutdown.await;
    }
    let mut shutdown = std::pin::pin!(shutdown);
    let mut warned = false;
    loop {
        let outage = status().external.and_then(|log| log.outage);
        if let Some(outage) = outage.as_ref().filter(|_| !warned) {
            tracing::warn!("{outage}");
            tracing::warn!("shutdown is waiting for etcd; restore it, or press Ctrl-C to exit now and lose writes that were not synced");
            warned = true;
        }
        if let Ok(result) = tokio::time::timeout(std::time::Duration::from_millis(250), &mut shutdown).await {
            let Some(outage) = outage else { return result };
            return result.map_err(|error| anyhow!("shutdown was incomplete: {outage}\n{error:#}"));
        }
    }
}

/// The usual advice without a leader is about Raft voters.
pub(crate) const LEADER_NEEDS: &str = "; etcd and one node with the meta role must be running";
