//! Large and shared stripes through repacking and a change to a smaller K, with a fault in each step.
//!
//! A snapshot, a clone and a backup hold refer to the data meanwhile.

use super::faults::Fault;
use super::snapshots::{CALLER, find, leading_service};
use super::world::SHARED;
use super::{Broken, World, quotas, simulate, stuck};
use crate::Failure;
use crate::cluster::name;
use holdfast_fs_vfs::{CreateArgs, Error, OpenFlags, ROOT, ReadArgs, Vfs, WriteArgs};
use holdfast_meta_server::ListedKeys;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::meta::{CodeChange, Command, HoldChange};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use std::time::Duration;
use tokio::time::sleep;

const FAULTS: [Fault; 5] = [Fault::PowerCut, Fault::LeaderPartition, Fault::Wipe, Fault::OneWayCut, Fault::Blackout];
const PIECE_BYTES: usize = 1 << 20;
const COPIES: Code = Code::new(1, 1);
const CLONE: &str = "clone";
/// One stream, five files that are synced one by one, and small files that are not.
const SIZES: [usize; 10] = [8_500_000, 1_000_000, 1_000_000, 1_000_000, 1_000_000, 1_000_000, 70_000, 300_000, 20_000, 90_001];

/// The number of large stripes after writing, after repacking, and in the new code.
pub fn run(seed: u64) -> Result<[usize; 3], Failure> {
    simulate(seed, None, false, async |world| {
        let mut rng = Rng::new(seed);
        world.has_large_stripes.set(true);
        world.build(3, 2, Code::new(4, 2)).await?;
        let mount = world.mount("writer", SHARED).await?;
        let (written, struck) = futures::join!(write_files(&mount.vfs), strike(world, FAULTS[seed as usize % 4], &mut rng));
        written.map_err(|e| ("availability", format!("a write failed: {e}"))).and(struck)?;
        mount.vfs.shutdown().await.map_err(stuck)?;
        world.await_redundancy().await?;

        let service = leading_service(world).await?;
        service.create_snapshot(&name(SHARED), name("s")).await.map_err(stuck)?;
        let clone = service.clone_bucket(&name(SHARED), None, name(CLONE), ListedKeys::Guard).await.map_err(stuck)?;
        world.wait_for("the clone", || service.bucket_jobs().ok().filter(Vec::is_empty)).await?;
        world.back_up().await?;
        let written = verify(world).await?;

        service.repack_now().map_err(stuck)?;
        strike(world, FAULTS[(seed + 4) as usize % 5], &mut rng).await?;
        repack(world).await?;
        let repacked = verify(world).await?;

        let service = leading_service(world).await?;
        for hold in service.holds().map_err(stuck)? {
            service.change_hold(HoldChange::Release { id: hold.id }).await.map_err(stuck)?;
        }
        for bucket in [mount.vfs.bucket().id, clone] {
            service.propose(Command::ChangeCodes(CodeChange::Bucket(bucket, COPIES))).await.map_err(stuck)?;
        }
        service.repack_now().map_err(stuck)?;
        strike(world, FAULTS[rng.below(5) as usize], &mut rng).await?;
        repack(world).await?;
        world.wait_for("the new code", || world.leading()?.1.background.service.pending_reencodings().ok().filter(Vec::is_empty)).await?;
        world.await_redundancy().await?;
        world.power_off(rng.below(3) as usize);
        Ok([written, repacked, verify(world).await?])
    })
}

async fn strike(world: &World, fault: Fault, rng: &mut Rng) -> Result<(), Broken> {
    sleep(Duration::from_millis(rng.below(60))).await;
    fault.strike(world, rng).await
}

async fn repack(world: &World) -> Result<(), Broken> {
    world.await_redundancy().await?;
    let service = leading_service(world).await?;
    service.repack_now().map_err(stuck)?;
    world.wait_for("repacking", || service.repack_status().ok().filter(|status| !status.is_running)).await.map(drop)
}

fn contents(file: usize) -> Vec<u8> {
    let mut data = vec![0; SIZES[file]];
    Rng::new(file as u64).fill(&mut data);
    data
}

async fn write_files(vfs: &Vfs) -> Result<(), Error> {
    for (file, size) in SIZES.into_iter().enumerate() {
        let open = OpenFlags { flags: libc::O_WRONLY | libc::O_CREAT, kill_suidgid: false };
        let created = vfs.create(CALLER, CreateArgs { parent: ROOT, name: name(&file.to_string()), mode: 0o644, open }).await?;
        let (node, handle) = (created.entry.attr.node, created.open.handle);
        for (offset, piece) in (0..).step_by(PIECE_BYTES).zip(contents(file).chunks(PIECE_BYTES)) {
            let data = piece.to_vec().into();
            vfs.write(WriteArgs {
                node,
                handle,
                offset,
                data,
                append: false,
                direct: false,
                sync: false,
                kill_suidgid: false,
                from_cache: false,
            })
            .await?;
        }
        if size > PIECE_BYTES / 2 {
            vfs.fsync(handle, false).await?;
        }
        vfs.flush(handle).await?;
        vfs.release(handle);
    }
    vfs.sync_all().await
}

/// Returns the number of large stripes.
async fn verify(world: &World) -> Result<usize, Broken> {
    for (bucket, directory) in [(SHARED, &[][..]), (SHARED, &[".snapshots", "s"]), (CLONE, &[])] {
        let mount = world.mount("verifier", bucket).await?;
        for file in 0..SIZES.len() {
            let found = read(&mount.vfs, &[directory, &[&file.to_string()]].concat()).await;
            if found != Ok(contents(file)) {
                return Err(("durability", format!("file {file} in {bucket} {directory:?} reads as {:?}", found.map(|data| data.len()))));
            }
        }
        mount.vfs.shutdown().await.map_err(stuck)?;
    }
    quotas::check_metadata(world).await?;
    Ok(world.stripes().await?.iter().filter(|stripe| stripe.len > STRIPE_BYTES_MAX).count())
}

async fn read(vfs: &Vfs, path: &[&str]) -> Result<Vec<u8>, Error> {
    let (node, mut data) = (find(vfs, path).await?.ok_or(Error::NotFound)?, Vec::new());
    let handle = vfs.open(node, OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false }).await?.handle;
    loop {
        let piece = vfs.read(ReadArgs { node, handle, offset: data.len() as u64, len: PIECE_BYTES as u32 }).await?.concat();
        if piece.is_empty() {
            vfs.release(handle);
            return Ok(data);
        }
        data.extend(piece);
    }
}
