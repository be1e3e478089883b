//! Quotas of users and groups on remote mounts: who is stopped, and what the checks cost.

use super::{CODE, Cluster, SECOND};
use crate::rig::*;
use futures::future::join_all;
use holdfast_fs_vfs::{Caller, CreateArgs, Error, HandleId, MknodArgs, NodeId, OpenFlags, ROOT, SetAttrArgs};
use holdfast_meta_client::{MetaService, NoEvents};
use holdfast_objstore_proto::meta::QuotaOwner::{DefaultUser, Group, User};
use holdfast_objstore_proto::meta::{AccountId, Amount, Command, Kind, Owner, OwnerLimits, QuotaOwner, Shape};
use std::sync::Arc;
use tokio::time::sleep;

const MIB: u64 = 1 << 20;
const SUPERUSER: Caller = Caller { uid: 0, gid: 0, pid: 1 };

type File = (NodeId, HandleId);

pub(super) fn user(uid: u32) -> Caller {
    Caller { uid, gid: uid, pid: 1 }
}

impl Cluster {
    pub(super) async fn limit_owner(&self, bucket: &str, owner: QuotaOwner, bytes: u64, files: u64) {
        let change = OwnerLimits { owner, bytes: Some(bytes), files: Some(files) };
        assert_eq!(self.leader().set_owner_quotas(&name(bucket), vec![change]).await, Ok(true));
        while self.leader().owner_quota(&name(bucket), owner).unwrap().1 {
            sleep(SECOND / 1000).await;
        }
    }

    pub(super) fn used_by(&self, owner: QuotaOwner) -> Amount {
        assert_eq!(self.leader().check().unwrap(), Vec::<String>::new());
        self.leader().owner_quota(&name("home"), owner).unwrap().0.unwrap().usage.used
    }
}

pub(super) async fn create(mount: &Mount, caller: Caller, parent: NodeId, entry: &str) -> Result<File, Error> {
    let open = OpenFlags { flags: libc::O_RDWR, kill_suidgid: false };
    let made = mount.create(caller, CreateArgs { parent, name: name(entry), mode: 0o666, open }).await?;
    Ok((made.entry.attr.node, made.open.handle))
}

pub(super) async fn add_mib(mount: &Mount, file: File) -> Result<(), Error> {
    mount.write(mount.args(file, mount.size(file.0).await, vec![7; MIB as usize])).await.map(drop)
}

/// Writes until the quota refuses, and returns the size.
pub(super) async fn fill(mount: &Mount, file: File) -> u64 {
    loop {
        if let Err(error) = add_mib(mount, file).await {
            assert_eq!(error, Error::QuotaExceeded);
            return mount.size(file.0).await;
        }
    }
}

