//! Reading records back, verified.
//!
//! What always holds: bytes are answered only after their block's checksum, from a head whose own checksum ties it to log,
//! life and place, agreed. A read touches the blocks asked for and, unless it is in the cache, the head.

use super::Blocking;
use super::format::Position;
use super::format::head::Head;
use super::segment::Segment;
use super::state::Log;
use super::{Error, Location, Result};
use crate::scheduler::{Direction, Turn};
use bytes::Bytes;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::checksum::block_crcs_in;
use holdfast_objstore_base::units::BLOCK;
use std::sync::Arc;

/// Blocks not asked for that are read along rather than making two calls of one.
const GAP_BLOCKS: u32 = 8;
const STREAMED_BYTES_MIN: usize = 2 << 20;

/// Faults a buffer in on another thread. The ring would do so for a whole window of read-ahead before any disk gets its request.
async fn resident_buffer(bytes: usize) -> AlignedBuf {
    // One at a time, so that the first reads start first.
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let turn = TURN.lock().await;
    let touch = move || {
        let (mut buf, _turn) = (AlignedBuf::for_overwrite(bytes), turn);
        buf.iter_mut().step_by(BLOCK).for_each(|byte| *byte = 0);
        buf
    };
    tokio::task::spawn_blocking(touch).await.unwrap_or_else(|_| AlignedBuf::for_overwrite(bytes))
}

impl Log {
    /// Bytes `[offset, offset + len)` of the payload. Errors: `Corrupt`, `Gone`, `Io`; `Bug` beyond the payload.
    pub async fn read(&self, at: &Location, offset: u32, len: u32) -> Result<Bytes> {
        Ok(self.read_with_head(at, offset, len).await?.1)
    }

    /// The head of a record, from the cache where it is there.
    pub async fn read_head(&self, at: &Location) -> Result<Arc<Head>> {
        let segment = self.segment_of(at.position)?;
        if let Some(head) = self.cached(at) {
            return Ok(head);
        }
        let bytes = self.read_blocks(&segment, at.position.block, at.head_blocks).await?;
        self.head_from(&bytes, at)
    }

    /// Both at once: one read where they lie together.
    pub async fn read_with_head(&self, at: &Location, offset: u32, len: u32) -> Result<(Arc<Head>, Bytes)> {
        let (head, blocks) = self.read_unverified(at, offset, len).await?;
        self.verify_blocks(&head, offset / BLOCK as u32, &blocks)?;
        let from = if len == 0 { 0 } else { offset as usize % BLOCK };
        Ok((head, blocks.slice(from..from + len as usize)))
    }

    /// The verified head, and the whole blocks that hold the range. The caller must check them against the head's checksums.
    pub async fn read_unverified(&self, at: &Location, offset: u32, len: u32) -> Result<(Arc<Head>, Bytes)> {
        if offset.checked_add(len).is_none_or(|end| end > at.payload_bytes) {
            return Err(Error::Bug(format!("read of {len} bytes at {offset} of {}", at.payload_bytes)));
        }
        if len == 0 {
            return Ok((self.read_head(at).await?, Bytes::new()));
        }
        let first = offset / BLOCK as u32;
        let count = (offset + len).div_ceil(BLOCK as u32) - first;
        let data_at = at.position.block + at.head_blocks + first;
        let segment = self.segment_of(at.position)?;
        Ok(match self.cached(at) {
            Some(head) => (head, self.read_blocks(&segment, data_at, count).await?),
            None if first <= GAP_BLOCKS => {
                let all = self.read_blocks(&segment, at.position.block, at.head_blocks + first + count).await?;
                let head = self.head_from(&all, at)?;
                (head, all.slice((at.head_blocks + first) as usize * BLOCK..))
            }
            None => {
                // They share a turn, so that a hard disk seeks to the record once.
                let turn = self.0.config.turn(Direction::Read, count).await;
                let head = self.read_in_turn(None, &segment, at.position.block, at.head_blocks);
                let data = self.read_in_turn(turn, &segment, data_at, count);
                let (head, data) = futures::future::try_join(head, data).await?;
                (self.head_from(&head, at)?, data)
            }
        })
    }

    /// The head of a record from the device, whatever is cached.
    pub async fn reread_head(&self, at: &Location) -> Result<Arc<Head>> {
        let segment = self.segment_of(at.position)?;
        let bytes = self.read_from_device(&segment, at.position.block, at.head_blocks).await?;
        self.head_from(&bytes, at)
    }

    /// Reads a whole record from the device, its head too whatever is cached, and verifies all of it.
    pub async fn verify(&self, at: &Location) -> Result<Arc<Head>> {
        Ok(self.read_verified(at).await?.0)
    }

    /// As [`Log::verify`], and returns the blocks of the payload too.
    pub async fn read_verified(&self, at: &Location) -> Result<(Arc<Head>, Bytes)> {
        let segment = self.segment_of(at.position)?;
        let count = at.head_blocks + at.payload_bytes.div_ceil(BLOCK as u32);
        let all = self.read_from_device(&segment, at.position.block, count).await?;
        let head = self.head_from(&all, at)?;
        let payload = all.slice(at.head_blocks as usize * BLOCK..);
        self.verify_blocks(&head, 0, &payload)?;
        Ok((head, payload))
    }

