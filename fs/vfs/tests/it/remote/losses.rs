//! What the other mounts find when one mount is lost.

use super::locks::{byte, lock};
use super::shares::{File, create};
use super::{Cluster, LEASE, SECOND, open};
use crate::rig::*;
use holdfast_fs_vfs::ledger::{self, Ledger, Record};
use holdfast_fs_vfs::locks::LockMode::{Exclusive, Shared, Unlocked};
use holdfast_fs_vfs::locks::LockReply::{Done, WouldBlock};
use holdfast_fs_vfs::locks::{LockArgs, LockClass};
use holdfast_fs_vfs::{Config, Error, ROOT, RenameArgs, Result, WriteArgs};
use holdfast_objstore_client::fake::Point;
use holdfast_objstore_rpc::sim::Faults;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::time::sleep;

/// Long enough for the leader to learn that a closed file is finished.
const SETTLE: std::time::Duration = std::time::Duration::from_secs(4);

impl Cluster {
    pub(super) async fn lose(&self, mount: &str) {
        self.net.isolate(mount);
        sleep(2 * LEASE).await;
    }
}

async fn close(mount: &Mount, file: File) {
    mount.flush(file.1).await.unwrap();
    mount.release(file.1);
}

async fn replace(mount: &Mount, from: &str, to: &str) -> Result<()> {
    mount.rename(RenameArgs { parent: ROOT, name: name(from), new_parent: ROOT, new_name: name(to), flags: 0 }).await
}

/// The result of a write through a new descriptor.
async fn write_once(mount: &Mount, name: &str, flags: i32) -> Result<u32> {
    let node = mount.find(ROOT, name).await.unwrap().attr.node;
    let file = (node, mount.open_as(node, libc::O_WRONLY | flags).await);
    let written = mount.write(mount.args(file, 0, "x")).await;
    close(mount, file).await;
    written
}

async fn contents(mount: &Mount, name: &str) -> Option<Vec<u8>> {
    Some(mount.all(mount.find(ROOT, name).await?.attr.node).await)
}

#[tokio::test(start_paused = true)]
async fn fsync_covers_the_writes_of_mounts_that_took_the_file_from_it() {
    for writers in 1..=2 {
        let c = Cluster::new(1).await;
        let syncer = c.mount("c").await;
        let kept = syncer.file("f").await;
        let mounts = [c.mount("a").await, c.mount("b").await];
        let files = [open(&mounts[0], "f").await, open(&mounts[writers - 1], "f").await];
        for at in 0..20 {
            mounts[at % writers].put(files[at % writers], at as u64 * 1000, vec![7; 1000]).await;
        }
        syncer.fsync(kept.1, false).await.unwrap();
        c.net.isolate("a");
        c.lose("b").await;
        assert_eq!(syncer.get(kept, 0, 30_000).await, [7; 20_000]);
    }
}

#[tokio::test(start_paused = true)]
async fn fsync_of_a_directory_covers_the_names_that_another_mount_has_queued() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    b.names(ROOT).await;
    a.mkdir(ROOT, "new").await;
    b.fsyncdir(ROOT).await.unwrap();
    c.lose("a").await;
    assert!(b.find(ROOT, "new").await.is_some());
}

#[tokio::test(start_paused = true)]
async fn an_fsync_that_waits_for_a_dead_writer_fails() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["vfs.foreign_loss"]);
    let c = Cluster::new(1).await;
    let [(a, on_a), (b, on_b)] = c.sharers(100).await;
    a.put(on_a, 0, "lost").await;
    c.net.isolate("0");
    assert_eq!(b.fsync(on_b.1, false).await, Err(Error::Io));
}

