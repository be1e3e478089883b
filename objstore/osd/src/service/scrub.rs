//! Verifies the OSD's shards in device order, one short step per call.
//!
//! A pass follows the index, so a destroyed header hides none of the records behind it. It covers every shard that stays in its place
//! while it runs. The cleaner verifies those that it moves. A step changes nothing: the caller examines the suspects, and stores the cursor.

use super::index::{Entry, Key};
use super::osd::Inner;
use super::record::{KIND_COPY, KIND_SHARD, decode_shard};
use crate::log::Position;
use bytes::Bytes;
use futures::stream::{FuturesOrdered, StreamExt};
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::scrub::{ScrubCursor, ScrubStep, Scrubbed};
use holdfast_objstore_proto::shard::{Result, ShardKey};
use std::collections::{BTreeSet, VecDeque};
use tokio::time::{Instant, sleep_until};

const MIB_BLOCKS: u32 = (1 << 20) / BLOCK as u32;
/// Reading this much dead space takes less time than a seek.
const GAP_BLOCKS: u32 = MIB_BLOCKS;
/// This bounds the size of a step's answer.
const STEP_SHARDS: usize = 2048;

/// The unread shards of one segment, by position. It is kept between steps, because finding them searches the index.
pub(super) struct Remainder {
    pub cursor: ScrubCursor,
    shards: VecDeque<(Key, Entry)>,
}

/// One read.
pub(super) struct Run {
    start: Position,
    blocks: u32,
    /// What its compressed shards decode to. It counts towards the limits, so that a step stays short whatever they save.
    decoded_blocks: u32,
    pub shards: Vec<(Key, Entry)>,
}

impl Remainder {
    pub fn next_run(&mut self, blocks_min: u32) -> Option<Run> {
        let first = self.shards.front()?.1.position;
        let end = &mut self.cursor.block;
        if first.block.checked_sub(*end).is_none_or(|gap| gap > GAP_BLOCKS) {
            *end = first.block;
        }
        let mut run = Run { start: Position { block: *end, ..first }, blocks: 0, decoded_blocks: 0, shards: Vec::new() };
        while run.blocks.max(run.decoded_blocks) < blocks_min
            && let Some((key, entry)) = self.shards.pop_front_if(|(_, entry)| entry.position.block <= *end + GAP_BLOCKS)
        {
            *end = (*end).max(entry.position.block + entry.location().blocks());
            run.blocks = *end - run.start.block;
            run.decoded_blocks += u32::from(entry.decoded_blocks);
            run.shards.push((key, entry));
        }
        Some(run)
    }
}

impl Inner {
    pub(super) async fn scrub(&self, step: ScrubStep) -> Result<Scrubbed> {
        self.alive()?;
        let ScrubStep::Read(cursor) = step else { return Ok(Scrubbed { suspects: self.known_damage(), ..Scrubbed::default() }) };
        let Some(mut rest) = self.remainder(cursor).await else { return Ok(Scrubbed::default()) };

        let limits = self.kind.tuning().scrub;
        let calls = || self.metrics.gets.get() + self.metrics.puts.get();
        let (begun, calls_before) = (Instant::now(), calls());
        let (mut done, mut reads, mut blocks, mut is_over) = (Scrubbed::default(), FuturesOrdered::new(), 0, false);
        let mut next_start = begun;

        loop {
            while !is_over
                && reads.len() < limits.runs_in_flight
                && let Some(run) = rest.next_run(limits.run_blocks)
            {
                blocks += run.blocks.max(run.decoded_blocks);
                let start = next_start.max(Instant::now());
                next_start = start + limits.lead_per_block * run.blocks;
                reads.push_back(self.verify_run(run, start));
            }

            let Some(Scrubbed { intact, suspects, .. }) = reads.next().await else { break };
            done.intact.extend(intact);
            done.suspects.extend(suspects);

            let is_long = begun.elapsed() >= limits.step_time || blocks >= limits.step_blocks || done.intact.len() >= STEP_SHARDS;
            // A drive that serves the nearest request first may not end a client's call while the scrub continues.
            let has_clients = calls() != calls_before || self.health.in_flight() > reads.len();
            is_over |= is_long || has_clients || !done.suspects.is_empty();
        }

        if rest.shards.is_empty() {
            done.next = Some(ScrubCursor { segment: rest.cursor.segment + 1, block: 0, ..rest.cursor });
        } else {
            done.next = Some(rest.cursor);
            *self.unscrubbed.lock() = Some(rest);
        }
        Ok(done)
    }

    fn known_damage(&self) -> Vec<ShardKey> {
        let st = self.state.lock();
        let mut keys: Vec<ShardKey> = st.corrupt.iter().filter(|key| st.index.shards.contains_key(key)).map(|key| (*key).into()).collect();
        keys.sort_unstable();
        keys
    }

    /// `None` if no segment is left. A segment that was reused since the pass began has a generation beyond `until`.
    pub(super) async fn remainder(&self, cursor: Option<ScrubCursor>) -> Option<Remainder> {
        let kept = self.unscrubbed.lock().take().filter(|kept| Some(kept.cursor) == cursor);
        if kept.is_some() {
            return kept;
        }
        let (log, end) = ((self.superblock.log_id >> 64 ^ self.superblock.log_id) as u64, self.log.mark().position);
        let from =
            cursor.filter(|cursor| cursor.log == log).unwrap_or(ScrubCursor { log, until: (end.life, end.block), segment: 0, block: 0 });
        let until = Position { life: from.until.0, block: from.until.1 };
        let later = self.log.segments().into_iter().filter(|segment| segment.number >= from.segment && segment.life <= until.life);
        let segment = later.min_by_key(|segment| segment.number)?;
        let cursor = if segment.number == from.segment { from } else { ScrubCursor { segment: segment.number, block: 0, ..from } };
        let mut shards = self.shards_of(&BTreeSet::from([segment.life])).await;
        shards.retain(|(_, entry)| entry.position.block >= cursor.block && entry.position < until);
        Some(Remainder { cursor, shards: shards.into() })
    }

    async fn verify_run(&self, run: Run, start: Instant) -> Scrubbed {
        if start > Instant::now() {
            sleep_until(start).await;
        }
        let busy = self.health.begin(u64::from(run.blocks) * BLOCK as u64);
        let bytes = self.log.read_run(run.start, run.blocks).await.ok();
        drop(busy);
        let mut done = Scrubbed::default();
        for (key, entry) in run.shards {
            let (key, offset) = (ShardKey::from(key), (entry.position.block - run.start.block) as usize * BLOCK);
            let digest = match &bytes {
                Some(bytes) => self.intact_digest(key, entry, bytes.slice(offset..)).await,
                None => None,
            };
            match digest {
                Some(digest) => done.intact.push((key, digest)),
                // Its segment may have been reused during the read.
                None if self.moved(key, entry) => {}
                None => done.suspects.push(key),
            }
        }
        done
    }

    /// `None` unless `bytes` begin with an intact record of this shard.
    async fn intact_digest(&self, key: ShardKey, entry: Entry, bytes: Bytes) -> Option<u64> {
        let record = self.log.intact_record(&bytes, &entry.location())?;
        self.verify_frames(entry, &record, bytes.slice(record.location.head_blocks as usize * BLOCK..)).await.ok()?;

        let shard = decode_shard(&record.meta).ok()?;
        let is_indexed = Entry::new(&record.location, &record.meta) == Some(entry);
        (matches!(record.kind, KIND_SHARD | KIND_COPY) && shard.key == key && is_indexed).then_some(shard.digest)
    }
}
