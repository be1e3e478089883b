//! Failures of the object cluster and what handles hear of them.

use crate::rig::*;
use holdfast_fs_vfs::{Config, Error, ROOT, WriteArgs};
use holdfast_objstore_client::Error as Fault;
use holdfast_objstore_client::fake::Point;
use std::time::Duration;

#[tokio::test]
async fn a_write_error_is_reported_exactly_once_per_handle() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let a = m.file("f").await;
    let b = (a.0, m.open_as(a.0, libc::O_RDWR).await);
    let other = m.file("g").await;
    m.put(a, 0, vec![1; 100]).await;
    rig.fake.fail_next(Point::Write, lost());
    assert_eq!(m.fsync(a.1, false).await, Err(Error::Io));
    assert_eq!(m.fsync(a.1, false).await, Ok(()), "once");
    assert_eq!(m.flush(a.1).await, Ok(()));
    assert_eq!(m.flush(b.1).await, Err(Error::Io), "each handle hears of it");
    assert_eq!(m.fsync(b.1, false).await, Err(Error::Io), "the close may have been a child's");
    assert_eq!(m.flush(b.1).await, Ok(()));
    assert_eq!(m.flush(other.1).await, Ok(()));
    assert_eq!(m.get(a, 0, 200).await, [0; 0], "what could not be written is dropped");
    m.put(a, 0, vec![2; 100]).await;
    assert_eq!(m.fsync(a.1, false).await, Ok(()), "and the file works on");
    assert_eq!(m.get(a, 0, 200).await, [2; 100]);
}

#[tokio::test]
async fn an_error_of_the_background_comes_at_the_next_write_or_close() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 100]).await;
    rig.fake.fail_next(Point::Write, lost());
    rig.clock.advance(6_000_000_000);
    soon(m.tick()).await;
    assert_eq!(m.write(m.args(f, 0, vec![1])).await, Err(Error::Io));
    assert_eq!(m.write(m.args(f, 0, vec![1])).await, Ok(1));
    m.release(f.1);
    // Nobody has it open: the next to open hears of it.
    rig.fake.fail_next(Point::Write, lost());
    rig.clock.advance(6_000_000_000);
    soon(m.tick()).await;
    let h = m.open_as(f.0, libc::O_RDWR).await;
    assert_eq!(m.flush(h).await, Err(Error::Io));
    let h = m.open_as(f.0, libc::O_RDWR).await;
    assert_eq!(m.flush(h).await, Ok(()));
}

#[tokio::test]
async fn a_loss_is_told_though_readers_came_and_the_kernel_forgot_the_file() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 100_000]).await;
    m.release(f.1);
    rig.fake.fail_next(Point::Write, lost());
    rig.clock.advance(6_000_000_000);
    soon(m.tick()).await;
    let reader = m.open_as(f.0, libc::O_RDONLY).await;
    assert_eq!(m.flush(reader).await, Ok(()), "a reader's close ends nothing");
    m.release(reader);
    m.forget(&[(f.0, 1)]);
    assert_eq!(m.vfs.sync_all().await, Err(Error::Io), "who drains the mount hears of it");
    assert_eq!(m.vfs.sync_all().await, Ok(()), "once");
    let node = m.find(ROOT, "f").await.unwrap().attr.node;
    let h = m.open_as(node, libc::O_RDONLY).await;
    assert_eq!(m.fsync(h, false).await, Err(Error::Io));
    assert_eq!(m.fsync(h, false).await, Ok(()));
}

#[tokio::test]
async fn where_room_is_short_a_write_or_a_close_tells_that_there_is_none() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let (f, early) = (m.file("f").await, m.file("early").await);
    m.put(early, 0, vec![1; 200_000]).await;
    rig.fake.set_bytes_max(100_000);
    soon(m.tick()).await;
    assert_eq!(m.write(m.args(f, 0, vec![1; 200_000])).await, Err(Error::NoSpace));
    assert_eq!(m.getattr(f.0, None).await.unwrap().attr.size, 0, "nothing of it is there");
    assert_eq!(m.flush(early.1).await, Err(Error::NoSpace), "what was buffered before is heard of at close");
    rig.fake.set_bytes_max(1 << 40);
    assert_eq!(soon(m.fsync(early.1, false)).await, Ok(()), "it was kept");
    soon(m.tick()).await;
    m.put(f, 0, vec![2; 200_000]).await;
    assert_eq!(m.flush(f.1).await, Ok(()));
    assert!(m.vfs.dirty_bytes() > 0, "with room it is buffered again");
}

