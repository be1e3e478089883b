//! The order between a file's changes and the kernel's pages. `bench/races` checks the same rules through a real kernel.

use crate::rig::*;
use holdfast_fs_vfs::{Caller, Error, HandleId, KernelFeatures, NodeId, ROOT, ReadArgs, ReadKind, WriteArgs};
use holdfast_objstore_client::fake::Point;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::oneshot;

impl Mount {
    async fn fault(&self, (node, handle): (NodeId, HandleId), offset: u64) {
        self.read_for(ReadArgs { node, handle, offset, len: 4096 }, ReadKind::Fill).await.unwrap();
    }

    /// The threads that the mount has waited for since the previous call, each after an invalidation.
    fn awaited(&self) -> Vec<u32> {
        let notes = std::mem::take(&mut *self.kernel.notes.lock());
        assert!(!matches!(notes.first(), Some(Note::Awaited(_))), "{notes:?}");
        notes.into_iter().filter_map(|note| if let Note::Awaited(thread) = note { Some(thread) } else { None }).collect()
    }

    /// The offsets and lengths of the invalidations since the previous call.
    fn invalidations(&self) -> Vec<(i64, i64)> {
        let notes = std::mem::take(&mut *self.kernel.notes.lock());
        notes.into_iter().filter_map(|note| if let Note::Inode(_, offset, len) = note { Some((offset, len)) } else { None }).collect()
    }
}

#[tokio::test]
async fn a_direct_write_invalidates_a_filled_page_once_however_old_the_fill_is() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let cached = m.file("f").await;
    let direct = (cached.0, m.open_as(cached.0, libc::O_RDWR | libc::O_DIRECT).await);
    m.put_direct(direct, 0, vec![1; 16384]).await;
    assert_eq!(m.invalidations(), []);
    m.fault(cached, 4096).await;
    rig.clock.advance(60_000_000_000);
    m.put_direct(direct, 0, vec![2; 16384]).await;
    assert_eq!(m.invalidations(), [(4096, 4096)]);
    m.put_direct(direct, 0, vec![3; 16384]).await;
    assert_eq!(m.invalidations(), []);
}

#[tokio::test]
async fn an_old_kernels_readers_run_before_their_last_page_grows() {
    for rechecks_awaited_pages in [false, true] {
        let rig = Rig::new().await;
        let (m, other) = (rig.mount().await, rig.mount().await);
        m.set_kernel(KernelFeatures { rechecks_awaited_pages, ..Default::default() });
        let readers: &[u32] = if rechecks_awaited_pages { &[] } else { &[7, 8] };
        let cached = m.file("f").await;
        let direct = (cached.0, m.open_as(cached.0, libc::O_WRONLY | libc::O_DIRECT).await);
        m.note_reader(cached.0, 7);
        m.getattr_for(Caller { pid: 8, ..WHO }, cached.0, Some(cached.1)).await.unwrap();

        m.put_direct(direct, 0, vec![1; 5000]).await;
        m.fault(cached, 0).await;
        m.put_direct(direct, 5000, "no page has padding").await;
        assert_eq!(m.awaited(), [0; 0]);

        m.fault(cached, 4096).await;
        let reply = m.getattr_for(WHO, cached.0, None).await.unwrap();
        assert_eq!(reply.attr_valid.is_zero(), !rechecks_awaited_pages);
        m.put_direct(direct, 4096, "within the file").await;
        assert_eq!(m.awaited(), [0; 0]);

        m.fault(cached, 4096).await;
        m.put_direct(direct, 5019, vec![2; 4000]).await;
        assert_eq!(m.awaited(), readers);
        m.put_direct(direct, 9019, "beyond the padding").await;
        assert_eq!(m.awaited(), [0; 0]);

        m.fault(cached, 8192).await;
        other.find(ROOT, "f").await.unwrap();
        other.put((cached.0, other.open_as(cached.0, libc::O_RDWR).await), 9037, "from another mount").await;
        assert!(m.awaited().windows(2).any(|pair| pair == [7, 8]) != rechecks_awaited_pages);
    }
}

#[tokio::test]
async fn a_lone_program_keeps_the_pages_that_it_reads_and_writes() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let file = m.file("f").await;
    for _ in 0..3 {
        m.put(file, 0, vec![1; 4096]).await;
        m.fault(file, 0).await;
    }
    assert_eq!(m.invalidations(), []);
}

