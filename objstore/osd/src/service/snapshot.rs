//! The index as a checkpoint of the log holds it. Drawn in docs/dev/formats/osd.md.
//!
//! ```text
//!  off size
//!    0    8  "HfIndex\0"
//!    8    4  version: 1, 2 once a leader term is recorded, or 3 with a compressed shard
//!   12    4  0
//!   16    8  shards
//!   24    8  segments with pins
//!   32    8  fences
//!   40       shards, 27 bytes each: stripe id (16, big-endian), shard (1), life (4), block (4), payload blocks (2)
//!                version 3: a compressed shard has the top bit of that field set, and then its blocks before compression (2)
//!            segments: life (4), fence lies here (1), last record: life (4) and block (4), targets (4), their lives (4 each)
//!            fences: first stripe id (16, big-endian), how many (8)
//!            from version 2: term number (8), node id of the leader (8)
//! ```
//! The log checksums the whole.

use super::index::{Entry, Index, Key, Life};
use crate::log::Position;
use crate::log::format::{Bad, Fields};
use holdfast_objstore_base::dump::{Line, Sink};
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::{StripeId, StripeRange};
use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;

const MAGIC: [u8; 8] = *b"HfIndex\0";
const VERSION: u32 = 1;
const VERSION_WITH_TERM: u32 = 2;
const VERSION_WITH_COMPRESSION: u32 = 3;
/// No payload has this many blocks.
const COMPRESSED: u16 = 1 << 15;
const DECODED_BLOCKS: usize = 2;
const TERM: usize = 16;
const HEADER: usize = 40;
const SHARD: usize = 27;
const SEGMENT: usize = 17;
const FENCE: usize = 24;

/// Writes an index piece by piece, so that it need not be locked for long.
pub(super) struct Writer {
    out: Vec<u8>,
    shards: u64,
    has_compressed: bool,
    after: Option<Key>,
    /// The greatest key at the mark. Greater ones are left to their records, so the writer never chases new shards.
    last: Option<Key>,
    header: [u8; HEADER],
    /// As they were at the mark. A later one is a record behind it, which a start applies in its turn: told here, it would turn away shards
    /// that were put before it.
    fences: BTreeMap<StripeId, u64>,
}

impl Writer {
    /// Begins right after the log's mark was taken.
    pub fn new(index: &Index) -> Self {
        let last = index.shards.last_key();
        Self {
            out: vec![0; HEADER],
            shards: 0,
            has_compressed: false,
            after: None,
            last,
            header: [0; HEADER],
            fences: index.fences.clone(),
        }
    }

    /// The length of the checkpoint if the index does not change. With compressed shards, it is an upper bound.
    pub fn expected_bytes(index: &Index) -> u64 {
        let pins: usize = index.lives.values().filter(|l| l.last.is_some()).map(|l| SEGMENT + 4 * l.targets.len()).sum();
        let shard = SHARD + if index.saved_bytes > 0 { DECODED_BLOCKS } else { 0 };
        (HEADER + index.shards.len() * shard + pins + index.fences.len() * FENCE + TERM) as u64
    }

    /// Moves what has been written so far to `out`.
    pub fn drain_to(&mut self, out: &mut Vec<u8>) {
        out.append(&mut self.out);
    }

    /// Fills in the header at the start of the output. Valid after [`Writer::end`].
    pub fn amend(&self, start: &mut [u8]) {
        start[..HEADER].copy_from_slice(&self.header);
    }

    /// Writes the next shards, at most `limit`. False: there were none left.
    pub fn piece(&mut self, index: &Index, limit: usize) -> bool {
        let from = self.after.map_or(Bound::Unbounded, Bound::Excluded);
        let (before, last) = (self.shards, self.last);
        for (key, e) in index.shards.range((from, Bound::Unbounded)).take(limit).take_while(|(key, _)| Some(**key) <= last) {
            self.out.extend_from_slice(&key.0);
            self.out.extend_from_slice(&e.position.life.to_le_bytes());
            self.out.extend_from_slice(&e.position.block.to_le_bytes());
            if e.is_compressed() {
                self.out.extend_from_slice(&(e.payload_blocks | COMPRESSED).to_le_bytes());
                self.out.extend_from_slice(&e.decoded_blocks.to_le_bytes());
                self.has_compressed = true;
            } else {
                self.out.extend_from_slice(&e.payload_blocks.to_le_bytes());
            }
            self.shards += 1;
            self.after = Some(*key);
        }
        self.shards > before
    }

