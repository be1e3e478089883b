//! Two mounts of one bucket in one process.

use crate::rig::*;
use holdfast_fs_vfs::{Config, Error, MountGroup, ROOT};
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_proto::InodeId;
use std::sync::Arc;
use tokio::sync::Semaphore;

const BUDGET: u64 = 64 << 20;

fn in_one_group() -> Config {
    Config { group: Some(MountGroup::new(Budget::new(BUDGET))), ..Config::default() }
}

#[tokio::test]
async fn only_the_mount_that_lost_a_write_counts_it() {
    let (rig, config) = (Rig::new().await, in_one_group());
    let (a, b) = (rig.mount_with(BUDGET, config.clone()).await, rig.mount_with(BUDGET, config).await);
    let f = a.file("f").await;
    a.put(f, 0, "lost").await;
    rig.local.evict(rig.local.holder(InodeId(f.0.0)).unwrap());
    assert_eq!(soon(a.fsync(f.1, false)).await, Err(Error::Io));
    assert_eq!((a.dropped_writes(), b.dropped_writes(), b.metrics().vfs_write_errors.get()), (1, 0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_until_an_older_descriptor_of_the_other_mount_has_lost_its_pages() {
    let (rig, config) = (Rig::new().await, in_one_group());
    let slow = Slow::new(rig.local.clone());
    let a = rig.mount_on(Arc::new(slow.clone()), BUDGET, config.clone()).await;
    let old = a.file("f").await;
    a.put(old, 0, "old").await;
    let b = rig.mount_with(BUDGET, config).await;
    let node = b.find(ROOT, "f").await.unwrap().attr.node;
    let new = (node, b.open_as(node, libc::O_RDWR).await);

    // The first mount reads without a delegation, and its kernel is slow to drop the page.
    let dropping = Arc::new(Semaphore::new(0));
    let held = dropping.clone();
    *a.kernel.hook.lock() = Some(Box::new(move |_, _| {
        let held = held.clone();
        Some(Box::pin(async move { drop(held.acquire().await) }))
    }));
    slow.deny(true);
    assert_eq!(a.get(old, 0, 9).await, b"old");
    let mut write = std::pin::pin!(b.write(b.args(new, 0, "new")));
    assert!(tokio::time::timeout(DEADLINE, &mut write).await.is_err());
    dropping.close();
    assert_eq!(soon(write).await, Ok(3));
    assert_eq!(a.get(old, 0, 9).await, b"new");
}