#[tokio::test(start_paused = true)]
async fn a_file_with_a_lost_mounts_hole_replaces_nothing_until_a_descriptor_has_reported_it() {
    let c = Cluster::new(1).await;
    let [(a, on_a), (b, on_b)] = c.sharers(4).await;
    create(&b, "doc").await;
    a.put(on_a, 0, "lost").await;
    b.put(on_b, 4, "kept").await;
    close(&b, on_b).await;
    c.net.isolate("0");
    for _ in 0..2 {
        assert_eq!(replace(&b, "f", "doc").await, Err(Error::Io));
    }
    let later = c.mount("later").await;
    assert_eq!(replace(&later, "f", "doc").await, Err(Error::Io));
    assert_eq!(contents(&b, "doc").await.unwrap(), b"doc");
    assert_eq!(write_once(&later, "f", 0).await, Err(Error::Io));
    sleep(SETTLE).await;
    assert_eq!(write_once(&b, "f", 0).await, Ok(1));
    assert_eq!(replace(&b, "f", "doc").await, Ok(()));
    assert_eq!(b.shutdown().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn only_the_files_that_a_lost_mount_was_writing_report_an_error() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["meta.loss_reported"]);
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    create(&a, "finished").await;
    create(&a, "reopened").await;
    let files = [a.file("open").await, a.file("emptied").await];
    sleep(SETTLE).await;
    for file in files {
        a.put(file, 0, "lost").await;
    }
    assert_eq!(write_once(&a, "reopened", 0).await, Ok(1));
    c.lose("a").await;
    assert_eq!(write_once(&b, "finished", 0).await, Ok(1));
    assert_eq!(write_once(&b, "emptied", libc::O_TRUNC).await, Ok(1));
    for name in ["open", "reopened"] {
        assert_eq!([write_once(&b, name, 0).await, write_once(&b, name, 0).await], [Err(Error::Io), Ok(1)], "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_evicted_mount_reports_its_own_loss_once_whatever_the_others_have_reported() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    create(&a, "f").await;
    a.syncfs().await.unwrap();
    let file = open(&a, "f").await;
    a.put(file, 0, "lost").await;
    c.lose("a").await;
    a.release(file.1);
    assert_eq!([write_once(&b, "f", 0).await, write_once(&b, "f", libc::O_TRUNC).await], [Err(Error::Io), Ok(1)]);
    c.net.heal();
    sleep(2 * LEASE).await;
    assert_eq!([write_once(&a, "f", 0).await, write_once(&a, "f", 0).await], [Err(Error::Io), Ok(1)]);
}

#[tokio::test(start_paused = true)]
async fn a_mount_that_stops_with_unsynced_data_is_reported_and_one_that_syncs_is_not() {
    for is_stalled in [false, true] {
        let c = Cluster::new(1).await;
        let a = c.mount_with("a", 256 << 20, Config { outage_timeout: Some(3 * SECOND), ..Config::default() }).await;
        let b = c.mount("b").await;
        let on_b = b.file("f").await;
        a.put(open(&a, "f").await, 0, vec![1; 100_000]).await;
        let slow_disks = is_stalled.then(|| c.fake.hold(Point::Write));
        assert_eq!(a.shutdown().await.is_err(), is_stalled);
        drop(slow_disks);
        assert_eq!(b.fsync(on_b.1, false).await.is_err(), is_stalled);
    }
}

#[tokio::test(start_paused = true)]
async fn a_mount_that_dies_with_the_leader_fails_the_writers_of_shared_files_only() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["meta.loss_unknown"]);
    let mut c = Cluster::new(1).await;
    let [(a, on_a), (b, on_b)] = c.sharers(100).await;
    let own = b.file("own").await;
    b.put(own, 0, "own").await;
    a.put(on_a, 0, "lost").await;
    c.net.isolate("0");
    c.cut_power();
    c.start().await;
    assert_eq!((b.fsync(on_b.1, false).await, b.fsync(own.1, false).await), (Err(Error::Io), Ok(())));
}