    #[cfg(any(test, feature = "fuzzing"))]
    pub fn finish(mut self, index: &Index) -> Vec<u8> {
        self.end(index);
        let mut out = std::mem::take(&mut self.out);
        self.amend(&mut out);
        out
    }

    /// Writes what follows the shards.
    pub fn end(&mut self, index: &Index) {
        let pinned = index.lives.iter().filter_map(|(life, l)| l.last.map(|last| (life, l, last)));
        let mut segments = 0u64;
        for (life, l, last) in pinned {
            self.out.extend_from_slice(&life.to_le_bytes());
            self.out.push(l.fence as u8);
            self.out.extend_from_slice(&last.life.to_le_bytes());
            self.out.extend_from_slice(&last.block.to_le_bytes());
            self.out.extend_from_slice(&(l.targets.len() as u32).to_le_bytes());
            for t in &l.targets {
                self.out.extend_from_slice(&t.to_le_bytes());
            }
            segments += 1;
        }
        for (first, count) in &self.fences {
            self.out.extend_from_slice(&first.to_bytes());
            self.out.extend_from_slice(&count.to_le_bytes());
        }
        let plain_version = if index.term == Term::default() { VERSION } else { VERSION_WITH_TERM };
        let version = if self.has_compressed { VERSION_WITH_COMPRESSION } else { plain_version };
        if version >= VERSION_WITH_TERM {
            self.out.extend_from_slice(&index.term.number.to_le_bytes());
            self.out.extend_from_slice(&index.term.leader.to_le_bytes());
        }
        self.header[..8].copy_from_slice(&MAGIC);
        self.header[8..12].copy_from_slice(&version.to_le_bytes());
        self.header[16..24].copy_from_slice(&self.shards.to_le_bytes());
        self.header[24..32].copy_from_slice(&segments.to_le_bytes());
        self.header[32..40].copy_from_slice(&(self.fences.len() as u64).to_le_bytes());
    }
}

/// Takes `n` bytes off the front.
fn split<'a>(rest: &mut &'a [u8], n: usize) -> Result<&'a [u8], Bad> {
    let (head, tail) = rest.split_at_checked(n).ok_or(Bad::Short)?;
    *rest = tail;
    Ok(head)
}

pub(super) fn decode(bytes: &[u8]) -> Result<Index, Bad> {
    Reader::default().read(bytes)?.finish()
}

/// Builds an index from consecutive pieces of its checkpoint, which may end anywhere.
#[derive(Default)]
pub(super) struct Reader {
    index: Index,
    header: Option<Header>,
    /// An incomplete header or shard, or everything after the shards.
    undecoded: Vec<u8>,
}

#[derive(Clone, Copy)]
struct Header {
    version: u32,
    /// Those that are still to come.
    shards: u64,
    segments: u64,
    fences: u64,
}

impl Reader {
    pub fn read(mut self, piece: &[u8]) -> Result<Self, Bad> {
        self.undecoded.extend_from_slice(piece);
        let mut rest = &self.undecoded[..];
        if self.header.is_none() && rest.len() >= HEADER {
            self.header = Some(decode_header(split(&mut rest, HEADER)?)?);
        }
        if let Some(header) = &mut self.header {
            let mut shards = Vec::with_capacity(header.shards.min((rest.len() / SHARD) as u64) as usize);
            while header.shards > 0 && decode_shard(&mut rest, header.version, &mut shards)? {
                header.shards -= 1;
            }
            self.index.load(BTreeMap::from_iter(shards));
        }
        let decoded = self.undecoded.len() - rest.len();
        self.undecoded.drain(..decoded);
        Ok(self)
    }

    pub fn finish(self) -> Result<Index, Bad> {
        decode_end(self.index, self.header.filter(|header| header.shards == 0).ok_or(Bad::Short)?, &self.undecoded)
    }
}

