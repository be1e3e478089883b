//! The bytes of an object. Numbers are little-endian.
//!
//! ```text
//! object = header stripe+
//! header = "HFO1" | data bytes: u32 | bitmap of the stripes' indexes in their id block: 64 bytes | checksum: u32
//! stripe = (up to 64 KiB of data | checksum: u32)+
//! ```
//!
//! A checksum follows its block, so one ranged GET can be verified alone. It also covers the block's place, which exposes a wrong object or range.
//! In an encrypted store the header's fields and each block are sealed instead, with a nonce and a tag in place of the checksum.

use crate::cipher::{self, Cipher, DataKey};
use bytes::{Buf, Bytes};
use holdfast_objstore_base::checksum::{crc32c, crc32c_parts};
use holdfast_objstore_client::external::{BLOCK_IDS, Contents, Locator, ObjectId, in_block};
use holdfast_objstore_proto::{StripeId, StripeMeta};
use std::ops::Range;

const MAGIC: &[u8; 4] = b"HFO1";
const ENCRYPTED_MAGIC: &[u8; 4] = b"HFE1";
/// The header without its trailer.
const HEADER_FIELD_BYTES: u32 = 72;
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

/// How all objects of one store are protected.
#[derive(Clone, PartialEq)]
pub enum Format {
    Plain,
    Encrypted(DataKey),
}

/// The protection of one object.
enum Seal {
    Checksum { tag: u32 },
    Cipher(Cipher),
}

fn checksum(tag: u32, stripe: StripeId, block: u32, data_crc: u32) -> [u8; 4] {
    crc32c_parts(&[&stripe.to_bytes(), &tag.to_le_bytes(), &block.to_le_bytes(), &data_crc.to_le_bytes()]).to_le_bytes()
}

fn place(stripe: StripeId, block: u32) -> Vec<u8> {
    [&stripe.to_bytes()[..], &block.to_le_bytes()].concat()
}

fn stored_bytes(len: u32, trailer_bytes: u32) -> u32 {
    len + len.div_ceil(BLOCK_BYTES) * trailer_bytes
}

impl Seal {
    /// Appends a block and its trailer. A plain block is not copied.
    fn append(&self, stripe: StripeId, block: u32, pieces: Vec<Bytes>, buffers: &mut Vec<Bytes>) {
        match self {
            Seal::Checksum { tag } => {
                let crc = crc32c_parts(&pieces.iter().map(|piece| &piece[..]).collect::<Vec<_>>());
                buffers.extend(pieces);
                buffers.push(Bytes::copy_from_slice(&checksum(*tag, stripe, block, crc)));
            }
            Seal::Cipher(cipher) => {
                let mut sealed = Vec::with_capacity(pieces.iter().map(Bytes::len).sum::<usize>() + cipher::TRAILER_BYTES);
                pieces.iter().for_each(|piece| sealed.extend_from_slice(piece));
                cipher.seal(&place(stripe, block), &mut sealed);
                buffers.push(sealed.into());
            }
        }
    }

    /// Whether a block with its trailer is intact. If so, the bytes before the trailer are then its data.
    fn open(&self, stripe: StripeId, block: u32, sealed: &mut [u8]) -> bool {
        match self {
            Seal::Checksum { tag } => {
                sealed.split_last_chunk().is_some_and(|(data, sum)| *sum == checksum(*tag, stripe, block, crc32c(data)))
            }
            Seal::Cipher(cipher) => cipher.open(&place(stripe, block), sealed),
        }
    }
}

impl Format {
    fn seal(&self, object: ObjectId) -> Seal {
        match self {
            Format::Plain => Seal::Checksum { tag: object.tag },
            Format::Encrypted(key) => Seal::Cipher(key.cipher(object)),
        }
    }

    fn trailer_bytes(&self) -> u32 {
        if self.is_encrypted() { cipher::TRAILER_BYTES as u32 } else { CHECKSUM_BYTES }
    }

    pub fn is_encrypted(&self) -> bool {
        matches!(self, Format::Encrypted(_))
    }

    pub fn header_bytes(&self) -> u32 {
        HEADER_FIELD_BYTES + self.trailer_bytes()
    }

