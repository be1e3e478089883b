//! Compressed shards: damage to each of their parts, a faulty compressor, and the choice of what is compressed.

use super::*;
use crate::log::format::head::HEAD_FIXED;
use crate::log::{Append, Location};
use crate::service::compression::codec::planted;
use crate::service::compression::frames;
use crate::service::compression::table::FRAME_BYTES;
use crate::service::record::{KIND_SHARD, SHARD_META_BYTES};
use holdfast_objstore_base::disk::{Disk, Open};
use holdfast_objstore_base::origin::Origin;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::StripeRange;
use holdfast_objstore_proto::compression::Compression;
use holdfast_objstore_proto::scrub::ScrubStep;
use holdfast_objstore_proto::shard::TASK_SESSION;

const LARGE_SEGMENT: u64 = 4 << 20;
/// Ten frames and a short one.
const BLOCKS: usize = 41;

fn large_config() -> Config {
    Config { capacity_bytes: Some(20 * LARGE_SEGMENT), checkpoint_bytes: 4 * LARGE_SEGMENT, ..config() }
}

async fn start(disk: &SimDisk, compression: Compression) -> Osd {
    let osd = open_with(disk, large_config()).await.0;
    osd.set_compression(compression);
    osd
}

async fn compressing() -> (SimDisk, Osd) {
    let disk = SimDisk::with(1, Options { overlap: false, ..Options::default() });
    Osd::format(&disk, &dir(), FormatOptions { segment_bytes: LARGE_SEGMENT, ..options() }).unwrap();
    let osd = start(&disk, Compression::Zstd).await;
    (disk, osd)
}

/// The first `noise` bytes of each block are random, and the others are zeros.
fn noisy(counter: u64, blocks: usize, noise: impl Fn(usize) -> usize) -> ShardPut {
    let (mut data, mut rng) = (AlignedBuf::zeroed(blocks * BLOCK), Rng::new(counter));
    data.chunks_mut(BLOCK).enumerate().for_each(|(number, block)| rng.fill(&mut block[..noise(number)]));
    ShardPut { crcs: block_crcs(&data).into(), data: data.freeze(), ..shard(key(counter), 0, blocks) }
}

/// Its third frame does not shrink.
fn mixed(counter: u64) -> ShardPut {
    noisy(counter, BLOCKS, |block| if block / 4 == 2 { BLOCK } else { 1000 })
}

fn location(osd: &Osd, counter: u64) -> Location {
    osd.0.state.lock().index.shards.get(&key(counter).into()).unwrap().location()
}

async fn holds(osd: &Osd, put: &ShardPut) -> bool {
    osd.get(put.head.key, 0, put.data.len() as u32).await.is_ok_and(|read| read.data == put.data && read.head == put.head)
}

async fn suspects(osd: &Osd) -> Vec<ShardKey> {
    let (mut found, mut cursor) = (Vec::new(), None);
    loop {
        let done = osd.scrub(ScrubStep::Read(cursor)).await.unwrap();
        found.extend(done.suspects);
        cursor = done.next;
        if cursor.is_none() {
            return found;
        }
    }
}

/// Every check finds the damage, no read returns a wrong byte, and a put repairs it.
async fn detect_and_repair(osd: &Osd, put: &ShardPut, what: &str) {
    let key = put.head.key;
    assert_eq!(suspects(osd).await, [key], "{what}");
    assert!(matches!(osd.verify(key).await, Err(Error::Corrupt { .. })), "{what}");
    assert!(matches!(osd.get(key, 0, put.data.len() as u32).await, Err(Error::Corrupt { .. })), "{what}");
    for offset in (0..put.data.len()).step_by(BLOCK) {
        match osd.get(key, offset as u32, BLOCK as u32).await {
            Ok(read) => assert!(read.data == put.data[offset..][..BLOCK], "{what}: wrong bytes at {offset}"),
            Err(error) => assert!(matches!(error, Error::Corrupt { .. }), "{what}: {error}"),
        }
    }

    osd.put(put.clone()).await.unwrap();
    assert!(holds(osd, put).await && osd.verify(key).await.is_ok() && suspects(osd).await.is_empty(), "{what}");
}

