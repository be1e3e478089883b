//! Writes that are answered before the devices have them.

use crate::rig::*;
use futures::poll;
use holdfast_fs_vfs::{Config, Error, HandleId, NodeId, WriteArgs};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_client::fake::Point;

const MIB: usize = 1 << 20;

fn large(mount: &Mount, file: (NodeId, HandleId), number: usize) -> WriteArgs {
    WriteArgs { direct: true, ..mount.args(file, (number * MIB) as u64, vec![number as u8 + 1; MIB]) }
}

/// A file whose first write has fetched the stripe ids.
async fn prepared(mount: &Mount) -> (NodeId, HandleId) {
    let file = mount.file("f").await;
    mount.put_direct(file, 0, vec![0]).await;
    mount.fsync(file.1, false).await.unwrap();
    file
}

#[tokio::test]
async fn four_large_direct_writes_are_answered_early_and_the_fifth_and_a_sync_wait() {
    let rig = Rig::new().await;
    let mount = rig.mount().await;
    let file = prepared(&mount).await;
    let busy = rig.fake.hold(Point::Write);
    for number in 0..4 {
        soon(mount.write(large(&mount, file, number))).await.unwrap();
    }
    assert_eq!((mount.size(file.0).await, mount.dirty_bytes()), (4 * MIB as u64, 4 * MIB as u64));
    assert_eq!(mount.get(file, 3 * MIB as u64 - 1, 2).await, [3, 4]);
    let (mut fifth, mut sync) = (Box::pin(mount.write(large(&mount, file, 4))), Box::pin(mount.fsync(file.1, false)));
    assert!(poll!(&mut fifth).is_pending() && poll!(&mut sync).is_pending());
    soon(rig.fake.parked(Point::Write, 5)).await;
    assert!(poll!(&mut fifth).is_pending() && poll!(&mut sync).is_pending());
    drop(busy);
    assert_eq!((soon(fifth).await, soon(sync).await), (Ok(MIB as u32), Ok(())));
    assert_eq!((mount.dirty_bytes(), mount.metrics().vfs_copied.get()), (0, 0));
    rig.fake.crash();
    let other = rig.mount().await;
    let node = other.find(holdfast_fs_vfs::ROOT, "f").await.unwrap().attr.node;
    assert!(other.all(node).await == (1..=5).flat_map(|byte| vec![byte; MIB]).collect::<Vec<u8>>());
}

#[tokio::test]
async fn the_failure_of_an_answered_write_reaches_the_sync_once_and_leaves_no_hole() {
    let rig = Rig::new().await;
    let mount = rig.mount().await;
    // After two synced writes, the next one would wait for the devices.
    let file = mount.file("f").await;
    mount.write(large(&mount, file, 0)).await.unwrap();
    mount.fsync(file.1, false).await.unwrap();
    let busy = rig.fake.hold(Point::Write);
    rig.fake.fail_next(Point::Write, holdfast_objstore_client::Error::Fenced { stripe: Default::default() });
    for number in 1..3 {
        soon(mount.write(large(&mount, file, number))).await.unwrap();
    }
    drop(busy);
    assert_eq!((mount.fsync(file.1, false).await, mount.fsync(file.1, false).await), (Err(Error::Io), Ok(())));
    assert_eq!(mount.size(file.0).await, MIB as u64);
}

#[tokio::test]
async fn a_synchronous_write_and_a_mount_without_write_behind_wait_for_the_devices() {
    for (write_behind, sync) in [(true, true), (false, false)] {
        let rig = Rig::new().await;
        let mount = rig.mount_with(256 << 20, Config { write_behind, ..Config::default() }).await;
        let file = prepared(&mount).await;
        let busy = rig.fake.hold(Point::Write);
        let mut write = Box::pin(mount.write(WriteArgs { sync, ..large(&mount, file, 0) }));
        tokio::select! {
            _ = &mut write => panic!("the write was answered early"),
            () = soon(rig.fake.parked(Point::Write, 1)) => {}
        }
        drop(busy);
        assert_eq!((soon(write).await, mount.metrics().vfs_writes_behind.get()), (Ok(MIB as u32), 0));
    }
}

async fn flash_rig() -> Rig {
    let rig = Rig::new().await;
    rig.fake.set_flash_stripe_bytes(16 << 20);
    rig
}