    /// The size of `len` data bytes with their trailers.
    pub fn stored_bytes(&self, len: u32) -> u32 {
        stored_bytes(len, self.trailer_bytes())
    }

    /// The object as a list of buffers.
    pub fn encode(&self, object: ObjectId, stripes: &[Stripe]) -> Vec<Bytes> {
        let mut bitmap = [0u8; BLOCK_IDS as usize / 8];
        for index in stripes.iter().map(|stripe| stripe.id.counter % BLOCK_IDS) {
            bitmap[index as usize / 8] |= 1 << (index % 8);
        }
        let fields = [&stripes.iter().map(|stripe| stripe.len).sum::<u32>().to_le_bytes()[..], &bitmap].concat();
        let (seal, mut buffers, mut header) = (self.seal(object), Vec::new(), vec![Bytes::from(fields)]);
        // Only the checksum covers the magic.
        match self {
            Format::Plain => header.insert(0, Bytes::from_static(MAGIC)),
            Format::Encrypted(_) => buffers.push(Bytes::from_static(ENCRYPTED_MAGIC)),
        }
        seal.append(object.first, HEADER_BLOCK, header, &mut buffers);
        for stripe in stripes {
            for block in 0..stripe.len.div_ceil(BLOCK_BYTES) {
                seal.append(stripe.id, block, stripe.slice(block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES), &mut buffers);
            }
        }
        buffers
    }

    /// `None` if the header is damaged.
    pub fn decode_header(&self, object: ObjectId, header: &[u8]) -> Option<Contents> {
        let (magic, sealed_from) = if self.is_encrypted() { (ENCRYPTED_MAGIC, ENCRYPTED_MAGIC.len()) } else { (MAGIC, 0) };
        let mut header = header.to_vec();
        if header.len() != self.header_bytes() as usize || !self.seal(object).open(object.first, HEADER_BLOCK, &mut header[sealed_from..]) {
            return None;
        }
        let (bytes, bitmap) = header.strip_prefix(magic)?.split_first_chunk()?;
        let indexes = (0..BLOCK_IDS).filter(|index| bitmap[*index as usize / 8] >> (index % 8) & 1 == 1);
        Some(Contents { stripes: indexes.map(|index| in_block(object.first, index)).collect(), bytes: u32::from_le_bytes(*bytes) })
    }
}

/// Verifies a ranged response as it arrives, and copies its data once, into one buffer.
pub struct Decoder {
    seal: Seal,
    trailer_bytes: u32,
    /// The position of the stripe in its object.
    start: u32,
    stripe: StripeId,
    wanted: Range<u32>,
    /// `wanted`, extended to whole blocks.
    blocks: Range<u32>,
    /// The verified data, then the received part of the next block and its trailer.
    buffer: Vec<u8>,
    verified: usize,
    is_damaged: bool,
}

impl Decoder {
    pub fn new(format: &Format, stripe: &StripeMeta, wanted: Range<u32>) -> Decoder {
        let blocks = wanted.start / BLOCK_BYTES * BLOCK_BYTES..wanted.end.next_multiple_of(BLOCK_BYTES).min(stripe.len);
        let (Locator { object, offset }, trailer_bytes) = (Locator::of(stripe), format.trailer_bytes());
        let (seal, start, buffer) =
            (format.seal(object), format.header_bytes() + offset, Vec::with_capacity(blocks.len() + trailer_bytes as usize));
        Decoder { seal, trailer_bytes, start, stripe: stripe.id, wanted, blocks, buffer, verified: 0, is_damaged: false }
    }

    /// The bytes of the object to request.
    pub fn object_range(&self) -> Range<u32> {
        self.start + stored_bytes(self.blocks.start, self.trailer_bytes)..self.start + stored_bytes(self.blocks.end, self.trailer_bytes)
    }

