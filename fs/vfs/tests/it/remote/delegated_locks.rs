//! A remote mount decides the locks of a file that no other mount locks.

use super::locks::{byte, lock};
use super::shares::File;
use super::{Cluster, LEASE, SECOND, open};
use crate::rig::*;
use futures::future::join;
use holdfast_fs_vfs::locks::LockMode::{Exclusive, Shared, Unlocked};
use holdfast_fs_vfs::locks::LockReply::{Done, WouldBlock};
use holdfast_fs_vfs::locks::{LockArgs, LockClass, LockMode};
use holdfast_fs_vfs::{Error, ROOT};
use holdfast_objstore_rpc::sim::{Direction, Faults, Verdict};
use std::cell::Cell;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use tokio::time::{sleep, timeout};

impl Cluster {
    /// The requests of all mounts during `work`. The clock stands still unless it waits, so no heartbeat is due.
    pub(super) async fn messages_during(&self, work: impl Future<Output = ()>) -> u64 {
        sleep(SECOND / 7).await;
        let count = Arc::new(AtomicU64::new(0));
        let counter = count.clone();
        self.net.intercept(move |envelope| {
            counter.fetch_add(u64::from(envelope.direction == Direction::Request), SeqCst);
            Verdict::Deliver
        });
        work.await;
        // Background tasks send what the work has left to them.
        sleep(SECOND / 1000).await;
        self.net.clear_intercept();
        count.load(SeqCst)
    }

    fn grants_and_recalls(&self) -> [u64; 2] {
        [self.service().metrics().lock_delegations.get(), self.service().metrics().lock_recalls.get()]
    }

    /// The mounts `a` and `b` with one file, whose locks are delegated to `a`. None is held.
    async fn delegate_and_rival(&self) -> [(Mount, File); 2] {
        let a = self.mount("a").await;
        let b = self.mount("b").await;
        let on_a = a.file("f").await;
        let on_b = open(&b, "f").await;
        lock_and_unlock(&a, on_a, Shared).await;
        assert_eq!(self.grants_and_recalls(), [1, 0]);
        [(a, on_a), (b, on_b)]
    }
}

fn attempt(file: File, at: u64, mode: LockMode) -> LockArgs {
    LockArgs { wait: false, ..byte(file, 1, at, mode) }
}

