//! The cache of extent maps, under random writes.

use crate::rig::*;
use holdfast_fs_vfs::Config;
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
