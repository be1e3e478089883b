//! The frame table, which ends the `meta` of a compressed shard.
//!
//! ```text
//!  off size
//!    0   72  the shard's header, version 2 (see `record`). It has the length of the shard: b blocks, in f = ceil(b / 4) frames
//!   72  2·f  the stored length of each frame
//!       4·b  the CRC32C of each block of the shard, as its writer computed it
//! ```
//! The payload has the frames without gaps, and then zeros up to a whole block. A frame that is as long as its content is stored plain.

use crate::log::format::Bad;
use crate::service::record::{self, SHARD_META_BYTES};
use bytes::Bytes;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::shard::ShardHead;
use std::ops::Range;

/// The content of each frame but the last. A read of one block decodes this much. Shorter frames would compress worse.
pub const FRAME_BYTES: usize = 4 * BLOCK;

pub const fn meta_bytes(shard_bytes: usize) -> usize {
    SHARD_META_BYTES + 2 * shard_bytes.div_ceil(FRAME_BYTES) + 4 * (shard_bytes / BLOCK)
}

pub fn encode(head: &ShardHead, lengths: &[u16], crcs: &[u32]) -> Bytes {
    let shard_bytes = crcs.len() * BLOCK;
    let mut meta = Vec::with_capacity(meta_bytes(shard_bytes));
    meta.extend(record::encode_compressed_shard(head, shard_bytes as u32));
    meta.extend(lengths.iter().flat_map(|length| length.to_le_bytes()));
    meta.extend(crcs.iter().flat_map(|crc| crc.to_le_bytes()));
    meta.into()
}

/// The writer's checksums in a `meta` that [`FrameTable::decode`] accepts, from the block `first` on.
pub fn writer_crcs(meta: &[u8], shard_bytes: usize, first: usize) -> impl Iterator<Item = u32> {
    let crcs = &meta[meta.len() - 4 * (shard_bytes / BLOCK - first)..];
    crcs.as_chunks().0.iter().map(|crc| u32::from_le_bytes(*crc))
}

pub struct Frame {
    /// Its bytes in the shard.
    pub content: Range<usize>,
    /// Its bytes in the record's payload.
    pub stored: Range<usize>,
}

/// A table whose frames fill the payload of its record.
pub struct FrameTable {
    meta: Bytes,
    shard_bytes: usize,
}

impl FrameTable {
    pub fn decode(meta: Bytes, payload_bytes: usize) -> Result<FrameTable, Bad> {
        let shard_bytes = record::compressed_shard_bytes(&meta)?.ok_or(Bad::Foreign)? as usize;
        if meta.len() != meta_bytes(shard_bytes) {
            return Err(Bad::Bounds("length"));
        }

        let table = FrameTable { meta, shard_bytes };
        let mut end = 0;
        for Frame { content, stored } in table.frames(0..shard_bytes) {
            if stored.is_empty() || stored.len() > content.len() {
                return Err(Bad::Bounds("frame length"));
            }
            end = stored.end;
        }
        if end.next_multiple_of(BLOCK) != payload_bytes {
            return Err(Bad::Bounds("payload length"));
        }
        Ok(table)
    }

    pub fn shard_bytes(&self) -> usize {
        self.shard_bytes
    }

    /// The frames that hold these bytes of the shard.
    pub fn frames(&self, range: Range<usize>) -> impl Iterator<Item = Frame> {
        let lengths = self.meta[SHARD_META_BYTES..][..2 * range.end.div_ceil(FRAME_BYTES)].as_chunks().0;
        let mut end = 0;
        let all = lengths.iter().enumerate().map(move |(number, length)| {
            let start = end;
            end += usize::from(u16::from_le_bytes(*length));
            Frame { content: number * FRAME_BYTES..self.shard_bytes.min((number + 1) * FRAME_BYTES), stored: start..end }
        });
        all.filter(move |frame| frame.content.end > range.start)
    }

    /// The bytes of the payload, in whole blocks, that hold the frames of this range. It must not be empty.
    pub fn stored_blocks(&self, range: Range<usize>) -> Range<usize> {
        let stored = self.frames(range).map(|frame| frame.stored).reduce(|first, last| first.start..last.end).expect("a frame");
        stored.start / BLOCK * BLOCK..stored.end.next_multiple_of(BLOCK)
    }

    pub fn crcs_from(&self, block: usize) -> impl Iterator<Item = u32> {
        writer_crcs(&self.meta, self.shard_bytes, block)
    }
}
