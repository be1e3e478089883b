//! What happens to the places of OSDs and no call tells: others give room back on a device that was full; a folder is removed or moved away while
//! it serves, a filesystem is unmounted or has another over it.
//!
//! What always holds: an OSD acknowledges nothing for long that the next start would not find: its files are open and take writes wherever they
//! are, so nothing else would tell.
//! What it leaves out: devices that fail or hang. `DiskWatch` probes them.

use super::{OsdManager, OsdSet, OsdState};
use holdfast_fs_node::osds::steps;
use holdfast_meta_log::raft::mirror::Place;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::worker::Worker;
use holdfast_objstore_host::layout::{FILE, LogEnd};
use holdfast_objstore_host::room;
use holdfast_objstore_osd::{Inspect, inspect, log};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Between two looks.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Of those, one in so many is for what costs more: whole directories of devices, and room on filesystems.
const RARE_LOOKS: u64 = 8;
/// The log's progress is recorded once in this many looks. Each record rewrites the cluster file on every device.
const PROGRESS_LOOKS: u64 = 15;
/// Below this much free space on an OSD, the host is measured at every look, so that freed space is soon usable.
const SHORT_BYTES: u64 = 256 << 20;
const DEVICE_FAILED: &str = "its device has shrunk, or can be neither read nor written";
const WHY: &str = "its folder or files of it are gone, or another is in its place; put it back and start anew, or replace the OSD";

/// Takes them out of service, as long as the cluster runs. On the data thread.
pub async fn watch(manager: Weak<OsdManager>) {
    let Some(worker) = manager.upgrade().map(|manager| manager.osds.workers.enter("osd-files", "checks")) else { return };
    let mut under_way = None;
    for look in 0u64.. {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(now) = manager.upgrade() else { return };
        // Room that others gave back is told by nobody.
        for osd in now.osds.list().iter().filter_map(|s| s.osd.as_ref()) {
            osd.look_for_room();
            osd.tick();
        }
        now.write_down(look % PROGRESS_LOOKS == PROGRESS_LOOKS - 1, &worker).await;
        now.authority.look_at_stripes();
        // On a thread of its own: a device that hangs must keep nothing but this.
        let on = now.clone();
        let mut looking = under_way.take().unwrap_or_else(|| {
            tokio::task::spawn_blocking(move || {
                let rare = look.is_multiple_of(RARE_LOOKS);
                let mut gone: Vec<_> = now.osds.mend(rare).into_iter().map(|state| (state, DEVICE_FAILED)).collect();
                gone.extend(now.osds.out_of_place(rare).into_iter().map(|state| (state, WHY)));
                // What is at a place that is another's by now is not looked at.
                let is_short = now.osds.list().iter().any(|osd| osd.failure().is_none() && osd.space().free < SHORT_BYTES);
                if (rare || is_short) && gone.is_empty() {
                    now.osds.grow();
                }
                if rare && gone.is_empty() {
                    now.look_at_stale();
                }
                (gone, now.osds.metas_gone())
            })
        });
        match tokio::time::timeout(LOOK_EVERY, &mut looking).await {
            Err(_) => under_way = Some(looking),
            Ok(Err(_)) => return,
            Ok(Ok((gone, metas))) => {
                worker.advance(1);
                *on.metas_gone.lock() = metas;
                for (state, why) in gone {
                    tracing::error!("{} is out of service: {why} ({})", state.id, state.path.display());
                    worker.fail(format!("{} is out of service: {why}", state.id));
                    steps::stop(&state, why).await;
                }
            }
        }
    }
}

