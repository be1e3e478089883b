//! Many mounts of the shipped code on three hosts with six slow disks, at 4+2. Each scenario returns counts, and its test judges them.

mod rig;
mod stragglers;
mod streams;
mod updated;

pub use stragglers::{DiskTrouble, Reads, Saves};
pub use streams::{Links, Streamed};

use crate::multinode::Mounted;
use crate::{Broken, Failure, stuck};
use futures::future::try_join_all;
use holdfast_objstore_client::Objects;
use rig::{Rig, Totals};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub use updated::Updated;

/// The clients of a burst arrive this many times as fast as the disks can serve them.
const OVERLOAD: f64 = 10.0;
/// One mount in so many dies.
const DYING_EVERY: usize = 10;
/// Longer than a lease.
const SETTLING: Duration = Duration::from_secs(40);
const IDLING: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
pub struct Fleet {
    pub seed: u64,
    pub mounts: usize,
    pub file_bytes: usize,
    pub disk_bytes_per_second: u64,
    pub has_hard_disks: bool,
}

/// What a phase has cost, for each byte that it needed. The needed bytes of a save include the parity.
#[derive(Debug, Clone, Copy)]
pub struct Cost {
    pub disk_bytes: f64,
    pub shard_bytes_sent: f64,
    /// The time, as a multiple of what the disks need.
    pub time: f64,
    pub messages_per_mount: f64,
    pub missing_shards: u64,
    pub hedges: u64,
}

#[derive(Debug, Clone, Copy)]
pub struct Day {
    /// Each mount saves a file, and then loads that of another.
    pub save: Cost,
    pub load: Cost,
    /// All load the same file.
    pub herd: Cost,
    /// After some mounts and the leader have died.
    pub evictions_of_live_mounts: u64,
    /// One mount, once the leader's host has returned.
    pub lone_save: Cost,
    pub idle_requests_per_mount_and_second: f64,
}

/// What happens to one of the disks.
#[derive(Debug, Clone, Copy)]
pub enum Trouble {
    None,
    Hung,
    TenTimesSlower,
}

impl Fleet {
    /// A storm of mounts, a burst of writes and one of reads, a shared file, deaths with a failover, and the return to normal.
    pub fn day(self) -> Result<Day, Failure> {
        Rig::run(self, async |rig| {
            let mounts = rig.mount_all("home", self.mounts).await?;
            let count = mounts.len();
            let save = rig.burst(&mounts, 1.5, async |mount, n| rig.save(mount, n).await).await?;
            let load = rig.burst(&mounts, 1.0, async |mount, n| rig.load(mount, (n + 1) % count).await).await?;

            rig.save(&mounts[0], count).await?;
            let herd = rig.burst(&mounts[1..], 1.0, async |mount, _| rig.load(mount, count).await).await?;

            let survivors = rig.fail_over(mounts).await?;
            let lone_save = rig.burst(&survivors[..1], 1.5, async |mount, _| rig.save(mount, count + 1).await).await?;

            sleep(IDLING).await;
            let before = rig.totals(&survivors);
            sleep(IDLING).await;
            let requests = (rig.totals(&survivors).messages - before.messages) as f64 / 2.0;

            Ok(Day {
                save,
                load,
                herd,
                evictions_of_live_mounts: survivors.iter().map(|mount| mount.vfs.metrics().vfs_evictions.get()).sum(),
                lone_save,
                idle_requests_per_mount_and_second: requests / survivors.len() as f64 / IDLING.as_secs_f64(),
            })
        })
    }

    /// A burst of reads beside a disk with this trouble.
    pub fn load_beside(self, trouble: Trouble) -> Result<Cost, Failure> {
        Rig::run(self, async |rig| {
            let writer = rig.mount_all("home", 1).await?.remove(0);
            for file in 0..self.mounts {
                rig.save(&writer, file).await?;
            }
            writer.vfs.shutdown().await.map_err(stuck)?;

            let mounts = rig.mount_all("home", self.mounts).await?;
            rig.afflict(trouble);
            rig.burst(&mounts, 1.0, async |mount, n| rig.load(mount, n).await).await
        })
    }

