//! Lost data ends the file. It never becomes zeros before later data.

use crate::rig::*;
use holdfast_fs_vfs::{Config, Error, HandleId, NodeId};
use holdfast_objstore_client::fake::Point;
use holdfast_objstore_proto::InodeId;

const CHUNK: usize = 4 << 20;

/// The lengths of the runs of equal bytes in the file. The committed size must agree.
async fn runs(rig: &Rig, m: &Mount, f: (NodeId, HandleId)) -> Vec<(u8, usize)> {
    assert_eq!(m.fsync(f.1, false).await, Ok(()));
    let size = m.size(f.0).await;
    let data = m.get(f, 0, size as u32).await;
    assert_eq!(soon(rig.admin.getattr(InodeId(f.0.0))).await.unwrap().0.size, size);
    data.chunk_by(|a, b| a == b).map(|run| (run[0], run.len())).collect()
}

#[tokio::test]
async fn a_failed_write_ends_the_file_but_keeps_what_was_committed() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 100]).await;
    m.fsync(f.1, false).await.unwrap();
    let hold = rig.fake.hold(Point::Write);
    m.put(f, 0, vec![2; CHUNK]).await;
    soon(rig.fake.parked(Point::Write, 1)).await;
    rig.fake.fail_next(Point::Write, lost());
    m.put(f, CHUNK as u64, vec![3; 100]).await;
    drop(hold);
    soon(async {
        while m.dropped_writes() == 0 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(m.fsync(f.1, false).await, Err(Error::Io));
    assert_eq!(runs(&rig, &m, f).await, [(1, 100)]);
    m.put(f, 100, vec![4; 100]).await;
    assert_eq!(runs(&rig, &m, f).await, [(1, 100), (4, 100)]);
}

#[tokio::test]
async fn a_failed_flush_ends_the_file_at_the_lost_stripe() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    for n in 0..3 {
        m.put(f, n * CHUNK as u64, vec![n as u8 + 1; CHUNK]).await;
        rig.left(n as usize + 1).await;
    }
    holdfast_objstore_client::Objects::delete(&*rig.fake, vec![rig.fake.stripes()[1].clone()]).await.unwrap();
    assert_eq!(m.fsync(f.1, false).await, Err(Error::Io));
    assert_eq!(runs(&rig, &m, f).await, [(1, CHUNK)]);
}

#[tokio::test]
async fn a_write_that_waits_during_a_loss_reports_it() {
    let rig = Rig::new().await;
    let m = rig.mount_with(64 << 20, Config { inode_dirty_bytes_max: 1 << 20, ..Config::default() }).await;
    let f = m.file("f").await;
    let hold = rig.fake.hold(Point::Write);
    rig.fake.fail_next(Point::Write, lost());
    m.put(f, 0, vec![1; CHUNK]).await;
    let release = async {
        while m.metrics().vfs_inode_waits.get() == 0 {
            tokio::task::yield_now().await;
        }
        drop(hold);
    };
    let (written, ()) = soon(async { tokio::join!(m.write(m.args(f, CHUNK as u64, vec![2; 100])), release) }).await;
    assert_eq!((written, m.fsync(f.1, false).await), (Err(Error::Io), Err(Error::Io)));
    assert_eq!(runs(&rig, &m, f).await, []);
}
