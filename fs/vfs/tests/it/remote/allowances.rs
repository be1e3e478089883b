//! The allowance for long inline writes, which heartbeats bring.

use super::*;

const WRITE: usize = 64 << 10;

#[tokio::test(start_paused = true)]
async fn a_busy_mount_fills_half_of_the_table_without_waiting_for_heartbeats() {
    let mut c = Cluster::configured(1, |config| config.state.staged_bytes_max = 2 << 20).await;
    let m = c.mount("a").await;
    let f = m.file("f").await;
    m.fsync(f.1, true).await.unwrap();

    for n in 0..40 {
        m.put(f, n * WRITE as u64, vec![n as u8; WRITE]).await;
        m.fsync(f.1, true).await.unwrap();
    }
    let inline = m.metrics().vfs_inline.get() / WRITE as u64;
    assert!((14..=17).contains(&inline), "{inline} writes");
    assert_eq!(c.fake.counts().writes_before_flush, 40 - inline);

    m.put(f, 40 * WRITE as u64, vec![40; 4096]).await;
    m.fsync(f.1, true).await.unwrap();
    assert_eq!(m.metrics().vfs_inline.get(), inline * WRITE as u64 + 4096, "a short write still finds room");

    c.cut_power();
    c.fake.crash();
    c.start().await;
    let other = c.mount("b").await;
    let read = other.all(other.find(ROOT, "f").await.unwrap().attr.node).await;
    assert!(read.len() == 40 * WRITE + 4096 && read.chunks(WRITE).enumerate().all(|(n, part)| part.iter().all(|byte| *byte == n as u8)));
}

#[tokio::test(start_paused = true)]
async fn a_mount_has_one_long_inline_write_on_its_way() {
    let c = Cluster::new(1).await;
    let m = c.mount("a").await;
    let files = [m.file("a").await, m.file("b").await, m.file("c").await];

    // The first round only asks for an allowance.
    for (inline, stripes) in [(0, 3), (WRITE, 5), (2 * WRITE, 7)] {
        for f in files {
            m.put(f, 0, vec![1; WRITE]).await;
        }
        futures::future::try_join_all(files.map(|f| m.fsync(f.1, true))).await.unwrap();
        assert_eq!((m.metrics().vfs_inline.get(), c.fake.counts().writes_before_flush), (inline as u64, stripes));
        sleep(SECOND).await;
    }
}
