//! ACLs of files whose creation is queued: what they cost, and that the mount shows what the leader will commit.

use super::{Cluster, SECOND};
use crate::rig::*;
use bytes::Bytes;
use futures::future::join;
use holdfast_fs_vfs::{Error, MknodArgs, NodeId, ROOT, SetAttrArgs, SetXattrArgs};
use holdfast_objstore_base::rng::Rng;
use holdfast_objstore_proto::meta::{Kind, XATTR_ACCESS_ACL, XATTR_DEFAULT_ACL, XattrCondition};
use tokio::time::sleep;

/// The mode, the access ACL and the default ACL.
pub(super) type Access = (u32, Option<Bytes>, Option<Bytes>);

/// An ACL with the permissions of `mode`. With a `user`, it gives that user everything, and the group's bits are its mask.
pub(super) fn acl(mode: u32, user: Option<u32>) -> Bytes {
    let bits = |shift: u32| ((mode >> shift) & 7) as u16;
    let entries: Vec<(u16, u16, u32)> = match user {
        Some(user) => vec![(1, bits(6), u32::MAX), (2, 7, user), (4, 4, u32::MAX), (16, bits(3), u32::MAX), (32, bits(0), u32::MAX)],
        None => vec![(1, bits(6), u32::MAX), (4, bits(3), u32::MAX), (32, bits(0), u32::MAX)],
    };

    let mut bytes = 2u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        bytes.extend(tag.to_le_bytes());
        bytes.extend(permissions.to_le_bytes());
        bytes.extend(id.to_le_bytes());
    }
    bytes.into()
}

impl Mount {
    pub(super) async fn set_acl(&self, node: NodeId, which: &'static [u8], value: Option<Bytes>) {
        let name = Bytes::from_static(which);
        let changed = match value {
            Some(value) => self.setxattr(node, SetXattrArgs { name, value, condition: XattrCondition::Always, clear_sgid: false }).await,
            None => self.removexattr(node, name).await,
        };
        changed.unwrap();
    }

    pub(super) async fn access_of(&self, node: NodeId) -> Access {
        let value = async |which: &[u8]| match self.getxattr(node, which).await {
            Err(Error::NoAttribute) => None,
            other => Some(other.unwrap()),
        };
        let mode = self.getattr(node, None).await.unwrap().attr.mode & 0o7777;
        (mode, value(XATTR_ACCESS_ACL).await, value(XATTR_DEFAULT_ACL).await)
    }