/// Flips a bit of the record on the device. All records of these tests are in the first segment.
async fn flip(disk: &SimDisk, at: Location, byte: usize) {
    let file = disk.open(&segment_path(0), Open::Existing).unwrap();
    let offset = (at.position.block as usize + byte / BLOCK) as u64 * BLOCK as u64;
    let mut block = file.read_at(offset, AlignedBuf::zeroed(BLOCK)).await.unwrap();
    block[byte % BLOCK] ^= 1 << (byte % 8);
    file.write_at(offset, vec![block.freeze()]).await.unwrap();
}

#[tokio::test]
async fn a_flipped_bit_in_a_header_a_frame_table_or_a_frame_is_detected_and_repaired() {
    let (disk, osd) = compressing().await;
    let put = mixed(1);
    osd.put(put.clone()).await.unwrap();

    let (table, stored) = (HEAD_FIXED + SHARD_META_BYTES, location(&osd, 1).stored_bytes() as usize);
    let in_header = [16, HEAD_FIXED, HEAD_FIXED + 5, table - 3, table, table + 21, table + 22, table + 22 + 4 * BLOCKS + 2];
    for byte in in_header.into_iter().chain((BLOCK..stored).step_by(BLOCK + 123)).chain([stored - 1]) {
        flip(&disk, location(&osd, 1), byte).await;
        detect_and_repair(&osd, &put, &format!("byte {byte}")).await;
    }
}

/// The log's checksums are right here, as if the damage had happened in memory.
#[tokio::test]
async fn damage_below_the_checksums_of_the_log_is_detected_and_repaired() {
    let put = mixed(1);
    let record = frames::compress(&put).unwrap().unwrap();
    let flipped = |bytes: &Bytes, at: usize| Bytes::from_iter(bytes.iter().enumerate().map(|(n, byte)| byte ^ u8::from(n == at)));

    let lengths = (0..22).step_by(3).map(|byte| SHARD_META_BYTES + byte);
    let in_meta = lengths.chain([record.meta.len() - 1]).map(|at| (at, flipped(&record.meta, at), record.payload.clone()));
    let in_frames = [0, 5, 8, 700, 9000, 30_000].map(|at| (at, record.meta.clone(), flipped(&record.payload, at)));
    for (at, meta, payload) in in_meta.chain(in_frames) {
        let (disk, osd) = compressing().await;
        osd.0.log.append(Append::new(KIND_SHARD, meta).payload(payload)).await.unwrap();
        osd.flush().await.unwrap();

        let osd = start(&disk.crash(1), Compression::Zstd).await;
        detect_and_repair(&osd, &put, &format!("byte {at}")).await;
    }
}

#[tokio::test]
async fn a_bad_block_spoils_only_the_frames_in_it() {
    let (disk, osd) = compressing().await;
    osd.put(mixed(1)).await.unwrap();
    flip(&disk, location(&osd, 1), BLOCK + 10).await;

    let mut unreadable = Vec::new();
    for frame in 0..11 {
        unreadable.extend(osd.get(key(1), frame * FRAME_BYTES as u32, 1).await.is_err().then_some(frame));
    }
    assert_eq!(unreadable, [0, 1]);
}

#[tokio::test]
async fn a_faulty_compressor_stores_nothing_wrong() {
    let bugs: [planted::Bug; 4] = [
        |frame, len| {
            frame[len / 2] ^= 4;
            len
        },
        |_, len| len - 1,
        |_, len| len + 1,
        // A valid frame of other bytes.
        |frame, _| crate::service::compression::codec::Compressor::new().compress(&[7; FRAME_BYTES], frame).unwrap(),
    ];

    let (_disk, osd) = compressing().await;
    for (counter, bug) in (1..).zip(bugs) {
        let put = mixed(counter);
        planted::with(bug, 5, osd.put(put.clone())).await.unwrap();
        assert!(holds(&osd, &put).await && osd.verify(key(counter)).await.is_ok());
        assert_eq!((osd.metrics().compression_failures.get(), osd.space().saved), (counter, 0));
    }
}

