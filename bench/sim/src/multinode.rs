//! Simulates a networked cluster: the shipped nodes, clients, VFS and gateway over a faulty network, with host power cuts.
//!
//! All processes share one paused runtime. The checkers of the single-process simulation judge the history. TLS is not simulated.

mod faults;
mod host;
pub mod large_stripes;
mod ledger;
mod logs;
pub mod quotas;
pub mod recoveries;
pub mod replication;
pub mod restores;
pub mod snapshots;
pub mod versions;
mod world;

pub use ledger::Ledger;
pub use world::{HostCopy, Mounted, World, simulate};

use crate::checkers::{self, liveness};
use crate::clients::{self, Gateway, Mount};
use crate::coverage::Coverage;
use crate::devices::Power;
use crate::history::{Answer, Audit, End, Life};
use crate::recorder::Recorder;
use crate::{Failure, Report};
use faults::Fault;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::Code;
use holdfast_objstore_rpc::sim::Faults;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// A violated guarantee and its evidence.
pub type Broken = (&'static str, String);

/// Calls per client during each fault.
const CALLS: u64 = 20;
/// The same for mounts that contend. Their calls must last until the fault strikes.
const CONTENDED_CALLS: u64 = 120;
/// In the seeds from here on, the mounts write one file and one directory together.
pub const FIRST_CONTENDED_SEED: u64 = 1_000_000;
/// The longest that one host's fault may delay a write. A leader that loses its majority but not its clients takes longest.
const STALL_MAX: Duration = Duration::from_secs(6);

/// A deliberate way to lose data over a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// A resent command gets a new sequence number, so it runs twice.
    RenumberedRetry,
    /// A flush succeeds although the OSD lost the write in a restart.
    BlindFlush,
    /// A delayed drop removes a shard that was rebuilt meanwhile.
    UnfencedDrop,
    /// A voter that has lost its log votes at once. Only a directed scenario exposes it, so it is not in [`Bug::ALL`].
    ForgetfulVote,
}

impl Bug {
    pub const ALL: [(&str, Bug); 3] =
        [("renumbered-retry", Bug::RenumberedRetry), ("blind-flush", Bug::BlindFlush), ("unfenced-drop", Bug::UnfencedDrop)];
}

#[derive(Debug)]
struct Plan {
    hosts: usize,
    osds_per_host: u16,
    code: Code,
    lossy: bool,
    is_contended: bool,
    faults: [Fault; 2],
}

impl Plan {
    /// Consecutive seeds take turns with the first fault, so a few seeds cover every kind.
    fn draw(seed: u64, rng: &mut Rng) -> Plan {
        let kinds = Fault::ALL.len() as u64;
        let faults = [seed % kinds, rng.below(kinds)].map(|kind| Fault::ALL[kind as usize]);
        // The first layout has no spare OSD to drain to.
        let layouts = [(3, 2, Code::new(4, 2)), (3, 2, Code::new(2, 1)), (4, 1, Code::new(2, 1)), (3, 1, Code::new(1, 1))];
        let layout = if !faults.contains(&Fault::DelayedDrops) && rng.coin() { 0 } else { 1 + rng.below(3) as usize };
        let (hosts, osds_per_host, code) = layouts[layout];
        Plan { hosts, osds_per_host, code, lossy: seed.is_multiple_of(2), is_contended: seed >= FIRST_CONTENDED_SEED, faults }
    }
}

/// Runs one seed. With `keep`, the result holds the trace.
pub fn run(seed: u64, bug: Option<Bug>, keep: bool) -> Result<Report, Failure> {
    simulate(seed, bug, keep, async |world| {
        let mut rng = Rng::new(seed);
        let plan = Plan::draw(seed, &mut rng);
        world.trace.note(format_args!("{plan:?}"));
        world.build(plan.hosts, plan.osds_per_host, plan.code).await?;
        let (ledger, coverage) = (Ledger::default(), Arc::new(Mutex::new(Coverage::default())));
        let life = exercise(world, &plan, &ledger, &coverage, &mut rng).await?;
        let answered = life.events.iter().filter(|event| event.answered.is_some()).count();
        let unheard = life.events.len() - answered;

        ledger.verify(world).await?;
        world.await_redundancy().await?;
        // With full redundancy, any one host may fail.
        world.power_off(rng.below(plan.hosts as u64) as usize);
        world.leader().await?;
        ledger.verify(world).await?;
        checkers::judge(&[life], &audit(world).await?, 0)?;
        quotas::check_metadata(world).await?;

        let (mut coverage, messages) = (coverage.lock().clone(), world.network.stats());
        coverage.add("calls answered", answered as u64);
        coverage.add("files acknowledged", ledger.acknowledged() as u64);
        coverage.add("messages lost", messages.lost);
        coverage.add("messages repeated", messages.duplicated);
        coverage.add("messages delayed", messages.late);
        world.trace.note(format_args!("{messages:?}"));
        let (trace, lines, ms) = (world.trace.digest(), world.trace.lines(), world.clock.now_ns() / 1_000_000);
        Ok(Report { seed, trace, image: world.osd_digest(), answered, unheard, ms, coverage, lines })
    })
}

