//! A checkpoint on a device that another program has filled, when no reserve is left.

use super::restart::{make, open};
use super::rig::*;
use crate::Service;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::sim::SimDisk;
use holdfast_objstore_proto::InodeId;
use std::path::Path;
use std::sync::Arc;
use tokio::task::JoinHandle;

struct Waiting {
    disk: SimDisk,
    service: Arc<Service>,
    root: InodeId,
    /// It is in the log, and not yet in the database.
    file: InodeId,
    checkpoint: JoinHandle<bool>,
}

async fn checkpoint_on_a_full_device() -> Waiting {
    let disk = SimDisk::new(1);
    make(&disk).await.unwrap();
    let service = open(&disk).await.unwrap();
    let client = Client::mount(&service, "a").await;
    let root = home(&client).await;
    let file = heavy_file(&client, root, 0).await;

    let space = disk.space(Path::new("meta")).unwrap();
    disk.set_capacity(Some(space.total - space.free));
    let waits = failpoint::count("meta.checkpoint_awaits_space");
    let checkpointing = service.clone();
    let checkpoint = tokio::spawn(async move { checkpointing.checkpoint().await.is_ok() });
    eventually("the checkpoint waits", || checkpoint.is_finished() || failpoint::count("meta.checkpoint_awaits_space") > waits).await;
    assert!(!checkpoint.is_finished());
    Waiting { disk, service, root, file, checkpoint }
}

async fn find(service: &Service, root: InodeId) -> InodeId {
    let client = Client::gateway(service).await;
    client.meta.lookup(root, n("heavy 0")).await.unwrap().entry.unwrap().ino
}

#[tokio::test]
async fn a_checkpoint_without_a_reserve_waits_for_space() {
    let _reached = failpoint::must_reach(&["meta.checkpoint_awaits_space"]);
    let Waiting { disk, service, root, file, checkpoint } = checkpoint_on_a_full_device().await;
    assert_eq!(find(&service, root).await, file);

    disk.set_capacity(None);
    assert!(checkpoint.await.unwrap());
    let client = Client::mount(&service, "b").await;
    client.file(root, "new").await;
    service.shutdown().await.unwrap();

    assert_eq!(find(&open(&disk.crash(1)).await.unwrap(), root).await, file);
}

#[tokio::test]
async fn a_shutdown_ends_the_wait_for_space_and_loses_nothing() {
    let Waiting { disk, service, root, file, checkpoint } = checkpoint_on_a_full_device().await;

    let error = service.shutdown().await.unwrap_err();
    assert!(error.to_string().contains("No space left"), "{error}");
    assert!(!checkpoint.await.unwrap());

    let restarted = disk.crash(1);
    restarted.set_capacity(None);
    assert_eq!(find(&open(&restarted).await.unwrap(), root).await, file);
}
