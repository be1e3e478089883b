//! Live: after the faults, the data regains its redundancy and replicas catch up, with the remedies that the manual names.

use super::facts;
use super::space::{may_be_full, reports};
use crate::history::End;
use crate::search::actions::{bulk, faults::Busy};
use crate::search::model::{site_of, twin_of};
use crate::search::run::Run;
use crate::search::site::{PATIENCE, Site, poll};
use crate::{Broken, stuck};
use holdfast_objstore_proto::meta::HoldChange;
use holdfast_objstore_proto::replication::ReplicationChange;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_secs(1);
/// The leader learns of a replaced OSD from its next probe. Until then, `status` still shows the old one.
const PROBE_WAIT: Duration = Duration::from_secs(2);
/// The operator tries the next remedy after this time.
const REMEDY_WAIT: Duration = Duration::from_secs(45);
const HEAL_TIME_MAX: Duration = Duration::from_secs(300);

pub async fn start_hosts(site: &Site) -> Result<(), Broken> {
    for host in (0..site.hosts()).filter(|host| !site.is_running(*host)) {
        let Some(_busy) = Busy::take(site, host) else { continue };
        site.stop(host, End::PowerCut).await?;
        site.start(host).await?;
    }
    Ok(())
}

/// `holdfast admin meta confirm`, once every host has joined the restored one. Only lost data justifies `--force`.
pub async fn confirm(run: &Run, site: &Site) -> Result<(), Broken> {
    let Some(world) = site.world() else { return Ok(()) };
    let is_back = |node: &holdfast_fs_node::NodeStatus| node.state == "up" || (0..site.hosts()).all(|host| world.node_id(host) != node.id);
    world.await_status("all hosts", |status| status.nodes.iter().all(is_back)).await?;
    let deadline = Instant::now() + REMEDY_WAIT;
    loop {
        let leader = site.leader().await?;
        let located = leader.locate_before_confirming().await.map_err(stuck)?;
        if located.in_doubt + located.missing + located.unreachable == 0 {
            run.count("restores confirmed without force");
            break;
        }
        // Restored metadata has the holds of older backups, whose data may be gone.
        if !site.hurt.borrow().is_empty() || leader.service.holds().is_ok_and(|holds| holds.len() > 1) {
            break;
        }
        if Instant::now() > deadline {
            return Err(stuck(format!("no data is lost, but `meta confirm` needs --force: {located:?}")));
        }
        sleep(5 * POLL).await;
    }
    world.confirm().await
}

/// Starts every host, and replaces the hurt disks that have failed, or with `all` every hurt disk. Returns whether it has replaced one.
async fn replace_disks(run: &Run, site: &Site, all: bool) -> Result<bool, Broken> {
    start_hosts(site).await?;
    let mut has_replaced = false;
    for disk in site.disks() {
        let (key, devices) = ((disk.host, disk.device), site.devices(disk.host));
        let has_failed = devices.is_lost(disk.device) || disk.state.as_ref().is_some_and(|state| state.failure().is_some());
        let is_home = site.process().is_some_and(|process| process.home.get() == disk.device);
        let is_due = site.hurt.borrow().contains(&key) && (has_failed || all && !is_home && !site.renewed.borrow().contains(&key));
        let Some(_busy) = is_due.then(|| Busy::take(site, disk.host)).flatten() else { continue };
        if !is_home {
            devices.lose(disk.device);
        }
        let replaced = site.replace(&disk, run.clock.now_ns()).await;
        run.note(format_args!("the remedy for {}: {replaced:?}", disk.osd));
        site.renewed.borrow_mut().extend(replaced.is_ok().then_some(key));
        has_replaced = true;
    }
    Ok(has_replaced)
}

pub async fn restore_service(run: &Run, site: &Site) -> Result<(), Broken> {
    replace_disks(run, site, false).await.map(drop)
}

