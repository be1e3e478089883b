//! An external merge sort of records by a 128-bit key. Records with equal keys keep their order.
//!
//! ```text
//! block    0  4  CRC-32C of the rest      record   0 16  key
//!          4  4  length of the records            16  2  length of the value
//!          8     records, then zeroes             18     value, in postcard encoding
//! ```
//! A run is a range of blocks. The first failure is kept in the [`Space`], and voids the result of the check.

use holdfast_objstore_base::checksum::crc32c;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::{Cell, OnceCell};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::marker::PhantomData;
use std::ops::Range;

pub const SCRATCH_BLOCK_BYTES: usize = 32 << 10;
const BLOCK_HEADER: usize = 8;
const RECORD_HEADER: usize = 18;
/// The memory of a sorter while it collects. Unit tests spill after a few records.
const RUN_BYTES: usize = if cfg!(test) { 512 } else { 2 << 20 };
/// Each run of a merge holds one block, so a merge takes at most 32 MiB. One pass sorts about 30 million records, and two sort 30 billion.
const MERGED_RUNS_MAX: usize = if cfg!(test) { 3 } else { 1024 };

/// Temporary storage for blocks of [`SCRATCH_BLOCK_BYTES`]. They are written once, in order from 0, and need not be durable.
pub trait Scratch {
    fn write(&self, number: u64, block: &[u8]) -> io::Result<()>;
    fn read(&self, number: u64) -> io::Result<Vec<u8>>;
}

/// What the sorters of one check share. Without scratch storage, they keep everything in memory.
pub(super) struct Space<'a> {
    scratch: Option<&'a dyn Scratch>,
    blocks: Cell<u64>,
    failure: OnceCell<io::Error>,
}

impl<'a> Space<'a> {
    pub fn new(scratch: Option<&'a dyn Scratch>) -> Self {
        Self { scratch, blocks: Cell::new(0), failure: OnceCell::new() }
    }

    pub fn has_failed(&self) -> bool {
        self.failure.get().is_some()
    }

    pub fn finish(self) -> io::Result<()> {
        self.failure.into_inner().map_or(Ok(()), Err)
    }

    fn note<T>(&self, result: io::Result<T>) -> Option<T> {
        result.map_err(|error| self.failure.set(error)).ok()
    }

    fn write(&self, records: &[u8]) {
        let Some(scratch) = self.scratch.filter(|_| !self.has_failed()) else { return };
        let mut block = [&[0; 4][..], &(records.len() as u32).to_le_bytes(), records].concat();
        block.resize(SCRATCH_BLOCK_BYTES, 0);
        let checksum = crc32c(&block[4..]);
        block[..4].copy_from_slice(&checksum.to_le_bytes());
        self.note(scratch.write(self.blocks.replace(self.blocks.get() + 1), &block));
    }

    fn read(&self, number: u64) -> Option<Vec<u8>> {
        let block = self.note(self.scratch?.read(number))?;
        let records = || {
            let (checksum, rest) = block.split_first_chunk()?;
            let (len, records) = rest.split_first_chunk()?;
            records.get(..u32::from_le_bytes(*len) as usize).filter(|_| u32::from_le_bytes(*checksum) == crc32c(rest))
        };
        self.note(records().map(<[u8]>::to_vec).ok_or_else(|| io::Error::other("a temporary block does not match its checksum")))
    }

    /// Stores the records that `fill` passes to its argument.
    fn write_run(&self, fill: impl FnOnce(&mut dyn FnMut(&[u8]))) -> Run {
        let (first, mut records) = (self.blocks.get(), Vec::new());
        fill(&mut |record| {
            if BLOCK_HEADER + records.len() + record.len() > SCRATCH_BLOCK_BYTES {
                self.write(&records);
                records.clear();
            }
            records.extend_from_slice(record);
        });
        self.write(&records);
        Run { unread: first..self.blocks.get(), ..Run::default() }
    }
}

fn first_record(records: &[u8]) -> &[u8] {
    &records[..RECORD_HEADER + usize::from(u16::from_le_bytes([records[16], records[17]]))]
}

#[derive(Default)]
struct Run {
    unread: Range<u64>,
    records: Vec<u8>,
    at: usize,
}

impl Run {
    fn next_key(&mut self, space: &Space) -> Option<u128> {
        if self.at == self.records.len() {
            (self.records, self.at) = (space.read(self.unread.next()?)?, 0);
        }
        self.records[self.at..].first_chunk().copied().map(u128::from_le_bytes)
    }
}

