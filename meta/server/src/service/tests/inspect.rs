//! What an operator sees of remote sessions, and their eviction. Time is simulated.

use super::group::{Group, NODES, peer, target, until};
use super::locks::take_on;
use super::rig::*;
use crate::{Location, Release};
use futures::future::join;
use holdfast_meta_client::Use;
use holdfast_meta_client::locks::LockMode::Exclusive;
use holdfast_meta_client::remote::{RemoteConfig, RemoteMeta};
use holdfast_meta_core::read::PathSearch;
use holdfast_objstore_proto::meta::{Kind, MetaError};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn an_eviction_frees_a_lock_after_the_lease_unless_told_otherwise() {
    for release in [Release::AfterLease, Release::Now] {
        let g = Group::new(1).await;
        let (a, b, leader) = (g.mount("a").await, g.mount("b").await, g.leader().await);
        let (file, holder, waiter) = (a.file(home(&a).await, "f").await, a.meta.session().0, b.meta.session().0);
        take_on(&a, file, Exclusive).await;
        g.net.isolate("a");
        let operator = async {
            sleep(3 * SECOND).await;
            let (locks, total) = leader.locks(10);
            let shown = Vec::from_iter(locks.iter().map(|l| (l.session, l.lock.owner.ino, l.waited.map(|waited| waited > 2 * SECOND))));
            assert_eq!((shown, total), (vec![(holder, file, None), (waiter, file, Some(true))], 2));
            let silent = leader.clients().into_iter().filter(|client| client.silence.unwrap().0 > 2 * SECOND);
            assert_eq!(Vec::from_iter(silent.map(|client| (client.session.id, client.locks))), [(holder, 1)]);
            assert_eq!(leader.evict(holder, release, 2 * SECOND).await, Ok(release == Release::Now));
        };
        join(take_on(&b, file, Exclusive), operator).await;
        assert_eq!(a.meta.lease_left() == Some(Duration::ZERO), release == Release::AfterLease);
        assert_eq!(Vec::from_iter(leader.locks(10).0.iter().map(|l| (l.session, l.waited))), [(waiter, None)]);
        g.net.rejoin("a");
        assert_eq!(publish(&*a.meta, file, 5).await, Err(MetaError::Evicted));
        assert_eq!(leader.evict(SessionId(999), release, SECOND).await, Err(MetaError::NotFound));
    }
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_recall_is_listed_until_its_holder_is_evicted() {
    let g = Group::new(1).await;
    let (a, b, leader) = (g.mount("a").await, g.mount("b").await, g.leader().await);
    let file = a.file(home(&a).await, "f").await;
    a.meta.acquire(file, Use::Write).await.unwrap();
    a.events.stuck.store(true, SeqCst);
    let operator = async {
        let recall = until("a recall is overdue", || leader.overdue_recalls(SECOND).pop()).await;
        assert_eq!((recall.session, recall.ino), (a.meta.session().0, file));
        leader.evict(recall.session, Release::Now, SECOND).await
    };
    let (acquired, evicted) = join(b.meta.acquire(file, Use::Write), operator).await;
    assert_eq!((acquired.is_ok(), evicted, leader.overdue_recalls(Duration::ZERO)), (true, Ok(true), vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_host_is_reported_to_each_leader() {
    let g = Group::new(1).await;
    let endpoint = g.net.endpoint("a", peer("a"));
    let remote = RemoteMeta::new(endpoint, NODES.map(target).into(), Arc::new(clock()), RemoteConfig::new(1));
    remote.set_host("lap\x1btop");
    let (_mount, first) = (Client::mount_at(&*remote, "a").await, g.leader().await);
    assert_eq!(until("the host is known", || first.clients().pop()?.host).await, "lap?top");
    let second = g.fail_over().await;
    assert_eq!(until("the host is known again", || second.clients().pop()?.host).await, "lap?top");
}

#[tokio::test(start_paused = true)]
async fn paths_are_found_in_steps_of_any_size() {
    let g = Group::new(1).await;
    let (a, leader) = (g.mount("a").await, g.leader().await);
    let root = home(&a).await;
    let (top, deleted) = (a.file(root, "a").await, a.file(root, "deleted").await);
    let dir = a.create(root, "dir", Kind::Dir).await.unwrap().ino;
    a.file(dir, "other").await;
    let inner = a.create(dir, "sub", Kind::Dir).await.unwrap().ino;
    let file = a.file(inner, "f").await;
    a.meta.opened(deleted).await.unwrap();
    a.unlink(root, "deleted").await.unwrap();
    let paths = [(root, "/"), (top, "/a"), (inner, "/dir/sub/"), (file, "/dir/sub/f"), (deleted, ""), (InodeId(1 << 40), "")];
    let inodes = BTreeSet::from(paths.map(|(ino, _)| ino));
    let found = leader.locate(&inodes).unwrap();
    let mut search = leader.core.view_applied(|kv| PathSearch::new(kv, inodes).map(Ok)).unwrap();
    while !search.is_done() {
        leader.core.view_applied(|kv| search.step(kv, 1).map(Ok)).unwrap();
    }
    for (ino, path) in paths {
        let path = (!path.is_empty()).then(|| path.as_bytes().to_vec());
        assert_eq!(search.path(ino), path);
        assert_eq!(found[&ino], Location { bucket: (ino.0 != 1 << 40).then(|| n("home")), path });
    }
}
