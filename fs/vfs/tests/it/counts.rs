//! What an operation costs: stripes, flushes, publishes, copies.

use crate::rig::*;
use bytes::Bytes;
use holdfast_fs_vfs::{Config, ReadArgs, ReadKind};
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_client::fake::Point;

#[tokio::test]
async fn a_direct_4k_write_and_fsync_cost_one_stripe_one_flush_one_publish() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.make(holdfast_fs_vfs::ROOT, "f", libc::O_RDWR | libc::O_DIRECT).await;
    m.put_direct(f, 8192, AlignedBuf::copy_of(&[7; 4096]).freeze()).await;
    assert_eq!((rig.fake.counts().writes, rig.fake.counts().flushes, m.metrics().vfs_publishes.get()), (1, 0, 0));
    m.fsync(f.1, true).await.unwrap();
    let c = rig.fake.counts();
    assert_eq!((c.writes, c.written_bytes, c.flushes, m.metrics().vfs_publishes.get()), (1, 4096, 1, 1));
    m.fsync(f.1, true).await.unwrap();
    assert_eq!((rig.fake.counts().flushes, m.metrics().vfs_publishes.get()), (1, 1), "nothing new: nothing to do");
    assert_eq!(m.metrics().vfs_copied.get(), 0);
    assert_eq!(m.get(f, 0, 20_000).await, [vec![0; 8192], vec![7; 4096]].concat());
}

#[tokio::test]
async fn an_aligned_1m_direct_write_copies_nothing() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put_direct(f, 0, AlignedBuf::copy_of(&vec![9; 1 << 20]).freeze()).await;
    m.fsync(f.1, false).await.unwrap();
    assert_eq!((m.metrics().vfs_copied.get(), rig.fake.counts().writes), (0, 1));
    assert_eq!(m.size(f.0).await, 1 << 20);
}

#[tokio::test]
async fn a_sequential_64m_buffered_write_is_16_stripes() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    let piece = Bytes::from((0..1 << 20).map(|i| (i % 251) as u8).collect::<Vec<_>>());
    for i in 0..64u64 {
        m.put(f, i << 20, piece.clone()).await;
    }
    m.fsync(f.1, false).await.unwrap();
    assert_eq!(rig.fake.counts().writes, 16);
    assert_eq!(m.metrics().vfs_publishes.get(), 1);
    assert!(m.metrics().vfs_copied.get() <= 66 << 20, "{} bytes copied", m.metrics().vfs_copied.get());
    assert_eq!(m.get(f, (33 << 20) + 5, 1000).await, &piece[5..1005]);
    assert_eq!(m.dirty_bytes(), 0);
}

#[tokio::test]
async fn small_scattered_runs_share_one_stripe() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    for i in 0..100u64 {
        m.put(f, i * 100_000, vec![i as u8; 100]).await;
    }
    m.fsync(f.1, false).await.unwrap();
    assert_eq!((rig.fake.counts().writes, rig.fake.counts().written_bytes, m.metrics().vfs_publishes.get()), (1, 10_000, 1));
    for i in 0..100u64 {
        assert_eq!(m.get(f, i * 100_000, 101).await[..100], [i as u8; 100]);
    }
}

#[tokio::test]
async fn fsyncs_that_wait_together_share_publishes() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    let hold = rig.fake.hold(holdfast_objstore_client::fake::Point::Flush);
    let mut tasks = Vec::new();
    for i in 0..8u64 {
        m.put_direct(f, i * 4096, vec![i as u8; 4096]).await;
        let vfs = m.vfs.clone();
        tasks.push(tokio::spawn(async move { vfs.fsync(f.1, true).await }));
    }
    soon(rig.fake.parked(holdfast_objstore_client::fake::Point::Flush, 1)).await;
    tokio::task::yield_now().await;
    drop(hold);
    for t in tasks {
        soon(t).await.unwrap().unwrap();
    }
    assert!(m.metrics().vfs_publishes.get() <= 2, "{} publishes", m.metrics().vfs_publishes.get());
}

#[tokio::test]
async fn overwrites_between_publishes_leave_no_garbage() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    for i in 0..50u8 {
        m.put_direct(f, 0, vec![i; 4096]).await;
    }
    rig.clock.advance(6_000_000_000);
    soon(m.tick()).await;
    rig.left(1).await;
    assert_eq!(m.get(f, 0, 4096).await, [49; 4096]);
}

