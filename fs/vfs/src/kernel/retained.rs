//! Leaves the pages of a closed file in the kernel when its delegation ends, because most changes, such as a new link, spare the data.
//!
//! Nothing can read those pages without a handle. The next open drops them, unless the data is still the same.

use crate::inode::{Inode, State};
use crate::kernel::{Kernel, KernelCache};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::meta::{Attr, TimeNs};
use std::sync::Arc;

/// The data that the retained pages belong to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Contents {
    number: u64,
    size: u64,
    /// The kernel drops the pages by itself when this changes.
    mtime: TimeNs,
}

impl From<&Attr> for Contents {
    fn from(attr: &Attr) -> Self {
        Self { number: attr.number, size: attr.size, mtime: attr.mtime }
    }
}

impl KernelCache {
    pub fn has_retained_pages(&self) -> bool {
        self.retained.is_some()
    }
}

impl Kernel {
    /// Call it when a recall has begun. Returns whether the pages may stay.
    pub(crate) fn retain_pages(&self, st: &mut State) -> bool {
        let is_committed = st.is_clean() && !st.data.is_publishing_through() && !st.data.has_mapped_stores();
        // After a failed write, the pages may have bytes that were never stored.
        let has_loss =
            st.data.has_dropped_data() || st.errors.seq > 0 || st.errors.is_pending() || st.kernel.has_pages_of_earlier_session();
        let may_stay = self.tables.leased && st.opens == 0 && st.kernel.pages.has_fills() && is_committed && !has_loss;
        let Some(attr) = st.attr.as_ref().filter(|attr| may_stay && attr.nlink > 0) else { return false };

        // Pages from an earlier recall still belong to the data of that time.
        st.kernel.retained.get_or_insert_with(|| Arc::new(attr.into()));
        true
    }

    /// Call it in an open, after the request for the delegation. No stale page is left when it returns.
    pub(crate) async fn check_retained_pages(&self, inode: &Arc<Inode>) {
        {
            let mut st = inode.state.lock();
            let Some(retained) = st.kernel.retained.as_deref().copied() else { return };
            let is_current = st.lease.may_cache() && !st.kernel.has_pages_of_earlier_session();
            if is_current && st.attr.as_ref().map(Contents::from) == Some(retained) {
                failpoint::reached("vfs.pages_retained");
                st.kernel.retained = None;
                return;
            }
        }

        // The reply could make the kernel drop them too, but a second open might read them before that.
        Box::pin(self.drop_retained_pages(inode)).await;
    }

    pub(crate) async fn drop_retained_pages(&self, inode: &Arc<Inode>) {
        let Some(before) = inode.state.lock().kernel.retained.clone() else { return };
        self.drop_pages(inode, 0..u64::MAX).await;

        // A later record may cover pages that were read during the invalidation.
        inode.state.lock().kernel.retained.take_if(|retained| Arc::ptr_eq(retained, &before));
    }
}
