//! The files of an OSD that has stored its part of a [`Placement`], as formulas. Every payload is zero, and so is its parity.

use super::disk::{self, Formula, ModelDisk};
use super::placement::Placement;
use anyhow::ensure;
use holdfast_objstore_base::checksum::{Crc32cSuffix, crc32c};
use holdfast_objstore_base::disk::{Disk, DomainId};
use holdfast_objstore_base::units::{BLOCK, block_up};
use holdfast_objstore_host::room::segment_bytes;
use holdfast_objstore_osd::log::format::checkpoint::CheckpointHeader;
use holdfast_objstore_osd::log::format::head::head_blocks;
use holdfast_objstore_osd::log::format::root::Root;
use holdfast_objstore_osd::log::format::{DATA_START, segment};
use holdfast_objstore_osd::log::{Allocation, Blocking, Head, Location, Position};
use holdfast_objstore_osd::service::record::{KIND_SHARD, SHARD_META_BYTES, encode_shard};
use holdfast_objstore_osd::{Config, FormatOptions, Osd};
use holdfast_objstore_proto::shard::{Hint, ShardHead, TASK_SESSION};
use holdfast_objstore_proto::stripe::FULL_SHARD_BYTES;
use holdfast_objstore_proto::{OsdId, SessionEpoch, StripeMeta};
use std::path::Path;
use std::sync::Arc;

const DIR: &str = "/osd";
/// A block device leaves a twentieth to checkpoints.
const CAPACITY_BYTES: u64 = disk::BYTES - disk::BYTES / 20;
const PAYLOAD_BLOCKS: u32 = FULL_SHARD_BYTES / BLOCK as u32;
const HEAD_BLOCKS: u32 = head_blocks(SHARD_META_BYTES, FULL_SHARD_BYTES);
const RECORD_BLOCKS: u32 = HEAD_BLOCKS + PAYLOAD_BLOCKS;
/// See the index checkpoint in docs/dev/formats/osd.md.
const INDEX_HEADER_BYTES: u64 = 40;
const INDEX_ENTRY_BYTES: u64 = 27;

/// The unwritten rest of the last segment, which startup searches for records.
pub enum Tail {
    /// The whole segment.
    Long,
    Short,
}

struct Aged {
    placement: Arc<Placement>,
    osd: OsdId,
    log_id: u128,
    shards: u64,
    per_segment: u64,
    crcs: Arc<[u32]>,
}

pub fn disk(placement: &Arc<Placement>, osd: OsdId, tail: Tail) -> anyhow::Result<Arc<ModelDisk>> {
    let (disk, log) = (ModelDisk::new(DomainId(osd.0.into())), Path::new(DIR).join("log"));
    let (log_id, segment_bytes, shards) = (u128::from(osd.0) + 1, segment_bytes(CAPACITY_BYTES), placement.shards_on(osd));
    Osd::format(&*disk, Path::new(DIR), FormatOptions { segment_bytes, ..FormatOptions::new(1, osd, log_id, 1) })?;

    let blocks = (segment_bytes / BLOCK as u64) as u32;
    let per_segment = u64::from((blocks - DATA_START - 1) / RECORD_BLOCKS);
    let crcs = vec![crc32c(&[0; BLOCK]); PAYLOAD_BLOCKS as usize].into();
    let aged = Arc::new(Aged { placement: placement.clone(), osd, log_id, shards, per_segment, crcs });
    let in_service = shards.div_ceil(per_segment) as u32 + 1;
    // A well-filled OSD has its reserves ready as free segments.
    let segments = in_service + in_service / 15;

    for number in 0..segments {
        let (life, state) = if number < in_service { (number + 1, segment::State::InService) } else { (1, segment::State::Free) };
        let seq_floor = (u64::from(life - 1) * per_segment).min(shards) + 1;
        let header = segment::Header { log_id, number, life, state, blocks, generation: 2, seq_floor };
        disk.add(&log.join(format!("{number:08}.segment")), segment_bytes, Some(aged.clone().segment(header)));
    }

    let position = Position { life: in_service, block: if matches!(tail, Tail::Long) { DATA_START } else { blocks - 1 } };
    let (content_bytes, mut crc) = (INDEX_HEADER_BYTES + shards * INDEX_ENTRY_BYTES, Crc32cSuffix::default());
    for offset in (0..content_bytes).step_by(1 << 20) {
        let mut piece = vec![0; (content_bytes - offset).min(1 << 20) as usize];
        aged.index(BLOCK as u64 + offset, &mut piece);
        crc.update(&piece);
    }

    for generation in [1, 2] {
        let header = CheckpointHeader { log_id, generation, position, seq: shards + 1, content_bytes, content_crc: crc.after(&[]) };
        let (path, aged) = (log.join(format!("checkpoint.{}", generation % 2)), aged.clone());
        let formula: Formula = Box::new(move |offset, out| {
            overlay(out, offset, &header.encode(), 0);
            aged.index(offset, out);
        });
        disk.add(&path, BLOCK as u64 + block_up(content_bytes), Some(formula));
    }

    let root = Root { log_id, segment_bytes, epoch: 1, segments, life_next: in_service + 1, checkpointed: true };
    disk.write_small(&log.join("log"), &root.encode(), 0o644)?;
    Ok(disk)
}

