//! OSDs on block devices: which devices make the cluster, and whether they may be touched.
//!
//! What always holds: nothing is written before every device has been looked at and somebody has said yes; a device that holds
//! anything known is refused and left as it is. A device is known by the id of the volume on it, whatever it is called today.

use crate::layout::{self, ClusterFile, FILE, Layout, Life, OsdPlace, State};
use crate::metas;
use anyhow::{Context, bail, ensure};
use holdfast_objstore_base::real::device;
use holdfast_objstore_base::real::probe::{Contents, contents};
use holdfast_objstore_base::real::{DEVICE_BYTES_MIN, DeviceError, RealDisk, random_bytes};
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_osd::service::superblock::Superblock;
use holdfast_objstore_osd::{Inspect, inspect};
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::sentences::OSD_OFFLINE;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// A device that says nothing for so long is taken for lost.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// What makes a device that had something look unused.
pub const ERASE: &str = "erase it first (blkdiscard, or write zeroes over its first and last MiB)";

/// Whether the arguments of `up` speak of devices: the folders for the metadata, if so.
pub fn meta_dirs(disk: &RealDisk, named: &[PathBuf], metas: &[PathBuf]) -> anyhow::Result<Option<Vec<PathBuf>>> {
    // What does not answer is a folder; to ask it would be to wait for it.
    let answers = |p: &&PathBuf| layout::absolute(p).is_ok_and(|p| disk.silent(&p).is_none());
    let first = named.iter().filter(answers).find(|p| device::is_block_device(p));
    match (first, metas) {
        (None, []) => Ok(None),
        (Some(d), []) => bail!("{} is a block device: pass --meta DIR for the metadata and the credentials", d.display()),
        (_, metas) => {
            if let Some(folder) = named.iter().find(|p| p.exists() && !device::is_block_device(p)) {
                bail!("{} is not a block device; pass only block devices or only directories", folder.display());
            }
            metas.iter().map(|m| layout::absolute(m)).collect::<anyhow::Result<_>>().map(Some)
        }
    }
}

/// Looks at the devices and says what cluster they are or could become. Devices of a known cluster are opened; nothing is written.
pub fn examine(disk: &RealDisk, named: &[PathBuf], metas: Vec<PathBuf>, code: Option<Code>, random: u128) -> anyhow::Result<Layout> {
    let named: Vec<PathBuf> = named.iter().map(|d| layout::absolute(d)).collect::<anyhow::Result<_>>()?;
    let real = |p: &PathBuf| if disk.silent(p).is_some() { p.clone() } else { std::fs::canonicalize(p).unwrap_or_else(|_| p.clone()) };
    for all in [&named, &metas] {
        for (i, d) in all.iter().enumerate() {
            ensure!(!all[..i].iter().any(|e| real(e) == real(d)), "{} is given twice", d.display());
        }
    }
    for meta in &metas {
        ensure!(disk.silent(meta).is_some() || !meta.exists() || meta.is_dir(), "{} is not a directory", meta.display());
    }
    let (metas, files) = metas::all(disk, metas)?;
    match layout::newest(&files) {
        None => {
            metas.iter().try_for_each(|meta| layout::refuse_foreign(disk, meta))?;
            new_layout(disk, named, metas, code, random)
        }
        Some(known) => {
            if let Some((meta, _)) = metas.iter().zip(&files).find(|(_, f)| f.as_ref().is_some_and(|f| f.state != State::Ready)) {
                bail!(
                    "{} was left half formatted by an interrupted first startup; it holds no data: remove it, erase its devices \
                     (blkdiscard, or write zeroes over their first and last MiB) and start again",
                    meta.display()
                );
            }
            ensure!(
                known.osds.iter().all(|o| o.device.is_some()),
                "the OSDs of this cluster are in directories; start it without --meta: holdfast up {}",
                known.dirs.iter().map(shell_word).collect::<Vec<_>>().join(" ")
            );
            let stored: Code = known.code.parse().map_err(anyhow::Error::msg)?;
            if let Some(c) = code.filter(|_| known.member.is_none()) {
                ensure!(c == stored, "this cluster was created with --code {stored}, --code {c} does not match");
            }
            let cluster = u128::from_str_radix(&known.cluster, 16).with_context(|| format!("the cluster id in {FILE} is damaged"))?;
            let (dirs, new) = metas::settle(disk, &metas, &files, &known)?;
            let places = find(disk, &named, known.osds.clone(), cluster)?;
            let (known, passed) = layout::told_by_osds(disk, ClusterFile { osds: places, ..known });
            let mut layout = layout::finish(false, cluster, stored, dirs, known.osds.clone()).with(known);
            (layout.passed, layout.new_metas) = (passed, new);
            layout.load_level(disk)?;
            layout.find_home(disk)?;
            Ok(layout)
        }
    }
}