async fn chown(mount: &Mount, node: NodeId, uid: u32) -> Result<(), Error> {
    mount.setattr(SUPERUSER, node, SetAttrArgs { uid: Some(uid), ..Default::default() }).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn a_user_stops_exactly_at_the_limit_sees_why_and_can_use_what_it_deletes() {
    let c = Cluster::new(1).await;
    let m = c.mount("m").await;
    // The file is open and delegated before the quota exists.
    let file = create(&m, user(1), ROOT, "f").await.unwrap();
    add_mib(&m, file).await.unwrap();
    c.limit_owner("home", DefaultUser, 12 * MIB, 0).await;
    let other = create(&m, user(2), ROOT, "other").await.unwrap();
    add_mib(&m, other).await.unwrap();

    assert_eq!(fill(&m, file).await, 12 * MIB);
    assert_eq!(c.used_by(User(2)).bytes, 0, "the other user's data was not hurried");
    add_mib(&m, other).await.unwrap();
    let shown = m.quotas_of(user(1), &[], ROOT).await.unwrap();
    assert_eq!(Vec::from_iter(shown.iter().map(|(id, usage)| (*id, usage.room().bytes))), [(AccountId::Owner(User(1)), 0)]);

    m.release(file.1);
    m.unlink(ROOT, name("f")).await.unwrap();
    assert_eq!(fill(&m, create(&m, user(1), ROOT, "g").await.unwrap()).await, 12 * MIB);
}

#[tokio::test(start_paused = true)]
async fn a_lower_limit_ends_an_allowance_that_another_user_has_not_renewed() {
    let c = Cluster::new(1).await;
    let m = c.mount("m").await;
    c.limit_owner("home", DefaultUser, 0, 100_000).await;
    create(&m, user(1), ROOT, "a").await.unwrap();
    c.limit_owner("home", User(1), 0, 1).await;

    create(&m, user(2), ROOT, "b").await.unwrap();
    assert_eq!(create(&m, user(1), ROOT, "c").await.err(), Some(Error::QuotaExceeded));
}

#[tokio::test(start_paused = true)]
async fn chown_counts_buffered_data_and_a_setgid_directory_charges_its_group() {
    let c = Cluster::new(1).await;
    let m = c.mount("m").await;
    c.limit_owner("home", User(1), 2 * MIB, 0).await;
    c.limit_owner("home", Group(9), 0, 300).await;
    let file = create(&m, user(2), ROOT, "f").await.unwrap();
    for _ in 0..3 {
        add_mib(&m, file).await.unwrap();
    }
    let give_away = SetAttrArgs { uid: Some(1), ..Default::default() };
    assert_eq!(m.setattr(user(2), file.0, give_away).await.err(), Some(Error::QuotaExceeded), "only root passes a quota");
    assert_eq!(m.getattr(file.0, None).await.unwrap().attr.uid, 2);

    m.resize(file.0, MIB).await;
    chown(&m, file.0, 1).await.unwrap();
    assert_eq!(fill(&m, file).await, 2 * MIB);
    assert_eq!([User(1), User(2)].map(|owner| c.used_by(owner).bytes), [2 * MIB, 0]);

    let team = m.mkdir(ROOT, "team").await;
    m.setattr(SUPERUSER, team, SetAttrArgs { gid: Some(9), mode: Some(0o2777), ..Default::default() }).await.unwrap();
    let mut count = 1;
    while m
        .mknod(user(count % 3), MknodArgs { parent: team, name: name(&count.to_string()), kind: Kind::File, mode: 0o644, rdev: 0 })
        .await
        .is_ok()
    {
        count += 1;
    }
    assert_eq!((count, c.used_by(Group(9)).files), (300, 300));
}

#[tokio::test(start_paused = true)]
async fn one_user_on_eight_mounts_stays_within_the_bound_and_loses_nothing() {
    const LIMIT: u64 = 48 * MIB;
    let c = Cluster::new(1).await;
    c.limit_owner("home", User(1), LIMIT, 0).await;
    let mut mounts = Vec::new();
    for number in 0..8 {
        let mount = c.mount(&format!("m{number}")).await;
        let file = create(&mount, user(1), ROOT, &number.to_string()).await.unwrap();
        mounts.push((mount, file));
    }

    let accepted: u64 = join_all(mounts.iter().map(|(mount, file)| fill(mount, *file))).await.into_iter().sum();
    assert!((LIMIT..=LIMIT + 8 * 2 * MIB).contains(&accepted), "{} MiB", accepted / MIB);
    assert_eq!(c.used_by(User(1)).bytes, accepted);
    for (number, (mount, _)) in mounts.iter().enumerate() {
        add_mib(mount, create(mount, user(2), ROOT, &format!("other{number}")).await.unwrap()).await.unwrap();
    }
}

/// The requests for 1,000 small files of four users, for 64 MiB in one file, and for 100 changes of owner.
async fn requests(limited: Option<&str>) -> [u64; 3] {
    let c = Cluster::new(1).await;
    let admin = c.remote("admin").connect("admin", false, Arc::new(NoEvents)).await.unwrap();
    let owner = Owner { uid: 0, gid: 0 };
    admin.submit(Command::CreateBucket { name: name("other"), shape: Shape::Tree, code: CODE, owner, mode: 0o755 }).await.unwrap();
    if let Some(bucket) = limited {
        c.limit_owner(bucket, DefaultUser, 500 << 30, 1_000_000).await;
        c.limit_owner(bucket, Group(1), 500 << 30, 1_000_000).await;
    }
    let m = c.mount("m").await;
    let dir = m.mkdir(ROOT, "d").await;

    let mut nodes = Vec::new();
    let creates = c.messages_during(async {
        for number in 0..1000 {
            let file = create(&m, user(1 + number % 4), dir, &number.to_string()).await.unwrap();
            m.put(file, 0, vec![1; 100]).await;
            m.release(file.1);
            nodes.push(file.0);
        }
        m.fsyncdir(dir).await.unwrap();
    });
    let creates = creates.await;
    let writes = c.messages_during(async {
        let file = create(&m, user(1), dir, "large").await.unwrap();
        for _ in 0..64 {
            add_mib(&m, file).await.unwrap();
        }
        m.fsync(file.1, false).await.unwrap();
    });
    let writes = writes.await;
    let chowns = c.messages_during(async {
        for node in &nodes[..100] {
            chown(&m, *node, 9).await.unwrap();
        }
        m.fsyncdir(dir).await.unwrap();
    });
    [creates, writes, chowns.await]
}

#[tokio::test(start_paused = true)]
async fn such_quotas_cost_a_question_per_user_and_other_buckets_nothing() {
    let without = requests(None).await;
    let elsewhere = requests(Some("other")).await;
    let with = requests(Some("home")).await;
    println!("creates, writes, chowns: {without:?} without quotas, {elsewhere:?} beside them, {with:?} under them");

    assert_eq!(elsewhere, without);
    assert!(with[0] <= without[0] + 8 && with[1] <= without[1] + 2, "{with:?} {without:?}");
    assert!(without[2] < 10 && (100..110).contains(&with[2]), "{with:?} {without:?}");
}
