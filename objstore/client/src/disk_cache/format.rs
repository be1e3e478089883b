//! The bytes of the cache's two files. Numbers are little-endian.
//!
//! ```text
//! data    = segment*                    each 1,028 pages of 4 KiB
//! segment = record*                     each starts on a page
//! record  = (block | trailer)+          consecutive blocks of one stripe, each up to 64 KiB
//! trailer = place | checksum: u32       or, encrypted:  nonce: 12 | tag: 16 | 4 zeroes
//! place   = stripe id: 16 | digest: u64 | block number: u32
//!
//! index   = header page | one page per segment
//! page    = "HFC1" | records: u32 | generation: u64 | entry* | zeroes | checksum: u32
//! entry   = key: u64 | data bytes: u32 | page in the segment: u16 | first block: u16
//! ```
//!
//! The index is only a hint. A block is valid if its trailer proves its cluster and its place, so no write needs a flush or an order.

use bytes::{Buf, BufMut, Bytes};
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::checksum::crc32c_parts;
use holdfast_objstore_base::rng::Rng;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::stripe::{LARGE_STRIPE_BYTES_MAX, STRIPE_BYTES_MAX};
use holdfast_objstore_proto::{StripeId, StripeMeta};
use std::ops::Range;
use std::sync::Arc;

pub const PAGE_BYTES: usize = BLOCK;
/// The unit of verification. A store's objects and the read-ahead have the same one.
pub const BLOCK_BYTES: u32 = 64 << 10;
const TRAILER_BYTES: usize = 32;
const PLACE_BYTES: usize = 28;
/// The nonce and the tag that a [`Cipher`] appends.
pub const SEAL_BYTES: usize = 28;
/// Four records of 1 MiB fit exactly.
pub const SEGMENT_PAGES: u16 = 1028;
pub const SEGMENT_BYTES: u64 = SEGMENT_PAGES as u64 * PAGE_BYTES as u64;
/// The entries that fit in an index page. Smaller records than 16 KiB are rare, because small writes are packed.
pub const SEGMENT_RECORDS_MAX: usize = 254;
pub const GENERATION_MAX: u64 = 1 << 36;
const MAGIC: [u8; 4] = *b"HFC1";

const _: () = assert!(16 + 16 * SEGMENT_RECORDS_MAX + 4 <= PAGE_BYTES && SEAL_BYTES == PLACE_BYTES);

/// Authenticated encryption of the blocks of one stripe. `block` ends in the [`SEAL_BYTES`], and `place` is authenticated with it.
pub trait Cipher: Send {
    fn seal_block(&self, place: &[u8], block: &mut [u8]);
    /// Decrypts in place. Returns whether the block is intact.
    fn open_block(&self, place: &[u8], block: &mut [u8]) -> bool;
}

pub type Ciphers = Arc<dyn Fn(StripeId) -> Box<dyn Cipher> + Send + Sync>;

/// A hash of the stripe's identity. The digest differs between two stripes that were given the same id.
pub fn key_of(stripe: &StripeMeta) -> u64 {
    let StripeId { incarnation, group, counter } = stripe.id;
    [u64::from(incarnation) << 32 | u64::from(group), counter, stripe.digest].into_iter().fold(0, mix)
}

pub fn mix(hash: u64, value: u64) -> u64 {
    Rng::new(hash ^ value).next_u64()
}

/// The blocks that hold these bytes.
pub fn blocks_of(bytes: &Range<u32>) -> Range<u16> {
    (bytes.start / BLOCK_BYTES) as u16..bytes.end.div_ceil(BLOCK_BYTES) as u16
}

/// The bytes of these blocks in a stripe of `len` bytes.
pub fn bytes_of(blocks: &Range<u16>, len: u32) -> Range<u32> {
    u32::from(blocks.start) * BLOCK_BYTES..len.min(u32::from(blocks.end) * BLOCK_BYTES)
}

/// The size of `bytes` of data with their trailers.
pub fn stored_bytes(bytes: u32) -> usize {
    bytes as usize + bytes.div_ceil(BLOCK_BYTES) as usize * TRAILER_BYTES
}