    /// Ignores everything from the first damaged block on.
    pub fn push(&mut self, mut chunk: &[u8]) {
        while self.verified < self.blocks.len() && !self.is_damaged {
            let end = self.blocks.len().min(self.verified + BLOCK_BYTES as usize);
            let missing = end + self.trailer_bytes as usize - self.buffer.len();
            let taken = missing.min(chunk.len());
            self.buffer.extend_from_slice(&chunk[..taken]);
            chunk.advance(taken);
            if taken < missing {
                return;
            }
            let block = (self.blocks.start + self.verified as u32) / BLOCK_BYTES;
            if !self.seal.open(self.stripe, block, &mut self.buffer[self.verified..]) {
                self.is_damaged = true;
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

    fn formats() -> [(Format, usize); 2] {
        [(Format::Plain, 4), (Format::Encrypted(DataKey::generate()), 28)]
    }

    fn read(format: &Format, object: &[u8], record: &StripeMeta, range: Range<u32>, chunk: usize) -> Option<Bytes> {
        let mut decoder = Decoder::new(format, record, range);
        let Range { start, end } = decoder.object_range();
        object[start as usize..object.len().min(end as usize)].chunks(chunk).for_each(|chunk| decoder.push(chunk));
        decoder.finish()
    }

    #[test]
    fn any_range_is_read_back_however_the_response_is_split() {
        for (format, trailer) in formats() {
            let stripes = [stripe(511, 10), stripe(3, 140_000)];
            let (object, data) = (format.encode(OBJECT, &stripes).concat(), stripes[1].data.concat());
            assert_eq!(object.len(), 72 + 140_010 + 5 * trailer);
            assert_eq!(object.windows(16).any(|window| *window == data[..16]), !format.is_encrypted());
            let contents = Contents { stripes: vec![stripes[1].id, stripes[0].id], bytes: 140_010 };
            assert_eq!(format.decode_header(OBJECT, &object[..72 + trailer]), Some(contents));
            let locator = Locator { object: OBJECT, offset: format.stored_bytes(10) };
            let record = locator.record(stripes[1].id, 140_000);
            assert_eq!(Locator::of(&record), locator);
            assert_eq!(Decoder::new(&format, &record, 70_000..70_001).object_range().len(), 65_536 + trailer);
            for range in [0..140_000, 0..1, 65_535..65_537, 65_536..131_072, 139_999..140_000] {
                for chunk in [1000, 65_536, 65_538, 65_536 + trailer, 1 << 20] {
                    let wanted = &data[range.start as usize..range.end as usize];
                    assert_eq!(read(&format, &object, &record, range.clone(), chunk).unwrap(), wanted);
                }
            }
        }
    }

    #[test]
    fn changed_truncated_and_misplaced_bytes_are_detected() {
        for (format, trailer) in formats() {
            let (object, header) = (format.encode(OBJECT, &[stripe(511, 100)]).concat(), 72 + trailer);
            let record = Locator { object: OBJECT, offset: 0 }.record(OBJECT.first, 100);
            let is_refused = |object: &[u8]| read(&format, object, &record, 0..1, 7).is_none();
            for at in 0..object.len() {
                let mut changed = object.clone();
                changed[at] ^= 1;
                assert_eq!(format.decode_header(OBJECT, &changed[..header]).is_none(), at < header);
                assert_eq!(is_refused(&changed), at >= header);
            }
            assert!(is_refused(&object[..object.len() - 1]));
            assert!(is_refused(&format.encode(OBJECT, &[stripe(510, 100)]).concat()));
            assert!(is_refused(&format.encode(ObjectId { tag: 1, ..OBJECT }, &[stripe(511, 100)]).concat()));
            for (other, _) in formats().into_iter().filter(|(other, _)| *other != format) {
                assert!(is_refused(&other.encode(OBJECT, &[stripe(511, 100)]).concat()));
            }
        }
    }

    #[test]
    fn blocks_cannot_change_places() {
        for (format, trailer) in formats() {
            let mut object = format.encode(OBJECT, &[stripe(511, 2 * BLOCK_BYTES)]).concat();
            object[72 + trailer..].rotate_left(BLOCK_BYTES as usize + trailer);
            let record = Locator { object: OBJECT, offset: 0 }.record(OBJECT.first, 2 * BLOCK_BYTES);
            assert_eq!(read(&format, &object, &record, 0..1, 1 << 20), None);
        }
    }

    #[test]
    fn the_same_object_is_never_encrypted_alike() {
        let format = Format::Encrypted(DataKey::generate());
        let [first, second] = [(); 2].map(|()| format.encode(OBJECT, &[stripe(511, 100)]).concat());
        assert_ne!(first[100..200], second[100..200]);
    }
}
