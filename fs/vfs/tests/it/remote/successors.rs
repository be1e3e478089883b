//! Programs that start between a mount's death and the report of its lost writes.

use super::locks::{byte, lock};
use super::shares::File;
use super::{Cluster, LEASE, SECOND};
use crate::rig::*;
use holdfast_fs_vfs::locks::LockMode::{Exclusive, Unlocked};
use holdfast_fs_vfs::{Caller, Error, HandleId, NodeId, OpenFlags, ROOT, RenameArgs, Task};
use holdfast_objstore_base::clock::Clock;
use tokio::time::sleep;

impl Cluster {
    fn start_program(&self, mount: &Mount) -> Caller {
        let mut programs = mount.kernel.programs.lock();
        let id = 100 + programs.len() as u32;
        programs.push(Task { id, started_ns: self.clock.boot_ns(), begins_program: true, is_nfs_server: false });
        Caller { pid: id, ..WHO }
    }

    /// Its thread is a copy of the kernel's first one, and so begins no program.
    fn start_nfs_server(&self, mount: &Mount) -> Caller {
        let mut programs = mount.kernel.programs.lock();
        let id = 100 + programs.len() as u32;
        programs.push(Task { id, started_ns: self.clock.boot_ns(), begins_program: false, is_nfs_server: true });
        Caller { pid: id, ..WHO }
    }

    /// The mount `a` dies with unsynced writes. Returns another mount, the file, and a program that started before.
    async fn after_a_death(&self) -> (Mount, Mount, NodeId, Caller) {
        let a = self.mount("a").await;
        let b = self.mount("b").await;
        let file = a.file("f").await;
        let node = b.find(ROOT, "f").await.unwrap().attr.node;
        let earlier = self.start_program(&b);
        sleep(3 * SECOND).await;

        a.put(file, 0, "lost").await;
        self.net.isolate("a");
        sleep(SECOND).await;
        (a, b, node, earlier)
    }
}

async fn open(mount: &Mount, program: Caller, node: NodeId, flags: i32) -> File {
    (node, mount.open_for(program, node, OpenFlags { flags, kill_suidgid: false }).await.unwrap().handle)
}

#[tokio::test(start_paused = true)]
async fn only_a_later_program_is_exempt() {
    let c = Cluster::new(1).await;
    let (_a, b, node, earlier) = c.after_a_death().await;
    let [database, appender, syncer] = [(); 3].map(|()| c.start_program(&b));
    let (updated, survived, appended, synced) = tokio::join!(
        open(&b, database, node, libc::O_RDWR),
        open(&b, earlier, node, libc::O_RDWR),
        open(&b, appender, node, libc::O_WRONLY | libc::O_APPEND),
        open(&b, syncer, node, libc::O_RDWR),
    );

    assert_eq!(b.flush(updated.1).await, Ok(()));
    b.put(updated, 0, "recovered").await;
    let reopened = open(&b, database, node, libc::O_RDWR).await;
    assert_eq!(b.fsync(reopened.1, false).await, Ok(()));

    b.put(appended, 9, "appended").await;
    assert_eq!(b.fsync(appended.1, false).await, Ok(()));

    let loader = c.start_program(&b);
    assert_eq!(b.get(open(&b, loader, node, libc::O_RDONLY).await, 0, 9).await, b"recovered");
    assert_eq!(b.fsync(open(&b, loader, node, libc::O_WRONLY).await.1, false).await, Ok(()));

    // The loss is still pending.
    let opened_late = open(&b, earlier, node, libc::O_WRONLY).await;
    assert_eq!(b.fsync(synced.1, false).await, Err(Error::Io));
    for file in [survived, opened_late] {
        assert_eq!(b.write(b.args(file, 0, "x")).await, Err(Error::Io));
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_nfs_server_that_starts_after_the_loss_syncs_and_renames_without_an_error() {
    for opens_first in [false, true] {
        let c = Cluster::new(1).await;
        let (a, b) = (c.mount("a").await, c.mount("b").await);
        let file = a.file("f").await;
        b.file("doc").await;
        let node = b.find(ROOT, "f").await.unwrap().attr.node;
        let earlier = c.start_nfs_server(&b);
        sleep(3 * SECOND).await;

        a.put(file, 0, "lost").await;
        c.net.isolate("a");
        sleep(2 * LEASE).await;
        let (server, program) = (c.start_nfs_server(&b), c.start_program(&b));

        if opens_first {
            let reopened = open(&b, server, node, libc::O_RDWR).await;
            assert_eq!(b.fsync(reopened.1, false).await, Ok(()));
            b.put(reopened, 0, "sent again").await;
            assert_eq!(b.fsync(reopened.1, false).await, Ok(()));
        }

        let replace = || RenameArgs { parent: ROOT, name: "f".into(), new_parent: ROOT, new_name: "doc".into(), flags: 0 };
        assert_eq!(b.rename_for(earlier, replace()).await, Err(Error::Io));
        assert_eq!(b.rename_for(program, replace()).await, Err(Error::Io));
        assert_eq!(b.rename_for(server, replace()).await, Ok(()));

        // The loss is still pending.
        assert_eq!(b.fsync(open(&b, earlier, node, libc::O_RDWR).await.1, false).await, Err(Error::Io));
    }
}

#[tokio::test(start_paused = true)]
async fn a_mount_that_starts_after_the_report_exempts_the_same_programs() {
    let c = Cluster::new(1).await;
    let (_a, b, _, earlier) = c.after_a_death().await;
    let database = c.start_program(&b);
    sleep(2 * LEASE).await;

    let late = c.mount("c").await;
    *late.kernel.programs.lock() = std::mem::take(&mut *b.kernel.programs.lock());
    let node = late.find(ROOT, "f").await.unwrap().attr.node;
    assert_eq!(late.flush(open(&late, database, node, libc::O_RDWR).await.1).await, Ok(()));
    assert_eq!(late.flush(open(&late, earlier, node, libc::O_RDWR).await.1).await, Err(Error::Io));
}

#[tokio::test(start_paused = true)]
async fn a_later_program_that_has_had_a_lock_before_the_report_gets_the_error() {
    for takes_lock in [false, true] {
        let c = Cluster::new(1).await;
        let [(a, on_a), (b, on_b)] = c.sharers(100).await;
        a.put(on_a, 0, "lost").await;
        let program = c.start_program(&b);
        let file = open(&b, program, on_b.0, libc::O_RDWR).await;
        c.net.isolate("0");

        if takes_lock {
            lock(&b, byte(file, 1, 0, Exclusive)).await.unwrap();
            lock(&b, byte(file, 1, 0, Unlocked)).await.unwrap();
        }
        sleep(2 * LEASE).await;
        assert_eq!(b.flush(file.1).await, if takes_lock { Err(Error::Io) } else { Ok(()) });
    }
}

#[tokio::test(start_paused = true)]
async fn an_open_that_is_cancelled_while_it_waits_leaves_no_handle() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let b = c.mount("b").await;
    let program = c.start_program(&b);
    let file = a.file("f").await;
    let node = b.find(ROOT, "f").await.unwrap().attr.node;
    let next_handle = HandleId(b.file("other").await.1.0 + 1);
    a.put(file, 0, "unsynced").await;
    c.net.isolate("a");

    let mut opening = Box::pin(open(&b, program, node, libc::O_RDWR));
    assert!(tokio::time::timeout(SECOND, &mut opening).await.is_err());
    assert_eq!(b.flush(next_handle).await, Ok(()));

    drop(opening);
    assert_eq!(b.flush(next_handle).await, Err(Error::BadHandle));
}
