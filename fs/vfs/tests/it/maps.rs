//! The cache of extent maps, under random writes.

use crate::rig::*;
use holdfast_fs_vfs::{Config, HandleId, NodeId, ROOT};
use holdfast_objstore_base::rng::Rng;

/// Returns the map reads that random reads need after random writes, and the most memory that maps took.
async fn read_after_writes(map_cache_bytes: usize) -> (u64, usize) {
    const BLOCKS: u64 = 65_536;
    let rig = Rig::new().await;
    let m = rig.mount_with(256 << 20, Config { map_cache_bytes, ..Config::default() }).await;
    let (f, mut rng, mut model, mut peak) = (m.file("f").await, Rng::new(1), vec![0; BLOCKS as usize], 0);

    m.resize(f.0, BLOCKS * 4096).await;
    for chunk in 0..BLOCKS / 1024 {
        assert_eq!(m.get(f, chunk << 22, 1).await, [0]);
    }

    for n in 1..=10_000u64 {
        let block = rng.below(BLOCKS);
        model[block as usize] = n;
        m.put(f, block * 4096, n.to_le_bytes().to_vec()).await;
        if n % 1000 == 0 {
            m.fsync(f.1, true).await.unwrap();
            peak = peak.max(m.map_cache_bytes());
        }
    }

    let before = m.metrics().vfs_map_reads.get();
    for _ in 0..2000 {
        let block = rng.below(BLOCKS);
        assert_eq!(m.get(f, block * 4096, 8).await, model[block as usize].to_le_bytes());
        peak = peak.max(m.map_cache_bytes());
    }
    (m.metrics().vfs_map_reads.get() - before, peak)
}

#[tokio::test]
async fn a_map_stays_cached_through_writes_and_one_that_is_too_large_costs_one_request_per_read() {
    let (reads, whole) = read_after_writes(64 << 20).await;
    assert_eq!(reads, 0);
    let (reads, peak) = read_after_writes(whole / 10).await;
    assert!((1000..=2000).contains(&reads) && peak < whole / 8, "{reads} reads, {peak} of {whole} bytes");
}

/// A sparse file whose stripes each have blocks from all over it. A block starts with its entry in `numbers`.
pub struct Scattered {
    pub numbers: Vec<u64>,
}

impl Scattered {
    pub const STRIPES: u64 = 80;

    pub async fn write(m: &Mount) -> Self {
        let (f, mut rng, mut numbers) = (m.file("f").await, Rng::new(1), vec![0; 32_768]);
        m.resize(f.0, numbers.len() as u64 * 4096).await;
        for n in 1..=Self::STRIPES * 100 {
            let block = rng.below(numbers.len() as u64);
            numbers[block as usize] = n;
            // Too much for inline data.
            m.put(f, block * 4096, n.to_le_bytes().repeat(32)).await;
            if n % 100 == 0 {
                m.fsync(f.1, true).await.unwrap();
            }
        }

        m.shutdown().await.unwrap();
        Self { numbers }
    }

    pub async fn check(&self, m: &Mount, f: (NodeId, HandleId), block: u64) {
        assert_eq!(m.get(f, block * 4096, 8).await, self.numbers[block as usize].to_le_bytes(), "block {block}");
    }

    /// Returns the most memory that maps took.
    pub async fn read_at_random(&self, m: &Mount, f: (NodeId, HandleId), count: u64) -> usize {
        let (mut rng, mut peak) = (Rng::new(count), 0);
        for _ in 0..count {
            self.check(m, f, rng.below(self.numbers.len() as u64)).await;
            tokio::task::yield_now().await;
            peak = peak.max(m.map_cache_bytes());
        }
        peak
    }
}

#[tokio::test]
async fn a_new_mount_loads_a_large_map_in_pages_as_far_as_it_fits() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["vfs.map_page_kept"]);
    let rig = Rig::new().await;
    let file = Scattered::write(&rig.mount().await).await;
    let read = async |m: Mount| {
        let node = m.find(ROOT, "f").await.unwrap().attr.node;
        let peak = file.read_at_random(&m, (node, m.open_as(node, libc::O_RDONLY).await), 2000).await;
        m.shutdown().await.unwrap();
        let counts = m.metrics();
        (counts.vfs_map_reads.get(), counts.vfs_map_pages.get(), counts.vfs_map_page_records.get(), peak)
    };

    let (misses, pages, records, whole) = read(rig.mount().await).await;
    assert!(misses <= 30 && pages <= 8 && records == Scattered::STRIPES, "{misses} misses, {pages} pages, {records} records");

    let map_cache_bytes = whole / 4;
    let (misses, pages, _, peak) = read(rig.mount_with(256 << 20, Config { map_cache_bytes, ..Config::default() }).await).await;
    assert!(
        misses <= 2000 && pages <= 150 && peak <= map_cache_bytes / 8 * 9,
        "{misses} misses, {pages} pages, {peak} of {map_cache_bytes} bytes"
    );

    // This wrapper has no pages, so the mount loads one chunk after the other.
    let (misses, pages, ..) = read(rig.mount_slow().await.0).await;
    assert!(misses + pages <= 40, "{misses} misses, {pages} pages");
}

#[tokio::test]
async fn random_reads_of_a_map_that_exceeds_the_cache_keep_its_complete_chunks() {
    let rig = Rig::new().await;
    let file = Scattered::write(&rig.mount().await).await;
    let last_misses = async |m: Mount| {
        let node = m.find(ROOT, "f").await.unwrap().attr.node;
        let f = (node, m.open_as(node, libc::O_RDONLY).await);
        let peak = file.read_at_random(&m, f, 20_000).await;

        let before = m.metrics().vfs_map_reads.get();
        file.read_at_random(&m, f, 2000).await;
        m.shutdown().await.unwrap();
        (m.metrics().vfs_map_reads.get() - before, peak)
    };

    let (_, whole) = last_misses(rig.mount().await).await;
    let map_cache_bytes = whole / 4 * 3;
    let (misses, peak) = last_misses(rig.mount_with(256 << 20, Config { map_cache_bytes, ..Config::default() }).await).await;
    assert!(misses < 1000 && peak <= map_cache_bytes / 8 * 9, "{misses} misses, {peak} of {map_cache_bytes} bytes");
}
