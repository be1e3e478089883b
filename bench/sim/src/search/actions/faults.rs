//! Faults of hosts, of the network and of mounts. Each ends by itself.

use crate::Broken;
use crate::history::End;
use crate::multinode::World;
use crate::search::excuses::Victim;
use crate::search::feature::Feature;
use crate::search::model::site_of;
use crate::search::mounts::{MOUNTS, Mount};
use crate::search::plan::Values;
use crate::search::run::Run;
use crate::search::site::Site;
use crate::search::{metrics, properties};
use holdfast_meta_server::Release;
use holdfast_objstore_rpc::sim::Faults;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A power cut that waits for a number of steps comes after this time at the latest.
const STEPS_WAIT: Duration = Duration::from_secs(2);
/// A stall ends unused if the mount invalidates nothing for this time.
const STALL_WAIT: Duration = Duration::from_secs(10);
const LATE_MAX: Duration = Duration::from_secs(10);

/// Keeps other steps from stopping, starting or changing a host.
pub struct Busy<'a>(&'a Site, usize);

impl<'a> Busy<'a> {
    pub fn take(site: &'a Site, host: usize) -> Option<Busy<'a>> {
        let is_free = site.busy.borrow_mut().insert(host);
        is_free.then(|| Busy(site, host))
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.busy.borrow_mut().remove(&self.1);
    }
}

/// The first number that means the leader.
pub const LEADER: u64 = 4;

/// Half of the numbers mean the leader.
pub fn choose_host(site: &Site, number: usize) -> usize {
    site.world().and_then(World::leading).filter(|_| number as u64 >= LEADER).map_or(number % site.hosts(), |(host, _)| host)
}

/// Notes an outage. The guarantees hide the loss of one host from programs, if nothing else is wrong and the layout protects the codes.
/// Returns whether they hide this one.
pub fn begin_outage(run: &Run, site: &Site, is_one_host: bool) -> Result<bool, Broken> {
    metrics::count(site, &mut run.coverage.lock());
    let is_protected = site.world().is_some() && site.protected_hosts(&site.codes.borrow()) > 0 && site.hurt.borrow().is_empty();
    let is_hidden = site.is_whole.replace(false) && is_one_host && is_protected;
    // The clients of a single process die with it, and their successors have no cause to fail.
    if !is_hidden && (site.world().is_some() || !site.hurt.borrow().is_empty()) {
        run.excuse_site(site, "an outage exceeds the tolerance");
    }
    run.effect_at(run.number_of(site), Feature::Outages);
    properties::harmless::check_placements(run).map(|()| is_hidden)
}

fn seconds(step: &Values) -> Duration {
    Duration::from_millis(1000 * step.get("seconds") + step.rng().below(1000))
}

/// One start in four loses the power again while it recovers.
async fn start_again(site: &Site, host: usize, step: &Values) -> Result<(), Broken> {
    if site.process().is_some() && step.get("seed").is_multiple_of(4) {
        site.devices(host).power().cut_after(1 << step.rng().below(9));
        site.start(host).await?;
        site.stop(host, End::PowerCut).await?;
    }
    site.start(host).await
}

/// The power goes, or the process is killed, after so many operations of its devices and local clients.
pub async fn power_cut(run: &Run, step: &Values) -> Result<(), Broken> {
    let site = run.site(step.index("site"));
    let host = choose_host(site, step.index("host"));
    let Some(_busy) = Busy::take(site, host).filter(|_| site.is_running(host)) else { return Ok(()) };
    let is_hidden = begin_outage(run, site, true)?;
    site.may_drop_writes.set(site.may_drop_writes.get() || site.world().is_some() && !is_hidden);
    let power = site.devices(host).power().clone();
    power.cut_after(step.get("steps") + step.rng().below(step.get("steps") + 1));
    let _ = timeout(if step.is("steps") { STEPS_WAIT } else { Duration::ZERO }, power.gone()).await;
    site.stop(host, if step.is("kill") { End::Killed } else { End::PowerCut }).await?;
    // Its peers get timeouts instead of refused connections.
    let silent = site.world().filter(|_| step.get("seed").is_multiple_of(2)).inspect(|world| world.network.isolate(&World::address(host)));
    sleep(if site.world().is_some() { seconds(step) } else { seconds(step) / 10 }).await;
    silent.inspect(|world| world.network.rejoin(&World::address(host)));
    start_again(site, host, step).await
}

/// All hosts lose the power at once, while remote clients keep running.
pub async fn blackout(run: &Run, step: &Values) -> Result<(), Broken> {
    let site = run.site(0);
    let hosts = Vec::from_iter((0..site.hosts()).filter_map(|host| Some((host, Busy::take(site, host)?))));
    begin_outage(run, site, false)?;
    site.may_drop_writes.set(site.may_drop_writes.get() || site.world().is_some());
    for (host, _) in &hosts {
        site.stop(*host, End::PowerCut).await?;
    }
    sleep(seconds(step)).await;
    for (host, _) in &hosts {
        start_again(site, *host, step).await?;
    }
    Ok(())
}

/// A planned restart. A networked host waits for `ok-to-stop`, and a single process shuts down its mounts first.
pub async fn restart(run: &Run, step: &Values) -> Result<(), Broken> {
    let site = run.site(step.index("site"));
    let (number, host) = (run.number_of(site), choose_host(site, step.index("host")));
    let Some(_busy) = Busy::take(site, host).filter(|_| site.is_running(host)) else { return Ok(()) };
    if site.world().is_some() {
        if !site.may_stop(host).await {
            return Ok(());
        }
        begin_outage(run, site, true)?;
        site.stop(host, End::Killed).await?;
        return site.start(host).await;
    }
    let (_operator, mut gates) = (run.operator.lock().await, Vec::new());
    for place in run.places().into_iter().filter(|place| site_of(*place) == number) {
        gates.push(run.exclusive(place, true).await?);
    }
    run.stop_gateway(number).await;
    metrics::count(site, &mut run.coverage.lock());
    site.stop(0, End::Stopped).await?;
    run.effect_at(number, Feature::Operating);
    site.start(0).await
}

/// Cuts a host off from the other hosts (0), from everybody (1), or from one host in one direction (2).
pub async fn partition(run: &Run, step: &Values) -> Result<(), Broken> {
    let site = run.site(0);
    let (Some(world), host) = (site.world(), choose_host(site, step.index("host"))) else { return Ok(()) };
    begin_outage(run, site, true)?;
    let (own, others) = (World::address(host), (1..site.hosts()).map(|step| World::address((host + step) % site.hosts())));
    let cuts: Vec<_> = match step.get("how") {
        2 => others.take(1).map(|other| (own.clone(), other)).collect(),
        _ => others.flat_map(|other| [(own.clone(), other.clone()), (other, own.clone())]).collect(),
    };
    cuts.iter().for_each(|(from, to)| world.network.cut(from, to));
    if step.get("how") == 1 {
        world.network.isolate(&own);
    }
    sleep(seconds(step)).await;
    cuts.iter().for_each(|(from, to)| world.network.reconnect(from, to));
    world.network.rejoin(&own);
    Ok(())
}

/// Messages are lost, repeated and delayed.
pub async fn lossy(run: &Run, step: &Values) -> Result<(), Broken> {
    let Some(world) = run.site(0).world() else { return Ok(()) };
    begin_outage(run, run.site(0), false)?;
    world.network.set_faults(Faults { late_max: LATE_MAX, ..Faults::lossy() });
    sleep(seconds(step)).await;
    world.network.set_faults(run.calm_network());
    sleep(LATE_MAX).await;
    Ok(())
}

pub fn strike(run: &Run, slot: usize) -> Option<Rc<Mount>> {
    let mount = run.clients.running(slot)?;
    let author = run.author(&mount);
    run.model.borrow_mut().sessions[author].is_struck = true;
    run.excuse(Victim::Mount(mount.number), "the mount is struck");
    run.planted.strike(mount.number);
    run.effect(mount.place, Feature::LostMounts);
    Some(mount)
}

/// Kills the remote mounts in the mask. Local mounts die with their process.
pub async fn crash(run: &Run, step: &Values) -> Result<(), Broken> {
    for mount in (0..MOUNTS).filter(|slot| step.get("mounts") >> slot & 1 == 1).filter_map(|slot| strike(run, slot)) {
        if mount.access.group.is_some() {
            return power_cut(run, &Values(vec![("site", site_of(mount.place) as u64), ("kill", 1), ("seed", step.get("seed"))])).await;
        }
        mount.access.power.cut();
    }
    Ok(())
}

/// A remote mount loses the network. A local one hangs on its way to the OSDs. Each goes on later with what it had in hand.
/// With `evict`, the operator evicts it meanwhile.
pub async fn isolate(run: &Run, step: &Values) -> Result<(), Broken> {
    let Some(mount) = strike(run, step.index("mount")) else { return Ok(()) };
    let world = run.site(site_of(mount.place)).world();
    world.map_or_else(|| mount.objects.hang(true), |world| world.network.isolate(&mount.address));
    if step.is("evict") {
        sleep(seconds(step) / 4).await;
        evict(run, &Values(vec![("mount", step.get("mount"))])).await?;
    }
    sleep(seconds(step)).await;
    world.map_or_else(|| mount.objects.hang(false), |world| world.network.rejoin(&mount.address));
    Ok(())
}

/// The kernel takes `seconds` over a mount's next invalidation, as it does for a locked page. With `evict`, the operator evicts the
/// mount meanwhile. Its programs go on.
pub async fn stall_kernel(run: &Run, step: &Values) -> Result<(), Broken> {
    let Some(mount) = run.clients.running(step.index("mount")) else { return Ok(()) };
    let (has_begun, end) = mount.kernel.stall();
    if !timeout(STALL_WAIT, has_begun).await.is_ok_and(|sent| sent.is_ok()) {
        return Ok(());
    }
    strike(run, step.index("mount"));
    run.count("invalidations stalled");
    mount.stalled_session.set(Some(mount.vfs.session_id()));
    if step.is("evict") {
        evict(run, &Values(vec![("mount", step.get("mount"))])).await?;
    }
    sleep(seconds(step)).await;
    // The mount may have begun another session, which the same invalidation holds up.
    strike(run, step.index("mount"));
    mount.stalled_session.set(None);
    drop(end);
    Ok(())
}

/// `holdfast admin evict`. Only a mount that is known to be dead may lose its locks and delegations at once.
pub async fn evict(run: &Run, step: &Values) -> Result<(), Broken> {
    let Some(mount) = strike(run, step.index("mount")) else { return Ok(()) };
    let (session, is_dead) = (mount.vfs.session_id(), step.is("now") && mount.access.group.is_none());
    if is_dead {
        mount.access.power.cut();
    }
    let release = if is_dead { Release::Now } else { Release::AfterLease };
    run.command(site_of(mount.place), async |leader| leader.service.evict(session, release, Duration::from_secs(60)).await).await.map(drop)
}
