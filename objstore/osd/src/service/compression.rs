//! Compresses shards on their way to the log, and decodes them for reads and checks.
//!
//! Callers of the OSD see only a shard's own bytes and its writer's checksums. A record is decoded and compared with its shard before it is
//! appended, because one fault of the compressor could spoil every data shard of a stripe. The cleaner copies records unchanged.

pub(super) mod codec;
pub(crate) mod frames;
pub(crate) mod table;

use super::index::Entry;
use super::osd::{Inner, Osd};
use crate::log::{self, Blocking, Head};
use bytes::Bytes;
use frames::{Check, Record};
use holdfast_objstore_base::origin::Origin;
use holdfast_objstore_base::real::runtime::cores;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::compression::Compression;
use holdfast_objstore_proto::shard::{ShardPut, TASK_SESSION};
use std::ops::Range;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use table::{FRAME_BYTES, FrameTable};
use tokio::sync::Semaphore;

/// A copy is compressed from this size on, so that joining the remains of compressed stripes does not make them grow.
const COPY_BYTES_MIN: usize = 2 * FRAME_BYTES;
/// Decoding this much takes about as long as handing it to another thread and back.
const INLINE_BYTES_MAX: usize = 4 * FRAME_BYTES;
/// Without its header in memory, a record up to this size is read whole. That costs a hard disk less than a second seek.
const WHOLE_READ_BYTES_MAX: u32 = 128 << 10;

/// The threads of all OSDs of the process. Reads have their own, so that they never queue behind writes.
static COMPRESSING: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(cores()));
static DECODING: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(cores()));

/// The cluster's setting, as far as the OSD knows it. Every put reads it.
#[derive(Default)]
pub(super) struct Setting(AtomicU8);

impl Setting {
    fn is(&self, compression: Compression) -> bool {
        self.0.load(Relaxed) == compression as u8
    }
}

impl Osd {
    /// Applies to later puts.
    pub fn set_compression(&self, compression: Compression) {
        self.0.compression.0.store(compression as u8, Relaxed);
    }
}

impl Inner {
    pub(super) fn tries_compression(&self, put: &ShardPut) -> bool {
        // A node that builds a stripe for the leader writes as a client, so only its origin marks the copy.
        let is_copy = put.background || put.head.session == TASK_SESSION || Origin::current().is_maintenance;
        if !is_copy {
            return self.compression.is(Compression::Zstd)
                && put.data.len() >= self.config.compressed_bytes_min
                && frames::is_promising(&put.data);
        }

        // Samples could miss what the source of a copy has saved. Just after startup, only the index shows that compression has been on.
        put.data.len() >= COPY_BYTES_MIN.min(self.config.compressed_bytes_min)
            && (!self.compression.is(Compression::Never) || self.state.lock().index.saved_bytes > 0)
    }

    /// `None` if the shard is to be stored plain.
    pub(super) async fn compress(&self, put: &ShardPut) -> Option<Record> {
        let (key, put) = (put.head.key, put.clone());
        match self.on_worker(&COMPRESSING, move || frames::compress(&put)).await.ok()? {
            Ok(record) => record,
            Err(damage) => {
                // The metric counts the others.
                if self.metrics.compression_failures.inc() == 0 {
                    tracing::error!(
                        "{}: shard {key} is stored uncompressed, because the compressor's output is wrong: {damage}",
                        self.id()
                    );
                }
                None
            }
        }
    }

    /// Reads whole blocks of a compressed shard. The stored bytes are always verified.
    pub(super) async fn read_compressed(&self, entry: Entry, range: Range<usize>, check: Check) -> log::Result<(Arc<Head>, Bytes)> {
        let at = entry.location();
        let is_most = 2 * range.len() > entry.shard_bytes() as usize;
        let reads_all = !self.log.has_cached_head(&at) && (is_most || at.payload_bytes <= WHOLE_READ_BYTES_MAX);

        let busy = self.health.begin(range.len().min(at.payload_bytes as usize) as u64);
        let (head, payload) = self.log.read_unverified(&at, 0, if reads_all { at.payload_bytes } else { 0 }).await?;
        let table = self.frame_table(entry, &head)?;
        let blocks = table.stored_blocks(range.clone());
        let stored = match reads_all {
            true => payload.slice(blocks.clone()),
            false => self.log.read_unverified(&at, blocks.start as u32, blocks.len() as u32).await?.1,
        };
        drop(busy);

        self.log.verify_blocks(&head, (blocks.start / BLOCK) as u32, &stored)?;
        let data = self.decode(entry, range.len(), move || frames::decode(&table, range, &stored, check)).await?;
        Ok((head, data))
    }

    /// Decodes all frames of a record whose stored bytes are intact, and verifies its writer's checksums. A plain record passes.
    pub(super) async fn verify_frames(&self, entry: Entry, head: &Head, payload: Bytes) -> log::Result<()> {
        if !entry.is_compressed() {
            return Ok(());
        }
        let table = self.frame_table(entry, head)?;
        self.decode(entry, table.shard_bytes(), move || frames::verify(&table, &payload, None)).await
    }

    fn frame_table(&self, entry: Entry, head: &Head) -> log::Result<FrameTable> {
        let table = FrameTable::decode(head.meta.clone(), head.location.payload_bytes as usize);
        match table {
            Ok(table) if table.shard_bytes() == entry.shard_bytes() as usize => Ok(table),
            Ok(_) => Err(self.log.corrupt(entry.position, None, "its shard has another length".into())),
            Err(bad) => Err(self.log.corrupt(entry.position, None, format!("its frame table: {bad}"))),
        }
    }

    async fn decode<T: Send + 'static>(
        &self,
        entry: Entry,
        bytes: usize,
        work: impl FnOnce() -> Result<T, frames::Damage> + Send + 'static,
    ) -> log::Result<T> {
        let decoded = if bytes <= INLINE_BYTES_MAX { work() } else { self.on_worker(&DECODING, work).await? };
        decoded.map_err(|damage| self.log.corrupt(entry.position, Some(damage.stored_block), damage.to_string()))
    }

    /// Cancel-safe. It fails if the runtime is shutting down, or if `work` panics.
    async fn on_worker<T: Send + 'static>(&self, threads: &'static Semaphore, work: impl FnOnce() -> T + Send + 'static) -> log::Result<T> {
        if self.config.blocking == Blocking::Here {
            // Simulations thus let other calls overtake this one, as they do a worker's.
            tokio::task::yield_now().await;
            return Ok(work());
        }

        let permit = threads.acquire().await.expect("never closed");
        let done = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        done.await.map_err(|error| log::Error::Bug(error.to_string()))
    }
}
