//! Counts the bytes that pass a mount and each of its open files. Reads that the kernel's cache answers do not pass.

use crate::handle::Handle;
use crate::tables::Tables;
use crate::types::HandleId;
use holdfast_meta_client::{Consumer, Loads, Traffic};
use holdfast_objstore_base::load::{Load, LoadMeter};
use holdfast_objstore_proto::InodeId;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

pub(super) type Callers = LoadMeter<Consumer>;

#[derive(Default)]
pub struct Meter {
    read: AtomicU64,
    written: AtomicU64,
}

impl Meter {
    pub fn get(&self) -> Traffic {
        Traffic { read: self.read.load(Relaxed), written: self.written.load(Relaxed) }
    }
}

impl Tables {
    pub(crate) fn count_read(&self, handle: &Handle, bytes: u64) {
        self.metrics().vfs_read.inc_by(bytes);
        self.traffic.read.fetch_add(bytes, Relaxed);
        handle.traffic.read.fetch_add(bytes, Relaxed);
        handle.note_moved_data();
    }

    pub(crate) fn count_written(&self, handle: Option<&Handle>, bytes: u64) {
        self.metrics().vfs_written.inc_by(bytes);
        self.traffic.written.fetch_add(bytes, Relaxed);
        if let Some(handle) = handle {
            handle.traffic.written.fetch_add(bytes, Relaxed);
            handle.note_moved_data();
        }
    }

    /// The frontend calls it, because only that knows the caller of every request.
    pub fn count_load(&self, caller: &Consumer, load: Load) {
        self.callers.count(caller, load);
        self.metrics().buckets.count(&self.bucket.name, load);
    }

    /// Unknown for a handle of the previous process.
    pub fn opener_uid(&self, handle: HandleId) -> Option<u32> {
        self.handles.get(&handle.0)?.uid
    }

    pub(crate) fn loads(&self) -> Loads {
        self.callers.totals().into_iter().map(|(caller, total)| ((caller, self.bucket.name.clone()), total)).collect()
    }

    /// The inode of each handle that has moved data, and its bytes since it was opened. The keys are the handles' numbers.
    pub fn traffic_by_handle(&self) -> BTreeMap<u64, (InodeId, Traffic)> {
        let all = self.handles.iter().map(|handle| (*handle.key(), (handle.inode.ino, handle.traffic.get())));
        all.filter(|(_, (_, traffic))| *traffic != Traffic::default()).collect()
    }
}
