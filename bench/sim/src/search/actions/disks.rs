//! Faults of disks, and the operator's changes of OSDs and hosts.

use super::faults::{Busy, begin_outage, choose_host};
use crate::Broken;
use crate::devices::{Mischief, Pace};
use crate::history::End;
use crate::search::feature::Feature;
use crate::search::metrics;
use crate::search::plan::Values;
use crate::search::run::Run;
use crate::search::site::{Disk, Site, poll};
use holdfast_objstore_client::remote::planted::is_drop;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_repair::Depth;
use holdfast_objstore_rpc::Service;
use holdfast_objstore_rpc::sim::{Direction, Verdict};
use std::time::Duration;
use tokio::time::sleep;

/// The kinds of [`hurt`].
pub const HURTS: u64 = 15;

pub fn choose(site: &Site, number: usize) -> Option<Disk> {
    let disks = site.disks();
    disks.get(number % disks.len().max(1)).cloned()
}

/// Counts a device as hurt, unless the guarantees do not cover one more.
///
/// A write survives the loss of one device at once, and of M once it has all its shards. During an outage it may never get them.
/// The metadata of a single process needs more than half of the devices, or half including the first.
pub fn admit(site: &Site, host: usize, device: usize) -> bool {
    let mut hurt = site.hurt.borrow_mut();
    let most = match site.process() {
        Some(_) if site.lacks_first.get() || device == 0 => (site.disks().len().min(site.setup.osds).max(1) - 1) / 2,
        Some(_) => site.setup.osds / 2,
        None => 1,
    };
    let is_admitted = hurt.contains(&(host, device)) || hurt.len() < most.saturating_sub(site.removed_hurt.get()).min(site.parity());
    if is_admitted {
        hurt.insert((host, device));
        site.renewed.borrow_mut().remove(&(host, device));
        site.lacks_first.set(site.lacks_first.get() || device == 0);
    }
    is_admitted
}

/// One OSD alone takes no writes, and a draining one takes none either.
fn note_lone_osd(run: &Run, site: &Site, drained: Option<OsdId>) {
    // The host of a drained OSD hears of that a moment later.
    let is_leaving = |disk: &Disk| Some(disk.osd) == drained || disk.state.as_ref().is_some_and(|state| state.draining());
    let staying = site.disks().iter().filter(|disk| !is_leaving(disk)).count();
    if staying == 2 && !site.hurt.borrow().is_empty() {
        run.excuse_site(site, "one of only two OSDs is hurt");
        site.may_drop_writes.set(site.may_drop_writes.get() || site.process().is_some());
    }
}

pub async fn hurt(run: &Run, step: &Values) -> Result<(), Broken> {
    let (site, mut rng, how) = (run.site(step.index("site")), step.rng(), step.get("how"));
    let Some(Disk { host, device, .. }) = choose(site, step.index("disk")) else { return Ok(()) };
    let (devices, running) = (site.devices(host), site.process().and_then(|process| process.running()));

    // The database of a single process is there or not. What it holds is right.
    let is_home = site.process().is_some_and(|process| process.home.get() == device) && how < 12;
    // A full OSD without a reserve takes no snapshot of the metadata. `status` then warns that the database is the only copy.
    let is_covered = || running.as_ref().and_then(|running| running.service.status().snapshot).is_none_or(|snapshot| snapshot.covers);
    if is_home && site.setup.capacity_bytes < 16 * site.setup.segment_bytes && !is_covered() {
        return Ok(());
    }
    let busy = is_home.then(|| Busy::take(site, host));
    if matches!(busy, Some(None)) || is_home && site.setup.osds <= usize::from(site.setup.code.m) + 1 || !admit(site, host, device) {
        return Ok(());
    }

    run.effect_at(run.number_of(site), Feature::Degraded);
    note_lone_osd(run, site, None);
    // A device that hangs for long can cost a local mount its session.
    if !site.is_whole.get() || is_home || site.process().is_some() && how >= 10 {
        run.excuse_site(site, "a disk fails during an outage, has the database, or hangs");
    }

    let time = Duration::from_millis(100 + rng.below(40_000));
    match (if is_home { how % 4 } else { how }, &running) {
        (0..3, _) | (3, None) => devices.lose(device),
        (3, _) => devices.go_away(device),
        (4..6, _) => (0..1 + rng.below(8)).for_each(|_| devices.rot(device, &mut rng)),
        (6, _) => devices.lie(device),
        (7, _) => {
            devices.misbehave(device, Mischief { lost: rng.below(30), astray: rng.below(10), short: rng.below(10), misread: rng.below(10) })
        }
        (8, _) => (0..1 + rng.below(3)).for_each(|_| devices.fail_soon(device, &mut rng)),
        (9, _) => devices.will_go_back(device),
        (10, _) => {
            devices.set_pace(device, Pace { percent: 100, ms_max: 20 + rng.below(2000) });
            sleep(time).await;
            devices.calm(device);
        }
        (12, Some(running)) => {
            running.network.cut(device, true);
            sleep(time).await;
            running.network.cut(device, false);
        }
        (13.., Some(running)) => {
            running.network.delay(device, 20 + rng.below(80), time.as_millis() as u64);
            sleep(Duration::from_secs(15)).await;
            running.network.delay(device, 0, 0);
            sleep(time).await;
        }
        _ => {
            devices.hang(device, true);
            sleep(time).await;
            devices.hang(device, false);
        }
    }

    if is_home {
        // The service answers nothing that counts any more, and is killed.
        sleep(Duration::from_millis(rng.below(200))).await;
        site.stop(host, End::Killed).await?;
        site.start(host).await?;
    }
    Ok(())
}