/// Returns only with a failure.
pub async fn keep_in_service(run: &Run) -> Broken {
    loop {
        sleep(5 * POLL).await;
        for (_, site) in run.sites() {
            if let Err(broken) = restore_service(run, site).await {
                return broken;
            }
        }
    }
}

/// The operator deletes the ballast if `is_needed` holds after a minute. It ends only with an error.
pub async fn free_space_if(run: &Run, is_needed: impl Fn() -> bool) -> Broken {
    sleep(Duration::from_secs(60)).await;
    if is_needed() {
        run.note(format_args!("the operator frees space for a mapped page"));
        if let Err(broken) = bulk::remove_all_ballast(run).await {
            return broken;
        }
    }
    std::future::pending().await
}

async fn restart(run: &Run, site: &Site, host: usize) -> Result<(), Broken> {
    if site.process().is_some() {
        for mount in run.clients.all().into_iter().filter(|mount| site_of(mount.place) == run.number_of(site)) {
            run.unmount(mount).await?;
        }
    }
    crate::search::metrics::count(site, &mut run.coverage.lock());
    site.stop(host, End::Stopped).await?;
    site.start(host).await
}

/// The remedies for what `status` still reports: each of them must have been named there.
async fn try_remedies(run: &Run, site: &Site, reasons: &str) -> Result<(), Broken> {
    let number = run.number_of(site);
    run.note(format_args!("site {number} is not well: {reasons}"));

    let working = facts::working_disks(site);
    for disk in site.disks() {
        let _ = site.drain(disk.osd, false).await;
        if working.iter().all(|other| other.osd != disk.osd) {
            restart(run, site, disk.host).await?;
        }
    }

    if let Some((world, (_, leader))) = site.world().and_then(|world| Some((world, world.leading()?))) {
        // Restored metadata may know nodes and OSDs that have left since the backup.
        let status = leader.manager.status();
        for node in status.nodes.iter().filter(|node| (0..site.hosts()).all(|host| world.node_id(host) != node.id)) {
            let _ = site.change_map(holdfast_fs_node::Change::RemoveNode(node.id)).await;
        }
    }

    // Nothing can be deleted from a bucket that is a replica on both sites, so a full site must grow.
    let lacks_primary = |place| site_of(place) == number && run.primary_name(place).is_none() && run.primary_name(twin_of(place)).is_none();
    let must_grow = reasons.contains("no room") && may_be_full(run, number) && run.places().into_iter().any(lacks_primary);
    if reasons.contains("accept writes") || must_grow {
        let emptiest = (0..site.hosts())
            .filter_map(|host| Some((working.iter().filter(|disk| disk.host == host).count().checked_sub(1)?, host)))
            .min();
        if let Some((_, host)) =
            emptiest.filter(|_| site.disks().iter().all(|disk| disk.state.as_ref().is_some_and(|state| !state.draining())))
        {
            let added = site.add(host).await;
            run.note(format_args!("a further OSD: {added:?}"));
        }
    }

    super::harmless::check_holds(run).await?;
    if reasons.contains("hold") {
        run.model.borrow_mut().backups.retain(|_| number != 0);
    }
    // Restored metadata has the holds of older backups, whose data may be gone. `admin unreadable` names them.
    if reasons.contains("hold") || reasons.contains("lost more") {
        let is_wanted = |id: u64| run.model.borrow().backups.iter().any(|backup| backup.hold == id);
        for hold in run.query(number, |service| service.holds()).await?.unwrap_or_default().into_iter().filter(|hold| !is_wanted(hold.id)) {
            let _ = run.command(number, async |leader| leader.service.change_hold(HoldChange::Release { id: hold.id }).await).await?;
        }
    }

    if may_be_full(run, number) {
        super::kept::audit_histories(run).await?;
        super::bounded::drop_history(run).await?;
        bulk::remove_all_ballast(run).await?;
    }
    Ok(())
}

