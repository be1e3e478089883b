//! Reads that several clients make of the same blocks.

use super::*;
use crate::scheduler::Direction;
use futures::future::{join_all, poll_immediate};
use holdfast_objstore_base::origin::Origin;
use holdfast_objstore_proto::shard::Result;
use std::time::Duration;

const BLOCKS: usize = 4;
const BYTES: u32 = BLOCKS as u32 * 4096;

async fn with_a_shard(disk: &SimDisk) -> Osd {
    let osd = open(disk).await;
    put(&osd, 1, BLOCKS).await;
    osd
}

async fn read_as(osd: &Osd, client: u64) -> Result<Bytes> {
    let origin = Origin { client, ..Origin::default() };
    origin.scope(osd.get_blocks(key(1), 0, BYTES)).await.map(|blocks| blocks.data)
}

/// The number of reads that took no transfer of their own.
fn shared(osd: &Osd) -> u64 {
    osd.metrics().shared_bytes.get() / u64::from(BYTES)
}

#[tokio::test(start_paused = true)]
async fn blocks_are_kept_for_a_while_once_a_second_client_has_read_them() {
    let osd = with_a_shard(&rig()).await;
    for (client, expected) in [(1, 0), (1, 0), (1, 0), (2, 0), (3, 1), (1, 2)] {
        assert_eq!(read_as(&osd, client).await.unwrap(), data(key(1), 0, BLOCKS));
        assert_eq!(shared(&osd), expected, "client {client}");
    }

    let part = Origin { client: 4, ..Origin::default() }.scope(osd.get(key(1), 5000, 100)).await.unwrap();
    assert_eq!(part.data, data(key(1), 0, BLOCKS).slice(5000..5100));
    assert_eq!(osd.metrics().shared_bytes.get(), 2 * u64::from(BYTES) + 100);

    tokio::time::advance(Duration::from_secs(10)).await;
    assert_eq!(osd.0.shared_reads.limit(u64::MAX), 0);
}

#[tokio::test]
async fn concurrent_reads_share_a_transfer_and_survive_its_failure() {
    for fails in [false, true] {
        let disk = SimDisk::new(1);
        Osd::format(&disk, &dir(), options()).unwrap();
        let osd = with_a_shard(&disk).await;
        osd.0.shared_reads.limit(0);
        if fails {
            disk.fail_read(1);
        }

        // A full window makes the first read wait, so that the others meet it.
        let window = join_all((0..300).map(|_| poll_immediate(Box::pin(osd.0.scheduler.turn(Direction::Read, 128 << 10))))).await;
        let mut reads = Box::pin(join_all((1..=8).map(|client| read_as(&osd, client))));
        assert!(poll_immediate(&mut reads).await.is_none());
        drop(window);

        let right = reads.await.into_iter().filter(|read| read.as_ref().is_ok_and(|bytes| *bytes == data(key(1), 0, BLOCKS)));
        assert_eq!((right.count(), shared(&osd)), if fails { (7, 0) } else { (8, 7) });
    }
}

#[tokio::test]
async fn damaged_and_deleted_blocks_are_not_shared() {
    let disk = rig();
    let osd = with_a_shard(&disk).await;
    let at = osd.0.state.lock().index.shards.get(&key(1).into()).unwrap().location();
    let first = u64::from(at.position.block + at.head_blocks) * 4096;
    read_as(&osd, 1).await.unwrap();
    assert!(disk.corrupt(&segment_path(0), first..first + 64, 1));
    for client in 2..5 {
        assert!(matches!(read_as(&osd, client).await, Err(Error::Corrupt { .. })));
    }

    put(&osd, 1, BLOCKS).await;
    for client in 1..=3 {
        assert_eq!(read_as(&osd, client).await.unwrap(), data(key(1), 0, BLOCKS));
    }
    osd.delete(vec![stripe(1)]).await.unwrap();
    assert!(matches!(read_as(&osd, 4).await, Err(Error::NotFound { .. })));
    assert_eq!(shared(&osd), 1);
}

#[tokio::test]
async fn repair_and_verification_read_the_device() {
    let disk = rig();
    let osd = with_a_shard(&disk).await;
    for client in 1..=2 {
        read_as(&osd, client).await.unwrap();
    }

    disk.fail_reads(1, 2);
    let repair = Origin { client: 3, ..Origin::MAINTENANCE };
    assert!(repair.scope(osd.get(key(1), 0, BYTES)).await.is_err());
    assert!(osd.verify(key(1)).await.is_err());
    assert_eq!(shared(&osd), 0);
}
