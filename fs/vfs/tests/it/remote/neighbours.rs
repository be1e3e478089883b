//! Small calls beside a writer whose data is still on its way.

use super::{Cluster, SECOND};
use crate::rig::*;
use bytes::Bytes;
use holdfast_fs_vfs::{Config, DirItem, NodeId, ROOT, RenameArgs, SetAttrArgs};
use holdfast_objstore_client::fake::Point;
use std::pin::pin;
use tokio::time::{Instant, sleep, timeout};

const MIB: u64 = 1 << 20;

async fn copy(mount: &Mount, dir: NodeId, name: &str, bytes: u64) {
    let file = mount.make(dir, name, libc::O_WRONLY | libc::O_EXCL).await;
    let data = Bytes::from(vec![7; bytes.min(MIB) as usize]);
    for offset in (0..bytes).step_by(data.len()) {
        mount.put(file, offset, data.clone()).await;
    }
    mount.flush(file.1).await.unwrap();
    mount.release(file.1);
}

#[tokio::test(start_paused = true)]
async fn a_look_at_a_busy_directory_waits_only_for_the_changes_that_it_would_show() {
    // The name that is looked up, or none for a `stat`, and whether that waits.
    for (change, looked_up, waits) in [
        ("create", Some("old"), false),
        ("create", Some("absent"), false),
        ("create", None, false),
        ("create", Some("new"), true),
        ("rename", Some("old"), true),
        ("rename", Some("renamed"), true),
        ("mkdir", Some("old"), false),
        ("mkdir", None, true),
        ("chmod", None, true),
    ] {
        let c = Cluster::new(1).await;
        let writer = c.mount("writer").await;
        let reader = c.mount("reader").await;
        let dir = writer.mkdir(ROOT, "dir").await;
        copy(&writer, dir, "old", 10).await;
        writer.syncfs().await.unwrap();
        reader.find(ROOT, "dir").await.unwrap();

        let devices = c.fake.hold(Point::Write);
        copy(&writer, dir, "new", 100_000).await;
        match change {
            "rename" => {
                let rename = RenameArgs { parent: dir, name: name("old"), new_parent: dir, new_name: name("renamed"), flags: 0 };
                writer.rename(rename).await.unwrap();
            }
            "mkdir" => _ = writer.mkdir(dir, "sub").await,
            "chmod" => _ = writer.setattr(WHO, dir, SetAttrArgs { mode: Some(0o700), ..Default::default() }).await.unwrap(),
            _ => {}
        }

        let look = async |mount: &Mount| match looked_up {
            Some(name) => mount.find(dir, name).await.map(|entry| entry.attr),
            None => Some(mount.getattr(dir, None).await.unwrap().attr),
        };
        let mut looking = pin!(look(&reader));
        let early = timeout(SECOND, &mut looking).await;
        assert_eq!(early.is_err(), waits, "{change} {looked_up:?}");

        drop(devices);
        let seen = if let Ok(seen) = early { seen } else { looking.await };
        assert_eq!(seen, look(&writer).await, "{change} {looked_up:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stat_of_a_large_closed_file_waits_for_its_attribute_changes_and_not_for_its_data() {
    let c = Cluster::new(1).await;
    let (writer, reader) = (c.mount("writer").await, c.mount("reader").await);
    let files = [writer.file("one").await, writer.file("two").await];
    let devices = c.fake.hold(Point::Write);
    for file in files {
        writer.put(file, 0, vec![7; MIB as usize]).await;
        writer.flush(file.1).await.unwrap();
        writer.release(file.1);
    }

    for name in ["one", "two"] {
        let entry = timeout(SECOND, reader.find(ROOT, name)).await.unwrap().unwrap();
        assert_eq!((entry.attr.size, entry.attr_valid.as_nanos()), (MIB, 0));
    }
    writer.setattr(WHO, files[0].0, SetAttrArgs { uid: Some(7), ..Default::default() }).await.unwrap();
    let mut looking = pin!(reader.find(ROOT, "one"));
    assert!(timeout(SECOND, &mut looking).await.is_err());
    drop(devices);
    assert_eq!(looking.await.unwrap().attr.uid, 7);
    assert!(reader.all(files[1].0).await == vec![7; MIB as usize]);
}

/// Like the kernel, it asks until a reply is empty. Also returns when the first reply came.
async fn list_to_the_end(mount: &Mount, dir: NodeId) -> (Vec<String>, Instant) {
    let (mut names, mut after, mut first_reply) = (Vec::new(), 0, None);
    loop {
        let start = after;
        let mut fill = |item: &DirItem| {
            names.push(String::from_utf8(item.name.to_vec()).unwrap());
            after = item.next;
            true
        };
        mount.readdir(dir, start, &mut fill).await.unwrap();

        let first_reply = *first_reply.get_or_insert_with(Instant::now);
        if after == start {
            return (names.split_off(2), first_reply);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_listing_beside_a_copy_waits_only_for_its_first_page() {
    let c = Cluster::new(1).await;
    c.fake.set_write_rate(16 * MIB);
    let (writer, reader) = (c.mount("writer").await, c.mount("reader").await);
    let dir = writer.mkdir(ROOT, "dir").await;
    let streams = futures::future::join_all((0..7).map(async |stream| {
        for number in 0..u32::MAX {
            copy(&writer, dir, &format!("{stream}-{number}"), 3 * MIB).await;
        }
    }));

    let listings = async {
        sleep(3 * SECOND).await;
        let dir = reader.find(ROOT, "dir").await.unwrap().attr.node;
        for _ in 0..3 {
            let (names, first_reply) = list_to_the_end(&reader, dir).await;
            for name in &names {
                reader.getattr(dir, None).await.unwrap();
                reader.find(dir, name).await.unwrap();
            }

            // Each name takes two round trips of the simulated network. One backlog takes over a second.
            assert!(
                names.len() >= 7 && first_reply.elapsed() <= SECOND / 100 * names.len() as u32,
                "{} names in {:?}",
                names.len(),
                first_reply.elapsed()
            );
            sleep(SECOND / 3).await;
        }
    };
    tokio::select! {
        _ = streams => unreachable!(),
        listed = timeout(60 * SECOND, listings) => listed.unwrap(),
    }
}

#[tokio::test(start_paused = true)]
async fn the_backlog_follows_the_rate_of_the_devices_whatever_the_memory() {
    const RATE: u64 = 16 * MIB;
    for file_bytes in [400_000, 6 * MIB, 24 * MIB] {
        let c = Cluster::new(1).await;
        c.fake.set_write_rate(RATE);
        let mount = c.mount_with("a", 4 << 30, Config::default()).await;
        copy(&mount, ROOT, "first", 2 * RATE).await;
        mount.syncfs().await.unwrap();
        let (begun, written_before) = (Instant::now(), c.fake.counts().written_bytes);
        let files = 3 * RATE / file_bytes;
        for number in 0..files {
            copy(&mount, ROOT, &number.to_string(), file_bytes).await;
            // A shared stripe pads each file to whole blocks.
            let accepted = (number + 1) * file_bytes.next_multiple_of(4096) + number * 4096;
            let backlog = accepted.saturating_sub(c.fake.counts().written_bytes - written_before);
            assert!(backlog <= RATE, "{backlog} bytes wait with files of {file_bytes}");
            // The latest file also keeps its written bytes until its commit.
            assert!(mount.dirty_bytes() <= RATE + file_bytes, "{} bytes in memory with files of {file_bytes}", mount.dirty_bytes());

            let waits = mount.metrics().vfs_backlog_waits.get();
            copy(&mount, ROOT, &format!("light{number}"), 4000).await;
            assert_eq!(mount.metrics().vfs_backlog_waits.get(), waits);
        }
        mount.syncfs().await.unwrap();
        assert!(begun.elapsed() < 3 * SECOND * 11 / 10, "the devices stay busy: {:?} with files of {file_bytes}", begun.elapsed());

        let _outage = c.fake.hold(Point::Write);
        soon(copy(&mount, ROOT, "buffered", 2 * RATE)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn batches_are_written_while_an_earlier_one_commits_and_their_files_can_still_change() {
    for is_lost in [false, true] {
        let c = Cluster::new(1).await;
        c.fake.set_stripe_bytes(1 << 20);
        let mount = c.mount_with("a", 256 * MIB, Config::default()).await;

        let flushes = c.fake.hold(Point::Flush);
        for number in 0..55 {
            copy(&mount, ROOT, &number.to_string(), MIB / 4).await;
            tokio::task::yield_now().await;
        }
        soon(c.fake.parked(Point::Flush, 3)).await;

        let rewritten = super::open(&mount, "20").await;
        let cut = mount.find(ROOT, "40").await.unwrap().attr.node;
        // Their batches lack the later files, so the changes wait for the commits.
        let mut changes = Box::pin(futures::future::join(mount.put(rewritten, 0, "new"), mount.resize(cut, 100)));
        assert!(tokio::time::timeout(SECOND / 10, &mut changes).await.is_err());

        if is_lost {
            c.net.isolate("a");
        }
        drop(flushes);
        if !is_lost {
            changes.await;
        }

        let other = c.mount("b").await;
        for number in 0..55 {
            let found = other.find(ROOT, &number.to_string()).await;
            assert_eq!(found.is_none(), is_lost);
            let Some(found) = found else { continue };
            let mut expected = vec![7; if number == 40 { 100 } else { MIB as usize / 4 }];
            if number == 20 {
                expected[..3].copy_from_slice(b"new");
            }
            assert!(other.all(found.attr.node).await == expected, "file {number}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_sync_passes_the_stripes_of_a_stream() {
    let c = Cluster::new(1).await;
    let mount = c.mount_with("a", 256 * MIB, Config { stripes_in_flight_max: 1, ..Config::default() }).await;
    let log = mount.file("log").await;
    let _devices = c.fake.hold(Point::Write);
    copy(&mount, ROOT, "stream", 12 * MIB).await;
    mount.put(log, 0, noise(1, 64 << 10)).await;
    tokio::select! {
        synced = mount.fsync(log.1, false) => panic!("the devices are held: {synced:?}"),
        () = soon(c.fake.parked(Point::Write, 2)) => {}
    }
}

#[tokio::test(start_paused = true)]
async fn periodic_write_back_does_not_put_a_running_sync_behind_the_queue() {
    for is_cancelled in [false, true] {
        let c = Cluster::new(1).await;
        let mount = c.mount("a").await;
        let log = mount.file("log").await;
        mount.put(log, 0, noise(1, 64 << 10)).await;
        let flushes = c.fake.hold(Point::Flush);
        let mut syncing = Box::pin(mount.fsync(log.1, false));
        assert!(timeout(SECOND / 10, &mut syncing).await.is_err());
        let _devices = c.fake.hold(Point::Write);
        copy(&mount, ROOT, "closed", 100_000).await;
        let syncing = (!is_cancelled).then_some(syncing);
        let queued = mount.metrics().vfs_queued.get();
        tokio::time::sleep(3 * SECOND).await;
        assert_eq!(mount.metrics().vfs_queued.get() - queued, u64::from(is_cancelled));
        drop(flushes);
        if let Some(syncing) = syncing {
            soon(syncing).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_sync_behind_full_batches_does_not_wait_for_its_own_to_fill() {
    let c = Cluster::new(1).await;
    c.fake.set_stripe_bytes(1 << 20);
    let mount = c.mount_with("a", 256 * MIB, Config::default()).await;
    let flushes = c.fake.hold(Point::Flush);
    for number in 0..50 {
        copy(&mount, ROOT, &number.to_string(), MIB / 4).await;
        tokio::task::yield_now().await;
    }
    soon(c.fake.parked(Point::Flush, 3)).await;
    let writes = c.fake.counts().writes;
    for name in ["starts at once", "shares the next batch"] {
        let file = mount.make(ROOT, name, libc::O_WRONLY).await;
        mount.put(file, 0, noise(1, 30_000)).await;
        assert!(timeout(SECOND / 10, mount.fsync(file.1, false)).await.is_err());
        assert_eq!(c.fake.counts().writes, writes + 1, "{name}");
    }
    drop(flushes);
    mount.syncfs().await.unwrap();
}