#[tokio::test]
async fn neither_a_recall_nor_a_refused_publish_nor_an_eviction_nor_the_end_leaves_garbage() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    let ino = holdfast_objstore_proto::InodeId(f.0.0);
    for i in 0..50u8 {
        m.put_direct(f, 0, vec![i; 4096]).await;
    }
    soon(rig.admin.getattr(ino)).await.unwrap();
    rig.left(1).await;
    // A flush that fails for one of two.
    m.put_direct(f, 4096, vec![1; 4096]).await;
    m.put_direct(f, 8192, vec![1; 4096]).await;
    for _ in 0..2 {
        rig.fake.fail_next(Point::Flush, holdfast_objstore_client::Error::Unavailable { up: 0, need: 6 });
    }
    assert!(m.fsync(f.1, false).await.is_err());
    rig.left(2).await;
    // What an eviction takes was never published.
    m.put_direct(f, 0, vec![9; 4096]).await;
    m.put_direct(f, 0, vec![8; 4096]).await;
    rig.service.evict_now(rig.service.holder(ino).expect("it is held")).await;
    rig.left(2).await;
    // And what is superseded when the mount ends.
    assert!(m.fsync(f.1, false).await.is_err());
    m.put_direct(f, 1 << 20, vec![7; 4096]).await;
    m.put_direct(f, 1 << 20, vec![6; 4096]).await;
    soon(m.shutdown()).await.unwrap();
    assert_eq!(rig.fake.stripes().len(), 3);
}

#[tokio::test]
async fn a_write_through_that_fails_leaves_no_garbage() {
    let rig = Rig::new().await;
    let (m, slow) = rig.mount_slow().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 10]).await;
    soon(rig.admin.getattr(holdfast_objstore_proto::InodeId(f.0.0))).await.unwrap();
    slow.deny(true);
    for _ in 0..2 {
        rig.fake.fail_next(Point::Flush, holdfast_objstore_client::Error::Unavailable { up: 0, need: 6 });
    }
    let writes = rig.fake.counts().writes;
    assert!(m.write(m.args(f, 0, vec![2; 5000])).await.is_err());
    assert_eq!(rig.fake.counts().writes, writes + 1);
    rig.left(1).await;
}

#[tokio::test(start_paused = true)]
async fn a_superseded_stripe_stays_for_its_readers_for_a_while() {
    let rig = Rig::new().await;
    let m = rig.mount_with(64 << 20, Config::default()).await;
    let f = m.file("f").await;
    m.put_direct(f, 0, vec![1; 4096]).await;
    m.put_direct(f, 0, vec![2; 4096]).await;
    m.fsync(f.1, false).await.unwrap();
    rig.clock.advance(6_000_000_000);
    soon(m.tick()).await;
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(rig.fake.stripes().len(), 2);
    rig.left(1).await;
}

#[tokio::test]
async fn old_data_is_written_and_published_by_the_clock() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 10]).await;
    soon(m.tick()).await;
    assert_eq!(rig.fake.counts().writes, 0);
    rig.clock.advance(6_000_000_000);
    soon(m.tick()).await;
    assert_eq!((rig.fake.counts().writes, m.metrics().vfs_publishes.get()), (1, 1));
    soon(m.tick()).await;
    assert_eq!((rig.fake.counts().writes, m.metrics().vfs_publishes.get()), (1, 1));
}

#[tokio::test]
async fn a_big_write_completes_on_a_tiny_budget() {
    let rig = Rig::new().await;
    let m = rig.mount_with(256 << 10, Config::default()).await;
    let f = m.file("f").await;
    let piece: Vec<u8> = (0..128 << 10).map(|i| (i % 249) as u8).collect();
    for i in 0..128u64 {
        m.put(f, i * (128 << 10), piece.clone()).await;
        assert!(m.dirty_bytes() <= 128 << 10);
    }
    soon(m.fsync(f.1, false)).await.unwrap();
    assert!(m.metrics().vfs_budget_waits.get() > 0);
    assert_eq!(m.get(f, 77 * (128 << 10), 128 << 10).await, piece);
    assert_eq!(m.dirty_bytes(), 0);
}

#[tokio::test]
async fn sequential_reads_are_read_ahead() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    for i in 0..16u64 {
        m.put(f, i << 20, vec![i as u8; 1 << 20]).await;
    }
    m.fsync(f.1, false).await.unwrap();
    for i in 0..128u64 {
        m.get(f, i << 17, 1 << 17).await;
        tokio::task::yield_now().await;
    }
    assert!(m.metrics().vfs_prefetched.get() >= 14 << 20, "{} bytes", m.metrics().vfs_prefetched.get());
    assert!(m.metrics().vfs_readahead_hits.get() > 100);
}

#[tokio::test]
async fn reading_files_in_order_fetches_the_next_ones_once() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let mut files = Vec::new();
    for n in 0..60u8 {
        let f = m.file(&format!("f{n}")).await;
        m.put(f, 0, vec![n; 20_000]).await;
        m.fsync(f.1, false).await.unwrap();
        files.push(f);
    }
    for (n, f) in (0..).zip(&files) {
        assert_eq!(m.get(*f, 0, 1 << 17).await, vec![n; 20_000]);
        tokio::task::yield_now().await;
    }
    let prefetched = m.metrics().vfs_prefetched.get();
    assert!((56 * 20_000..=58 * 20_000).contains(&prefetched), "{prefetched} bytes");
}

