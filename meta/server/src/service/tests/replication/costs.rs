//! What rounds send, read and leave behind.

use super::super::rig::n;
use super::site::{MIB, SECOND_NS, Site, assert_same, on_request, pair};
use bytes::Bytes;
use holdfast_meta_core::replication::Comparison;
use holdfast_meta_core::{KvRead, StateError};
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Command, Kind, ProtectionChange, Shape};
use holdfast_objstore_proto::replication::{ReplicaConfig, ReplicationChange};
use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Counts lookups, seeks and scanned rows.
struct Counting<'a>(&'a dyn KvRead, Cell<u64>);

impl KvRead for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.1.update(|rows| rows + 1);
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), StateError> {
        self.1.update(|rows| rows + 1);
        self.0.scan(from, to, &mut |key, value| {
            self.1.update(|rows| rows + 1);
            visit(key, value)
        })
    }
}

fn rows_read(site: &Site, read: impl FnOnce(&dyn KvRead)) -> u64 {
    site.read(|kv| {
        let counting = Counting(kv, Cell::new(0));
        read(&counting);
        Ok(Ok(counting.1.get()))
    })
}

/// The rows that the source reads to list the changes since its last point.
async fn rows_to_list(source: &Site) -> u64 {
    let base = source.service.snapshots(&n("home")).unwrap().pop();
    let comparison = Comparison { base, point: source.service.create_snapshot(&n("home"), n("now")).await.unwrap() };
    rows_read(source, |kv| assert_eq!(comparison.page(kv, &[]).unwrap().unwrap().next, None))
}

/// Returns the ten files that have data.
async fn fill(source: &Site, files: usize) -> Vec<InodeId> {
    let (root, mut changed) = (source.bucket.root, Vec::new());
    let dir = source.make(root, "many", Kind::Dir).await.unwrap();
    for number in 0..files {
        let file = source.make(dir, number.to_string(), Kind::File).await.unwrap();
        if number % (files / 10) == 0 {
            source.write(file, 0, vec![1; 65_536]).await;
            changed.push(file);
        }
    }
    changed
}

