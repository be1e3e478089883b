//! Accepted data whose space is taken away.

use super::shares::File;
use super::{Cluster, LEASE, SECOND, open};
use crate::rig::*;
use holdfast_fs_vfs::{CopyArgs, Error, MknodArgs, ROOT, RenameArgs, WriteArgs};
use holdfast_objstore_base::failpoint::must_reach;
use holdfast_objstore_proto::meta::Kind;
use tokio::time::sleep;

const MIB: usize = 1 << 20;
const PLENTY: u64 = 1 << 40;

async fn save(mount: &Mount, name: &str, data: Vec<u8>) {
    let file = mount.make(ROOT, name, libc::O_WRONLY).await;
    mount.put(file, 0, data).await;
    mount.flush(file.1).await.unwrap();
    mount.release(file.1);
}

async fn contents(mount: &Mount, name: &str) -> Option<Vec<u8>> {
    let node = mount.find(ROOT, name).await?.attr.node;
    Some(mount.all(node).await)
}

async fn sorted_names(mount: &Mount) -> Vec<String> {
    let mut names = soon(mount.names(ROOT)).await.split_off(2);
    names.sort();
    names
}

impl Cluster {
    async fn stall(&self, mount: &Mount) {
        self.fake.set_bytes_max(0);
        sleep(10 * SECOND).await;
        assert!(mount.awaits_space());
    }

    /// The mount `a`, with an open file and the committed files `old` and `source`.
    async fn with_files(&self) -> (Mount, File) {
        let mount = self.mount("a").await;
        save(&mount, "old", noise(1, MIB)).await;
        save(&mount, "source", noise(2, MIB)).await;
        let file = mount.file("open").await;
        (mount, file)
    }
}

#[tokio::test(start_paused = true)]
async fn accepted_data_waits_for_space_and_new_data_is_refused() {
    let _reached = must_reach(&["vfs.space_awaited"]);
    let c = Cluster::new(1).await;
    let (a, file) = c.with_files().await;
    a.put(file, 0, noise(3, MIB)).await;
    save(&a, "closed", noise(4, MIB)).await;
    c.stall(&a).await;

    for direct in [false, true] {
        assert_eq!(soon(a.write(WriteArgs { direct, ..a.args(file, 0, "new") })).await, Err(Error::NoSpace));
    }
    let directory = MknodArgs { parent: ROOT, name: name("new"), kind: Kind::Dir, mode: 0o755, rdev: 0 };
    assert_eq!(soon(a.mknod(WHO, directory)).await.err(), Some(Error::NoSpace));
    assert_eq!(soon(a.flush(file.1)).await, Err(Error::NoSpace));
    sleep(100 * LEASE).await;

    c.fake.set_bytes_max(PLENTY);
    assert_eq!(soon(a.fsync(file.1, false)).await, Ok(()));
    assert_eq!(a.shutdown().await, Ok(()));
    let b = c.mount("b").await;
    assert!(contents(&b, "open").await == Some(noise(3, MIB)) && contents(&b, "closed").await == Some(noise(4, MIB)));
}

/// The kernel holds the file's lock during these calls, and its unlink needs that lock.
#[tokio::test(start_paused = true)]
async fn a_change_of_ranges_is_refused_instead_of_waiting_for_accepted_data() {
    let c = Cluster::new(1).await;
    let (a, file) = c.with_files().await;
    let old = open(&a, "old").await;
    a.put(file, 0, noise(3, MIB)).await;
    c.stall(&a).await;

    let punch = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    assert_eq!(soon(a.fallocate(file.1, punch, 0, 4096)).await, Err(Error::NoSpace));
    for (from, to) in [(file.1, old.1), (old.1, file.1)] {
        let copy = CopyArgs { from, from_offset: 0, to, to_offset: 0, len: MIB as u64 };
        assert_eq!(soon(a.copy_file_range(copy)).await, Err(Error::NoSpace));
    }

    c.fake.set_bytes_max(PLENTY);
    assert_eq!(soon(a.fsync(file.1, false)).await, Ok(()));
    assert!(contents(&a, "open").await == Some(noise(3, MIB)) && contents(&a, "old").await == Some(noise(1, MIB)));
}

#[tokio::test(start_paused = true)]
async fn a_mapped_page_waits_for_space_beside_a_queued_replacement() {
    let c = Cluster::new(1).await;
    let (a, file) = c.with_files().await;
    a.put(file, 0, noise(3, MIB)).await;
    a.flush(file.1).await.unwrap();
    a.release(file.1);
    a.rename(RenameArgs { parent: ROOT, name: name("open"), new_parent: ROOT, new_name: name("old"), flags: 0 }).await.unwrap();
    c.stall(&a).await;

    let page = WriteArgs { from_cache: true, ..a.args(file, 0, vec![0; 4096]) };
    let free_space = async {
        sleep(3 * LEASE).await;
        c.fake.set_bytes_max(PLENTY);
    };
    assert_eq!(tokio::join!(a.write(page), free_space).0, Ok(4096));

    assert_eq!(soon(a.syncfs()).await, Ok(()));
    let mut expected = noise(3, MIB);
    expected[..4096].fill(0);
    assert!(contents(&c.mount("b").await, "old").await == Some(expected));
}

