//! The model's hosts, with a leader on the first. The metadata service has one voter, and every stripe belongs to a file in it.

use super::disk::{Counts, ModelDisk};
use super::links::{Linked, Links};
use super::placement::Placement;
use super::{Model, aged, until};
use crate::clock::SimClock;
use crate::upkeep::Forgetful;
use anyhow::bail;
use bytes::Bytes;
use futures::future::try_join_all;
use holdfast_fs_node::{HOME, ServiceRanges, ServiceRecords, ensure_home};
use holdfast_meta_client::{MetaService, NoEvents};
use holdfast_meta_log::{Blocking, raft};
use holdfast_meta_server::{Deps, Service};
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::sim::{Options, Rng, SimDisk};
use holdfast_objstore_client::Config as ObjectsConfig;
use holdfast_objstore_client::remote::{OsdLocation, RemoteCluster, Role, ShardServer};
use holdfast_objstore_osd::Osd;
use holdfast_objstore_proto::cluster::{HostId, NodeId, Term};
use holdfast_objstore_proto::meta::{CHUNK_BYTES, Command, Extent, Kind, Owner, Publish, Reply};
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_proto::stripe::FULL_SHARD_BYTES;
use holdfast_objstore_proto::{DeviceId, OsdId};
use holdfast_objstore_repair::{Config, Repair, reconcile};
use holdfast_objstore_rpc::sim::SimNetwork;
use holdfast_objstore_rpc::{self as rpc, Network, Peer, Target};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The buffers of one node.
const BUDGET_BYTES: u64 = 4 << 30;
const STRIPES_PER_PUBLISH: u64 = 64;

pub struct Cluster {
    pub placement: Arc<Placement>,
    pub disks: Vec<Arc<ModelDisk>>,
    pub links: Arc<Links>,
    pub repair: Arc<Repair>,
    service: Arc<Service>,
    osds: Vec<Osd>,
    /// Each node's view of the OSDs, and the leader's.
    views: Vec<Arc<RemoteCluster>>,
}

impl Cluster {
    /// Returns an idle cluster whose disks have counted nothing yet.
    pub async fn start(model: Model) -> anyhow::Result<Cluster> {
        let clock = Arc::new(SimClock::start());
        let service = metadata(clock.clone()).await?;
        let placement = publish(&service, model).await?;

        let ids = (0..model.hosts * model.disks_per_host).map(|osd| OsdId(osd as u16));
        let disks = ids.map(|osd| aged::disk(&placement, osd, aged::Tail::Short)).collect::<anyhow::Result<Vec<_>>>()?;
        let osds = try_join_all(disks.iter().map(aged::open)).await?;

        let (network, links, mut views) = (SimNetwork::new(1), Links::new(model.hosts), Vec::new());
        let view =
            |endpoint: Arc<dyn Network>, role| RemoteCluster::new(endpoint, role, Budget::new(BUDGET_BYTES), ObjectsConfig::networked());
        for (host, own) in osds.chunks(model.disks_per_host).enumerate() {
            let own: Vec<_> = own.iter().map(|osd| Arc::new(osd.clone()) as Arc<dyn ShardService>).collect();
            let endpoint = network.endpoint(&address(host), Peer::Node(NodeId(host as u64 + 1)));
            let (handler, sources) = (ShardServer::new(move || own.clone()), view(endpoint.clone(), Role::Client));
            handler.rebuild_from(&sources.objects());
            endpoint.serve(rpc::Service::Shard, Arc::new(Linked { links: links.clone(), host, handler }));
            views.push(sources);
        }

        let leader = view(network.endpoint("leader", Peer::Node(NodeId(1))), Role::Leader(Term { number: 1, leader: 1 }));
        views.push(leader.clone());
        let records = Arc::new(ServiceRecords(service.clone(), Arc::default(), None));
        let repair = Repair::new(leader.objects(), records, clock, Arc::new(Forgetful), Config::networked());
        leader.attach_repair(&repair.sink());

        let cluster = Cluster { placement, disks, links, repair, service, osds, views };
        cluster.announce(None).await;
        for osd in leader.services() {
            reconcile::fence(&*osd, &ServiceRanges(cluster.service.clone())).await.map_err(anyhow::Error::msg)?;
        }

        cluster.repair.start();
        until(|| cluster.repair.progress().settled()).await?;
        Counts::of(&cluster.disks);
        Ok(cluster)
    }

