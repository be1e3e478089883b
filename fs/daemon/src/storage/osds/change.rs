//! Changing the set of OSDs while the cluster runs: replace, add, drain, remove.
//!
//! What always holds: what can be refused is looked at before anything is changed. The cluster file names what is being made before it is
//! made, so a start after a crash ends it; an OSD that leaves is in no stripe's record, or every stripe it is in has enough others.
//! What it leaves out: moving shards; that is repair's, which each change tells to look.

pub mod answers;
mod back;
mod device;
mod lost;

pub use back::{take_back, take_in_late};
pub use lost::leave_out_lost;

use super::{OsdManager, OsdSet, OsdState};
use crate::storage::{self, files, mirrors};
use anyhow::{Context, bail, ensure};
use holdfast_meta_log::Devices;
use holdfast_meta_log::raft::mirror::Place;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::device::is_block_device;
use holdfast_objstore_base::units::MIB;
use holdfast_objstore_host::device::of_osd as device_of;
use holdfast_objstore_host::layout::{self, Layout, Life, OsdPlace, Standing};
use holdfast_objstore_host::mounts::{is_away, mounted_at};
use holdfast_objstore_host::osd::{self, Opened, Opening};
use holdfast_objstore_host::room;
use holdfast_objstore_host::{credentials, devices};
use holdfast_objstore_osd::{Inspect, inspect};
use holdfast_objstore_proto::OsdId;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::MutexGuard;
use tokio::task::JoinHandle;

/// One part in so many more than what it holds is what an OSD needs at least.
pub const ROOM_MORE_PARTS: u64 = 16;
/// How long an OSD that is taken out may take to end what it has in hand, and a disk to be looked at.
const STOPPING: Duration = Duration::from_secs(5);

/// What is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Makes an OSD anew, empty, in its place or (`Some`) in another folder or on another device, which is formatted only if the last says so.
    Replace(OsdId, Option<PathBuf>, bool),
    /// Adds an OSD in a folder or on a device.
    Add(PathBuf, bool),
    /// Moves everything off an OSD, or (`false`) lets it take part again.
    Drain(OsdId, bool),
    /// Takes out an OSD that no stripe names.
    Remove(OsdId),
}

/// The folder a new OSD goes to, as it is really called. On another thread than the data thread: one that lies in the mount is only found by
/// asking the mount, which the data thread serves.
pub fn settle(dir: &Path, mounts: &[PathBuf]) -> anyhow::Result<PathBuf> {
    ensure!(dir.is_absolute(), "{} is not an absolute path", dir.display());
    let real = |p: &Path| {
        let there = p.ancestors().find(|a| a.exists()).unwrap_or(Path::new("/"));
        let rest = p.strip_prefix(there).unwrap_or(Path::new(""));
        std::fs::canonicalize(there)
            .map(|r| r.join(rest).components().collect::<PathBuf>())
            .with_context(|| format!("cannot access {}", p.display()))
    };
    let dir = real(dir)?;
    for point in mounts {
        let point = real(point)?;
        ensure!(
            !dir.starts_with(&point) && !point.starts_with(&dir),
            "{} and the mount point {} overlap; nothing was changed",
            dir.display(),
            point.display()
        );
    }
    Ok(dir)
}

