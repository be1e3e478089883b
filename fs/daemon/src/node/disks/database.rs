//! Moves the metadata database off a disk that goes offline.
//!
//! | The process has | The move |
//! |---|---|
//! | Mirrored metadata | A copy takes over, as after a failure |
//! | A member's replica | The replica is closed and copied, as for a drain |
//! | No metadata | Only its small files move |
//! | The only database of a single process | Refused |

use crate::node::Mode;
use crate::node::member::home::move_replica;
use crate::storage::osds::OsdSet;
use crate::storage::{mirrors, relocation};
use anyhow::{Context, Result, bail, ensure};
use holdfast_meta_server::superblock;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_proto::OsdId;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A small database has its first copy within seconds of a startup.
const COPY_WAIT: Duration = Duration::from_secs(10);
/// Longer than the limits of the steps of a takeover together.
const TAKEOVER_WAIT: Duration = Duration::from_secs(60);

/// Does nothing unless `osd` is the last OSD beside the database. The caller holds the change lock.
pub async fn move_off(mode: &dyn Mode, osds: &Arc<OsdSet>, osd: OsdId) -> Result<()> {
    let layout = osds.layout();
    let beside = layout.places.iter().filter(|place| layout.dirs[place.dir] == layout.home() && !place.life.is_offline());
    if layout.is_home_dedicated() || !beside.map(|place| place.id).eq([osd.0]) {
        return Ok(());
    }
    move_home(mode, osds).await.with_context(|| format!("the metadata cannot leave {}", layout.home().display()))
}

async fn move_home(mode: &dyn Mode, osds: &Arc<OsdSet>) -> Result<()> {
    let set = osds.clone();
    if mode.metadata().is_some() && spawn_blocking(move || mirrors::several(&set.layout(), set.disk())).await? {
        return hand_over_to_copy(mode, osds).await;
    }
    let Some(member) = mode.member() else { bail!("this process has no copy of its database on another disk; stop Holdfast instead") };
    let to = relocation::emptiest_other(osds).context("this node has no other disk; use `holdfast node maintenance` and stop the node")?;
    let set = osds.clone();
    match &member.replica {
        Some(replica) => move_replica(member, replica, to).await,
        None => spawn_blocking(move || relocation::move_home(&set, to)).await?,
    }
}

/// A complete copy takes over when the database loses its name. The open file serves until then.
///
/// After a crash in between, the startup rebuilds the database from its snapshot and the log.
async fn hand_over_to_copy(mode: &dyn Mode, osds: &Arc<OsdSet>) -> Result<()> {
    let is_covered = || {
        let status = mode.metadata_status();
        status.state_copies.iter().any(|(_, is_whole)| *is_whole) && status.snapshot.is_some_and(|snapshot| snapshot.covers)
    };
    let dir = osds.layout().meta_dir();
    ensure!(holds_within(COPY_WAIT, is_covered).await, "its copies on the other disks are not complete; try again later");
    tracing::warn!("the metadata database leaves {} on request; the next error about it is expected", dir.display());
    let disk = osds.disk().clone();
    let from = dir.clone();
    spawn_blocking(move || superblock::set_state_aside(&disk, &from)).await??;
    let has_moved = holds_within(TAKEOVER_WAIT, || osds.layout().meta_dir() != dir).await;
    let disk = osds.disk().clone();
    let finish = move || {
        let original = superblock::given_up(&disk, &dir).context("its former file is gone")?;
        if has_moved {
            return Ok(disk.remove(&original)?);
        }
        disk.rename(&original, &superblock::state_path(&dir))?;
        disk.sync_dir(&dir)?;
        bail!("no copy could take over")
    };
    spawn_blocking(finish).await?
}

async fn holds_within(time: Duration, condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + time;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}