#[tokio::test]
async fn every_range_has_the_bytes_and_the_checksums_of_its_writer() {
    let (_disk, osd) = compressing().await;
    let mut rng = Rng::new(3);
    // The header of the second takes two blocks.
    for put in [mixed(1), noisy(2, 1000, |_| 900)] {
        let (key, size) = (put.head.key, put.data.len());
        osd.put(put.clone()).await.unwrap();

        for round in 0..60 {
            osd.limit_header_cache(if round % 2 == 0 { 0 } else { 1 << 20 });
            let offset = rng.below(size as u64) as usize;
            let len = rng.below((size - offset).min(200_000) as u64 + 1) as usize;
            let client = Origin { client: 1 + round % 3, ..Origin::current() };
            assert!(client.scope(osd.get(key, offset as u32, len as u32)).await.unwrap().data == put.data[offset..][..len]);

            let (first, count) = (offset / BLOCK, len / BLOCK);
            let read = osd.get_blocks(key, (first * BLOCK) as u32, (count * BLOCK) as u32).await.unwrap();
            assert!(read.data == put.data[first * BLOCK..][..count * BLOCK] && read.crcs == put.crcs[first..][..count]);
        }
        assert!(holds(&osd, &put).await);
        assert!(matches!(osd.get(key, size as u32 - 1, 2).await, Err(Error::Corrupt { .. })));
    }
    assert_eq!((osd.metrics().compressed_puts.get(), location(&osd, 2).head_blocks), (2, 2));
}

#[tokio::test]
async fn the_setting_the_sender_and_the_size_decide_what_is_compressed() {
    let client: fn(ShardPut) -> ShardPut = |put| put;
    let copy: fn(ShardPut) -> ShardPut = |put| ShardPut { background: true, ..put };
    let repair: fn(ShardPut) -> ShardPut = |put| ShardPut { head: ShardHead { session: TASK_SESSION, ..put.head }, ..put };
    for (setting, sender, blocks, noise, is_compressed) in [
        (Compression::Zstd, client, 32, 1000, true),
        (Compression::Zstd, client, 31, 1000, false),
        (Compression::Zstd, client, 128, 3400, true),
        (Compression::Zstd, client, 128, 3620, false),
        (Compression::Zstd, client, 128, BLOCK, false),
        (Compression::Zstd, copy, 8, 1000, true),
        (Compression::Zstd, copy, 7, 1000, false),
        (Compression::Zstd, copy, 128, BLOCK, false),
        (Compression::Off, client, 128, 1000, false),
        (Compression::Off, copy, 8, 1000, true),
        (Compression::Off, repair, 8, 1000, true),
        (Compression::Never, client, 128, 1000, false),
        (Compression::Never, repair, 128, 1000, false),
    ] {
        let (_disk, osd) = compressing().await;
        osd.set_compression(setting);
        let put = sender(noisy(1, blocks, |_| noise));
        osd.put(put.clone()).await.unwrap();

        let space = osd.space();
        assert_eq!(space.saved > 0, is_compressed, "{setting:?}, {blocks} blocks, noise {noise}");
        assert_eq!(space.live + space.saved, ((blocks + 1) * BLOCK) as u64);
        assert!(holds(&osd, &put).await);
    }
}

#[tokio::test]
async fn a_copy_that_another_node_builds_is_compressed_after_compression_is_off() {
    let (_disk, osd) = compressing().await;
    osd.set_compression(Compression::Off);
    Origin::MAINTENANCE.scope(osd.put(mixed(1))).await.unwrap();
    assert!(osd.space().saved > 0 && holds(&osd, &mixed(1)).await);
}

#[tokio::test]
async fn a_flush_covers_an_answered_put_while_another_is_compressed() {
    let (disk, osd) = compressing().await;
    osd.put(mixed(1)).await.unwrap();
    let mut other = osd.put(mixed(2));
    assert!(futures::poll!(&mut other).is_pending());
    osd.flush().await.unwrap();
    assert!(matches!(osd.head(key(2)).await, Err(Error::NotFound { .. })), "a writer's flush learns that its put is absent");
    assert!(osd.get(key(1), 0, 1).await.is_ok(), "a small read does not wait");

    other.await.unwrap();
    osd.flush().await.unwrap();
    let osd = start(&disk.crash(1), Compression::Zstd).await;
    assert!(holds(&osd, &mixed(1)).await && holds(&osd, &mixed(2)).await);
}

