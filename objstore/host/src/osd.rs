//! Opening and formatting one OSD.

use crate::layout::{Layout, Life, Standing};
use crate::mounts::is_away;
use crate::{open_files, room};
use anyhow::{Context, bail};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::drive::{Drive, drives_of};
use holdfast_objstore_base::real::is_hard_disk;
use holdfast_objstore_base::real::{RealClock, RealDisk};
use holdfast_objstore_osd::log;
use holdfast_objstore_osd::service::superblock::{LOG_DIR, Superblock};
use holdfast_objstore_osd::{Config, FormatOptions, Inspect, OpenError, Osd, inspect, restore_superblock};
use holdfast_objstore_proto::sentences::OSD_OFFLINE;
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_proto::topology::DeviceClass;
use holdfast_objstore_proto::{DeviceId, OsdId};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The root of the metadata snapshots, which the metadata service stores in each OSD.
pub const ROOT_FILE: &str = "superblock.snapshot";

/// An OSD in service, with the faults that its start found.
pub struct Opened {
    pub osd: Osd,
    /// How others reach it.
    pub service: Arc<dyn ShardService>,
    pub faults: usize,
    pub drives: Vec<Drive>,
}

/// What an OSD is opened with.
pub struct Opening {
    pub cluster: u128,
    pub disk: Arc<RealDisk>,
    /// Bytes it may use.
    pub part: Option<u64>,
    pub cache_bytes: u64,
    /// What it is lost with.
    pub device: DeviceId,
}

/// Why an OSD could not be opened. Its data is unchanged.
#[derive(Debug)]
pub struct Unopened {
    /// One sentence.
    pub why: String,
    /// What a later attempt may have, if the OSD itself is sound.
    pub lacks: Option<Resource>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// Free space on its filesystem.
    Space,
    /// Descriptors or memory of this process.
    OfProcess,
}

impl From<String> for Unopened {
    fn from(why: String) -> Self {
        Unopened { why, lacks: None }
    }
}

impl From<OpenError> for Unopened {
    fn from(error: OpenError) -> Self {
        let lacks = match &error {
            OpenError::NoRoom(_) => Some(Resource::Space),
            OpenError::Io(e) if e.is_no_space() => Some(Resource::Space),
            OpenError::Io(e) if e.is_shortage() => Some(Resource::OfProcess),
            _ => None,
        };
        let why = match &error {
            OpenError::Io(e) if e.is_too_many_files() => format!("{error}; {}", open_files::advice()),
            _ => error.to_string(),
        };
        Unopened { why, lacks }
    }
}

/// Opens one OSD.
pub async fn open_one(id: OsdId, path: &Path, life: &Life, with: Opening) -> Result<Opened, Unopened> {
    let allocation = if with.disk.is_device(path) { log::Allocation::Whole } else { log::Allocation::OnDemand };
    let config = Config {
        capacity_bytes: with.part,
        cache_bytes: with.cache_bytes,
        device: Some(with.device),
        allocation,
        is_hard_disk: is_hard_disk(path),
        ..Config::default()
    };
    let opened = open_configured(with.cluster, id, path, life, &(with.disk as Arc<dyn Disk>), config).await?;
    Ok(Opened { drives: drives_of(path), ..opened })
}

/// Like [`open_one`], on any disk.
pub async fn open_configured(
    cluster: u128,
    id: OsdId,
    path: &Path,
    life: &Life,
    disk: &Arc<dyn Disk>,
    config: Config,
) -> Result<Opened, Unopened> {
    if life.is_offline() {
        return Err(OSD_OFFLINE.to_string().into());
    }

    let mut found = inspect(&**disk, path).map_err(OpenError::from)?;
    let damage = match &found {
        Inspect::Damaged(why) => Some(why.clone()),
        Inspect::NewerFormat(version) => Some(format!("it has format {version}")),
        _ => None,
    };
    if let Some(why) = damage
        && let Ok(log_id) = u128::from_str_radix(&life.log, 16)
    {
        let known = Superblock { cluster, log_id, device: 0, created_ns: 0, osd: id, whole: true };
        if restore_superblock(&**disk, path, &known).map_err(|e| e.to_string())? {
            tracing::warn!("{id}: {} was damaged ({why}), and its superblock is rewritten", path.display());
            found = Inspect::Osd(known);
        }
    }

    match found {
        Inspect::Osd(s) => went_back(&**disk, path, &s, life)?,
        Inspect::Empty => return Err(format!("{} is missing or empty", path.display()).into()),
        Inspect::Damaged(why) => return Err(format!("{} is damaged: {why}", path.display()).into()),
        _ => return Err(format!("{} is not this OSD", path.display()).into()),
    }

    let (osd, start) = match Osd::open_from(disk.clone(), path, config, life.stable).await {
        Err(error @ OpenError::Stale { .. }) => return Err(stale(path, &error.to_string()).into()),
        opened => opened?,
    };
    tracing::debug!("{id}: {} shards, {} records replayed", start.shards, start.recovery.records);

    // Where places are not readable, records are gone for another reason.
    if start.recovery.faults.is_empty() && start.recovery.last_seq < life.stable {
        return Err(stale(path, &format!("its newest record is number {}, and {} was stable", start.recovery.last_seq, life.stable)).into());
    }
    if let Some(torn) = &start.recovery.torn {
        tracing::info!("{id}: the log's tail was torn and is truncated: {torn:?}");
    }
    for fault in &start.recovery.faults {
        tracing::debug!("{id}: {fault:?}");
    }
    let faults = start.recovery.faults.len();
    if faults > 0 {
        tracing::error!(
            "{id}: {faults} regions of its log in {} are not readable; their shards are rebuilt from the other OSDs",
            path.display()
        );
    }

    Ok(Opened { service: Arc::new(osd.clone()), osd, faults, drives: Vec::new() })
}