#[tokio::test(start_paused = true)]
async fn a_recall_and_a_stop_wait_for_space_without_an_eviction() {
    let c = Cluster::new(1).await;
    let (a, file) = c.with_files().await;
    let b = c.mount("b").await;
    a.put(file, 0, noise(3, MIB)).await;
    c.stall(&a).await;

    let stop = async {
        sleep(10 * LEASE).await;
        a.sync_all().await
    };
    let relief = async {
        sleep(10 * LEASE + 5 * a.stop_timeout()).await;
        c.fake.set_bytes_max(PLENTY);
    };
    let (reader, stopped, ()) = tokio::join!(open(&b, "open"), stop, relief);

    assert_eq!((stopped, a.sessions_ended()), (Ok(()), 0));
    assert!(b.get(reader, 0, u32::MAX).await == noise(3, MIB));
}

#[tokio::test(start_paused = true)]
async fn another_mount_is_refused_instead_of_waiting_for_the_credit() {
    let c = Cluster::new(1).await;
    let (a, file) = c.with_files().await;
    let b = c.mount("b").await;
    let other = b.file("other").await;
    a.put(file, 0, noise(3, MIB)).await;
    c.stall(&a).await;

    assert_eq!(soon(b.write(b.args(other, 0, noise(4, MIB)))).await, Err(Error::NoSpace));
}

#[tokio::test(start_paused = true)]
async fn only_an_unlink_during_the_stall_passes_the_queue() {
    let _reached = must_reach(&["vfs.unlink_overtook"]);
    for crashes in [false, true] {
        let c = Cluster::new(1).await;
        let (a, _) = c.with_files().await;
        save(&a, "copy", noise(2, MIB)).await;
        a.unlink(ROOT, name("source")).await.unwrap();
        a.rename(RenameArgs { parent: ROOT, name: name("open"), new_parent: ROOT, new_name: name("moved"), flags: 0 }).await.unwrap();
        c.stall(&a).await;

        assert_eq!(sorted_names(&a).await, ["copy", "moved", "old"]);
        soon(a.unlink(ROOT, name("old"))).await.unwrap();
        soon(a.unlink(ROOT, name("moved"))).await.unwrap();
        assert_eq!(sorted_names(&a).await, ["copy"]);
        assert_eq!(a.size(ROOT).await, 1);

        if crashes {
            c.net.isolate("a");
            sleep(2 * LEASE).await;
        }
        c.fake.set_bytes_max(PLENTY);
        let b = c.mount("b").await;
        let survivors = sorted_names(&b).await;
        assert_eq!(survivors, if crashes { &["open", "source"][..] } else { &["copy"] });
        assert!(contents(&b, survivors.last().unwrap()).await == Some(noise(2, MIB)));
    }
}

#[tokio::test(start_paused = true)]
async fn an_overwrite_waits_for_the_garbage_of_its_own_mount() {
    let c = Cluster::new(1).await;
    c.fake.set_bytes_max(40 * MIB as u64);
    let a = c.mount("a").await;
    let file = a.file("f").await;

    for round in 0..60 {
        a.put_direct(file, 0, vec![round; MIB]).await;
    }
    assert!(a.metrics().vfs_stripes_deleted.get() > 0);
}

#[tokio::test(start_paused = true)]
async fn an_early_publish_follows_the_queue_while_there_is_space() {
    let c = Cluster::new(1).await;
    c.fake.set_bytes_max(150 * MIB as u64);
    let a = c.mount("a").await;
    let log = a.file("log").await;
    let publishes = a.metrics().vfs_publishes.get();

    save(&a, "closed", noise(1, 100)).await;
    assert!(a.has_unsynced());
    for offset in (0..).step_by(MIB).take_while(|_| a.metrics().vfs_room_publishes.get() == 0) {
        a.put_direct(log, offset, vec![1; MIB]).await;
    }

    // The mount is cut off as soon as it has sent the appends.
    while a.metrics().vfs_publishes.get() == publishes {
        sleep(SECOND / 1000).await;
    }
    c.net.isolate("a");
    sleep(2 * LEASE).await;

    assert_eq!(contents(&c.mount("b").await, "closed").await, Some(noise(1, 100)));
}