/// Waits for full redundancy.
pub async fn heal(run: &Run, site: &Site, is_thorough: bool) -> Result<(), Broken> {
    let (begun, mut remedied) = (Instant::now(), Instant::now());
    loop {
        replace_disks(run, site, is_thorough).await?;
        if site.process().is_some() && site.needs_restart.take() {
            // A new device gets its copy of the metadata log at the next start.
            restart(run, site, 0).await?;
        }
        if site.world().is_some() && !site.renewed.borrow().is_empty() {
            sleep(PROBE_WAIT).await;
        }
        site.leader().await?;
        if site.world().is_some_and(|world| (0..site.hosts()).any(|host| world.is_unconfirmed(host))) {
            confirm(run, site).await?;
        }

        let shown = site.status(0).await.ok_or_else(|| stuck("a host has stopped by itself"))?;
        let has_voters = site.world().is_none() || shown.tolerance.metadata.hosts > 0;
        let repair = site.leader().await?.repair.progress();
        if shown.is_ok && has_voters && repair.settled() && facts::working_disks(site).len() == site.disks().len() {
            break;
        }

        let reasons = format!("{:?}; {repair:?}", shown.reasons);
        if begun.elapsed() > HEAL_TIME_MAX {
            let lacking = facts::Facts::gather(site).await.and_then(|facts| facts.lacking());
            let number = run.number_of(site);
            let osds = reports(run, number);
            return Err(("Live", format!("site {number} does not heal: {reasons}; up: {:?}; {lacking:?}; the OSDs: {osds:?}", shown.up)));
        }

        if remedied.elapsed() > REMEDY_WAIT {
            try_remedies(run, site, &reasons).await?;
            remedied = Instant::now();
        }
        sleep(POLL).await;
    }

    let (disks, renewed) = (site.disks(), site.renewed.take());
    site.hurt.borrow_mut().retain(|key| !renewed.contains(key) && disks.iter().any(|disk| (disk.host, disk.device) == *key));
    site.is_whole.set(true);
    Ok(())
}

/// A fault can excuse a failed sync. On a healed cluster, each mount must still commit or drop all that it holds.
pub async fn check_write_back(run: &Run) -> Result<(), Broken> {
    for mount in run.clients.all() {
        let drained = poll(PATIENCE, || (!mount.vfs.has_unsynced()).then_some(()));
        if mount.access.power.during(drained).await == Some(None) {
            return Err(("Live", format!("{} does not finish its write-back", mount.address)));
        }
    }
    Ok(())
}

/// Each replica of a primary finishes a round, with a resync if it asks for one, and then has its source's state.
pub async fn check_rounds(run: &Run) -> Result<(), Broken> {
    for place in run.places().into_iter().filter(|place| run.primary_name(*place).is_none() && run.primary_name(twin_of(*place)).is_some())
    {
        let (site, bucket, mut failure) = (site_of(place), run.bucket_name(place).expect("it is listed"), None);
        for is_resync in [false, true] {
            let _ = run
                .command(site, async |leader| {
                    leader.service.change_replica(&bucket, |_| ReplicationChange::RequestRound { is_resync }).await
                })
                .await?;
            let status = || run.site(site).background()?.service.replica_status(&bucket).ok();
            let ended = poll(HEAL_TIME_MAX, || status().filter(|status| status.failure.is_some() || !status.replica.has_request())).await;
            failure = ended.map_or(Some("the round does not end".into()), |status| status.failure);
            if !failure.as_ref().is_some_and(|why| why.contains("--resync")) {
                break;
            }
        }

        let has_cause = |why: &String| {
            (why.contains("space") || why == "this cluster is full") && may_be_full(run, site)
                || why.contains("retention")
                || why.contains("quota") && run.model.borrow().buckets[&place].has_quota
        };
        match failure {
            None => super::kept::audit_replica(run, place, true).await?,
            Some(why) if has_cause(&why) => {}
            Some(why) => return Err(("Live", format!("the replica at place {place} does not catch up: {why}"))),
        }
    }
    Ok(())
}
