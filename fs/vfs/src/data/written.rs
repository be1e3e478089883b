//! Keeps what a remote mount has written past the page cache, so that reading it back needs no request.
//!
//! A new file's map is known to be empty, and each Publish extends it. The map holds inline bytes, and `blocks` those of stripes.
//! Both are the caches of ordinary reads, so nothing here needs an invalidation of its own.
//! Stripes of write-only descriptors are left out, because every copy of a tree would pay for them.

use crate::data::Writer;
use crate::data::blocks::READ_BYTES_MAX;
use crate::data::write::Admitted;
use crate::inode::{Inode, State};
use crate::tables::session::Session;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::stripe::INLINE_BYTES_MAX;

/// Which of a file's written bytes are worth keeping. Its latest write decides.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Keep {
    #[default]
    Nothing,
    Inline,
    All,
}

impl Inode {
    pub(super) fn keeps_written_stripes(&self) -> bool {
        self.state.lock().data.keep == Keep::All
    }
}

impl Writer {
    pub(super) fn keep_for(&self, write: &Admitted<'_>) -> Keep {
        match write.handle.filter(|handle| self.tables.leased && !write.args.direct && !handle.is_paged()) {
            Some(handle) if handle.readable() && write.len <= READ_BYTES_MAX && self.reader.blocks.wants_written() => Keep::All,
            Some(_) => Keep::Inline,
            None => Keep::Nothing,
        }
    }

    /// A batch has created or emptied the file. Call it before the outcomes of later steps are recorded.
    pub(crate) fn note_empty_map(&self, s: &Session, ino: InodeId, st: &mut State) {
        let is_wanted = match st.data.keep {
            Keep::Nothing => false,
            Keep::Inline => st.size() <= INLINE_BYTES_MAX as u64,
            Keep::All => true,
        };
        if is_wanted && st.lease.may_buffer() && !st.data.is_publishing_through() && !st.is_nameless() && !s.is_over() {
            self.reader.keep_empty_map(ino, st);
        }
    }
}