impl OsdManager {
    /// Writes the cluster file when an OSD that was made anew has got what it should hold: what it lacks at the next start is its own loss. Also once the
    /// metadata log has records of this start on every copy: one without them is from before. And when a change was given up that some folders may name.
    /// With `progress`, also if the log has grown, which exposes a copy that was taken during this run.
    async fn write_down(self: &Arc<Self>, progress: bool, worker: &Worker) {
        let layout = self.osds.layout();
        let filled = |o: &Arc<OsdState>| {
            drop(self.authority.damage(o));
            !o.rebuilding() && layout.place(o.id).is_some_and(|p| p.life.filling)
        };
        let reached = self.authority.log_reached();
        let now = reached.map(LogEnd::of);
        let began =
            now.as_ref().is_some_and(|now| layout.metadata_log.as_ref().is_none_or(|end| (end.start, &end.log) != (now.start, &now.log)));
        let grew = progress && now.as_ref().zip(layout.metadata_log.as_ref()).is_some_and(|(now, end)| now.record > end.record);
        if !self.osds.list().iter().any(filled) && !began && !grew && !self.osds.has_unrecorded_failure() && !self.osds.is_unsaved() {
            return;
        }
        let Ok(_one) = self.osds.change.try_lock() else { return };
        let manager = self.clone();
        if let Ok(Err(e)) = tokio::task::spawn_blocking(move || manager.osds.remember(reached)).await {
            worker.warn(format!("the cluster file was not written: {e:#}"));
        }
    }
}

impl OsdSet {
    /// Room that others gave back on their filesystems is the OSDs', and what others took is not. Blocks.
    fn grow(&self) {
        let Ok(parts) = room::steady_parts(&self.layout(), &self.disk) else { return };
        for state in self.list() {
            if let (Some(osd), Some(part)) = (state.osd.as_ref().filter(|_| state.failure().is_none()), parts.get(&state.id)) {
                osd.grow(*part);
            }
        }
    }

    /// Writes anew what OSDs in service have lost beside their segments, while it is still known: a start would not find them. Blocks.
    /// Returns the OSDs whose block device has failed, which no request reveals on an idle cluster.
    fn mend(&self, devices: bool) -> Vec<Arc<OsdState>> {
        let mut failed = Vec::new();
        for state in self.list() {
            let Some(osd) = state.osd.as_ref().filter(|_| state.failure().is_none()) else { continue };
            let on_device = if devices { self.disk.mend_device(&state.path) } else { Ok(false) };
            if on_device.as_ref().is_err_and(|e| e.is_of_device()) {
                osd.note_disk_failure();
                failed.push(state.clone());
                continue;
            }
            let on_device = on_device.map(|was| was.then_some("the device header"));
            let mended = on_device.map_err(log::Error::from).and_then(|was| Ok(was.or(osd.mend(&*self.disk, &state.path)?)));
            match mended {
                Ok(None) => {}
                Ok(Some(what)) => {
                    tracing::warn!("{}: {what} was damaged or missing in {} and was rewritten", state.id, state.path.display());
                    state.mended.fetch_add(1, Ordering::Relaxed);
                }
                // The probes decide about the disk, and report it once.
                Err(log::Error::Io(e)) if e.is_disk_fault() => tracing::debug!("{}: {e}", state.id),
                Err(e) => tracing::warn!("{}: {} cannot be checked: {e}", state.id, state.path.display()),
            }
        }
        failed
    }

    /// Folders for the metadata of a cluster on block devices that are not there or have failed. Blocks.
    pub fn metas_gone(&self) -> Vec<Place> {
        let layout = self.layout();
        let dirs = layout.dirs.iter().enumerate().filter(|_| !layout.is_replicated() && layout.is_on_devices() && layout.dirs.len() > 1);
        dirs.filter(|(_, dir)| self.watch.has_failed(dir) || !self.disk.exists(&dir.join(FILE))).map(|(index, _)| index as Place).collect()
    }

    /// Those in service that are not where they were opened, or (`whole`) whose segments are not all there. Blocks.
    fn out_of_place(&self, whole: bool) -> Vec<Arc<OsdState>> {
        let mut all = self.list();
        all.retain(|state| {
            let Some(osd) = state.osd.as_ref().filter(|_| state.failure().is_none()) else { return false };
            let log = osd.superblock().log_id;
            match inspect(&*self.disk, &state.path) {
                Ok(Inspect::Empty) => true,
                Ok(Inspect::Osd(there)) => there.log_id != log || whole && osd.has_lost_files(),
                // What cannot be read says nothing of where it is.
                _ => false,
            }
        });
        all
    }
}