fn new_layout(disk: &RealDisk, named: Vec<PathBuf>, metas: Vec<PathBuf>, code: Option<Code>, random: u128) -> anyhow::Result<Layout> {
    ensure!(!named.is_empty(), "{} has no cluster yet: pass the devices to create one on", metas[0].display());
    layout::check_osd_count(named.len())?;
    let code = code.unwrap_or_else(|| Code::default_for(named.len()));
    code.carried_by(named.len()).map_err(anyhow::Error::msg)?;
    for path in &named {
        refuse_used(disk, path, None)?;
    }
    let place = |(i, path): (usize, &PathBuf)| -> anyhow::Result<OsdPlace> {
        let device = Some(new_id());
        let path = path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))?.to_string();
        Ok(OsdPlace { id: i as u16, dir: 0, path, device, life: Life::default() })
    };
    let places = named.iter().enumerate().map(place).collect::<anyhow::Result<_>>()?;
    Ok(layout::finish(true, random, code, metas, places))
}

/// An id for a volume, as the cluster file has it.
pub fn new_id() -> String {
    let mut id = [0; 16];
    random_bytes(&mut id);
    format!("{:032x}", u128::from_le_bytes(id))
}

/// Refuses a device that must not be formatted. `ours`: the cluster that asks, where there is one. Changes nothing.
pub fn refuse_used(disk: &RealDisk, path: &Path, ours: Option<u128>) -> anyhow::Result<()> {
    let shown = path.display();
    ensure!(device::is_block_device(path), "{shown} is not a block device or does not exist; nothing was changed");
    let facts = device::facts(path).with_context(|| format!("cannot access {shown}"))?;
    if let Some(at) = &facts.mounted {
        bail!("{shown} is mounted on {}; nothing was changed", at.display());
    }
    ensure!(facts.partitions.is_empty(), "{shown} has partitions ({}); nothing was changed", facts.partitions.join(", "));
    ensure!(facts.holders.is_empty(), "{shown} is part of {}; nothing was changed", facts.holders.join(", "));
    ensure!(!facts.read_only, "{shown} is read-only; nothing was changed");
    ensure!(
        facts.bytes >= DEVICE_BYTES_MIN,
        "{shown} is too small: {} MiB, at least {} are needed",
        facts.bytes >> 20,
        DEVICE_BYTES_MIN >> 20
    );
    match device::check_unused(path) {
        Err(e) if e.raw_os_error() == Some(libc::EBUSY) => bail!("{}; nothing was changed", DeviceError::InUse(path.into())),
        other => other.with_context(|| format!("cannot open {shown}"))?,
    }
    let erase = format!("to use it anyway, {ERASE}");
    match contents(path).with_context(|| format!("cannot read {shown}"))? {
        Contents::Nothing => {}
        Contents::Foreign(what) => bail!("{shown} holds {what}; nothing was changed; {erase}"),
        Contents::Volume(_) => {
            // A format that did not end left no data behind.
            let found = match disk.attach_device(path) {
                Ok(_) => inspect(disk, path)?,
                Err(e) => Inspect::Damaged(e.to_string()),
            };
            disk.detach_device(path);
            match found {
                Inspect::Empty | Inspect::HalfFormatted => {}
                Inspect::Osd(s) if ours == Some(s.cluster) => {
                    bail!("{shown} holds {} of this cluster, current or stale; nothing was changed; {erase}", s.osd)
                }
                Inspect::Osd(s) => {
                    bail!("{shown} holds {} of another cluster ({:08x}); nothing was changed; {erase}", s.osd, s.cluster >> 96)
                }
                Inspect::Damaged(why) => bail!("{shown} holds an OSD that cannot be read ({why}); nothing was changed; {erase}"),
                _ => bail!("{shown} holds an OSD of another program version; nothing was changed; {erase}"),
            }
        }
    }
    Ok(())
}

