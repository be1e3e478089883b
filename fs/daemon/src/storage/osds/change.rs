//! The machine's part in changing the OSDs: checking directories, locking them, formatting, and telling the operator.
//!
//! Everything that can be refused is checked before the steps of `fs/node` change anything.

mod answers;
mod back;
mod connected;
mod device;
mod lost;
mod mounted;
mod offline;

pub use back::{take_back, take_in_late};
pub use lost::leave_out_lost;
pub use mounted::take_in_mounted;

use super::{OsdManager, OsdSet, OsdState};
use crate::storage::{self, files, mirrors};
use anyhow::{Context, bail, ensure};
use holdfast_fs_node::osds::steps::{self, Target};
use holdfast_fs_node::osds::{OsdAuthority, OsdHost, OsdTable, ROOM_MORE_PARTS, Roots, STOPPING};
use holdfast_meta_log::Devices;
use holdfast_meta_log::raft::mirror::Place;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::device::is_block_device;
use holdfast_objstore_base::units::MIB;
use holdfast_objstore_host::device::of_osd as device_of;
use holdfast_objstore_host::layout::{self, Layout, OsdPlace};
use holdfast_objstore_host::mounts::is_away;
use holdfast_objstore_host::osd::{self, Opened, Opening};
use holdfast_objstore_host::room;
use holdfast_objstore_host::{credentials, devices, volatile};
use holdfast_objstore_osd::{Inspect, inspect};
use holdfast_objstore_proto::{DeviceId, OsdId};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::task::JoinHandle;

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
    async fn replace_folder(&self, id: OsdId, dir: Option<PathBuf>) -> anyhow::Result<String> {
        let (set, state) = (&self.osds, self.osds.known(id)?);
        self.unlock_directory(dir.as_deref().or(state.path.parent()).unwrap_or(&state.path)).await?;
        answers::refuse_hung(dir.as_deref().unwrap_or(&state.path)).await?;
        let layout = set.layout();
        let place = layout.place(id).with_context(|| format!("{id} is not in the cluster file"))?.clone();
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
        path.parent().map_or(Ok(()), volatile::refuse_missing_device)?;
        osd::refuse_used(layout.cluster, &path, &set.disk)?;
        set.encryption.check_new(path.parent().unwrap_or(&path))?;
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
        let (drained, lost) = (drained(&state), state.failure().is_some());
        let may_hold = !lost || self.may_hold(&state).await;
        let note = steps::replace(self, &state, may_hold, dir.is_none(), Target { place, home, path: path.clone() }).await?;
        let small = if lost { self.is_small(id) } else { String::new() };
        if note.is_empty() {
            self.osds.release_idle();
        }
        let old = match path == state.path {
            true => String::new(),
            false => format!("; {} is no longer needed and may be deleted", state.path.display()),
        };
        let (shared, beside) = (self.shares_device(id), self.left_beside(&path));
        Ok(format!(
            "{id} is new in {} and is being rebuilt from the other OSDs: holdfast status shows the \
             progress{small}{drained}{shared}{beside}{old}{note}",
            path.display()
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

    async fn add_osd(&self, dir: PathBuf, format: bool) -> anyhow::Result<String> {
        let layout = self.osds.layout();
        if layout.is_on_devices() || self.osds.list().is_empty() && is_block_device(&dir) {
            return self.add_device(dir, format).await;
        }
        let id = OsdId(layout.next_osd());
        layout.check_growth()?;
        self.unlock_directory(&dir).await?;
        answers::refuse_hung(&dir).await?;
        let all = self.osds.list();
        let there: Vec<_> = all.iter().filter(|s| s.path.parent() == Some(&dir)).collect();
        if let [there] = there[..] {
            let (osd, path) = (there.id, there.path.display());
            ensure!(
                there.failure().is_none(),
                "{osd} in {path} is out of service: replace it (holdfast disk replace {}); nothing was changed",
                osd.0
            );
            ensure!(
                !there.draining(),
                "{osd} in {path} is being drained: to keep it, cancel the drain (holdfast disk drain {} --cancel); nothing \
                 was changed",
                osd.0
            );
            // Whoever was cut off and asks again wants one, not two.
            return Ok(format!("{osd} is in service in {path} already; nothing was changed"));
        }
        volatile::refuse_missing_device(&dir)?;
        let (home, path) = self.new_place(&layout, &dir, id)?;
        osd::refuse_used(layout.cluster, &path, &self.osds.disk)?;
        self.osds.encryption.check_new(&dir)?;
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
        let note = steps::create(self, Target { place, home, path: path.clone() }).await?;
        Ok(format!("{id} is in service in {}{}{}{note}", path.display(), self.shares_device(id), self.left_beside(&path)))
    }

    /// A disk that was mounted after the startup may be locked.
    async fn unlock_directory(&self, dir: &Path) -> anyhow::Result<()> {
        let encryption = self.osds.encryption.clone();
        let path = dir.to_path_buf();
        answers::in_time(dir, move || encryption.open(&path)).await??;
        Ok(())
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
                if !(layout.dirs.iter().any(|d| d == dir) && layout::was_emptied(disk, dir)) {
                    layout::refuse_foreign(disk, dir)?;
                }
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

    /// Others on the device of a new OSD had its part of the room before.
    async fn make_room_beside(&self, id: OsdId, device: DeviceId, layout: &Layout) {
        let (disk, of) = (self.osds.disk.clone(), layout.clone());
        let Ok(Ok(parts)) = tokio::task::spawn_blocking(move || room::parts(&of, &disk)).await else { return };
        for state in self.osds.list().iter().filter(|o| o.id != id && o.device() == Some(device)) {
            if let (Some(osd), Some(part)) = (&state.osd, parts.get(&state.id)) {
                osd.shrink(*part);
            }
        }
    }

    /// Opens an OSD in its place. The caller fences it.
    async fn open_there(&self, layout: &Layout, place: &OsdPlace, path: &Path) -> anyhow::Result<Opened> {
        let (set, id) = (&self.osds, OsdId(place.id));
        let part = room::parts(layout, &set.disk)?.get(&id).copied();
        let cache_bytes = set.shares.header_bytes() / layout.osds.len() as u64;
        let with = Opening {
            cluster: layout.cluster,
            disk: set.disk.clone(),
            part,
            cache_bytes,
            device: device_of(&layout.dirs[place.dir], path),
        };
        osd::open_one(id, path, &place.life, with).await.map_err(|e| anyhow::Error::msg(e.why))
    }
}

impl OsdHost for OsdManager {
    fn table(&self) -> &OsdTable {
        &self.osds
    }
    fn authority(&self) -> &dyn OsdAuthority {
        &*self.authority
    }
    fn roots(&self) -> &Arc<Roots> {
        &self.roots
    }
    fn disk(&self) -> &dyn Disk {
        self.osds.disk()
    }

    fn replace(&self, id: OsdId, dir: Option<PathBuf>, format: bool) -> BoxFuture<'_, anyhow::Result<String>> {
        match self.osds.layout().is_on_devices() {
            true => Box::pin(self.replace_device(id, dir, format)),
            false => Box::pin(self.replace_folder(id, dir)),
        }
    }

    fn add(&self, dir: PathBuf, format: bool) -> BoxFuture<'_, anyhow::Result<String>> {
        Box::pin(self.add_osd(dir, format))
    }

    fn answers<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, bool> {
        Box::pin(answers::answers(&self.osds.disk, path))
    }

    fn claim(&self, dir: &Path, is_new: bool) -> anyhow::Result<()> {
        if is_new {
            self.osds.disk.create_data_dir(dir)?;
            // The one that was there before is not this one.
            self.osds.locks.release(dir);
        }
        crate::storage::ownership::mark_like(dir, &self.osds.layout().dirs);
        self.osds.locks.take(dir)
    }

    fn new_log_id(&self) -> u128 {
        storage::random_u128()
    }

    fn format<'a>(
        &'a self,
        layout: &'a Layout,
        place: &'a OsdPlace,
        path: &'a Path,
        log_id: u128,
    ) -> BoxFuture<'a, anyhow::Result<Opened>> {
        Box::pin(async move {
            self.format_device(place, path).await?;
            let (id, of, at, on) = (OsdId(place.id), layout.clone(), path.to_path_buf(), self.osds.disk.clone());
            let class = self.osds.chosen_class(id);
            let encryption = self.osds.encryption.clone();
            // What was there may be many files, and its device slow.
            let formed = tokio::task::spawn_blocking(move || {
                on.give_another_try(&at);
                encryption.store_copies(&of, &on);
                let part = room::parts(&of, &on)?.get(&id).copied();
                osd::form(of.cluster, id, &at, log_id, part.unwrap_or(0), class, &on)
            });
            formed.await.context("making it was cut short")??;
            let opened = self.open_there(layout, place, path).await?;
            self.make_room_beside(id, opened.service.device(), layout).await;
            Ok(opened)
        })
    }

    fn log_follows<'a>(&'a self, layout: &'a Layout, renewed: Vec<Place>) -> BoxFuture<'a, Vec<PathBuf>> {
        Box::pin(async move {
            let lost = self.lost_places().leave;
            match tokio::time::timeout(STOPPING, self.look_at_devices(layout, renewed, lost)).await {
                Ok(Ok(devices)) => self.tell_log(devices).await,
                // One hangs.
                _ => layout.dirs.clone(),
            }
        })
    }

    fn rewrite(&self, change: Box<dyn FnOnce(&mut Layout) + Send>) -> BoxFuture<'_, anyhow::Result<()>> {
        let osds = self.osds.clone();
        let rewrite = move || {
            osds.rewrite(|layout| {
                change(layout);
                Ok(())
            })
        };
        Box::pin(async move { tokio::task::spawn_blocking(rewrite).await? })
    }

    fn fits_metadata(&self, dirs: Vec<PathBuf>) -> BoxFuture<'_, bool> {
        let (layout, disk) = (self.osds.layout(), self.osds.disk.clone());
        let look = move || dirs.iter().all(|dir| room::fits_metadata(&layout, &*disk, dir));
        Box::pin(async move { matches!(tokio::time::timeout(STOPPING, tokio::task::spawn_blocking(look)).await, Ok(Ok(true))) })
    }

    fn on_several_devices(&self) {
        self.osds.disk.never_in_place();
    }

    fn on_device_left(&self, path: &Path) {
        self.osds.disk.detach_device(path);
    }

    fn on_created(&self, layout: &Layout, folder: &Path) {
        // The parent of a block device is no data directory.
        if layout.is_on_devices() {
            return;
        }
        // With these, the node can start from this directory alone.
        for secrets in ["credentials", files::SEALING, files::IDENTITY, files::MAP].map(|name| layout.home().join(name)) {
            if let Err(e) = credentials::spread(self.osds.disk(), &secrets, &[folder]) {
                tracing::warn!("{} has no copy of the credentials: {e:#}", folder.display());
            }
        }
    }

    fn on_removed(&self, state: &OsdState) -> String {
        let id = state.id;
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

    /// Lets go of folders that have neither an OSD nor the metadata's state any more: their filesystems may be unmounted.
    pub(in crate::storage) fn release_idle(&self) {
        let layout = self.layout();
        layout.dirs.iter().enumerate().filter(|(index, _)| layout.is_idle(*index)).for_each(|(_, dir)| self.locks.release(dir));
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