#[tokio::test]
async fn whole_files_are_fetched_ahead_only_while_the_program_reads_to_their_end() {
    const BYTES: u64 = 400_000;
    const START: u64 = 128 << 10;
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["vfs.whole_files_ahead"]);
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let mut nodes = Vec::new();
    for n in 0..80u8 {
        let f = m.file(&format!("f{n}")).await;
        m.put(f, 0, vec![n; BYTES as usize]).await;
        m.fsync(f.1, false).await.unwrap();
        nodes.push(f.0);
    }

    let prefetched_for = async |len: u64| {
        let before = m.metrics().vfs_prefetched.get();
        for (n, node) in (0..).zip(&nodes) {
            let f = (*node, m.open_as(*node, libc::O_RDONLY).await);
            assert!(m.get(f, 0, len as u32).await == vec![n; len as usize]);
            tokio::task::yield_now().await;
        }
        m.metrics().vfs_prefetched.get() - before
    };
    assert!((75 * START..=78 * START).contains(&prefetched_for(4096).await));
    // A file's start may be asked for before the file is within the window. The cache fetches it once.
    assert!((75 * BYTES..=78 * (BYTES + START)).contains(&prefetched_for(BYTES).await));
    assert!(prefetched_for(4096).await <= 30 * BYTES + 78 * START);
}

#[tokio::test]
async fn the_kernels_read_ahead_within_a_scattered_piece_starts_no_more() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let (node, handle) = m.file("f").await;
    for mib in 0..32u64 {
        m.put((node, handle), mib << 20, vec![1; 1 << 20]).await;
    }
    m.fsync(handle, false).await.unwrap();
    let fill = async |mut offset: u64, requests_kib: &[u32]| {
        for len in requests_kib.iter().map(|kib| kib << 10) {
            m.read_for(ReadArgs { node, handle, offset, len }, ReadKind::Fill).await.unwrap();
            offset += u64::from(len);
            tokio::task::yield_now().await;
        }
        m.metrics().vfs_prefetched.get()
    };

    // The requests of Linux for 256 KiB in calls of 16 KiB.
    for mib in [20, 5, 28, 12] {
        assert_eq!(fill(mib << 20, &[16, 64, 128, 256, 512]).await, 0);
    }
    assert!(fill(4 << 20, &[1024; 6]).await >= 8 << 20);
}

/// Sends a fill of `len` bytes for each offset. Returns the bytes that were asked for ahead meanwhile.
async fn prefetched_for(m: &Mount, node: holdfast_fs_vfs::NodeId, offsets: impl Iterator<Item = u64>, len: u32) -> u64 {
    let before = m.metrics().vfs_prefetched.get();
    let handle = m.open_as(node, libc::O_RDONLY).await;
    for offset in offsets {
        m.read_for(ReadArgs { node, handle, offset, len }, ReadKind::Fill).await.unwrap();
        tokio::task::yield_now().await;
    }
    m.release(handle);
    m.metrics().vfs_prefetched.get() - before
}

async fn stored_file(m: &Mount, mib: u64) -> holdfast_fs_vfs::NodeId {
    let file = m.file("f").await;
    for mib in 0..mib {
        m.put_direct(file, mib << 20, vec![1; 1 << 20]).await;
    }
    m.fsync(file.1, false).await.unwrap();
    file.0
}

#[tokio::test]
async fn adjacent_faults_fetch_their_record_and_random_pages_fetch_nothing_more() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let node = stored_file(&m, 64).await;
    let records = |pages: u64| (0..15).flat_map(move |record| (0..pages).map(move |page| ((1 + record * 7 % 15) << 22) + (page << 12)));

    assert_eq!(prefetched_for(&m, node, records(1), 4096).await, 0);
    assert_eq!(prefetched_for(&m, node, records(2), 4096).await, 0);
    assert_eq!(prefetched_for(&m, node, records(25), 4096).await, 14 * (128 << 10));
}

#[tokio::test]
async fn read_ahead_skips_what_the_kernel_has_until_it_asks_for_that_again() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let node = stored_file(&m, 48).await;
    let mibs = |range: std::ops::Range<u64>| range.map(|mib| mib << 20);

    prefetched_for(&m, node, mibs(16..48), 1 << 20).await;
    assert!((8 << 20..=16 << 20).contains(&prefetched_for(&m, node, mibs(0..16), 1 << 20).await));
    assert!(prefetched_for(&m, node, mibs(0..48), 1 << 20).await >= 44 << 20);
}

#[tokio::test(start_paused = true)]
async fn a_long_overwrite_is_published_as_it_goes_and_a_first_write_is_not() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.fsync(f.1, false).await.unwrap();
    let data = AlignedBuf::zeroed(1 << 20).freeze();
    for early_publishes in [0, 1] {
        let before = m.metrics().vfs_publishes.get();
        for mib in 0..100 {
            m.put_direct(f, mib << 20, data.clone()).await;
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        assert_eq!(m.metrics().vfs_publishes.get() - before, early_publishes);
        m.fsync(f.1, false).await.unwrap();
    }
}
