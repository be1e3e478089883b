//! Which stripes a mount writes for streams and for small files.

use crate::rig::*;
use futures::{StreamExt, stream};
use holdfast_fs_vfs::{Config, NodeId, ROOT, WriteArgs};
use holdfast_objstore_base::exec;
use holdfast_objstore_client::Error;
use holdfast_objstore_client::fake::Point;

const MIB: usize = 1 << 20;
const PHOTO: usize = 300_000;

async fn rig() -> Rig {
    let rig = Rig::new().await;
    rig.fake.set_stripe_bytes(16 << 20);
    rig
}

fn mebibytes(rig: &Rig) -> Vec<u32> {
    rig.fake.stripes().iter().map(|stripe| stripe.len >> 20).collect()
}

async fn read_elsewhere(rig: &Rig, file: &str) -> Vec<u8> {
    let m = rig.mount().await;
    let data = m.all(m.find(ROOT, file).await.unwrap().attr.node).await;
    m.shutdown().await.unwrap();
    data
}

async fn write_photos(m: &Mount, count: u64) -> Vec<NodeId> {
    let mut nodes = Vec::new();
    for n in 0..count {
        let f = m.make(ROOT, &n.to_string(), libc::O_WRONLY | libc::O_EXCL).await;
        m.put(f, 0, noise(n, PHOTO)).await;
        m.flush(f.1).await.unwrap();
        m.release(f.1);
        nodes.push(f.0);
    }
    nodes
}

#[tokio::test]
async fn streams_fill_stripes_unless_the_osds_refuse_them_and_fsync_takes_the_rest() {
    let data = noise(1, 19 * MIB);
    for (is_direct, is_refused, expected) in [(false, false, &[3, 16][..]), (true, false, &[3, 16]), (false, true, &[3, 4, 4, 4, 4])] {
        let rig = rig().await;
        let m = rig.mount().await;
        let f = m.file("f").await;

        if is_refused {
            rig.fake.fail_next(Point::Write, Error::TooLong);
        }
        for (n, piece) in (0..).zip(data.chunks(MIB).map(<[u8]>::to_vec)) {
            if is_direct {
                m.put_direct(f, n << 20, piece).await
            } else {
                m.put(f, n << 20, piece).await
            }
            if n == 15 {
                rig.left(expected.len() - 1).await;
            }
        }

        soon(m.fsync(f.1, false)).await.unwrap();
        rig.fake.crash();

        let mut found = mebibytes(&rig);
        found.sort_unstable();
        assert_eq!(found, expected);
        assert!(read_elsewhere(&rig, "f").await == data);
    }
}

#[tokio::test]
async fn a_deep_direct_stream_that_waits_beside_small_requests_is_copied_once_into_full_stripes() {
    let rig = rig().await;
    let m = rig.mount_with(512 << 20, Config::default()).await;
    let f = m.file("f").await;
    let write = async |mib: u64| {
        exec::note_small_request();
        m.write(WriteArgs { direct: true, ..m.args(f, mib << 20, vec![mib as u8; MIB]) }).await.unwrap();
    };

    let busy = rig.fake.hold(Point::Write);
    let resume = async {
        while m.metrics().vfs_backlog_waits.get() + m.metrics().vfs_inode_waits.get() == 0 {
            tokio::task::yield_now().await;
        }
        drop(busy);
    };
    soon(async { futures::join!(stream::iter(0..160).map(write).buffered(16).count(), resume) }).await;
    soon(m.fsync(f.1, false)).await.unwrap();

    assert_eq!(mebibytes(&rig), [16; 10]);
    assert_eq!(m.metrics().vfs_copied.get(), 161 << 20, "only the first run grows");
}

#[tokio::test]
async fn more_streams_than_the_budget_has_chunks_make_progress() {
    let rig = rig().await;
    let m = rig.mount_with(24 << 20, Config::default()).await;
    let write = async |n: u64| {
        let f = m.file(&n.to_string()).await;
        for mib in 0..9 {
            m.put(f, mib << 20, vec![n as u8; MIB]).await;
            assert!(m.dirty_bytes() <= 12 << 20);
            tokio::task::yield_now().await;
        }
        m.fsync(f.1, false).await.unwrap();
        assert!(m.all(f.0).await == vec![n as u8; 9 * MIB]);
    };
    soon(futures::future::join_all((1..7).map(write))).await;
}