fn mebibytes(rig: &Rig) -> Vec<u32> {
    let mut found = Vec::from_iter(rig.fake.stripes().iter().map(|stripe| stripe.len >> 20));
    found.sort_unstable();
    found
}

#[tokio::test]
async fn a_direct_stream_to_flash_fills_stripes_without_a_copy() {
    let _reached = failpoint::must_reach(&["vfs.held_stripe"]);
    let rig = flash_rig().await;
    let mount = rig.mount().await;
    let file = mount.file("f").await;

    for number in [0, 1, 2, 4, 3, 6, 5, 7, 8, 9] {
        soon(mount.write(large(&mount, file, number))).await.unwrap();
    }
    assert_eq!((mount.size(file.0).await, mount.get(file, 9 * MIB as u64 - 1, 2).await), (10 * MIB as u64, vec![9, 10]));

    soon(mount.fsync(file.1, false)).await.unwrap();
    rig.fake.crash();
    assert_eq!((mebibytes(&rig), mount.dirty_bytes(), mount.metrics().vfs_copied.get()), (vec![2, 4, 4], 0, 0));

    let other = rig.mount().await;
    let node = other.find(holdfast_fs_vfs::ROOT, "f").await.unwrap().attr.node;
    assert!(other.all(node).await == (1..=10).flat_map(|byte| vec![byte; MIB]).collect::<Vec<u8>>());
}

#[tokio::test]
async fn a_held_stream_waits_behind_two_stripes_and_a_failure_leaves_no_hole() {
    let rig = flash_rig().await;
    let mount = rig.mount().await;
    let file = mount.file("f").await;
    mount.write(large(&mount, file, 0)).await.unwrap();
    mount.fsync(file.1, false).await.unwrap();

    let busy = rig.fake.hold(Point::Write);
    rig.fake.fail_next(Point::Write, holdfast_objstore_client::Error::Fenced { stripe: Default::default() });
    for number in 1..12 {
        soon(mount.write(large(&mount, file, number))).await.unwrap();
    }
    let mut last = Box::pin(mount.write(large(&mount, file, 12)));
    assert!(poll!(&mut last).is_pending());
    soon(rig.fake.parked(Point::Write, 3)).await;
    assert!(poll!(&mut last).is_pending());

    drop(busy);
    let results = [soon(last).await.map(drop), soon(mount.fsync(file.1, false)).await];
    assert!(results.contains(&Err(Error::Io)));

    // The failure meets any of the three stripes, and the file ends there.
    let kept = (mount.size(file.0).await >> 20) as u8;
    assert!([1, 5, 9].contains(&kept), "{kept} MiB");
    assert!(mount.all(file.0).await == (1..=kept).flat_map(|byte| vec![byte; MIB]).collect::<Vec<u8>>());
}

#[tokio::test]
async fn a_direct_stream_of_shorter_writes_fills_full_stripes() {
    let rig = flash_rig().await;
    let mount = rig.mount().await;
    let file = mount.file("f").await;

    for number in 0..128 {
        mount.put_direct(file, number << 17, vec![number as u8; 128 << 10]).await;
    }
    soon(mount.fsync(file.1, false)).await.unwrap();
    assert_eq!(mebibytes(&rig), [16]);
}

/// The timer publishes what has landed. Data that stayed in memory would then be a hole below the file's size.
#[tokio::test(start_paused = true)]
async fn a_write_that_passes_an_unfinished_stripe_takes_it_along() {
    // Held and gathered streams with a short tail, and a held stream that writes its last buffer again.
    for (piece, last) in [(MIB, 6 * MIB..6 * MIB + 4096), (MIB / 8, 6 * MIB..6 * MIB + 4096), (MIB, 5 * MIB..6 * MIB)] {
        let rig = flash_rig().await;
        let mount = rig.mount().await;
        let file = mount.file("f").await;
        for offset in (0..6 * MIB).step_by(piece) {
            mount.put_direct(file, offset as u64, vec![1; piece]).await;
        }

        mount.put_direct(file, last.start as u64, vec![2; last.len()]).await;
        // The paused clock advances only when every flight has landed.
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;

        let stored: usize = rig.fake.stripes().iter().map(|stripe| stripe.len as usize).sum();
        assert!(stored >= last.end, "{stored} bytes are stored after pieces of {piece} and {last:?}");
    }
}
