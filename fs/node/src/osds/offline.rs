//! Takes a local OSD offline and brings it online, in the order that survives a crash.
//!
//! The cluster file decides whether an OSD is offline. It says so only after the metadata has left the disk, and before the OSD closes.
//! An offline OSD keeps its shards. Nothing here deletes or formats anything.

use super::{OsdAuthority, OsdTable, Single, steps};
use crate::node::{Node, fault_of};
use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::future::join_all;
use holdfast_meta_manager::MAINTENANCE_MAX;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::units::format_duration;
use holdfast_objstore_host::layout::{Layout, OsdPlace};
use holdfast_objstore_host::osd::Opened;
use holdfast_objstore_host::state::{OsdState, PATIENCE};
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_repair::Begun;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::MutexGuard;
use tokio::time::timeout;

/// Later reports follow by themselves, so a command waits only this long for the metadata.
const REPORT_WAIT: Duration = Duration::from_secs(5);

/// The machine's part, on real or simulated devices.
pub trait Host: Sync {
    fn osds(&self) -> &OsdTable;
    fn wall_ns(&self) -> u64;
    /// Moves the metadata database, if only this OSD keeps its directory in use.
    fn move_database(&self, osd: OsdId) -> BoxFuture<'_, Result<()>>;
    /// Moves the copies of the metadata to where `layout` says. Returns other directories that they still rely on.
    fn move_copies<'a>(&'a self, _layout: &'a Layout) -> BoxFuture<'a, Vec<PathBuf>> {
        Box::pin(async { Vec::new() })
    }
    /// Opens an OSD as a startup does, and returns it with its path. It updates `place` if the device has a new name.
    fn open<'a>(&'a self, place: &'a mut OsdPlace) -> BoxFuture<'a, Result<(PathBuf, Opened)>>;
    /// An OSD has left or entered service.
    fn on_changed(&self) {}
    /// Releases whatever else is open on the disk of an offline OSD.
    fn release(&self, _osd: OsdId) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
    /// Updates the other files on a disk that is back.
    fn refresh(&self, _osd: OsdId) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

/// Who decides whether the cluster can do without an OSD.
#[derive(Clone, Copy)]
pub enum Cluster<'a> {
    Single(&'a Single),
    Networked(&'a Node),
}

/// Closes an OSD, and delays its rebuild by `lasts`. For an offline OSD it sets a new delay. Returns the message for the operator.
pub async fn take_offline(host: &dyn Host, cluster: Cluster<'_>, id: OsdId, lasts: Duration) -> Result<String> {
    ensure!(lasts <= MAINTENANCE_MAX, "a rebuild waits for at most 7 days; repeat the command to extend that");
    let table = host.osds();
    let _one = table.begin_change().await?;
    let state = table.known(id)?;
    let mark = |place: &mut OsdPlace| place.life.offline_until_ns = Some(host.wall_ns() + lasts.as_nanos() as u64);
    let survivor = table.partner_of(id).filter(|partner| partner.failure().is_none());
    let message = match &survivor {
        Some(survivor) => format!("{id} is offline; until it is online or replaced, {} has the only copy of all data", survivor.id),
        None if state.draining() => format!("{id} is offline; its drain continues from the other OSDs"),
        None => format!("{id} is offline; its shards are rebuilt elsewhere unless it is online within {}", format_duration(lasts)),
    };
    if let Some(until_ns) = table.offline_until_ns(id) {
        ensure!(host.wall_ns() < until_ns, "{id} is offline already, and its rebuild has begun; nothing was changed");
        table.write(edit(id, mark))?;
        cluster.report().await;
        return Ok(message);
    }
    // Of two OSDs, this is the operator's consent to writes with one copy.
    let failure = state.failure();
    if let Some(why) = failure.as_ref().filter(|_| survivor.is_none()) {
        bail!("{id} is out of service already: {why}; nothing was changed");
    }
    let refusal = || format!("{id} cannot go offline now");
    probe_others(table, id).await.with_context(refusal)?;
    let _permission = if failure.is_none() { cluster.permit(id).await.with_context(refusal)? } else { None };
    host.move_database(id).await.with_context(refusal)?;

    let mut without = table.layout();
    without.change(edit(id, mark));
    let needed = host.move_copies(&without).await;
    // The log cannot be rearranged while a disk hangs, and it has left that disk behind by itself.
    let marked = match needed.is_empty() || state.hangs() || state.is_late() {
        true => table.write(edit(id, mark)),
        false => Err(anyhow!("the metadata log relies on {}, and no other device could take that over", steps::names(&needed))),
    };
    if let Err(error) = marked {
        host.move_copies(&table.layout()).await;
        return Err(error.context(refusal()));
    }
    // The leader learns of the delay before it misses the OSD.
    cluster.report().await;
    close(host, cluster, &state).await?;
    Ok(message)
}

/// Puts an offline OSD into service with the shards that it has. Repair adds those that it has missed.
pub async fn bring_online(host: &dyn Host, cluster: Cluster<'_>, id: OsdId) -> Result<String> {
    let table = host.osds();
    let _one = table.begin_change().await?;
    let state = table.known(id)?;
    match state.failure() {
        None => return Ok(format!("{id} is online already; nothing was changed")),
        Some(why) => ensure!(
            table.offline_until_ns(id).is_some(),
            "{id} was not taken offline, but is out of service: {why}; restart Holdfast, or replace it"
        ),
    }
    ensure!(!table.is_closing(id), "{id} stays offline: its disk has not answered the requests from before; wait, or restart Holdfast");
    if let Err(error) = reopen(host, cluster, &state).await {
        host.release(id).await;
        return Err(error.context(format!("{id} stays offline")));
    }
    host.on_changed();
    if let Cluster::Single(single) = cluster {
        single.on_returned(&*table.known(id)?);
    }
    host.refresh(id).await;
    cluster.report().await;
    Ok(format!("{id} is online; repair adds the shards that it has missed"))
}

async fn close(host: &dyn Host, cluster: Cluster<'_>, state: &OsdState) -> Result<()> {
    let table = host.osds();
    let id = state.id;
    let offline = OsdState::offline(id, state.path.clone());
    offline.drain(state.draining());
    table.put(offline);

    host.on_changed();
    if let Cluster::Single(single) = cluster {
        single.look_at_osds();
    }
    cluster.report().await;
    let Some(osd) = state.osd.clone() else {
        host.release(id).await;
        return Ok(());
    };
    if state.failure().is_some() || !matches!(timeout(PATIENCE, osd.close()).await, Ok(Ok(()))) {
        tracing::warn!("{id} was not closed cleanly, so its log is replayed when it returns");
    }
    if !steps::stop(state, "it is going offline").await {
        table.closing.lock().insert(id, tokio::spawn(async move { osd.stop("it is going offline").await }));
        host.release(id).await;
        bail!("{id} is offline, but its files stay open until its disk answers");
    }

    // From now on, a copy from before this moment is stale.
    let recorded = table.write(edit(id, |place| record_position(place, state)));
    host.release(id).await;
    recorded.with_context(|| format!("{id} is offline, but the position of its log was not recorded"))
}

async fn reopen(host: &dyn Host, cluster: Cluster<'_>, offline: &OsdState) -> Result<()> {
    let table = host.osds();
    let id = offline.id;
    let mut place = table.layout().place(id).context("it is not in the cluster file")?.clone();
    (place.life.offline_until_ns, place.life.failed) = (None, false);
    let (path, opened) = host.open(&mut place).await?;
    // The leader of a networked cluster fences an OSD when it appears.
    let fenced = match cluster {
        Cluster::Single(single) => timeout(PATIENCE, single.fence(&opened)).await.context("its disk does not answer").flatten(),
        Cluster::Networked(_) => Ok(()),
    };
    let state = OsdState::open(id, path, opened, true, place.life.filling);
    state.drain(offline.draining());
    state.came_at(Begun::NEVER);
    record_position(&mut place, &state);
    if let Err(error) = fenced.and_then(|()| table.write(edit(id, |known| *known = place))) {
        steps::stop(&state, "it could not rejoin").await;
        return Err(error);
    }
    table.put(state);
    Ok(())
}

/// An idle disk can be dead for some seconds before its host knows. The disk that leaves may have errors.
async fn probe_others(table: &OsdTable, leaving: OsdId) -> Result<()> {
    let mut probes = Vec::new();
    for osd in table.services().into_iter().filter(|osd| osd.osd() != leaving) {
        probes.push(fault_of(osd.osd().to_string(), async move { osd.probe().await.ok().flatten() }));
    }
    let faults: Vec<String> = join_all(probes).await.into_iter().flatten().collect();
    ensure!(faults.is_empty(), "{}", faults.join("; "));
    Ok(())
}

fn record_position(place: &mut OsdPlace, state: &OsdState) {
    if let Some(osd) = &state.osd {
        place.life.log = format!("{:032x}", osd.superblock().log_id);
        (place.life.opened, place.life.stable) = osd.reached();
    }
}

fn edit(id: OsdId, change: impl FnOnce(&mut OsdPlace)) -> impl FnOnce(&mut Vec<OsdPlace>) {
    move |places| {
        if let Some(place) = places.iter_mut().find(|place| place.id == id.0) {
            change(place);
        }
    }
}

impl<'a> Cluster<'a> {
    /// In a single process, the change lock is the permission.
    async fn permit(self, osd: OsdId) -> Result<Option<MutexGuard<'a, ()>>> {
        let obstacles = match self {
            Cluster::Single(single) => single.obstacles_to_offline(osd).await?,
            Cluster::Networked(node) => match node.reserve_offline(osd).await? {
                Ok(permission) => return Ok(Some(permission)),
                Err(obstacles) => obstacles,
            },
        };
        ensure!(obstacles.is_empty(), "{}", obstacles.join("; "));
        Ok(None)
    }

    /// Stores the state of the local disks in the metadata, if that answers soon.
    pub async fn report(self) {
        let reported = async {
            match self {
                Cluster::Single(single) => single.store_disk_reports().await?,
                Cluster::Networked(node) => {
                    node.report().await?;
                    node.store_disk_reports().await?;
                }
            }
            anyhow::Ok(())
        };
        if let Err(e) = timeout(REPORT_WAIT, reported).await.context("the metadata does not answer").flatten() {
            tracing::warn!("the state of the local disks is not stored yet: {e:#}");
        }
    }
}
