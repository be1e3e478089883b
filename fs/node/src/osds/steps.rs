//! The steps that change the local OSDs, in the order that survives a crash. The caller holds the change lock.
//!
//! The cluster file names an OSD before it is formatted, so the next startup completes an interrupted change. Repair moves the shards.

use super::{OsdHost, STOPPING};
use anyhow::{Context, bail};
use holdfast_meta_log::raft::mirror::Place;
use holdfast_objstore_host::layout::{self, Life, OsdPlace, Standing};
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_proto::OsdId;
use std::path::PathBuf;

/// Where a new OSD goes. The host has checked it.
pub struct Target {
    pub place: OsdPlace,
    /// A directory that becomes a data directory.
    pub home: Option<PathBuf>,
    pub path: PathBuf,
}

/// Replaces `old` by an empty OSD. `may_hold`: its shards may still exist. Returns the note of [`create`].
pub async fn replace(host: &dyn OsdHost, old: &OsdState, may_hold: bool, in_place: bool, target: Target) -> anyhow::Result<String> {
    // What it has is lost either way: one that another has replaced is not believed when it comes back.
    // An offline OSD has its shards even while its disk is not mounted.
    if may_hold || old.is_offline() {
        host.authority().refuse_needed(host, old).await?;
    }
    take_out(host, old, in_place).await?;
    if !in_place && target.place.device.is_some() {
        host.on_device_left(&old.path);
    }
    create(host, target).await
}

/// Formats an OSD and puts it into service. Returns a note about the metadata log for the operator.
pub async fn create(host: &dyn OsdHost, Target { mut place, home, path }: Target) -> anyhow::Result<String> {
    let (set, disk, id, log_id) = (host.table(), host.disk(), OsdId(place.id), host.new_log_id());
    let folder = path.parent().context("the OSD directory has no parent")?;
    let back = set.layout().dirs.iter().position(|d| d == folder).filter(|_| layout::read(disk, folder).is_ok_and(|f| f.is_none()));

    // One that was lost and is new and empty is a data folder again.
    if let Some(dir) = home.as_deref().or(back.map(|_| folder)) {
        host.claim(dir, true)?;
    }
    if place.device.is_none() {
        // Also a folder that was let go of when its OSD left.
        host.claim(folder, false)?;
    }

    let mounted = place.device.is_none().then(|| set.files.mounted_at(&path)).flatten();
    let was_written_off = set.get(id).is_some_and(|former| former.is_written_off());
    let layout = set.rewrite(|layout| {
        if let Some(index) = back {
            layout.give_back(disk, index)?;
        }
        place.dir = match &home {
            Some(dir) => layout.take_in(disk, dir)?,
            None => layout.dirs.iter().position(|d| folder == *d).unwrap_or(place.dir),
        };
        place.path = path.strip_prefix(&layout.dirs[place.dir]).unwrap_or(&path).to_str().context("the path is not UTF-8")?.to_string();
        place.life = Life { state: Standing::Forming, log: format!("{log_id:032x}"), filling: true, mounted, ..Life::default() };
        layout.change(|places| {
            places.retain(|p| p.id != place.id);
            places.push(place.clone());
        });
        Ok(layout.clone())
    })?;

    let made = async {
        let opened = host.format(&layout, &place, &path, log_id).await?;
        host.authority().fence(&opened).await.map(|()| opened)
    };
    match made.await {
        Ok(opened) => set.put(OsdState::new(id, path.clone(), opened)),
        Err(e) => {
            let why = format!("{e:#}");
            set.put(OsdState::lost(id, path.clone(), format!("it could not be made: {why}")).written_off_if(was_written_off));
            share(host);
            bail!("{id} could not be created in {}: {why}; restart to retry, or replace it again", path.display());
        }
    }

    // Before it is in: until then a start does not listen to what the folder says of the log, which may be from a time without the others.
    let note = if place.device.is_none() { log_takes_in(host, id).await } else { String::new() };
    set.write(|places| places.iter_mut().filter(|p| p.id == id.0).for_each(|p| p.life.state = Standing::In))?;
    set.remember(host.authority().log_reached())?;

    host.on_created(&layout, folder);
    share(host);
    host.authority().on_created(&*set.get(id).context("the OSD is no longer in the cluster")?);
    Ok(note)
}

