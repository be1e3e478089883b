//! Making a log, and starting one: find the segments, load the checkpoint, judge the tail, seal it, go on in a fresh segment.
//!
//! What always holds: nothing is changed before everything was judged; the seal that ends a cut tail is stable, and what
//! was behind it is out of service, before the log answers its first append.

mod discovery;
mod judging;
mod settling;

pub(super) use discovery::{Found, identify, read_root};
pub(super) use judging::{Tail, judge_all};

use super::checkpoint::SlotReader;
use super::config::{Config, OnCorruption};
use super::error::{Fault, Recovery};
use super::format::root::Root;
use super::format::{Bad, Location};
use super::segment::ROOT_FILE;
use super::{Error, Log, Result};
use bytes::Bytes;
use discovery::{find_segments, load_checkpoints};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::units::BLOCK;
use settling::{assemble, mend_header, settle};
use std::path::Path;
use std::sync::Arc;

/// What the owner of a log is told at a start.
pub trait Visitor: Send {
    /// At most once and before any record: the newest checkpoint. Records from `from_seq` on follow; some of them may be in
    /// the checkpoint already, so applying one again must change nothing. An error ends the start with [`Error::Refused`].
    fn checkpoint(&mut self, from_seq: u64, bytes: Bytes) -> std::result::Result<(), String>;
    /// Reads a slot to its end and takes it as [`Visitor::checkpoint`] does. A damaged slot must have no effect, because the older one follows.
    fn load<'a>(&'a mut self, from_seq: u64, slot: &'a mut SlotReader) -> BoxFuture<'a, Loaded> {
        Box::pin(async move {
            let bytes = slot.read_all().await?;
            Ok(self.checkpoint(from_seq, bytes))
        })
    }
    /// Every record that counts, in order of sequence numbers.
    fn record(&mut self, record: Recovered<'_>) -> std::result::Result<(), String>;
    /// The last chance to refuse an intact log unchanged. `seq_next` is the number that its next record will get.
    fn end(&mut self, _seq_next: u64) -> std::result::Result<(), String> {
        Ok(())
    }
}

/// The outer error is damage of the slot. The inner one is the owner's refusal of an intact slot.
pub type Loaded = std::result::Result<std::result::Result<(), String>, Bad>;

/// A record found at a start; its payload can be read once the log is open.
#[derive(Debug, Clone, Copy)]
pub struct Recovered<'a> {
    pub kind: u8,
    pub seq: u64,
    pub epoch: u64,
    pub meta: &'a [u8],
    pub location: Location,
}

/// Lives left out after a segment was lost: more than one run of a log can give.
const LIVES_SKIPPED: u32 = 1 << 20;

impl Log {
    /// Makes an empty log in `dir` (made when missing). `id` must be random: it seeds every checksum. Blocks.
    pub fn format(disk: &dyn Disk, dir: &Path, id: u128, config: &Config) -> Result<()> {
        config.check()?;
        disk.create_dir_all(dir)?;
        let root = Root { log_id: id, segment_bytes: config.segment_bytes, epoch: 0, segments: 0, life_next: 1, checkpointed: false };
        Ok(disk.write_small(&dir.join(ROOT_FILE), &root.encode(), 0o644)?)
    }

    /// Whether `dir` holds a log (of any version).
    pub fn exists(disk: &dyn Disk, dir: &Path) -> bool {
        disk.exists(&dir.join(ROOT_FILE))
    }

    /// Starts a log: tells `visitor` what it holds, raises its open epoch, and goes on in a fresh segment. Where none can be
    /// had for want of room the log opens all the same, and appends answer `Full` until segments are retired.
    /// Errors before anything was changed: `NotALog`, `NewerFormat`, `Damaged`, `Refused`, `Io`. It must run within a runtime.
    pub fn open<'a>(
        disk: Arc<dyn Disk>,
        dir: &'a Path,
        config: Config,
        visitor: &'a mut dyn Visitor,
    ) -> BoxFuture<'a, Result<(Log, Recovery)>> {
        Box::pin(Self::recover(disk, dir, config, visitor))
    }

    async fn recover(disk: Arc<dyn Disk>, dir: &Path, mut config: Config, visitor: &mut dyn Visitor) -> Result<(Log, Recovery)> {
        let root = read_root(&*disk, dir)?;
        config.segment_bytes = root.segment_bytes;
        config.check()?;
        let blocks = config.segment_blocks();
        let mut found = find_segments(&*disk, dir, &root, blocks).await?;
        if config.is_sparse() {
            for segment in found.in_service.values().chain(&found.free) {
                segment.backing.set_reserved((segment.file.allocated()? / BLOCK as u64).min(blocks.into()) as u32);
            }
        }
        let mut recovery = Recovery { faults: std::mem::take(&mut found.faults), ..Default::default() };
        let (checkpoints, from) = load_checkpoints(&*disk, dir, &root, visitor, &mut recovery).await?;
        let tail = judge_all(&found, root.log_id, blocks, from, visitor, &mut recovery).await?;
        if config.on_corruption == OnCorruption::Refuse
            && let Some(fault) = recovery.faults.first()
        {
            return Err(Error::Damaged(fault.clone()));
        }
        recovery.epoch = root.epoch + 1;
        let lost = recovery.faults.iter().any(|f| matches!(f, Fault::Segment { .. }));
        if lost && root.life_next > u32::MAX - 2 * LIVES_SKIPPED {
            return Err(Error::Refused("it was started too often with a lost segment: replace it".into()));
        }
        let torn = std::mem::take(&mut found.torn);
        let log = assemble(disk, dir, config, root, found, checkpoints, &tail, lost);
        if recovery.faults.is_empty() {
            visitor.end(log.0.state.lock().seq_next).map_err(Error::Refused)?;
        }
        settle(&log.0, tail, &mut recovery).await?;
        for number in torn {
            mend_header(&log.0, number).await?;
        }
        if log.0.config.segments_ahead > 0 {
            log.0.prepare_now();
        }
        Ok((log, recovery))
    }
}
