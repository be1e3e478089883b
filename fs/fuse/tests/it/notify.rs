//! What the kernel caches, and takes back when told.

use crate::rig::{BINDINGS, Rig, can_mount};
use bytes::Bytes;
use holdfast_fs_fuse::op::Handle;
use holdfast_fs_fuse::{
    Answer, Attr, Context, Entry, Filesystem, MountOptions, NodeId, Notify, NotifyError, Op, Opened, Reply, flags, mount,
};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(3600);

/// One file `f` whose size and content are a number that others change behind the kernel's back.
#[derive(Default)]
pub struct One {
    value: AtomicU64,
    lookups: AtomicU64,
    getattrs: AtomicU64,
    reads: AtomicU64,
}

impl One {
    fn attr(&self, ino: u64) -> Attr {
        let dir = ino == 1;
        let mode = if dir { libc::S_IFDIR | 0o755 } else { libc::S_IFREG | 0o644 };
        Attr {
            ino,
            mode,
            nlink: 1,
            size: if dir { 0 } else { 8 },
            uid: self.value.load(Ordering::SeqCst) as u32,
            blksize: 4096,
            ..Attr::default()
        }
    }
}

impl Filesystem for One {
    fn handle(&self, _: Context, op: Op) -> Answer<'_> {
        Answer::Ready(match op {
            Op::Lookup(l) if &l.name[..] == b"f" => {
                self.lookups.fetch_add(1, Ordering::SeqCst);
                Reply::Entry(Entry { node: NodeId(2), generation: 0, entry_valid: LONG, attr_valid: LONG, attr: self.attr(2) })
            }
            Op::Lookup(_) => Reply::Err(libc::ENOENT),
            Op::Getattr(g) => {
                self.getattrs.fetch_add(1, Ordering::SeqCst);
                Reply::Attr(self.attr(g.ino.0), LONG)
            }
            Op::Open(_) => Reply::Opened(Opened { handle: Handle(0), flags: flags::FOPEN_KEEP_CACHE }),
            Op::Read(r) => {
                self.reads.fetch_add(1, Ordering::SeqCst);
                let all = Bytes::copy_from_slice(&self.value.load(Ordering::SeqCst).to_le_bytes());
                Reply::data(all.slice((r.offset as usize).min(8)..))
            }
            Op::Release(_) | Op::Flush(_) => Reply::Empty,
            _ => Reply::Err(libc::ENOSYS),
        })
    }
}

#[test]
fn the_kernel_drops_data_attributes_and_names_when_told_and_only_then() {
    for binding in BINDINGS {
        if !can_mount() {
            return;
        }
        let fs = Arc::new(One::default());
        let rig = Rig::start(binding, fs.clone());
        let rt = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let content = || rig.watched(|m| u64::from_le_bytes(std::fs::read(m.join("f")).unwrap().try_into().unwrap()));
        let uid = || rig.watched(|m| std::fs::metadata(m.join("f")).unwrap().uid());
        let wait = |f: holdfast_objstore_base::BoxFuture<'static, Result<(), NotifyError>>| {
            rt.block_on(async { tokio::time::timeout(Duration::from_secs(30), f).await.expect("the kernel answers") })
        };

        assert_eq!((content(), uid()), (0, 0));
        fs.value.store(7, Ordering::SeqCst);
        assert_eq!((content(), uid()), (0, 0), "still cached");
        wait(rig.notifier.inval_inode(NodeId(2), -1, 0)).unwrap();
        assert_eq!((content(), uid()), (0, 7), "attributes only");
        wait(rig.notifier.inval_inode(NodeId(2), 0, 0)).unwrap();
        assert_eq!(content(), 7);

        let before = fs.lookups.load(Ordering::SeqCst);
        uid();
        assert_eq!(fs.lookups.load(Ordering::SeqCst), before, "the name is cached");
        wait(rig.notifier.inval_entry(NodeId::ROOT, Bytes::from_static(b"f"))).unwrap();
        uid();
        assert_eq!(fs.lookups.load(Ordering::SeqCst), before + 1);

        // What is not cached is gone already: success.
        wait(rig.notifier.inval_inode(NodeId(99), 0, 0)).unwrap();
        wait(rig.notifier.inval_entry(NodeId::ROOT, Bytes::from_static(b"unknown"))).unwrap();

        let notifier = rig.notifier.clone();
        rig.end();
        let late = wait(notifier.inval_inode(NodeId(2), 0, 0));
        assert_eq!(late, Err(NotifyError::Gone));
    }
}

#[tokio::test]
async fn a_notification_after_unmount_reports_the_end_while_the_device_is_still_open() {
    if !can_mount() {
        return;
    }
    for binding in BINDINGS {
        let dir = tempfile::tempdir().unwrap();
        // Nobody serves it, so a `fuseblk` mount could not be unmounted.
        let mounted = mount(&MountOptions { binding, nosyncfs: true, ..MountOptions::at(dir.path()) }, Arc::new(One::default())).unwrap();
        mounted.unmounter().unmount().await.unwrap();
        assert_eq!(mounted.notifier().inval_inode(NodeId(2), 0, 0).await, Err(NotifyError::Gone));
        assert_eq!(mounted.notifier().inval_entry(NodeId::ROOT, Bytes::from_static(b"f")).await, Err(NotifyError::Gone));
    }
}
