//! Zeroes a range that has no data. That changes at most the size and the times, so it is buffered like a write.

use crate::data::Writer;
use crate::inode::{Inode, State};
use crate::tables::session::Session;
use crate::types::Result;
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use std::ops::Range;
use std::sync::Arc;

/// For more committed bytes, one command costs less than a look at their map.
const CHECKED_BYTES_MAX: u64 = 16 * CHUNK_BYTES;

impl State {
    /// The part of `range` of which only the map can say that it is a hole. `None` if the zeroing needs a commit in any case.
    fn part_to_check(&self, s: &Session, range: &Range<u64>) -> Option<Range<u64>> {
        // Until a queued emptying is committed, a crash would bring the old data back.
        if !self.may_queue(s) || self.data.dropped_data || self.namespace.is_being_emptied() || self.has_unpublished(range) {
            return None;
        }
        let end = self.data.committed_size.clamp(range.start, range.end);
        (end - range.start <= CHECKED_BYTES_MAX).then_some(range.start..end)
    }
}

impl Writer {
    /// Also makes the file at least `size_min` bytes long. Returns false, and changes nothing, unless `range` is known to be a hole.
    pub(crate) async fn zero_hole(&self, s: &Session, inode: &Arc<Inode>, range: Range<u64>, size_min: u64) -> Result<bool> {
        let Some(part) = inode.state.lock().part_to_check(s, &range) else { return Ok(false) };
        if !inode.state.lock().data.map.knows(part.clone()) {
            self.reader.load_map(inode, part).await?;
        }
        s.admit_rewrite(inode).await?;
        let _order = inode.order.lock().await;
        let mut st = inode.state.lock();
        let map = &st.data.map;
        if !st.part_to_check(s, &range).is_some_and(|part| map.knows(part.clone()) && map.overlaps(part).next().is_none()) {
            return Ok(false);
        }
        let size = st.size();
        if size_min > size {
            st.data.will_change(size..u64::MAX);
            st.data.resized_to = size_min;
        }
        st.wrote(size_min, self.tables.now(), false);
        self.touch(inode, &mut st);
        Ok(true)
    }
}