#[tokio::test]
async fn a_fence_refuses_a_put_that_is_being_compressed() {
    let (_disk, osd) = compressing().await;
    let mut put = osd.put(mixed(1));
    assert!(futures::poll!(&mut put).is_pending());
    osd.fence(vec![StripeRange { first: stripe(1), count: 1 }]).await.unwrap();
    assert!(matches!(put.await, Err(Error::Fenced { .. })) && osd.shards() == 0);
}

#[tokio::test]
async fn an_osd_with_compressed_shards_compresses_copies_before_it_knows_the_setting() {
    let (disk, osd) = compressing().await;
    osd.put(mixed(1)).await.unwrap();
    osd.close().await.unwrap();

    let osd = start(&disk, Compression::Never).await;
    osd.put(mixed(2)).await.unwrap();
    osd.put(ShardPut { background: true, ..mixed(3) }).await.unwrap();
    assert!(location(&osd, 3).stored_bytes() == location(&osd, 1).stored_bytes() && osd.metrics().compressed_puts.get() == 1);
}

#[tokio::test]
async fn compressed_shards_survive_cleaning_replay_and_a_checkpoint() {
    let (disk, osd) = compressing().await;
    let puts = Vec::from_iter((0..12).map(|n| noisy(n, 1000, |_| if n == 4 { BLOCK } else { 900 })));
    for put in &puts {
        osd.put(put.clone()).await.unwrap();
    }
    osd.delete((1..12).step_by(2).map(stripe).collect()).await.unwrap();
    let (space, spans) = (osd.space(), osd.spans(stripe(0), 9).await.unwrap().unwrap());
    assert_eq!(spans[0].bytes, 6 * 1001 * BLOCK as u64, "the leader compares it with the records of the stripes");

    osd.0.clean_some(true).await.unwrap();
    osd.flush().await.unwrap();
    assert!(osd.metrics().cleaned_bytes.get() > 0);

    let mut disk = disk.crash(1);
    for _ in ["replay", "checkpoint"] {
        let osd = start(&disk, Compression::Never).await;
        assert_eq!((osd.space().live, osd.space().saved, osd.shards()), (space.live, space.saved, 6));
        assert_eq!(osd.spans(stripe(0), 9).await.unwrap().unwrap(), spans);
        for put in puts.iter().step_by(2) {
            assert!(holds(&osd, put).await);
        }
        osd.close().await.unwrap();
        disk = disk.crash(2);
    }
    assert!(told(&disk).await.iter().any(|line| line.kind() == "copy" && line.field("shard_bytes").is_some()));
}

#[tokio::test]
async fn a_step_of_a_scrub_decodes_a_bounded_amount() {
    let (_disk, osd) = compressing().await;
    for counter in 0..3 {
        osd.put(noisy(counter, 1000, |_| 0)).await.unwrap();
    }
    let mut rest = osd.0.remainder(None).await.unwrap();
    assert_eq!(rest.next_run(256).unwrap().shards.len(), 1);
}

#[tokio::test]
async fn worker_threads_compress_and_decode() {
    let (disk, osd) = compressing().await;
    osd.close().await.unwrap();
    let osd = open_with(&disk, Config { blocking: Blocking::Pool, ..large_config() }).await.0;
    osd.set_compression(Compression::Zstd);

    let puts = Vec::from_iter((0..8).map(mixed));
    futures::future::try_join_all(puts.iter().map(|put| osd.put(put.clone()))).await.unwrap();
    assert!(futures::future::join_all(puts.iter().map(|put| holds(&osd, put))).await.into_iter().all(|is_held| is_held));
    assert_eq!((osd.metrics().compressed_puts.get(), suspects(&osd).await), (8, vec![]));
}