/// Moves one shard from the front to `shards`. False if it is incomplete.
///
/// Rust 1.95 to 1.97 miscompiled a version that returned the shard in the `Result`: a bit of the error's tag got into the segment's life.
/// The fault is not limited to this function, so do not build with those compilers. `Index::settle` refuses such a life.
fn decode_shard(rest: &mut &[u8], version: u32, shards: &mut Vec<(Key, Entry)>) -> Result<bool, Bad> {
    if rest.len() < SHARD {
        return Ok(false);
    }
    let mut f = Fields(rest);
    let (key, position, blocks) = (Key(f.take()), Position { life: f.u32(), block: f.u32() }, f.u16());

    let decoded_blocks = match blocks & COMPRESSED {
        0 => 0,
        _ if version < VERSION_WITH_COMPRESSION => return Err(Bad::Bounds("payload length")),
        _ if f.0.len() < DECODED_BLOCKS => return Ok(false),
        _ => f.u16(),
    };
    *rest = f.0;
    shards.push((key, Entry { position, payload_blocks: blocks & !COMPRESSED, decoded_blocks }));
    Ok(true)
}

fn decode_header(raw: &[u8]) -> Result<Header, Bad> {
    let mut f = Fields(raw);
    if f.take::<8>() != MAGIC {
        return Err(Bad::Foreign);
    }
    let version = f.u32();
    if !(VERSION..=VERSION_WITH_COMPRESSION).contains(&version) {
        return Err(Bad::Newer(version));
    }
    f.u32();
    Ok(Header { version, shards: f.u64(), segments: f.u64(), fences: f.u64() })
}

/// Adds what follows the shards.
fn decode_end(mut index: Index, Header { version, segments, fences, .. }: Header, mut rest: &[u8]) -> Result<Index, Bad> {
    for _ in 0..segments {
        let mut f = Fields(split(&mut rest, SEGMENT)?);
        let (life, fence) = (f.u32(), f.u8() != 0);
        let last = Position { life: f.u32(), block: f.u32() };
        let targets = split(&mut rest, (f.u32() as usize).checked_mul(4).ok_or(Bad::Short)?)?;
        let targets = targets.chunks_exact(4).map(|c| Fields(c).u32()).collect();
        let live_bytes = index.lives.get(&life).map_or(0, |life| life.live_bytes);
        index.lives.insert(life, Life { live_bytes, targets, last: Some(last), fence });
    }
    for _ in 0..fences {
        let mut f = Fields(split(&mut rest, FENCE)?);
        index.add_fence(StripeRange { first: StripeId::from_bytes(f.take()), count: f.u64() });
    }
    if version >= VERSION_WITH_TERM {
        let mut f = Fields(split(&mut rest, TERM)?);
        index.term = Term { number: f.u64(), leader: f.u64() };
    }
    if !rest.is_empty() {
        return Err(Bad::Bounds("length"));
    }
    Ok(index)
}

/// Tells of a checkpoint's content: one line for the whole and one for each thing in it.
pub(super) fn dump(line: Line, content: &[u8], sink: &mut Sink<'_>) -> io::Result<()> {
    let index = match decode(content) {
        Ok(index) => index,
        Err(bad) => return sink(line.bad(bad)),
    };
    let part = |kind| line.part(kind);
    for (key, e) in index.shards.iter() {
        let key = ShardKey::from(*key);
        let shard = part("index-shard").show("stripe", key.stripe).with("shard", key.shard).show("at", e.position);
        let shard = shard.with("blocks", e.payload_blocks);
        sink(if e.is_compressed() { shard.with("decoded_blocks", e.decoded_blocks) } else { shard })?;
    }
    for (life, l) in index.lives.iter().filter(|(_, l)| l.last.is_some()) {
        sink(
            part("index-pin")
                .with("life", life)
                .with("targets", &l.targets)
                .with("fence", l.fence)
                .with("last", l.last.map(|p| p.to_string())),
        )?;
    }
    for (first, count) in &index.fences {
        sink(part("index-fence").show("first", first).with("count", count))?;
    }
    if index.term != Term::default() {
        sink(part("index-term").with("term", index.term.number).with("leader", index.term.leader))?;
    }
    sink(line.with("shards", index.shards.len()).with("fences", index.fences.len()))
}

