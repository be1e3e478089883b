//! Creating segment files.
//!
//! A file's length, its name and any zero-fill are stable before the root counts it. It has no header yet.
//! Stale bytes in a file cannot pass as records, because the log id, the generation and the position seed each checksum.

use super::allocation::Backing;
use super::format::DATA_START;
use super::format::segment::{Header, State as HeaderState};
use super::segment::{self, Segment};
use super::state::{Shared, State};
use super::{Allocation, Error, Result};
use holdfast_objstore_base::disk::{self, File, Open};
use holdfast_objstore_base::units::BLOCK;
use std::ops::Range;
use std::sync::Arc;

/// Sparse files created together at most. They share one journal commit and one update of the root.
const BATCH_MAX: u32 = 16;

impl Shared {
    /// Creates the next segment file. A sparse log creates several and keeps the others for later.
    pub async fn create_next(self: &Arc<Self>) -> Result<Arc<Segment>> {
        let numbers = {
            let st = self.state.lock();
            let wanted = match (self.config.is_sparse(), self.config.kind.tuning().creates_full_batches) {
                (true, true) => BATCH_MAX,
                (true, false) => 4 * st.segments.len() as u32,
                (false, _) => 1,
            };
            st.files..st.files + wanted.min(st.segments_max.saturating_sub(st.files)).clamp(1, BATCH_MAX)
        };
        self.create(numbers).await
    }

    /// Resets a segment file that is blank, half created or lost.
    pub async fn recreate(self: &Arc<Self>, number: u32) -> Result<Arc<Segment>> {
        self.create(number..number + 1).await
    }

    /// Takes up a file that the start found without a header. If an earlier run has made it ready, that needs no write.
    pub async fn take_blank(self: &Arc<Self>, number: u32) -> Result<Arc<Segment>> {
        let (is_counted, sparse) = (number < self.state.lock().files, self.config.is_sparse());
        let ready = self.blocking(move |s| {
            let file = segment::open_existing(&*s.disk, &s.dir, number)?;
            let is_blank = if sparse { file.allocated()? == 0 } else { matches!(s.config.allocation, Allocation::Whole) };
            Ok((is_counted && is_blank && file.len()? == s.config.segment_bytes).then_some(file))
        });
        let Ok(Some(file)) = ready.await else { return self.recreate(number).await };
        self.state.lock().raw.retain(|raw| *raw != number);
        Ok(self.blank_segment(number, file, sparse))
    }

    fn blank_segment(&self, number: u32, file: Arc<dyn File>, sparse: bool) -> Arc<Segment> {
        let blocks = self.config.segment_blocks();
        let header = Header { log_id: self.id, number, life: 0, state: HeaderState::Free, blocks, generation: 0, seq_floor: 0 };
        Arc::new(Segment { header, file, backing: Backing::new(if sparse { 0 } else { blocks }, sparse) })
    }

    /// Returns the first segment. The others join the released ones.
    async fn create(self: &Arc<Self>, numbers: Range<u32>) -> Result<Arc<Segment>> {
        let (new, start, end) = (numbers.start >= self.state.lock().files, numbers.start, numbers.end);
        let sparse = self.config.is_sparse();
        let files: Vec<_> = self.blocking(move |s| numbers.map(|n| Ok((n, s.size_file(n, new, sparse)?))).collect()).await?;

        let mut segments = Vec::new();
        for (number, (file, needs_zeroes)) in files {
            let finish = async {
                if needs_zeroes {
                    disk::write_zeroes(&*file, 0, self.config.segment_bytes).await?;
                }
                file.flush_all().await
            };
            if let Err(e) = finish.await {
                if e.is_no_space() && new {
                    self.blocking(move |s| Ok(s.disk.remove(&segment::path_of(&s.dir, number))?)).await?;
                }
                return Err(e.into());
            }
            segments.push(self.blank_segment(number, file, sparse));
        }

        let first = segments.remove(0);
        self.blocking(move |s| {
            s.disk.sync_dir(&s.dir)?;
            let before = s.state.lock().files;
            // Both change together: a counted file that is not among the released ones would be missing from the free space.
            let count = |st: &mut State| {
                st.files = st.files.max(end);
                st.released.extend(segments);
            };
            // The files are whole even if the root cannot be written. The next attempt takes them up again.
            s.write_root(count).inspect_err(|_| {
                let mut st = s.state.lock();
                st.released.retain(|segment| !(start..end).contains(&segment.header.number));
                st.raw.retain(|number| !(before..end).contains(number));
                st.raw.extend(before..end);
            })
        })
        .await?;

        self.state.lock().raw.retain(|number| !(start..end).contains(number));
        Ok(first)
    }

    /// Opens a file and gives it a segment's length. Also returns whether it still needs zero-filling. Blocks.
    fn size_file(&self, number: u32, new: bool, sparse: bool) -> Result<(Arc<dyn File>, bool)> {
        let (path, bytes) = (segment::path_of(&self.dir, number), self.config.segment_bytes);
        let mut had = 0;
        if self.disk.exists(&path) {
            let file = self.disk.open(&path, Open::Existing)?;
            if new {
                file.set_len(0)?;
            }
            had = file.len()?;
        }

        // Checked first, so that each attempt does not fill a nearly full device and empty it again.
        if !sparse && self.disk.space(&self.dir)?.free < bytes.saturating_sub(had) {
            return Err(Error::Full);
        }

        let file = self.disk.open(&path, Open::Create)?;
        if new && matches!(self.config.allocation, Allocation::Whole) {
            // Recovery identifies a segment by its headers and its first record, so those blocks must be blank.
            file.set_len(u64::from(DATA_START + 1) * BLOCK as u64)?;
            file.extend(bytes)?;
            return Ok((file, false));
        }

        file.set_len(bytes)?;
        let blank = sparse && (had == 0 || file.deallocate(0, bytes).is_ok());
        Ok((file, !blank))
    }
}
