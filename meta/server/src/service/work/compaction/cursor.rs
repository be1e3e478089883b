//! Stores the position of a long search for fragmented chunks, so that a new leader continues there and then wraps around.

use crate::service::handles::Context;
use holdfast_meta_core::compaction_cursor;
use holdfast_meta_core::read::ChunkId;
use holdfast_objstore_proto::meta::{Command, MetaResult};
use holdfast_objstore_proto::scan::{CompactionCursor, ScanResult};

/// Steps between two commits. A search of fewer than 65,536 map records stores nothing.
const STEPS: u32 = 64;

#[derive(Default)]
pub(super) struct StoredCursor {
    /// `None` until it has been read.
    stored: Option<ChunkId>,
    steps: u32,
}

impl StoredCursor {
    /// The first call returns the position of an unfinished search.
    pub fn resume(&mut self, ctx: &Context) -> MetaResult<Option<ChunkId>> {
        if self.stored.is_some() {
            return Ok(None);
        }
        let CompactionCursor { ino, index } = ctx.view(|kv| compaction_cursor(kv).map(Ok))?;
        self.stored = Some(ChunkId { ino, index });
        Ok(self.stored.filter(|at| *at != ChunkId::default()))
    }

    /// Call it after each step. `next` is `None` at the end.
    pub async fn advance(&mut self, ctx: &Context, next: Option<ChunkId>) -> MetaResult<()> {
        self.steps = if next.is_some() { (self.steps + 1) % STEPS } else { 0 };
        let at = next.unwrap_or_default();
        if self.steps == 0 && self.stored != Some(at) {
            let cursor = CompactionCursor { ino: at.ino, index: at.index };
            ctx.propose_own(Command::RecordScan(Box::new(ScanResult::Compaction(cursor)))).await?;
            self.stored = Some(at);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Service};
    use holdfast_objstore_base::clock::ManualClock;
    use holdfast_objstore_proto::InodeId;
    use std::sync::Arc;

    #[tokio::test]
    async fn the_next_leader_continues_only_an_unfinished_search() {
        let service = Service::in_memory_with(Config::default(), Arc::new(ManualClock::default()));
        let (ctx, mut cursor, chunk) = (&service.ctx, StoredCursor::default(), |index| Some(ChunkId { ino: InodeId(7), index }));
        assert_eq!(cursor.resume(ctx), Ok(None));
        for index in 1..2 * STEPS {
            cursor.advance(ctx, chunk(index)).await.unwrap();
        }
        assert_eq!((cursor.resume(ctx), StoredCursor::default().resume(ctx)), (Ok(None), Ok(chunk(STEPS))));
        cursor.advance(ctx, None).await.unwrap();
        assert_eq!(StoredCursor::default().resume(ctx), Ok(None));
    }
}