#[tokio::test]
async fn files_that_are_written_together_share_a_stripe_until_the_last_is_gone() {
    let rig = rig().await;
    let m = rig.mount().await;
    let nodes = write_photos(&m, 20).await;
    m.sync_all().await.unwrap();
    rig.fake.crash();
    for (n, node) in (0..).zip(nodes) {
        assert_eq!(mebibytes(&rig), [5]);
        assert!(m.all(node).await == noise(n, PHOTO));
        m.resize(node, 0).await;
        m.sync_all().await.unwrap();
        rig.collect().await;
    }
    rig.left(0).await;
}

#[tokio::test]
async fn members_survive_a_failure_of_their_stripe_and_changes_while_it_is_written() {
    for (point, fails) in [(Point::Write, false), (Point::Flush, false), (Point::Write, true), (Point::Flush, true)] {
        let rig = rig().await;
        let m = rig.mount().await;
        let nodes = write_photos(&m, 4).await;

        let hold = rig.fake.hold(point);

        let change = async {
            rig.fake.parked(point, 1).await;
            assert!(m.all(nodes[3]).await == noise(3, PHOTO));
            m.put((nodes[0], m.open_as(nodes[0], libc::O_RDWR).await), 10, vec![7; 10]).await;
            match point {
                Point::Write if fails => rig.fake.fail_next(point, Error::TooLong),
                Point::Flush if fails => rig.fake.crash(),
                _ => {}
            }
            futures::join!(m.resize(nodes[1], 1000), async move { drop(hold) });
        };

        soon(async { futures::join!(m.fsyncdir(ROOT), change).0 }).await.unwrap();
        soon(m.sync_all()).await.unwrap();
        rig.collect().await;
        rig.fake.crash();

        let mut expected = [0, 1, 2, 3].map(|n| noise(n, PHOTO));
        expected[0][10..20].fill(7);
        expected[1].truncate(1000);
        for (n, data) in expected.iter().enumerate() {
            assert!(read_elsewhere(&rig, &n.to_string()).await == *data, "file {n}, {point:?}, {fails}");
        }
    }
}

#[tokio::test]
async fn a_live_mount_gives_up_the_id_of_a_failed_write() {
    let rig = rig().await;
    let m = rig.mount_with(64 << 20, Config { delete_grace: std::time::Duration::ZERO, ..Config::default() }).await;
    let f = m.file("f").await;
    rig.fake.fail_next(Point::Write, Error::TooLong);
    m.put(f, 0, noise(1, PHOTO)).await;
    soon(m.fsync(f.1, false)).await.unwrap();
    let stored = rig.fake.stripes()[0].id;
    let failed = holdfast_objstore_proto::StripeId { counter: stored.counter - 1, ..stored };
    soon(async {
        while rig.service.stripes_live(&[failed, stored]).unwrap() != [false, true] {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn small_files_beyond_the_inline_limit_share_a_coded_stripe() {
    const BYTES: usize = 12_000;
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["vfs.inline_overflow"]);
    // The room for inline data, the files, those that get no room, and their stripes.
    for (room, files, stored, stripes) in [(16 << 20, 300, 126, 1), (0, 20, 20, 1), (0, 3, 3, 3)] {
        let rig = Rig::with_inline_room(room).await;
        rig.fake.set_stripe_bytes(16 << 20);
        let m = rig.mount().await;
        for n in 0..files {
            let f = m.make(ROOT, &n.to_string(), libc::O_WRONLY | libc::O_EXCL).await;
            m.put(f, 0, noise(n, BYTES)).await;
            m.flush(f.1).await.unwrap();
            m.release(f.1);
        }
        m.fsyncdir(ROOT).await.unwrap();
        m.shutdown().await.unwrap();
        rig.fake.crash();

        let written = rig.fake.stripes();
        assert_eq!((written.len(), written.iter().map(|stripe| stripe.len as usize).sum::<usize>()), (stripes, stored * BYTES));
        assert!(stripes > 1 || written[0].code.k == 4);
        let other = rig.mount().await;
        for n in 0..files {
            assert!(other.all(other.find(ROOT, &n.to_string()).await.unwrap().attr.node).await == noise(n, BYTES), "file {n}");
        }
    }
}
