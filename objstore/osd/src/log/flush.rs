//! Making appends stable.
//!
//! What always holds: the durable number is a contiguous prefix: it never passes an append that has not completed. There is
//! no timer; those who flush at once share the device's flush through `base::disk`.

use super::segment::Segment;
use super::state::State;
use super::{Error, Log, Result};
use holdfast_objstore_base::{BoxFuture, disk, failpoint};
use smallvec::SmallVec;
use std::sync::Arc;

/// A segment with records that no flush has covered.
pub(super) struct Unflushed {
    pub segment: Arc<Segment>,
    pub last_seq: u64,
    /// The block after its last record.
    pub end: u32,
}

/// The flush of one segment file.
struct FileFlush {
    segment: Arc<Segment>,
    /// A flush through any file of the domain will do, so the logs of one device need only one.
    is_shared: bool,
}

impl FileFlush {
    fn covers(&self, other: &FileFlush) -> bool {
        self.is_shared && other.is_shared && self.segment.file.domain() == other.segment.file.domain()
    }

    fn run(&self) -> BoxFuture<'_, disk::Result<()>> {
        if self.is_shared { self.segment.file.flush() } else { self.segment.file.flush_own() }
    }
}

impl Log {
    /// Returns when every append that had completed before the call is stable, with the durable number: everything up to
    /// it is. An append still under way that took its place before one of those is waited for. A failure other than `Full` is final.
    pub async fn flush(&self) -> Result<u64> {
        let shared = &self.0;
        let (target, ready) = {
            let st = shared.state.lock();
            st.alive()?;
            if st.durable >= st.completed_max {
                return Ok(st.durable);
            }
            (st.completed_max, st.prefix() >= st.completed_max)
        };
        self.flush_segments(target, ready, u32::MAX).await
    }

    /// Makes the sealed segments stable. The host filesystem has usually committed their block maps already, unlike the active one's.
    pub(super) async fn flush_sealed(&self) -> Result<()> {
        let last = self.0.state.lock().unflushed.iter().nth_back(1).map(|u| (u.last_seq, u.segment.life()));
        let Some((seal, life)) = last else { return Ok(()) };
        self.flush_segments(seal, false, life).await.map(drop)
    }

    /// Waits for the records up to `target` unless they are `ready`, and flushes the segments up to `last_life`.
    async fn flush_segments(&self, target: u64, ready: bool, last_life: u32) -> Result<u64> {
        let shared = &self.0;
        if !ready {
            let complete = shared.wait_for(|st| match st.failed.is_some() || st.prefix() >= target {
                true => Some(Ok(())),
                false => st.is_out_of_space(&shared.config).then_some(Err(Error::Full)),
            });
            complete.await?;
        }
        let (prefix, files) = {
            let st = shared.state.lock();
            st.alive()?;
            let mut files: SmallVec<FileFlush, 2> = SmallVec::new();
            for u in st.unflushed.iter().take_while(|u| u.segment.life() <= last_life) {
                let flush = FileFlush { segment: u.segment.clone(), is_shared: u.segment.backing.is_mapped(u.end) };
                if !files.iter().any(|earlier| earlier.covers(&flush)) {
                    files.push(flush);
                }
            }
            (if last_life == u32::MAX { st.prefix() } else { target }, files)
        };
        let began = tokio::time::Instant::now();
        // Concurrent flushes share one journal commit of the host filesystem.
        if let Err(e) = futures::future::try_join_all(files.iter().map(FileFlush::run)).await {
            failpoint::reached("osd.log.flush_failed");
            return Err(shared.fail_write(format!("a flush failed: {e}"), e.is_disk_fault()));
        }
        shared.counters.flushes.inc();
        shared.note_commit(began);
        let mut st = shared.state.lock();
        st.alive()?;
        st.made_stable(prefix);
        Ok(st.durable)
    }
}

impl State {
    /// Every record up to `seq` is stable.
    pub(super) fn made_stable(&mut self, seq: u64) {
        self.durable = self.durable.max(seq);
        let durable = self.durable;
        self.unflushed.retain(|u| u.last_seq > durable);
    }
}
