//! The end of a session that did not end in order.

use crate::rig::*;
use holdfast_fs_vfs::{Config, Error, OpenFlags, ROOT, ReadArgs, Vfs, WriteArgs};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_client::fake::Point;
use holdfast_objstore_proto::{InodeId, SessionId};

/// The session that holds the root.
async fn session_of(rig: &Rig, m: &Vfs) -> SessionId {
    m.getattr(ROOT, None).await.unwrap();
    rig.service.holder(rig.root).expect("the root is held")
}

#[tokio::test]
async fn an_eviction_drops_dirty_data_and_every_affected_handle_says_so_once() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let (f, clean) = (m.file("f").await, m.file("clean").await);
    m.put(f, 0, vec![1; 100]).await;
    m.put(clean, 0, vec![1; 100]).await;
    m.fsync(f.1, false).await.unwrap();
    m.fsync(clean.1, false).await.unwrap();
    let second = m.open_as(f.0, libc::O_RDWR).await;
    m.put(f, 0, vec![2; 50]).await;
    m.put_direct(f, 50, vec![2; 50]).await;
    let session = session_of(&rig, &m).await;
    m.kernel.notes.lock().clear();
    rig.service.evict_now(session).await;
    assert_eq!(soon(m.fsync(f.1, false)).await, Err(Error::Io));
    assert_eq!(soon(m.fsync(f.1, false)).await, Ok(()));
    assert_eq!(m.flush(second).await, Err(Error::Io));
    assert_eq!(soon(m.fsync(second, false)).await, Err(Error::Io));
    assert_eq!(m.flush(second).await, Ok(()));
    assert_eq!(m.flush(clean.1).await, Ok(()), "nothing of it was lost");
    assert_eq!(m.get(f, 0, 200).await, [1; 100], "back to what was synced");
    assert!(m.kernel.notes.lock().contains(&Note::Inode(f.0, 0, 0)), "the kernel's caches went");
    assert_eq!(m.dirty_bytes(), 0);
    m.put(f, 0, vec![3; 10]).await;
    m.fsync(f.1, false).await.unwrap();
    assert_eq!(m.get(f, 0, 11).await, [vec![3; 10], vec![1]].concat());
    m.mkdir(ROOT, "after").await;
    assert_eq!(m.metrics().vfs_evictions.get(), 1);
}

#[tokio::test]
async fn pages_of_a_mapping_do_not_outlive_an_eviction_and_hold_up_nobody() {
    let rig = Rig::new().await;
    let m = rig.mount_with(64 << 20, Config::default()).await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 8192]).await;
    m.fsync(f.1, false).await.unwrap();
    assert!(m.find(ROOT, "absent").await.is_none());
    let session = session_of(&rig, &m).await;
    let page = move || WriteArgs {
        node: f.0,
        handle: f.1,
        offset: 4096,
        data: vec![7; 4096].into(),
        append: false,
        direct: false,
        sync: false,
        kill_suidgid: false,
        from_cache: true,
    };
    let vfs = m.vfs.clone();
    let told = std::sync::Arc::new(std::sync::atomic::AtomicU32::new(0));
    let tell = told.clone();
    *m.kernel.hook.lock() = Some(Box::new(move |node, offset| {
        let (vfs, tell) = (vfs.clone(), tell.clone());
        (node == f.0 && offset == 0).then(|| -> BoxFuture<'static, ()> {
            // The kernel waits for the write-back of the page, and for a reader that holds another.
            Box::pin(async move {
                assert_eq!(vfs.write(page()).await, Err(Error::Io));
                let read = vfs.read(ReadArgs { node, handle: f.1, offset: 0, len: 8192 }).await.unwrap().concat();
                assert_eq!(read, [1; 8192]);
                tell.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
            })
        })
    }));
    m.kernel.notes.lock().clear();
    rig.service.evict_now(session).await;
    soon(async {
        let gone = Note::Entry(ROOT, name("absent"));
        while told.load(std::sync::atomic::Ordering::SeqCst) == 0 || !m.kernel.notes.lock().contains(&gone) {
            tokio::task::yield_now().await;
        }
    })
    .await;
    *m.kernel.hook.lock() = None;
    assert_eq!(m.dropped_writes(), 1);
    // What is mapped anew is written.
    assert_eq!(soon(m.write(page())).await, Ok(4096));
    assert_eq!(m.get(f, 4096, 4096).await, [7; 4096]);
}

