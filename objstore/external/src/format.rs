//! The bytes of an object. Numbers are little-endian.
//!
//! ```text
//! object = header stripe+
//! header = "HFO1" | data bytes: u32 | bitmap of the stripes' indexes in their id block: 64 bytes | checksum: u32
//! stripe = (up to 64 KiB of data | checksum: u32)+
//! ```
//!
//! A checksum follows its block, so one ranged GET can be verified alone. It also covers the block's place, which exposes a wrong object or range.

use bytes::{Buf, Bytes};
use holdfast_objstore_base::checksum::{crc32c, crc32c_parts};
use holdfast_objstore_client::external::{BLOCK_IDS, Contents, Locator, ObjectId, in_block};
use holdfast_objstore_proto::{StripeId, StripeMeta};
use std::ops::Range;

const MAGIC: &[u8; 4] = b"HFO1";
pub const HEADER_BYTES: u32 = 76;
const BLOCK_BYTES: u32 = 64 << 10;
const CHECKSUM_BYTES: u32 = 4;
/// The block number in the header's checksum.
const HEADER_BLOCK: u32 = u32::MAX;

#[derive(Clone)]
pub struct Stripe {
    pub id: StripeId,
    pub len: u32,
    pub data: Vec<Bytes>,
}

impl Stripe {
    pub fn slice(&self, range: Range<u32>) -> Vec<Bytes> {
        let (mut start, mut end, mut pieces) = (range.start as usize, range.end as usize, Vec::new());
        for piece in &self.data {
            if start < end.min(piece.len()) {
                pieces.push(piece.slice(start..end.min(piece.len())));
            }
            (start, end) = (start.saturating_sub(piece.len()), end.saturating_sub(piece.len()));
        }
        pieces
    }
}

/// The size of `len` data bytes with their checksums.
pub fn stored_bytes(len: u32) -> u32 {
    len + len.div_ceil(BLOCK_BYTES) * CHECKSUM_BYTES
}

fn checksum(tag: u32, stripe: StripeId, block: u32, data_crc: u32) -> [u8; 4] {
    crc32c_parts(&[&stripe.to_bytes(), &tag.to_le_bytes(), &block.to_le_bytes(), &data_crc.to_le_bytes()]).to_le_bytes()
}

/// The object as a list of buffers. No data is copied.
pub fn encode(object: ObjectId, stripes: &[Stripe]) -> Vec<Bytes> {
    let mut bitmap = [0u8; BLOCK_IDS as usize / 8];
    for index in stripes.iter().map(|stripe| stripe.id.counter % BLOCK_IDS) {
        bitmap[index as usize / 8] |= 1 << (index % 8);
    }
    let mut header = [&MAGIC[..], &stripes.iter().map(|stripe| stripe.len).sum::<u32>().to_le_bytes(), &bitmap].concat();
    header.extend(checksum(object.tag, object.first, HEADER_BLOCK, crc32c(&header)));
    let mut buffers = vec![Bytes::from(header)];
    for stripe in stripes {
        for block in 0..stripe.len.div_ceil(BLOCK_BYTES) {
            let pieces = stripe.slice(block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES);
            let crc = crc32c_parts(&pieces.iter().map(|piece| &piece[..]).collect::<Vec<_>>());
            buffers.extend(pieces);
            buffers.push(Bytes::copy_from_slice(&checksum(object.tag, stripe.id, block, crc)));
        }
    }
    buffers
}

/// `None` if the header is damaged.
pub fn decode_header(object: ObjectId, header: &[u8]) -> Option<Contents> {
    let (covered, sum) = header.split_last_chunk()?;
    if header.len() != HEADER_BYTES as usize || *sum != checksum(object.tag, object.first, HEADER_BLOCK, crc32c(covered)) {
        return None;
    }
    let (bytes, bitmap) = covered.strip_prefix(MAGIC)?.split_first_chunk()?;
    let indexes = (0..BLOCK_IDS).filter(|index| bitmap[*index as usize / 8] >> (index % 8) & 1 == 1);
    Some(Contents { stripes: indexes.map(|index| in_block(object.first, index)).collect(), bytes: u32::from_le_bytes(*bytes) })
}

/// Verifies a ranged response as it arrives, and copies its data once, into one buffer.
pub struct Decoder {
    locator: Locator,
    stripe: StripeId,
    wanted: Range<u32>,
    /// `wanted`, extended to whole blocks.
    blocks: Range<u32>,
    /// The verified data, then the received part of the next block and its checksum.
    buffer: Vec<u8>,
    verified: usize,
}