/// Finds the device of every OSD by the id of its volume, among those named and then among all there are, and opens it.
fn find(disk: &RealDisk, named: &[PathBuf], mut places: Vec<OsdPlace>, cluster: u128) -> anyhow::Result<Vec<OsdPlace>> {
    let ids: Vec<Option<u128>> = places.iter().map(|p| u128::from_str_radix(p.device.as_deref()?, 16).ok()).collect();
    ensure!(ids.iter().all(Option::is_some), "{FILE} is damaged: an OSD's device has no id");
    let (mut at, mut silent) = (BTreeMap::<u128, PathBuf>::new(), Vec::new());
    for path in named {
        if !device::is_block_device(path) {
            tracing::warn!("{} is missing or is no longer a block device", path.display());
            continue;
        }
        let Some(found) = contents_of(vec![path.clone()]).pop() else {
            silent.push(path.clone());
            continue;
        };
        let found = match found.1 {
            Ok(found) => found,
            Err(e) if is_ours(&e) => return Err(e).with_context(|| format!("cannot read {}; nothing was changed", path.display())),
            Err(e) => {
                tracing::error!("{} cannot be read: its OSD is lost: {e}", path.display());
                continue;
            }
        };
        match found {
            Contents::Volume(id) if ids.contains(&Some(id)) => {
                if let Some(other) = at.insert(id, path.clone()) {
                    bail!("{} is a copy of {}; nothing was changed", path.display(), other.display());
                }
            }
            // Whoever starts it may still name one that was replaced or removed.
            Contents::Volume(_) if osd_on(disk, path).is_some_and(|osd| osd.cluster == cluster) => {
                tracing::warn!("{} holds an OSD that this cluster has replaced or removed, and is not used: leave it out", path.display());
            }
            Contents::Volume(_) => bail!("{} holds an OSD of another cluster; nothing was changed", path.display()),
            Contents::Foreign(what) => bail!("{} holds {what} and no OSD of this cluster; nothing was changed", path.display()),
            Contents::Nothing => tracing::warn!("{} is empty: its OSD is lost", path.display()),
        }
    }
    // Where they were last they are most likely: other devices are not asked without need.
    let last = places.iter().map(|p| PathBuf::from(&p.path)).filter(|p| !named.contains(p) && device::is_block_device(p)).collect();
    for (path, found) in contents_of(last) {
        if let Ok(Contents::Volume(id)) = found
            && ids.contains(&Some(id))
        {
            at.entry(id).or_insert(path);
        }
    }
    if ids.iter().flatten().any(|id| !at.contains_key(id)) {
        let all: Vec<PathBuf> = device::all_devices().into_iter().filter(|d| !silent.contains(d)).collect();
        let answered = contents_of(all.clone());
        silent.extend(all.into_iter().filter(|d| answered.iter().all(|(a, _)| a != d)));
        for (path, found) in answered {
            // One that cannot be read is none of ours, or as good as lost.
            if let Ok(Contents::Volume(id)) = found
                && ids.contains(&Some(id))
            {
                at.entry(id).or_insert(path);
            }
        }
    }
    for (place, id) in places.iter_mut().zip(ids.into_iter().flatten()) {
        let found = at.get(&id);
        if let Some(path) = found {
            place.path = path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))?.to_string();
        }
        let opened = match found {
            _ if place.life.is_offline() => Err(OSD_OFFLINE.to_string()),
            None => Err("no device holds it".to_string()),
            Some(path) => match disk.attach_device(path) {
                Ok(_) => Ok(()),
                // Whoever starts it can do something about these, and nothing is wrong with the device.
                Err(e @ (DeviceError::InUse(_) | DeviceError::Newer { .. } | DeviceError::Blocks { .. })) => {
                    bail!("{e}; nothing was changed")
                }
                Err(DeviceError::Io { path, error }) if is_ours(&error) => bail!("{}: {error}; nothing was changed", path.display()),
                Err(e) => Err(e.to_string()),
            },
        };
        if found.is_none() && silent.iter().any(|s| s == Path::new(&place.path)) {
            tracing::error!("osd.{}: {} does not answer: it rejoins when it does", place.id, place.path);
            disk.attach_silent(Path::new(&place.path));
        } else if let Err(why) = opened {
            if !place.life.is_offline() {
                tracing::error!("osd.{} is lost: {why}", place.id);
            }
            // Its name may be another's by now.
            if found.is_none() && at.values().any(|p| p == Path::new(&place.path)) {
                place.path = format!("{}.osd.{}", place.path, place.id);
            }
            disk.attach_lost(Path::new(&place.path));
        }
    }
    Ok(places)
}

