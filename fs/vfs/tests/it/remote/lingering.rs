//! A mount that is silent for longer than its lease.

use super::locks::{byte, lock};
use super::owner_quotas::{add_mib, create, user};
use super::{Cluster, LEASE, SECOND, open};
use crate::rig::*;
use futures::future::join;
use holdfast_fs_vfs::locks::LockArgs;
use holdfast_fs_vfs::locks::LockMode::{Exclusive, Unlocked};
use holdfast_fs_vfs::locks::LockReply::{Done, WouldBlock};
use holdfast_fs_vfs::{Config, Error, HandleId, NodeId, ROOT, SetAttrArgs, WriteArgs};
use holdfast_meta_client::{MetaService, NoEvents};
use holdfast_objstore_base::failpoint::must_reach;
use holdfast_objstore_client::fake::Point;
use holdfast_objstore_proto::meta::QuotaOwner::User;
use holdfast_objstore_proto::meta::{Command, CurrentExpiry, Lifecycle, ListQuery, ProtectionChange, Rule};
use holdfast_objstore_rpc::Service;
use holdfast_objstore_rpc::sim::{Direction, Verdict};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const PAUSE: Duration = Duration::from_secs(60);
/// Long enough for a mount to commit, downgrade and report its open files.
const IDLE: Duration = Duration::from_secs(10);
/// A request that waits for no lease ends within this time.
const AT_ONCE: Duration = Duration::from_secs(1);

type File = (NodeId, HandleId);

impl Cluster {
    async fn pause(&self, mount: &str) {
        self.net.isolate(mount);
        sleep(PAUSE).await;
    }

    async fn end_pause(&self) {
        self.net.heal();
        sleep(IDLE).await;
    }

    fn lingering(&self) -> usize {
        self.leader().clients().iter().filter(|client| client.session.is_lingering).count()
    }
}

/// Stores a file through a mount that ends afterwards.
async fn store(c: &Cluster, name: &str, text: &'static str) {
    let mount = c.mount("setup").await;
    let file = mount.file(name).await;
    mount.put(file, 0, text).await;
    mount.release(file.1);
    mount.shutdown().await.unwrap();
    c.net.crash("setup");
}

/// Two mounts, of which the first has "pending" in the file `log`, which has "synced" on the disks.
async fn with_pending_write(c: &Cluster, config: Config) -> (Mount, Mount, File) {
    store(c, "log", "synced ").await;
    let (a, b) = (c.mount_with("a", 256 << 20, config).await, c.mount("b").await);
    let log = open(&a, "log").await;
    sleep(IDLE).await;

    a.put(log, 0, "pending").await;
    (a, b, log)
}

async fn read(mount: &Mount, name: &str) -> Vec<u8> {
    mount.all(mount.find(ROOT, name).await.unwrap().attr.node).await
}

fn evictions(mount: &Mount) -> u64 {
    mount.metrics().vfs_evictions.get()
}

#[tokio::test(start_paused = true)]
async fn a_lone_mount_keeps_its_queue_its_data_and_its_locks() {
    let _paths = must_reach(&["meta.lingering", "meta.resumed"]);
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let locked = a.file("locked").await;
    assert_eq!(lock(&a, byte(locked, 1, 0, Exclusive)).await, Ok(Done));
    sleep(IDLE).await;
    let photos = a.mkdir(ROOT, "photos").await;
    let photo = a.make(photos, "1.jpg", libc::O_WRONLY).await;
    a.put(photo, 0, noise(1, 300_000)).await;

    for _ in 0..2 {
        c.pause("a").await;
        assert_eq!(c.lingering(), 1);
        c.end_pause().await;
        assert_eq!((c.lingering(), evictions(&a)), (0, 0));
    }

    assert_eq!(a.flush(photo.1).await, Ok(()));
    let b = c.mount("b").await;
    let photos = b.find(ROOT, "photos").await.unwrap().attr.node;
    assert!(b.all(b.find(photos, "1.jpg").await.unwrap().attr.node).await == noise(1, 300_000));
    assert_eq!(lock(&b, LockArgs { wait: false, ..byte(open(&b, "locked").await, 1, 0, Exclusive) }).await, Ok(WouldBlock));
}

