//! Three mounts fill one quota through a fault of the leader. They must stop within the bound, and lose nothing that they acknowledged.

use super::faults::Fault;
use super::{Broken, World, simulate, stuck, world};
use crate::Failure;
use crate::cluster::name;
use holdfast_fs_vfs::{Caller, CreateArgs, Error, OpenFlags, ROOT, Vfs, WriteArgs};
use holdfast_meta_server::Service;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::Code;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const CALLER: Caller = Caller { uid: 0, gid: 0, pid: 1 };
const FAULTS: [Fault; 3] = [Fault::PowerCut, Fault::LeaderPartition, Fault::OneWayCut];
pub const LIMIT_BYTES: u64 = 24 << 20;
/// Each write leaves a hole, which counts like data and costs the simulation nothing.
const STRIDE: u64 = 256 << 10;

/// Returns the bytes that the mounts acknowledged, which are also the counted usage.
pub fn run(seed: u64) -> Result<u64, Failure> {
    simulate(seed, None, false, async |world| {
        let (mut rng, bucket) = (Rng::new(seed), name(world::SHARED));
        world.build(3, 2, Code::new(2, 1)).await?;
        let mut mounts = Vec::new();
        for client in ["first", "second", "third"] {
            mounts.push(world.mount(client, world::SHARED).await?);
        }
        if !service(world).await?.set_quota(&bucket, name(""), Some(LIMIT_BYTES), None).await.map_err(stuck)? {
            return Err(stuck("a new bucket is not counted"));
        }
        let seeds = [rng.next_u64(), rng.next_u64(), rng.next_u64()];
        let fills = futures::future::try_join_all(mounts.iter().zip(seeds).map(|(mount, seed)| fill(&mount.vfs, seed)));
        let strike = async {
            sleep(Duration::from_millis(500 + rng.below(2000))).await;
            FAULTS[seed as usize % FAULTS.len()].strike(world, &mut rng).await
        };
        let (filled, struck) = futures::join!(fills, strike);
        struck?;
        let acknowledged: u64 = filled.map_err(|e| ("availability", format!("a write failed: {e}")))?.into_iter().sum();
        for mount in &mounts {
            mount.vfs.shutdown().await.map_err(stuck)?;
        }
        check_metadata(world).await?;
        let counted = service(world).await?.usage(mounts[0].vfs.bucket().id).map(|usage| usage.used.bytes);
        match counted == Some(acknowledged) {
            true => Ok(acknowledged),
            false => Err(("usage", format!("{acknowledged} bytes were acknowledged and {counted:?} are counted"))),
        }
    })
}

async fn service(world: &World) -> Result<Arc<Service>, Broken> {
    world.wait_for("a leader", || Some(world.leading()?.1.background.service.clone()).filter(|service| service.holds().is_ok())).await
}

/// Runs `admin meta check` on the leader's state, which includes a recount of the usage.
pub(super) async fn check_metadata(world: &World) -> Result<(), Broken> {
    crate::checkers::metadata(&*service(world).await?)
}

/// Writes until the quota refuses. Returns the file's size.
async fn fill(vfs: &Vfs, seed: u64) -> Result<u64, Error> {
    let open = OpenFlags { flags: libc::O_RDWR | libc::O_CREAT, kill_suidgid: false };
    let created = vfs.create(CALLER, CreateArgs { parent: ROOT, name: name(&format!("{seed:x}")), mode: 0o644, open }).await?;
    let (node, handle, mut rng, mut size) = (created.entry.attr.node, created.open.handle, Rng::new(seed), 0);
    loop {
        let (offset, data, direct) = (size + STRIDE - 1, name("x"), rng.below(4) == 0);
        match vfs
            .write(WriteArgs { node, handle, offset, data, append: false, direct, sync: false, kill_suidgid: false, from_cache: false })
            .await
        {
            Ok(_) => size += STRIDE,
            Err(Error::QuotaExceeded) => return vfs.fsync(handle, false).await.map(|()| size),
            Err(error) => return Err(error),
        }
        sleep(Duration::from_millis(rng.below(300))).await;
    }
}