#[tokio::test]
async fn mapped_pages_wait_for_space_in_a_full_cluster() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 200_000]).await;
    rig.fake.set_bytes_max(400_000);
    soon(m.tick()).await;
    assert_eq!(m.write(WriteArgs { from_cache: true, ..m.args(f, 0, vec![2; 196_608]) }).await, Ok(196_608));

    rig.fake.set_bytes_max(1 << 30);
    assert_eq!(m.fsync(f.1, false).await, Ok(()));
    assert!(m.get(f, 0, 200_000).await == [vec![2; 196_608], vec![1; 3392]].concat());
}

#[tokio::test]
async fn a_direct_write_that_fails_says_so_itself_and_changes_nothing() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put_direct(f, 0, vec![1; 4096]).await;
    m.fsync(f.1, false).await.unwrap();
    rig.fake.fail_next(Point::Write, Fault::Full);
    let args = WriteArgs { direct: true, ..m.args(f, 0, vec![2; 8192]) };
    assert_eq!(m.write(args).await, Err(Error::NoSpace));
    assert_eq!(m.get(f, 0, 10_000).await, [1; 4096]);
    assert_eq!(m.fsync(f.1, false).await, Ok(()));
}

#[tokio::test]
async fn a_write_without_room_is_made_again_once_what_it_overwrites_was_let_go() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put_direct(f, 0, vec![1; 8192]).await;
    let before = m.metrics().vfs_publishes.get();
    rig.fake.fail_next(Point::Write, Fault::Full);
    m.put_direct(f, 0, vec![2; 8192]).await;
    assert_eq!(m.metrics().vfs_publishes.get(), before + 1, "what had landed was published for it");
    assert_eq!(m.get(f, 0, 8192).await, [2; 8192]);
}

#[tokio::test]
async fn a_queued_file_gets_the_space_that_the_commit_of_another_file_frees() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let overwritten = m.file("overwritten").await;
    m.put_direct(overwritten, 0, vec![0; 8192]).await;
    m.fsync(overwritten.1, false).await.unwrap();
    m.put_direct(overwritten, 0, vec![1; 8192]).await;
    let queued = m.make(ROOT, "queued", libc::O_WRONLY).await;
    m.put(queued, 0, vec![2; 200_000]).await;
    rig.fake.fail_next(Point::Write, Fault::Full);
    m.flush(queued.1).await.unwrap();
    assert_eq!(soon(m.fsync(queued.1, false)).await, Ok(()));
    assert_eq!(m.metrics().vfs_room_publishes.get(), 1);
    assert_eq!(m.all(queued.0).await, [2; 200_000]);
}

