//! The disk cache below a cluster, on a simulated disk and a paused clock.

use crate::rig::{Domains, Rig};
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::disk::{Disk, Open};
use holdfast_objstore_base::sim::{Rng, SimDisk};
use holdfast_objstore_client::conformance::{content, expect, stripe};
use holdfast_objstore_client::disk_cache::{Config, DATA_FILE, Directory, DiskCache, Health, INDEX_FILE};
use holdfast_objstore_client::{Cluster, Objects, StripeWrite};
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_proto::{Code, StripeId, StripeMeta};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const DIR: &str = "/cache";
const CODE: Code = Code::new(2, 1);
const MIB: u32 = 1 << 20;
/// Longer than any pause of the cache, and than a problem is shown.
const LONG: Duration = Duration::from_secs(100);

struct SimDirectory(SimDisk);

impl Directory for SimDirectory {
    fn claim(&mut self) -> Result<PathBuf, String> {
        self.0.create_dir_all(Path::new(DIR)).map(|()| DIR.into()).map_err(|error| error.to_string())
    }
}

/// One process that reads the OSDs of a rig.
struct Reader {
    cluster: Arc<Cluster>,
    cache: Arc<DiskCache>,
    keeper: JoinHandle<()>,
}

impl Reader {
    async fn start(rig: &Rig, disk: &SimDisk, mib: u64) -> Reader {
        Self::of_cluster(1, rig, disk, mib).await
    }

    async fn of_cluster(id: u128, rig: &Rig, disk: &SimDisk, mib: u64) -> Reader {
        Self::with_memory(64 << 20, id, rig, disk, mib).await
    }

    async fn with_memory(memory_bytes: u64, id: u128, rig: &Rig, disk: &SimDisk, mib: u64) -> Reader {
        let cache = DiskCache::new(Config { name: DIR.into(), size_bytes: mib << 20, memory_bytes, cluster: id, ciphers: None });
        let (kept, disk) = (cache.clone(), disk.clone());
        let keeper = tokio::spawn(async move { match kept.run(&disk, &mut SimDirectory(disk.clone())).await {} });
        cache.started().await;
        let osds = rig.osds.iter().map(|osd| osd.clone() as Arc<dyn ShardService>).collect();
        let cluster = Cluster::new(osds, rig.budget.clone(), Default::default());
        cluster.attach_disk_cache(cache.clone(), Budget::new(memory_bytes).charge(cache.memory_bytes()).await);
        Reader { cluster, cache, keeper }
    }

    /// Reads and checks the stripes. Returns the bytes that came from the OSDs.
    async fn read(&self, stripes: &[Arc<StripeMeta>]) -> u64 {
        let before = self.cluster.metrics().get_bytes();
        for stripe in stripes {
            expect(&*self.cluster, stripe, 0..stripe.len).await;
        }
        self.cache.drain().await;
        self.cluster.metrics().get_bytes() - before
    }

