//! Reads the rows of a state that keeps changing. It needs no old commit and no log, however long the reading takes.
//!
//! A cursor moves through the keys. After each checkpoint, the changed rows below the cursor are read again, and the cursor continues
//! in the new commit. The rows read so far therefore always equal one commit, up to the cursor.

use super::format::Block;
use crate::state::{Checkpoint, Feed, Overrun, Prefetch, State, mark_plain_thread};
use holdfast_meta_core::StateError;

/// Above the key of every row.
const END: &[u8] = &[0xff];
/// The two lengths before a row.
const ROW_HEAD: usize = 8;

pub(super) const OVERRUN: &str = "the metadata changes faster than its image can be copied";

#[derive(Debug)]
pub(super) enum Fault {
    State(StateError),
    Overrun,
}

pub(crate) struct Live {
    feed: Feed,
    /// The commit that is being read.
    pub(super) at: Checkpoint,
    cursor: Vec<u8>,
    prefetch: Prefetch,
    /// The first key among the changes of `at` that is not read yet.
    unread_change: Option<Vec<u8>>,
    /// Checkpoints after this command are left out.
    pub(super) up_to: u64,
}

/// Adds a row unless it would take a non-empty block past `bytes_max`.
fn push(block: &mut Block, bytes_max: usize, key: &[u8], value: Option<&[u8]>) -> bool {
    let fits = block.bytes() == 0 || block.bytes() + ROW_HEAD + key.len() + value.map_or(0, <[u8]>::len) <= bytes_max;
    match value {
        _ if !fits => {}
        Some(value) => block.push(key, value),
        None => block.push_removed(key),
    }
    fits
}

impl Live {
    pub(crate) fn new(state: &State) -> Self {
        let (at, feed) = state.subscribe();
        Self { feed, at, cursor: Vec::new(), prefetch: Prefetch::default(), unread_change: None, up_to: u64::MAX }
    }

    /// The next rows, or `None` if everything up to the newest checkpoint is read. Blocks the thread.
    pub(super) fn next_block(&mut self, bytes_max: usize) -> Result<Option<Block>, Fault> {
        mark_plain_thread();
        let mut block = Block::default();
        while self.push_changes(&mut block, bytes_max) {
            if let Some(checkpoint) = self.feed.pop(self.up_to).map_err(|Overrun| Fault::Overrun)? {
                (self.at, self.unread_change) = (checkpoint, Some(Vec::new()));
            } else {
                self.advance(&mut block, bytes_max).map_err(Fault::State)?;
                break;
            }
        }
        Ok((block.bytes() > 0).then_some(block))
    }

    /// Returns false if the block is full first.
    fn push_changes(&mut self, block: &mut Block, bytes_max: usize) -> bool {
        if let Some(from) = self.unread_change.take().filter(|from| *from < self.cursor) {
            let mut changes = self.at.changes.range(&from, &self.cursor);
            let unread = changes.find(|(key, value)| !push(block, bytes_max, key.as_slice(), value.as_deref()));
            self.unread_change = unread.map(|(key, _)| key.as_slice().to_vec());
        }
        self.unread_change.is_none()
    }

    fn advance(&mut self, block: &mut Block, bytes_max: usize) -> Result<(), StateError> {
        let Some(rows) = self.at.rows.as_ref().filter(|_| self.cursor != END) else {
            self.cursor = END.to_vec();
            return Ok(());
        };
        let mut range = rows.range(&self.cursor, END)?;
        while let Some(key) = range.key().filter(|key| push(block, bytes_max, key, Some(range.value()))) {
            self.prefetch.reach(rows, key, END)?;
            range.advance()?;
        }
        self.cursor = range.key().unwrap_or(END).to_vec();
        Ok(())
    }
}