    /// The calls of `cp -a` for a tree without ACLs, with ten directories of 20 files.
    async fn copy_tree(&self, target: NodeId) {
        for dir in 0..10 {
            let dir = self.mkdir(target, &dir.to_string()).await;
            for file in 0..20 {
                let node = self.save(dir, &file.to_string(), b"text").await;
                self.set_acl(node, XATTR_ACCESS_ACL, Some(acl(0o640, None))).await;
            }
            self.set_acl(dir, XATTR_ACCESS_ACL, Some(acl(0o750, None))).await;
            self.set_acl(dir, XATTR_DEFAULT_ACL, None).await;
        }
        self.sync_all().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_into_a_directory_with_a_default_acl_costs_one_more_read() {
    let c = Cluster::new(1).await;
    let admin = c.mount("owner").await;
    admin.mkdir(ROOT, "plain").await;
    let team = admin.mkdir(ROOT, "team").await;
    admin.set_acl(team, XATTR_DEFAULT_ACL, Some(acl(0o770, Some(7)))).await;
    admin.shutdown().await.unwrap();

    let mut counts = Vec::new();
    for target in ["plain", "team"] {
        let mount = c.mount(target).await;
        let dir = mount.node(ROOT, target).await;
        let before = c.counts();
        mount.copy_tree(dir).await;
        counts.push(c.since(before));
        assert_eq!(mount.metrics().vfs_batches.get(), 1, "{target}");

        let reader = c.mount(&format!("{target}-reader")).await;
        let dir = reader.node(reader.node(ROOT, target).await, "9").await;
        assert_eq!(reader.access_of(dir).await, (0o750, None, None));
        assert_eq!(reader.access_of(reader.node(dir, "19").await).await, (0o640, None, None));
    }
    assert_eq!(counts[1], [counts[0][0], counts[0][1] + 1]);
}

/// Makes an entry in one of `dirs`, and changes the access of that entry or of a directory. Returns the directory and the entry.
async fn make_and_change(mount: &Mount, rng: &mut Rng, dirs: &mut Vec<NodeId>, entry: &str) -> (NodeId, NodeId) {
    let parent = dirs[rng.below(dirs.len() as u64) as usize];
    let kind = [Kind::File, Kind::File, Kind::Fifo, Kind::Dir][rng.below(4) as usize];
    let args = MknodArgs { parent, name: name(entry), kind, mode: rng.below(0o4000) as u32, rdev: 0 };
    let node = mount.mknod(WHO, args).await.unwrap().attr.node;
    dirs.extend((kind == Kind::Dir).then_some(node));

    let user = (rng.below(3) > 0).then(|| rng.below(9) as u32);
    let mode = rng.below(0o1000) as u32;
    let value = (rng.below(4) > 0).then(|| acl(mode, user));
    match rng.below(5) {
        0 => mount.set_acl(node, XATTR_ACCESS_ACL, value).await,
        1 => _ = mount.setattr(WHO, node, SetAttrArgs { mode: Some(mode), ..Default::default() }).await.unwrap(),
        2 => mount.set_acl(parent, XATTR_DEFAULT_ACL, value).await,
        _ => {}
    }
    (parent, node)
}

#[tokio::test(start_paused = true)]
async fn what_a_mount_shows_before_the_commit_is_committed_while_another_mount_changes_the_default_acl() {
    for seed in 0..8 {
        let c = Cluster::new(seed).await;
        let (a, b) = (c.mount("a").await, c.mount("b").await);
        let top = a.mkdir(ROOT, "top").await;
        assert_eq!(b.node(ROOT, "top").await, top);

        let make = async {
            let (mut rng, mut dirs, mut made) = (Rng::new(seed), vec![top], Vec::new());
            for number in 0..150 {
                let entry = format!("a{number}");
                let (parent, node) = make_and_change(&a, &mut rng, &mut dirs, &entry).await;
                made.push((parent, entry, node, a.access_of(node).await));
                sleep(SECOND / 200).await;
            }
            made
        };
        // With odd seeds, both mounts create names in `top`.
        let disturb = async {
            for round in 0..6 {
                sleep(SECOND / 10).await;
                b.set_acl(top, XATTR_DEFAULT_ACL, Some(acl(0o771 - 0o10 * round, Some(100 + round)))).await;
                for file in 0..10 * (seed % 2) {
                    b.save(top, &format!("b{round}-{file}"), b"").await;
                }
            }
        };
        let (made, ()) = join(make, disturb).await;
        a.shutdown().await.unwrap();

        let reader = c.mount("reader").await;
        reader.node(ROOT, "top").await;
        for (parent, entry, node, (mode, access, _)) in made {
            assert_eq!(reader.node(parent, &entry).await, node);
            let committed = reader.access_of(node).await;
            assert_eq!((committed.0, committed.1), (mode, access), "seed {seed}: {entry}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_default_acl_applies_to_the_next_file_of_a_mount_with_a_delegation_or_a_share() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);

    for (user, is_shared) in [(1, false), (2, false), (3, true), (4, true)] {
        b.set_acl(ROOT, XATTR_DEFAULT_ACL, Some(acl(0o740, Some(user)))).await;
        let claims = c.service().metrics().claims.get();
        for file in 0..20 {
            let node = a.save(ROOT, &format!("a{user}-{file}"), b"").await;
            assert_eq!(a.access_of(node).await, (0o640, Some(acl(0o640, Some(user))), None));
            if is_shared {
                b.save(ROOT, &format!("b{user}-{file}"), b"").await;
            }
        }
        assert!(!is_shared || c.service().metrics().claims.get() > claims);
    }
}

#[tokio::test(start_paused = true)]
async fn new_files_keep_their_acls_when_the_cache_of_attributes_is_full() {
    let c = Cluster::new(1).await;
    let a = c.mount_with("a", 16 << 20, Default::default()).await;
    let fill = a.mkdir(ROOT, "fill").await;
    for (count, kibs) in [(16, 63), (20, 0)] {
        for number in 0..count {
            let node = a.save(fill, &format!("{kibs}-{number}"), b"").await;
            let value = Bytes::from(vec![1; kibs << 10]);
            let args = SetXattrArgs { name: name("user.x"), value, condition: XattrCondition::Always, clear_sgid: false };
            a.setxattr(node, args).await.unwrap();
            a.getxattr(node, b"user.x").await.unwrap();
        }
    }
    a.sync_all().await.unwrap();

    let batches = a.metrics().vfs_batches.get();
    let team = a.mkdir(ROOT, "team").await;
    a.set_acl(team, XATTR_DEFAULT_ACL, Some(acl(0o770, Some(7)))).await;
    for file in 0..50 {
        let node = a.save(team, &file.to_string(), b"").await;
        assert_eq!(a.access_of(node).await, (0o640, Some(acl(0o640, Some(7))), None));
    }
    assert_eq!(a.metrics().vfs_batches.get(), batches);
}