/// Drains an OSD (0), takes it back (1), drains and removes it (2), adds one (3), or replaces one (4).
pub async fn change(run: &Run, step: &Values) -> Result<(), Broken> {
    let site = run.site(0);
    let Some(disk) = choose(site, step.index("disk")) else { return Ok(()) };
    let is_home = site.process().is_some_and(|process| process.home.get() == disk.device);

    let changed = match step.get("how") {
        0 => site.drain(disk.osd, true).await.inspect(|_| note_lone_osd(run, site, Some(disk.osd))),
        1 => site.drain(disk.osd, false).await,
        2 => {
            let _ = site.drain(disk.osd, true).await.inspect(|_| note_lone_osd(run, site, Some(disk.osd)));
            sleep(Duration::from_secs(3 + step.rng().below(20))).await;
            let Some(_busy) = Busy::take(site, disk.host) else { return Ok(()) };
            site.remove(&disk).await
        }
        3 => {
            let Some(_busy) = Busy::take(site, disk.host) else { return Ok(()) };
            site.add(disk.host).await
        }
        // Without parity the cluster must refuse it. Otherwise its data is gone, as if the device had failed.
        _ => {
            let Some(_busy) = Busy::take(site, disk.host).filter(|_| site.parity() == 0 || !is_home && admit(site, disk.host, disk.device))
            else {
                return Ok(());
            };
            site.replace(&disk, step.get("seed")).await
        }
    };

    run.note(format_args!("{}: {changed:?}", disk.osd));
    if changed.is_ok() {
        run.count(["osds drained", "drains ended", "osds removed", "osds added", "osds replaced"][step.index("how").min(4)]);
        run.effect_at(0, Feature::Operating);
        run.placements.clear();
    }
    Ok(())
}

pub async fn scrub(run: &Run, step: &Values) -> Result<(), Broken> {
    let site = run.site(step.index("site"));
    let Some(leader) = site.background() else { return Ok(()) };
    leader.repair.scrub(if step.is("deep") { Depth::Deep } else { Depth::Light });
    // The scrub's worker shows its work only while a pass is under way.
    for pause_ms in [1, 4, 20, 100] {
        sleep(Duration::from_millis(pause_ms)).await;
        metrics::count(site, &mut run.coverage.lock());
    }
    Ok(())
}

/// A networked host loses all its disks and joins again, after (0) or before (1) its old node is removed. With 2 it loses only its metadata.
pub async fn wipe(run: &Run, step: &Values) -> Result<(), Broken> {
    let site = run.site(0);
    let (Some(world), host) = (site.world(), choose_host(site, step.index("host"))) else { return Ok(()) };
    let is_covered = site.is_whole.get() && site.hurt.borrow().is_empty() && site.protected_hosts(&site.codes.borrow()) > 0;
    // No other host stops meanwhile, because joining needs a leader.
    let Some(_busy) = (0..site.hosts()).map(|host| Busy::take(site, host)).collect::<Option<Vec<_>>>().filter(|_| is_covered) else {
        return Ok(());
    };

    begin_outage(run, site, true)?;
    site.hurt.borrow_mut().insert((host, 0));
    run.effect_at(0, Feature::Degraded);

    if step.get("how") == 2 {
        world.fail_metadata_disk(host);
        sleep(Duration::from_secs(step.rng().below(25))).await;
        world.lose_metadata(host).await?;
        return world.power_on(host).await;
    }

    let (old, roles, osds) = (world.node_id(host), world.roles(host), world.osds(host).len() as u16);
    let remove = async || {
        while world.leading().is_none_or(|(_, leader)| leader.manager.status().nodes.iter().any(|node| node.id == old)) {
            let removed = site.change_map(holdfast_fs_node::Change::RemoveNode(old)).await;
            run.note(format_args!("{old}: {removed:?}"));
            sleep(Duration::from_secs(3)).await;
        }
    };

    site.stop(host, End::PowerCut).await?;
    run.placements.clear();
    if step.get("how") == 0 {
        let _ = tokio::time::timeout(Duration::from_secs(20), remove()).await;
    }

    while let Err((_, why)) = world.join(host, roles, osds).await {
        run.note(format_args!("h{host} cannot join: {why}"));
        site.stop(host, End::Killed).await?;
        sleep(Duration::from_secs(3)).await;
    }

    remove().await;
    run.count("hosts replaced");
    Ok(())
}

/// The requests that drop shards are held back while OSDs are drained and taken back, so they arrive after the shards have returned.
pub async fn hold_drops(run: &Run, step: &Values) -> Result<(), Broken> {
    let site = run.site(0);
    let (Some(world), Some(disk)) = (site.world(), choose(site, step.index("disk"))) else { return Ok(()) };
    world.network.intercept(|message| match message.service == Service::Shard && message.direction == Direction::Request {
        true if is_drop(message.request) => Verdict::Hold,
        _ => Verdict::Deliver,
    });
    let has_drops = site.drain(disk.osd, true).await.is_ok()
        && poll(Duration::from_secs(20), || (world.network.held() > 0).then_some(())).await.is_some();
    sleep(Duration::from_secs(3)).await;
    world.network.clear_intercept();
    let _ = site.drain(disk.osd, false).await;
    let others = (site.disks().len() as u64).saturating_sub(1).max(1);
    if let Some(other) = choose(site, step.index("disk") + 1 + step.rng().below(others) as usize).filter(|_| has_drops)
        && site.drain(other.osd, true).await.is_ok()
    {
        sleep(Duration::from_secs(8)).await;
        let _ = site.drain(other.osd, false).await;
        // The scan that follows a change of the map would repair the damage unseen.
        sleep(Duration::from_secs(5)).await;
    }
    world.network.release();
    Ok(())
}