pub async fn open(disk: &Arc<ModelDisk>) -> anyhow::Result<Osd> {
    let config = Config {
        capacity_bytes: Some(CAPACITY_BYTES),
        blocking: Blocking::Here,
        allocation: Allocation::Whole,
        is_hard_disk: true,
        ..Config::default()
    };
    let (osd, start) = Osd::open(disk.clone(), Path::new(DIR), config).await?;
    ensure!(start.recovery.faults.is_empty(), "a modelled disk has faults: {:?}", start.recovery.faults);
    Ok(osd)
}

impl Aged {
    fn position(&self, n: u64) -> Position {
        Position { life: (n / self.per_segment) as u32 + 1, block: DATA_START + (n % self.per_segment) as u32 * RECORD_BLOCKS }
    }

    fn segment(self: Arc<Self>, header: segment::Header) -> Formula {
        Box::new(move |offset, out| {
            if offset == 0 {
                overlay(out, 0, &header.encode(), 0);
            }
            let first = u64::from(header.number) * self.per_segment;
            let skipped = (offset / BLOCK as u64).saturating_sub(DATA_START.into()) / u64::from(RECORD_BLOCKS);
            for n in first + skipped..(first + self.per_segment).min(self.shards) {
                let at = u64::from(self.position(n).block) * BLOCK as u64;
                if at >= offset + out.len() as u64 {
                    break;
                }
                overlay(out, offset, &self.record(n).encode(self.log_id), at);
            }
        })
    }

    fn record(&self, n: u64) -> Head {
        let key = self.placement.nth_key(self.osd, n);
        let StripeMeta { codec, code, len: stripe_len, digest, .. } = self.placement.record(key.stripe);
        let shard =
            ShardHead { key, codec, code, stripe_len, digest, session: TASK_SESSION, epoch: SessionEpoch(1), hint: Hint::default() };
        let location = Location { position: self.position(n), head_blocks: HEAD_BLOCKS, payload_bytes: FULL_SHARD_BYTES };
        Head { kind: KIND_SHARD, epoch: 1, seq: n + 1, durable: n, location, meta: encode_shard(&shard), crcs: self.crcs.clone() }
    }

    /// `offset` counts from the start of a checkpoint slot.
    fn index(&self, offset: u64, out: &mut [u8]) {
        overlay(out, offset, &[*b"HfIndex\0", 1u64.to_le_bytes(), self.shards.to_le_bytes()].concat(), BLOCK as u64);
        let start = BLOCK as u64 + INDEX_HEADER_BYTES;
        let end = (offset + out.len() as u64).saturating_sub(start).div_ceil(INDEX_ENTRY_BYTES).min(self.shards);
        for n in offset.saturating_sub(start) / INDEX_ENTRY_BYTES..end {
            let (key, at, mut entry) = (self.placement.nth_key(self.osd, n), self.position(n), [0; INDEX_ENTRY_BYTES as usize]);
            entry[..16].copy_from_slice(&key.stripe.to_bytes());
            entry[16] = key.shard;
            entry[17..21].copy_from_slice(&at.life.to_le_bytes());
            entry[21..25].copy_from_slice(&at.block.to_le_bytes());
            entry[25..].copy_from_slice(&(PAYLOAD_BLOCKS as u16).to_le_bytes());
            overlay(out, offset, &entry, start + n * INDEX_ENTRY_BYTES);
        }
    }
}

/// Copies the part of `bytes` that overlaps `out`. Each comes with its offset in the file.
fn overlay(out: &mut [u8], out_at: u64, bytes: &[u8], at: u64) {
    let (from, to) = (out_at.max(at), (out_at + out.len() as u64).min(at + bytes.len() as u64));
    if from < to {
        out[(from - out_at) as usize..(to - out_at) as usize].copy_from_slice(&bytes[(from - at) as usize..(to - at) as usize]);
    }
}
