//! Zeroes ahead of small records, so that they land on written blocks.
//!
//! A write to an unwritten extent ends with a change of the file's block map, in a kernel worker. For a small record that takes longer
//! than the transfer, and with a journal the next flush also commits it. One large write of zeroes pays that once for many records.
//! It doubles their bytes, so it starts only after a run of small records that arrived one at a time. Only then does a caller wait for each.
//!
//! What always holds: no record takes its place in a range that is being zeroed, and nothing before the log's end is zeroed.
//! The writer of the zeroes holds `State::preparing`, so its segment is neither trimmed nor reused meanwhile.
//! The segment stays one that needs its own flush, so the zeroes need no flush of their own.

use super::segment::Segment;
use super::state::{Shared, State};
use super::{Config, Need};
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_base::{disk, exec};
use std::ops::Range;
use std::sync::Arc;

/// A database page of up to 16 KiB and its head. A longer record is often a batch of writes, although it arrives alone.
const SMALL_BLOCKS_MAX: u32 = 5;
const STREAK_MIN: u32 = 16;
/// Blocks per write of zeroes. The next one starts when half of them are left.
const STEP_BLOCKS: u32 = 256;
/// The first zeroes start this far ahead, so that appends need not wait for them.
const GAP_BLOCKS: u32 = 16;

#[derive(Default)]
pub(super) struct Zeroes {
    /// Small records of clients since the last large one.
    streak: u32,
    /// The life of the segment that is being zeroed, and the first block.
    in_flight: Option<(u32, u32)>,
}

impl Zeroes {
    pub fn note_record(&mut self, blocks: u32, need: Need, is_alone: bool) {
        if blocks > SMALL_BLOCKS_MAX || !is_alone {
            self.streak = 0;
        } else if need == Need::Ordinary {
            self.streak = self.streak.saturating_add(1);
        }
    }

    /// Whether a record that ends before `end` must wait. It leaves a block for the seal.
    pub fn are_in_the_way(&self, life: u32, end: u32) -> bool {
        self.in_flight.is_some_and(|(zeroed, start)| zeroed == life && end >= start)
    }
}

impl State {
    /// The blocks to zero now.
    pub fn zeroes_due(&self, config: &Config) -> Option<(&Arc<Segment>, Range<u32>)> {
        let active = self.active.as_ref().filter(|_| {
            self.zeroes.streak >= STREAK_MIN && config.is_sparse() && config.kind.tuning().zeroes_ahead && !self.is_host_short()
        })?;
        let backing = &active.segment.backing;
        let start = backing.written().max(active.next_block + GAP_BLOCKS);
        let end = backing.reserved().min(start + STEP_BLOCKS);
        let is_due = start < active.next_block + STEP_BLOCKS / 2 && end >= start + GAP_BLOCKS;
        is_due.then_some((&active.segment, start..end))
    }
}

/// Lets appends into the range again, also if the runtime ends.
struct Zeroing<'a>(&'a Shared);

impl Drop for Zeroing<'_> {
    fn drop(&mut self) {
        self.0.state.lock().zeroes.in_flight = None;
    }
}

impl Shared {
    /// A failure only leaves the blocks unwritten. The records that follow report the state of the device.
    pub async fn write_zeroes(&self) {
        let (segment, blocks) = {
            let mut st = self.state.lock();
            let Some((segment, blocks)) = st.zeroes_due(&self.config).map(|(segment, blocks)| (segment.clone(), blocks)) else { return };
            st.zeroes.in_flight = Some((segment.life(), blocks.start));
            segment.backing.note_written(blocks.end);
            (segment, blocks)
        };
        let _zeroing = Zeroing(self);
        let (offset, len) = (u64::from(blocks.start) * BLOCK as u64, (blocks.len() * BLOCK) as u64);
        if let Err(error) = exec::background(disk::write_zeroes(&*segment.file, offset, len)).await {
            tracing::debug!(%error, "blocks ahead of the log stay unwritten");
        }
    }
}
