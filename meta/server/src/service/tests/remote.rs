//! Remote sessions under lost, repeated and late messages, and through failovers. Time is simulated.

use super::group::{Group, NODES, peer, target, until};
use super::rig::*;
use crate::testing::seeds;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{join, join_all};
use holdfast_meta_client::remote::wire::{Call, LeaseRequest, MetaReply, MetaRequest, Relayed, SessionKey, SessionService, UPLOADS_MAX};
use holdfast_meta_client::{Grant, MetaService, NoEvents, Use};
use holdfast_objstore_proto::meta::{Command, MetaError, Reply, Shape};
use holdfast_objstore_proto::{Code, InodeId};
use holdfast_objstore_rpc::sim::{Direction, Faults, Verdict};
use holdfast_objstore_rpc::{Error, Message, Network, Service};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(15);

fn truncate(ino: InodeId, number: u64) -> Command {
    Command::Truncate { ino, number, size: number, mtime: 1 }
}

async fn stamp(client: &Client, ino: InodeId) -> u64 {
    let Grant::Excl { stamp } = client.meta.acquire(ino, Use::Write).await.unwrap().1 else { panic!("no grant") };
    stamp
}

/// Applies `verdict` to the next `count` messages of the `Meta` service in one direction.
fn disturb(g: &Group, direction: Direction, mut count: usize, verdict: Verdict) {
    g.net.intercept(move |e| {
        let hit = e.service == Service::Meta && e.direction == direction && count > 0;
        count -= usize::from(hit);
        if hit { verdict } else { Verdict::Deliver }
    });
}