#[tokio::test]
async fn what_would_hide_much_of_the_room_there_is_is_published_early() {
    const MIB: usize = 1 << 20;
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    let lay = async |room: usize| {
        rig.fake.set_bytes_max(room as u64);
        let before = m.metrics().vfs_room_publishes.get();
        for n in 0..8 {
            m.put_direct(f, n * 2 * MIB as u64, vec![1; 2 * MIB]).await;
        }
        m.metrics().vfs_room_publishes.get() - before
    };
    assert_eq!(lay(10_000 * MIB).await, 0, "a small part of the room");
    let published = m.metrics().vfs_publishes.get();
    assert!(lay(150 * MIB).await >= 1);
    while m.metrics().vfs_publishes.get() == published {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_failed_append_leaves_no_hole() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.make(ROOT, "f", libc::O_RDWR | libc::O_APPEND).await;
    rig.fake.fail_next(Point::Write, Fault::Full);
    let args = WriteArgs { append: true, direct: true, ..m.args(f, 0, vec![2; 4096]) };
    assert_eq!(m.write(args).await, Err(Error::NoSpace));
    assert_eq!(m.write(WriteArgs { append: true, ..m.args(f, 77, vec![1; 10]) }).await, Ok(10));
    assert_eq!(m.get(f, 0, 100).await, [1; 10]);
    // Nor does another write that failed far behind the end, while something is in the air.
    rig.fake.fail_next(Point::Write, Fault::Full);
    assert_eq!(m.write(WriteArgs { direct: true, ..m.args(f, 1 << 30, vec![3; 4096]) }).await, Err(Error::NoSpace));
    let hold = rig.fake.hold(Point::Write);
    let flies = tokio::spawn({
        let (vfs, args) = (m.vfs.clone(), WriteArgs { append: true, direct: true, ..m.args(f, 0, vec![4; 10]) });
        async move { vfs.write(args).await }
    });
    soon(rig.fake.parked(Point::Write, 1)).await;
    assert_eq!(m.write(WriteArgs { append: true, ..m.args(f, 0, vec![5; 10]) }).await, Ok(10));
    drop(hold);
    assert_eq!(soon(flies).await.unwrap(), Ok(10));
    assert_eq!(m.get(f, 0, 100).await, [[1; 10], [4; 10], [5; 10]].concat());
}

#[tokio::test]
async fn a_failed_flush_loses_what_it_was_for_and_says_so() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 100]).await;
    m.fsync(f.1, false).await.unwrap();
    m.put(f, 0, vec![2; 50]).await;
    let down = || Fault::Unavailable { up: 0, need: 6 };
    rig.fake.fail_next(Point::Flush, down());
    rig.fake.fail_next(Point::Flush, down());
    assert_eq!(m.fsync(f.1, false).await, Err(Error::Io));
    assert_eq!(m.fsync(f.1, false).await, Ok(()));
    assert_eq!(m.get(f, 0, 100).await, [1; 100]);
    // One bad stripe among good ones takes only itself.
    m.put_direct(f, 0, vec![3; 50]).await;
    m.put_direct(f, 50, vec![4; 50]).await;
    rig.fake.fail_next(Point::Flush, down());
    rig.fake.fail_next(Point::Flush, down());
    assert_eq!(m.fsync(f.1, false).await, Err(Error::Io));
    assert_eq!(m.get(f, 0, 100).await, [vec![1; 50], vec![4; 50]].concat());
}

#[tokio::test]
async fn a_file_ends_at_its_last_stored_byte_after_a_failed_flush() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 100]).await;
    m.fsync(f.1, false).await.unwrap();
    m.put(f, 100, vec![2; 100]).await;
    for _ in 0..2 {
        rig.fake.fail_next(Point::Flush, Fault::Unavailable { up: 0, need: 6 });
    }
    assert_eq!(m.fsync(f.1, false).await, Err(Error::Io));
    assert_eq!(m.get(f, 0, 300).await, [1; 100]);
    m.put(f, 100, vec![3; 50]).await;
    m.fsync(f.1, false).await.unwrap();
    assert_eq!(m.get(f, 0, 300).await, [vec![1; 100], vec![3; 50]].concat());
}

#[tokio::test]
async fn writes_wait_for_osds_and_then_give_up() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["vfs.write_unavailable"]);
    let rig = Rig::new().await;
    let config = Config { unavailable_wait: Duration::from_secs(30), ..Config::default() };
    let m = rig.mount_with(64 << 20, config).await;
    let f = m.file("f").await;
    rig.fake.set_up(1);
    let write = tokio::spawn({
        let (vfs, args) = (m.vfs.clone(), WriteArgs { direct: true, ..m.args(f, 0, vec![1; 4096]) });
        async move { vfs.write(args).await }
    });
    tokio::task::yield_now().await;
    rig.fake.set_up(6);
    assert_eq!(soon(write).await.unwrap(), Ok(4096));
    rig.fake.set_up(1);
    let write = tokio::spawn({
        let (vfs, args) = (m.vfs.clone(), WriteArgs { direct: true, ..m.args(f, 0, vec![2; 4096]) });
        async move { vfs.write(args).await }
    });
    tokio::task::yield_now().await;
    rig.clock.advance(31_000_000_000);
    assert_eq!(soon(write).await.unwrap(), Err(Error::Io));
    rig.fake.set_up(6);
    assert_eq!(m.get(f, 0, 4096).await, [1; 4096]);
}

