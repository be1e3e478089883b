//! Compaction of fragmented chunks, in virtual time.

use super::packs::{Store, quick};
use super::rig::*;
use crate::{Config, Service};
use holdfast_meta_client::{MetaService, NoEvents};
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::InodeId;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const MIB: usize = 1 << 20;

/// One file, and what it must contain.
struct Scene {
    service: Arc<Service>,
    store: Arc<Store>,
    client: Client,
    file: InodeId,
    model: Vec<u8>,
}

impl Scene {
    async fn new(config: Config) -> Scene {
        let (service, store) = (Service::in_memory_with(config, Arc::new(clock())), Arc::new(Store::default()));
        store.room.store(1 << 30, Ordering::SeqCst);
        store.serve(&service);
        let client = Client::mount(&service, "a").await;
        let file = client.file(home(&client).await, "f").await;
        Scene { service, store, client, file, model: Vec::new() }
    }

    async fn write(&mut self, offset: usize, len: usize, byte: u8) {
        self.model.resize(self.model.len().max(offset + len), 0);
        self.model[offset..offset + len].fill(byte);
        self.client.lay(&self.store, self.file, offset as u64, vec![byte; len]).await;
    }

    /// Writes `count` adjacent extents of 100 bytes.
    async fn fragments(&mut self, offset: usize, count: usize) {
        for i in 0..count {
            self.write(offset + i * 100, 100, i as u8 | 1).await;
        }
    }

    /// Lets a virtual minute pass without a sequential reader, and counts the extents of the first chunk.
    async fn settle_unread(&self) -> usize {
        tokio::time::sleep(Duration::from_secs(60)).await;
        self.client.meta.extents(self.file, 0..1).await.unwrap().len()
    }

    /// Reads the map as a sequential reader does, lets a virtual minute pass, checks the content and returns the extents as (offset, length).
    async fn settle(&self) -> Vec<(usize, usize)> {
        self.client.meta.extents(self.file, 0..16).await.unwrap();
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(self.client.bytes(self.file, &self.store).await.unwrap() == self.model);
        self.client.meta.extents(self.file, 0..16).await.unwrap().iter().map(|e| (e.offset as usize, e.len as usize)).collect()
    }

