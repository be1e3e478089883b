//! File locks of remote mounts.

use super::{Cluster, LEASE, SECOND, open};
use crate::rig::*;
use futures::future::join;
use holdfast_fs_vfs::locks::LockMode::{Exclusive, Shared, Unlocked};
use holdfast_fs_vfs::locks::LockReply::{Deadlock, Done, Interrupted, WouldBlock};
use holdfast_fs_vfs::locks::{LockArgs, LockClass, LockMode, LockReply};
use holdfast_fs_vfs::{Error, HandleId, NodeId, ReadArgs, ReadKind, Result};
use std::future::pending;
use std::pin::pin;
use tokio::time::{sleep, timeout};

pub(super) fn byte(file: (NodeId, HandleId), owner: u64, at: u64, mode: LockMode) -> LockArgs {
    LockArgs { handle: file.1, class: LockClass::Record, owner, start: at, end: at, mode, pid: 7, wait: true }
}

pub(super) async fn lock(mount: &Mount, args: LockArgs) -> Result<LockReply> {
    timeout(20 * LEASE, mount.set_lock(args, pending())).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn locks_survive_an_outage_and_their_waiters_stay_interruptible() {
    let mut c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let (f, g) = (a.file("f").await, open(&b, "f").await);
    assert_eq!(lock(&a, byte(f, 1, 0, Exclusive)).await, Ok(Done));
    let outage = async {
        sleep(SECOND).await;
        c.cut_power();
        sleep(2 * LEASE).await;
    };
    assert_eq!(b.set_lock(byte(g, 1, 0, Shared), outage).await, Ok(Interrupted));
    assert_eq!(b.set_lock(byte(g, 1, 0, Shared), sleep(SECOND)).await, Ok(Interrupted));
    assert!(timeout(SECOND, a.close_locks(f.0, 2)).await.is_ok(), "a close without locks needs no leader");
    c.start().await;
    assert_eq!(lock(&b, LockArgs { wait: false, ..byte(g, 1, 0, Shared) }).await, Ok(WouldBlock));
    assert_eq!(join(lock(&b, byte(g, 1, 0, Shared)), a.close_locks(f.0, 1)).await.0, Ok(Done));
}

#[tokio::test(start_paused = true)]
async fn a_handle_that_lost_its_lock_fails_until_it_is_reopened() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let (holder, waiter, g) = (a.file("f").await, open(&a, "f").await, open(&b, "f").await);
    assert_eq!(lock(&a, byte(holder, 1, 0, Exclusive)).await, Ok(Done));
    let mut waiting = pin!(lock(&a, byte(waiter, 2, 0, Exclusive)));
    assert!(timeout(SECOND, &mut waiting).await.is_err());
    c.net.isolate("a");
    assert_eq!(lock(&b, byte(g, 1, 0, Exclusive)).await, Ok(Done));
    c.net.heal();
    for _ in 0..2 {
        assert_eq!(a.write(a.args(holder, 0, "late")).await, Err(Error::Io));
        assert_eq!(a.try_get(holder, 0, 1).await, Err(Error::Io));
        assert_eq!(lock(&a, byte(holder, 1, 5, Shared)).await, Err(Error::Io));
    }
    b.release(g.1);
    assert_eq!(waiting.await, Ok(Done));
    a.put(open(&a, "f").await, 0, "new").await;
    assert_eq!(a.get(waiter, 0, 9).await, b"new");
}

#[tokio::test(start_paused = true)]
async fn a_file_that_lost_updates_and_a_lock_is_readable_when_it_is_reopened() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let holder = a.make(holdfast_fs_vfs::ROOT, "f", libc::O_RDWR).await;
    a.put(holder, 0, "old").await;
    a.fsync(holder.1, false).await.unwrap();
    let (bystander, g) = (open(&a, "f").await, open(&b, "f").await);
    assert_eq!(lock(&a, byte(holder, 1, 0, Exclusive)).await, Ok(Done));
    a.put(holder, 0, "new").await;
    c.net.isolate("a");
    assert_eq!(lock(&b, byte(g, 1, 0, Exclusive)).await, Ok(Done));
    c.net.heal();
    assert_eq!(a.fsync(holder.1, false).await, Err(Error::Io));
    a.release(bystander.1);
    assert_eq!(a.unreadable_files(), 1);
    a.release(holder.1);
    assert_eq!(a.get(open(&a, "f").await, 0, 9).await, b"old");
}

