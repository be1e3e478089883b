//! The leader's table of delegations, when the mounts want more than it holds.

use super::downgrades::count_calls;
use super::{Cluster, SECOND};
use crate::rig::*;
use holdfast_fs_vfs::{MknodArgs, ROOT};
use holdfast_objstore_proto::meta::Kind;
use std::sync::atomic::Ordering::SeqCst;
use tokio::time::sleep;

async fn look_up_all(mount: &Mount, dir: &str, count: usize) {
    let dir = mount.find(ROOT, dir).await.unwrap().attr.node;
    for number in 0..count {
        mount.find(dir, &number.to_string()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn idle_mounts_leave_a_crowded_table_to_a_busy_one() {
    let c = Cluster::configured(1, |config| config.leases.grants_max = 2400).await;
    let maker = c.mount("maker").await;
    for (dir, count) in [("old", 430), ("new", 800)] {
        let parent = maker.mkdir(ROOT, dir).await;
        for number in 0..count {
            let file = MknodArgs { parent, name: name(&number.to_string()), kind: Kind::File, mode: 0o644, rdev: 0 };
            maker.mknod(WHO, file).await.unwrap();
        }
    }
    maker.shutdown().await.unwrap();

    let mut idle = Vec::new();
    for address in ["a", "b", "c", "d"] {
        let mount = c.mount(address).await;
        look_up_all(&mount, "old", 430).await;
        idle.push(mount);
    }
    sleep(20 * SECOND).await;

    let busy = c.mount("busy").await;
    for _ in 0..2 {
        look_up_all(&busy, "new", 800).await;
        sleep(4 * SECOND).await;
    }
    let calls = count_calls(&c);
    look_up_all(&busy, "new", 800).await;
    assert_eq!(calls.load(SeqCst), 0);
}
