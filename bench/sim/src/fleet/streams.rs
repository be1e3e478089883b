//! Mounts that each copy one large file, over links of a limited rate and onto fast disks.

use super::Fleet;
use super::rig::{HOSTS, Rig, Sizes};
use crate::Failure;
use crate::multinode::World;
use futures::future::try_join_all;
use holdfast_objstore_proto::parity::Parity;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// It gives stripes of 4 MiB, a quarter of the real size.
const SEGMENT_BYTES: u64 = 8 << 20;
/// A quarter of what the default memory gives.
const BUDGET_BYTES: u64 = 128 << 20;

#[derive(Debug, Clone, Copy)]
pub struct Links {
    pub client_bytes_per_second: u64,
    pub node_bytes_per_second: u64,
    pub parity: Parity,
    /// One of the three hosts is down.
    pub is_degraded: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct Streamed {
    /// The rate of all writers together, until their last `fsync`, as a multiple of one client's link.
    pub links_filled: f64,
    /// For each byte written.
    pub client_sent_bytes: f64,
    pub nodes_received_bytes: f64,
    pub missing_shards: u64,
}

impl Fleet {
    pub fn stream(self, links: Links) -> Result<Streamed, Failure> {
        // Real stripes of 2+2 have half the size, but these are at the minimum already. The same number must fit into the memory.
        let budget_bytes = if links.is_degraded { 2 * BUDGET_BYTES } else { BUDGET_BYTES };
        Rig::run_sized(self, Sizes { segment_bytes: SEGMENT_BYTES, budget_bytes }, async |rig| {
            let world = &rig.world;
            if links.is_degraded {
                world.power_off((world.leader().await? + 1) % HOSTS);
                sleep(Duration::from_secs(10)).await;
            }

            world.parity.set(links.parity);
            let mounts = rig.mount_all("home", self.mounts).await?;
            (0..HOSTS).for_each(|host| world.wires.limit(&World::address(host), links.node_bytes_per_second));
            (0..self.mounts).for_each(|mount| world.wires.limit(&Rig::address(mount), links.client_bytes_per_second));

            let begun = Instant::now();
            try_join_all(mounts.iter().enumerate().map(|(file, mount)| rig.save(mount, file))).await?;

            let bytes = (self.mounts * self.file_bytes) as f64;
            let sent: u64 = (0..self.mounts).map(|mount| world.wires.traffic(&Rig::address(mount)).sent_bytes).sum();
            let received: u64 = (0..HOSTS).map(|host| world.wires.traffic(&World::address(host)).received_bytes).sum();
            Ok(Streamed {
                links_filled: bytes / begun.elapsed().as_secs_f64() / links.client_bytes_per_second as f64,
                client_sent_bytes: sent as f64 / bytes,
                nodes_received_bytes: received as f64 / bytes,
                missing_shards: rig.totals(&mounts).missing_shards,
            })
        })
    }
}
