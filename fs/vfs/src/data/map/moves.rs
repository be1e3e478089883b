//! Keeps the map of a large, fragmented file current while compaction moves its data.
//!
//! The old stripes stay readable for a grace period. While such a file is being read, the mount asks which chunks have moved, and loads
//! them again within that period. Nothing depends on it: a read that comes too late finds its stripe gone, and loads the map itself.

use crate::data::Reader;
use crate::data::map::background::Paging;
use crate::data::map::chunk_range;
use crate::inode::{Inode, State};
use holdfast_objstore_base::{exec, failpoint};
use holdfast_objstore_proto::meta::MovedChunks;
use std::sync::Arc;

/// A quarter of the leader's grace period for retired stripes.
const INTERVAL_NS: u64 = 500_000_000;
/// Compaction rarely copies a chunk with fewer spans.
const SPANS_MIN: usize = 16;

#[derive(Default)]
pub(super) struct Watch {
    /// Some chunk has had [`SPANS_MIN`] spans.
    is_fragmented: bool,
    is_asking: bool,
    /// The boot time of the next question.
    due_ns: Option<u64>,
    after: Option<u64>,
}

impl Watch {
    pub fn note_spans(&mut self, spans: usize) {
        self.is_fragmented |= spans >= SPANS_MIN;
    }
}

impl Reader {
    /// Call it for each read under a delegation.
    pub(in crate::data) fn watch_moves(&self, inode: &Arc<Inode>, st: &mut State) {
        let Some(known) = &mut st.data.map.known else { return };
        let watch = &mut known.watch;
        if !watch.is_fragmented || watch.is_asking || known.chunks.len() < self.tables.config.large_map_chunks {
            return;
        }

        let now = self.tables.clock.boot_ns();
        if now < *watch.due_ns.get_or_insert(now + INTERVAL_NS) {
            return;
        }
        let Some(me) = self.me.upgrade() else { return };
        (watch.is_asking, watch.due_ns) = (true, Some(now + INTERVAL_NS));
        let (inode, after) = (inode.clone(), watch.after);
        drop(self.tables.runtime.spawn(exec::background(async move { me.follow_moves(&inode, after).await })));
    }

    async fn follow_moves(&self, inode: &Inode, mut after: Option<u64>) {
        let meta = self.tables.current_session().meta.clone();
        if let Ok(MovedChunks { next, chunks }) = meta.moved_chunks(inode.ino, after).await {
            self.reload_chunks(inode, chunks).await;
            after = Some(next);
        }

        if let Some(known) = &mut inode.state.lock().data.map.known {
            (known.watch.is_asking, known.watch.after) = (false, after);
        }
    }

    /// Reads go on with the old extents meanwhile. A chunk that cannot be loaded is forgotten.
    async fn reload_chunks(&self, inode: &Inode, mut chunks: Vec<u32>) {
        chunks.retain(|index| inode.state.lock().data.map.chunk(*index).is_some());
        let runs = Vec::from_iter(chunks.chunk_by(|a, b| a.checked_add(1) == Some(*b)).map(|run| (run[0], run[run.len() - 1])));

        let mut paging = Paging::default();
        for (first, last) in runs {
            failpoint::reached("vfs.chunks_moved");
            let mut rest = chunk_range(first).start..chunk_range(last).end;
            while !rest.is_empty() {
                let Some(end) = self.load_page(inode, rest.clone(), &mut paging).await else { break };
                rest.start = end;
                tokio::task::yield_now().await;
            }

            let map = &mut inode.state.lock().data.map;
            (first..=last).filter(|index| chunk_range(*index).end > rest.start).for_each(|index| map.forget_chunk(index));
        }
    }
}
