//! Quotas with mounts that buffer and queue their changes.

use crate::rig::{Mount, Rig, WHO, name, soon};
use holdfast_fs_vfs::{Error, HandleId, MknodArgs, NodeId, ROOT, RenameArgs, SetAttrArgs};
use holdfast_objstore_proto::meta::{Amount, Kind};

const MIB: u64 = 1 << 20;

impl Rig {
    async fn limit(&self, path: &str, bytes: u64, files: u64) {
        assert_eq!(soon(self.service.set_quota(&name("home"), name(path), Some(bytes), Some(files))).await, Ok(true));
    }

    fn used(&self, path: &str) -> Amount {
        assert_eq!(self.service.check().unwrap(), Vec::<String>::new());
        self.service.quota(&name("home"), path.as_bytes()).unwrap().unwrap().usage.used
    }
}

impl Mount {
    async fn add_mib(&self, file: (NodeId, HandleId)) -> Result<u32, Error> {
        soon(self.write(self.args(file, self.size(file.0).await, vec![7; MIB as usize]))).await
    }

    /// Writes until the quota refuses, and returns the size.
    async fn fill(&self, file: (NodeId, HandleId)) -> u64 {
        loop {
            if let Err(error) = self.add_mib(file).await {
                assert_eq!(error, Error::QuotaExceeded);
                return self.size(file.0).await;
            }
        }
    }

    async fn try_create(&self, parent: NodeId, n: &str) -> Result<NodeId, Error> {
        let made = soon(self.mknod(WHO, MknodArgs { parent, name: name(n), kind: Kind::File, mode: 0o644, rdev: 0 })).await;
        made.map(|entry| entry.attr.node)
    }
}

#[tokio::test]
async fn one_mount_reaches_a_limit_exactly_and_can_use_what_it_deletes() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    // The file is open and delegated before the quota exists.
    let file = m.make(ROOT, "f", libc::O_RDWR).await;
    m.add_mib(file).await.unwrap();
    rig.limit("", 20 * MIB, 0).await;
    assert_eq!(m.fill(file).await, 20 * MIB);
    m.put(file, 0, vec![1; 4096]).await;
    let grow = SetAttrArgs { size: Some(20 * MIB + 1), ..Default::default() };
    assert_eq!(m.setattr(WHO, file.0, grow).await.err(), Some(Error::QuotaExceeded));
    assert_eq!(m.write(m.args(file, 1 << 40, vec![1])).await, Err(Error::QuotaExceeded));
    assert_eq!(m.fallocate(file.1, 0, 0, 21 * MIB).await, Err(Error::QuotaExceeded));
    m.fsync(file.1, false).await.unwrap();
    assert_eq!((m.size(file.0).await, rig.used("")), (20 * MIB, Amount { bytes: 20 * MIB, files: 1 }));
    let shown = m.statfs_at(ROOT).await;
    assert_eq!((shown.blocks * 4096, shown.bavail), (20 * MIB, 0));

    m.release(file.1);
    m.unlink(ROOT, name("f")).await.unwrap();
    let next = m.make(ROOT, "g", libc::O_RDWR).await;
    m.put(next, 15 * MIB, vec![1; MIB as usize]).await;
    assert_eq!(m.fill(next).await, 20 * MIB);
    rig.limit("", 0, 0).await;
    assert_eq!(m.add_mib(next).await, Ok(MIB as u32));
}

#[tokio::test]
async fn creates_stop_at_the_limit_whether_they_are_queued_or_not() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let mut count = 0;
    for limit in [5, 400] {
        rig.limit("", 0, limit).await;
        while m.try_create(ROOT, &count.to_string()).await.is_ok() {
            count += 1;
        }
        assert_eq!(m.try_create(ROOT, "more").await, Err(Error::QuotaExceeded));
        assert_eq!(m.try_create(ROOT, "0").await, Err(Error::Exists));
        assert_eq!((count, rig.used("").files), (limit, limit));
    }
    assert!(m.metrics().vfs_queued.get() >= 390);
}

#[tokio::test]
async fn three_mounts_stay_within_the_bound_and_lose_nothing() {
    let rig = Rig::new().await;
    rig.limit("", 40 * MIB, 0).await;
    let mounts = [rig.mount().await, rig.mount().await, rig.mount().await];
    let fill = async |(n, m): (usize, &Mount)| m.fill(m.make(ROOT, &n.to_string(), libc::O_RDWR).await).await;
    let acknowledged: u64 = futures::future::join_all(mounts.iter().enumerate().map(fill)).await.into_iter().sum();
    assert!((40 * MIB..=56 * MIB).contains(&acknowledged), "{acknowledged}");
    assert_eq!(rig.used("").bytes, acknowledged);
}

#[tokio::test]
async fn a_quota_on_a_large_directory_limits_only_its_tree() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let dir = m.mkdir(ROOT, "team").await;
    for n in 0..600 {
        m.try_create(dir, &n.to_string()).await.unwrap();
    }
    let (inside, outside) = (m.make(dir, "inside", libc::O_RDWR).await, m.make(ROOT, "outside", libc::O_RDWR).await);
    rig.limit("team", 3 * MIB, 0).await;
    soon(async {
        while !rig.service.quota(&name("home"), b"team").unwrap().unwrap().is_counted {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(m.fill(inside).await, 3 * MIB);
    let new = m.make(m.mkdir(dir, "sub").await, "new", libc::O_RDWR).await;
    assert_eq!((m.add_mib(new).await, m.add_mib(outside).await), (Err(Error::QuotaExceeded), Ok(MIB as u32)));
    assert_eq!(m.link(outside.0, dir, name("link")).await.err(), Some(Error::CrossesQuota));
    let rename = RenameArgs { parent: dir, name: name("0"), new_parent: ROOT, new_name: name("0"), flags: 0 };
    assert_eq!(m.rename(rename).await, Err(Error::CrossesQuota));
    assert_eq!(rig.used("team"), Amount { bytes: 3 * MIB, files: 603 });
    assert_eq!((m.statfs_at(dir).await.blocks * 4096, m.statfs_at(ROOT).await.blocks), (3 * MIB, m.statfs().blocks));
}
