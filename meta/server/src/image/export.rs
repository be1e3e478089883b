//! Making an image of a running state, block by block.
//!
//! What always holds: every block is of the same commit; writers go on meanwhile.

use super::Parts;
use super::format::{Block, Head, staged_key};
use super::scratch::ScratchFile;
use crate::state::{Change, Prefetch, Snapshot, mark_plain_thread};
use bytes::Bytes;
use holdfast_meta_core::check::{Rules, check_with};
use holdfast_meta_core::read::{self, Unreadable};
use holdfast_meta_core::{KvRead, StateError};
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_proto::meta::Inline;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

/// Rows of about so many bytes go into one block: few enough to hold in memory, enough to be worth a call.
const BLOCK_BYTES: usize = 1 << 20;

/// An image being made. Its calls block on the state's file: they belong on a thread that runs nothing else.
pub struct Export {
    head: Head,
    rows: Snapshot,
    /// Inline bytes that no pack has, in the end.
    staged: std::vec::IntoIter<Inline>,
    /// The key to go on at.
    from: Vec<u8>,
    prefetch: Prefetch,
    has_rows: bool,
    number: u64,
    counted: u64,
    ended: bool,
}

impl Export {
    pub(crate) fn new(head: Head, rows: Snapshot, staged: Vec<Inline>) -> Self {
        Self {
            head,
            rows,
            staged: staged.into_iter(),
            from: Vec::new(),
            prefetch: Prefetch::default(),
            has_rows: true,
            number: 0,
            counted: 0,
            ended: false,
        }
    }

    /// Only the head and the inline bytes.
    pub(super) fn without_rows(self) -> Self {
        Self { has_rows: false, ..self }
    }

    /// The rows as parts that follow command `behind`, and a whole image with only the inline bytes.
    pub(crate) fn into_parts(self, behind: u64, change: Change) -> (Parts, Vec<u8>) {
        let (mut inline, mut blocks) = (self.head.encode(), 0);
        for Inline { stripe, data } in self.staged {
            let mut block = Block::default();
            block.push(&staged_key(stripe), &data);
            inline.extend(block.encode(blocks));
            blocks += 1;
        }
        inline.extend(Block::default().encode(blocks));
        let head = Head { behind: Some(behind), ..self.head };
        match change {
            Change::All => (Parts::all(head, self.rows), inline),
            Change::Rows(keys) => (Parts::changed(head, self.rows, keys), inline),
        }
    }

    pub fn head(&self) -> &Head {
        &self.head
    }

    /// The first bytes of the image.
    pub fn start(&self) -> Vec<u8> {
        self.head.encode()
    }

    /// Rows handed out so far.
    pub fn rows(&self) -> u64 {
        self.counted
    }

    /// The next bytes of the image; `None` after its end.
    pub fn next_block(&mut self) -> Result<Option<Vec<u8>>, StateError> {
        if self.ended {
            return Ok(None);
        }
        mark_plain_thread();
        let mut block = Block::default();
        let mut range = self.rows.range(&self.from, &[0xff])?;
        while let Some(key) = range.key() {
            if !self.has_rows || block.bytes() >= BLOCK_BYTES {
                break;
            }
            self.prefetch.reach(&self.rows, key, &[0xff])?;
            block.push(key, range.value());
            self.counted += 1;
            self.from.clear();
            self.from.extend_from_slice(key);
            self.from.push(0);
            range.advance()?;
        }
        while block.bytes() < BLOCK_BYTES
            && let Some(inline) = self.staged.next()
        {
            block.push(&staged_key(inline.stripe), &inline.data);
        }
        self.ended = block.bytes() == 0;
        self.number += 1;
        Ok(Some(block.encode(self.number - 1)))
    }

    /// Reads all of it and says where it contradicts itself, a sentence each. A large state needs temporary space in `dir`.
    pub fn check(&self, disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, StateError> {
        check_rows(&self.rows, Rules::All, disk, dir)
    }

    /// What a restore to this wall-clock time would lose.
    pub fn changes_since(&self, wall_ns: u64) -> Result<read::Changes, StateError> {
        mark_plain_thread();
        read::changes_since(&Rows::new(&self.rows), i64::try_from(wall_ns).unwrap_or(i64::MAX))
    }

    /// See [`read::unreadable`].
    pub fn unreadable(&self, lost: read::LostRanges, max: usize) -> Result<(Vec<Unreadable>, u64), StateError> {
        mark_plain_thread();
        read::unreadable(&Rows::new(&self.rows), lost, max)
    }
}

/// Blocks.
pub(super) fn check_rows(rows: &Snapshot, rules: Rules, disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, StateError> {
    mark_plain_thread();
    let checked = check_with(&Rows::new(rows), rules, &ScratchFile::new(disk, dir));
    checked.map_err(|e| StateError::new(format!("the check cannot use its temporary file in {}: {e}", dir.display())))
}

/// A snapshot, for those who read keys.
pub(crate) struct Rows<'a> {
    rows: &'a Snapshot,
    /// The scans of whole families, by their end. They may continue page by page.
    scans: RefCell<BTreeMap<u8, Prefetch>>,
}

impl<'a> Rows<'a> {
    pub(crate) fn new(rows: &'a Snapshot) -> Self {
        Self { rows, scans: RefCell::default() }
    }
}

impl KvRead for Rows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.rows.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), StateError> {
        if from >= to {
            return Ok(());
        }
        if let ([_], [end]) = (from, to) {
            self.scans.borrow_mut().remove(end);
        }
        let mut range = self.rows.range(from, to)?;
        while let Some(key) = range.key() {
            if visit(key, range.value()).is_break() {
                break;
            }
            if let [end] = to {
                self.scans.borrow_mut().entry(*end).or_default().reach(self.rows, key, to)?;
            }
            range.advance()?;
        }
        Ok(())
    }
}
