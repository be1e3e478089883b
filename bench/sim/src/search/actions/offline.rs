//! `holdfast disk offline` and `holdfast disk online`. Neither excuses an error.

use super::disks::{admit, choose};
use crate::Broken;
use crate::search::excuses::Victim;
use crate::search::feature::Feature;
use crate::search::plan::Values;
use crate::search::properties::facts::Facts;
use crate::search::properties::{self, live};
use crate::search::run::Run;
use crate::search::site::{Disk, PATIENCE, Site};
use futures::future::join_all;
use holdfast_fs_node::osds::offline::{Cluster, Host, bring_online, take_offline};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const RETRY_AFTER: Duration = Duration::from_secs(2);
/// The simulated network can lose the request for the check without breaking its connection. Every other step ends sooner.
const CHECK_WAIT: Duration = Duration::from_secs(150);

/// One disk is offline beside the next steps. Its rebuild starts after `delay` seconds.
pub async fn one(run: &Run, step: &Values) -> Result<(), Broken> {
    let site = run.site(0);
    let Some(disk) = choose(site, step.index("disk")) else { return Ok(()) };
    let key = (disk.host, disk.device);
    let was_hurt = site.hurt.borrow().contains(&key);
    // An outage that must stay hidden from programs may still be about to strike.
    let is_outage_hidden = site.world().is_some() && !site.is_whole.get() && run.excuses.cause(Victim::Site(0)).is_none();
    if is_outage_hidden || !admit(site, disk.host, disk.device) {
        return Ok(());
    }
    // The disk counts against the parity until repair has caught up. It needs no replacement unless a fault hits it.
    if !was_hurt {
        site.renewed.borrow_mut().insert(key);
    }
    if close(run, &disk, Duration::from_secs(step.get("delay"))).await {
        sleep(Duration::from_secs(step.get("seconds"))).await;
    }
    reopen(run, &disk).await
}

/// Asks for every disk, first at once and then in turn. Only the product's checks keep the data readable.
pub async fn all(run: &Run, step: &Values) -> Result<(), Broken> {
    properties::settle(run, true).await?;
    let site = run.site(0);
    let mut disks = site.disks();
    // A hurt disk may hide damage.
    if disks.is_empty() || !site.hurt.borrow().is_empty() {
        return Ok(());
    }

    let first = step.index("disk") % disks.len();
    disks.rotate_left(first);
    join_all(disks.iter().map(|disk| close(run, disk, PATIENCE))).await;
    for disk in &disks {
        close(run, disk, PATIENCE).await;
    }

    let unreadable = async || {
        let facts = Facts::gather(site).await?;
        let stripe = facts.stripes.iter().find(|stripe| facts.tolerance(stripe, None).is_none())?;
        Some(format!("offline disks have made {stripe:?} unreadable"))
    };
    // The facts are no snapshot, so they can lack a stripe that was written a moment ago.
    properties::truthful::eventually(RETRY_AFTER, unreadable).await.map_err(|why| ("Kept", why))?;

    properties::truthful::inspect(run, step).await?;
    for disk in &disks {
        reopen(run, disk).await?;
    }
    live::heal(run, site, false).await
}

async fn close(run: &Run, disk: &Disk, delay: Duration) -> bool {
    let outcome =
        on_host(run.site(0), disk.host, async |host, cluster| timeout(CHECK_WAIT, take_offline(host, cluster, disk.osd, delay)).await?)
            .await;
    run.note(format_args!("{} offline: {outcome:?}", disk.osd));
    if outcome.is_ok() {
        run.count("disks taken offline");
        run.effect_at(0, Feature::Degraded);
    }
    outcome.is_ok()
}

/// A sound disk must return. One that a fault has hit may be refused, and is replaced later.
async fn reopen(run: &Run, disk: &Disk) -> Result<(), Broken> {
    let site = run.site(0);
    let key = (disk.host, disk.device);
    let deadline = Instant::now() + PATIENCE;
    let is_offline = |now: &Disk| now.osd == disk.osd && now.state.as_ref().is_some_and(|state| state.is_offline());
    while !site.is_running(disk.host) || site.disks().iter().any(is_offline) {
        let outcome = on_host(site, disk.host, async |host, cluster| bring_online(host, cluster, disk.osd).await).await;
        run.note(format_args!("{} online: {outcome:?}", disk.osd));
        match outcome {
            Ok(_) => run.count("disks brought online"),
            Err(_) if site.hurt.borrow().contains(&key) && !site.renewed.borrow().contains(&key) => break,
            Err(why) if Instant::now() > deadline => return Err(("Live", format!("{} does not come online: {why}", disk.osd))),
            Err(_) => {
                sleep(RETRY_AFTER).await;
                live::start_hosts(site).await?;
            }
        }
    }
    Ok(())
}

async fn on_host(
    site: &Site,
    host: usize,
    command: impl AsyncFnOnce(&dyn Host, Cluster<'_>) -> anyhow::Result<String>,
) -> Result<String, String> {
    let power = site.devices(host).power().clone();
    let outcome = if let Some(world) = site.world() {
        let node = world.running(host).ok_or("the host is down")?;
        power.during(Box::pin(command(&*world.hardware(host), Cluster::Networked(&node)))).await
    } else {
        let running = site.process().and_then(|process| process.running()).ok_or("the process is down")?;
        power.during(Box::pin(command(&*running, Cluster::Single(&running.single)))).await
    };
    outcome.ok_or("the host has stopped")?.map_err(|e| format!("{e:#}"))
}
