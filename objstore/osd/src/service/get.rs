//! Reading shards and their heads.

use super::compression::frames::Check;
use super::compression::table::writer_crcs;
use super::index::{Entry, Key};
use super::osd::{CORRUPT_MAX, Inner};
use super::record::{KIND_COPY, KIND_SHARD, compressed_shard_bytes, decode_shard};
use super::shared_reads::{Blocks, Lead, Source, Span};
use crate::log;
use crate::log::format::head::Head;
use bytes::Bytes;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::origin::Origin;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::shard::{Error, Result, ShardBlocks, ShardHead, ShardKey, ShardRead};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

impl Inner {
    pub(super) async fn get(&self, key: ShardKey, offset: u32, len: u32) -> Result<ShardRead> {
        let (head, _, data) = self.read(key, offset, len, true).await?;
        Ok(ShardRead { head, data })
    }

    pub(super) async fn get_blocks(&self, key: ShardKey, offset: u32, len: u32) -> Result<ShardBlocks> {
        let (head, record, data) = self.read(key, offset, len, false).await?;
        let (first, count) = (offset as usize / BLOCK, data.len() / BLOCK);
        let crcs = match compressed_shard_bytes(&record.meta) {
            // Only a read of some bytes has checked the table.
            Ok(Some(bytes)) if count > 0 => writer_crcs(&record.meta, bytes as usize, first).take(count).collect(),
            _ => record.crcs.iter().skip(first).take(count).copied().collect(),
        };
        Ok(ShardBlocks { head, data, crcs })
    }

    async fn read(&self, key: ShardKey, offset: u32, len: u32, verifies: bool) -> Result<(ShardHead, Arc<Head>, Bytes)> {
        loop {
            self.alive()?;
            let entry = self.state.lock().index.shards.get(&Key::from(key)).copied();
            let entry = entry.ok_or(Error::NotFound { osd: self.id(), key })?;
            if offset.checked_add(len).is_none_or(|end| end > entry.shard_bytes()) {
                return Err(self.corrupt(key, format!("it has {} bytes; {len} from {offset} were asked for", entry.shard_bytes())));
            }
            match self.read_record(entry, offset, len, verifies).await {
                Ok((record, data)) => {
                    let head = self.check(key, entry, &record)?;
                    self.metrics.gets.inc();
                    self.metrics.get_bytes.inc_by(len as u64);
                    return Ok((head, record, data));
                }
                // Deleted and its segment retired since the look-up: look again.
                Err(log::Error::Gone(_)) if self.moved(key, entry) => {}
                Err(e) => return Err(self.read_failed(key, e).await),
            }
        }
    }

    /// Only what the device answers counts for its health.
    async fn read_record(&self, entry: Entry, offset: u32, len: u32, verifies: bool) -> log::Result<(Arc<Head>, Bytes)> {
        let at = &entry.location();
        if len == 0 {
            // A read of a header alone is not measured, because the cache may answer it.
            let head = self.log.read_head(at).await?;
            self.read_errors.store(0, Relaxed);
            return Ok((head, Bytes::new()));
        }

        let span = Span::around(at.position, offset, len);
        let origin = Origin::current();
        let may_share = origin.client != 0 && !origin.is_maintenance;
        let source = if may_share { self.shared_reads.source(span, origin.client) } else { Source::Device(None) };
        let (shared, lead) = match source {
            Source::Kept(blocks) => (Some(blocks), None),
            Source::Flight(blocks) => (blocks.await.ok(), None),
            Source::Device(lead) => (None, lead),
        };
        if let Some(blocks) = shared {
            self.metrics.shared_bytes.inc_by(len.into());
            return Ok((blocks.head.clone(), blocks.slice(offset, len)));
        }

        let (head, data, lead) = if entry.is_compressed() {
            // Others may ask for these blocks while they are decoded.
            let check = if verifies || lead.is_some() { Check::Here } else { Check::ByReceiver };
            let (head, data) = Box::pin(self.read_compressed(entry, span.bytes(), check)).await?;
            (head, data, lead.filter(Lead::is_wanted))
        } else {
            let _busy = self.health.begin(len.into());
            let (head, data) = self.log.read_unverified(at, offset, len).await?;
            let lead = lead.filter(Lead::is_wanted);
            if verifies || lead.is_some() {
                self.log.verify_blocks(&head, span.first_block(), &data)?;
            }
            (head, data, lead)
        };
        self.read_errors.store(0, Relaxed);

        let blocks = Blocks { span, head, data };
        if let Some(lead) = lead {
            lead.share(&blocks);
        }
        let data = blocks.slice(offset, len);
        Ok((blocks.head, data))
    }