#[tokio::test]
async fn a_stripe_that_went_away_makes_the_map_be_read_again_once() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["vfs.read_again"]);
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 4096]).await;
    m.fsync(f.1, false).await.unwrap();
    assert_eq!(m.get(f, 0, 10).await, [1; 10]);
    let reads = m.metrics().vfs_map_reads.get();
    rig.fake.fail_next(Point::Read, Fault::Gone { stripe: rig.fake.stripes()[0].id });
    assert_eq!(m.get(f, 0, 10).await, [1; 10]);
    assert_eq!(m.metrics().vfs_map_reads.get(), reads + 1);
    for _ in 0..2 {
        rig.fake.fail_next(Point::Read, Fault::Gone { stripe: rig.fake.stripes()[0].id });
    }
    assert_eq!(m.try_get(f, 0, 10).await, Err(Error::Io));
    rig.fake.lose(rig.fake.stripes()[0].id);
    assert_eq!(m.try_get(f, 0, 10).await, Err(Error::Io));
}

#[tokio::test(start_paused = true)]
async fn a_recall_that_waits_for_a_read_and_that_for_the_devices_says_that_it_gets_on() {
    let rig = Rig::new().await;
    let (m, slow) = rig.mount_slow().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 64 << 10]).await;
    m.fsync(f.1, false).await.unwrap();
    let hold = rig.fake.hold(Point::Read);
    let read = tokio::spawn({
        let vfs = m.vfs.clone();
        async move { vfs.read(holdfast_fs_vfs::ReadArgs { node: f.0, handle: f.1, offset: 0, len: 10 }).await }
    });
    soon(rig.fake.parked(Point::Read, 1)).await;
    let before = slow.told();
    let look = rig.admin.getattr(holdfast_objstore_proto::InodeId(f.0.0));
    assert!(tokio::time::timeout(std::time::Duration::from_secs(15), look).await.is_err(), "it waits for the holder");
    assert!(slow.told() > before + 2);
    drop(hold);
    assert_eq!(read.await.unwrap().unwrap().concat(), [1; 10]);
}

#[tokio::test]
async fn a_read_dropped_half_way_does_not_hold_up_a_recall() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 4096]).await;
    m.fsync(f.1, false).await.unwrap();
    let hold = rig.fake.hold(Point::Read);
    let read = tokio::spawn({
        let vfs = m.vfs.clone();
        async move { vfs.read(holdfast_fs_vfs::ReadArgs { node: f.0, handle: f.1, offset: 0, len: 10 }).await }
    });
    soon(rig.fake.parked(Point::Read, 1)).await;
    read.abort();
    let _ = read.await;
    let write_hold = rig.fake.hold(Point::Write);
    let write = tokio::spawn({
        let (vfs, args) = (m.vfs.clone(), WriteArgs { direct: true, ..m.args(f, 0, vec![1; 4096]) });
        async move { vfs.write(args).await }
    });
    soon(rig.fake.parked(Point::Write, 1)).await;
    write.abort();
    let _ = write.await;
    drop((hold, write_hold));
    assert_eq!(soon(rig.admin.getattr(holdfast_objstore_proto::InodeId(f.0.0))).await.unwrap().0.size, 4096);
}

