//! Changing the set of OSDs while the cluster runs: replace, add, drain, remove.
//!
//! What always holds: what can be refused is looked at before anything is changed. The cluster file names what is being made before it is
//! made, so a start after a crash ends it; an OSD that leaves is in no stripe's record, or every stripe it is in has enough others.
//! What it leaves out: moving shards; that is repair's, which each change tells to look.

mod answers;
mod back;
mod device;
mod lost;

pub use back::{take_back, take_in_late};
pub use lost::leave_out_lost;

use super::super::data::Running;
use super::super::mirrors;
use super::super::reconcile::ServiceRanges;
use super::super::storage;
use super::{OsdSet, OsdState};
use anyhow::{Context, bail, ensure};
use holdfast_meta_log::Devices;
use holdfast_meta_log::raft::mirror::Place;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::units::MIB;
use holdfast_objstore_host::device::of_osd as device_of;
use holdfast_objstore_host::layout::{self, Layout, Life, OsdPlace, Standing};
use holdfast_objstore_host::mounts::{is_away, mounted_at};
use holdfast_objstore_host::osd::{self, Opened, Opening};
use holdfast_objstore_host::room;
use holdfast_objstore_host::{credentials, devices};
use holdfast_objstore_osd::{Inspect, inspect};
use holdfast_objstore_proto::{Code, OsdId, StripeId, StripeMeta};
use holdfast_objstore_repair::reconcile;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// One part in so many more than what it holds is what an OSD needs at least.
const ROOM_MORE_PARTS: u64 = 16;
/// Stripes looked at in one step.
const PAGE: usize = 1024;
/// How long an OSD that is taken out may take to end what it has in hand, and a disk to be looked at.
const STOPPING: Duration = Duration::from_secs(5);
/// Writes are published within this time, and what came to nothing is deleted …
const PUBLISHED_WITHIN: Duration = Duration::from_secs(20);
/// … and so often it is looked whether they are.
const LOOK_AT_LAST: Duration = Duration::from_millis(500);
/// A stripe written before a change may be published after it: everything is looked at once more, this much later.
const LOOK_AGAIN: Duration = Duration::from_secs(15);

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

/// What stripes say of an OSD.
#[derive(Default)]
struct Named {
    /// Stripes with a shard on it.
    stripes: u64,
    /// Of those, the ones that could not be read without it.
    needed: u64,
    /// Of those, the ones whose code has no parity: no repair makes up for it.
    bare: u64,
}

/// The folder a new OSD goes to, as it is really called. On another thread than the data thread: one that lies in the mount is only found by
/// asking the mount, which the data thread serves.
pub fn settle(dir: &Path, mount: Option<&Path>) -> anyhow::Result<PathBuf> {
    ensure!(dir.is_absolute(), "{} is not an absolute path", dir.display());
    let real = |p: &Path| {
        let there = p.ancestors().find(|a| a.exists()).unwrap_or(Path::new("/"));
        let rest = p.strip_prefix(there).unwrap_or(Path::new(""));
        std::fs::canonicalize(there)
            .map(|r| r.join(rest).components().collect::<PathBuf>())
            .with_context(|| format!("cannot look at {}", p.display()))
    };
    let dir = real(dir)?;
    if let Some(point) = mount {
        let point = real(point)?;
        ensure!(
            !dir.starts_with(&point) && !point.starts_with(&dir),
            "{} and the mount point {} lie one in the other; nothing was changed",
            dir.display(),
            point.display()
        );
    }
    Ok(dir)
}

impl Running {
    /// Makes a change; answers a sentence for whoever asked. On the data thread, with folders that were settled.
    pub async fn change_osds(self: &Arc<Self>, change: Change) -> anyhow::Result<String> {
        let set = &self.osds;
        // What is only being written down is over soon.
        let Ok(_one) = tokio::time::timeout(STOPPING, set.change.lock()).await else {
            bail!("another change of the OSDs is under way; try again when it is done")
        };
        let said = match change {
            Change::Replace(id, dir, format) if set.layout().is_on_devices() => self.replace_device(id, dir, format).await?,
            Change::Add(dir, format) if set.layout().is_on_devices() => self.add_device(dir, format).await?,
            Change::Replace(id, dir, _) => self.replace(id, dir).await?,
            Change::Add(dir, _) => self.add(dir).await?,
            Change::Drain(id, on) => self.drain(id, on).await?,
            Change::Remove(id) => self.remove(id).await?,
        };
        self.look_at_osds();
        Ok(said)
    }

