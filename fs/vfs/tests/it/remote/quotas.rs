//! Many mounts under one quota.

use super::{Cluster, SECOND};
use crate::rig::*;
use futures::future::join_all;
use holdfast_fs_vfs::{Error, MknodArgs, ROOT};
use holdfast_objstore_proto::meta::Kind;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn many_mounts_exceed_a_quota_of_files_by_at_most_three_percent() {
    const LIMIT: u64 = 2000;
    let c = Cluster::new(1).await;
    let mut mounts = Vec::new();
    for number in 0..32 {
        let mount = c.mount(&format!("m{number}")).await;
        let dir = mount.mkdir(ROOT, &number.to_string()).await;
        mounts.push((mount, dir));
    }
    assert_eq!(c.leader().set_quota(&name("home"), name(""), None, Some(LIMIT)).await, Ok(true));

    let fill = mounts.iter().map(async |(mount, parent)| {
        for number in 0.. {
            let file = MknodArgs { parent: *parent, name: name(&number.to_string()), kind: Kind::File, mode: 0o644, rdev: 0 };
            if let Err(error) = mount.mknod(WHO, file).await {
                return assert_eq!(error, Error::QuotaExceeded);
            }
        }
    });
    join_all(fill).await;
    sleep(2 * SECOND).await;

    let used = c.leader().quota(&name("home"), b"").unwrap().unwrap().usage.used.files;
    assert!((LIMIT..=LIMIT * 103 / 100).contains(&used), "{used} files");
}