impl OsdManager {
    /// Takes the lock for a change that an operator has asked for.
    pub async fn begin_change(&self) -> anyhow::Result<MutexGuard<'_, ()>> {
        // What is only being written down is over soon.
        let locked = tokio::time::timeout(STOPPING, self.osds.change.lock()).await;
        locked.ok().context("another OSD change is in progress; try again when it is done")
    }

    pub fn known(&self, id: OsdId) -> anyhow::Result<Arc<OsdState>> {
        let all = self.osds.list();
        let found = all.iter().find(|s| s.id == id).cloned();
        found.with_context(|| {
            format!("there is no {id}; this cluster has {}", all.iter().map(|s| s.id.to_string()).collect::<Vec<_>>().join(" "))
        })
    }

    /// Runs [`Change::Replace`]. The caller holds the change lock, as for all changes below.
    pub async fn replace(&self, id: OsdId, dir: Option<PathBuf>, format: bool) -> anyhow::Result<String> {
        if self.osds.layout().is_on_devices() {
            return self.replace_device(id, dir, format).await;
        }
        let (set, state) = (&self.osds, self.known(id)?);
        answers::refuse_hung(dir.as_deref().unwrap_or(&state.path)).await?;
        let layout = set.layout();
        let place = layout.place(id).with_context(|| format!("{id} is not in the cluster map"))?.clone();
        let (home, path) = match &dir {
            // The same asked again, of a change that a start has ended.
            Some(dir) if state.failure().is_none() && dir.join(format!("osd.{}", id.0)) == state.path => {
                return Ok(format!("{id} is in {} already; nothing was changed", dir.display()));
            }
            Some(dir) => self.new_place(&layout, dir, id)?,
            None => {
                set.refuse_late(&state.path)?;
                refuse_unmounted(&place, &state.path)?;
                let folder = &layout.dirs[place.dir];
                ensure!(
                    !layout.is_foreign(&*set.disk, folder),
                    "{} now belongs to another cluster: pass the directory to use; nothing was changed",
                    folder.display()
                );
                (None, state.path.clone())
            }
        };
        osd::refuse_used(layout.cluster, &path, &set.disk)?;
        if dir.is_some() {
            let (room, has) = (room::left_for(layout.clone(), id, &path, &set.disk)?, state.space().live);
            ensure!(
                room > has + has / ROOM_MORE_PARTS,
                "{} has space for {} MiB, and {id} holds {} MiB; nothing was changed",
                path.parent().unwrap_or(&path).display(),
                room >> 20,
                has >> 20
            );
        }
        // What it has is lost either way: one that another has replaced is not believed when it comes back.
        if state.failure().is_none() || self.may_hold(&state).await {
            self.authority.refuse_needed(&state).await?;
        }
        let (drained, lost) = (drained(&state), state.failure().is_some());
        self.take_out(&state, dir.is_none()).await?;
        let (made, note) = self.make(place, home, path).await?;
        let small = if lost { self.is_small(id) } else { String::new() };
        if note.is_empty() {
            self.osds.release_idle();
        }
        let old = match made == state.path {
            true => String::new(),
            false => format!("; {} is no longer needed and may be deleted", state.path.display()),
        };
        let (shared, beside) = (self.shares_device(id), self.left_beside(&made));
        Ok(format!(
            "{id} is new in {} and is being rebuilt from the other OSDs: holdfast status shows the \
             progress{small}{drained}{shared}{beside}{old}{note}",
            made.display()
        ))
    }

    /// What is to be said of an OSD that takes the place of a lost one and has less room than the others have data.
    fn is_small(&self, id: OsdId) -> String {
        let (new, others): (Vec<_>, Vec<_>) = self.osds.list().into_iter().filter(|s| s.failure().is_none()).partition(|s| s.id == id);
        let room = new.first().map_or(0, |s| s.space().free);
        let usual = others.iter().map(|s| s.space().live).sum::<u64>() / others.len().max(1) as u64;
        match room < usual {
            true => format!(
                "; it has space for {} MiB, and the others hold {} MiB each: shards that do not fit go to other OSDs or wait for space",
                room >> 20,
                usual >> 20
            ),
            false => String::new(),
        }
    }

    pub async fn add(&self, dir: PathBuf, format: bool) -> anyhow::Result<String> {
        let layout = self.osds.layout();
        if layout.is_on_devices() || self.osds.list().is_empty() && is_block_device(&dir) {
            return self.add_device(dir, format).await;
        }
        let id = OsdId(layout.next_osd());
        layout.check_growth()?;
        answers::refuse_hung(&dir).await?;
        let all = self.osds.list();
        let there: Vec<_> = all.iter().filter(|s| s.path.parent() == Some(&dir)).collect();
        if let [there] = there[..] {
            let (osd, path) = (there.id, there.path.display());
            ensure!(
                there.failure().is_none(),
                "{osd} in {path} is out of service: replace it (holdfast admin osd replace {}); nothing was changed",
                osd.0
            );
            ensure!(
                !there.draining(),
                "{osd} in {path} is being drained: to keep it, cancel the drain (holdfast admin osd drain {} --cancel); nothing \
                 was changed",
                osd.0
            );
            // Whoever was cut off and asks again wants one, not two.
            return Ok(format!("{osd} is in service in {path} already; nothing was changed"));
        }
        let (home, path) = self.new_place(&layout, &dir, id)?;
        osd::refuse_used(layout.cluster, &path, &self.osds.disk)?;
        let room = room::left_for(layout.clone(), id, &path, &self.osds.disk)?;
        ensure!(
            room >= room::OSD_LEAST,
            "the filesystem of {} has only {} MiB for another OSD, which needs at least {} MiB; nothing was changed",
            dir.display(),
            room / MIB,
            room::OSD_LEAST / MIB
        );
        // The checks used a provisional id, so that a refusal reserves none.
        let id = self.authority.new_osd_id().await?;
        let (place, path) = (OsdPlace { id: id.0, ..OsdPlace::default() }, path.with_file_name(id.to_string()));
        let (made, note) = self.make(place, home, path).await?;
        Ok(format!("{id} is in service in {}{}{}{note}", made.display(), self.shares_device(id), self.left_beside(&made)))
    }

    /// What is to be said of OSDs that are in the cluster no more and still take room beside a new one.
    fn left_beside(&self, made: &Path) -> String {
        let (layout, folder) = (self.osds.layout(), made.parent().unwrap_or(made));
        let names = self.osds.disk.list(folder).unwrap_or_default();
        let left = names
            .iter()
            .filter(|n| n.starts_with("osd."))
            .map(|n| folder.join(n))
            .filter(|p| layout.osds.iter().all(|(_, known)| known != p));
        let left: Vec<String> = left.map(|p| p.display().to_string()).collect();
        match left.is_empty() {
            true => String::new(),
            false => {
                format!("; {} is no longer an OSD of the cluster and may be deleted to free its space", left.join(" and "))
            }
        }
    }

    /// What is to be said of an OSD that was made on the device of another, where there are several devices.
    fn shares_device(&self, id: OsdId) -> String {
        let all = self.osds.list();
        let on = |s: &&Arc<OsdState>| s.failure().is_none().then(|| s.device()).flatten();
        let Some(mine) = all.iter().find(|s| s.id == id).as_ref().and_then(on) else { return String::new() };
        let (same, others): (Vec<_>, Vec<_>) = all.iter().filter(|s| s.id != id && on(s).is_some()).partition(|s| on(s) == Some(mine));
        let names: Vec<String> = same.iter().map(|s| s.id.to_string()).collect();
        match names.is_empty() || others.is_empty() {
            true => String::new(),
            false => format!("; it shares one device with {}: they would fail together", names.join(" ")),
        }
    }

    /// Has the copies of the metadata log lie where the layout says; answers folders that it relies on all the same.
    pub async fn log_follows(&self, layout: &Layout, renewed: Vec<Place>) -> Vec<PathBuf> {
        let lost = self.lost_places().leave;
        match tokio::time::timeout(STOPPING, self.look_at_devices(layout, renewed, lost)).await {
            Ok(Ok(devices)) => self.tell_log(devices).await,
            // One hangs.
            _ => layout.dirs.clone(),
        }
    }

    async fn tell_log(&self, devices: Devices) -> Vec<PathBuf> {
        match self.authority.metadata() {
            Some(service) => service.log_follows(devices).await,
            None => Vec::new(),
        }
    }

    fn look_at_devices(&self, layout: &Layout, renewed: Vec<Place>, lost: Vec<Place>) -> JoinHandle<Devices> {
        let (disk, of) = (self.osds.disk.clone(), layout.clone());
        tokio::task::spawn_blocking(move || mirrors::devices(&of, &*disk, renewed, &lost))
    }

    /// Has the metadata log know the folder of an OSD that was made, and forget the one it had before; answers what is to be said about that.
    async fn log_takes_in(&self, id: OsdId) -> String {
        let layout = self.osds.layout();
        let renewed = layout.place(id).map(|p| p.dir as Place);
        let relied_upon = self.log_follows(&layout, renewed.into_iter().collect()).await;
        match relied_upon.is_empty() {
            true => String::new(),
            false => format!("; the metadata log still relies on {}: keep it until the next startup", names(&relied_upon)),
        }
    }

    /// Whether there may be something in the place of an OSD out of service. A disk that does not answer may have it.
    async fn may_hold(&self, state: &OsdState) -> bool {
        let (disk, path) = (self.osds.disk.clone(), state.path.clone());
        let look = tokio::task::spawn_blocking(move || inspect(&*disk, &path));
        !matches!(tokio::time::timeout(STOPPING, look).await, Ok(Ok(Ok(Inspect::Empty | Inspect::HalfFormatted))))
    }

    /// Where a new OSD goes in `dir`: the folder to take in, when it is no data folder yet, and the OSD's own.
    fn new_place(&self, layout: &Layout, dir: &Path, id: OsdId) -> anyhow::Result<(Option<PathBuf>, PathBuf)> {
        let disk = &*self.osds.disk;
        ensure!(!dir.exists() || dir.is_dir(), "{} is not a directory; nothing was changed", dir.display());
        let path = dir.join(format!("osd.{}", id.0));
        self.osds.refuse_late(&path)?;
        match layout::read(disk, dir)? {
            Some(file) => {
                ensure!(
                    file.cluster == format!("{:032x}", layout.cluster),
                    "{} belongs to another cluster; nothing was changed (if that cluster no longer uses it, empty it first)",
                    dir.display()
                );
                if !layout.dirs.iter().any(|d| d == dir) {
                    ensure!(
                        layout::is_only_named(disk, dir)?,
                        "{} was removed from this cluster; empty it first; nothing was changed",
                        dir.display()
                    );
                    return Ok((Some(dir.to_path_buf()), path));
                }
                ensure!(layout.osds.iter().all(|(_, known)| *known != path), "{} is in use already; nothing was changed", path.display());
                // What an OSD had there before another took its place is believed no more.
                Ok((None, path))
            }
            None => {
                if let Some((osd, _)) = layout.osds.iter().find(|(_, path)| path == dir) {
                    bail!("{} is the directory of {osd}, which is in this cluster already; nothing was changed", dir.display());
                }
                layout::refuse_foreign(disk, dir)?;
                // The place of one that was removed, with a new disk in it.
                if layout.dirs.iter().any(|d| d == dir) {
                    return Ok((None, path));
                }
                for known in &layout.dirs {
                    ensure!(
                        !dir.starts_with(known) && !known.starts_with(dir),
                        "{} and the data directory {} overlap; nothing was changed",
                        dir.display(),
                        known.display()
                    );
                }
                Ok((Some(dir.to_path_buf()), path))
            }
        }
    }

    /// Makes an OSD, puts it into service, and writes down each step; answers where it is, and what is to be said about the metadata log.
    /// `home`: a folder that becomes a data folder.
    async fn make(&self, mut place: OsdPlace, home: Option<PathBuf>, path: PathBuf) -> anyhow::Result<(PathBuf, String)> {
        let (set, id) = (&self.osds, OsdId(place.id));
        let disk = set.disk.clone();
        let log_id = storage::random_u128();
        let folder = path.parent().context("the OSD directory has no parent")?;
        let back = set.layout().dirs.iter().position(|d| d == folder).filter(|_| layout::read(&*disk, folder).is_ok_and(|f| f.is_none()));
        // One that was lost and is new and empty is a data folder again.
        if let Some(dir) = home.as_deref().or(back.map(|_| folder)) {
            if !dir.exists() {
                disk.create_dir_all(dir)?;
                // What is stored is its users' own business; a folder that was there keeps its mode.
                std::fs::set_permissions(dir, std::os::unix::fs::PermissionsExt::from_mode(0o700))
                    .with_context(|| format!("cannot set the mode of {}", dir.display()))?;
            }
            // The one that was there before is not this one.
            set.locks.release(dir);
            set.locks.take(dir)?;
        }
        if place.device.is_none() {
            // Also a folder that was let go of when its OSD left.
            set.locks.take(folder)?;
        }
        let mounted = place.device.is_none().then(|| mounted_at(&path)).flatten();
        let layout = set.rewrite(|layout| {
            if let Some(index) = back {
                layout.give_back(&*disk, index)?;
            }
            place.dir = match &home {
                Some(dir) => layout.take_in(&*disk, dir)?,
                None => layout.dirs.iter().position(|d| folder == *d).unwrap_or(place.dir),
            };
            place.path = path.strip_prefix(&layout.dirs[place.dir]).unwrap_or(&path).to_str().context("the path is not UTF-8")?.to_string();
            place.life = Life { state: Standing::Forming, log: format!("{log_id:032x}"), opened: 0, stable: 0, filling: true, mounted };
            layout.change(|places| {
                places.retain(|p| p.id != place.id);
                places.push(place.clone());
            });
            Ok(layout.clone())
        })?;
        let made = async {
            self.format_device(&place, &path).await?;
            let (of, at, on) = (layout.clone(), path.clone(), disk.clone());
            // What was there may be many files, and its device slow.
            let formed = tokio::task::spawn_blocking(move || {
                on.give_another_try(&at);
                let part = room::parts(&of, &on)?.get(&id).copied();
                osd::form(of.cluster, id, &at, log_id, part.unwrap_or(0), &on)
            });
            formed.await.context("making it was cut short")??;
            self.open_there(&layout, &place, &path).await
        };
        let state = match made.await {
            Ok(opened) => OsdState::new(id, path.clone(), opened),
            Err(e) => {
                let why = format!("{e:#}");
                set.put(OsdState::lost(id, path.clone(), format!("it could not be made: {why}")));
                self.share();
                bail!("{id} could not be created in {}: {why}; restart to retry, or replace it again", path.display());
            }
        };
        self.make_room_beside(&state, &layout).await;
        set.put(state);
        // Before it is in: until then a start does not listen to what the folder says of the log, which may be from a time without the others.
        let note = if place.device.is_none() { self.log_takes_in(id).await } else { String::new() };
        set.write(|places| places.iter_mut().filter(|p| p.id == id.0).for_each(|p| p.life.state = Standing::In))?;
        set.remember(self.authority.log_reached())?;
        for secrets in [layout.credentials(), layout.home().join(files::SEALING)] {
            if let Err(e) = credentials::spread(&*disk, &secrets, &[folder]) {
                tracing::warn!("{} has no copy of the credentials: {e:#}", folder.display());
            }
        }
        self.share();
        self.authority.on_created(&*set.get(id).context("the OSD is no longer in the cluster")?);
        Ok((path, note))
    }

    /// Others on the device of a new OSD had its part of the room before.
    async fn make_room_beside(&self, new: &OsdState, layout: &Layout) {
        let (disk, of) = (self.osds.disk.clone(), layout.clone());
        let Ok(Ok(parts)) = tokio::task::spawn_blocking(move || room::parts(&of, &disk)).await else { return };
        for state in self.osds.list().iter().filter(|o| o.id != new.id && o.device() == new.device()) {
            if let (Some(osd), Some(part)) = (&state.osd, parts.get(&state.id)) {
                osd.shrink(*part);
            }
        }
    }

    /// Opens an OSD in its place; what ended sessions still send is refused from the first moment.
    async fn open_there(&self, layout: &Layout, place: &OsdPlace, path: &Path) -> anyhow::Result<Opened> {
        let (set, id) = (&self.osds, OsdId(place.id));
        let part = room::parts(layout, &set.disk)?.get(&id).copied();
        let cache_bytes = set.shares.memory / 16 / layout.osds.len() as u64;
        let with = Opening {
            cluster: layout.cluster,
            disk: set.disk.clone(),
            part,
            cache_bytes,
            level: layout.level.clone(),
            device: device_of(&layout.dirs[place.dir], path),
        };
        let opened = osd::open_one(id, path, &place.life, with).await.map_err(anyhow::Error::msg)?;
        self.authority.fence(&opened).await?;
        Ok(opened)
    }

    /// Closes an OSD that has left the cluster file. Returns the message for the operator.
    pub async fn close_removed(&self, state: &OsdState) -> String {
        let id = state.id;
        self.osds.inner.lock().states.retain(|s| s.id != id);
        self.share();
        stop(state, "it was removed").await;
        let on_device = self.osds.disk.is_device(&state.path);
        self.osds.disk.detach_device(&state.path);
        let layout = self.osds.layout();
        let note = match state.path.parent() == Some(layout.home()) {
            true => format!("; the rest of {} holds the metadata database and is still needed", layout.home().display()),
            false => String::new(),
        };
        self.osds.release_idle();
        let folder = state.path.parent().filter(|dir| layout.dirs.iter().position(|d| d == dir).is_some_and(|index| layout.is_idle(index)));
        let gone = folder.unwrap_or(&state.path);
        let free = match on_device {
            true => format!("no needed data; to use it again, {}", devices::ERASE),
            false => "no needed data and may be deleted".into(),
        };
        format!("{id} is out of the cluster; {} holds {free}{note}", gone.display())
    }

    /// Takes an empty OSD out of the cluster file.
    pub async fn drop_place(&self, id: OsdId) -> anyhow::Result<()> {
        // While it is still one of the cluster's: whoever takes its device away when this is answered takes no copy of the log with it.
        let mut without = self.osds.layout();
        without.change(|places| places.retain(|p| p.id != id.0));
        let relied_upon = self.log_follows(&without, Vec::new()).await;
        if !relied_upon.is_empty() {
            self.log_follows(&self.osds.layout(), Vec::new()).await;
            bail!(
                "{id} is needed: the metadata log relies on {}, and no other device could take that over; nothing was changed",
                names(&relied_upon)
            );
        }
        self.osds.write(|places| places.retain(|p| p.id != id.0))
    }

    /// An OSD leaves service: its log fails first, so that it neither answers nor writes when its place is another's. `in_place`: that must be
    /// certain.
    async fn take_out(&self, state: &OsdState, in_place: bool) -> anyhow::Result<()> {
        let (why, leaving) = ("it is being replaced", state.leaving());
        if !stop(state, why).await && in_place {
            self.share();
            bail!("{} has hung requests and is out of service: pass another location for it, or restart Holdfast", state.id);
        }
        let place = OsdState::lost(state.id, state.path.clone(), why.into());
        // Until another is made nothing has changed for repair.
        if leaving {
            place.give_up();
        }
        self.osds.put(place);
        self.share();
        Ok(())
    }

    /// Tells the object cluster of the set as it is now.
    fn share(&self) {
        let all = self.osds.list();
        let mut devices = all.iter().filter_map(|s| s.device());
        let first = devices.next();
        if devices.any(|d| Some(d) != first) {
            self.osds.disk.never_in_place();
        }
        self.roots.changed(all.clone());
        self.authority.on_set_changed(all);
    }
}