    /// Reads lightly for a minute, so that each OSD knows its speed. Learning it is a small part of a rebuild, but most of a sample.
    pub async fn measure_disks(&self) -> anyhow::Result<()> {
        for _ in 0..60 {
            let used = self.osds.iter().filter(|osd| osd.shards() > 0);
            try_join_all(used.map(|osd| osd.get(self.placement.nth_key(osd.osd(), 0), 0, 4096))).await?;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Counts::of(&self.disks);
        Ok(())
    }

    pub async fn reads_per_second(&self, readers: u64, time: Duration) -> anyhow::Result<f64> {
        let (osds, begun) = (&self.views[0].services(), tokio::time::Instant::now());
        let read = |seed| async move {
            let (mut rng, mut reads) = (Rng::new(seed), 0.0);
            while begun.elapsed() < time {
                let osd = &osds[rng.below(osds.len() as u64) as usize];
                osd.get(self.placement.nth_key(osd.osd(), rng.below(self.placement.shards_on(osd.osd()))), 0, FULL_SHARD_BYTES).await?;
                reads += 1.0;
            }
            anyhow::Ok(reads)
        };
        Ok(try_join_all((0..readers).map(read)).await?.into_iter().sum::<f64>() / begun.elapsed().as_secs_f64())
    }

    /// Stops an OSD, and marks it out once the probes have noticed.
    pub async fn fail(&self, osd: OsdId) {
        self.osds[usize::from(osd.0)].stop("the model has failed it").await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        self.announce(Some(osd)).await;
        self.repair.look_at_all();
    }

    /// Whether a record still places one of its shards on this OSD.
    pub fn names(&self, osd: OsdId) -> bool {
        let record = |n| self.service.stripe(self.placement.nth_key(osd, n).stripe).ok().flatten();
        (0..self.placement.shards_on(osd)).any(|n| record(n).is_none_or(|stripe| stripe.osds.contains(&osd) || stripe.missing != 0))
    }

    async fn announce(&self, out: Option<OsdId>) {
        let locate = |number: usize| {
            let (osd, host) = (OsdId(number as u16), number / self.placement.model.disks_per_host);
            let target = Target { address: address(host), node: None };
            OsdLocation { osd, host: HostId(host as u32), device: DeviceId(number as u64), target, leaving: out == Some(osd) }
        };
        for view in &self.views {
            view.set_layout((0..self.osds.len()).map(locate).collect());
            view.ready().await;
        }
    }
}

fn address(host: usize) -> String {
    format!("host{host}")
}

async fn metadata(clock: Arc<SimClock>) -> anyhow::Result<Arc<Service>> {
    let (disk, dir, cluster) =
        (Arc::new(SimDisk::with(1, Options { overlap: false, ..Options::default() })), PathBuf::from("/meta"), [1; 16]);
    let log = |create| {
        let mut config = raft::Config::new(1, create);
        config.log.blocking = Blocking::Here;
        config
    };
    holdfast_meta_server::format(disk.clone(), &dir, cluster, clock.clone(), log(true)).await?;
    Ok(Service::open(Deps { disk, dir, cluster: Some(cluster), clock, config: Default::default(), log: log(false) }).await?)
}

async fn publish(service: &Service, model: Model) -> anyhow::Result<Arc<Placement>> {
    let owner = Owner { uid: 0, gid: 0 };
    ensure_home(service, model.code, owner).await?;
    let meta = service.connect("model", false, Arc::new(NoEvents)).await?;

    let Reply::Stripes(ids) = meta.submit(Command::GrantStripes { count: model.stripes.try_into()? }).await? else {
        bail!("no stripe ids")
    };
    let Reply::Inodes(inodes) = meta.submit(Command::GrantInodes { count: 1 }).await? else { bail!("no inode id") };
    let (dir, ino, name) = (meta.bucket(Bytes::from_static(HOME)).await?.root, inodes.first, Bytes::from_static(b"data"));
    meta.submit(Command::Create { dir, name, ino, kind: Kind::File, mode: 0o644, owner, rdev: 0, target: Bytes::new() }).await?;

    let (placement, mut size) = (Placement::new(model, ids.first), 0);
    for (number, first) in (1..).zip((0..model.stripes).step_by(STRIPES_PER_PUBLISH as usize)) {
        let numbers = first..(first + STRIPES_PER_PUBLISH).min(model.stripes);
        let (stripes, mut extents) = (Vec::from_iter(numbers.map(|n| Arc::new(placement.record(placement.id(n))))), Vec::new());
        for stripe in &stripes {
            for stripe_offset in (0..stripe.len).step_by(CHUNK_BYTES as usize) {
                extents.push(Extent { offset: size, len: CHUNK_BYTES as u32, stripe: stripe.id, stripe_offset });
                size += CHUNK_BYTES;
            }
        }
        let publish = Publish { ino, number, extents, stripes, inline: Vec::new(), size, mtime: 1, ctime: 1, clear_suid: false };
        meta.submit(Command::Publish(publish)).await?;
    }

    meta.close_session().await;
    Ok(Arc::new(placement))
}
