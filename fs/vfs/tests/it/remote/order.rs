//! What a lost mount keeps of calls that commit for their own purposes.

use super::{Cluster, SECOND};
use crate::rig::*;
use holdfast_fs_vfs::{CopyArgs, ROOT, RenameArgs, SetXattrArgs};
use holdfast_objstore_base::failpoint::must_reach;
use holdfast_objstore_client::fake::Point;
use holdfast_objstore_proto::meta::XattrCondition;
use tokio::time::timeout;

fn xattr(key: &str, value: &[u8]) -> SetXattrArgs {
    SetXattrArgs { name: name(key), value: value.to_vec().into(), condition: XattrCondition::Always, clear_sgid: false }
}

/// The closed files need the devices, which are held. The index is small enough to travel in a command.
#[tokio::test(start_paused = true)]
async fn only_a_programs_own_sync_overtakes_the_files_that_were_closed_before() {
    for call in ["punch", "zero", "copy", "capability", "replace", "fsync"] {
        let c = Cluster::new(1).await;
        let a = c.mount("a").await;
        let index = a.file("index").await;
        let other = a.file("other").await;

        let devices = c.fake.hold(Point::Write);
        for number in 0..20 {
            let file = a.make(ROOT, &number.to_string(), libc::O_WRONLY).await;
            a.put(file, 0, noise(number, 100_000)).await;
            a.flush(file.1).await.unwrap();
            a.release(file.1);
        }

        a.put(index, 0, "done").await;
        let calling = async {
            match call {
                "punch" => a.fallocate(index.1, libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE, 3, 100).await,
                "zero" => a.fallocate(index.1, libc::FALLOC_FL_ZERO_RANGE, 100, 100).await,
                "copy" => {
                    a.copy_file_range(CopyArgs { from: index.1, from_offset: 0, to: other.1, to_offset: 0, len: 1 << 20 }).await.map(drop)
                }
                "capability" => a.setxattr(index.0, xattr("security.capability", &[0; 20])).await,
                "replace" => {
                    a.rename(RenameArgs { parent: ROOT, name: name("index"), new_parent: ROOT, new_name: name("other"), flags: 0 }).await
                }
                _ => a.fsync(index.1, false).await,
            }
        };
        let _ = timeout(SECOND, calling).await;

        c.net.isolate("a");
        drop(devices);

        let b = c.mount("b").await;
        let stored = b.find(ROOT, "index").await.unwrap().attr.size;
        assert_eq!((stored, b.find(ROOT, "19").await), (if call == "fsync" { 4 } else { 0 }, None), "{call}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sync_leaves_out_a_later_large_file_unless_its_batch_has_data_from_after_that() {
    for is_rewritten in [false, true] {
        let c = Cluster::new(1).await;
        let a = c.mount("a").await;
        let large = a.file("large").await;
        let index = a.make(ROOT, "index", libc::O_WRONLY).await;
        a.put(index, 0, "busy").await;
        a.flush(index.1).await.unwrap();
        let empty = a.make(ROOT, "empty", libc::O_WRONLY).await;
        let _devices = c.fake.hold(Point::Write);
        a.put(large, 0, vec![1; 5 << 20]).await;
        a.flush(large.1).await.unwrap();
        if is_rewritten {
            a.put(index, 0, "done").await;
        }
        assert_eq!(timeout(SECOND, a.fsync(empty.1, false)).await.is_err(), is_rewritten);
    }
}

#[tokio::test(start_paused = true)]
async fn an_xattr_of_a_committed_file_is_durable_when_the_call_returns() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let (node, _) = a.file("f").await;
    a.setxattr(node, xattr("user.kept", b"value")).await.unwrap();
    c.net.isolate("a");
    let b = c.mount("b").await;
    b.find(ROOT, "f").await.unwrap();
    assert_eq!(b.getxattr(node, b"user.kept").await, Ok(name("value")));
}

/// The first batch needs no device. The last closed file does, and is lost.
#[tokio::test(start_paused = true)]
async fn an_early_entry_does_not_publish_a_write_that_follows_a_longer_queue() {
    for call in ["zero", "allocate", "truncate", "close"] {
        let c = Cluster::new(1).await;
        let a = c.mount("a").await;
        let index = a.file("index").await;
        let dir = a.mkdir(ROOT, "dir").await;
        let gate = a.file("gate").await;
        a.sync_all().await.unwrap();

        let flushes = c.fake.hold(Point::Flush);
        a.put(gate, 0, noise(0, 100_000)).await;
        a.flush(gate.1).await.unwrap();
        tokio::time::sleep(SECOND).await;

        let devices = c.fake.hold(Point::Write);
        a.put(index, 0, "busy").await;
        match call {
            "zero" => a.fallocate(index.1, libc::FALLOC_FL_ZERO_RANGE, 4, 4).await.unwrap(),
            "allocate" => a.fallocate(index.1, 0, 0, 8).await.unwrap(),
            "truncate" => a.resize(index.0, 8).await,
            _ => a.flush(index.1).await.unwrap(),
        }

        for number in 0..1100 {
            a.mkdir(dir, &number.to_string()).await;
        }
        let last = a.make(dir, "last", libc::O_WRONLY).await;
        a.put(last, 0, noise(1, 100_000)).await;
        a.flush(last.1).await.unwrap();

        futures::future::join(a.put(index, 0, "done"), async { drop(flushes) }).await;
        tokio::time::sleep(SECOND).await;

        c.net.isolate("a");
        drop(devices);

        let b = c.mount("b").await;
        b.find(ROOT, "dir").await.unwrap();
        b.find(ROOT, "index").await.unwrap();
        assert!(b.find(dir, "0").await.is_some() && b.find(dir, "last").await.is_none(), "{call}");
        assert!(!b.all(index.0).await.starts_with(b"done"), "{call}");
    }
}

/// The first batch waits for its flush. The second has the directory and the appends, and waits for a write.
#[tokio::test(start_paused = true)]
async fn appends_neither_wait_for_the_batch_of_their_file_nor_join_it() {
    let _reached = must_reach(&["vfs.append_sealed"]);
    for is_lost in [false, true] {
        let c = Cluster::new(1).await;
        c.fake.set_stripe_bytes(1 << 20);
        let a = c.mount("a").await;
        let log = a.file("log").await;
        let later = a.file("later").await;
        let mut expected = b"first".to_vec();

        let flushes = c.fake.hold(Point::Flush);
        a.put(log, 0, expected.clone()).await;
        a.flush(log.1).await.unwrap();
        // Their shared stripe is flushed before the batch looks at the log.
        for name in ["one", "two"] {
            let file = a.make(ROOT, name, libc::O_WRONLY).await;
            a.put(file, 0, noise(1, 100_000)).await;
            a.flush(file.1).await.unwrap();
        }
        soon(c.fake.parked(Point::Flush, 1)).await;

        a.mkdir(ROOT, "between").await;
        for number in 0..20 {
            let line = noise(number, 1000);
            let args = holdfast_fs_vfs::WriteArgs { direct: number == 10, ..a.args(log, expected.len() as u64, line.clone()) };
            timeout(SECOND, a.write(args)).await.expect("the append waits for the batch").unwrap();
            a.flush(log.1).await.unwrap();
            expected.extend(line);
        }
        assert!(timeout(SECOND / 10, a.put(log, 0, "overwrite")).await.is_err());

        let devices = c.fake.hold(Point::Write);
        a.put(later, 0, noise(2, 100_000)).await;
        a.flush(later.1).await.unwrap();
        drop(flushes);
        tokio::time::sleep(SECOND).await;
        assert!(a.all(log.0).await == expected);

        if is_lost {
            c.net.isolate("a");
            expected.truncate(5);
        }
        drop(devices);

        let b = c.mount("b").await;
        b.find(ROOT, "log").await.unwrap();
        assert_eq!(b.find(ROOT, "between").await.is_none(), is_lost);
        assert!(b.all(log.0).await == expected, "lost: {is_lost}");
    }
}

/// The sync queues the open log. Its batch then waits for the flush of a shared stripe.
#[tokio::test(start_paused = true)]
async fn a_mounts_own_sync_leaves_later_appends_behind_the_queue() {
    for is_periodic in [false, true] {
        let c = Cluster::new(1).await;
        c.fake.set_stripe_bytes(1 << 20);
        let a = c.mount("a").await;
        let log = a.file("log").await;
        let later = a.file("later").await;
        let copy = a.file("copy").await;
        let close_new = async |name: &str| {
            let file = a.make(ROOT, name, libc::O_WRONLY).await;
            a.put(file, 0, noise(1, 100_000)).await;
            a.flush(file.1).await.unwrap();
        };
        let flushes = c.fake.hold(Point::Flush);
        a.put(log, 0, "first").await;
        close_new("earlier batch").await;
        tokio::time::sleep(SECOND).await;
        let mut syncing = Box::pin(async {
            if !is_periodic {
                let _ = a.copy_file_range(CopyArgs { from: log.1, from_offset: 0, to: copy.1, to_offset: 0, len: 1 << 20 }).await;
            }
            std::future::pending::<()>().await
        });
        let _ = timeout(7 * SECOND, &mut syncing).await;
        let devices = c.fake.hold(Point::Write);
        close_new("one").await;
        close_new("two").await;
        drop(flushes);
        soon(c.fake.parked(Point::Write, 1)).await;
        let flushes = c.fake.hold(Point::Flush);
        drop(devices);
        soon(c.fake.parked(Point::Flush, 1)).await;

        let devices = c.fake.hold(Point::Write);
        a.put(later, 0, noise(2, 100_000)).await;
        a.flush(later.1).await.unwrap();
        timeout(SECOND, a.put(log, 5, "later is done")).await.expect("the append waits for the batch");
        drop(flushes);
        let _ = timeout(SECOND, &mut syncing).await;
        c.net.isolate("a");
        drop(devices);
        let b = c.mount("b").await;
        b.find(ROOT, "log").await.unwrap();
        assert_eq!(b.all(log.0).await, b"first", "periodic: {is_periodic}");
    }
}

/// The publish of the image waits for the first batch. The second batch waits for a write.
#[tokio::test(start_paused = true)]
async fn a_background_publish_leaves_later_writes_behind_the_queue() {
    const LEN: usize = 100_000;
    for (is_overwrite, is_lost) in [(false, true), (true, true), (true, false)] {
        let c = Cluster::new(1).await;
        let a = c.mount_with("a", 256 << 20, holdfast_fs_vfs::Config { pending_extents_max: 1, ..Default::default() }).await;
        let (image, first, second) = (a.file("image").await, a.file("first").await, a.file("second").await);
        let write = async |index: usize, byte: u8| {
            a.write(holdfast_fs_vfs::WriteArgs { direct: true, ..a.args(image, (index * LEN) as u64, vec![byte; LEN]) }).await.unwrap();
            tokio::time::sleep(SECOND / 100).await;
        };
        let flushes = c.fake.hold(Point::Flush);
        a.put(first, 0, noise(1, LEN)).await;
        a.flush(first.1).await.unwrap();
        soon(c.fake.parked(Point::Flush, 1)).await;
        for index in 0..3 {
            write(index, 1).await;
        }
        a.put(second, 0, noise(2, LEN)).await;
        a.flush(second.1).await.unwrap();
        write(if is_overwrite { 0 } else { 3 }, 2).await;
        let devices = is_lost.then(|| c.fake.hold(Point::Write));
        drop(flushes);
        tokio::time::sleep(SECOND).await;
        if !is_lost {
            soon(write(3, 1)).await;
        }
        c.net.isolate("a");
        drop(devices);

        let b = c.mount("b").await;
        b.find(ROOT, "image").await.unwrap();
        let stored = b.all(image.0).await;
        assert_eq!(b.find(ROOT, "second").await.unwrap().attr.size == 0, is_lost);
        assert_eq!(stored.contains(&2), !is_lost, "overwrite: {is_overwrite}");
        assert!(is_overwrite || stored.len() >= 2 * LEN, "a stream waits for the later entries");
    }
}

#[tokio::test(start_paused = true)]
async fn a_closed_file_with_more_extents_than_one_publish_precedes_later_changes() {
    for batch_extents_max in [2, 100] {
        let c = Cluster::new(1).await;
        let config = holdfast_fs_vfs::Config { publish_extents_max: 2, batch_extents_max, ..Default::default() };
        let a = c.mount_with("a", 256 << 20, config).await;
        let file = a.make(ROOT, "scattered", libc::O_WRONLY).await;
        for index in 0..8 {
            a.put_direct(file, index * 200_000, vec![7; 100_000]).await;
        }
        a.flush(file.1).await.unwrap();
        a.mkdir(ROOT, "done").await;
        a.fsyncdir(ROOT).await.unwrap();
        c.net.isolate("a");
        let b = c.mount("b").await;
        b.find(ROOT, "scattered").await.unwrap();
        assert_eq!(b.all(file.0).await.iter().filter(|byte| **byte == 7).count(), 800_000);
    }
}