#[tokio::test(start_paused = true)]
async fn others_change_what_a_lingering_mount_has_read_and_it_sees_that() {
    let _paths = must_reach(&["meta.revoked", "vfs.revoked"]);
    let c = Cluster::new(1).await;
    let (a, b, log) = with_pending_write(&c, Config::default()).await;
    for name in ["changed", "deleted"] {
        let file = b.file(name).await;
        b.put(file, 0, "old").await;
        b.release(file.1);
    }
    let read_only = async |name| {
        let node = a.find(ROOT, name).await.unwrap().attr.node;
        (node, a.open_as(node, libc::O_RDONLY).await)
    };
    let (changed, deleted) = (read_only("changed").await, read_only("deleted").await);
    assert_eq!((a.get(changed, 0, 9).await, a.find(ROOT, "new").await.is_some()), (b"old".to_vec(), false));
    sleep(2 * SECOND).await;
    a.put(log, 0, "PENDING").await;
    c.pause("a").await;

    let changes = async {
        b.put(open(&b, "changed").await, 0, "newer").await;
        b.unlink(ROOT, name("deleted")).await.unwrap();
        b.file("new").await;
    };
    timeout(AT_ONCE, changes).await.unwrap();
    sleep(IDLE).await;

    // These calls begin during the pause.
    let calls = async { (a.get(changed, 0, 9).await, a.find(ROOT, "new").await.is_some(), a.get(deleted, 0, 9).await) };
    assert_eq!(join(calls, c.end_pause()).await.0, (b"newer".to_vec(), true, b"old".to_vec()));
    assert_eq!((a.fsync(log.1, false).await, evictions(&a), read(&b, "log").await), (Ok(()), 0, b"PENDING".to_vec()));
}

#[tokio::test(start_paused = true)]
async fn a_change_that_began_before_the_lease_ended_evicts_no_reader() {
    let c = Cluster::new(1).await;
    let (a, b, log) = with_pending_write(&c, Config::default()).await;

    c.net.isolate("a");
    timeout(LEASE + 2 * SECOND, b.file("new")).await.unwrap();
    c.end_pause().await;
    assert_eq!((a.fsync(log.1, false).await, evictions(&a), a.find(ROOT, "new").await.is_some()), (Ok(()), 0, true));
}

#[tokio::test(start_paused = true)]
async fn a_reader_evicts_a_lingering_writer_at_once_and_the_pending_change_never_arrives() {
    let _paths = must_reach(&["meta.displaced"]);
    let c = Cluster::new(1).await;
    let (a, b, log) = with_pending_write(&c, Config::default()).await;
    c.pause("a").await;

    assert_eq!(timeout(AT_ONCE, read(&b, "log")).await.unwrap(), b"synced ");
    assert_eq!(b.fsync(open(&b, "log").await.1, false).await, Err(Error::Io), "the next writer learns of the loss");
    c.end_pause().await;
    assert_eq!((a.fsync(log.1, false).await, read(&b, "log").await), (Err(Error::Io), b"synced ".to_vec()));
    assert_eq!(a.lost_paths().paths, ["log"]);
}

