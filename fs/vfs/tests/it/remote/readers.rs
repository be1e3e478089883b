//! A read-only mount that dies together with the leader.

use super::downgrades::{load, save};
use super::{Cluster, LEASE, SECOND, open};
use crate::rig::*;
use holdfast_fs_vfs::{Config, ROOT, WriteArgs};
use holdfast_objstore_base::failpoint;
use std::pin::pin;
use tokio::time::{sleep, timeout};

async fn mount_reader(c: &Cluster) -> Mount {
    c.mount_with("reader", 256 << 20, Config { starts_read_only: true, ..Config::default() }).await
}

async fn lose_reader_and_leader(c: &mut Cluster) {
    c.net.isolate("reader");
    c.cut_power();
    c.start().await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_reader_delays_changes_and_no_read() {
    let mut c = Cluster::new(1).await;
    let (a, b, reader) = (c.mount("a").await, c.mount("b").await, mount_reader(&c).await);
    let cached = save(&a, ROOT, "cached", "one").await;
    save(&a, ROOT, "other", "two").await;
    assert_eq!(load(&reader, ROOT, "cached").await, b"one");
    lose_reader_and_leader(&mut c).await;

    assert_eq!(timeout(3 * SECOND, load(&b, ROOT, "other")).await.unwrap(), b"two");
    assert_eq!(timeout(SECOND, load(&b, ROOT, "cached")).await.unwrap(), b"one");
    let mut opening = pin!(a.open_as(cached, libc::O_WRONLY));
    assert!(timeout(LEASE / 2, &mut opening).await.is_err());
    opening.await;
    assert_eq!(reader.lease_left(), Some(std::time::Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn a_dead_reader_gives_appenders_no_error() {
    let mut c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let _reader = mount_reader(&c).await;
    let appenders = [(&a, a.file("log").await), (&b, open(&b, "log").await)];
    for (mount, log) in appenders.iter().cycle().take(6) {
        assert_eq!(mount.write(WriteArgs { append: true, ..mount.args(*log, 0, "x") }).await, Ok(1));
    }

    lose_reader_and_leader(&mut c).await;
    sleep(2 * LEASE).await;
    let synced = a.fsync(appenders[0].1.1, false).await;
    assert_eq!(synced.and(b.fsync(appenders[1].1.1, false).await), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_remounted_reader_counts_as_a_writer_after_a_failover() {
    let _reached = failpoint::must_reach(&["meta.writes_allowed"]);
    let mut c = Cluster::new(1).await;
    let (a, reader) = (c.mount("a").await, mount_reader(&c).await);
    save(&a, ROOT, "f", "old").await;
    reader.put(open(&reader, "f").await, 0, "new").await;
    lose_reader_and_leader(&mut c).await;

    let mut reading = pin!(load(&a, ROOT, "f"));
    assert!(timeout(LEASE / 2, &mut reading).await.is_err());
    c.net.heal();
    assert_eq!(reading.await, b"new");
}
