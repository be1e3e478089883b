//! Watches the directory with a member's replica. The replica leaves a disk that is being retired, and stops if its files are gone.

use super::Member;
use crate::storage::{device_identity, mirrors, relocation};
use anyhow::ensure;
use holdfast_meta_server::Replica;
use holdfast_meta_server::superblock::{self, Found};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed move, as a multiple of its duration. The replica may have been closed for all of that time.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(10);

/// Runs until it is dropped.
pub async fn watch(member: &Member) {
    let osds = &member.machine.osds;
    let (worker, mut next_move) = (osds.workers.enter("metadata-disk", "checks"), Instant::now());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        stop_if_gone(member).await;
        if relocation::destination(osds).is_none() {
            worker.advance(1);
        } else if Instant::now() >= next_move {
            let (_one, begun) = (osds.change.lock().await, Instant::now());
            if let Err(e) = vacate(member).await {
                worker.warn(format!("the metadata stays in {}: {e:#}", osds.layout().home().display()));
                next_move = Instant::now() + PAUSE_MIN.max(begun.elapsed() * PAUSE_FACTOR);
            }
        }
    }
}

/// Keeps the node's identity on its block devices. Runs until it is dropped.
pub async fn copy_identity(member: &Member) {
    let (osds, mut stored) = (&member.machine.osds, None);
    while osds.layout().is_on_devices() {
        let devices =
            Vec::from_iter(osds.list().iter().filter(|osd| osd.was_open() && osd.failure().is_none()).map(|osd| osd.path.clone()));
        let (layout, file, mut pause) = (osds.layout(), member.machine.file.lock().clone(), POLL_INTERVAL);
        // The epoch changes when a device is formatted again.
        let wanted = device_identity::encode(file, &member.map()).ok().map(|bytes| (bytes, devices, layout.epoch));
        if let Some((bytes, devices, _)) = wanted.clone().filter(|_| wanted != stored) {
            let set = osds.clone();
            if spawn_blocking(move || device_identity::store(set.disk(), &devices, bytes)).await.unwrap_or(false) {
                stored = wanted;
            } else {
                tracing::warn!("a device has no current copy of this node's identity");
                pause = PAUSE_MIN;
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// Open files accept writes after their directory is gone, so the replica would count as a copy that no startup finds.
async fn stop_if_gone(member: &Member) {
    let (osds, layout) = (member.machine.osds.clone(), member.machine.osds.layout());
    let has_other_voters = member.map().nodes.iter().any(|(id, node)| node.voter && *id != member.node.id());
    let Some(replica) = member.replica.as_ref().filter(|_| has_other_voters && layout.backends.etcd.is_none()) else { return };
    let dir = layout.meta_dir();
    let is_gone =
        spawn_blocking(move || matches!(superblock::inspect(osds.disk(), &dir), Ok(Found::Nothing)) && osds.layout().meta_dir() == dir);
    if is_gone.await.unwrap_or(false) && replica.absence().is_none() && replica.failure().is_none() {
        replica.fail(format!("{} is missing or empty", layout.meta_dir().display()));
    }
}

/// Moves the replica if no OSD stays in its directory. The caller holds the change lock.
pub async fn vacate(member: &Member) -> anyhow::Result<()> {
    let (Some(replica), Some(to)) = (&member.replica, relocation::destination(&member.machine.osds)) else { return Ok(()) };
    move_replica(member, replica, to).await
}

/// Moves the replica to the data directory with the index `to`. The caller holds the change lock.
pub async fn move_replica(member: &Member, replica: &Arc<Replica>, to: usize) -> anyhow::Result<()> {
    let osds = &member.machine.osds;
    ensure!(replica.failure().is_none(), "it has failed; restart this node without that disk");
    let status = member.node.status().await;
    let voters: Vec<_> = status.nodes.iter().filter(|node| node.voter).map(|node| node.id).collect();
    // With fewer than three voters there is never a better moment.
    let is_needed = voters.len() >= 3 && voters.contains(&member.node.id()) && status.tolerance.metadata.hosts == 0;
    ensure!(!is_needed, "it moves once the other voters have a majority without this node");
    let set = osds.clone();
    spawn_blocking(move || relocation::prepare(&set, to)).await??;

    let from = osds.layout().home().to_path_buf();
    let (set, source, (report, transferred)) = (osds.clone(), from.clone(), oneshot::channel());
    let while_closed = move || {
        let _ = report.send(relocation::transfer(&set, to));
        relocation::settle(&set, &source, to).map_err(|e| format!("its move was interrupted: {e:#}"))?;
        let layout = set.layout();
        Ok((layout.meta_dir(), mirrors::config(&layout, set.disk(), false)))
    };
    replica.relocate(Box::new(while_closed)).await?;
    transferred.await??;
    tracing::info!("the metadata has moved to {}", osds.layout().meta_dir().display());
    let set = osds.clone();
    spawn_blocking(move || relocation::release(&set, &from)).await?
}