async fn few_changes_among(files: usize) {
    let (source, target) = pair(Shape::Tree, 0).await;
    let (root, changed) = (source.bucket.root, fill(&source, files).await);
    target.sync().await;
    assert_eq!((target.sync().await.records, target.service.snapshots(&n("home")).unwrap().len()), (0, 1));
    for file in changed {
        source.write(file, 8192, vec![2; 4096]).await;
    }
    let (rows, blocks) = (rows_to_list(&source).await, target.sync().await);
    source.rename((root, n("many")), (root, n("moved"))).await.unwrap();
    let rename = target.sync().await;
    println!("ten blocks: {rows} rows, {blocks:?}; rename: {rename:?}");
    assert!(rows < 2000 && blocks.data_bytes == 10 * 4096 && blocks.wire_bytes < 64 << 10 && rename.wire_bytes < 1024);
    assert_same(&target.image(), &source.image());
    assert_eq!(target.verify(false).await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_round_costs_what_has_changed() {
    few_changes_among(1200).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "full: 100,000 files"]
async fn a_round_costs_what_has_changed_among_many_files() {
    few_changes_among(100_000).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "full: a million files"]
async fn ten_changes_among_a_million_files_are_listed_from_few_rows() {
    let source = Site::new(Shape::Tree, 0).await;
    let changed = fill(&source, 1_000_000).await;
    source.service.create_snapshot(&n("home"), n("base")).await.unwrap();
    for file in changed {
        source.write(file, 8192, vec![2; 4096]).await;
    }
    let rows = rows_to_list(&source).await;
    assert!((10..2000).contains(&rows), "{rows} rows");
}

/// A hung store fills the window of pages, so each interruption loses as much as one can.
#[tokio::test(start_paused = true)]
#[ignore = "full: sends a gibibyte"]
async fn fifty_interruptions_resend_a_bounded_window_each() {
    let (source, target) = pair(Shape::Tree, 0).await;
    source.file("large", 96 * MIB).await;
    target.store.hangs.store(true, Ordering::SeqCst);
    for _ in 0..50 {
        let before = target.link.lock().bytes;
        target.change(ReplicationChange::RequestRound { is_resync: false }).await;
        sleep(Duration::from_secs(2)).await;
        let lost_mib = (target.link.lock().bytes - before) >> 20;
        assert!((4..=24).contains(&lost_mib), "{lost_mib} MiB");
    }
    target.store.hangs.store(false, Ordering::SeqCst);
    target.sync().await;
    assert_same(&target.image(), &source.image());
}

#[tokio::test(start_paused = true)]
async fn packing_sends_no_data() {
    let (source, target) = pair(Shape::Tree, 0).await;
    source.store.broken.store(true, Ordering::SeqCst);
    source.put(n("inline"), vec![1; 3000]).await.unwrap();
    assert_eq!(target.sync().await.data_bytes, 3000);
    assert!(source.service.status().stats.staged_bytes > 0);
    source.store.broken.store(false, Ordering::SeqCst);
    sleep(Duration::from_secs(120)).await;
    assert_eq!((source.service.status().stats.staged_bytes, target.sync().await.data_bytes), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_new_version_does_not_read_the_older_ones_and_a_resync_removes_many() {
    let (source, target) = pair(Shape::Flat, 0).await;
    source.protect(ProtectionChange::EnableVersioning).await.unwrap();
    for number in 0..600 {
        source.put(n("key"), vec![number as u8]).await.unwrap();
    }
    target.sync().await;
    source.put(n("key"), vec![1]).await.unwrap();
    assert!(rows_to_list(&source).await < 300);
    assert_eq!((target.sync().await.data_bytes, target.try_sync(true).await.unwrap().data_bytes), (1, 0));
    assert_same(&target.image(), &source.image());
    assert_eq!(target.verify(true).await, Vec::<String>::new());
    let empty = Site::new(Shape::Flat, 9).await;
    target.link_to(&empty);
    target.try_sync(true).await.unwrap();
    assert_same(&target.image(), &empty.image());
}

async fn overwrites_of(bytes: usize) {
    let ((source, target), mut rng) = (pair(Shape::Tree, 0).await, Rng::new(1));
    let file = source.file("large", bytes).await;
    source.run(Command::Link { dir: source.bucket.root, name: n("link"), ino: file }).await.unwrap();
    assert_eq!(target.sync().await.data_bytes, bytes as u64);
    for (percent, len) in [(1, 4096), (70, 16_384)] {
        let offsets = Vec::from_iter((0..bytes as u64).step_by(len).filter(|_| rng.below(100) < percent));
        for offset in &offsets {
            source.write(file, *offset, vec![percent as u8; len]).await;
        }
        // A sequential reader makes the fragments worth a copy.
        source.client.meta.extents(file, 0..4096).await.unwrap();
        sleep(Duration::from_secs(120)).await;
        let (changed, sent) = ((offsets.len() * len) as u64, target.sync().await);
        assert!(sent.data_bytes == changed && sent.wire_bytes < changed * 12 / 10, "{changed} bytes changed: {sent:?}");
    }
    assert!(source.service.metrics().compacted_bytes.get() > 0);
    source.client.meta.extents(file, 0..4096).await.unwrap();
    sleep(Duration::from_secs(120)).await;
    assert_eq!(target.sync().await.data_bytes, 0);
    let resync = target.try_sync(true).await.unwrap();
    assert!(resync.data_bytes == 0 && resync.wire_bytes < bytes as u64 / 1024, "{resync:?}");
    assert_same(&target.image(), &source.image());
}

#[tokio::test(start_paused = true)]
async fn compaction_links_and_a_resync_send_no_data() {
    overwrites_of(8 * MIB).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "full: 256 MiB"]
async fn compaction_links_and_a_resync_send_no_data_of_a_large_file() {
    overwrites_of(256 * MIB).await;
}

#[tokio::test(start_paused = true)]
async fn a_failback_sends_what_the_other_site_wrote_and_keeps_the_diverged_files() {
    let (first, second) = pair(Shape::Tree, 0).await;
    let old = first.file("old", 16 * MIB).await;
    second.sync().await;
    first.write(old, 5, vec![9; MIB]).await;
    first.file("diverged", 100).await;
    let diverged = first.image();
    second.service.promote(&n("home"), None, None).await.unwrap();
    second.file("new", 10 * MIB).await;
    let snapshot = first.service.demote(&n("home"), on_request()).await.unwrap();
    assert!(first.sync().await.wire_bytes < 10 * MIB as u64 + 4096);
    assert_same(&first.image(), &second.image());
    assert_same(&first.image_at(&snapshot), &diverged);
    assert_eq!(first.service.pinned_points().unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn a_limited_round_takes_its_time_over_several_turns() {
    let (source, target) = pair(Shape::Tree, 0).await;
    source.file("large", 32 * MIB).await;
    target.change(ReplicationChange::Configure(ReplicaConfig { bytes_per_second: 128 << 10, ..on_request() })).await;
    let started = Instant::now();
    assert_eq!((target.sync().await.wire_bytes >> 20, started.elapsed().as_secs()), (32, 256));
}

async fn steady_rounds(rounds: u64) {
    let ((source, target), mut sizes) = (pair(Shape::Tree, 0).await, Vec::new());
    let config = ReplicaConfig { keep_ns: 2 * SECOND_NS, is_paused: false, ..on_request() };
    target.change(ReplicationChange::Configure(config)).await;
    let stays = source.file("stays", 65_536).await;
    for round in 1..=rounds {
        source.write(stays, round % 16 * 4096, vec![round as u8; 4096]).await;
        source.file("next", 5000).await;
        source.rename((source.bucket.root, n("next")), (source.bucket.root, n("replaced"))).await.unwrap();
        target.sync().await;
        if round == 20 || round == rounds {
            sleep(Duration::from_secs(60)).await;
            // Sessions keep a varying number of replies.
            let families = [([0], [0x50]), ([0x60], [0xff])];
            let scan =
                |kv: &dyn KvRead| families.iter().for_each(|(from, to)| kv.scan(from, to, &mut |_, _| ControlFlow::Continue(())).unwrap());
            sizes.push([&source, &target].map(|site| (rows_read(site, scan), site.service.status().stats.bytes)));
        }
    }
    let levels_off = sizes[0].iter().zip(&sizes[1]).all(|(early, late)| late.0 <= early.0 + 20 && late.1 <= early.1 + 65_536);
    assert!(levels_off && target.service.snapshots(&n("home")).unwrap().len() == 1, "{sizes:?}");
}

#[tokio::test(start_paused = true)]
async fn rows_and_space_level_off() {
    steady_rounds(60).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "full: a thousand rounds"]
async fn rows_and_space_level_off_over_a_thousand_rounds() {
    steady_rounds(1000).await;
}