#[tokio::test(start_paused = true)]
async fn a_lock_of_a_lingering_mount_passes_on_at_once() {
    for (is_delegated, is_released, wait) in [(true, false, false), (false, false, false), (false, false, true), (false, true, false)] {
        let c = Cluster::new(1).await;
        store(&c, "lock", "").await;
        let (a, b) = (c.mount("a").await, c.mount("b").await);
        let (on_a, on_b) = (open(&a, "lock").await, open(&b, "lock").await);
        if !is_delegated {
            assert_eq!(lock(&b, byte(on_b, 1, 5, Exclusive)).await, Ok(Done));
        }
        assert_eq!(lock(&a, byte(on_a, 1, 0, Exclusive)).await, Ok(Done));
        if is_released {
            assert_eq!(lock(&a, byte(on_a, 1, 0, Unlocked)).await, Ok(Done));
        }
        sleep(2 * SECOND).await;
        c.pause("a").await;

        assert_eq!(c.lingering(), 1);
        assert_eq!(timeout(AT_ONCE, lock(&b, LockArgs { wait, ..byte(on_b, 1, 0, Exclusive) })).await, Ok(Ok(Done)));
        c.end_pause().await;
        assert_eq!(evictions(&a), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_shared_outage_the_holder_gets_one_more_lease() {
    for returns in [true, false] {
        let c = Cluster::new(1).await;
        let (a, b, log) = with_pending_write(&c, Config::default()).await;
        c.net.isolate("b");
        c.pause("a").await;
        c.net.heal();
        c.net.isolate("a");

        let mut reading = pin!(read(&b, "log"));
        assert!(timeout(IDLE, &mut reading).await.is_err());
        if returns {
            c.net.heal();
        }
        assert_eq!(timeout(LEASE, reading).await.unwrap(), if returns { b"pending" } else { b"synced " });
        c.end_pause().await;
        assert_eq!((a.fsync(log.1, false).await.is_ok(), evictions(&b)), (returns, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_evicts_a_lingering_mount_at_once_and_reports_its_files() {
    let mut c = Cluster::new(1).await;
    let (a, b, log) = with_pending_write(&c, Config::default()).await;
    c.pause("a").await;
    c.cut_power();
    c.start().await;

    let on_b = timeout(LEASE / 3, open(&b, "log")).await.unwrap();
    assert_eq!(b.fsync(on_b.1, false).await, Err(Error::Io));
    c.end_pause().await;
    assert_eq!((a.fsync(log.1, false).await, read(&b, "log").await), (Err(Error::Io), b"synced ".to_vec()));
}

#[tokio::test(start_paused = true)]
async fn a_mount_that_has_resumed_outlives_a_failover() {
    let mut c = Cluster::new(1).await;
    let (a, b, log) = with_pending_write(&c, Config::default()).await;
    c.pause("a").await;
    c.end_pause().await;
    a.put(log, 7, "!").await;

    c.cut_power();
    c.start().await;
    assert_eq!((read(&b, "log").await, evictions(&a)), (b"pending!".to_vec(), 0));
}

#[tokio::test(start_paused = true)]
async fn a_loss_report_waits_for_no_lingering_mount_which_applies_it_later() {
    let c = Cluster::new(1).await;
    let (_a, b, _) = with_pending_write(&c, Config::default()).await;
    let idle = c.mount("idle").await;
    sleep(2 * SECOND).await;
    c.net.isolate("idle");
    c.pause("a").await;

    timeout(AT_ONCE, async { b.resize(b.find(ROOT, "log").await.unwrap().attr.node, 3).await }).await.unwrap();
    c.net.heal();
    c.net.isolate("a");
    assert_eq!((idle.fsync(open(&idle, "log").await.1, false).await, evictions(&idle)), (Err(Error::Io), 0));
}

#[tokio::test(start_paused = true)]
async fn some_sessions_never_linger_and_none_lingers_for_ever() {
    let fenced = Config { stops_after_eviction: true, ..Config::default() };
    let day = Duration::from_secs(86_400);
    for (linger, config) in [(day, fenced), (Duration::ZERO, Config::default()), (LEASE, Config::default())] {
        let c = Cluster::configured(1, |config| config.linger = linger).await;
        let _mounts = with_pending_write(&c, config).await;
        c.pause("a").await;
        assert_eq!(c.leader().clients().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lingering_mount_gives_way_to_a_new_mount_a_snapshot_and_the_deletion_of_its_bucket() {
    for need in ["session", "snapshot", "deletion", "space"] {
        let c = Cluster::configured(1, |config| config.sessions_max = 2).await;
        c.fake.set_bytes_max(200 << 20);
        let (_a, b, _) = with_pending_write(&c, Config::default()).await;
        c.pause("a").await;
        assert_eq!(c.lingering(), 1);

        let leader = c.leader();
        let needed = async {
            match need {
                "session" => drop(c.mount("c").await),
                "snapshot" => drop(leader.create_snapshot(&name("home"), name("now")).await.unwrap()),
                "space" => {
                    let file = b.file("filler").await;
                    let data = bytes::Bytes::from(vec![1; 1 << 20]);
                    for at in 0..120 {
                        b.write(WriteArgs { sync: true, ..b.args(file, at << 20, data.clone()) }).await.unwrap();
                        sleep(SECOND / 10).await;
                    }
                }
                _ => {
                    b.shutdown().await.unwrap();
                    leader.delete_bucket(&name("home"), holdfast_meta_server::ListedKeys::Allow).await.unwrap();
                }
            }
        };
        timeout(if need == "space" { 2 * LEASE } else { AT_ONCE }, needed).await.expect(need);
        assert_eq!(c.lingering(), 0, "{need}");
    }
}

#[tokio::test(start_paused = true)]
async fn scheduled_snapshots_go_on_beside_a_lingering_mount() {
    let c = Cluster::new(1).await;
    let (a, _b, log) = with_pending_write(&c, Config::default()).await;
    c.net.isolate("a");
    c.leader().schedule_snapshots(&name("home"), PAUSE, Some(100 * PAUSE)).await.unwrap();
    sleep(3 * PAUSE).await;

    assert!(c.leader().snapshots(&name("home")).unwrap().len() >= 3);
    c.end_pause().await;
    assert_eq!((a.fsync(log.1, false).await, evictions(&a)), (Ok(()), 0));
}

#[tokio::test(start_paused = true)]
async fn a_lifecycle_rule_skips_the_files_of_a_lingering_mount() {
    let day = 2 * PAUSE;
    let c = Cluster::configured(1, |config| config.lifecycle_day = day).await;
    c.leader().allow_lifecycle(Arc::default());
    store(&c, "old", "expires").await;
    let (a, b, log) = with_pending_write(&c, Config::default()).await;
    c.pause("a").await;

    let admin = c.remote("gateway").connect("gateway", false, Arc::new(NoEvents)).await.unwrap();
    let rules = vec![Rule { current: Some(CurrentExpiry::Days(1)), ..Rule::default() }];
    let change = ProtectionChange::Lifecycle(Some(Lifecycle { rules, document: name("<xml/>") }));
    admin.submit(Command::Protect { bucket: a.bucket().id, change }).await.unwrap();
    sleep(5 * day).await;

    assert_eq!((b.find(ROOT, "old").await.is_some(), c.lingering()), (false, 1));
    c.end_pause().await;
    assert_eq!((a.fsync(log.1, false).await, evictions(&a)), (Ok(()), 0));
}

#[tokio::test(start_paused = true)]
async fn a_deleted_file_of_a_lingering_mount_gives_way_in_its_quota() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    c.limit_owner("home", User(1), 6 << 20, 0).await;
    let save = async |mount: &Mount, entry| {
        let file = create(mount, user(1), ROOT, entry).await?;
        for _ in 0..4 {
            add_mib(mount, file).await?;
        }
        mount.fsync(file.1, false).await
    };
    assert_eq!(save(&a, "first").await, Ok(()));
    b.unlink(ROOT, name("first")).await.unwrap();
    b.fsyncdir(ROOT).await.unwrap();
    c.pause("a").await;

    assert_eq!(c.lingering(), 1);
    assert_eq!((save(&b, "second").await, c.lingering()), (Ok(()), 0));
}

#[tokio::test(start_paused = true)]
async fn a_quota_evicts_no_lingering_mount_whose_deleted_files_it_does_not_need() {
    // The small file is refused by the mount itself, and the large one by the leader.
    for (keeper, mib) in [(2, 1), (2, 16), (1, 1), (1, 16)] {
        let c = Cluster::new(1).await;
        let (a, b) = (c.mount("a").await, c.mount("b").await);
        let resize = SetAttrArgs { size: Some(mib << 20), ..Default::default() };
        c.limit_owner("home", User(1), mib << 20, 0).await;
        let kept = create(&a, user(keeper), ROOT, "kept").await.unwrap();
        a.fsync(kept.1, false).await.unwrap();
        b.unlink(ROOT, name("kept")).await.unwrap();
        let (old, new) = (create(&b, user(1), ROOT, "old").await.unwrap(), create(&b, user(1), ROOT, "new").await.unwrap());
        b.setattr(user(1), old.0, resize.clone()).await.unwrap();
        b.syncfs().await.unwrap();
        c.pause("a").await;

        b.unlink(ROOT, name("old")).await.unwrap();
        if keeper == 2 {
            assert_eq!(b.setattr(user(1), new.0, resize.clone()).await.err(), Some(Error::QuotaExceeded), "an open file counts");
        }
        b.release(old.1);
        b.forget(&[(old.0, 1)]);
        b.setattr(user(1), new.0, resize).await.unwrap();
        assert_eq!(c.lingering(), 1, "user {keeper}, {mib} MiB");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stripe_that_is_lost_during_the_pause_is_reported_and_not_committed() {
    let c = Cluster::new(1).await;
    let (a, b, log) = with_pending_write(&c, Config::default()).await;
    a.put(log, 0, noise(1, 1 << 20)).await;
    a.fsync(log.1, false).await.unwrap();
    let earlier = Vec::from_iter(c.fake.stripes().iter().map(|stripe| stripe.id));
    a.put(log, 0, noise(2, 1 << 20)).await;

    let lose = async {
        c.pause("a").await;
        c.fake.stripes().iter().filter(|stripe| !earlier.contains(&stripe.id)).for_each(|stripe| c.fake.lose(stripe.id));
        c.end_pause().await;
    };
    assert_eq!(join(lose, a.fsync(log.1, false)).await.1, Err(Error::Io));
    assert!(read(&b, "log").await == noise(1, 1 << 20));
}

/// Closes new files, which share stripes.
async fn save_photos(mount: &Mount, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let photo = mount.make(ROOT, &format!("{number}.jpg"), libc::O_WRONLY).await;
        mount.put(photo, 0, noise(number, 200_000)).await;
        mount.flush(photo.1).await.unwrap();
        mount.release(photo.1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stripe_that_was_written_ahead_and_is_lost_during_the_pause_is_not_committed() {
    let c = Cluster::new(1).await;
    c.fake.set_stripe_bytes(1 << 20);
    let a = c.mount("a").await;
    save_photos(&a, 0..2).await;
    a.syncfs().await.unwrap();
    let earlier = Vec::from_iter(c.fake.stripes().iter().map(|stripe| stripe.id));

    // The batch that waits for the leader has no stripe.
    c.net.isolate("a");
    a.mkdir(ROOT, "first").await;
    assert!(timeout(SECOND / 10, a.fsyncdir(ROOT)).await.is_err());
    timeout(AT_ONCE, save_photos(&a, 2..24)).await.unwrap();
    sleep(PAUSE).await;

    let ahead = Vec::from_iter(c.fake.stripes().into_iter().filter(|stripe| !earlier.contains(&stripe.id)));
    assert!(ahead.iter().any(|stripe| c.fake.flushed(stripe.id) == Some(true)));
    ahead.iter().for_each(|stripe| c.fake.lose(stripe.id));
    c.end_pause().await;

    assert_eq!(c.mount("b").await.names(ROOT).await.iter().filter(|name| name.ends_with(".jpg")).count(), 2);
    assert!(a.lost_paths().paths.contains(&"2.jpg".into()));
}

#[tokio::test(start_paused = true)]
async fn a_mount_commits_no_stripe_from_before_its_pause_while_the_osds_are_silent() {
    for then in ["confirmed", "lost", "read"] {
        let c = Cluster::new(1).await;
        let (a, b, log) = with_pending_write(&c, Config::default()).await;
        a.put(log, 0, noise(1, 1 << 20)).await;
        a.fsync(log.1, false).await.unwrap();
        let earlier = Vec::from_iter(c.fake.stripes().iter().map(|stripe| stripe.id));
        a.put(log, 0, noise(2, 1 << 20)).await;

        let mut sync = pin!(a.fsync(log.1, false));
        c.net.isolate("a");
        assert!(timeout(PAUSE, &mut sync).await.is_err());
        let silence = c.fake.hold(Point::Flush);
        c.net.heal();
        assert!(timeout(10 * LEASE, &mut sync).await.is_err(), "{then}");
        timeout(LEASE + 2 * SECOND, b.mkdir(ROOT, "beside")).await.unwrap();

        if then == "read" {
            assert!(timeout(LEASE + 2 * SECOND, read(&b, "log")).await.unwrap() == noise(1, 1 << 20));
            assert_eq!(timeout(3 * LEASE, sync).await, Ok(Err(Error::Io)), "the mount learns of its eviction");
            continue;
        }
        if then == "lost" {
            c.fake.stripes().iter().filter(|stripe| !earlier.contains(&stripe.id)).for_each(|stripe| c.fake.lose(stripe.id));
        }
        drop(silence);

        let (synced, kept) = if then == "lost" { (Err(Error::Io), 1) } else { (Ok(()), 2) };
        assert_eq!(timeout(AT_ONCE, sync).await, Ok(synced));
        assert!(read(&b, "log").await == noise(kept, 1 << 20), "{then}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_mount_changes_no_name_and_delays_only_the_close_of_a_writer() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let file = a.file("f").await;
    sleep(SECOND).await;
    a.mkdir(ROOT, "before").await;
    c.net.isolate("a");
    sleep(5 * SECOND / 2).await;

    assert_eq!(timeout(AT_ONCE, a.write_for(7, a.args(file, 0, "data"))).await, Ok(Ok(4)));
    assert_eq!(timeout(AT_ONCE, a.flush_for(8, file.1)).await, Ok(Ok(())), "a child closes its copy");
    let mut waiting = [
        Box::pin(async { a.flush_for(7, file.1).await.unwrap() }) as std::pin::Pin<Box<dyn Future<Output = ()>>>,
        Box::pin(async { _ = a.mkdir(ROOT, "during").await }),
    ];
    for call in &mut waiting {
        assert!(timeout(2 * SECOND, call).await.is_err());
    }

    c.net.heal();
    timeout(IDLE, futures::future::join_all(waiting)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_slow_leader_that_answers_delays_no_queued_change() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    c.net.intercept(|e| if (e.service, e.direction) == (Service::Lease, Direction::Reply) { Verdict::Hold } else { Verdict::Deliver });
    let slow_leader = async {
        loop {
            sleep(3 * SECOND / 2).await;
            c.net.release();
        }
    };
    let program = async {
        a.mkdir(ROOT, "first").await;
        for n in 0..400 {
            let made = timeout(SECOND / 100, a.mkdir(ROOT, &n.to_string())).await;
            assert!(made.is_ok() || n < 100, "{n}");
            sleep(SECOND / 10).await;
        }
    };
    tokio::select! {
        () = slow_leader => {}
        () = program => {}
    }
}

#[tokio::test(start_paused = true)]
async fn with_syncclose_a_closed_file_outlives_an_eviction() {
    let c = Cluster::new(1).await;
    let a = c.mount_with("a", 256 << 20, Config { syncclose: true, dirsync: true, ..Config::default() }).await;
    let b = c.mount("b").await;
    let (kept, cut) = (a.make(ROOT, "kept", libc::O_WRONLY).await, a.make(ROOT, "cut", libc::O_WRONLY).await);
    for file in [kept, cut] {
        a.write_for(7, a.args(file, 0, "photo")).await.unwrap();
    }
    assert_eq!(a.flush_for(7, kept.1).await, Ok(()));
    c.net.isolate("a");

    let evict = async {
        assert_eq!(timeout(2 * LEASE, read(&b, "kept")).await.unwrap(), b"photo");
        c.end_pause().await;
    };
    assert_eq!(join(a.flush_for(7, cut.1), evict).await.0, Err(Error::Io));
}

#[tokio::test(start_paused = true)]
async fn a_stat_a_common_prefix_and_a_diff_take_the_committed_state_of_a_lingering_mount() {
    // The first requests begin before the lease has ended.
    for delay in [SECOND, PAUSE] {
        let c = Cluster::new(1).await;
        let (a, b) = (c.mount("a").await, c.mount("b").await);
        let gateway = c.remote("gateway").connect("gateway", false, Arc::new(NoEvents)).await.unwrap();
        let photos = a.mkdir(ROOT, "photos").await;
        a.release(a.make(photos, "first", libc::O_WRONLY).await.1);
        c.leader().create_snapshot(&name("home"), name("before")).await.unwrap();
        a.release(a.make(photos, "second", libc::O_WRONLY).await.1);
        c.net.isolate("a");
        sleep(delay).await;

        let query = ListQuery { prefix: name(""), delimiter: Some(name("/")), after: None, keys_max: 10 };
        let (leader, home) = (c.leader(), name("home"));
        let (found, page, diff) =
            tokio::join!(b.find(ROOT, "photos"), gateway.list(a.bucket().id, query), leader.diff_snapshots(&home, b"before", None, None));
        assert_eq!((found.unwrap().attr_valid.is_zero(), page.unwrap().items.len(), diff.unwrap().differences.len()), (true, 1, 0));
        assert_eq!((b.size(photos).await, c.lingering()), (1, 1));

        c.end_pause().await;
        assert_eq!((b.size(photos).await, evictions(&a)), (2, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_mount_that_has_missed_many_revocations_drops_all_that_it_has_read() {
    let c = Cluster::configured(1, |config| config.listed_revocations_max = 2).await;
    let names = ["1", "2", "3", "4", "5"];
    for name in names {
        store(&c, name, "old").await;
    }
    let (a, b, log) = with_pending_write(&c, Config::default()).await;
    for name in names {
        assert_eq!(read(&a, name).await, b"old");
    }
    c.pause("a").await;

    for name in &names[1..] {
        b.put(open(&b, name).await, 0, "newer").await;
    }
    c.end_pause().await;

    assert_eq!(read(&a, "1").await, b"old");
    for name in &names[1..] {
        assert_eq!(read(&a, name).await, b"newer");
    }
    assert_eq!((a.fsync(log.1, false).await, evictions(&a), read(&b, "log").await), (Ok(()), 0, b"pending".to_vec()));
}
