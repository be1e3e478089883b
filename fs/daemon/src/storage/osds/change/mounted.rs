//! Takes in the OSDs of a disk that is mounted after a service has started without it. Nobody may be there to restart that service.
//!
//! Such an OSD rejoins like one whose disk was slow at the startup. An OSD that has failed while it was open is left to the operator.

use super::back::{OPENING_MAX, TAKING_MAX};
use super::{STOPPING, answers};
use crate::storage::osds::{OsdManager, OsdState};
use anyhow::{Context, Result, ensure};
use holdfast_fs_node::osds::{OsdHost, steps};
use holdfast_objstore_base::real::{fscrypt, mounts};
use holdfast_objstore_host::layout;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Tries each missing OSD once after every change of the mount table. It ends when no OSD of the startup is missing any more.
pub async fn take_in_mounted(manager: Weak<OsdManager>) {
    let mut tried_with = Vec::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(manager) = manager.upgrade() else { return };
        let missing = Vec::from_iter(manager.osds.list().into_iter().filter(|osd| !osd.was_open() && !osd.is_offline()));
        if missing.is_empty() {
            return;
        }

        let table = mounts().unwrap_or_default();
        if table == tried_with {
            continue;
        }
        tried_with = table;

        for state in missing.iter().filter(|state| !state.is_late()) {
            if let Err(error) = manager.take_in_if_present(state).await {
                tracing::error!(
                    "the disk of {} is mounted, but the OSD cannot rejoin: {error:#}; replace it, or restart Holdfast",
                    state.id
                );
            }
        }
    }
}

impl OsdManager {
    async fn take_in_if_present(&self, state: &Arc<OsdState>) -> Result<()> {
        let id = state.id;
        let _one = self.osds.change.lock().await;
        let layout = self.osds.layout();
        let is_current = self.osds.get(id).is_some_and(|now| Arc::ptr_eq(&now, state));
        let Some(place) = layout.place(id).filter(|place| is_current && place.device.is_none()) else { return Ok(()) };
        let dir = &layout.dirs[place.dir];

        let path = state.path.clone();
        if !answers::in_time(dir, move || path.exists() || fscrypt::is_locked(&path)).await? {
            return Ok(());
        }
        self.lock_again(&layout, place).await?;

        // Only a startup can compare the histories of two cluster files.
        let disk = self.osds.disk.clone();
        let at = dir.clone();
        let file = answers::in_time(dir, move || layout::read(&*disk, &at)).await??;
        ensure!(file.is_some_and(|file| file.epoch <= layout.epoch), "it knows of changes that the other disks have missed");

        let opened = timeout(OPENING_MAX, self.open_there(&layout, place, &state.path)).await.context("its disk does not answer")??;
        let osd = opened.osd.clone();
        let taken = timeout(TAKING_MAX, self.bring_back(state, opened)).await.context("its disk does not answer").flatten();
        if taken.is_err() {
            let _ = timeout(STOPPING, osd.stop("it could not rejoin")).await;
            return taken;
        }

        self.on_created(&layout, dir);
        let note = steps::log_takes_in(self, id).await;
        tracing::warn!("the disk of {id} is mounted now, and the OSD has rejoined with its data{note}");
        Ok(())
    }
}
