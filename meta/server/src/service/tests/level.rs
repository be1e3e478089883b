//! The format level across restarts and power cuts.

use super::restart::{make, open, open_with};
use super::rig::*;
use crate::{Config, Service};
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use holdfast_objstore_base::sim::SimDisk;
use std::collections::BTreeSet;
use std::sync::Arc;

async fn open_without_raising(disk: &SimDisk) -> (Arc<Service>, CurrentLevel) {
    let level = CurrentLevel::new(FormatLevel::V9);
    (open_with(disk, Config { level: level.clone(), ..config() }).await.expect("opens"), level)
}

#[tokio::test]
async fn a_new_service_is_at_the_newest_level_and_refuses_a_higher_one() {
    let disk = SimDisk::new(1);
    make(&disk).await.expect("formats");
    for service in [Service::in_memory(), open(&disk).await.expect("opens")] {
        assert!(service.raise_format_level(FormatLevel(FormatLevel::NEWEST.0 + 1)).await.is_err());
        assert_eq!(service.format_level(), Ok(FormatLevel::NEWEST));
    }
}

#[tokio::test]
async fn a_level_that_writers_have_seen_survives_a_power_cut_at_every_step() {
    let mut outcomes = BTreeSet::new();
    for steps in 0.. {
        let disk = SimDisk::new(steps);
        make(&disk).await.expect("formats");
        let (service, seen) = open_without_raising(&disk).await;
        let client = Client::mount(&service, "a").await;
        let root = home(&client).await;
        let file = client.file(root, "f").await;
        disk.cut_after(steps);
        let raised = service.raise_format_level(FormatLevel::V10).await.is_ok();
        assert_eq!(seen.allows(FormatLevel::V10), raised);
        let finished = raised && service.checkpoint().await.is_ok();

        let (service, recovered) = open_without_raising(&disk.crash(steps)).await;
        assert_eq!(service.format_level(), Ok(recovered.get()));
        assert!(recovered.get() >= seen.get(), "cut after {steps} steps");
        outcomes.insert(recovered.get());
        service.raise_format_level(FormatLevel::V10).await.expect("raises");
        let found = Client::gateway(&service).await.meta.lookup(root, n("f")).await.expect("looks up");
        assert_eq!((found.entry.map(|e| e.ino), recovered.get()), (Some(file), FormatLevel::V10));
        if finished {
            break;
        }
    }
    assert_eq!(outcomes, [FormatLevel::V9, FormatLevel::V10].into());
}

#[tokio::test]
async fn a_startup_that_migrates_survives_a_power_cut_at_every_step() {
    let at = |level| Config { level: CurrentLevel::new(level), ..config() };

    for steps in 0.. {
        let disk = SimDisk::new(steps);
        make(&disk).await.expect("formats");
        let first_release = open_with(&disk, at(FormatLevel(1))).await.expect("opens");
        let client = Client::mount(&first_release, "a").await;
        let root = home(&client).await;
        let file = client.file(root, "f").await;

        let disk = disk.crash(steps);
        disk.cut_after(steps);
        let is_finished = open_with(&disk, at(FormatLevel::OLDEST_SERVED)).await.is_ok();

        let service = open_with(&disk.crash(steps), at(FormatLevel::OLDEST_SERVED)).await.expect("opens");
        let found = Client::gateway(&service).await.meta.lookup(root, n("f")).await.expect("looks up");
        assert_eq!((found.entry.map(|e| e.ino), service.format_level()), (Some(file), Ok(FormatLevel::OLDEST_SERVED)), "{steps} steps");
        if is_finished {
            assert!(steps > 0);
            break;
        }
    }
}