/// Refuses a folder that shows less than is known of it: a copy of a former time, put back. It must not be opened: that would make it
/// look newer than it is.
fn went_back(disk: &dyn Disk, path: &Path, superblock: &Superblock, life: &Life) -> Result<(), String> {
    if life.log.is_empty() {
        return Ok(());
    }
    if format!("{:032x}", superblock.log_id) != life.log {
        return Err(stale(path, "it was replaced by another since"));
    }
    match log::identity(disk, &path.join(LOG_DIR)) {
        Ok(root) if root.epoch < life.opened => {
            Err(stale(path, &format!("it was opened {} times, and this cluster opened it {} times", root.epoch, life.opened)))
        }
        // What is wrong with it otherwise, its opening says.
        _ => Ok(()),
    }
}

fn stale(path: &Path, why: &str) -> String {
    format!(
        "stale: {} went back in time ({why}): a copy of a former time was put there; bring back the newest, or replace this OSD",
        path.display()
    )
}

/// Ends what a replacement or an addition began before a crash: formats the OSDs whose place the cluster file calls forming.
pub fn finish_forming(layout: &Layout, disk: &RealDisk) -> anyhow::Result<()> {
    for place in layout.places.iter().filter(|p| p.life.state == Standing::Forming) {
        let path = layout.dirs[place.dir].join(&place.path);

        if disk.silent(&path).is_some() {
            continue;
        }
        if let Some(was) = place.life.mounted.as_ref().filter(|was| is_away(Some(was), &path)) {
            tracing::error!("osd.{}: it is created at the next startup with the filesystem of {} mounted", place.id, was.display());
            continue;
        }
        if place.device.is_none() && layout.is_foreign(disk, &layout.dirs[place.dir]) {
            tracing::error!("osd.{}: {} now belongs to another cluster: replace it", place.id, layout.dirs[place.dir].display());
            continue;
        }
        if place.device.is_none()
            && let Err(e) = disk.create_data_dir(&layout.dirs[place.dir])
        {
            tracing::error!("osd.{}: {e}", place.id);
            continue;
        }

        let log_id = u128::from_str_radix(&place.life.log, 16).context("the id of a log in holdfast.json is damaged")?;
        match inspect(disk, &path) {
            Ok(Inspect::Osd(s)) if s.log_id == log_id => {}
            Ok(Inspect::Foreign(name)) => {
                tracing::error!("osd.{}: {} holds files that are not Holdfast's ({name})", place.id, path.display())
            }
            _ => {
                tracing::info!("osd.{}: completing the interrupted change in {}", place.id, path.display());
                let part = room::parts(layout, disk)?.get(&OsdId(place.id)).copied().unwrap_or(0);
                if let Err(e) = form(layout.cluster, OsdId(place.id), &path, log_id, part, None, disk) {
                    tracing::error!("osd.{}: {e:#}", place.id);
                }
            }
        }
    }
    Ok(())
}

/// Makes an empty OSD in `path`, in place of what an OSD of this cluster left there. `class` is the one that an operator has set.
pub fn form(
    cluster: u128,
    id: OsdId,
    path: &Path,
    log_id: u128,
    part: u64,
    class: Option<DeviceClass>,
    disk: &RealDisk,
) -> anyhow::Result<()> {
    if refuse_used(cluster, path, disk)? != Inspect::Empty {
        wipe(path)?;
    }
    let mut options = FormatOptions::new(cluster, id, log_id, RealClock.wall_ns());
    options.segment_bytes = room::segment_bytes_at(path, part, class);
    Ok(Osd::format(disk, path, options)?)
}

/// What is in the place of an OSD that is to be made; refuses what is not this cluster's.
pub fn refuse_used(cluster: u128, path: &Path, disk: &RealDisk) -> anyhow::Result<Inspect> {
    let there = inspect(disk, path).with_context(|| format!("cannot access {}", path.display()))?;
    match &there {
        Inspect::Foreign(name) => bail!("{} holds files that are not Holdfast's ({name}); nothing was changed", path.display()),
        Inspect::NewerFormat(v) => bail!("{} was written by a newer Holdfast (format {v}); nothing was changed", path.display()),
        Inspect::Osd(s) if s.cluster != cluster => bail!("{} belongs to another cluster; nothing was changed", path.display()),
        Inspect::Empty | Inspect::Osd(_) | Inspect::HalfFormatted | Inspect::Damaged(_) => Ok(there),
    }
}

/// Takes away what an OSD keeps in its folder.
fn wipe(path: &Path) -> anyhow::Result<()> {
    // One that was stopped may still have its segments open: their room is to come back all the same.
    for file in std::fs::read_dir(path.join(LOG_DIR)).into_iter().flatten().flatten() {
        let _ = std::fs::OpenOptions::new().write(true).open(file.path()).and_then(|f| f.set_len(0));
    }
    // The superblock first: what is left behind a crash says that it is no whole OSD.
    for name in [superblock_file(path), path.join(ROOT_FILE), path.join(LOG_DIR)] {
        let gone = if name.is_dir() { std::fs::remove_dir_all(&name) } else { std::fs::remove_file(&name) };
        match gone {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                return Err(e).with_context(|| format!("cannot remove {}", name.display()));
            }
            _ => {}
        }
    }
    Ok(())
}

fn superblock_file(path: &Path) -> PathBuf {
    path.join(holdfast_objstore_osd::service::superblock::FILE)
}