async fn lock_and_unlock(mount: &Mount, file: File, mode: LockMode) {
    for mode in [mode, Unlocked] {
        assert_eq!(lock(mount, attempt(file, 0, mode)).await, Ok(Done));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_mount_sends_no_message_for_10_000_locks_after_the_first() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let file = a.file("f").await;
    a.syncfs().await.unwrap();
    assert_eq!(c.messages_during(lock_and_unlock(&a, file, Shared)).await, 1);

    let locks = async {
        for at in 0..10_000 {
            let class = if at % 2 == 0 { LockClass::Record } else { LockClass::Flock };
            for mode in [Exclusive, Unlocked] {
                assert_eq!(lock(&a, LockArgs { class, ..attempt(file, at, mode) }).await, Ok(Done));
            }
        }
        assert_eq!(lock(&a, attempt(file, 0, Exclusive)).await, Ok(Done));
        let rival = LockArgs { owner: 2, ..attempt(file, 0, Shared) };
        assert_eq!(lock(&a, rival).await, Ok(WouldBlock));
        assert_eq!(a.test_lock(rival).await.unwrap().map(|held| held.pid), Some(7));
        assert_eq!(join(lock(&a, LockArgs { wait: true, ..rival }), a.close_locks(file.0, 1)).await.0, Ok(Done));

        a.announce_close(file.0, file.1).await;
        a.release(file.1);
        a.locks_released(file.0, file.1).await;
        lock_and_unlock(&a, open(&a, "f").await, Exclusive).await;
    };

    assert_eq!(c.messages_during(locks).await, 0);
}

#[tokio::test(start_paused = true)]
async fn another_mount_meets_exactly_the_locks_that_a_delegate_holds() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["meta.locks_recalled"]);
    for first_call in ["test", "held", "released"] {
        let c = Cluster::new(1).await;
        let [(a, on_a), (b, on_b)] = c.delegate_and_rival().await;
        assert_eq!(lock(&a, attempt(on_a, 5, Exclusive)).await, Ok(Done));
        match first_call {
            "test" => assert_eq!(b.test_lock(attempt(on_b, 5, Shared)).await.unwrap().map(|held| (held.start, held.end)), Some((5, 5))),
            "held" => assert_eq!(lock(&b, attempt(on_b, 5, Shared)).await, Ok(WouldBlock)),
            _ => assert_eq!(lock(&b, attempt(on_b, 0, Exclusive)).await, Ok(Done)),
        }
        assert_eq!(c.grants_and_recalls(), [1, 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_is_delegated_again_after_a_quiet_period_and_the_commit_of_every_previous_holder() {
    let c = Cluster::new(1).await;
    let [(a, on_a), (b, on_b)] = c.delegate_and_rival().await;
    for _ in 0..20 {
        lock_and_unlock(&b, on_b, Shared).await;
        lock_and_unlock(&a, on_a, Shared).await;
        sleep(SECOND).await;
    }
    assert_eq!((c.grants_and_recalls(), c.service().metrics().handovers.get()), ([1, 1], 1));
    sleep(5 * SECOND).await;
    c.net.isolate("b");
    for _ in 0..2 {
        lock_and_unlock(&a, on_a, Shared).await;
        sleep(SECOND).await;
    }
    assert_eq!(c.grants_and_recalls(), [1, 1]);
    c.net.heal();
    sleep(5 * SECOND).await;
    lock_and_unlock(&a, on_a, Shared).await;
    assert_eq!((c.grants_and_recalls(), c.service().metrics().handovers.get()), ([2, 1], 2));
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_the_leader_never_saw_passes_after_the_delegates_changes() {
    for class in [LockClass::Record, LockClass::Flock] {
        let c = Cluster::new(1).await;
        let [(a, on_a), (b, on_b)] = c.delegate_and_rival().await;
        let request = |file, mode| LockArgs { class, ..attempt(file, 9, mode) };
        assert_eq!(lock(&a, request(on_a, Exclusive)).await, Ok(Done));
        a.put(a.file("log").await, 0, "frames").await;
        assert_eq!(lock(&a, request(on_a, Unlocked)).await, Ok(Done));
        assert!(a.has_unsynced());
        assert_eq!(lock(&b, request(on_b, Shared)).await, Ok(Done));
        assert!(!a.has_unsynced());
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_learns_the_locks_that_a_delegate_took_without_one() {
    let mut c = Cluster::new(1).await;
    let [(a, on_a), (b, on_b)] = c.delegate_and_rival().await;
    c.cut_power();
    assert_eq!(lock(&a, attempt(on_a, 5, Exclusive)).await, Ok(Done));
    c.start().await;
    assert_eq!(lock(&b, attempt(on_b, 5, Shared)).await, Ok(WouldBlock));
    assert_eq!(lock(&b, attempt(on_b, 0, Exclusive)).await, Ok(Done));
    assert_eq!(lock(&a, attempt(on_a, 0, Shared)).await, Ok(WouldBlock));
}

#[tokio::test(start_paused = true)]
async fn a_delegate_that_is_cut_off_keeps_the_file_for_its_lease_and_then_grants_nothing() {
    let c = Cluster::new(1).await;
    let [(a, on_a), (b, on_b)] = c.delegate_and_rival().await;
    c.net.isolate("a");
    assert_eq!(lock(&a, attempt(on_a, 5, Exclusive)).await, Ok(Done));
    assert_eq!(lock(&b, attempt(on_b, 5, Exclusive)).await, Ok(Done));
    let mut late = pin!(lock(&a, attempt(on_a, 6, Exclusive)));
    assert!(timeout(LEASE, &mut late).await.is_err());
    c.net.heal();
    assert_eq!(late.await, Err(Error::Io));
}

#[tokio::test(start_paused = true)]
async fn an_idle_delegation_is_returned_with_its_locks() {
    let c = Cluster::new(1).await;
    let [(a, on_a), (b, on_b)] = c.delegate_and_rival().await;
    assert_eq!(lock(&a, attempt(on_a, 5, Exclusive)).await, Ok(Done));
    let mut waiter = pin!(lock(&a, byte(on_a, 2, 5, Exclusive)));
    assert!(timeout(40 * SECOND, &mut waiter).await.is_err());
    assert_eq!(lock(&b, attempt(on_b, 5, Shared)).await, Ok(WouldBlock));
    assert_eq!(c.grants_and_recalls(), [1, 0]);
    assert_eq!(join(waiter, a.close_locks(on_a.0, 1)).await.0, Ok(Done));
}

#[tokio::test(start_paused = true)]
async fn a_delegates_close_is_awaited_by_the_mount_that_recalls_the_file() {
    let c = Cluster::new(1).await;
    let [(a, on_a), (b, on_b)] = c.delegate_and_rival().await;
    assert_eq!(lock(&a, attempt(on_a, 5, Exclusive)).await, Ok(Done));
    a.announce_close(on_a.0, on_a.1).await;
    let release = async {
        sleep(SECOND / 10).await;
        a.release(on_a.1);
    };
    assert_eq!(join(lock(&b, attempt(on_b, 5, Exclusive)), release).await.0, Ok(Done));
}

#[tokio::test(start_paused = true)]
async fn the_operator_sees_a_delegates_holders_and_waiters() {
    let c = Cluster::new(1).await;
    let [(a, on_a), _rival] = c.delegate_and_rival().await;
    let listed = async || {
        c.service().refresh_locks(SECOND).await;
        Vec::from_iter(c.service().locks(10).0.iter().map(|entry| (entry.lock.owner.id, entry.waited.map(|waited| waited.as_secs()))))
    };
    assert_eq!(listed().await, []);
    assert_eq!(lock(&a, attempt(on_a, 5, Exclusive)).await, Ok(Done));
    let mut waiter = pin!(lock(&a, byte(on_a, 2, 5, Exclusive)));
    assert!(timeout(3 * SECOND, &mut waiter).await.is_err());
    assert_eq!(listed().await, [(1, None), (2, Some(3))]);
    assert_eq!(join(waiter, a.close_locks(on_a.0, 1)).await.0, Ok(Done));
    sleep(2 * SECOND).await;
    c.net.isolate("a");
    assert_eq!(listed().await, [(2, None)], "a silent mount is listed as of its last heartbeat");
    assert_eq!(c.grants_and_recalls(), [1, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_reported_loss_fences_the_programs_that_attached_on_a_delegate() {
    const ATTACHED: u64 = 128;
    let c = Cluster::new(1).await;
    let [(a, on_a), (b, on_b)] = c.delegate_and_rival().await;
    b.put(on_b, 0, "lost").await;
    c.net.isolate("b");
    sleep(2 * SECOND).await;
    assert_eq!(lock(&a, attempt(on_a, ATTACHED, Shared)).await, Ok(Done));
    assert_eq!(lock(&a, attempt(on_a, 0, Exclusive)).await, Ok(Done));
    assert_eq!(c.service().locks(10).1, 0, "the leader has seen neither lock");
    assert_eq!(c.service().evict(b.session_id(), holdfast_meta_server::Release::Now, LEASE).await, Ok(true));
    let reopened = open(&a, "f").await;
    let attach = LockArgs { owner: 2, ..attempt(reopened, ATTACHED + 1, Exclusive) };
    assert_eq!(lock(&a, attach).await, Ok(WouldBlock));
    assert_eq!(lock(&a, attempt(on_a, 0, Unlocked)).await, Ok(Done));
    assert_eq!(lock(&a, attach).await, Ok(Done));
}

#[tokio::test(start_paused = true)]
async fn programs_exclude_each_other_while_grants_and_recalls_cross() {
    for seed in 0..4 {
        let c = Cluster::new(seed).await;
        let [(a, on_a), (b, on_b)] = c.delegate_and_rival().await;
        a.fsyncdir(ROOT).await.unwrap();
        c.net.set_faults(if seed % 2 == 0 { Faults::lossy() } else { Faults { delay_max: SECOND / 10, ..Faults::default() } });
        let is_held = Cell::new(false);
        let program = async |mount: &Mount, file: File, owner: u64, pause_ms: u32| {
            for _ in 0..60_000 / pause_ms {
                assert_eq!(lock(mount, byte(file, owner, 0, Exclusive)).await, Ok(Done));
                assert!(!is_held.replace(true), "seed {seed}");
                sleep(SECOND / 10).await;
                is_held.set(false);
                assert_eq!(lock(mount, byte(file, owner, 0, Unlocked)).await, Ok(Done));
                sleep(SECOND / 1000 * pause_ms).await;
            }
        };
        join(join(program(&a, on_a, 1, 500), program(&a, on_a, 2, 700)), program(&b, on_b, 1, 9000)).await;
        assert!(c.grants_and_recalls()[1] >= 3, "seed {seed}");
    }
}
