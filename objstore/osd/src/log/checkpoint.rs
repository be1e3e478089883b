//! Checkpoints: what the owner knows up to a mark, so that recovery reads only from there on.
//!
//! What always holds: everything before the mark is stable before the checkpoint is; a slot is rewritten only while the
//! other one is valid. A checkpoint that could not be written is no failure of the log.

use super::format::Bad;
use super::format::Position;
use super::format::checkpoint::{CONTENT_BYTES_MAX, CheckpointHeader};
use super::state::{Checkpoints, Log};
use super::{Error, Result};
use bytes::Bytes;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::checksum::Crc32cSuffix;
use holdfast_objstore_base::disk::{Disk, File, Open};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::units::{BLOCK, MIB, block_up};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Bytes of a checkpoint written at once, except on a hard disk.
pub const PIECE_BYTES: usize = 64 << 10;

/// A place in the log that everything before has completed, `then`s included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark {
    pub position: Position,
    /// The first sequence number not covered.
    pub seq: u64,
}

/// The content of a checkpoint, produced while it is written.
pub trait Content: Send {
    /// The slot gets this much space at once, and more if the content turns out longer.
    fn expected_bytes(&self) -> u64;
    /// Appends the next part. Returns whether more follows.
    fn append_to(&mut self, out: &mut Vec<u8>) -> bool;
    /// Completes the first block, or the whole content if it is shorter. Called after the last part.
    fn amend(&self, _first: &mut [u8]) {}
}

impl Content for Bytes {
    fn expected_bytes(&self) -> u64 {
        self.len() as u64
    }

    fn append_to(&mut self, out: &mut Vec<u8>) -> bool {
        out.extend_from_slice(&self.split_to(self.len().min(PIECE_BYTES)));
        !self.is_empty()
    }
}

/// With zeroes up to the end of its last block.
fn padded(data: &[u8]) -> Bytes {
    let mut buf = AlignedBuf::copy_of(data);
    buf.set_len(block_up(data.len() as u64) as usize);
    buf.freeze()
}

pub(super) fn slot_path(dir: &Path, slot: u64) -> PathBuf {
    dir.join(format!("checkpoint.{slot}"))
}

impl Log {
    pub fn mark(&self) -> Mark {
        let st = self.0.state.lock();
        match st.in_flight.first_key_value() {
            Some((seq, position)) => Mark { position: *position, seq: *seq },
            None => Mark { position: st.cursor(), seq: st.seq_next },
        }
    }

    /// Stores `bytes`, which hold the effect of every record before `mark` (and may hold later ones'), and returns when they
    /// are stable. Flushes first. `Io` when the slot could not be written: the checkpoints there are stay valid.
    pub async fn checkpoint(&self, mark: Mark, bytes: Bytes) -> Result<()> {
        self.checkpoint_in_pieces(mark, bytes, |_| std::future::ready(())).await
    }

