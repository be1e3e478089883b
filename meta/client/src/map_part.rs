//! A range of a file's extent map.

use holdfast_objstore_proto::meta::{CHUNK_BYTES, MappedExtent};
use std::ops::Range;

#[derive(Debug, Clone)]
pub struct MapPart {
    pub file_size: u64,
    /// It includes the range that was asked for. Its bytes without an extent are holes.
    pub range: Range<u64>,
    pub extents: Vec<MappedExtent>,
}

impl MapPart {
    /// The chunk and the bytes within it, for a range that costs less to read than its whole chunk.
    pub fn within_chunk(range: &Range<u64>) -> Option<(u32, Range<u32>)> {
        let (start, len) = (range.start % CHUNK_BYTES, range.end.checked_sub(range.start)?);
        let chunk = u32::try_from(range.start / CHUNK_BYTES).ok().filter(|chunk| *chunk < u32::MAX)?;
        ((1..=CHUNK_BYTES / 4).contains(&len) && start + len <= CHUNK_BYTES).then(|| (chunk, start as u32..(start + len) as u32))
    }

    /// The chunks that hold `range`.
    pub fn chunks_of(range: &Range<u64>) -> Range<u32> {
        let [first, end] = [range.start / CHUNK_BYTES, range.end.div_ceil(CHUNK_BYTES)].map(|chunk| chunk.min(u32::MAX.into()) as u32);
        first..end
    }

    pub fn bytes_of(chunks: &Range<u32>) -> Range<u64> {
        u64::from(chunks.start) * CHUNK_BYTES..u64::from(chunks.end) * CHUNK_BYTES
    }
}
