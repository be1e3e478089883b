//! The faults of a multi-node run. After each one, every host runs and is reachable again.

use super::{Broken, World, stuck};
use holdfast_fs_node::Change;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_client::remote::planted::is_drop;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_rpc::Service;
use holdfast_objstore_rpc::sim::{Direction, Verdict};
use std::time::Duration;
use tokio::time::sleep;

/// The address of the mount that gets isolated.
pub const FIRST_MOUNT: &str = "first";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// One host loses power. Half of the time it is the leader.
    PowerCut,
    /// All hosts lose power at once, while the clients keep running.
    Blackout,
    /// The leader is cut off from the other nodes, and sometimes from the clients too.
    LeaderPartition,
    /// Shards leave an OSD and return to it before the drops of their old copies arrive.
    DelayedDrops,
    /// One mount is cut off for longer than its lease.
    MountPartition,
    /// One host loses its disks and joins again.
    Wipe,
    /// The messages from one host to another are lost.
    OneWayCut,
}

impl Fault {
    pub const ALL: [Fault; 7] = [
        Fault::PowerCut,
        Fault::Blackout,
        Fault::LeaderPartition,
        Fault::DelayedDrops,
        Fault::MountPartition,
        Fault::Wipe,
        Fault::OneWayCut,
    ];

    /// Whether programs on the mounts must see no error.
    pub fn is_transparent(self) -> bool {
        !matches!(self, Fault::Blackout | Fault::MountPartition)
    }

    pub async fn strike(self, world: &World, rng: &mut Rng) -> Result<(), Broken> {
        let (leader, hosts) = (world.leader().await?, world.host_count());
        let victim = if rng.coin() { leader } else { (leader + 1 + rng.below(hosts as u64 - 1) as usize) % hosts };
        let outage = Duration::from_millis(if rng.coin() { rng.below(1000) } else { 3000 + rng.below(6000) });
        match self {
            Fault::PowerCut => {
                world.power_off(victim);
                if rng.coin() {
                    // Its peers get timeouts instead of refused connections.
                    world.network.isolate(&World::address(victim));
                }
                sleep(outage).await;
                world.power_on(victim).await?;
            }
            Fault::Blackout => {
                (0..hosts).for_each(|host| world.power_off(host));
                sleep(outage / 3).await;
                for host in 0..hosts {
                    world.power_on(host).await?;
                }
            }
            Fault::LeaderPartition => {
                (0..hosts).for_each(|host| world.network.partition(&World::address(leader), &World::address(host)));
                if rng.coin() {
                    world.network.isolate(&World::address(leader));
                }
                sleep(outage + Duration::from_secs(3)).await;
            }
            Fault::DelayedDrops => delay_drops(world, rng).await?,
            Fault::MountPartition => {
                world.network.isolate(FIRST_MOUNT);
                sleep(outage + Duration::from_secs(18)).await;
            }
            Fault::Wipe => world.replace(victim, rng.coin()).await?,
            Fault::OneWayCut => {
                world.network.cut(&World::address(victim), &World::address((victim + 1) % hosts));
                sleep(outage + Duration::from_secs(3)).await;
            }
        }
        world.network.heal();
        world.trace.note(format_args!("the fault is over"));
        Ok(())
    }
}

async fn delay_drops(world: &World, rng: &mut Rng) -> Result<(), Broken> {
    world.network.intercept(|message| match message.service == Service::Shard && message.direction == Direction::Request {
        true if is_drop(message.request) => Verdict::Hold,
        _ => Verdict::Deliver,
    });
    let before = world.stripes().await?;
    let source = before.first().ok_or_else(|| stuck("nothing is stored"))?.osds[0];
    world.change(Change::DrainOsd(source, true)).await?;
    world.wait_for("a drop", || (world.network.held() > 0).then_some(())).await?;
    sleep(Duration::from_secs(3)).await;
    world.network.clear_intercept();
    world.change(Change::DrainOsd(source, false)).await?;
    if rng.coin() {
        // The held drops then come from a former term.
        let leader = world.leader().await?;
        world.power_off(leader);
        world.power_on(leader).await?;
    }
    let after = world.stripes().await?;
    let moved = before.iter().filter_map(|old| {
        let shard = old.osds.iter().position(|osd| *osd == source)?;
        after.iter().find(|new| new.id == old.id)?.osds.get(shard).copied()
    });
    let destinations: Vec<OsdId> = moved.filter(|osd| *osd != source).collect();
    if let Some(&destination) = destinations.first() {
        world.await_redundancy().await?;
        world.change(Change::DrainOsd(destination, true)).await?;
        world.await_drained(destination).await?;
        world.change(Change::DrainOsd(destination, false)).await?;
    }
    world.await_redundancy().await?;
    world.network.release();
    sleep(Duration::from_millis(20)).await;
    world.check_shards().await
}
