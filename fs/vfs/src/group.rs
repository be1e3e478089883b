//! The mounts of one process. They share one allowance for dirty data, one for extent maps, and one set of metrics.

use crate::data::CachedMaps;
use crate::data::budget::DirtyBudget;
use crate::metrics::Metrics;
use crate::vfs::Vfs;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_proto::BucketId;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::fmt;
use std::sync::{Arc, Weak};

pub struct MountGroup {
    pub(crate) budget: DirtyBudget,
    pub(crate) maps: CachedMaps,
    pub metrics: Arc<Metrics>,
    members: Mutex<Vec<Member>>,
}

struct Member {
    vfs: Weak<Vfs>,
    bucket: BucketId,
    /// After an unmount, a member may still have dirty data.
    mounted: bool,
}

impl fmt::Debug for MountGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MountGroup").finish_non_exhaustive()
    }
}

impl MountGroup {
    pub fn new(budget: Budget) -> Arc<Self> {
        Arc::new(Self { budget: DirtyBudget::new(budget), maps: CachedMaps::default(), metrics: Arc::default(), members: Mutex::default() })
    }

    pub(crate) fn join(&self, vfs: &Arc<Vfs>) {
        let mut members = self.members.lock();
        members.retain(|member| member.vfs.strong_count() > 0);
        members.push(Member { vfs: Arc::downgrade(vfs), bucket: vfs.bucket.id, mounted: true });
    }

    pub fn members(&self) -> SmallVec<[Arc<Vfs>; 4]> {
        self.members.lock().iter().filter_map(|member| member.vfs.upgrade()).collect()
    }
}

impl Vfs {
    /// Whether this mount has no lease and shares its bucket with another mount of the process.
    pub(crate) fn has_local_peer(&self) -> bool {
        let is_peer = |m: &Member| m.mounted && m.bucket == self.bucket.id && m.vfs.strong_count() > 0 && !m.vfs.ptr_eq(&self.me);
        !self.leased && self.group.members.lock().iter().any(is_peer)
    }

    pub fn is_mounted(&self) -> bool {
        self.group.members.lock().iter().any(|member| member.mounted && member.vfs.ptr_eq(&self.me))
    }

    /// The kernel has ended its connection.
    pub fn set_unmounted(&self) {
        self.group.members.lock().iter_mut().filter(|member| member.vfs.ptr_eq(&self.me)).for_each(|member| member.mounted = false);
    }

    /// Starts writing the dirty data of all mounts, because their budget is tight.
    pub(crate) fn press(&self, everything: bool) {
        self.group.members().iter().for_each(|vfs| vfs.press_own(everything));
    }

    /// Writes the buffered data of all mounts to the devices.
    pub async fn write_back_buffered(&self) {
        for vfs in self.group.members() {
            vfs.write_back_own().await;
        }
    }
}
