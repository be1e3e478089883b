//! Two mounts of one bucket in one process.

use crate::rig::*;
use holdfast_fs_vfs::{Config, Error, HandleId, MountGroup, NodeId, OpenFlags, ROOT, ReadArgs, SetAttrArgs};
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_proto::InodeId;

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
    rig.service.evict_now(rig.service.holder(InodeId(f.0.0)).unwrap()).await;
    assert_eq!(soon(a.fsync(f.1, false)).await, Err(Error::Io));
    assert_eq!((a.dropped_writes(), b.dropped_writes(), b.metrics().vfs_write_errors.get()), (1, 0, 1));
}

/// A file that `a` has open for reading and `b` for writing.
async fn open_on_both(rig: &Rig) -> (Mount, (NodeId, HandleId), Mount, (NodeId, HandleId)) {
    let config = in_one_group();
    let (a, b) = (rig.mount_with(BUDGET, config.clone()).await, rig.mount_with(BUDGET, config).await);
    let written = b.file("f").await;
    b.put(written, 0, "old").await;
    let node = a.find(ROOT, "f").await.unwrap().attr.node;
    let read = (node, a.open_as(node, libc::O_RDONLY).await);
    (a, read, b, written)
}

fn refreshes(m: &Mount) -> usize {
    m.kernel.notes.lock().iter().filter(|note| matches!(note, Note::Refreshed(_))).count()
}

#[tokio::test]
async fn a_page_of_a_contended_file_is_invalidated_before_the_next_write_returns() {
    let rig = Rig::new().await;
    let (a, read, b, written) = open_on_both(&rig).await;
    // The clock stands still, so the file is contended from the second round on.
    for round in 0..6u8 {
        soon(a.read_for(ReadArgs { node: read.0, handle: read.1, offset: 0, len: 4096 }, holdfast_fs_vfs::ReadKind::Fill)).await.unwrap();
        tokio::task::yield_now().await;
        a.kernel.notes.lock().clear();
        b.put(written, 0, vec![round]).await;
        assert!(a.kernel.notes.lock().contains(&Note::Inode(read.0, 0, 0)), "round {round}");
    }
}

#[tokio::test]
async fn only_another_mounts_change_costs_a_refresh() {
    let rig = Rig::new().await;
    let (a, read, b, written) = open_on_both(&rig).await;
    a.getattr_for(WHO, read.0, Some(read.1)).await.unwrap();
    let before = refreshes(&a);
    b.put(written, 3, "new").await;
    for _ in 0..3 {
        assert_eq!(a.getattr_for(WHO, read.0, Some(read.1)).await.unwrap().attr.size, 6);
    }
    assert_eq!(refreshes(&a), before + 1);

    let own = b.file("own").await;
    for at in 0..3 {
        b.put(own, at, "x").await;
        b.setattr(WHO, own.0, SetAttrArgs { mode: Some(0o600 + at as u32), ..Default::default() }).await.unwrap();
        b.getattr_for(WHO, own.0, Some(own.1)).await.unwrap();
    }
    assert!(!b.kernel.notes.lock().contains(&Note::Refreshed(own.0)));
}

#[tokio::test]
async fn the_size_of_a_closed_file_is_refreshed_when_it_is_opened() {
    let rig = Rig::new().await;
    let (a, read, b, written) = open_on_both(&rig).await;
    a.release(read.1);
    b.put(written, 3, "new").await;
    assert_eq!(a.getattr_for(WHO, read.0, None).await.unwrap().attr.size, 6);
    assert_eq!(refreshes(&a), 0);
    a.open_for(WHO, read.0, OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false }).await.unwrap();
    assert_eq!(refreshes(&a), 1);
}

#[tokio::test]
async fn a_permission_check_fails_while_the_kernel_keeps_an_old_mode() {
    let rig = Rig::new().await;
    let (a, read, b, written) = open_on_both(&rig).await;
    b.setattr(WHO, written.0, SetAttrArgs { mode: Some(0o600), ..Default::default() }).await.unwrap();
    *a.kernel.discards_attributes.lock() = true;
    for _ in 0..2 {
        assert_eq!(a.getattr_for(WHO, read.0, None).await.err(), Some(Error::Stale));
    }
    *a.kernel.discards_attributes.lock() = false;
    assert_eq!(a.getattr_for(WHO, read.0, None).await.unwrap().attr.mode, 0o600);
}
