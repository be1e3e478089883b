//! File locks of remote sessions on three replicas, through lost messages and failovers. Time is simulated.

use super::group::Group;
use super::rig::*;
use crate::testing::seeds;
use futures::future::{join, join_all};
use holdfast_meta_client::locks::LockMode::{Exclusive, Shared, Unlocked};
use holdfast_meta_client::locks::{Lock, LockChange, LockClass, LockMode, LockOutcome, LockOwner, LockTest};
use holdfast_objstore_proto::meta::MetaError;
use holdfast_objstore_proto::{BucketId, InodeId};
use holdfast_objstore_rpc::Service;
use holdfast_objstore_rpc::sim::{Direction, Faults, Verdict};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::sleep;

const BUCKET: BucketId = BucketId(1);

fn lock(mode: LockMode) -> Lock {
    Lock::whole_file(LockOwner { ino: InodeId(99), class: LockClass::Record, id: 1 }, mode)
}

async fn take(client: &Client, mode: LockMode) {
    take_on(client, lock(mode).owner.ino, mode).await;
}

pub async fn take_on(client: &Client, ino: InodeId, mode: LockMode) {
    let (locks, lock) = (client.meta.locks().unwrap(), Lock::whole_file(LockOwner { ino, ..lock(mode).owner }, mode));
    while locks.change(LockChange::Raise(BUCKET, lock)).await.unwrap() != LockOutcome::Applied {
        locks.test(LockTest { bucket: BUCKET, lock, wait: true }).await.unwrap();
    }
}

async fn lower(client: &Client, mode: LockMode) {
    assert_eq!(client.meta.locks().unwrap().change(LockChange::Lower(lock(mode))).await, Ok(LockOutcome::Applied));
}

#[tokio::test(start_paused = true)]
async fn a_lock_has_one_holder_despite_faults_and_failovers() {
    for seed in seeds(0..4) {
        let g = Group::new(seed).await;
        let mounts = [g.mount("a").await, g.mount("b").await, g.mount("c").await];
        g.net.set_faults(Faults::lossy());

        let counter = Cell::new(0);
        let increment = async |mount: &Client| {
            for round in 0..10 {
                take(mount, Exclusive).await;
                let before = counter.get();
                sleep(Duration::from_millis(if round % 5 == 1 { 3000 } else { 20 })).await;
                counter.set(before + 1);
                lower(mount, Unlocked).await;
            }
        };

        let failovers = async {
            for _ in 0..3 {
                sleep(Duration::from_secs(3)).await;
                g.fail_over().await;
            }
        };

        join(join_all(mounts.iter().map(&increment)), failovers).await;
        assert_eq!(counter.get(), 30, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_downgrade_whose_reply_was_lost_is_reclaimed_as_shared() {
    let g = Group::new(1).await;
    let (a, b) = (g.mount("a").await, g.mount("b").await);
    take(&a, Exclusive).await;
    // This recalls the file, so the downgrade goes to the leader.
    assert!(b.meta.locks().unwrap().test(LockTest { bucket: BUCKET, lock: lock(Shared), wait: false }).await.unwrap().is_some());

    let old = g.leader().await;
    g.net.intercept(|e| if (e.service, e.direction) == (Service::Lease, Direction::Reply) { Verdict::Hold } else { Verdict::Deliver });

    let failover = async {
        let session = old.core.sessions.lock()[&b.meta.session().0].clone();
        assert_eq!(old.core.test_lock(&session, LockTest { bucket: BUCKET, lock: lock(Shared), wait: true }).await, Ok(None));
        g.net.isolate("a");
        g.net.clear_intercept();
        // The call of `b` waits for the commit of `a`.
        let outage = async {
            sleep(Duration::from_millis(500)).await;
            g.fail_over().await;
            sleep(Duration::from_secs(3)).await;
            g.net.rejoin("a");
        };
        join(take(&b, Shared), outage).await;
    };

    join(lower(&a, Shared), failover).await;
    for mount in [&a, &b] {
        let conflict = mount.meta.locks().unwrap().test(LockTest { bucket: BUCKET, lock: lock(Exclusive), wait: false }).await;
        assert_eq!(conflict.unwrap().unwrap().1, lock(Shared));
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreclaimed_lock_moves_only_after_its_holders_lease() {
    let g = Group::new(1).await;
    let (a, b) = (g.mount("a").await, g.mount("b").await);
    take(&a, Exclusive).await;
    g.net.isolate("a");
    g.fail_over().await;
    take(&b, Exclusive).await;
    assert_eq!(a.meta.lease_left(), Some(Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn a_reversed_lock_range_ends_only_its_session() {
    let g = Group::new(1).await;
    let (a, b) = (g.mount("a").await, g.mount("b").await);
    take(&a, Exclusive).await;
    let reversed = Lock { start: 9, end: 1, ..lock(Unlocked) };
    assert_eq!(a.meta.locks().unwrap().change(LockChange::Lower(reversed)).await, Err(MetaError::Evicted));
    take(&b, Exclusive).await;
}
