//! Takes in the OSDs of a disk that is mounted or connected after a service has started without it. Nobody may be there to restart it.
//!
//! Such an OSD rejoins like one whose disk was slow at the startup. An OSD that has failed while it was open is left to the operator.

use super::back::{OPENING_MAX, TAKING_MAX};
use super::connected::DeviceTable;
use super::{STOPPING, answers};
use crate::storage::osds::{OsdManager, OsdState};
use anyhow::{Context, Result, ensure};
use holdfast_fs_node::osds::{OsdHost, steps};
use holdfast_objstore_base::real::{fscrypt, mounts};
use holdfast_objstore_host::{devices, layout};
use holdfast_objstore_proto::OsdId;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Tries each missing OSD once after every change of the mounts or the devices. It ends when no OSD of the startup is missing any more.
pub async fn take_in_mounted(manager: Weak<OsdManager>) {
    let Some(started) = manager.upgrade().map(|manager| manager.osds.layout()) else { return };
    let mut tried_with = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(manager) = manager.upgrade() else { return };
        let missing = Vec::from_iter(manager.osds.list().into_iter().filter(|osd| !osd.was_open() && !osd.is_offline()));
        if missing.is_empty() {
            return;
        }

        let tables = Some(match started.is_on_devices() {
            true => (Vec::new(), spawn_blocking(DeviceTable::read).await.unwrap_or_default()),
            false => (mounts().unwrap_or_default(), DeviceTable::default()),
        });
        if tables == tried_with {
            continue;
        }
        tried_with = tables;

        for id in missing.iter().map(|state| state.id) {
            if let Err(error) = manager.take_in_if_present(id, started.epoch).await {
                tracing::error!("the disk of {id} is present, but the OSD cannot rejoin: {error:#}; replace it, or restart Holdfast");
            }
        }
    }
}

impl OsdManager {
    /// `epoch` is that of the cluster file at the startup.
    async fn take_in_if_present(&self, id: OsdId, epoch: u64) -> Result<()> {
        let Some(state) = self.osds.get(id).filter(|osd| !osd.was_open() && !osd.is_offline() && !osd.is_late()) else { return Ok(()) };
        let found = self.find_disk(&state).await?;
        state.set_awaited(found.is_none());
        let Some(path) = found else { return Ok(()) };

        let _one = self.osds.change.lock().await;
        let layout = self.osds.layout();
        let is_current = self.osds.get(id).is_some_and(|now| Arc::ptr_eq(&now, &state));
        let Some(place) = layout.place(id).filter(|_| is_current) else { return Ok(()) };

        if place.device.is_some() {
            let state = self.attach_connected(&state, &path).await?;
            self.rejoin(&state, path.join(layout::COPY), epoch).await.inspect_err(|_| self.osds.disk.attach_lost(&path))?;
            tracing::warn!("the device of {id} is connected now, and the OSD has rejoined with its data");
            return Ok(());
        }

        let dir = &layout.dirs[place.dir];
        self.lock_again(&layout, place).await?;
        self.rejoin(&state, dir.join(layout::FILE), epoch).await?;
        self.on_created(&layout, dir);
        let note = steps::log_takes_in(self, id).await;
        tracing::warn!("the disk of {id} is mounted now, and the OSD has rejoined with its data{note}");
        Ok(())
    }

    async fn find_disk(&self, state: &OsdState) -> Result<Option<PathBuf>> {
        if let Some(place) = self.osds.layout().place(state.id).filter(|place| place.device.is_some()).cloned() {
            return Ok(spawn_blocking(move || devices::locate(&place)).await?);
        }

        let path = state.path.clone();
        answers::in_time(&state.path, move || (path.exists() || fscrypt::is_locked(&path)).then_some(path)).await
    }

    async fn rejoin(&self, state: &OsdState, cluster_file: PathBuf, epoch: u64) -> Result<()> {
        // Only a startup can compare the histories of two cluster files.
        let disk = self.osds.disk.clone();
        let file = answers::in_time(&state.path, move || layout::read_at(&*disk, &cluster_file)).await??;
        let layout = self.osds.layout();
        let place = layout.place(state.id).context("it is not in the cluster file")?;
        // This process writes to a directory as soon as it is mounted, but to a device only once its OSD serves.
        let epoch = if place.device.is_some() { epoch } else { layout.epoch };
        ensure!(file.is_none_or(|file| file.epoch <= epoch), "it knows of changes that the other disks have missed");

        let opened = timeout(OPENING_MAX, self.open_there(&layout, place, &state.path)).await.context("its disk does not answer")??;
        let osd = opened.osd.clone();
        let taken = timeout(TAKING_MAX, self.bring_back(state, opened)).await.context("its disk does not answer").flatten();
        if taken.is_err() {
            let _ = timeout(STOPPING, osd.stop("it could not rejoin")).await;
        }
        taken
    }
}