    fn copied(&self) -> usize {
        self.service.metrics().compacted_bytes.get() as usize
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_cluster_merges_fragments_and_keeps_holes_and_attributes() {
    let mut scene = Scene::new(quick()).await;
    scene.fragments(0, 50).await;
    scene.fragments(MIB, 50).await;
    let before = scene.client.meta.getattr(scene.file).await.unwrap().0;
    assert_eq!(scene.settle().await, [(0, 5000), (MIB, 5000)]);
    assert_eq!(scene.client.meta.getattr(scene.file).await.unwrap().0, before);
    assert_eq!((scene.copied(), scene.service.status().stats.stripes, scene.service.compaction_backlog()), (10_000, 1, 0));
}

#[tokio::test(start_paused = true)]
async fn few_overwrites_and_sparse_chunks_are_not_copied() {
    let mut scene = Scene::new(quick()).await;
    scene.write(0, 4 * MIB, 1).await;
    scene.fragments(MIB, 10).await;
    for i in 0..100 {
        scene.write(4 * MIB + i * 8192, 4096, 2).await;
    }
    assert_eq!((scene.settle().await.len(), scene.copied()), (112, 0));
}

#[tokio::test(start_paused = true)]
async fn scattered_overwrites_are_copied_only_once_they_have_a_sequential_reader() {
    let mut scene = Scene::new(quick()).await;
    scene.write(0, 4 * MIB, 1).await;
    for i in 0..100 {
        scene.write(i * 40_960 + 4096, 4096, 2).await;
    }
    assert_eq!((scene.settle_unread().await, scene.copied(), scene.service.compaction_backlog()), (201, 0, 0));
    assert_eq!(scene.settle().await, [(0, 4 * MIB)]);
}

#[tokio::test(start_paused = true)]
async fn appends_do_not_recopy_the_start_of_the_chunk() {
    let mut scene = Scene::new(quick()).await;
    scene.write(0, MIB, 1).await;
    scene.fragments(MIB, 100).await;
    assert_eq!((scene.settle().await, scene.copied()), (vec![(0, MIB), (MIB, 10_000)], 10_000));
}

#[tokio::test(start_paused = true)]
async fn a_partly_overwritten_stripe_is_freed() {
    let mut scene = Scene::new(quick()).await;
    scene.write(0, 4 * MIB, 1).await;
    scene.write(0, 3 * MIB, 2).await;
    scene.settle().await;
    assert_eq!((scene.copied(), scene.service.status().stats.dead), (MIB, 0));
}

#[tokio::test(start_paused = true)]
async fn a_chunk_with_more_runs_than_one_command_takes_is_finished() {
    let mut scene = Scene::new(quick()).await;
    scene.fragments(0, 2500).await;
    assert_eq!(scene.settle().await, [(0, 250_000)]);
}

#[tokio::test(start_paused = true)]
async fn compaction_resumes_after_low_space_and_after_write_failures() {
    let mut scene = Scene::new(quick()).await;
    scene.store.room.store(MIB, Ordering::SeqCst);
    scene.fragments(0, 600).await;
    assert_eq!((scene.settle_unread().await, scene.service.compaction_backlog()), (600, 0));
    // Only the scan of the extent maps can find the chunk now, as after a restart.
    scene.store.broken.store(true, Ordering::SeqCst);
    scene.store.room.store(1 << 30, Ordering::SeqCst);
    assert_eq!(scene.settle_unread().await, 600);
    assert!(scene.service.metrics().compaction_failures.get() > 0);
    scene.store.broken.store(false, Ordering::SeqCst);
    assert_eq!(scene.settle_unread().await, 1);
    assert_eq!(scene.settle().await, [(0, 60_000)]);
}

#[tokio::test(start_paused = true)]
async fn sustained_overwrites_are_compacted_under_load_and_limit_only_their_file() {
    let mut config = quick();
    config.compaction.budget_bytes_min = 0;
    let (mut scene, mut rng) = (Scene::new(config).await, Rng::new(1));
    for chunk in 0..4 {
        scene.write(chunk * 4 * MIB, 4 * MIB, 1).await;
    }
    let mut limited = false;
    for i in 0..2000 {
        scene.write(rng.below(500) as usize * 32_000, 40_000, i as u8).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
        limited |= scene.client.meta.write_rate_limit(scene.file, 4096).is_some();
        assert_eq!(scene.client.meta.write_rate_limit(InodeId(1), 4096), None);
    }
    assert!(limited && scene.copied() >= 16 * MIB, "{limited}, {} bytes copied", scene.copied());
    assert!(scene.settle().await.len() < 4 * 64);
    assert_eq!(scene.client.meta.write_rate_limit(scene.file, 4096), None);
}

#[tokio::test(start_paused = true)]
async fn compaction_waits_for_a_download_but_not_for_a_mount() {
    let mut scene = Scene::new(quick()).await;
    let gateway = scene.service.connect("s3", false, Arc::new(NoEvents)).await.unwrap();
    gateway.opened(scene.file).await.unwrap();
    scene.client.meta.opened(scene.file).await.unwrap();
    scene.fragments(0, 100).await;
    assert_eq!(scene.settle().await.len(), 100);
    gateway.closed(scene.file);
    assert_eq!(scene.settle().await, [(0, 10_000)]);
}

#[tokio::test(start_paused = true)]
async fn compaction_waits_while_its_copy_would_be_less_safe() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["meta.copy_less_safe"]);
    let mut s = Scene::new(quick()).await;
    s.store.has_outage.store(true, Ordering::SeqCst);
    s.fragments(0, 600).await;
    s.fragments(4 * MIB, 600).await;
    assert_eq!((s.settle().await.len(), s.store.writes.load(Ordering::SeqCst)), (1200, 1), "only the first copy is written");
    s.store.has_outage.store(false, Ordering::SeqCst);
    assert_eq!(s.settle().await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_weaker_copy_is_discarded_before_the_outage_is_noticed() {
    let mut s = Scene::new(quick()).await;
    s.store.has_unnoticed_outage.store(true, Ordering::SeqCst);
    s.fragments(0, 600).await;
    assert_eq!(s.settle().await.len(), 600);
    assert!(s.store.writes.load(Ordering::SeqCst) > 0);

    s.store.has_unnoticed_outage.store(false, Ordering::SeqCst);
    assert_eq!(s.settle().await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_leader_builds_a_chunk_that_a_storage_node_has_narrowed_or_crowded() {
    for is_crowded in [false, true] {
        let mut s = Scene::new(quick()).await;
        s.store.has_isolated_builders.store(true, Ordering::SeqCst);
        s.store.do_builders_crowd.store(is_crowded, Ordering::SeqCst);
        s.fragments(0, 600).await;
        assert_eq!(s.settle().await.len(), 1);
        assert_eq!((s.store.builds.load(Ordering::SeqCst), s.store.writes.load(Ordering::SeqCst)), (1, 1));
        assert_eq!(s.client.meta.extents(s.file, 0..1).await.unwrap()[0].stripe.code.k, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn compaction_waits_for_credit_and_inline_writes_do_not() {
    let mut s = Scene::new(quick()).await;
    s.store.lacks_credit.store(true, Ordering::SeqCst);
    s.fragments(0, 600).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    s.client.send(s.file, 60_000, b"inline").await.expect("sends");
    s.model.extend(b"inline");
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!((s.service.status().stats.staged, s.service.metrics().compacted_chunks.get()), (0, 0));
    s.store.lacks_credit.store(false, Ordering::SeqCst);
    assert_eq!(s.settle().await.len(), 2);
}