impl OsdSet {
    /// Refuses a place where an OSD is still being opened: two would write there.
    fn refuse_late(&self, path: &Path) -> anyhow::Result<()> {
        let is_late = self.late.lock().contains(path);
        ensure!(
            !is_late,
            "the OSD in {} rejoins when its device answers: wait, or pass another location; nothing was changed",
            path.display()
        );
        Ok(())
    }

    /// Puts a state in the place of the one with its number, or beside the others.
    fn put(&self, state: OsdState) {
        let mut inner = self.inner.lock();
        inner.states.retain(|s| s.id != state.id);
        inner.states.push(Arc::new(state));
        inner.states.sort_by_key(|s| s.id);
    }

    /// Lets go of folders that have neither an OSD nor the metadata's state any more: their filesystems may be unmounted.
    fn release_idle(&self) {
        let layout = self.layout();
        layout.dirs.iter().enumerate().filter(|(index, _)| layout.is_idle(*index)).for_each(|(_, dir)| self.locks.release(dir));
    }

    /// Changes the places and writes the cluster file to every data folder.
    pub fn write(&self, change: impl FnOnce(&mut Vec<OsdPlace>)) -> anyhow::Result<()> {
        self.rewrite(|layout| {
            layout.change(change);
            Ok(())
        })
    }
}

