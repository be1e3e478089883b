//! Keeps the leader informed of the files that this mount may be writing, so that it can report them if the session ends.
//!
//! Heartbeats carry a list of them. The leader adds the files that were acquired, created or published since the previous list.
//! That leaves one case: a file is opened for writing again, under a delegation from before that list or from a guess of upgrades.

use crate::data::Writer;
use crate::inode::Inode;
use crate::tables::session::Session;
use crate::types::Result;
use holdfast_meta_client::Use;
use holdfast_objstore_proto::InodeId;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Writer {
    pub(crate) fn files_being_written(&self) -> Vec<InodeId> {
        self.losses.confirm_reported_losses();
        let list = self.lists.fetch_add(1, Ordering::SeqCst) + 1;
        let mut inodes = self.active_inodes();
        inodes.extend(self.tables.handles.iter().filter(|handle| handle.writable()).map(|handle| handle.inode.clone()));
        let mut files = Vec::new();
        for inode in inodes {
            let mut st = inode.state.lock();
            if st.writers > 0 || st.has_dirty_data() {
                st.data.announced_in = list;
                files.push(inode.ino);
            }
        }
        files.sort_unstable();
        files.dedup();
        files
    }

    /// Call it when a handle for writing has been added. A mount without peers leaves the file to its next list.
    pub(crate) async fn announce_writer(&self, s: &Session, inode: &Arc<Inode>) -> Result<()> {
        let list = self.lists.load(Ordering::SeqCst);
        for file in self.delegations.guess_opens(s, inode).await {
            let mut st = file.state.lock();
            st.data.announced_in = st.data.announced_in.max(list);
        }

        let is_unknown = {
            let st = inode.state.lock();
            st.data.announced_in < list && st.lease.may_buffer() && !st.lease.is_recalled() && !st.namespace.is_being_created()
        };
        if is_unknown && s.meta.has_peers() {
            self.delegations.request(s, inode, Use::Write).await?;
        }
        let mut st = inode.state.lock();
        st.data.announced_in = st.data.announced_in.max(list);
        Ok(())
    }
}