#[tokio::test]
async fn what_a_dropped_sync_had_begun_to_write_is_written() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    // More stripes than may be in flight at once, as runs that are not contiguous.
    for i in 0..20u64 {
        m.put(f, i * (8 << 20), vec![1; 2 << 20]).await;
    }
    let hold = rig.fake.hold(Point::Write);
    let sync = tokio::spawn({
        let vfs = m.vfs.clone();
        async move { vfs.fsync(f.1, false).await }
    });
    soon(rig.fake.parked(Point::Write, Config::default().stripes_in_flight_max)).await;
    sync.abort();
    let _ = sync.await;
    drop(hold);
    assert_eq!(soon(m.sync_all()).await, Ok(()));
    assert_eq!((m.dirty_bytes(), m.flush(f.1).await), (0, Ok(())));
    assert_eq!(m.metrics().vfs_extents_published.get(), 20);
    for i in 0..20u64 {
        assert_eq!(m.get(f, i * (8 << 20), 2 << 20).await, vec![1; 2 << 20]);
    }
}

#[tokio::test]
async fn a_slow_early_commit_of_overwrites_delays_the_next() {
    const MIB: usize = 1 << 20;
    const MILLISECOND: u64 = 1_000_000;
    let rig = Rig::new().await;
    let (m, slow) = rig.mount_slow().await;
    let f = m.file("f").await;
    let early_commits_after = async |overwrites: usize| {
        for _ in 0..overwrites {
            m.put_direct(f, 0, vec![1; MIB]).await;
            while m.dirty_bytes() > 0 {
                tokio::task::yield_now().await;
            }
        }
        assert_eq!(m.metrics().vfs_room_publishes.get(), 0, "space is not short");
        m.metrics().vfs_overwrite_publishes.get()
    };
    early_commits_after(1).await;
    m.fsync(f.1, false).await.unwrap();

    slow.shut(At::Publish);
    assert_eq!((early_commits_after(95).await, early_commits_after(1).await), (0, 1));
    slow.parked(At::Publish).await;
    rig.clock.advance(10 * MILLISECOND);
    slow.open(At::Publish);
    m.fsync(f.1, false).await.unwrap();

    rig.clock.advance(149 * MILLISECOND);
    assert_eq!(early_commits_after(100).await, 1, "the rest is 15 times as long as the commit");
    rig.clock.advance(MILLISECOND);
    assert_eq!(early_commits_after(1).await, 2);
}

#[tokio::test]
async fn what_a_dropped_sync_has_published_is_not_published_again() {
    let rig = Rig::new().await;
    let (m, slow) = rig.mount_slow().await;
    for (at, len) in [(At::Publish, 100), (At::Publish, 200_000), (At::Published, 100), (At::Published, 200_000)] {
        let f = m.file(&format!("{at:?}{len}")).await;
        m.put(f, 0, vec![1; len]).await;
        slow.shut(at);
        let vfs = m.vfs.clone();
        let sync = tokio::spawn(async move { vfs.fsync(f.1, false).await });
        slow.parked(at).await;
        // Written after the sync began: it must not be lost with it.
        m.put(f, 300_000, vec![2; len]).await;
        sync.abort();
        let _ = sync.await;
        slow.open(at);
        assert_eq!((soon(m.sync_all()).await, m.flush(f.1).await), (Ok(()), Ok(())), "{at:?}");
        let size = soon(rig.admin.getattr(holdfast_objstore_proto::InodeId(f.0.0))).await.unwrap().0.size;
        assert_eq!(size, 300_000 + len as u64);
        assert_eq!((m.get(f, 0, len as u32).await, m.get(f, 300_000, len as u32).await), (vec![1; len], vec![2; len]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_after_the_shutdown_fails() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 100]).await;
    m.shutdown().await.unwrap();
    for (from_cache, direct) in [(true, false), (false, false), (false, true)] {
        assert_eq!(m.write(WriteArgs { from_cache, direct, ..m.args(f, 0, vec![2; 100]) }).await, Err(Error::Io));
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_that_gets_nothing_done_gives_up() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["vfs.sync_stalled"]);
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 100]).await;
    let _hold = rig.fake.hold(Point::Write);
    let drained = tokio::time::timeout(Duration::from_secs(200), m.shutdown()).await;
    assert_eq!(drained.expect("it gives up"), Err(Error::Io));
}