#[tokio::test]
async fn who_opens_a_file_after_an_eviction_reads_nothing_that_the_kernel_kept_of_it() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 8192]).await;
    m.release(f.1);
    let busy = std::sync::Arc::new(tokio::sync::Semaphore::new(0));
    let held = busy.clone();
    *m.kernel.hook.lock() = Some(Box::new(move |_, _| {
        let held = held.clone();
        Some(Box::pin(async move { drop(held.acquire().await) }))
    }));
    rig.service.evict_now(session_of(&rig, &m).await).await;
    let open = || soon(m.vfs.open(f.0, OpenFlags { flags: libc::O_RDWR, kill_suidgid: false }));
    let first = open().await.unwrap();
    assert!(!first.keep_cache && !first.direct_io, "the kernel has not dropped it yet");
    busy.close();
    soon(async {
        while !open().await.unwrap().keep_cache {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

#[tokio::test]
async fn what_was_synced_stays_though_no_publish_could_name_all_that_had_landed() {
    let rig = Rig::new().await;
    let config = Config { publish_extents_max: 1, delete_grace: std::time::Duration::ZERO, ..Config::default() };
    let m = rig.mount_with(64 << 20, config).await;
    let f = m.file("f").await;
    m.put_direct(f, 0, vec![1; 100]).await;
    m.fsync(f.1, false).await.unwrap();
    let other = (f.0, m.open_as(f.0, libc::O_RDWR).await);
    m.put_direct(other, 8192, vec![9; 100]).await;
    m.put_direct(other, 0, vec![2; 100]).await;
    let hold = rig.fake.hold(Point::Flush);
    let sync = tokio::spawn({
        let (vfs, handle) = (m.vfs.clone(), f.1);
        async move { vfs.fsync(handle, false).await }
    });
    soon(rig.fake.parked(Point::Flush, 1)).await;
    // What is being synced is overwritten before it was named, by what comes after more than one Publish takes. Who writes that waits.
    let mut writes = Vec::new();
    for (stripes, offset) in [(4, 16384), (5, 0)] {
        let (vfs, args) = (m.vfs.clone(), WriteArgs { direct: true, ..m.args(other, offset, vec![3; 100]) });
        writes.push(tokio::spawn(async move { vfs.write(args).await }));
        rig.left(stripes).await;
    }
    let from_cache = WriteArgs { from_cache: true, ..m.args(other, 24576, vec![9; 100]) };
    let later = tokio::spawn({
        let vfs = m.vfs.clone();
        async move { vfs.write(from_cache).await }
    });
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    drop(hold);
    soon(sync).await.unwrap().unwrap();
    for write in writes.into_iter().chain([later]) {
        soon(write).await.unwrap().unwrap();
    }
    rig.service.evict_now(session_of(&rig, &m).await).await;
    assert_eq!(soon(m.fsync(f.1, false)).await, Err(Error::Io));
    assert_eq!(m.get(f, 0, 100).await, [3; 100]);
}

#[tokio::test]
async fn an_unlinked_file_does_not_survive_its_sessions_end() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 100]).await;
    m.fsync(f.1, false).await.unwrap();
    m.unlink(ROOT, name("f")).await.unwrap();
    m.fsyncdir(ROOT).await.unwrap();
    let session = session_of(&rig, &m).await;
    rig.service.evict_now(session).await;
    soon(async { while m.find(ROOT, "f").await.is_some() {} }).await;
    assert!(m.try_get(f, 0, 10).await.is_err());
    assert_eq!(m.flush(f.1).await, Err(Error::Stale));
    m.release(f.1);
    m.file("f").await;
}

#[tokio::test]
async fn an_eviction_found_out_by_a_refused_command_counts_too() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["vfs.publish_failed"]);
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 100]).await;
    let hold = rig.fake.hold(holdfast_objstore_client::fake::Point::Flush);
    let sync = tokio::spawn({
        let vfs = m.vfs.clone();
        async move { vfs.fsync(f.1, false).await }
    });
    soon(rig.fake.parked(holdfast_objstore_client::fake::Point::Flush, 1)).await;
    let session = session_of(&rig, &m).await;
    rig.service.evict_now(session).await;
    drop(hold);
    assert_eq!(soon(sync).await.unwrap(), Err(Error::Io));
    assert_eq!(soon(m.fsync(f.1, false)).await, Ok(()), "once");
    assert_eq!(m.size(f.0).await, 0);
}