/// Records that an OSD drains, or that it is in service again. The caller then moves the metadata log with [`OsdHost::log_follows`].
pub fn set_draining(host: &dyn OsdHost, state: &OsdState, draining: bool) -> anyhow::Result<()> {
    let standing = if draining { Standing::Draining } else { Standing::In };
    host.table().write(|places| places.iter_mut().filter(|p| p.id == state.id.0).for_each(|p| p.life.state = standing))?;
    state.drain(draining);
    Ok(())
}

/// Closes an OSD that has left the cluster file. Returns the message for the operator.
pub async fn close_removed(host: &dyn OsdHost, state: &OsdState) -> String {
    host.table().forget(state.id);
    share(host);
    stop(state, "it was removed").await;
    host.on_removed(state)
}

/// Takes an empty OSD out of the cluster file.
pub async fn drop_place(host: &dyn OsdHost, id: OsdId) -> anyhow::Result<()> {
    // While it is still one of the cluster's: whoever takes its device away when this is answered takes no copy of the log with it.
    let mut without = host.table().layout();
    without.change(|places| places.retain(|p| p.id != id.0));
    let relied_upon = host.log_follows(&without, Vec::new()).await;
    if !relied_upon.is_empty() {
        host.log_follows(&host.table().layout(), Vec::new()).await;
        bail!(
            "{id} is needed: the metadata log relies on {}, and no other device could take that over; nothing was changed",
            names(&relied_upon)
        );
    }
    host.table().write(|places| places.retain(|p| p.id != id.0))
}

/// An OSD leaves service: its log fails first, so that it neither answers nor writes when its place is another's. `in_place`: that must be
/// certain.
async fn take_out(host: &dyn OsdHost, state: &OsdState, in_place: bool) -> anyhow::Result<()> {
    let (why, leaving) = ("it is being replaced", state.leaving());
    if (!stop(state, why).await || host.table().is_closing(state.id)) && in_place {
        share(host);
        bail!("{} has hung requests and is out of service: pass another location for it, or restart Holdfast", state.id);
    }
    let place = OsdState::lost(state.id, state.path.clone(), why.into()).written_off_if(state.is_written_off());
    // Until another is made nothing has changed for repair.
    if leaving {
        place.give_up();
    }
    host.table().put(place);
    host.table().closing.lock().remove(&state.id);
    share(host);
    Ok(())
}

/// Tells the object cluster of the set as it is now.
pub fn share(host: &dyn OsdHost) {
    let all = host.table().list();
    let mut devices = all.iter().filter_map(|s| s.device());
    let first = devices.next();
    if devices.any(|d| Some(d) != first) {
        host.on_several_devices();
    }
    host.roots().changed(all.clone());
    host.authority().on_set_changed(all);
}

/// Has the metadata log know the folder of an OSD that was made, and forget the one it had before; answers what is to be said about that.
pub async fn log_takes_in(host: &dyn OsdHost, id: OsdId) -> String {
    let layout = host.table().layout();
    let renewed = layout.place(id).map(|p| p.dir as Place);
    let relied_upon = host.log_follows(&layout, renewed.into_iter().collect()).await;
    match relied_upon.is_empty() {
        true => String::new(),
        false => format!("; the metadata log still relies on {}: keep it until the next startup", names(&relied_upon)),
    }
}

/// Fails the log of an OSD, whatever its state; whether nothing is written to its place any more.
pub async fn stop(state: &OsdState, why: &str) -> bool {
    let Some(osd) = &state.osd else { return true };
    let stopped = tokio::time::timeout(STOPPING, osd.stop(why)).await.is_ok();
    if !stopped {
        tracing::warn!("stopping {}: it does not answer", state.id);
        state.give_up_calls(why);
    }
    stopped
}

pub(super) fn names(paths: &[PathBuf]) -> String {
    paths.iter().map(|p| p.display().to_string()).collect::<Vec<_>>().join(" ")
}