pub(super) struct Sorter<'a, T> {
    space: &'a Space<'a>,
    records: Vec<u8>,
    /// The key and the offset of each record.
    index: Vec<(u128, usize)>,
    runs: Vec<Run>,
    value: PhantomData<T>,
}

impl<'a, T: Serialize + DeserializeOwned> Sorter<'a, T> {
    pub fn new(space: &'a Space<'a>) -> Self {
        Self { space, records: Vec::new(), index: Vec::new(), runs: Vec::new(), value: PhantomData }
    }

    /// A record must fit into a block. That holds for a key of the state and a few numbers.
    pub fn push(&mut self, key: impl Into<u128>, value: &T) {
        let (key, start): (u128, _) = (key.into(), self.records.len());
        self.records.extend_from_slice(&key.to_le_bytes());
        self.records.extend_from_slice(&[0; 2]);
        self.records =
            postcard::serialize_with_flavor(value, std::mem::take(&mut self.records)).expect("postcard encodes every sorted type");
        let len = self.records.len() - start;
        assert!(BLOCK_HEADER + len <= SCRATCH_BLOCK_BYTES);
        self.records[start + 16..][..2].copy_from_slice(&((len - RECORD_HEADER) as u16).to_le_bytes());
        self.index.push((key, start));
        if self.space.scratch.is_some() && self.records.len() + size_of_val(&self.index[..]) >= RUN_BYTES {
            let run = self.space.write_run(|out| self.drain(out));
            self.runs.push(run);
        }
    }

    fn drain(&mut self, out: &mut dyn FnMut(&[u8])) {
        self.index.sort_unstable();
        self.index.drain(..).for_each(|(_, start)| out(first_record(&self.records[start..])));
        self.records.clear();
    }

    pub fn sorted(mut self) -> Sorted<'a, T> {
        let mut last = Run::default();
        self.drain(&mut |record| last.records.extend_from_slice(record));
        let Self { space, mut runs, .. } = self;
        runs.push(last);
        while runs.len() > MERGED_RUNS_MAX {
            let mut rest = std::mem::take(&mut runs).into_iter().peekable();
            while rest.peek().is_some() {
                let mut merge = Sorted::<T>::new(space, rest.by_ref().take(MERGED_RUNS_MAX).collect());
                runs.push(space.write_run(|out| while merge.pop(&mut *out).is_some() {}));
            }
        }
        Sorted::new(space, runs)
    }
}

pub(super) struct Sorted<'a, T> {
    space: &'a Space<'a>,
    runs: Vec<Run>,
    /// The next key of each run that has one.
    heads: BinaryHeap<Reverse<(u128, usize)>>,
    value: PhantomData<T>,
}

impl<'a, T: DeserializeOwned> Sorted<'a, T> {
    fn new(space: &'a Space<'a>, mut runs: Vec<Run>) -> Self {
        let heads = runs.iter_mut().enumerate().filter_map(|(index, run)| Some(Reverse((run.next_key(space)?, index)))).collect();
        Self { space, runs, heads, value: PhantomData }
    }

    fn pop<R>(&mut self, read: impl FnOnce(&[u8]) -> R) -> Option<R> {
        let Reverse((_, index)) = self.heads.pop()?;
        let run = &mut self.runs[index];
        let record = first_record(&run.records[run.at..]);
        run.at += record.len();
        let result = read(record);
        if let Some(key) = run.next_key(self.space) {
            self.heads.push(Reverse((key, index)));
        }
        Some(result)
    }

    /// The next record, if `wanted` accepts its key.
    pub fn next_if(&mut self, wanted: impl FnOnce(u128) -> bool) -> Option<(u128, T)> {
        let key = self.heads.peek().map(|head| head.0.0).filter(|key| wanted(*key))?;
        let value = self.pop(|record| postcard::from_bytes::<T>(&record[RECORD_HEADER..]))?;
        Some((key, self.space.note(value.map_err(|error| io::Error::other(error.to_string())))?))
    }

    /// The next record with this key. Records with lower keys are passed to `stray`.
    pub fn next_of(&mut self, key: u128, mut stray: impl FnMut(u128, T)) -> Option<T> {
        while let Some((lower, value)) = self.next_if(|next| next < key) {
            stray(lower, value);
        }
        self.next_if(|next| next == key).map(|(_, value)| value)
    }

    pub fn finish(mut self, mut stray: impl FnMut(u128, T)) {
        while let Some((key, value)) = self.next_if(|_| true) {
            stray(key, value);
        }
    }
}