    fn health(&self) -> Health {
        self.cache.status().state
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

async fn stored(lens: impl IntoIterator<Item = u32>) -> (Rig, SimDisk, Vec<Arc<StripeMeta>>) {
    let (rig, mut stripes) = (Rig::new(3, Domains::One), Vec::new());
    for (len, counter) in lens.into_iter().zip(1..) {
        stripes.push(rig.cluster.write(stripe(counter, CODE, len)).await.unwrap());
    }
    (rig, SimDisk::new(1), stripes)
}

fn path(name: &str) -> PathBuf {
    Path::new(DIR).join(name)
}

#[tokio::test(start_paused = true)]
async fn a_second_read_asks_no_osd_and_a_restart_reads_only_the_index() {
    let (rig, disk, stripes) = stored([1, 4096, 65_536, 65_537, 100 << 10, 4 * MIB, 3 * MIB + 7, 4 * MIB]).await;
    let reader = Reader::start(&rig, &disk, 32).await;
    assert!(reader.read(&stripes).await > 0 && !reader.cluster.reads_locally());
    sleep(LONG).await;
    assert!(reader.read(&stripes).await == 0 && reader.cluster.reads_locally());
    drop(reader);
    let disk = disk.kill();
    let before = disk.metrics().read_bytes();
    let reader = Reader::start(&rig, &disk, 32).await;
    assert!(disk.metrics().read_bytes() - before <= 32 << 10, "a thousandth of the size");
    assert_eq!((reader.read(&stripes).await, reader.health()), (0, Health::Ok));
}

#[tokio::test(start_paused = true)]
async fn a_small_read_caches_its_block_and_later_reads_fetch_only_the_gaps() {
    let (rig, disk, stripes) = stored([MIB]).await;
    let reader = Reader::start(&rig, &disk, 16).await;
    for range in [70_000..70_001, 65_536..131_072] {
        expect(&*reader.cluster, &stripes[0], range).await;
        assert_eq!(rig.gets().1, 65_536);
    }
    assert_eq!(reader.read(&stripes).await, u64::from(MIB) - 65_536);
    reader.cluster.read_bypassing_disk_cache(&stripes[0], 0..10).await.unwrap();
    assert_eq!(rig.gets().1, u64::from(MIB) + 10);
}

#[tokio::test(start_paused = true)]
async fn damage_beside_the_wanted_bytes_does_not_fail_the_read() {
    let (rig, disk, stripes) = stored([MIB]).await;
    (0..3).for_each(|shard| assert!(rig.home(&stripes[0], shard).state.lock().rotten.insert((Rig::key(&stripes[0], shard), 3))));
    let reader = Reader::start(&rig, &disk, 16).await;
    assert!(reader.cluster.read(&stripes[0], 0..65_536).await.is_err());
    expect(&*reader.cluster, &stripes[0], 0..4096).await;
}

#[tokio::test(start_paused = true)]
async fn a_reused_stripe_id_and_another_cluster_never_hit() {
    let (rig, disk, stripes) = stored([MIB]).await;
    Reader::start(&rig, &disk, 16).await.read(&stripes).await;

    let (restored, other_data) = (Rig::new(3, Domains::One), content(StripeId::default(), MIB));
    let reused = restored.cluster.write(StripeWrite { data: vec![other_data.clone()], ..stripe(1, CODE, MIB) }).await.unwrap();
    let reader = Reader::start(&restored, &disk, 16).await;
    assert_eq!((reused.id, reader.cache.status().used_bytes), (stripes[0].id, MIB.into()));
    assert!(reader.cluster.read(&reused, 0..MIB).await.unwrap().concat() == other_data);
    drop(reader);

    assert_eq!(Reader::of_cluster(2, &rig, &disk, 16).await.read(&stripes).await, u64::from(MIB));
}

#[tokio::test(start_paused = true)]
async fn a_smaller_size_frees_the_space_and_a_larger_one_keeps_the_data() {
    let (rig, disk, stripes) = stored([4 * MIB; 6]).await;
    Reader::start(&rig, &disk, 32).await.read(&stripes).await;
    assert_eq!(Reader::start(&rig, &disk, 64).await.read(&stripes).await, 0);
    assert_eq!(Reader::start(&rig, &disk, 16).await.read(&stripes[..3]).await, 0);
    assert!(disk.open(&path(DATA_FILE), Open::Existing).unwrap().len().unwrap() <= 16 << 20);
}

#[tokio::test(start_paused = true)]
async fn each_fault_is_reported_and_the_cache_recovers() {
    let faults: [(fn(&SimDisk), Health); 6] = [
        (|disk| assert!(disk.corrupt(&path(DATA_FILE), 70_000..70_001, 1)), Health::Damaged),
        (|disk| disk.open(&path(DATA_FILE), Open::Existing).unwrap().set_len(5000).unwrap(), Health::Damaged),
        (|disk| disk.open(&path(INDEX_FILE), Open::Existing).unwrap().set_len(0).unwrap(), Health::Damaged),
        (|disk| disk.remove_all(Path::new(DIR)).unwrap(), Health::Damaged),
        (|disk| disk.fail_read(1), Health::Failing),
        (|disk| disk.fail_write(1), Health::Failing),
    ];
    for (number, (fault, health)) in faults.into_iter().enumerate() {
        let (rig, disk, stripes) = stored([MIB; 6]).await;
        let reader = Reader::start(&rig, &disk, 16).await;
        reader.read(&stripes[..5]).await;

        fault(&disk);
        sleep(Duration::from_millis(1500)).await;
        reader.read(&stripes).await;
        assert_eq!(reader.health(), health, "fault {number}");

        // The index may still list what a failed write has lost. That costs one more round.
        for _ in 0..2 {
            sleep(LONG).await;
            reader.read(&stripes).await;
        }
        assert_eq!((reader.read(&stripes).await, reader.health()), (0, Health::Ok), "fault {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hung_disk_delays_readers_once() {
    let (rig, disk, stripes) = stored([MIB; 12]).await;
    let reader = Reader::start(&rig, &disk, 32).await;
    disk.hold_writes(true);
    for longest in [2100, 100] {
        let begun = Instant::now();
        reader.read(&stripes).await;
        assert!(begun.elapsed() < Duration::from_millis(longest));
        sleep(LONG).await;
        assert_eq!(reader.health(), Health::Slow);
    }
    disk.hold_writes(false);
    sleep(LONG).await;
    reader.read(&stripes).await;
    assert_eq!((reader.read(&stripes).await, reader.health()), (0, Health::Ok));
}

#[tokio::test(start_paused = true)]
async fn four_segments_are_written_at_once_if_the_memory_allows_it() {
    let (rig, disk, stripes) = stored([4 * MIB; 8]).await;
    let reader = Reader::with_memory(1 << 30, 1, &rig, &disk, 64).await;
    disk.hold_writes(true);
    let before = disk.metrics().write_bytes();
    reader.read(&stripes).await;
    assert_eq!((disk.metrics().write_bytes() - before) / u64::from(4 * MIB), 4);
    disk.hold_writes(false);
    reader.cache.drain().await;
    drop(reader);
    assert_eq!(Reader::start(&rig, &disk.kill(), 64).await.read(&stripes).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_small_filesystem_keeps_its_reserve_and_a_full_one_fails_no_read() {
    let (rig, disk, stripes) = stored([MIB; 24]).await;
    disk.set_capacity(Some(14 << 20));
    let reader = Reader::start(&rig, &disk, 64).await;
    reader.read(&stripes).await;
    assert_eq!((reader.health(), reader.cache.status().errors), (Health::Full, 0));
    assert_eq!(reader.read(&stripes).await, 12 << 20);
    disk.set_capacity(None);
    sleep(LONG).await;
    // The cache has just seen free space.
    disk.set_capacity(Some(0));
    reader.read(&stripes).await;
    assert!(reader.health() == Health::Full && reader.cache.status().errors > 0);
    assert_eq!(reader.read(&stripes[12..16]).await + reader.read(&stripes[20..]).await, 0);
}

#[tokio::test(start_paused = true)]
async fn random_reads_are_right_over_power_cuts_evictions_and_corruption() {
    let mut rng = Rng::new(7);
    let lens = Vec::from_iter((0..40).map(|n| 1 + rng.below(if n % 3 == 0 { 4 << 20 } else { 200_000 }) as u32));
    let (rig, mut disk, stripes) = stored(lens).await;
    let (mut hit_bytes, mut evicted_bytes, mut damaged_reads) = (0, 0, 0);

    for seed in 0..12 {
        let reader = Reader::with_memory(if seed < 6 { 64 << 20 } else { 1 << 30 }, 1, &rig, &disk, 16).await;
        for _ in 0..25 {
            let ranges = [(); 4].map(|()| {
                let stripe = &stripes[rng.below(stripes.len() as u64) as usize];
                let start = rng.below(stripe.len.into()) as u32;
                (stripe, start..start + 1 + rng.below((stripe.len - start).into()) as u32)
            });
            reader.cluster.prefetch(ranges[0].0, ranges[0].1.clone());
            futures::future::join_all(ranges.map(|(stripe, range)| expect(&*reader.cluster, stripe, range))).await;
            sleep(Duration::from_millis(rng.below(4))).await;
            let (file, at) = if rng.below(8) == 0 { (INDEX_FILE, rng.below(16 << 10)) } else { (DATA_FILE, rng.below(12 << 20)) };
            if seed % 2 == 0 {
                disk.corrupt(&path(file), at..at + 1, seed);
            }
        }

        let status = reader.cache.status();
        (hit_bytes, evicted_bytes) = (hit_bytes + status.hit_bytes, evicted_bytes + status.evicted_bytes);
        damaged_reads += status.damaged_reads;

        disk.sync_dir(Path::new(DIR)).unwrap();
        disk = if seed % 3 == 0 { disk.kill() } else { disk.crash(seed) };
    }

    assert!(hit_bytes > 0 && evicted_bytes > 0 && damaged_reads > 0);
}