#[tokio::test(start_paused = true)]
async fn an_index_entry_does_not_outlive_the_file_that_was_closed_before_it() {
    for how in ["share", "append", "recall"] {
        let c = Cluster::new(1).await;
        let [(a, on_a), (b, on_b)] = c.sharers(100).await;
        let dir = a.mkdir(ROOT, "results").await;
        a.fsyncdir(ROOT).await.unwrap();
        if how == "recall" {
            sleep(SETTLE).await;
            a.put(on_a, 0, "-").await;
        }

        let result = a.make(dir, "result", libc::O_WRONLY).await;
        a.put(result, 0, "result").await;
        close(&a, result).await;
        a.write(WriteArgs { append: how == "append", ..a.args(on_a, 0, "entry") }).await.unwrap();
        if how == "recall" {
            b.get(on_b, 0, 5).await;
        } else {
            close(&a, on_a).await;
        }

        c.lose("0").await;
        assert!(b.get(on_b, 0, 999).await.windows(5).any(|bytes| bytes == b"entry"), "{how}");
        let dir = b.find(ROOT, "results").await.unwrap().attr.node;
        assert_eq!(b.all(b.find(dir, "result").await.expect(how).attr.node).await, b"result");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_passes_to_another_mount_after_the_holders_changes_in_other_files() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["meta.lock_handover"]);
    for (class, restarts) in [(LockClass::Record, false), (LockClass::Flock, false), (LockClass::Record, true)] {
        let mut c = Cluster::new(1).await;
        let (a, b) = (c.mount("a").await, c.mount("b").await);
        let (log, on_a) = (a.file("log").await, a.file("lock").await);
        let on_b = open(&b, "lock").await;
        let request = |file, mode| LockArgs { class, ..byte(file, 1, 0, mode) };
        assert_eq!(lock(&a, request(on_a, Exclusive)).await, Ok(Done));
        a.put(log, 0, "frames").await;
        assert_eq!(lock(&a, request(on_a, Unlocked)).await, Ok(Done));
        if restarts {
            c.cut_power();
            c.start().await;
        }
        assert_eq!(lock(&b, request(on_b, Shared)).await, Ok(Done));
        assert!(!a.has_unsynced());
        c.lose("a").await;
        assert_eq!(contents(&b, "log").await.unwrap(), b"frames");
    }
}