#[tokio::test]
async fn shutdown_publishes_everything_and_ends_the_session() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 100]).await;
    soon(m.shutdown()).await.unwrap();
    assert_eq!(rig.admin.getattr(InodeId(f.0.0)).await.unwrap().0.size, 100);
    assert!(rig.service.holder(InodeId(f.0.0)).is_none());
    let again = rig.mount().await;
    assert_eq!(again.all(again.find(ROOT, "f").await.unwrap().attr.node).await, [1; 100]);
}

#[tokio::test]
async fn sync_all_drains_every_inode() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let mut files = Vec::new();
    for i in 0..50u8 {
        let f = m.file(&format!("f{i}")).await;
        m.put(f, 0, vec![i; 1000]).await;
        files.push(f);
    }
    soon(m.sync_all()).await.unwrap();
    assert_eq!(m.dirty_bytes(), 0);
    drop(m);
    rig.fake.crash();
    let m = rig.mount().await;
    for i in 0..50u8 {
        assert_eq!(m.all(m.find(ROOT, &format!("f{i}")).await.unwrap().attr.node).await, [i; 1000]);
    }
}

#[tokio::test]
async fn a_recall_that_outlives_its_session_leaves_the_next_one_alone() {
    let rig = Rig::new().await;
    let (m, _slow) = rig.mount_slow().await;
    let f = m.file("f").await;
    m.put(f, 0, vec![1; 100]).await;
    m.fsync(f.1, false).await.unwrap();
    let session = session_of(&rig, &m).await;
    // The kernel takes its time over the first invalidation of the file.
    let go = tokio::sync::watch::Sender::new(false);
    let receiver = go.subscribe();
    let stuck = std::sync::Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let count = stuck.clone();
    *m.kernel.hook.lock() = Some(Box::new(move |node, _| {
        let mut receiver = receiver.clone();
        (node == f.0 && count.fetch_add(1, std::sync::atomic::Ordering::SeqCst) == 0).then(|| {
            Box::pin(async move {
                receiver.wait_for(|go| *go).await.unwrap();
            }) as _
        })
    }));
    let ask = tokio::spawn({
        let admin = rig.admin.clone();
        async move { admin.getattr(InodeId(f.0.0)).await.unwrap().0.size }
    });
    soon(async {
        while stuck.load(std::sync::atomic::Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    rig.service.evict_now(session).await;
    assert_eq!(soon(ask).await.unwrap(), 100);
    m.put(f, 100, vec![2; 100]).await;
    m.put_direct(f, 200, vec![3; 100]).await;
    go.send(true).unwrap();
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(m.get(f, 0, 1000).await, [vec![1; 100], vec![2; 100], vec![3; 100]].concat());
    soon(m.fsync(f.1, false)).await.unwrap();
    assert_eq!(soon(rig.admin.getattr(InodeId(f.0.0))).await.unwrap().0.size, 300);
}

#[tokio::test]
async fn a_handle_closed_while_the_mount_reconnects_is_closed_in_the_new_session() {
    let rig = Rig::new().await;
    let (m, slow) = rig.mount_slow().await;
    let (f, g) = (m.file("f").await, m.file("g").await);
    for f in [f, g] {
        m.put(f, 0, vec![1; 100]).await;
        m.fsync(f.1, false).await.unwrap();
    }
    let session = session_of(&rig, &m).await;
    slow.shut(At::Opened);
    rig.service.evict_now(session).await;
    slow.parked(At::Opened).await;
    m.release(f.1);
    slow.open(At::Opened);
    m.unlink(ROOT, name("f")).await.unwrap();
    m.unlink(ROOT, name("g")).await.unwrap();
    m.forget(&[(f.0, 1)]);
    assert_eq!(m.get(g, 0, 1000).await, [1; 100], "this one is still open");
    soon(async {
        while rig.admin.getattr(InodeId(f.0.0)).await.is_ok() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert!(rig.admin.getattr(InodeId(g.0.0)).await.is_ok());
    m.release(g.1);
    m.forget(&[(g.0, 1)]);
    soon(async {
        while rig.admin.getattr(InodeId(g.0.0)).await.is_ok() {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

/// A file of 100 synced bytes, whose overwrite through a handle with `flags` is lost.
async fn lose_overwrite(rig: &Rig, m: &Mount, name: &str, flags: i32) -> (holdfast_fs_vfs::NodeId, holdfast_fs_vfs::HandleId) {
    let f = m.make(ROOT, name, flags).await;
    m.put(f, 0, vec![1; 100]).await;
    m.fsync(f.1, false).await.unwrap();
    m.put(f, 0, vec![2; 200]).await;
    rig.service.evict_now(session_of(rig, m).await).await;
    assert_eq!(soon(m.flush(f.1)).await, Err(Error::Io));
    f
}

#[tokio::test]
async fn lost_updates_refuse_reads_until_an_fsync_has_reported_them() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = lose_overwrite(&rig, &m, "f", libc::O_RDWR).await;
    assert_eq!(m.write(m.args(f, 0, vec![3])).await, Err(Error::Io));
    m.put(f, 0, vec![3]).await;
    let later = (f.0, m.open_as(f.0, libc::O_RDONLY).await);
    let _ = m.syncfs().await;
    for opened in [f, later] {
        assert_eq!(m.try_get(opened, 0, 200).await, Err(Error::Io));
        assert_eq!(m.getattr_for(Default::default(), f.0, Some(opened.1)).await.err(), Some(Error::Io));
    }
    let stat = m.getattr(f.0, None).await.unwrap();
    assert_eq!((stat.attr.size, stat.attr_valid.is_zero(), m.unreadable_files()), (100, true, 1));
    assert_eq!((m.fsync(later.1, false).await, m.fsync(later.1, false).await), (Err(Error::Io), Ok(())));
    for opened in [later, f] {
        assert_eq!(m.get(opened, 0, 200).await, [vec![3], vec![1; 99]].concat());
    }
}

#[tokio::test]
async fn a_file_that_is_not_updated_in_place_stays_readable_after_a_loss() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    for (name, flags) in [("written", libc::O_WRONLY), ("appended", libc::O_RDWR | libc::O_APPEND)] {
        let f = lose_overwrite(&rig, &m, name, flags).await;
        assert_eq!(m.all(f.0).await, [1; 100]);
    }
}

#[tokio::test]
async fn a_sync_that_discards_its_error_leaves_the_loss_to_the_next_caller() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let f = m.file("f").await;
    m.fsync(f.1, false).await.unwrap();
    m.put(f, 0, vec![1; 100]).await;
    m.release(f.1);
    rig.service.evict_now(session_of(&rig, &m).await).await;

    for _ in 0..2 {
        assert_eq!(soon(m.sync_keeping_errors()).await, Err(Error::Io));
    }
    assert_eq!(soon(m.syncfs()).await, Err(Error::Io));
    assert_eq!(m.sync_keeping_errors().await, Ok(()));
}

#[tokio::test]
async fn emptying_a_file_or_syncing_the_mount_after_its_close_allows_reads_again() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let emptied = lose_overwrite(&rig, &m, "emptied", libc::O_RDWR).await;
    m.resize(emptied.0, 0).await;
    assert_eq!(m.try_get(emptied, 0, 200).await, Ok(Vec::new()));

    let closed = lose_overwrite(&rig, &m, "closed", libc::O_RDWR).await;
    m.release(closed.1);
    assert_eq!(m.unreadable_files(), 1);
    m.syncfs().await.unwrap();
    assert_eq!(m.all(closed.0).await, [1; 100]);

    let closed = lose_overwrite(&rig, &m, "beside an open one", libc::O_RDWR).await;
    m.release(closed.1);
    let open = lose_overwrite(&rig, &m, "open", libc::O_RDWR).await;
    let owner = m.getattr(open.0, None).await.unwrap().attr.uid;
    for (uid, unreadable) in [(0, 2), (owner, 2), (owner + 1, 1)] {
        let _ = m.syncfs_for(uid).await;
        assert_eq!(m.unreadable_files(), unreadable);
    }

    // A handle that the kernel may never have received counts only once it is used.
    m.open_repeated(open.0);
    assert_eq!(m.try_get(open, 0, 1).await, Err(Error::Io));
    let _ = m.syncfs().await;
    assert_eq!(m.unreadable_files(), 1);
    m.open_repeated(open.0);
    let _ = m.syncfs().await;
    assert_eq!(m.unreadable_files(), 0);
}