impl Decoder {
    pub fn new(stripe: &StripeMeta, wanted: Range<u32>) -> Decoder {
        let blocks = wanted.start / BLOCK_BYTES * BLOCK_BYTES..wanted.end.next_multiple_of(BLOCK_BYTES).min(stripe.len);
        let buffer = Vec::with_capacity(blocks.len() + CHECKSUM_BYTES as usize);
        Decoder { locator: Locator::of(stripe), stripe: stripe.id, wanted, blocks, buffer, verified: 0 }
    }

    /// The bytes of the object to request.
    pub fn object_range(&self) -> Range<u32> {
        let start = HEADER_BYTES + self.locator.offset;
        start + stored_bytes(self.blocks.start)..start + stored_bytes(self.blocks.end)
    }

    /// Ignores everything from the first damaged block on.
    pub fn push(&mut self, mut chunk: &[u8]) {
        while self.verified < self.blocks.len() {
            let end = self.blocks.len().min(self.verified + BLOCK_BYTES as usize);
            let missing = end + CHECKSUM_BYTES as usize - self.buffer.len();
            let taken = missing.min(chunk.len());
            self.buffer.extend_from_slice(&chunk[..taken]);
            chunk.advance(taken);
            let (tag, block) = (self.locator.object.tag, (self.blocks.start + self.verified as u32) / BLOCK_BYTES);
            if taken < missing || self.buffer[end..] != checksum(tag, self.stripe, block, crc32c(&self.buffer[self.verified..end])) {
                return;
            }
            self.buffer.truncate(end);
            self.verified = end;
        }
    }

    /// `None` if a block was damaged or missing.
    pub fn finish(self) -> Option<Bytes> {
        let start = (self.wanted.start - self.blocks.start) as usize;
        let data = (self.verified == self.blocks.len()).then(|| Bytes::from(self.buffer).slice(start..start + self.wanted.len()))?;
        // A small result must not keep whole blocks in memory.
        Some(if data.len() * 2 < self.blocks.len() { Bytes::copy_from_slice(&data) } else { data })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OBJECT: ObjectId = ObjectId { first: StripeId { incarnation: 1, group: 0, counter: 1023 }, tag: 0x7fff_fffe, shared: true };

    fn stripe(index: u64, len: u32) -> Stripe {
        let data: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
        Stripe { id: in_block(OBJECT.first, index), len, data: data.chunks(50_000).map(Bytes::copy_from_slice).collect() }
    }

    fn read(object: &[u8], record: &StripeMeta, range: Range<u32>, chunk: usize) -> Option<Bytes> {
        let mut decoder = Decoder::new(record, range);
        let Range { start, end } = decoder.object_range();
        object[start as usize..object.len().min(end as usize)].chunks(chunk).for_each(|chunk| decoder.push(chunk));
        decoder.finish()
    }

    #[test]
    fn any_range_is_read_back_however_the_response_is_split() {
        let stripes = [stripe(511, 10), stripe(3, 140_000)];
        let (object, data) = (encode(OBJECT, &stripes).concat(), stripes[1].data.concat());
        assert_eq!(object.len(), 76 + 14 + 140_012);
        assert_eq!(decode_header(OBJECT, &object[..76]), Some(Contents { stripes: vec![stripes[1].id, stripes[0].id], bytes: 140_010 }));
        let record = Locator { object: OBJECT, offset: 14 }.record(stripes[1].id, 140_000);
        assert_eq!(Locator::of(&record), Locator { object: OBJECT, offset: 14 });
        for range in [0..140_000, 0..1, 65_535..65_537, 65_536..131_072, 139_999..140_000] {
            for chunk in [1000, 65_536, 65_538, 65_540, 1 << 20] {
                assert_eq!(read(&object, &record, range.clone(), chunk).unwrap(), data[range.start as usize..range.end as usize]);
            }
        }
    }

    #[test]
    fn changed_truncated_and_misplaced_bytes_are_detected() {
        let object = encode(OBJECT, &[stripe(511, 100)]).concat();
        let record = Locator { object: OBJECT, offset: 0 }.record(OBJECT.first, 100);
        for at in 0..object.len() {
            let mut changed = object.clone();
            changed[at] ^= 1;
            assert_eq!(decode_header(OBJECT, &changed[..76]).is_none(), at < 76);
            assert_eq!(read(&changed, &record, 0..1, 7).is_none(), at >= 76);
        }
        assert_eq!(read(&object[..object.len() - 1], &record, 0..1, 7), None);
        assert_eq!(read(&encode(OBJECT, &[stripe(510, 100)]).concat(), &record, 0..1, 7), None);
        assert_eq!(read(&encode(ObjectId { tag: 1, ..OBJECT }, &[stripe(511, 100)]).concat(), &record, 0..1, 7), None);
    }
}