/// What is to be said of one that was being emptied when another takes its place.
fn drained(state: &OsdState) -> &'static str {
    if state.draining() { "; it was being drained, and is back in service" } else { "" }
}

/// Refuses to make an OSD anew in its place while the filesystem it lay on is not mounted there: it would be made on the one below.
fn refuse_unmounted(place: &OsdPlace, path: &Path) -> anyhow::Result<()> {
    let Some(was) = &place.life.mounted else { return Ok(()) };
    ensure!(
        !is_away(Some(was), path),
        "the filesystem of osd.{} is not mounted on {}; mount it or its replacement, or pass the directory to use; nothing was changed",
        place.id,
        was.display()
    );
    Ok(())
}

fn names(paths: &[PathBuf]) -> String {
    paths.iter().map(|p| p.display().to_string()).collect::<Vec<_>>().join(" ")
}

/// Fails the log of an OSD, whatever its state; whether nothing is written to its place any more.
pub(super) async fn stop(state: &OsdState, why: &str) -> bool {
    let Some(osd) = &state.osd else { return true };
    let stopped = tokio::time::timeout(STOPPING, osd.stop(why)).await.is_ok();
    if !stopped {
        tracing::warn!("stopping {}: it does not answer", state.id);
        state.give_up_calls(why);
    }
    stopped
}