    /// Blocks of one segment, unverified and past the cache.
    pub async fn read_run(&self, start: Position, blocks: u32) -> Result<Bytes> {
        let segment = self.segment_of(start)?;
        self.read_from_device(&segment, start.block, blocks).await
    }

    /// The header of the record that `bytes` begin with, if it and every block are intact. Nothing is cached or counted.
    pub fn intact_record(&self, bytes: &[u8], at: &Location) -> Option<Head> {
        let head = Head::decode(bytes, self.0.id, at.position).ok().filter(|head| head.location == *at)?;
        let payload = bytes.get(at.head_blocks as usize * BLOCK..)?.get(..at.payload_bytes as usize)?;
        block_crcs_in(payload, 0..payload.len()).eq(head.crcs.iter().copied()).then_some(head)
    }

    /// Returns the bytes that the cache holds afterwards.
    pub fn limit_header_cache(&self, bytes: u64) -> u64 {
        self.0.heads.set_capacity(bytes.max(1));
        self.0.heads.weight()
    }

    pub fn has_cached_head(&self, at: &Location) -> bool {
        self.cached(at).is_some()
    }

    fn cached(&self, at: &Location) -> Option<Arc<Head>> {
        self.0.heads.get(&at.position).filter(|h| h.location == *at)
    }

    fn segment_of(&self, at: Position) -> Result<Arc<Segment>> {
        let st = self.0.state.lock();
        st.segments.get(&at.life).map(|s| s.segment.clone()).ok_or(Error::Gone(at))
    }

    /// For checks of the device, also where the kernel buffers direct I/O.
    async fn read_from_device(&self, segment: &Segment, block: u32, count: u32) -> Result<Bytes> {
        if let Some(dropping) = segment.file.drop_cached(u64::from(block) * BLOCK as u64, u64::from(count) * BLOCK as u64) {
            dropping.await;
        }
        self.read_blocks(segment, block, count).await
    }

    async fn read_blocks(&self, segment: &Segment, block: u32, count: u32) -> Result<Bytes> {
        let turn = self.0.config.turn(Direction::Read, count).await;
        self.read_in_turn(turn, segment, block, count).await
    }

    async fn read_in_turn(&self, turn: Option<Turn>, segment: &Segment, block: u32, count: u32) -> Result<Bytes> {
        if block as u64 + count as u64 > segment.header.blocks as u64 {
            return Err(Error::Bug(format!("blocks {block}..{} of a segment of {}", block as u64 + count as u64, segment.header.blocks)));
        }
        let (bytes, config) = (count as usize * BLOCK, &self.0.config);
        let is_streamed = bytes >= STREAMED_BYTES_MIN && config.kind.tuning().prefaults_reads && config.blocking == Blocking::Pool;
        let buf = if is_streamed { Box::pin(resident_buffer(bytes)).await } else { AlignedBuf::for_overwrite(bytes) };
        let offset = block as u64 * BLOCK as u64;
        let read = match turn {
            Some(turn) if turn.is_cut() => Box::pin(turn.read(&*segment.file, offset, buf)).await,
            turn => Turn::make_whole(turn, segment.file.read_at(offset, buf)).await,
        };
        match read {
            Ok(buf) => Ok(buf.freeze()),
            Err(e) => {
                // The segment may have been given up while the read waited for its turn.
                self.segment_of(Position { life: segment.life(), block })?;
                self.0.counters.read_errors.inc();
                Err(e.into())
            }
        }
    }

    fn head_from(&self, bytes: &[u8], at: &Location) -> Result<Arc<Head>> {
        match Head::decode(bytes, self.0.id, at.position) {
            Ok(head) if head.location == *at => {
                let head = Arc::new(head);
                self.0.heads.insert(at.position, head.clone());
                Ok(head)
            }
            Ok(_) => Err(self.corrupt(at.position, None, "it is not the record it should be".into())),
            Err(bad) => Err(self.corrupt(at.position, None, bad.to_string())),
        }
    }

    /// Compares what [`Log::read_unverified`] has returned with the header's checksums. `first` is the number of the first block.
    pub fn verify_blocks(&self, head: &Head, first: u32, blocks: &[u8]) -> Result<()> {
        // A short last block is checksummed without its padding.
        let len = (head.location.payload_bytes as usize).saturating_sub(first as usize * BLOCK).min(blocks.len());
        let mismatch = (first..).zip(block_crcs_in(blocks, 0..len)).find_map(|(n, crc)| (crc != head.crcs[n as usize]).then_some(n));
        mismatch.map_or(Ok(()), |n| Err(self.corrupt(head.location.position, Some(n), "the checksum differs".into())))
    }

    /// What is not what it should be is corrupt, unless its segment went away during the read.
    pub(crate) fn corrupt(&self, at: Position, block: Option<u32>, why: String) -> Error {
        if !self.0.state.lock().segments.contains_key(&at.life) {
            return Error::Gone(at);
        }
        self.0.counters.crc_failures.inc();
        self.0.heads.remove(&at);
        Error::Corrupt { at, block, why }
    }
}
