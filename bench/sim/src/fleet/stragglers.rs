//! One slow part beside sound ones: a disk under a writer, and the links of some readers.

use super::Fleet;
use super::rig::{HOSTS, Rig, Sizes};
use crate::multinode::{Mounted, World};
use crate::{Broken, Failure, stuck};
use futures::future::try_join_all;
use holdfast_objstore_client::{Impairment, Objects, Upkeep};
use holdfast_objstore_proto::parity::Parity;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The shipped sizes, which give stripes of 16 MiB.
const FULL_STRIPES: Sizes = Sizes { segment_bytes: 64 << 20, budget_bytes: 512 << 20 };
const BETWEEN_SAVES: Duration = Duration::from_secs(2);

/// What happens to one disk.
#[derive(Debug, Clone, Copy)]
pub enum DiskTrouble {
    Rate {
        bytes_per_second: u64,
    },
    Hangs,
    /// It hangs once the first file is written, and before its `fsync`.
    HangsBeforeSync,
}

#[derive(Debug, Clone)]
pub struct Saves {
    pub times: Vec<Duration>,
    /// The leader counts exactly one disk as slow, which `status` shows.
    pub is_reported: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct Reads {
    /// The most bytes of replies that have waited for the links at one node.
    pub unsent_bytes_max: u64,
    /// The time of a reader on a fast link, alone and beside the slow ones.
    pub alone: Duration,
    pub beside: Duration,
    /// The time of the slow readers, as a multiple of what their links need.
    pub slow_time: f64,
}

impl Fleet {
    /// One mount saves `files` beside a troubled disk. They must then survive the loss of another host, and regain their code.
    pub fn save_beside(self, trouble: DiskTrouble, files: usize) -> Result<Saves, Failure> {
        Rig::run_sized(self, FULL_STRIPES, async |rig| {
            let world = &rig.world;
            world.parity.set(Parity::Client);
            let mounts = rig.mount_all("home", 2).await?;
            rig.save(&mounts[0], files).await?;

            let leader = world.leader().await?;
            let (host, other) = ((leader + 1) % HOSTS, (leader + 2) % HOSTS);
            let (devices, (_, device, _)) = (world.devices(host), world.osds(host).remove(0));
            match trouble {
                DiskTrouble::Rate { bytes_per_second } => devices.limit_rate(device, bytes_per_second),
                DiskTrouble::Hangs => devices.hang(device, true),
                DiskTrouble::HangsBeforeSync => {}
            }

            let mut times = Vec::new();
            for file in 0..files {
                let mut begun = Instant::now();
                let before_sync = async {
                    if file == 0 && matches!(trouble, DiskTrouble::HangsBeforeSync) {
                        sleep(Duration::from_millis(500)).await;
                        devices.hang(device, true);
                        begun = Instant::now();
                    }
                };
                rig.save_with(&mounts[0], file, before_sync).await?;
                times.push(begun.elapsed());
                sleep(BETWEEN_SAVES).await;
            }
            let impaired = world.node(leader).client().objects().impaired();
            let is_reported = matches!(impaired[..], [(_, Impairment::Slow { .. })]);

            // The shards of the troubled disk may not count, so it fails together with a disk of another host.
            let (_, second, _) = world.osds(other).remove(0);
            devices.hang(device, true);
            world.devices(other).hang(second, true);
            rig.load_all(&mounts[1], files).await?;
            devices.hang(device, false);
            world.devices(other).hang(second, false);

            world.power_off(other);
            rig.load_all(&mounts[1], files).await?;
            world.power_on(other).await?;
            rig.limit_disks();
            world.await_redundancy().await?;
            Ok(Saves { times, is_reported })
        })
    }

    /// All mounts but one read `readers` files each, over links of this rate. The last mount reads the same files over a fast link.
    pub fn load_beside_slow_links(self, readers: usize, bytes_per_second: u64) -> Result<Reads, Failure> {
        Rig::run(self, async |rig| {
            let writer = rig.mount_all("home", 1).await?.remove(0);
            try_join_all((0..readers).map(|file| rig.save(&writer, file))).await?;
            writer.vfs.shutdown().await.map_err(stuck)?;

            let mounts = rig.mount_all("home", self.mounts).await?;
            let (fast, slow) = mounts.split_last().expect("a fleet has mounts");
            (1..self.mounts).for_each(|mount| rig.world.wires.limit(&Rig::address(mount), bytes_per_second));
            rig.world.wires.limit(&Rig::address(self.mounts), 125_000_000);

            let read_all = async |mount: &Mounted| {
                let begun = Instant::now();
                mount.client.objects().drop_caches();
                try_join_all((0..readers).map(|file| rig.load(mount, file))).await.map(|_| begun.elapsed())
            };
            let needed = Duration::from_secs_f64((readers * self.file_bytes) as f64 / bytes_per_second as f64);
            let read_later = async || {
                sleep(needed / 3).await;
                read_all(fast).await
            };

            read_all(fast).await?;
            let alone = read_later().await?;
            let (slow_times, beside) = futures::try_join!(try_join_all(slow.iter().map(read_all)), read_later())?;

            let unsent = (0..HOSTS).map(|host| rig.world.wires.unsent_reply_bytes_max(&World::address(host)));
            let slow_time = slow_times.into_iter().max().unwrap_or_default().div_duration_f64(needed);
            Ok(Reads { unsent_bytes_max: unsent.max().unwrap_or(0), alone, beside, slow_time })
        })
    }
}

impl Rig {
    async fn load_all(&self, mount: &Mounted, files: usize) -> Result<(), Broken> {
        mount.client.objects().drop_caches();
        try_join_all((0..files).map(|file| self.load(mount, file))).await.map(drop)
    }
}