    /// Holds everything against the OSDs there are now. On the data thread.
    pub fn look_at_osds(&self) {
        self.repair.look_at_all();
        let repair = self.repair.clone();
        tokio::spawn(async move {
            tokio::time::sleep(LOOK_AGAIN).await;
            repair.look_at_all();
        });
    }

    fn known(&self, id: OsdId) -> anyhow::Result<Arc<OsdState>> {
        let all = self.osds.list();
        let found = all.iter().find(|s| s.id == id).cloned();
        found.with_context(|| {
            format!("there is no {id}; this cluster has {}", all.iter().map(|s| s.id.to_string()).collect::<Vec<_>>().join(" "))
        })
    }

    async fn replace(self: &Arc<Self>, id: OsdId, dir: Option<PathBuf>) -> anyhow::Result<String> {
        let (set, state) = (&self.osds, self.known(id)?);
        answers::refuse_hung(dir.as_deref().unwrap_or(&state.path)).await?;
        let layout = set.layout();
        let place = layout.place(id).with_context(|| format!("{id} has no place"))?.clone();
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
                    "{} belongs to another cluster by now: name the folder to use; nothing was changed",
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
                "{} has room for {} MiB, and {id} holds {} MiB; nothing was changed",
                path.parent().unwrap_or(&path).display(),
                room >> 20,
                has >> 20
            );
        }
        // What it has is lost either way: one that another has replaced is not believed when it comes back.
        if state.failure().is_none() || self.may_hold(&state).await {
            self.refuse_needed(&state).await?;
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
            false => format!("; {} holds nothing that is needed and may be deleted", state.path.display()),
        };
        let (shared, beside) = (self.shares_device(id), self.left_beside(&made));
        Ok(format!(
            "{id} is new in {} and is being filled from the others: holdfast status shows how far it is{small}{drained}{shared}{beside}{old}{note}",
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
                "; it has room for {} MiB, and the others hold {} MiB each: what does not fit goes elsewhere, or waits",
                room >> 20,
                usual >> 20
            ),
            false => String::new(),
        }
    }

    async fn add(self: &Arc<Self>, dir: PathBuf) -> anyhow::Result<String> {
        let layout = self.osds.layout();
        let id = OsdId(layout.next_osd());
        ensure!(layout.places.len() < 64, "there are 64 OSDs already, the most for one process");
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
                "{osd} in {path} is being drained: to keep it, end that (holdfast admin osd drain {} --cancel); nothing was changed",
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
            "what is on the filesystem of {} leaves {} MiB to another OSD, which needs {} MiB at least; nothing was changed",
            dir.display(),
            room / MIB,
            room::OSD_LEAST / MIB
        );
        let place = OsdPlace { id: id.0, device: None, ..layout.places.first().context("a cluster has OSDs")?.clone() };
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
                format!("; what is in {} is no OSD of the cluster any more: it takes room there and may be deleted", left.join(" and "))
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
            false => format!("; it lies on one device with {}: what one loses there, all lose", names.join(" ")),
        }
    }

    async fn drain(&self, id: OsdId, on: bool) -> anyhow::Result<String> {
        let state = self.known(id)?;
        if on && !state.draining() {
            let left = self.osds.list().iter().filter(|s| s.id != id && s.failure().is_none() && !s.draining()).count();
            let code = self.widest();
            ensure!(
                left >= code.n(),
                "{left} OSDs would be left to write to, and the code {code} needs {}; add one first (holdfast admin osd add), nothing was changed",
                code.n()
            );
            let has = state.space().live;
            let room: u64 =
                self.osds.list().iter().filter(|s| s.id != id && s.failure().is_none() && !s.draining()).map(|s| s.space().free).sum();
            ensure!(
                has == 0 || room > has + has / ROOM_MORE_PARTS,
                "{id} holds {} MiB, and the others have room for {} MiB; delete something or add an OSD first (holdfast admin osd add), nothing was changed",
                has / MIB,
                room / MIB
            );
        }
        let was = state.draining();
        if !on && !was {
            return Ok(format!("{id} is not being drained; nothing was changed"));
        }
        let standing = if on { Standing::Draining } else { Standing::In };
        self.osds.write(|places| places.iter_mut().filter(|p| p.id == id.0).for_each(|p| p.life.state = standing))?;
        state.drain(on);
        self.objects.set_leaving(id, on);
        self.log_follows(&self.osds.layout(), Vec::new()).await;
        Ok(match on {
            true => format!("{id} gets nothing new and is being emptied: holdfast status shows how far it is"),
            false => format!("{id} takes part again"),
        })
    }

    async fn remove(&self, id: OsdId) -> anyhow::Result<String> {
        let state = self.known(id)?;
        let left = self.osds.list().len() - 1;
        let code = self.widest();
        ensure!(left >= code.n(), "{left} OSDs would be left, and the code {code} needs {}; nothing was changed", code.n());
        // Nothing new is written to it from here on, so that what is looked at stays true.
        self.objects.set_leaving(id, true);
        if let Err(why) = self.let_go(&state).await {
            self.objects.set_leaving(id, state.leaving());
            return Err(why);
        }
        self.osds.inner.lock().states.retain(|s| s.id != id);
        self.share();
        stop(&state, "it was removed").await;
        let on_device = self.osds.disk.is_device(&state.path);
        self.osds.disk.detach_device(&state.path);
        let layout = self.osds.layout();
        let note = match state.path.parent() == Some(layout.home()) {
            true => format!("; the rest of {} keeps the state of the metadata, and is needed", layout.home().display()),
            false => String::new(),
        };
        self.osds.release_idle();
        let folder = state.path.parent().filter(|dir| layout.dirs.iter().position(|d| d == dir).is_some_and(|index| layout.is_idle(index)));
        let gone = folder.unwrap_or(&state.path);
        let free = match on_device {
            true => format!("nothing that is needed; to use it again, {}", devices::ERASE),
            false => "nothing that is needed and may be deleted".into(),
        };
        Ok(format!("{id} is out of the cluster; {} holds {free}{note}", gone.display()))
    }

    /// Takes an OSD that nothing new is written to out of the cluster file, if nothing it has is or may still become part of a file.
    async fn let_go(&self, state: &OsdState) -> anyhow::Result<()> {
        let id = state.id;
        let (unpublished, named) = self.last_shards(state).await?;
        ensure!(
            named.stripes == 0 || !state.draining(),
            "{id} is still being emptied ({} stripes to go): wait until holdfast status calls it drained; nothing was changed",
            named.stripes
        );
        ensure!(
            named.stripes == 0,
            "{} stripes have a shard on {id}; move them first (holdfast admin osd drain {}), nothing was changed",
            named.stripes,
            id.0
        );
        ensure!(unpublished == 0, "{unpublished} shards on {id} are of writes that are not published yet; try again, nothing was changed");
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

    /// What an OSD that nothing new is written to has left, once what was begun before is published and moved, or given up: shards of stripes that may
    /// still be published, and what stripes say of it.
    async fn last_shards(&self, state: &OsdState) -> anyhow::Result<(usize, Named)> {
        let (end, mut waited, mut looking) = (Instant::now() + PUBLISHED_WITHIN, false, false);
        loop {
            // In this order: what is published between the two is named.
            let unpublished = self.unpublished(state).await?;
            let named = self.named(state.id, &[]).await?;
            // One that is full and was never emptied is refused at once.
            let over = unpublished == 0 && (named.stripes == 0 || !waited) || named.stripes > 0 && !state.draining();
            if over || Instant::now() >= end {
                return Ok((unpublished, named));
            }
            // What was published last is to be moved. Once: it is a walk over everything.
            if unpublished == 0 && !std::mem::replace(&mut looking, true) {
                self.repair.look_at_all();
            }
            waited = true;
            tokio::time::sleep(LOOK_AT_LAST).await;
        }
    }

    /// Shards that an OSD in service has of stripes that a session may still publish.
    async fn unpublished(&self, state: &OsdState) -> anyhow::Result<usize> {
        let (mut found, mut after) = (0, None);
        while state.failure().is_none() {
            let page = state.service().list(after, PAGE).await?;
            let ids: Vec<StripeId> = page.iter().map(|k| k.stripe).collect();
            for (id, live) in ids.iter().zip(self.service.stripes_live(&ids)?) {
                found += (live && self.service.stripe(*id)?.is_none()) as usize;
            }
            after = page.last().copied();
            if page.len() < PAGE {
                break;
            }
        }
        Ok(found)
    }

    /// Has the copies of the metadata log lie where the layout says; answers folders that it relies on all the same.
    async fn log_follows(&self, layout: &Layout, renewed: Vec<Place>) -> Vec<PathBuf> {
        let lost = self.lost_places().leave;
        match tokio::time::timeout(STOPPING, self.look_at_devices(layout, renewed, lost)).await {
            Ok(Ok(devices)) => self.service.log_follows(devices).await,
            // One hangs.
            _ => layout.dirs.clone(),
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
            false => format!("; the metadata log still relies on {}: leave it as it is until the next start", names(&relied_upon)),
        }
    }

    /// The code that needs most OSDs, of all that buckets have.
    fn widest(&self) -> Code {
        let codes = self.service.status().buckets.into_iter().map(|(b, _)| b.code);
        codes.max_by_key(|c| c.n()).unwrap_or(self.layout.code)
    }

    /// Refuses to make an OSD anew while stripes need what it has.
    async fn refuse_needed(&self, state: &OsdState) -> anyhow::Result<()> {
        let id = state.id;
        let unknown = self.osds.list().iter().any(|s| s.failure().is_none() && !self.looked_through(s));
        let silent = self.silent(id).await;
        let named = self.named(id, &silent).await?;
        ensure!(
            named.bare == 0 || state.failure().is_some(),
            "{id} is needed: {} of its stripes are in buckets without parity; move them first (holdfast admin osd drain {}), nothing was changed",
            named.bare,
            id.0
        );
        let lost = self.repair.progress().lost;
        let way = match lost {
            0 => "wait for repair (holdfast status)".to_string(),
            _ => format!(
                "{lost} are beyond repair (holdfast admin unreadable names their files): copy what can be read of those and delete them"
            ),
        };
        ensure!(
            named.needed == 0,
            "{id} is needed: {} of its {} stripes have too few shards elsewhere{}, and replacing it would lose them; {way}{}, nothing was changed",
            named.needed,
            named.stripes,
            match silent.is_empty() {
                false => format!(" ({} do not answer)", silent.iter().map(|id| id.to_string()).collect::<Vec<_>>().join(" ")),
                true if unknown => " as far as OSDs were looked through yet".into(),
                true => String::new(),
            },
            match state.failure() {
                None => String::new(),
                Some(_) => format!(" or bring it back by a new start (take {} away if that is gone for good)", state.path.display()),
            }
        );
        Ok(())
    }

    /// Whether there may be something in the place of an OSD out of service. A disk that does not answer may have it.
    async fn may_hold(&self, state: &OsdState) -> bool {
        let (disk, path) = (self.osds.disk.clone(), state.path.clone());
        let look = tokio::task::spawn_blocking(move || inspect(&*disk, &path));
        !matches!(tokio::time::timeout(STOPPING, look).await, Ok(Ok(Ok(Inspect::Empty | Inspect::HalfFormatted))))
    }

    /// OSDs in service whose devices do not answer now: they may never again.
    async fn silent(&self, but: OsdId) -> Vec<OsdId> {
        let others = self.osds.list().into_iter().filter(|s| s.id != but && s.failure().is_none());
        let asked = others.map(|s| async move { (!answers::answers(&self.osds.disk, &s.path).await).then_some(s.id) });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// What stripes' records say of an OSD. Another counts once it was looked through, and then but for what it lacks, and not if it is `silent`.
    async fn named(&self, id: OsdId, silent: &[OsdId]) -> anyhow::Result<Named> {
        let counts = |s: &&Arc<OsdState>| s.failure().is_none() && self.looked_through(s) && !silent.contains(&s.id);
        let up: Vec<OsdId> = self.osds.list().iter().filter(counts).map(|s| s.id).collect();
        let mut named = Named::default();
        let mut after = None;
        loop {
            let page = self.service.stripes(after, PAGE)?;
            let Some(last) = page.last() else { return Ok(named) };
            after = Some(last.id);
            for stripe in page.iter().filter(|s| s.osds.contains(&id)) {
                named.stripes += 1;
                named.bare += (stripe.code.m == 0) as u64;
                named.needed += (others(stripe, self.repair.suspects_of(stripe.id), id, &up) < stripe.code.k as usize) as u64;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Where a new OSD goes in `dir`: the folder to take in, when it is no data folder yet, and the OSD's own.
    fn new_place(&self, layout: &Layout, dir: &Path, id: OsdId) -> anyhow::Result<(Option<PathBuf>, PathBuf)> {
        let disk = &*self.osds.disk;
        ensure!(!dir.exists() || dir.is_dir(), "{} is not a folder; nothing was changed", dir.display());
        let path = dir.join(format!("osd.{}", id.0));
        self.osds.refuse_late(&path)?;
        match layout::read(disk, dir)? {
            Some(file) => {
                ensure!(
                    file.cluster == format!("{:032x}", layout.cluster),
                    "{} belongs to another cluster; nothing was changed (if that one has given it up, empty it first)",
                    dir.display()
                );
                if !layout.dirs.iter().any(|d| d == dir) {
                    ensure!(
                        layout::is_only_named(disk, dir)?,
                        "{} was taken out of this cluster; empty it first, nothing was changed",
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
                    bail!("{} is the folder of {osd}, which is in this cluster already; nothing was changed", dir.display());
                }
                layout::refuse_foreign(disk, dir)?;
                // The place of one that was removed, with a new disk in it.
                if layout.dirs.iter().any(|d| d == dir) {
                    return Ok((None, path));
                }
                for known in &layout.dirs {
                    ensure!(
                        !dir.starts_with(known) && !known.starts_with(dir),
                        "{} and the data folder {} lie one in the other; nothing was changed",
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
    async fn make(self: &Arc<Self>, mut place: OsdPlace, home: Option<PathBuf>, path: PathBuf) -> anyhow::Result<(PathBuf, String)> {
        let (set, id) = (&self.osds, OsdId(place.id));
        let disk = set.disk.clone();
        let log_id = storage::random_u128();
        let folder = path.parent().context("an OSD's folder lies in another")?;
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
                bail!("{id} could not be made in {}: {why}; the next start tries again, or replace it once more", path.display());
            }
        };
        self.make_room_beside(&state, &layout).await;
        set.put(state);
        // Before it is in: until then a start does not listen to what the folder says of the log, which may be from a time without the others.
        let note = if place.device.is_none() { self.log_takes_in(id).await } else { String::new() };
        set.write(|places| places.iter_mut().filter(|p| p.id == id.0).for_each(|p| p.life.state = Standing::In))?;
        set.remember(self.service.log_reached())?;
        if let Err(e) = credentials::spread(&*disk, &layout.credentials(), &[folder]) {
            tracing::warn!("{} has no copy of the credentials: {e:#}", folder.display());
        }
        self.share();
        // A walk that begins from here on sees it.
        self.osds.get(id).context("it was put there")?.came_at(self.repair.now());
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
        reconcile::fence(&opened.osd, &ServiceRanges(self.service.clone())).await.map_err(anyhow::Error::msg)?;
        Ok(opened)
    }

    /// An OSD leaves service: its log fails first, so that it neither answers nor writes when its place is another's. `in_place`: that must be
    /// certain.
    async fn take_out(&self, state: &OsdState, in_place: bool) -> anyhow::Result<()> {
        let (why, leaving) = ("it is being replaced", state.leaving());
        if !stop(state, why).await && in_place {
            self.share();
            bail!("{} does not end what it has in hand and is out of service: name another place for it, or start anew", state.id);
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
        self.objects.set_osds(all.iter().map(|s| s.service()).collect());
        self.roots.changed(all.clone());
        for state in all {
            self.objects.set_leaving(state.id, state.leaving());
        }
    }
}

impl OsdSet {
    /// Refuses a place where an OSD is still being opened: two would write there.
    fn refuse_late(&self, path: &Path) -> anyhow::Result<()> {
        let is_late = self.late.lock().contains(path);
        ensure!(
            !is_late,
            "the OSD in {} is taken in when its device answers: wait, or name another place; nothing was changed",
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
    fn write(&self, change: impl FnOnce(&mut Vec<OsdPlace>)) -> anyhow::Result<()> {
        self.rewrite(|layout| {
            layout.change(change);
            Ok(())
        })
    }
}

/// What is to be said of one that was being emptied when another takes its place.
fn drained(state: &OsdState) -> &'static str {
    if state.draining() { "; it was being drained, and takes part again" } else { "" }
}

/// Refuses to make an OSD anew in its place while the filesystem it lay on is not mounted there: it would be made on the one below.
fn refuse_unmounted(place: &OsdPlace, path: &Path) -> anyhow::Result<()> {
    let Some(was) = &place.life.mounted else { return Ok(()) };
    ensure!(
        !is_away(Some(was), path),
        "the filesystem that osd.{} lay on is not mounted on {}; mount it or the one that takes its place, or name the folder to use; nothing was changed",
        place.id,
        was.display()
    );
    Ok(())
}

/// Shards of a stripe that can be read without this OSD, as far as records, OSDs and repair (`suspect`, as bits) tell.
fn others(stripe: &StripeMeta, suspect: u32, id: OsdId, up: &[OsdId]) -> usize {
    let gone = stripe.missing | suspect;
    let there = |(shard, osd): &(usize, &OsdId)| **osd != id && gone >> shard & 1 == 0 && up.contains(osd);
    stripe.osds.iter().enumerate().filter(there).count()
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
