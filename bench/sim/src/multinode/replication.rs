//! Replication under the faults of a networked cluster. The cluster is its own source, so each fault hits both ends of a round.
//!
//! A mount changes `home` while rounds run. Every point must show the files as they were after one of its operations.

use super::faults::Fault;
use super::snapshots::{CALL_TIMEOUT, CALLER, find_in, leading_service};
use super::{Broken, World, ledger, quotas, simulate, stuck, world};
use crate::Failure;
use crate::cluster::name;
use bytes::Bytes;
use holdfast_fs_vfs::{CreateArgs, Error, NodeId, OpenFlags, ROOT, ReadArgs, Vfs, WriteArgs};
use holdfast_meta_server::{Service, Source, Sources};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::meta::Xattrs;
use holdfast_objstore_proto::replication::{PointId, ReplicaConfig, ReplicationChange};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The world's second bucket is empty here.
const COPY: &str = ledger::BUCKET;
const FILES: [&str; 3] = ["a", "b", "c"];
const FILE_BYTES_MAX: u32 = 200_000;
const FAULTS: [Fault; 4] = [Fault::PowerCut, Fault::LeaderPartition, Fault::Wipe, Fault::OneWayCut];
const SECOND_NS: i64 = 1_000_000_000;

/// A missing file counts as empty.
type State = [Vec<u8>; FILES.len()];

/// A slow link to whichever service leads.
#[derive(Clone)]
struct Link {
    leader: Arc<Mutex<Weak<Service>>>,
    rng: Arc<Mutex<Rng>>,
}

impl Sources for Link {
    fn connect<'a>(&'a self, _: &'a ReplicaConfig) -> BoxFuture<'a, Result<Arc<dyn Source>, String>> {
        Box::pin(async { Ok(Arc::new(self.clone()) as Arc<dyn Source>) })
    }

    fn new_point(&self) -> PointId {
        PointId(self.rng.lock().next_u64(), 0)
    }
}

impl Source for Link {
    fn call(&self, request: Vec<u8>) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async move {
            sleep(Duration::from_millis(200)).await;
            let leader = self.leader.lock().upgrade().ok_or("no leader")?;
            let bucket = leader.bucket(&name(world::SHARED)).map_err(|error| error.to_string())?;
            let reply = timeout(CALL_TIMEOUT, leader.serve_replica(World::CLIENT_TOKEN.0, &bucket, &request)).await;
            reply.map_err(|_| "no answer")?.map(Bytes::from).map_err(|error| error.to_string())
        })
    }
}

impl Link {
    async fn follow_leader(&self, world: &World) -> Result<usize, Broken> {
        loop {
            let service = leading_service(world).await?;
            *self.leader.lock() = Arc::downgrade(&service);
            service.replicate_from(Arc::new(self.clone()));
            sleep(Duration::from_millis(500)).await;
        }
    }
}

/// Returns the number of points that it has checked.
pub fn run(seed: u64) -> Result<usize, Failure> {
    simulate(seed, None, false, async |world| {
        world.build(3, 2, Code::new(2, 1)).await?;
        let link = Link { leader: Arc::default(), rng: Arc::new(Mutex::new(Rng::new(!seed))) };
        tokio::select! {
            biased;
            lost = link.follow_leader(world) => lost,
            points = exercise(world, seed) => points,
        }
    })
}

async fn exercise(world: &World, seed: u64) -> Result<usize, Broken> {
    let (mut rng, mut history, copy) = (Rng::new(seed), vec![State::default()], name(COPY));
    let mount = world.mount("writer", world::SHARED).await?;
    let config = ReplicaConfig { every_ns: SECOND_NS, keep_ns: 3600 * SECOND_NS, ..Default::default() };
    leading_service(world).await?.attach_replica(&copy, config, Xattrs::default()).await.map_err(stuck)?;
    for fault in [FAULTS[seed as usize % FAULTS.len()], Fault::PowerCut] {
        let mut faults = Rng::new(rng.next_u64());
        let strike = async {
            sleep(Duration::from_millis(1500 + faults.below(2000))).await;
            fault.strike(world, &mut faults).await
        };
        let (written, struck) = futures::join!(write(&mount.vfs, &mut history, &mut rng), strike);
        written.map_err(stuck).and(struck)?;
        world.await_redundancy().await?;
    }
    write(&mount.vfs, &mut history, &mut rng).await.map_err(stuck)?;
    mount.vfs.shutdown().await.map_err(stuck)?;
    Fault::Blackout.strike(world, &mut rng).await?;
    world.await_redundancy().await?;

    let service = leading_service(world).await?;
    service.change_replica(&copy, |_| ReplicationChange::RequestRound { is_resync: false }).await.map_err(stuck)?;
    world.wait_for("the last round", || service.replica_status(&copy).ok().filter(|status| !status.replica.has_request())).await?;
    service.promote(&copy, None, None).await.map_err(stuck)?;
    let (reader, points) = (world.mount("reader", COPY).await?, service.snapshots(&copy).map_err(stuck)?);
    if Some(&read(&reader.vfs, ROOT).await.map_err(stuck)?) != history.last() {
        return Err(("replication", "the promoted copy lacks the last state".into()));
    }
    for point in points.iter().map(|point| String::from_utf8_lossy(&point.name)) {
        let root =
            super::snapshots::find(&reader.vfs, &[".snapshots", &point]).await.map_err(stuck)?.ok_or_else(|| stuck("a point is gone"))?;
        let state = read(&reader.vfs, root).await.map_err(stuck)?;
        let at = history.iter().rposition(|known| *known == state);
        history.truncate(1 + at.ok_or_else(|| ("replication", format!("{point} shows no state that precedes the next point")))?);
    }
    reader.vfs.shutdown().await.map_err(stuck)?;
    quotas::check_metadata(world).await.map(|()| points.len())
}

async fn write(vfs: &Vfs, history: &mut Vec<State>, rng: &mut Rng) -> Result<(), Error> {
    for _ in 0..25 {
        let (file, mut state) = (rng.below(FILES.len() as u64) as usize, history[history.len() - 1].clone());
        let (offset, len) = (rng.below(u64::from(FILE_BYTES_MAX) / 2) as usize, 1 + rng.below(u64::from(FILE_BYTES_MAX) / 2) as usize);
        let open = OpenFlags { flags: libc::O_RDWR | libc::O_CREAT, kill_suidgid: false };
        let created = vfs.create(CALLER, CreateArgs { parent: ROOT, name: name(FILES[file]), mode: 0o644, open }).await?;
        let (node, handle, data) = (created.entry.attr.node, created.open.handle, Bytes::from(vec![history.len() as u8; len]));
        let size = state[file].len().max(offset + len);
        state[file].resize(size, 0);
        state[file][offset..offset + len].copy_from_slice(&data);
        let (offset, sync) = (offset as u64, rng.coin());
        vfs.write(WriteArgs { node, handle, offset, data, append: false, direct: false, sync, kill_suidgid: false, from_cache: false })
            .await?;
        vfs.release(handle);
        history.push(state);
        sleep(Duration::from_millis(rng.below(400))).await;
    }
    Ok(())
}

async fn read(vfs: &Vfs, dir: NodeId) -> Result<State, Error> {
    let mut state = State::default();
    for (file, bytes) in FILES.into_iter().zip(&mut state) {
        let Some(node) = find_in(vfs, dir, file).await? else { continue };
        let handle = vfs.open(node, OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false }).await?.handle;
        *bytes = vfs.read(ReadArgs { node, handle, offset: 0, len: FILE_BYTES_MAX }).await?.concat();
        vfs.release(handle);
    }
    Ok(state)
}
