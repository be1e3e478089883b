//! Taking back an OSD that hung and was given up, once its device answers again.
//!
//! What always holds: nothing that it had in hand counts or is still under way; it is opened as by a start, fenced, and reconciled at once.
//! What it leaves out: OSDs whose device refused something. They have lost it, and are replaced.

use super::{STOPPING, answers};
use crate::storage::osds::{OsdManager, OsdState};
use anyhow::{Context, ensure};
use holdfast_fs_node::osds::steps;
use holdfast_objstore_base::real::device::is_block_device;
use holdfast_objstore_host::opening::Late;
use holdfast_objstore_host::osd::Opened;
use holdfast_objstore_proto::sentences::OSD_LOCKED;
use holdfast_objstore_repair::Begun;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Between two returns of one OSD, at least: each costs the others work.
const REST: Duration = Duration::from_secs(60);

/// How long it may take to open one: others cannot be changed meanwhile.
pub(super) const OPENING_MAX: Duration = Duration::from_secs(300);

/// How long it may take to put one into service that is open.
pub(super) const TAKING_MAX: Duration = Duration::from_secs(30);

/// Waits until an OSD's device has answered everything, and takes the OSD back if no other has its place by then.
pub async fn take_back(manager: Weak<OsdManager>, state: Arc<OsdState>) {
    let Some(osd) = &state.osd else { return };
    osd.stop("it hung, and was given up").await;
    if let Some(back) = state.back {
        tokio::time::sleep_until(back + REST).await;
    }
    let Some(manager) = manager.upgrade() else { return };
    let _one = manager.osds.change.lock().await;
    if !manager.osds.get(state.id).is_some_and(|now| Arc::ptr_eq(&now, &state)) {
        return;
    }
    let silent = |_| Err(anyhow::anyhow!("it has stopped answering again"));
    match tokio::time::timeout(OPENING_MAX, manager.reopen(&state)).await.unwrap_or_else(silent) {
        Ok(()) => tracing::warn!("{} answers again and has rejoined with its data", state.id),
        Err(e) => {
            tracing::error!("{} answers again but cannot rejoin: {e:#}; replace it, or restart Holdfast", state.id);
            state.fail_to_rejoin(format!("it hung, and cannot rejoin: {e:#}"));
        }
    }
}

/// Takes in OSDs that the start went on without, when they are open.
pub async fn take_in_late(manager: Weak<OsdManager>, mut late: Late) {
    while let Some((id, path, opened)) = late.recv().await {
        let Some(manager) = manager.upgrade() else { return };
        let (set, _one) = (&manager.osds, manager.osds.change.lock().await);
        let state = set.get(id).filter(|s| s.is_late() && s.path == path);
        let is_locked = match &state {
            Some(state) => manager.lacks_key(state).await,
            None => false,
        };
        let is_locked = is_locked && opened.is_err();
        let why = match (&state, opened) {
            (Some(state), Ok(opened)) => {
                let osd = opened.osd.clone();
                let silent = |_| Err(anyhow::anyhow!("its device has stopped answering again"));
                match tokio::time::timeout(TAKING_MAX, manager.bring_back(state, opened)).await.unwrap_or_else(silent) {
                    Ok(()) => {
                        tracing::warn!("{id} opened late and is in service with its data{}", steps::log_takes_in(&*manager, id).await);
                        None
                    }
                    Err(e) => {
                        let _ = tokio::time::timeout(STOPPING, osd.stop("it could not rejoin")).await;
                        Some(format!("it came late and could not be taken in: {e:#}"))
                    }
                }
            }
            (Some(_), Err(_)) if is_locked => Some(OSD_LOCKED.into()),
            (Some(_), Err(why)) => Some(why),
            // Another has its place by now.
            (None, opened) => {
                if let Ok(opened) = opened {
                    let _ = tokio::time::timeout(STOPPING, opened.osd.stop("it was replaced or removed before it opened")).await;
                }
                if set.layout().osds.iter().all(|(_, known)| *known != path) {
                    set.disk.detach_device(&path);
                }
                None
            }
        };
        if let (Some(state), Some(why)) = (state, why) {
            tracing::error!("{id} is lost: {why}");
            let lost = if is_locked { OsdState::locked(id, path.clone()) } else { OsdState::lost(id, path.clone(), why) };
            lost.drain(state.draining());
            set.put(lost.written_off_if(state.is_written_off()));
            steps::share(&*manager);
        }
        set.late.lock().remove(&path);
    }
}

impl OsdManager {
    /// The startup could not check the key of a directory that did not answer.
    async fn lacks_key(&self, state: &OsdState) -> bool {
        let layout = self.osds.layout();
        let Some(place) = layout.place(state.id).filter(|place| place.device.is_none()) else { return false };
        let (encryption, dir) = (self.osds.encryption.clone(), layout.dirs[place.dir].clone());
        answers::in_time(&state.path, move || encryption.stays_locked(&dir)).await.unwrap_or(false)
    }

    async fn reopen(&self, state: &OsdState) -> anyhow::Result<()> {
        let (set, id) = (&self.osds, state.id);
        match is_block_device(&state.path) {
            true => ensure!(answers::answers(&set.disk, &state.path).await, "its device does not answer"),
            false => answers::refuse_hung(&state.path).await?,
        }
        let layout = set.layout();
        let place = layout.place(id).context("it is not in the cluster file")?;
        let opened = self.open_there(&layout, place, &state.path).await?;
        self.bring_back(state, opened).await
    }

    /// Puts an OSD into service that has what it had before.
    pub(super) async fn bring_back(&self, state: &OsdState, opened: Opened) -> anyhow::Result<()> {
        self.authority.fence(&opened).await?;
        let (set, id) = (&self.osds, state.id);
        let layout = set.layout();
        let place = layout.place(id).context("it is not in the cluster file")?;
        if place.device.is_none() {
            set.locks.take(&layout.dirs[place.dir])?;
        }
        let filling = state.rebuilding() || place.life.filling;
        let mut back = OsdState::open(id, state.path.clone(), opened, true, filling);
        back.back = Some(Instant::now());
        back.drain(state.draining());
        back.came_at(Begun::NEVER);
        set.put(back);
        set.remember(self.authority.log_reached())?;
        steps::share(self);
        self.authority.on_returned(&*set.get(id).context("the OSD is no longer in the cluster")?);
        Ok(())
    }
}
