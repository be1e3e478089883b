//! Turns a shard into frames and back, without I/O.

use super::codec::{Compressor, Decoder};
use super::table::{self, FRAME_BYTES, Frame, FrameTable};
use crate::log::format::head::head_blocks;
use crate::service::record::SHARD_META_BYTES;
use bytes::Bytes;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::checksum::{block_crcs, block_crcs_in};
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::shard::ShardPut;
use holdfast_objstore_proto::stripe::SHARD_BYTES_MAX;
use std::ops::Range;
use std::sync::Arc;

/// A record must save one part in this many, or its reads are not worth decoding.
const SAVING_PARTS: usize = 8;
/// The same for samples, which are shorter than frames and compress worse.
const SAMPLE_SAVING_PARTS: usize = 10;
/// The thread of a put examines at most this many blocks, so that parity and random data never go to a worker.
const SAMPLES_MAX: usize = 8;
const BLOCKS_PER_SAMPLE_MIN: usize = 16;

/// What the log stores of a shard.
pub struct Record {
    pub meta: Bytes,
    pub payload: Bytes,
    /// Of the payload.
    pub crcs: Arc<[u32]>,
}

#[derive(Debug, thiserror::Error)]
#[error("the frame at byte {offset} of the shard {what}")]
pub struct Damage {
    offset: usize,
    what: &'static str,
    /// The block of the payload in which the frame begins.
    pub stored_block: u32,
}

impl Damage {
    fn of(frame: &Frame, what: &'static str) -> Damage {
        Damage { offset: frame.content.start, what, stored_block: (frame.stored.start / BLOCK) as u32 }
    }
}

/// Who compares decoded blocks with their writer's checksums.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Check {
    Here,
    ByReceiver,
}

/// Whether a few blocks of the shard shrink enough. It has at least one block.
pub fn is_promising(data: &[u8]) -> bool {
    let blocks = data.len() / BLOCK;
    let count = blocks.div_ceil(BLOCKS_PER_SAMPLE_MIN).min(SAMPLES_MAX);
    let stride = blocks / count;
    let (mut compressor, mut frame, mut saved) = (Compressor::new(), [0; BLOCK], 0);

    // The samples move within their strides, so that they do not follow a period of the data.
    (0..count).map(|sample| sample * stride + sample % stride).any(|block| {
        saved += BLOCK - compressor.compress(&data[block * BLOCK..][..BLOCK], &mut frame).unwrap_or(BLOCK);
        saved >= count * BLOCK / SAMPLE_SAVING_PARTS
    })
}

/// `None` if the record would save too little. An error means that the compressor has failed.
pub fn compress(put: &ShardPut) -> Result<Option<Record>, Damage> {
    let Some((lengths, payload)) = write_frames(&put.data) else { return Ok(None) };
    let meta = table::encode(&put.head, &lengths, &put.crcs);

    // The checksums come first, so that a later change of the payload fails either them or the comparison.
    let crcs = block_crcs(&payload).into();
    let table = FrameTable::decode(meta.clone(), payload.len()).map_err(|_| Damage { offset: 0, what: "has no table", stored_block: 0 })?;
    verify(&table, &payload, Some(&put.data))?;
    Ok(Some(Record { meta, payload, crcs }))
}

/// The lengths of the frames, and the payload.
fn write_frames(data: &[u8]) -> Option<(Vec<u16>, Bytes)> {
    if data.len() > SHARD_BYTES_MAX as usize {
        return None;
    }
    let record_bytes = |meta: usize, payload: usize| head_blocks(meta, payload as u32) as usize * BLOCK + payload.next_multiple_of(BLOCK);
    let bytes_max = record_bytes(SHARD_META_BYTES, data.len()) - data.len() / SAVING_PARTS;

    let (mut compressor, mut payload) = (Compressor::new(), AlignedBuf::for_overwrite(data.len()));
    let (mut lengths, mut end) = (Vec::with_capacity(data.len().div_ceil(FRAME_BYTES)), 0);
    for content in data.chunks(FRAME_BYTES) {
        let frame = &mut payload[end..][..content.len()];
        let length = compressor.compress(content, frame).filter(|length| *length < content.len()).unwrap_or_else(|| {
            frame.copy_from_slice(content);
            content.len()
        });
        lengths.push(length as u16);
        end += length;

        if record_bytes(table::meta_bytes(data.len()), end) > bytes_max {
            return None;
        }
    }

    // The record may wait long for its disk, so it keeps only the memory that it needs.
    let mut payload = AlignedBuf::copy_of(&payload[..end]);
    payload.set_len(payload.capacity());
    Some((lengths, payload.freeze()))
}

/// Returns whole blocks of the shard. `stored` has the [`FrameTable::stored_blocks`] of that range.
pub fn decode(table: &FrameTable, range: Range<usize>, stored: &[u8], check: Check) -> Result<Bytes, Damage> {
    let start = range.start / FRAME_BYTES * FRAME_BYTES;
    let mut data = AlignedBuf::for_overwrite(range.end.next_multiple_of(FRAME_BYTES).min(table.shard_bytes()) - start);

    let (mut decoder, mut stored_start) = (Decoder::new(), None);
    for frame in table.frames(range.clone()) {
        let skipped = *stored_start.get_or_insert(frame.stored.start / BLOCK * BLOCK);
        let content = &mut data[frame.content.start - start..frame.content.end - start];
        decode_frame(&mut decoder, &frame, &stored[frame.stored.start - skipped..frame.stored.end - skipped], content)?;
        if check == Check::Here {
            verify_crcs(table, &frame, content)?;
        }
    }

    // A caller may keep the range in a cache, which counts only its length.
    let wanted = range.start - start..range.end - start;
    Ok(if data.len() > 2 * wanted.len() { AlignedBuf::copy_of(&data[wanted]).freeze() } else { data.freeze().slice(wanted) })
}

/// Decodes every frame, and compares it with the `original` or else with the writer's checksums.
pub fn verify(table: &FrameTable, payload: &[u8], original: Option<&[u8]>) -> Result<(), Damage> {
    let (mut decoder, mut buffer) = (Decoder::new(), vec![0; FRAME_BYTES]);
    for frame in table.frames(0..table.shard_bytes()) {
        let content = &mut buffer[..frame.content.len()];
        decode_frame(&mut decoder, &frame, &payload[frame.stored.clone()], content)?;
        match original {
            Some(original) if original[frame.content.clone()] != *content => return Err(Damage::of(&frame, "decodes to other bytes")),
            Some(_) => {}
            None => verify_crcs(table, &frame, content)?,
        }
    }
    Ok(())
}

fn decode_frame(decoder: &mut Decoder, frame: &Frame, stored: &[u8], content: &mut [u8]) -> Result<(), Damage> {
    if stored.len() == content.len() {
        content.copy_from_slice(stored);
    } else if !decoder.decode(stored, content) {
        return Err(Damage::of(frame, "cannot be decoded"));
    }
    Ok(())
}

fn verify_crcs(table: &FrameTable, frame: &Frame, content: &[u8]) -> Result<(), Damage> {
    let expected = table.crcs_from(frame.content.start / BLOCK).take(content.len() / BLOCK);
    if block_crcs_in(content, 0..content.len()).eq(expected) { Ok(()) } else { Err(Damage::of(frame, "fails its writer's checksums")) }
}