    /// The share of the reads that a bucket with one mount gets, beside a bucket with all the others. Each mount has `readers`.
    pub fn lone_bucket_share(self, readers: usize) -> Result<f64, Failure> {
        Rig::run(self, async |rig| {
            let mut mounts = rig.mount_all("ledger", 1).await?;
            mounts.extend(rig.mount_all("home", self.mounts - 1).await?);
            for (n, mount) in mounts.iter().enumerate() {
                try_join_all((0..readers).map(|reader| rig.save(mount, n * readers + reader))).await?;
            }

            let reads = Vec::from_iter(mounts.iter().map(|_| Cell::new(0.0)));
            let end = Instant::now() + SETTLING;
            let read_until_end = async |file: usize| {
                while Instant::now() < end {
                    let (mount, began) = (&mounts[file / readers], Instant::now());
                    rig.load(mount, file).await?;

                    // A file that the mount has read ahead stays in its cache, and costs the disks nothing.
                    if began.elapsed().is_zero() {
                        mount.client.objects().drop_caches();
                    } else {
                        reads[file / readers].update(|count| count + f64::from(Instant::now() < end));
                    }
                }
                Ok::<_, Broken>(())
            };
            try_join_all((0..mounts.len() * readers).map(read_until_end)).await?;
            Ok(reads[0].get() / reads.iter().map(Cell::get).sum::<f64>())
        })
    }
}

impl Rig {
    /// Runs `work` once on each mount. Each needs `parity` times the bytes of a file from the disks.
    async fn burst(
        &self,
        mounts: &[Mounted],
        parity: f64,
        work: impl AsyncFn(&Mounted, usize) -> Result<(), Broken>,
    ) -> Result<Cost, Broken> {
        let needed_bytes = parity * (mounts.len() * self.fleet.file_bytes) as f64;
        let needed_time = Duration::from_secs_f64(needed_bytes / self.bytes_per_second());
        let before = self.totals(mounts);
        let begun = Instant::now();

        let arrive = async |(n, mount)| {
            sleep(self.random_part_of(needed_time.div_f64(OVERLOAD))).await;
            work(mount, n).await
        };
        try_join_all(mounts.iter().enumerate().map(arrive)).await?;
        let time = begun.elapsed().div_duration_f64(needed_time);

        // The disks may still be working on requests that nobody waits for.
        self.await_idle_disks().await;
        let after = self.totals(mounts);
        let grown = |count: fn(&Totals) -> u64| count(&after) - count(&before);
        Ok(Cost {
            disk_bytes: grown(|totals| totals.disk_bytes) as f64 / needed_bytes,
            shard_bytes_sent: grown(|totals| totals.shard_bytes_sent) as f64 / needed_bytes,
            time,
            messages_per_mount: grown(|totals| totals.messages) as f64 / mounts.len() as f64,
            missing_shards: grown(|totals| totals.missing_shards),
            hedges: grown(|totals| totals.hedges),
        })
    }

    /// Kills some mounts and the leader's host. The other mounts read a dead one's file meanwhile, and are returned.
    async fn fail_over(&self, mounts: Vec<Mounted>) -> Result<Vec<Mounted>, Broken> {
        let mut survivors = Vec::new();
        for (n, mount) in mounts.into_iter().enumerate() {
            if n % DYING_EVERY == DYING_EVERY - 1 {
                self.world.network.crash(&Rig::address(n));
            } else {
                survivors.push(mount);
            }
        }

        let leader = self.world.leader().await?;
        self.world.power_off(leader);
        try_join_all(survivors.iter().map(|mount| self.load(mount, DYING_EVERY - 1))).await?;

        self.world.power_on(leader).await?;
        self.limit_disks();
        sleep(SETTLING).await;
        self.world.await_redundancy().await?;
        Ok(survivors)
    }
}