#[tokio::test]
async fn the_write_back_of_a_stale_page_does_not_undo_a_write() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let mapped = m.file("f").await;
    let direct = (mapped.0, m.open_as(mapped.0, libc::O_RDWR | libc::O_DIRECT).await);
    m.put(mapped, 0, "old old").await;
    m.fault(mapped, 0).await;
    let (begin, has_begun) = oneshot::channel();
    let (end, has_ended) = oneshot::channel::<()>();
    let first = parking_lot::Mutex::new(Some((begin, has_ended)));
    *m.kernel.hook.lock() = Some(Box::new(move |_, _| {
        let (begin, has_ended) = first.lock().take()?;
        begin.send(()).unwrap();
        Some(Box::pin(async { _ = has_ended.await }))
    }));
    let launder = async {
        has_begun.await.unwrap();
        m.write(WriteArgs { from_cache: true, ..m.args(mapped, 0, "old MAP") }).await.unwrap();
        drop(end);
    };
    tokio::join!(m.put_direct(direct, 0, "NEW"), launder);
    assert_eq!(m.get(direct, 0, 99).await, b"NEW MAP");
}

#[tokio::test]
async fn a_failed_cached_write_leaves_no_page() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let file = m.file("f").await;
    rig.fake.fail_next(Point::Write, lost());
    assert_eq!(m.write(WriteArgs { sync: true, ..m.args(file, 4096, vec![1; 4096]) }).await, Err(Error::Io));
    assert!(m.invalidations().contains(&(4096, 4096)));
}

#[tokio::test]
async fn no_reply_lets_the_kernel_subtract_a_link_twice() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let (node, _) = m.file("first").await;
    m.link(node, ROOT, name("second")).await.unwrap();
    m.unlink(ROOT, name("first")).await.unwrap();
    let discard = Note::Inode(node, -1, 0);
    m.invalidations();
    assert_eq!(m.find(ROOT, "second").await.unwrap().attr.nlink, 1);
    assert_eq!(m.getattr_for(WHO, node, None).await.unwrap().attr.nlink, 1);
    assert_eq!(*m.kernel.notes.lock(), [Note::Entry(ROOT, name("first")), discard.clone(), discard]);
    m.invalidations();
    // The expiry of the name shows that the removal has finished.
    tokio::task::yield_now().await;
    m.find(ROOT, "second").await.unwrap();
    assert_eq!(m.invalidations(), []);
}

#[tokio::test(start_paused = true)]
async fn a_page_fault_that_follows_every_invalidation_does_not_stall_a_recall() {
    let rig = Rig::new().await;
    let (reader, writer) = (rig.mount().await, rig.mount().await);
    let written = writer.file("f").await;
    writer.put_direct(written, 0, vec![1; 4096]).await;
    writer.fsync(written.1, false).await.unwrap();
    let node = reader.find(ROOT, "f").await.unwrap().attr.node;
    let mapped = (node, reader.open_as(node, libc::O_RDONLY).await);
    reader.fault(mapped, 0).await;
    reader.invalidations();

    // One fault overtakes each invalidation unless the gate is shut. The next one locks the page at once, and arrives a moment later.
    let (page, faulting, moment) = (Arc::new(tokio::sync::Mutex::new(())), reader.clone(), Duration::from_millis(1));
    let has_ended = AtomicBool::new(false);
    *reader.kernel.hook.lock() = Some(Box::new(move |_, offset| {
        // The recall invalidates the attributes last.
        has_ended.fetch_or(offset < 0, Relaxed);
        let (page, faulting) = (page.clone(), faulting.clone());
        let invalidation = async move {
            let locked = page.lock_owned().await;
            let _ = tokio::time::timeout(moment, faulting.fault(mapped, 0)).await;
            tokio::spawn(async move {
                tokio::time::sleep(moment).await;
                faulting.fault(mapped, 0).await;
                drop(locked);
            });
        };
        (!has_ended.load(Relaxed)).then(|| Box::pin(invalidation) as _)
    }));

    soon(writer.put_direct(written, 0, vec![2; 4096])).await;
    reader.kernel.hook.lock().take();
    let rounds = reader.invalidations().iter().take_while(|(offset, _)| *offset >= 0).count();
    assert_eq!((rounds, reader.sessions_ended()), (4, 0));
    assert_eq!(reader.get(mapped, 0, 2).await, [2, 2]);
}