/// The device that holds the volume of an OSD now. A drive that was plugged in again may have another name. Blocks.
pub fn locate(place: &OsdPlace) -> Option<PathBuf> {
    let id = u128::from_str_radix(place.device.as_deref()?, 16).ok()?;
    let among = |paths| contents_of(paths).into_iter().find(|(_, found)| matches!(found, Ok(Contents::Volume(volume)) if *volume == id));
    among(vec![place.path.clone().into()]).or_else(|| among(device::all_devices())).map(|(path, _)| path)
}

/// Whether an error is this process's, not the device's.
fn is_ours(e: &std::io::Error) -> bool {
    matches!(e.raw_os_error(), Some(libc::EACCES | libc::EPERM | libc::EMFILE | libc::ENFILE | libc::ENOMEM))
}

/// What the volume of a device that is not in use says of the OSD in it.
fn osd_on(disk: &RealDisk, path: &Path) -> Option<Superblock> {
    let found = disk.attach_device(path).map(|_| inspect(disk, path));
    disk.detach_device(path);
    match found {
        Ok(Ok(Inspect::Osd(osd))) => Some(osd),
        _ => None,
    }
}

/// What devices hold, of those that answer in time: one that hangs, whosever it is, keeps no cluster from starting.
fn contents_of(paths: Vec<PathBuf>) -> Vec<(PathBuf, std::io::Result<Contents>)> {
    let (tell, told) = mpsc::channel();
    for path in paths {
        let tell = tell.clone();
        // A thread that hangs with its device is left behind.
        let looking = std::thread::Builder::new().name("probe".into()).spawn(move || {
            let found = contents(&path);
            drop(tell.send((path, found)));
        });
        if let Err(e) = looking {
            tracing::warn!("cannot access a device: {e}");
        }
    }
    drop(tell);
    let end = Instant::now() + ANSWER_MAX;
    let mut found: Vec<_> = std::iter::from_fn(|| told.recv_timeout(end.saturating_duration_since(Instant::now())).ok()).collect();
    found.sort_by(|a, b| a.0.cmp(&b.0));
    found
}

/// Makes an empty volume on every device of a new cluster.
pub fn format(layout: &Layout, disk: &RealDisk) -> anyhow::Result<()> {
    for (place, (_, path)) in layout.places.iter().zip(&layout.osds) {
        if let Some(id) = place.device.as_deref().and_then(|d| u128::from_str_radix(d, 16).ok()) {
            disk.format_device(path, id)?;
        }
    }
    Ok(())
}