    /// The head of a shard from the device, whatever is cached; `whole`: verified with all its blocks.
    pub(super) async fn fresh(&self, key: ShardKey, whole: bool) -> Result<ShardHead> {
        loop {
            self.alive()?;
            let entry = self.state.lock().index.shards.get(&Key::from(key)).copied();
            let entry = entry.ok_or(Error::NotFound { osd: self.id(), key })?;
            // Who only looks at heads would never hear of it.
            if !whole && self.state.lock().corrupt.contains(&key.into()) {
                return Err(self.corrupt(key, "an earlier read of it failed".into()));
            }
            match if whole { self.verify_record(entry).await } else { self.log.reread_head(&entry.location()).await } {
                Ok(head) => {
                    self.read_errors.store(0, Relaxed);
                    return self.check(key, entry, &head);
                }
                Err(log::Error::Gone(_)) if self.moved(key, entry) => {}
                Err(e) => return Err(self.read_failed(key, e).await),
            }
        }
    }

    async fn verify_record(&self, entry: Entry) -> log::Result<Arc<Head>> {
        let at = entry.location();
        let busy = self.health.begin(at.payload_bytes.into());
        let (head, payload) = self.log.read_verified(&at).await?;
        drop(busy);

        self.verify_frames(entry, &head, payload).await?;
        Ok(head)
    }

    pub(super) fn moved(&self, key: ShardKey, entry: Entry) -> bool {
        self.state.lock().index.shards.get(&Key::from(key)) != Some(&entry)
    }

    /// The record must be the shard asked for: an index that points elsewhere answers nothing wrong.
    pub(super) fn check(&self, key: ShardKey, entry: Entry, head: &Head) -> Result<ShardHead> {
        match decode_shard(&head.meta) {
            Ok(_) if Entry::decoded_blocks_of(&head.meta) != Some(entry.decoded_blocks) => {
                Err(self.found_corrupt(key, "its header and the index disagree about its compression".into()))
            }
            Ok(shard) if matches!(head.kind, KIND_SHARD | KIND_COPY) && shard.key == key => Ok(shard),
            Ok(shard) => Err(self.found_corrupt(key, format!("shard {} lies in its place", shard.key))),
            Err(bad) => Err(self.found_corrupt(key, bad.to_string())),
        }
    }

    pub(super) fn unreadable(&self, key: ShardKey, e: log::Error) -> Error {
        match e {
            log::Error::Corrupt { .. } => {
                failpoint::reached("osd.read_corrupt");
                self.found_corrupt(key, e.to_string())
            }
            log::Error::Io(e) if e.is_shortage() => self.down(e.to_string()),
            log::Error::Io(_) => {
                failpoint::reached("osd.read_failed");
                let failed = self.read_errors.fetch_add(1, Relaxed) + 1;
                if failed >= self.config.read_errors_max {
                    failpoint::reached("osd.read_errors_max");
                    let why = format!("{failed} reads in a row failed, the last with: {e}");
                    if matches!(&e, log::Error::Io(e) if e.is_disk_fault()) {
                        self.log.note_disk_failure();
                    }
                    self.state.lock().failure.get_or_insert(why.clone());
                    return self.down(why);
                }
                self.found_corrupt(key, e.to_string())
            }
            e => self.down(e.to_string()),
        }
    }

    pub(super) fn found_corrupt(&self, key: ShardKey, why: String) -> Error {
        let mut st = self.state.lock();
        if st.corrupt.len() < CORRUPT_MAX {
            st.corrupt.insert(key.into());
        }
        self.corrupt(key, why)
    }
}