/// A sample for fuzzing.
#[cfg(feature = "fuzzing")]
pub(crate) fn samples() -> Vec<Vec<u8>> {
    let mut index = Index::default();
    let stripe = |counter| StripeId { incarnation: 1, group: 2, counter };
    for n in 0..6u64 {
        let entry = Entry {
            position: Position { life: 1 + n as u32 / 4, block: 2 + n as u32 },
            payload_blocks: 1,
            decoded_blocks: n as u16 % 3 * 4,
        };
        index.insert(ShardKey { stripe: stripe(n / 2), shard: (n % 2) as u8 }.into(), entry);
    }
    index.delete(stripe(1), Position { life: 9, block: 2 });
    index.fence(StripeRange { first: stripe(500), count: 9 }, Position { life: 9, block: 3 });
    let mut writer = Writer::new(&index);
    while writer.piece(&index, 100) {}
    let with_term = Index { term: Term { number: 5, leader: 2 }, ..Index::default() };
    vec![writer.finish(&index), Writer::new(&with_term).finish(&with_term)]
}

/// An index that decodes comes back whole from its own encoding.
#[cfg(feature = "fuzzing")]
pub(crate) fn fuzz(bytes: &[u8]) {
    let in_pieces = bytes.chunks(61).try_fold(Reader::default(), Reader::read).and_then(Reader::finish);
    let Ok(index) = decode(bytes) else { return assert!(in_pieces.is_err()) };
    assert!(in_pieces.is_ok_and(|other| other.shards.len() == index.shards.len()));
    let mut writer = Writer::new(&index);
    while writer.piece(&index, 3) {}
    let again = decode(&writer.finish(&index)).expect("what was encoded decodes");
    assert_eq!(again.term, index.term);
    assert_eq!((&again.shards, &again.lives, &again.fences), (&index.shards, &index.lives, &index.fences));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_fence_raised_while_the_index_is_written_is_left_to_its_record() {
        let mut i = Index::default();
        let range = |counter| StripeRange { first: StripeId { incarnation: 1, group: 2, counter }, count: 8 };
        i.fence(range(0), Position { life: 1, block: 2 });
        let mut w = Writer::new(&i);
        while w.piece(&i, 7) {}
        // A shard of this range may have been put behind the mark and before the fence: a start must meet them in that order.
        i.fence(range(64), Position { life: 1, block: 9 });
        let back = decode(&w.finish(&i)).unwrap();
        assert!(back.fenced(range(0).first) && !back.fenced(range(64).first));
    }

    #[test]
    fn an_index_written_in_pieces_comes_back_whole() {
        let mut i = Index::default();
        let stripe = |counter| StripeId { incarnation: 1, group: 2, counter };
        for n in 0..100u64 {
            let entry = Entry {
                position: Position { life: 1 + n as u32 / 40, block: 2 + n as u32 },
                payload_blocks: 1,
                decoded_blocks: n as u16 % 3 * 4,
            };
            i.insert(ShardKey { stripe: stripe(n / 2), shard: (n % 2) as u8 }.into(), entry);
        }
        i.delete(stripe(3), Position { life: 9, block: 2 });
        i.fence(StripeRange { first: stripe(500), count: 9 }, Position { life: 9, block: 3 });
        let mut w = Writer::new(&i);
        while w.piece(&i, 7) {}
        let bytes = w.finish(&i);
        let mut back = decode(&bytes).unwrap();
        back.settle(&BTreeSet::from([1, 2, 3, 9]), 10).unwrap();
        assert_eq!((&back.shards, &back.lives, back.live_bytes, &back.fences), (&i.shards, &i.lives, i.live_bytes, &i.fences));
        for size in [1, 26, 27, 41, 1000] {
            let back = bytes.chunks(size).try_fold(Reader::default(), Reader::read).and_then(Reader::finish).unwrap();
            assert_eq!((&back.shards, &back.lives, &back.spans, &back.groups), (&i.shards, &i.lives, &i.spans, &i.groups));
        }
        for n in 0..bytes.len() {
            assert!(decode(&bytes[..n]).is_err(), "cut at {n}");
        }
        // The log's checksum stands before it; still, no bytes make it panic or allocate beyond what is there.
        let mut rng = holdfast_objstore_base::sim::Rng::new(9);
        for _ in 0..5000 {
            let mut flipped = bytes.clone();
            let at = rng.below(flipped.len() as u64) as usize;
            flipped[at] = rng.next_u64() as u8;
            let _ = decode(&flipped);
        }
    }
}
