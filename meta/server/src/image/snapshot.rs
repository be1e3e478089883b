//! Cutting a durable commit into the parts of a snapshot: of all rows, or of those that changed.
//!
//! What always holds: all parts together give one commit; each is whole for itself (head, blocks, end), and fits into a stripe.
//! What it leaves out: inline bytes, which the log keeps; where parts go.

use super::format::{Block, Head};
use super::live::{Fault, Live, OVERRUN};
use crate::state::{Mark, Prefetch, Snapshot, mark_plain_thread};
use holdfast_meta_core::StateError;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;

/// Rows of about so many bytes go into one block.
const BLOCK_BYTES: usize = 256 << 10;
/// A block's head, and a row's.
const BLOCK_HEAD: usize = 20;
const ROW_HEAD: usize = 8;

/// A snapshot being cut. Its calls block on the state's file: they belong on a thread that runs nothing else.
pub(crate) struct Parts {
    head: Head,
    what: What,
    made: u64,
}

enum What {
    /// All rows from a key on.
    All(Snapshot, Vec<u8>, Prefetch),
    Changed(Snapshot, std::iter::Peekable<std::vec::IntoIter<Vec<u8>>>),
    Live(Live),
    Nothing,
}

/// One part on its way.
struct Part {
    bytes: Vec<u8>,
    block: Block,
    number: u64,
}

impl Part {
    /// Whether a row of so many bytes still fits, with the end.
    fn fits(&self, row: usize) -> bool {
        self.bytes.len() + self.block.bytes() + row + ROW_HEAD + 2 * BLOCK_HEAD <= STRIPE_BYTES_MAX as usize
    }

    fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => self.block.push(key, value),
            None => self.block.push_removed(key),
        }
        if self.block.bytes() >= BLOCK_BYTES {
            self.seal();
        }
    }

    fn seal(&mut self) {
        self.bytes.extend(std::mem::take(&mut self.block).encode(self.number));
        self.number += 1;
    }

    fn end(mut self) -> Vec<u8> {
        if self.block.bytes() > 0 {
            self.seal();
        }
        self.seal();
        self.bytes
    }
}

fn too_large(key: &[u8]) -> StateError {
    StateError::new(format!("a row of the state does not fit into a stripe (its key begins with {:02x?})", &key[..key.len().min(8)]))
}

impl Parts {
    /// Of all rows.
    pub(crate) fn all(head: Head, rows: Snapshot) -> Self {
        Self { head, what: What::All(rows, Vec::new(), Prefetch::default()), made: 0 }
    }

    /// Of the rows of these keys, as they are in the commit.
    pub(crate) fn changed(head: Head, rows: Snapshot, keys: Vec<Vec<u8>>) -> Self {
        Self { head, what: What::Changed(rows, keys.into_iter().peekable()), made: 0 }
    }

    /// Of all rows, followed by what changes meanwhile. Together they give the commit of [`Parts::live_mark`], whatever `head` says.
    pub(crate) fn live(head: Head, live: Live) -> Self {
        Self { head, what: What::Live(live), made: 0 }
    }

    /// One part without rows, which only moves a snapshot to the index in `head`.
    pub(crate) fn empty(head: Head) -> Self {
        Self { head, what: What::Nothing, made: 0 }
    }

    /// The commit that a live image has reached.
    pub(crate) fn live_mark(&self) -> Option<&Mark> {
        if let What::Live(live) = &self.what { Some(&live.at.mark) } else { None }
    }

    /// The next part; `None` after the last. There is one at least, which says up to where the snapshot reaches.
    pub(crate) fn next(&mut self) -> Result<Option<Vec<u8>>, StateError> {
        mark_plain_thread();
        let mut part = Part { bytes: self.head.encode(), block: Block::default(), number: 0 };
        let empty = part.bytes.len();
        match &mut self.what {
            What::All(rows, from, prefetch) => {
                let mut range = rows.range(from, &[0xff])?;
                let mut more = false;
                while let Some(key) = range.key() {
                    if !part.fits(key.len() + range.value().len()) {
                        more = true;
                        *from = key.to_vec();
                        break;
                    }
                    prefetch.reach(rows, key, &[0xff])?;
                    part.push(key, Some(range.value()));
                    range.advance()?;
                }
                if !more {
                    drop(range);
                    self.what = What::Nothing;
                } else if part.bytes.len() == empty && part.block.bytes() == 0 {
                    return Err(too_large(from));
                }
            }
            What::Changed(rows, keys) => {
                while let Some(key) = keys.peek() {
                    let value = rows.get(key)?;
                    if !part.fits(key.len() + value.as_ref().map_or(0, |v| v.len())) {
                        if part.bytes.len() == empty && part.block.bytes() == 0 {
                            return Err(too_large(key));
                        }
                        break;
                    }
                    part.push(key, value.as_deref());
                    keys.next();
                }
                if keys.peek().is_none() {
                    self.what = What::Nothing;
                }
            }
            What::Live(live) => {
                let room = (STRIPE_BYTES_MAX as usize).saturating_sub(empty + 2 * BLOCK_HEAD);
                match live.next_block(room) {
                    Ok(Some(block)) if block.bytes() > room => return Err(too_large(&[])),
                    Ok(Some(block)) => part.block = block,
                    Ok(None) => return Ok(None),
                    Err(Fault::State(e)) => return Err(e),
                    Err(Fault::Overrun) => return Err(StateError::new(OVERRUN.into())),
                }
            }
            What::Nothing if self.made > 0 => return Ok(None),
            What::Nothing => {}
        }
        self.made += 1;
        Ok(Some(part.end()))
    }
}
