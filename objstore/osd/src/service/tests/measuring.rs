//! A measurement of the disk changes no shard, leaves no space in use, and stays out of the reserve.

use super::*;
use crate::log::Allocation;
use crate::speed::{self, NodeTimes, Speeds};
use holdfast_objstore_base::disk::{Disk, Open};
use holdfast_objstore_base::units::MIB;
use std::time::Duration;

const NODE: NodeTimes = NodeTimes { log_write: Some(Duration::from_micros(700)), round_trip: None };
const SHARDS: u64 = 12;

/// A directory, and a block device.
fn configs() -> [Config; 2] {
    [Allocation::default(), Allocation::Whole].map(|allocation| Config { capacity_bytes: Some(48 * MIB), allocation, ..config() })
}

async fn filled(config: &Config) -> (SimDisk, Osd) {
    let disk = rig();
    let (osd, _) = open_with(&disk, config.clone()).await;
    for n in 0..SHARDS {
        put(&osd, n, 2).await;
    }
    osd.flush().await.unwrap();
    settle(&osd).await;

    // Unlike a block device, the simulated disk has holes. Only a file's own flush makes the writes to them stable.
    let log = dir().join("log");
    for name in disk.list(&log).unwrap().iter().filter(|name| name.ends_with(".segment")) {
        disk.open(&log.join(name), Open::Existing).unwrap().flush_all().await.unwrap();
    }
    (disk, osd)
}

/// The shortest one, whose requests do not depend on the clock.
async fn measure(osd: &Osd) -> Result<Speeds, speed::Error> {
    osd.measure(Duration::ZERO, NODE, 77).await
}

fn has_scratch(disk: &SimDisk) -> bool {
    disk.exists(&dir().join("log/scratch"))
}

async fn has_all(osd: &Osd) -> bool {
    futures::future::join_all((0..SHARDS).map(|n| has(osd, n, 2))).await.into_iter().all(|has| has)
}

fn segments(disk: &SimDisk) -> Vec<Option<Vec<u8>>> {
    (0..8).map(|number| disk.read_small(&segment_path(number)).unwrap()).collect()
}

#[tokio::test]
async fn a_measurement_changes_no_segment_and_its_figures_outlive_a_crash() {
    for config in configs() {
        let (disk, osd) = filled(&config).await;
        let (before, space) = (segments(&disk), osd.space());
        assert_eq!(osd.speeds(), None);

        let speeds = measure(&osd).await.unwrap();
        assert!(speeds.write_bytes_per_second > 0 && speeds.read_bytes_per_second > 0 && speeds.reads_per_second > 0);
        assert_eq!((speeds.measured_ns, speeds.node), (77, NODE));
        assert!(segments(&disk) == before && osd.space().free == space.free && !has_scratch(&disk));
        assert!(told(&disk).await.iter().any(|line| line.kind() == "osd-speeds" && !line.is_bad()));

        let (osd, _) = open_with(&disk.crash(1), config).await;
        assert_eq!(osd.speeds(), Some(speeds));
    }
}

#[tokio::test]
async fn a_power_cut_at_any_step_leaves_every_shard_and_no_scratch_space() {
    for config in configs() {
        let mut leftovers = 0;
        for steps in 0.. {
            let (disk, osd) = filled(&config).await;
            disk.cut_after(steps);
            let has_ended = measure(&osd).await.is_ok();

            let disk = if steps % 2 == 0 { disk.crash(steps) } else { disk.kill() };
            leftovers += u32::from(has_scratch(&disk));
            let (osd, recovery) = open_with(&disk, config.clone()).await;
            let found = (recovery.faults.len(), has_all(&osd).await, has_scratch(&disk));
            assert_eq!(found, (0, true, false), "{:?} after {steps} steps", config.allocation);
            if has_ended {
                break;
            }
        }
        assert!(leftovers > 0 || !matches!(config.allocation, Allocation::Whole));
    }
}

#[tokio::test]
async fn a_failed_request_frees_the_scratch_space_and_keeps_the_earlier_figures() {
    for config in configs() {
        let (disk, osd) = filled(&config).await;
        let earlier = measure(&osd).await.unwrap();
        disk.fail_read(3);

        assert!(matches!(measure(&osd).await, Err(speed::Error::Io(_))));
        assert!(!has_scratch(&disk) && osd.speeds() == Some(earlier) && has_all(&osd).await);
    }
}

#[tokio::test]
async fn an_osd_with_little_free_space_is_not_written_to() {
    let (disk, osd) = filled(&Config { capacity_bytes: Some(32 * MIB), ..config() }).await;
    let steps = disk.steps();

    assert!(matches!(measure(&osd).await, Err(speed::Error::NoSpace)));
    assert_eq!(disk.steps(), steps);
}

#[tokio::test]
async fn closing_or_a_loss_of_free_space_ends_a_measurement_and_a_second_one_is_refused() {
    for is_closing in [true, false] {
        let [_, config] = configs();
        let (disk, osd) = filled(&config).await;
        disk.hold_writes(true);
        let mut first = std::pin::pin!(measure(&osd));
        assert!(futures::poll!(&mut first).is_pending() && has_scratch(&disk));
        assert!(matches!(measure(&osd).await, Err(speed::Error::Busy)));

        let mut closing = std::pin::pin!(osd.close());
        if is_closing {
            assert!(futures::poll!(&mut closing).is_pending());
        } else {
            osd.shrink(16 * MIB);
        }
        disk.hold_writes(false);

        let error = first.await.unwrap_err();
        assert!(if is_closing { matches!(error, speed::Error::Stopped) } else { matches!(error, speed::Error::NoSpace) }, "{error}");
        closing.await.unwrap();
        assert!(!has_scratch(&disk));
    }
}

#[tokio::test]
async fn damaged_figures_count_as_absent() {
    let [config, _] = configs();
    let (disk, osd) = filled(&config).await;
    let mut bytes = measure(&osd).await.unwrap().encode();
    bytes[30] ^= 1;
    disk.write_small(&dir().join("log/speeds"), &bytes, 0o644).unwrap();

    assert_eq!(open_with(&disk.kill(), config).await.0.speeds(), None);
}