#[tokio::test(start_paused = true)]
async fn commands_apply_once_and_in_order_despite_faults_and_failovers() {
    for seed in seeds(0..4) {
        let g = Group::new(seed).await;
        g.net.set_faults(Faults::lossy());
        let a = g.mount("a").await;
        let file = a.file(home(&a).await, "f").await;
        for round in 0..3 {
            // Each truncation is refused unless it directly follows the one before.
            let commands = join_all((1..=40).map(|n| a.meta.submit(truncate(file, round * 40 + n))));
            let failover = async {
                sleep(Duration::from_millis(5 + 7 * round)).await;
                g.fail_over().await
            };
            let (replies, _) = join(commands, failover).await;
            assert!(replies.iter().all(Result::is_ok), "seed {seed}: {replies:?}");
        }
        assert_eq!(a.meta.getattr(file).await.unwrap().0.number, 120);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_answers_an_applied_command_before_its_admission_checks() {
    let g = Group::new(1).await;
    let s3 = g.gateway("s3").await;
    home(&s3).await;
    disturb(&g, Direction::Reply, 1, Verdict::Hold);
    let failover = async {
        until("the command is applied", || (g.net.held() == 1).then_some(())).await;
        g.fail_over().await
    };
    assert_eq!(join(s3.meta.submit(Command::DeleteBucket { name: n("home") }), failover).await.0, Ok(Reply::Done));
}

#[tokio::test(start_paused = true)]
async fn a_late_copy_of_a_refused_command_is_not_applied() {
    let g = Group::new(1).await;
    let (a, s3) = (g.mount("a").await, g.gateway("s3").await);
    a.meta.opened(home(&a).await).await.unwrap();
    disturb(&g, Direction::Request, 1, Verdict::Hold);
    assert_eq!(s3.meta.submit(Command::DeleteBucket { name: n("home") }).await, Err(MetaError::BucketInUse));
    a.meta.close_session().await;
    g.net.release();
    sleep(SECOND).await;
    assert!(s3.meta.bucket(n("home")).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn repeated_requests_open_one_session_and_count_one_handle() {
    let g = Group::new(1).await;
    g.net.intercept(|_| Verdict::Duplicate);
    let (a, leader) = (g.mount("a").await, g.leader().await);
    let root = home(&a).await;
    a.meta.opened(root).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(leader.status().sessions.iter().map(|s| s.open).collect::<Vec<_>>(), [1]);
    a.meta.closed(root);
    until("the handle is closed", || (leader.status().sessions[0].open == 0).then_some(())).await;
    assert!(is_stale(&a.meta.opened(InodeId(1 << 40)).await));
}

#[tokio::test(start_paused = true)]
async fn grants_and_open_orphans_survive_a_failover_within_three_seconds() {
    let g = Group::new(1).await;
    let (a, b, old) = (g.mount("a").await, g.mount("b").await, g.leader().await);
    let root = home(&a).await;
    let (file, orphan) = (a.file(root, "f").await, a.file(root, "orphan").await);
    a.meta.opened(orphan).await.unwrap();
    b.unlink(root, "orphan").await.unwrap();
    let before = stamp(&a, file).await;
    a.events.dirty.lock().insert(file, 77);

    let started = Instant::now();
    g.fail_over().await;
    assert_eq!(b.meta.getattr(file).await.unwrap().0.size, 77);
    assert!(started.elapsed() < 3 * SECOND);
    assert!(stamp(&a, file).await > before);

    old.deposed().await;
    assert_eq!(old.propose(Command::ForgetStripes { stripes: Vec::new() }).await, Err(MetaError::NotLeader));
    assert!(g.replicas.iter().all(|replica| replica.failure().is_none()));
    assert!(a.meta.getattr(orphan).await.is_ok());
    a.meta.closed(orphan);
    sleep(SECOND).await;
    assert!(is_stale(&a.meta.getattr(orphan).await));
}

#[tokio::test(start_paused = true)]
async fn a_dead_mount_delays_only_its_bucket_and_a_dead_gateway_only_orphans() {
    let g = Group::new(1).await;
    let (s3, dead) = (g.gateway("s3").await, g.gateway("dead gateway").await);
    let root = home(&s3).await;
    let create = Command::CreateBucket { name: n("other"), shape: Shape::Tree, code: Code::new(1, 0), owner: OWNER, mode: 0o755 };
    let Ok(Reply::Bucket(other)) = s3.meta.submit(create).await else { panic!("no bucket") };
    let mount = g.remote("dead mount").connect_mount("mount", n("home"), Arc::new(NoEvents)).await.unwrap();
    let orphan = s3.file(other.root, "f").await;
    dead.meta.opened(orphan).await.unwrap();
    g.net.isolate("dead mount");
    g.net.isolate("dead gateway");

    let started = Instant::now();
    g.fail_over().await;
    s3.unlink(other.root, "f").await.unwrap();
    assert!(started.elapsed() < 3 * SECOND);
    sleep(5 * SECOND).await;
    assert!(s3.meta.getattr(orphan).await.is_ok());
    s3.file(root, "f").await;
    assert!((LEASE..LEASE + 4 * SECOND).contains(&started.elapsed()));
    assert_eq!(mount.lease_left(), Some(Duration::ZERO));
    sleep(SECOND).await;
    assert!(is_stale(&s3.meta.getattr(orphan).await));
}

#[tokio::test(start_paused = true)]
async fn a_stopping_leader_waits_for_silent_mounts_and_for_nobody_else() {
    let g = Group::new(1).await;
    let (a, _dead, _gateway) = (g.mount("a").await, g.mount("dead").await, g.gateway("dead gateway").await);
    let (root, leader) = (home(&a).await, g.leader().await);
    g.net.isolate("dead gateway");
    sleep(3 * SECOND).await;
    assert!(leader.let_silent_mounts_expire().now_or_never().is_some());

    g.net.isolate("dead");
    sleep(5 * SECOND).await;
    assert!(tokio::time::timeout(LEASE, leader.let_silent_mounts_expire()).await.is_ok());
    assert_eq!(leader.status().sessions.len(), 1);
    g.fail_over().await;
    assert!(tokio::time::timeout(3 * SECOND, a.file(root, "f")).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_grant_moves_only_after_its_holders_lease_has_ended() {
    for cause in ["partition", "ignored recall", "revocation"] {
        let g = Group::new(1).await;
        let (a, b) = (g.mount("a").await, g.mount("b").await);
        let file = a.file(home(&a).await, "f").await;
        stamp(&a, file).await;
        a.events.stuck.store(true, SeqCst);
        if cause != "ignored recall" {
            g.net.isolate("a");
        }
        if cause == "revocation" {
            g.leader().await.evict_owners(|owner| owner == peer("a")).await;
        }
        stamp(&b, file).await;
        assert_eq!(a.meta.lease_left(), Some(Duration::ZERO), "{cause}");
        g.net.heal();
        assert_eq!(a.meta.submit(truncate(file, 1)).await, Err(MetaError::Evicted));
        assert_eq!((a.events.evicted.load(SeqCst), b.meta.getattr(file).await.unwrap().0.size), (1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_a_mount_waits_and_a_gateway_times_out() {
    let g = Group::new(1).await;
    let (a, s3) = (g.mount("a").await, g.gateway("s3").await);
    let root = home(&a).await;
    let file = a.file(root, "f").await;
    NODES[1..].iter().for_each(|node| g.net.isolate(node));
    let outage = async {
        assert!(matches!(s3.unlink(root, "absent").await, Err(MetaError::OutcomeUnknown(_))));
        assert!(matches!(s3.meta.getattr(file).await, Err(MetaError::Retry(_))));
        g.net.heal();
    };
    join(a.meta.submit(truncate(file, 1)), outage).await.0.unwrap();
    s3.unlink(root, "f").await.unwrap();
    assert_eq!(a.events.evicted.load(SeqCst) + s3.events.evicted.load(SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn a_client_can_use_neither_a_foreign_session_nor_service_commands() {
    let g = Group::new(1).await;
    let a = g.mount("a").await;
    let session = a.meta.session().0;
    for command in [Command::Evict { session }, Command::CloseSession, Command::RaiseFormatLevel { level: 9 }] {
        assert_eq!(a.meta.submit(command).await, Err(MetaError::NotPermitted));
    }
    let key = SessionKey { tenure: *g.leader().await.core.tenure.get().unwrap(), session };
    let request = Message::new(&MetaRequest { key, wait_ms: 100, sequence: None, call: Arc::new(Call::Buckets) }, Bytes::new()).unwrap();
    let channel = g.net.endpoint("b", peer("b")).channel(target(NODES[0]), Service::Meta);
    assert!(matches!(channel.call(request, SECOND).await.unwrap().value::<MetaReply>(), Ok(Err(MetaError::NotPermitted))));
    assert!(matches!(channel.call(Message::default(), SECOND).await, Err(Error::Refused(_))));
}

#[tokio::test(start_paused = true)]
async fn a_session_follows_a_leader_that_is_added_to_its_targets() {
    let g = Group::new(1).await;
    let remote = g.remote("s3");
    remote.set_targets(vec![target(NODES[0])]);
    let s3 = Client::gateway_at(&*remote).await;
    g.fail_over().await;
    sleep(SECOND).await;
    remote.set_targets(NODES.map(target).into());
    assert_eq!(s3.meta.buckets().await, Ok(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn long_answers_arrive_whole() {
    let g = Group::new(1).await;
    let s3 = g.gateway("s3").await;
    let file = s3.file(home(&s3).await, "sparse").await;
    let bucket = s3.meta.bucket(n("home")).await.unwrap().id;
    let upload = || s3.meta.submit(Command::CreateUpload { bucket, key: n("key"), info: Default::default() });
    join_all((0..UPLOADS_MAX + 5).map(|_| upload())).await;
    assert_eq!(s3.meta.uploads(bucket, n(""), None, 1000).await.unwrap().len(), UPLOADS_MAX + 5);
    for offset in [0, 1 << 31] {
        s3.send(file, offset, b"data").await.unwrap();
    }
    assert_eq!(s3.meta.extents(file, 0..1000).await.unwrap().iter().map(|e| e.offset).collect::<Vec<_>>(), [0, 1 << 31]);
}

async fn leader_address(g: &Group) -> &'static str {
    NODES[g.leader().await.term().leader as usize - 1]
}

#[tokio::test(start_paused = true)]
async fn a_mount_that_reaches_only_followers_keeps_its_session_and_answers_recalls() {
    for seed in seeds(0..4) {
        let g = Group::new(seed).await;
        let (remote, b) = (g.remote("a"), g.mount("b").await);
        let a = Client::mount_at(&*remote, "a").await;
        let file = a.file(home(&a).await, "f").await;
        g.net.set_faults(if seed % 2 == 0 { Faults::lossy() } else { Faults::default() });

        for round in 0..2 {
            // The second round follows a failover.
            g.net.partition("a", leader_address(&g).await);
            // Commands start in order, but one that waits for a recall can be overtaken.
            stamp(&a, file).await;
            let commands = join_all((1..=20).map(|n| a.meta.submit(truncate(file, round * 20 + n))));
            let replies = commands.await;
            assert!(replies.iter().all(Result::is_ok), "seed {seed}, round {round}: {replies:?}");

            sleep(2 * LEASE).await;
            let recalls = a.recalled().len();
            stamp(&b, file).await;
            assert!(a.recalled().len() > recalls, "seed {seed}");

            g.net.rejoin("a");
            g.fail_over().await;
            g.net.heal();
        }
        assert_eq!(a.meta.getattr(file).await.unwrap().0.number, 40);

        g.net.set_faults(Faults::default());
        sleep(LEASE).await;
        assert!(!remote.is_relayed(), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_opens_through_a_relay_and_returns_to_the_direct_route() {
    let g = Group::new(1).await;
    let remote = g.remote("a");
    g.net.partition("a", leader_address(&g).await);
    let a = Client::mount_at(&*remote, "a").await;
    let file = a.file(home(&a).await, "f").await;
    assert!(remote.is_relayed());
    g.net.heal();
    until("the route is direct", || (!remote.is_relayed()).then_some(())).await;
    assert!(a.meta.getattr(file).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_client_cannot_name_the_origin_of_a_relayed_request() {
    let g = Group::new(1).await;
    let head = Relayed { service: SessionService::Lease, timeout_ms: 1000, origin: Some(peer("b")) };
    let request = Message::new(&head, Message::new(&LeaseRequest::Probe, Bytes::new()).unwrap().head).unwrap();
    let channel = g.net.endpoint("a", peer("a")).channel(target(leader_address(&g).await), Service::Relay);
    assert!(matches!(channel.call(request, SECOND).await, Err(Error::Refused(_))));
}