    /// The same, giving way to others: `pause` is told how long a piece took, and waited for before the next.
    /// Only about one piece is in memory at a time.
    pub async fn checkpoint_in_pieces<P: Future<Output = ()>>(
        &self,
        mark: Mark,
        mut content: impl Content,
        pause: impl Fn(Duration) -> P,
    ) -> Result<()> {
        let shared = self.0.clone();
        let slot_bytes = |content_bytes: u64| match content_bytes {
            ..=CONTENT_BYTES_MAX => Ok(BLOCK as u64 + block_up(content_bytes)),
            _ => Err(Error::Bug("a checkpoint beyond its limit".into())),
        };
        let length = slot_bytes(content.expected_bytes())?;
        let _one = shared.checkpointing.acquire().await.expect("never closed");
        self.flush().await?;
        let generation = shared.state.lock().checkpoints.generation + 1;
        let file = shared
            .blocking(move |s| {
                let file = s.disk.open(&slot_path(&s.dir, generation % 2), Open::Create)?;
                if file.len()? < length {
                    file.set_len(length)?;
                }
                s.disk.sync_dir(&s.dir)?;
                Ok(file)
            })
            .await?;
        let piece_bytes = shared.config.kind.tuning().checkpoint_piece_bytes;
        let (mut buffer, mut has_more, mut content_bytes) = (Vec::new(), true, 0);
        let (mut first_block, mut crc) = (Vec::new(), Crc32cSuffix::default());
        loop {
            let begun = Instant::now();
            while has_more && buffer.len() < piece_bytes {
                has_more = content.append_to(&mut buffer);
            }
            let len = buffer.len().min(piece_bytes);
            let needed = slot_bytes(content_bytes + len as u64)?;
            if needed > length {
                let file = file.clone();
                shared.blocking(move |_| if file.len()? < needed { Ok(file.set_len(needed)?) } else { Ok(()) }).await?;
            }
            // The first block is written last, with the header.
            let kept = if content_bytes == 0 { len.min(BLOCK) } else { 0 };
            first_block.extend_from_slice(&buffer[..kept]);
            if len > kept {
                crc.update(&buffer[kept..len]);
                file.write_at((BLOCK + kept) as u64 + content_bytes, vec![padded(&buffer[kept..len])])
                    .await
                    .inspect_err(|e| shared.count_write_error(e))?;
            }
            content_bytes += len as u64;
            buffer.drain(..len);
            if !has_more && buffer.is_empty() {
                break;
            }
            pause(begun.elapsed()).await;
        }
        // The content may hold the effect of records that were appended meanwhile.
        self.flush().await?;
        content.amend(&mut first_block);
        let (position, seq, content_crc) = (mark.position, mark.seq, crc.after(&first_block));
        let header = CheckpointHeader { log_id: shared.id, generation, position, seq, content_bytes, content_crc };
        let mut start = vec![header.encode().freeze()];
        if !first_block.is_empty() {
            start.push(padded(&first_block));
        }
        file.write_at(0, start).await.inspect_err(|e| shared.count_write_error(e))?;
        if let Err(e) = file.flush_all().await {
            failpoint::reached("osd.log.checkpoint_flush_failed");
            return Err(shared.fail_write(format!("a flush failed: {e}"), e.is_disk_fault()));
        }
        let first = {
            let mut st = shared.state.lock();
            st.checkpoints = Checkpoints { generation, newest: Some(mark.position), older: st.checkpoints.newest };
            !st.checkpointed
        };
        if first {
            shared.blocking(|s| s.write_root(|st| st.checkpointed = true)).await?;
        }
        Ok(())
    }
}

/// Reads the content of a slot whose header is valid.
pub struct SlotReader {
    pub(super) header: CheckpointHeader,
    file: Arc<dyn File>,
    read_bytes: u64,
    crc: Crc32cSuffix,
}

impl SlotReader {
    /// `Err(Bad)` when the slot holds no checkpoint of this log.
    pub(super) async fn open(disk: &dyn Disk, dir: &Path, log_id: u128, slot: u64) -> Result<std::result::Result<Self, Bad>> {
        let path = slot_path(dir, slot);
        if !disk.exists(&path) {
            return Ok(Err(Bad::Blank));
        }
        let file = disk.open(&path, Open::Existing)?;
        let length = file.len()?;
        if length < BLOCK as u64 {
            return Ok(Err(Bad::Short));
        }
        let header = read(&*file, 0, BLOCK as u64).await.and_then(|block| CheckpointHeader::decode(&block));
        Ok(match header {
            Ok(h) if h.log_id != log_id || h.generation % 2 != slot => Err(Bad::Bounds("identity")),
            Ok(h) if BLOCK as u64 + block_up(h.content_bytes) > length => Err(Bad::Short),
            header => header.map(|header| Self { header, file, read_bytes: 0, crc: Crc32cSuffix::default() }),
        })
    }

    /// The pieces are unverified until this has returned `Ok(None)`.
    pub async fn next_piece(&mut self) -> std::result::Result<Option<Bytes>, Bad> {
        let len = (self.header.content_bytes - self.read_bytes).min(MIB);
        if len == 0 {
            return if self.crc.after(&[]) == self.header.content_crc { Ok(None) } else { Err(Bad::Checksum) };
        }
        let piece = read(&*self.file, BLOCK as u64 + self.read_bytes, len).await?;
        self.crc.update(&piece);
        self.read_bytes += len;
        Ok(Some(piece))
    }

    pub(super) async fn read_all(&mut self) -> std::result::Result<Bytes, Bad> {
        let mut content = Vec::with_capacity(self.header.content_bytes as usize);
        while let Some(piece) = self.next_piece().await? {
            content.extend_from_slice(&piece);
        }
        Ok(content.into())
    }

    pub(super) async fn verify(&mut self) -> std::result::Result<(), Bad> {
        while self.next_piece().await?.is_some() {}
        Ok(())
    }
}

/// An unreadable slot counts as torn, because the other may do.
async fn read(file: &dyn File, offset: u64, len: u64) -> std::result::Result<Bytes, Bad> {
    let read = file.read_at(offset, AlignedBuf::for_overwrite(block_up(len) as usize)).await;
    Ok(read.map_err(|e| Bad::Unreadable(e.to_string()))?.freeze().slice(..len as usize))
}