#[tokio::test(start_paused = true)]
async fn locks_that_do_not_pass_between_mounts_cause_no_commit() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let (on_a, on_b) = (a.file("f").await, open(&b, "f").await);
    // While both mounts hold a lock, the file is not delegated.
    assert_eq!(a.test_lock(byte(on_a, 2, 3, Shared)).await, Ok(None));
    assert_eq!((lock(&b, byte(on_b, 2, 3, Shared)).await, lock(&a, byte(on_a, 2, 3, Shared)).await), (Ok(Done), Ok(Done)));
    for mode in [Exclusive, Unlocked].repeat(5) {
        assert_eq!((lock(&a, byte(on_a, 1, 0, mode)).await, lock(&b, byte(on_b, 1, 1, mode)).await), (Ok(Done), Ok(Done)));
    }
    assert_eq!(c.service().metrics().handovers.get(), 0);
    // The leader no longer knows each released range.
    for at in 1..5000 {
        for mode in [Exclusive, Unlocked] {
            assert_eq!(lock(&a, byte(on_a, 1, 2 * at, mode)).await, Ok(Done));
        }
    }
    assert_eq!(c.service().metrics().handovers.get(), 0);
    for at in [9998, 0] {
        assert_eq!(lock(&b, byte(on_b, 1, at, Exclusive)).await, Ok(Done));
        assert_eq!(c.service().metrics().handovers.get(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_mounts_released_lock_passes_after_its_loss_is_reported() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let (log, on_b) = (b.file("log").await, b.file("lock").await);
    let on_a = open(&a, "lock").await;
    b.open_as(on_b.0, libc::O_RDWR).await;
    assert_eq!(lock(&a, byte(on_a, 1, 0, Exclusive)).await, Ok(Done));
    a.put(open(&a, "log").await, 0, "frames").await;
    assert_eq!(lock(&a, byte(on_a, 1, 0, Unlocked)).await, Ok(Done));
    c.net.isolate("a");
    assert_eq!(lock(&b, byte(on_b, 1, 0, Exclusive)).await, Ok(Done));
    assert_eq!(b.flush(log.1).await, Err(Error::Io));
}

#[tokio::test(start_paused = true)]
async fn a_mapped_page_passes_to_another_mount_after_the_writes_that_it_refers_to() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let (log, index) = (a.file("log").await, a.file("index").await);
    a.fsyncdir(ROOT).await.unwrap();
    a.put(log, 0, "frames").await;
    a.write(WriteArgs { from_cache: true, ..a.args(index, 0, "page") }).await.unwrap();
    assert_eq!(b.get(open(&b, "index").await, 0, 9).await, b"page");
    c.lose("a").await;
    assert_eq!(contents(&b, "log").await.unwrap(), b"frames");
}

#[tokio::test(start_paused = true)]
async fn no_program_attaches_to_a_lost_mounts_index_before_all_earlier_ones_have_detached() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["vfs.detached"]);
    const ATTACHED: u64 = 128;
    let c = Cluster::new(1).await;
    let (a, idle, busy) = (c.mount("a").await, c.mount("idle").await, c.mount("busy").await);
    let (on_idle, database) = (idle.file("index").await, idle.file("database").await);
    let (on_busy, on_a) = (open(&busy, "index").await, open(&a, "index").await);
    for (mount, file) in [(&idle, on_idle), (&idle, database), (&busy, on_busy), (&a, on_a)] {
        assert_eq!(lock(mount, byte(file, 1, ATTACHED, Shared)).await, Ok(Done));
    }
    assert_eq!(lock(&busy, byte(on_busy, 1, 0, Exclusive)).await, Ok(Done));
    a.put(on_a, 0, "lost").await;
    c.lose("a").await;
    for (mount, file) in [(&idle, on_idle), (&idle, database), (&busy, on_busy)].repeat(2) {
        assert_eq!(lock(mount, byte(file, 1, 1, Shared)).await, Err(Error::Io));
    }
    let newcomer = c.mount("newcomer").await;
    let file = open(&newcomer, "index").await;
    let attach = |mode| LockArgs { wait: false, ..byte(file, 1, ATTACHED, mode) };
    assert_eq!(newcomer.test_lock(attach(Exclusive)).await.unwrap().map(|lock| lock.mode), Some(Exclusive));
    assert_eq!(lock(&newcomer, attach(Shared)).await, Ok(WouldBlock));
    assert_eq!(lock(&busy, byte(on_busy, 1, 0, Unlocked)).await, Ok(Done));
    assert_eq!(lock(&newcomer, attach(Exclusive)).await, Ok(Done));
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_returns_from_an_eviction_cannot_overwrite_its_successors_log() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let (index, log) = (a.file("index").await, a.file("log").await);
    a.fsyncdir(ROOT).await.unwrap();
    assert_eq!((lock(&a, byte(index, 1, 128, Shared)).await, lock(&a, byte(index, 1, 0, Exclusive)).await), (Ok(Done), Ok(Done)));
    c.lose("a").await;
    assert_eq!(write_once(&b, "log", libc::O_TRUNC).await, Ok(1));
    c.net.heal();
    assert_eq!(a.write(a.args(log, 0, "late")).await, Err(Error::Io));
    assert_eq!(contents(&b, "log").await.unwrap(), b"x");
}

/// A successor would report a loss, and refuse to read the file.
#[tokio::test(start_paused = true)]
async fn a_crash_right_after_fsync_finds_no_unsynced_record_of_the_file() {
    let c = Cluster::new(1).await;
    let memory = Arc::new(Vec::from_iter((0..1 << 16).map(|_| AtomicU64::new(0))));
    let a = c.mount_with("a", 256 << 20, Config { ledger: Ledger::new(memory.clone()), ..Config::default() }).await;
    let (file, directory) = (a.file("f").await, a.mkdir(ROOT, "d").await);

    let is_unsynced = || {
        let records = ledger::read(&memory).unwrap();
        records.iter().any(|record| matches!(record, Record::Unsynced { ino, .. } if ino.0 == file.0.0))
    };
    c.net.set_faults(Faults { delay_max: SECOND / 10, ..Faults::default() });

    let keep_the_queue_busy = async {
        for number in 0..u64::MAX {
            a.mkdir(directory, &number.to_string()).await;
            sleep(SECOND / 20).await;
        }
    };

    let update = async {
        for round in 0..50 {
            a.put(file, 0, vec![round; 100]).await;
            assert!(is_unsynced());
            a.fsync(file.1, false).await.unwrap();
            assert!(!is_unsynced(), "after round {round}");
        }
    };

    tokio::select! {
        () = keep_the_queue_busy => unreachable!(),
        () = update => {}
    }
}