async fn audit(world: &World) -> Result<Audit, Broken> {
    let mount = world.mount("auditor", world::SHARED).await?;
    let audit = clients::look(&mount.vfs).await?;
    mount.vfs.shutdown().await.map_err(stuck)?;
    Ok(audit)
}

/// Runs two mounts, a gateway and the ledger through the plan's faults.
async fn exercise(world: &World, plan: &Plan, ledger: &Ledger, coverage: &Arc<Mutex<Coverage>>, rng: &mut Rng) -> Result<Life, Broken> {
    let power = Arc::new(Power::default());
    power.on(Vec::new());
    let recorder = Arc::new(Recorder::new(world.trace.clone(), power));
    let mounts = [world.mount(faults::FIRST_MOUNT, world::SHARED).await?, world.mount("second", world::SHARED).await?];
    let (writer, s3) = (world.mount("writer", ledger::BUCKET).await?, world.client("gateway").await?);
    ledger.fill(&writer.vfs, 4).await?;
    for fault in plan.faults {
        let mut calls = tokio::task::JoinSet::new();
        for (number, mount) in mounts.iter().enumerate() {
            let client = Mount::new(number, mount.vfs.clone(), recorder.clone(), rng.next_u64()).await.map_err(stuck)?;
            if plan.is_contended {
                calls.spawn(client.contend(CONTENDED_CALLS));
            } else {
                calls.spawn(client.run(CALLS));
            }
        }
        let backend = clients::Backend { meta: s3.meta(), objects: s3.objects(), code: plan.code, budget_bytes: host::BUDGET_BYTES };
        let mut gateway = Gateway::new(mounts.len(), backend, recorder.clone(), coverage.clone(), rng.next_u64()).await.map_err(stuck)?;
        // Heartbeats make idle virtual time expensive.
        gateway.pause_ms_max = 400;
        let door = gateway.door();
        calls.spawn(gateway.run(CALLS));
        world.set_faults(if plan.lossy { Faults { late_max: Duration::from_secs(10), ..Faults::lossy() } } else { Faults::default() });
        let over = Told::new(false);
        let strike = async {
            tokio::time::sleep(Duration::from_millis(500 + rng.below(2500))).await;
            world.trace.note(format_args!("fault: {fault:?}"));
            let struck = fault.strike(world, rng).await;
            over.tell(|over| *over = true);
            struck
        };
        let work = async { futures::join!(strike, ledger.write_until(&writer.vfs, &over), calls.join_all()).0 };
        liveness::within("the clients' calls", work, || recorder.waiting()).await??;
        world.set_faults(Faults::default());
        door.close().await;
        ledger.verify(world).await?;
        world.await_redundancy().await?;
    }
    let mut clean = true;
    for mount in mounts.iter().chain([&writer]) {
        clean &= mount.vfs.shutdown().await.is_ok();
    }
    let evicted: Vec<usize> = (0..mounts.len()).filter(|n| mounts[*n].vfs.metrics().vfs_evictions.get() > 0).collect();
    coverage.lock().add("mounts evicted", evicted.len() as u64);
    for mount in &mounts {
        coverage.lock().add("ranges claimed", mount.vfs.metrics().vfs_claimed_ranges.get());
        coverage.lock().add("names claimed", mount.vfs.metrics().vfs_claimed_names.get());
    }
    let events = recorder.take();
    let calm = !plan.lossy && plan.faults.iter().all(|fault| fault.is_transparent());
    if calm {
        let io_error = Answer::Unsure(holdfast_fs_vfs::Error::Io.to_string());
        let failed = events.iter().find(|event| event.client < mounts.len() && event.answer() == Some(&io_error));
        if failed.is_some() || !clean || !evicted.is_empty() || ledger.failed() > 0 {
            return Err(("availability", format!("evicted mounts {evicted:?}, {} failed files, failed call {failed:?}", ledger.failed())));
        }
        if ledger.slowest() > STALL_MAX {
            return Err(("availability", format!("writing one file took {:?}", ledger.slowest())));
        }
    }
    Ok(Life { begin: Audit::default(), events, end: if clean { End::Stopped } else { End::Killed }, evicted, calm, log: (0, 0) })
}

/// A step that should have worked did not.
pub fn stuck(why: impl std::fmt::Display) -> Broken {
    ("liveness", why.to_string())
}