/// How much of `bytes` fits in `pages`: all of it, or some whole blocks.
pub fn fitting(bytes: u32, pages: u16) -> u32 {
    let space = usize::from(pages) * PAGE_BYTES;
    if stored_bytes(bytes) <= space { bytes } else { (space / stored_bytes(BLOCK_BYTES)) as u32 * BLOCK_BYTES }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record {
    pub key: u64,
    pub bytes: u32,
    pub page: u16,
    pub first_block: u16,
}

impl Record {
    pub fn blocks(&self) -> Range<u16> {
        self.first_block..self.first_block + self.bytes.div_ceil(BLOCK_BYTES) as u16
    }

    pub fn end_page(&self) -> u16 {
        self.page + stored_bytes(self.bytes).div_ceil(PAGE_BYTES) as u16
    }

    /// Where `block` begins in the segment.
    pub fn offset_of(&self, block: u16) -> usize {
        usize::from(self.page) * PAGE_BYTES + usize::from(block - self.first_block) * stored_bytes(BLOCK_BYTES)
    }

    fn is_possible(&self) -> bool {
        let end = u64::from(self.first_block) * u64::from(BLOCK_BYTES) + u64::from(self.bytes);
        (1..=STRIPE_BYTES_MAX).contains(&self.bytes)
            && end <= LARGE_STRIPE_BYTES_MAX.into()
            && self.page < SEGMENT_PAGES
            && self.end_page() <= SEGMENT_PAGES
    }
}

/// The format of one cluster's cache.
#[derive(Clone)]
pub struct Format {
    pub cluster: u128,
    /// `None` unless the cluster's store is encrypted.
    pub ciphers: Option<Ciphers>,
}

fn place(stripe: &StripeMeta, block: u16) -> [u8; PLACE_BYTES] {
    let mut place = [0; PLACE_BYTES];
    let mut rest = &mut place[..];
    rest.put_slice(&stripe.id.to_bytes());
    rest.put_u64_le(stripe.digest);
    rest.put_u32_le(block.into());
    place
}

impl Format {
    fn checksum(&self, bytes: &[u8]) -> [u8; 4] {
        crc32c_parts(&[&self.cluster.to_le_bytes(), bytes]).to_le_bytes()
    }

    /// Overwrites all of `pages` with the record of `data`.
    pub fn encode_record(&self, stripe: &StripeMeta, record: &Record, data: &[Bytes], mut pages: &mut [u8]) {
        let cipher = self.ciphers.as_ref().map(|ciphers| ciphers(stripe.id));
        let (mut pieces, mut piece) = (data.iter(), &[][..]);

        for block in record.blocks() {
            let len = bytes_of(&(block..block + 1), stripe.len).len();
            let stored = pages.split_off_mut(..len + TRAILER_BYTES).expect("the pages hold the record");

            let mut unfilled = &mut stored[..len];
            while !unfilled.is_empty() {
                if piece.is_empty() {
                    piece = pieces.next().expect("the data covers the record");
                }
                let (part, rest) = piece.split_at(piece.len().min(unfilled.len()));
                unfilled.put_slice(part);
                piece = rest;
            }

            let (covered, checksum) = stored.split_at_mut(len + PLACE_BYTES);
            if let Some(cipher) = &cipher {
                cipher.seal_block(&place(stripe, block), covered);
                checksum.fill(0);
            } else {
                covered[len..].copy_from_slice(&place(stripe, block));
                checksum.copy_from_slice(&self.checksum(covered));
            }
        }

        // The buffer may hold other requests' data.
        pages.fill(0);
    }

    /// The verified bytes `wanted`, whose first block begins at `start` of the buffer. `None` if a block is damaged or is another one.
    pub fn decode_blocks(&self, stripe: &StripeMeta, wanted: Range<u32>, mut buffer: AlignedBuf, start: usize) -> Option<Vec<Bytes>> {
        let cipher = self.ciphers.as_ref().map(|ciphers| ciphers(stripe.id));
        let (mut at, mut parts) = (start, Vec::new());
        for block in blocks_of(&wanted) {
            let bytes = bytes_of(&(block..block + 1), stripe.len);
            let (covered, checksum) = buffer.get_mut(at..at + bytes.len() + TRAILER_BYTES)?.split_at_mut(bytes.len() + PLACE_BYTES);
            let is_intact = match &cipher {
                Some(cipher) => cipher.open_block(&place(stripe, block), covered),
                None => covered.ends_with(&place(stripe, block)) && *checksum == self.checksum(covered),
            };
            if !is_intact {
                return None;
            }
            let (from, to) = (wanted.start.max(bytes.start) - bytes.start, wanted.end.min(bytes.end) - bytes.start);
            parts.push(at + from as usize..at + to as usize);
            at += bytes.len() + TRAILER_BYTES;
        }
        let buffer = buffer.freeze();
        Some(parts.into_iter().map(|part| buffer.slice(part)).collect())
    }

    pub fn encode_page(&self, generation: u64, records: &[Record]) -> Bytes {
        assert!(records.len() <= SEGMENT_RECORDS_MAX);
        let mut page = AlignedBuf::zeroed(PAGE_BYTES);
        let (covered, checksum) = page.split_at_mut(PAGE_BYTES - 4);
        let mut rest = &mut covered[..];
        rest.put_slice(&MAGIC);
        rest.put_u32_le(records.len() as u32);
        rest.put_u64_le(generation);
        for record in records {
            rest.put_u64_le(record.key);
            rest.put_u32_le(record.bytes);
            rest.put_u16_le(record.page);
            rest.put_u16_le(record.first_block);
        }
        checksum.copy_from_slice(&self.checksum(covered));
        page.freeze()
    }

    /// The generation and the records of a segment. `None` if the page is unused, damaged or another cluster's.
    pub fn decode_page(&self, page: &[u8]) -> Option<(u64, Vec<Record>)> {
        let (covered, checksum) = page.split_last_chunk().filter(|_| page.len() == PAGE_BYTES)?;
        let mut rest = covered.strip_prefix(&MAGIC).filter(|_| *checksum == self.checksum(covered))?;
        let (count, generation) = (rest.get_u32_le() as usize, rest.get_u64_le());
        if count > SEGMENT_RECORDS_MAX || generation > GENERATION_MAX {
            return None;
        }
        let entry =
            |_| Record { key: rest.get_u64_le(), bytes: rest.get_u32_le(), page: rest.get_u16_le(), first_block: rest.get_u16_le() };
        let records = Vec::from_iter((0..count).map(entry));
        records.iter().all(Record::is_possible).then_some((generation, records))
    }
}
