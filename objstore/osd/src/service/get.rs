//! Reading shards and their heads.

use super::index::{Entry, Key};
use super::osd::{CORRUPT_MAX, Inner};
use super::record::{KIND_COPY, KIND_SHARD, decode_shard};
use super::shared_reads::{Blocks, Lead, Source, Span};
use crate::log::format::head::Head;
use crate::log::{self, Location};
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
        let crcs = record.crcs.iter().skip(offset as usize / BLOCK).take(data.len() / BLOCK).copied().collect();
        Ok(ShardBlocks { head, data, crcs })
    }

    async fn read(&self, key: ShardKey, offset: u32, len: u32, verifies: bool) -> Result<(ShardHead, Arc<Head>, Bytes)> {
        loop {
            self.alive()?;
            let entry = self.state.lock().index.shards.get(&Key::from(key)).copied();
            let entry = entry.ok_or(Error::NotFound { osd: self.id(), key })?;
            let at = entry.location();
            if offset.checked_add(len).is_none_or(|end| end > at.payload_bytes) {
                return Err(self.corrupt(key, format!("it has {} bytes; {len} from {offset} were asked for", at.payload_bytes)));
            }
            match self.read_record(&at, offset, len, verifies).await {
                Ok((record, data)) => {
                    let head = self.check(key, &record)?;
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
    async fn read_record(&self, at: &Location, offset: u32, len: u32, verifies: bool) -> log::Result<(Arc<Head>, Bytes)> {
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

        let _busy = self.health.begin(len.into());
        let (head, data) = self.log.read_unverified(at, offset, len).await?;
        let lead = lead.filter(Lead::is_wanted);
        if verifies || lead.is_some() {
            self.log.verify_blocks(&head, span.first_block(), &data)?;
        }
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
            let at = entry.location();
            let _busy = whole.then(|| self.health.begin(at.payload_bytes.into()));
            match if whole { self.log.verify(&at).await } else { self.log.reread_head(&at).await } {
                Ok(head) => {
                    self.read_errors.store(0, Relaxed);
                    return self.check(key, &head);
                }
                Err(log::Error::Gone(_)) if self.moved(key, entry) => {}
                Err(e) => return Err(self.read_failed(key, e).await),
            }
        }
    }

    pub(super) fn moved(&self, key: ShardKey, entry: Entry) -> bool {
        self.state.lock().index.shards.get(&Key::from(key)) != Some(&entry)
    }

    /// The record must be the shard asked for: an index that points elsewhere answers nothing wrong.
    pub(super) fn check(&self, key: ShardKey, head: &Head) -> Result<ShardHead> {
        match decode_shard(&head.meta) {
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