#[tokio::test(start_paused = true)]
async fn a_cycle_of_waits_is_a_deadlock_and_a_chain_is_not() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let f = a.file("f").await;
    for owner in 1..=3 {
        assert_eq!(lock(&a, byte(f, owner, owner, Exclusive)).await, Ok(Done));
    }
    let (mut first, mut second) = (pin!(lock(&a, byte(f, 1, 2, Shared))), pin!(lock(&a, byte(f, 2, 3, Shared))));
    assert!(timeout(SECOND, &mut second).await.is_err() && timeout(SECOND, &mut first).await.is_err());
    assert_eq!(lock(&a, byte(f, 3, 1, Shared)).await, Ok(Deadlock));
    assert_eq!((lock(&a, byte(f, 3, 3, Unlocked)).await, second.await), (Ok(Done), Ok(Done)));
    assert_eq!((lock(&a, byte(f, 2, 2, Shared)).await, first.await), (Ok(Done), Ok(Done)));
}

#[tokio::test(start_paused = true)]
async fn a_closed_file_is_not_locked_although_its_release_comes_later() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    for (name, class) in [("flock", LockClass::Flock), ("ofd", LockClass::Record)] {
        let (f, g) = (a.file(name).await, open(&b, name).await);
        let attempt = |file| LockArgs { class, wait: false, ..byte(file, 1, 0, Exclusive) };
        assert_eq!(lock(&a, attempt(f)).await, Ok(Done));

        // Copies of the descriptor are closed all the time, and the lock stays.
        let closes = async {
            loop {
                a.announce_close(f.0, f.1).await;
                sleep(SECOND / 10).await;
            }
        };
        tokio::select! {
            biased;
            () = closes => {}
            reply = lock(&b, attempt(g)) => assert_eq!(reply, Ok(WouldBlock)),
        }

        a.announce_close(f.0, f.1).await;
        let release = async {
            sleep(SECOND / 10).await;
            a.release(f.1);
        };
        assert_eq!(join(lock(&b, attempt(g)), release).await.0, Ok(Done));
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_behind_read_ahead_is_awaited_after_a_recall_or_a_stall() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);

    let mut replies = Vec::new();
    for case in ["recall", "stall", "still open"] {
        let writer = a.file(case).await;
        a.put(writer, 0, vec![1; 65536]).await;
        let (node, handle) = (writer.0, a.open_as(writer.0, libc::O_RDONLY).await);
        let attempt = |file| LockArgs { class: LockClass::Flock, wait: false, ..byte(file, 1, 0, Exclusive) };
        assert_eq!(lock(&a, attempt((node, handle))).await, Ok(Done));

        a.read_for(ReadArgs { node, handle, offset: 0, len: 16384 }, ReadKind::Fill).await.unwrap();
        if case == "recall" {
            b.put(open(&b, case).await, 0, "new").await;
        }
        a.announce_close(node, handle).await;
        if case == "stall" {
            sleep(SECOND).await;
        }

        let release = async {
            sleep(if case == "still open" { SECOND } else { SECOND / 25 }).await;
            a.release(handle);
        };
        replies.push(join(lock(&a, attempt(writer)), release).await.0);
    }

    assert_eq!(replies, [Ok(Done), Ok(Done), Ok(WouldBlock)]);
}

#[tokio::test(start_paused = true)]
async fn a_read_that_outlasts_its_lock_fails() {
    let c = Cluster::without_lingering(1).await;
    let a = c.mount("a").await;
    let f = a.file("f").await;
    let args = LockArgs { handle: f.1, class: LockClass::Record, owner: 1, start: 0, end: 9, mode: Shared, pid: 1, wait: false };
    assert_eq!(a.set_lock(args, pending()).await, Ok(Done));
    c.net.isolate("a");
    sleep(2 * LEASE).await;
    assert_eq!(join(a.try_get(f, 0, 9), async { c.net.heal() }).await.0, Err(Error::Io));
}
