//! OSDs and metadata: looked at before a start, formatted on the first, opened on every.
//!
//! What always holds: an OSD that is missing, empty, unreadable or another's is never formatted by a start; it is lost, or the
//! start is refused.

pub(crate) mod backends;
pub mod backup;
pub mod cache;
pub(crate) mod device_identity;
pub mod encryption;
pub(crate) mod etcd;
pub mod files;
pub(crate) mod format;
pub(crate) mod lost_replica;
pub(crate) mod marker;
pub mod migrate;
pub(crate) mod mirrors;
pub mod offline;
mod open;
pub(crate) mod osds;
pub mod ownership;
pub(crate) mod recovery;
pub(crate) mod relocation;
pub mod rotation;
pub mod sealing;
pub mod service_record;
pub mod snapshots;
pub(crate) mod store;
pub mod witness;

pub(crate) use open::{LogOptions, Storage};

use crate::settings::Shares;
use anyhow::{bail, ensure};
use holdfast_meta_log::raft;
use holdfast_meta_server::image::Root;
use holdfast_meta_server::superblock::{self, Found};
use holdfast_meta_server::{Copies, Deps, Moved, OpenError, Snapshots};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::{self, RealClock, RealDisk};
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_host::layout::{self, Layout, Standing};
use holdfast_objstore_host::room;
use holdfast_objstore_osd::{FormatOptions, Inspect, Osd, inspect};
use prometheus_client::registry::Registry;
use std::sync::Arc;

/// Refuses folders that must not be touched; notes when the metadata's state is gone, so that it is rebuilt. Changes nothing.
pub fn refuse(layout: &mut Layout, disk: &dyn Disk) -> anyhow::Result<()> {
    if layout.fresh {
        return Ok(());
    }
    // On etcd, the local metadata is a cache.
    if !layout.has_metadata() || layout.backends.etcd.is_some() {
        if layout.lost_home().is_some() {
            layout.found_home();
        }
    } else if layout.is_replicated() {
        lost_replica::examine(layout, disk)?;
    } else {
        refuse_metadata(layout, disk)?;
    }
    refuse_osds(layout, disk)
}

/// The advice for a node that has lost its identity.
pub(crate) const REJOIN: &str = "run `holdfast node remove` for this node on another one, then join again with empty directories";

fn refuse_metadata(layout: &mut Layout, disk: &dyn Disk) -> anyhow::Result<()> {
    if let Some(lost) = layout.lost_home().filter(|_| !mirrors::several(layout, disk)) {
        bail!(
            "{} is missing or empty: it keeps the cluster's metadata; bring it back and start again; nothing was changed",
            lost.display()
        );
    }
    if relocation::is_interrupted(layout, disk) {
        return Ok(());
    }
    let unusable = |layout: &Layout| anyhow::Ok(layout::takes_no_writes(layout.home()) || superblock::is_lost(disk, &layout.meta_dir())?);
    if layout.lost_home().is_none() && mirrors::several(layout, disk) && unusable(layout)? {
        layout.lose_home(disk)?;
    }
    let meta = layout.meta_dir();
    let way = match mirrors::several(layout, disk) {
        true => "move it away and start again: the database is then rebuilt from the OSDs and the copies of the log".to_string(),
        false => format!("restore a backup: holdfast meta restore FILE --data {}", shell_word(layout.home())),
    };
    match superblock::inspect(disk, &meta)? {
        // What lies there of the metadata is of a former time, or a copy of the log.
        _ if layout.lost_home().is_some() => {}
        Found::Ready(cluster) if cluster == layout.cluster.to_be_bytes() => {}
        Found::Ready(_) => bail!("{} belongs to another cluster; nothing was changed", meta.display()),
        Found::Nothing => bail!(
            "{} is missing or empty: it keeps the cluster's metadata; nothing was changed. Bring it back, or restore a backup: \
             holdfast meta restore FILE --data {}",
            meta.display(),
            shell_word(layout.home())
        ),
        Found::HalfFormatted(_) => bail!(
            "{} was left incomplete by an interrupted restore: run it again (holdfast meta restore FILE --data {}); nothing \
             was changed",
            meta.display(),
            shell_word(layout.home())
        ),
        Found::HalfRebuilt(_) => bail!("{} was left half rebuilt; nothing was changed", meta.display()),
        Found::Newer { version } => {
            bail!("{} was written by a newer Holdfast (format {version}); upgrade; nothing was changed", meta.display())
        }
        Found::Foreign(name) => bail!("{} has no meta.super beside {name}; {way}; nothing was changed", meta.display()),
        Found::Damaged(why) => bail!("{} is damaged ({why}); {way}; nothing was changed", meta.display()),
    }
    Ok(())
}

fn refuse_osds(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<()> {
    let mut newer = Vec::new();
    for (id, path) in &layout.osds {
        // What is being made there is made again. An offline OSD is examined when it returns.
        if layout.place(*id).is_some_and(|p| p.life.state == Standing::Forming || p.life.is_offline()) {
            continue;
        }
        // A device that cannot be read is a lost OSD, which the start itself finds.
        let Ok(found) = inspect(disk, path) else { continue };
        match found {
            Inspect::Osd(s) => {
                ensure!(s.cluster == layout.cluster, "{} belongs to another cluster; nothing was changed", path.display());
                ensure!(s.osd == *id, "{} is {} but is in the place of {id}; put it back; nothing was changed", path.display(), s.osd);
            }
            Inspect::Foreign(name) => bail!("{} holds files that are not Holdfast's ({name}); nothing was changed", path.display()),
            Inspect::NewerFormat(v) => newer.push((path, v)),
            // One that could not be made, which holds nothing, is lost like one that is empty.
            Inspect::Empty | Inspect::Damaged(_) | Inspect::HalfFormatted => {}
        }
    }
    // A newer program writes all of them; a few are rot.
    if let Some((path, version)) = newer.first().filter(|_| newer.len() > usize::from(layout.metadata_parity())) {
        bail!("{} was written by a newer Holdfast (format {version}); upgrade; nothing was changed", path.display());
    }
    Ok(())
}

pub fn random_u128() -> u128 {
    let mut b = [0; 16];
    real::random_bytes(&mut b);
    u128::from_le_bytes(b)
}

/// Formats every OSD and the metadata of a new cluster.
pub fn format(layout: &Layout, disk: &RealDisk) -> anyhow::Result<()> {
    let parts = room::parts(layout, disk)?;
    let now = RealClock.wall_ns();
    for (id, path) in &layout.osds {
        let mut options = FormatOptions::new(layout.cluster, *id, random_u128(), now);
        options.segment_bytes = room::segment_bytes_at(path, parts.get(id).copied().unwrap_or(0), None);
        Osd::format(disk, path, options)?;
    }
    format_metadata(layout, disk)
}

fn format_metadata(layout: &Layout, disk: &RealDisk) -> anyhow::Result<()> {
    if !layout.has_metadata() {
        return Ok(());
    }
    if layout.backends.etcd.is_some() {
        return Ok(disk.create_dir_all(&layout.meta_dir())?);
    }
    let log = raft::Config {
        node: layout.node().0,
        mirrors: mirrors::config(layout, disk, false),
        ..room::log(layout, disk, random_u128(), true)?
    };
    let (disk, dir, cluster, clock) = (Arc::new(disk.clone()), layout.meta_dir(), layout.cluster.to_be_bytes(), Arc::new(RealClock));
    match layout.is_replicated() {
        true => real::runtime::block_on(holdfast_meta_server::format_joining(disk, &dir, cluster, log))??,
        false => real::runtime::block_on(holdfast_meta_server::format(disk, &dir, cluster, clock, log))??,
    }
    Ok(())
}

/// The metadata's state is damaged: where a snapshot in the pool and the log make up for it, the next start makes it anew. Answers what is to be done.
pub fn give_up_state(layout: &Layout, disk: &RealDisk, covered: bool) -> String {
    if layout.backends.etcd.is_some() {
        return match superblock::set_state_aside(disk, &layout.meta_dir()) {
            Ok(()) => "; start holdfast again: the local metadata is rebuilt from etcd".into(),
            Err(e) => format!("; delete {} and start holdfast again ({e})", layout.meta_dir().display()),
        };
    }
    if layout.is_replicated() {
        return format!("; stop this node, move {} away, and start it while the other voters run", layout.meta_dir().display());
    }
    let dir = layout.meta_dir();
    let backup = format!("restore a backup: holdfast meta restore FILE --data {}", shell_word(layout.home()));
    if !mirrors::several(layout, disk) {
        return format!("; {backup}");
    }
    if !covered {
        return format!("; the metadata's snapshot in the pool is too old to make the state anew, and it was left as it is: {backup}");
    }
    match superblock::set_state_aside(disk, &dir) {
        Ok(()) => "; start holdfast again: the state is made anew from what the OSDs and the copies of the log have".into(),
        Err(e) => format!("; take {} away and start holdfast again: the state is made anew elsewhere ({e})", dir.display()),
    }
}

/// A start cannot go on with the state that it found and has set aside: the next one makes it anew.
#[derive(Debug)]
pub struct Again(String);

/// A startup has failed on a full filesystem, which has free space now. The next one needs a fresh process.
#[derive(Debug)]
pub struct SpaceReturned;

impl std::fmt::Display for SpaceReturned {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the filesystem has free space again")
    }
}

impl std::error::Error for SpaceReturned {}

/// Whether an error comes from a full filesystem. openraft and redb pass on only the text of a disk error.
pub(crate) fn tells_of_no_space(error: &str) -> bool {
    let [full, over_quota] = [libc::ENOSPC, libc::EDQUOT].map(|errno| std::io::Error::from_raw_os_error(errno).to_string());
    [full, over_quota, holdfast_objstore_osd::log::Error::Full.to_string()].iter().any(|text| error.contains(text))
}

impl std::fmt::Display for Again {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Again {}

/// Lets a test see lifecycle rules act within seconds.
fn lifecycle_day_for_tests() -> anyhow::Result<Option<std::time::Duration>> {
    const VARIABLE: &str = "HOLDFAST_TEST_LIFECYCLE_DAY_SECONDS";
    let Some(value) = std::env::var_os(VARIABLE) else { return Ok(None) };
    let Some(seconds @ 1..=86_400) = value.to_str().and_then(|text| text.parse().ok()) else {
        anyhow::bail!("{VARIABLE} must be a number from 1 to 86400");
    };
    tracing::warn!("{VARIABLE} is set: lifecycle rules count {seconds} s as a day, and delete objects that much earlier");
    Ok(Some(std::time::Duration::from_secs(seconds)))
}

/// Recovers the metadata service: the state in the first data folder, the log on as many devices as there are for it.
async fn open_metadata<T>(
    layout: &Layout,
    disk: Arc<RealDisk>,
    shares: Shares,
    accept_stale: bool,
    moved: Moved,
    registry: &mut Registry,
    open: impl AsyncFnOnce(Deps) -> Result<T, OpenError>,
) -> anyhow::Result<T> {
    let roots = snapshots::read(layout, &*disk);
    let dir = layout.meta_dir();
    let log = room::log(layout, &*disk, random_u128(), false)?.within(shares.memory / 4);
    let log = raft::Config { mirrors: mirrors::config(layout, &*disk, accept_stale), ..log };
    log.metrics.register(registry.sub_registry_with_prefix("holdfast"));
    let mut config = holdfast_meta_server::Config::within(shares.metadata);
    let newest = roots.iter().map(Root::applied).max().unwrap_or(0);
    let snapshots = Snapshots { roots, void: Vec::new(), every_bytes: log.checkpoint_bytes / 2 };
    if mirrors::several(layout, &*disk) {
        config.snapshots = Some(snapshots);
        config.copies = Some(Copies { dirs: mirrors::metadata_dirs(layout, &*disk), count: layout.metadata_parity().into(), moved });
    } else if !layout.is_replicated() && layout.backends.is_embedded() {
        config.later_snapshots = Some(snapshots);
        config.copies = Some(Copies { dirs: Vec::new(), count: 0, moved });
    }
    config.state.cache_bytes = shares.database_cache.map_or(config.state.cache_bytes, |bytes| bytes as usize);
    config.level = layout.level.clone();
    config.lifecycle_day = lifecycle_day_for_tests()?.unwrap_or(config.lifecycle_day);
    config.ballast_bytes = room::ballast_bytes(layout, &*disk)?;
    // On a full disk, a checkpoint of the overlay has only the ballast's space.
    config.state.overlay_bytes = config.state.overlay_bytes.min(config.ballast_bytes as usize);
    config.state.held_bytes_max = config.state.held_bytes_max.min(log.held_bytes_max());
    config.state.staged_bytes_max = config.state.staged_bytes_max.min(log.held_bytes_max() as usize / 2);
    let given_up = disk.clone();
    let deps = Deps { disk, dir: dir.clone(), cluster: Some(layout.cluster.to_be_bytes()), clock: Arc::new(RealClock), config, log };
    let opened = open(deps).await;
    if let Err(e) = &opened {
        let why = format!("cannot recover the metadata in {}: {e}", dir.display());
        ensure!(!tells_of_no_space(&why), "{why}");
        let is_damaged = e.is_state_damaged() || matches!(e, OpenError::Log(holdfast_meta_log::Error::Failed(_)));
        if is_damaged && lost_replica::give_up(layout, &*given_up).await? {
            return Err(Again(why).into());
        }
    }
    let covered = match &opened {
        Err(e) if e.is_state_damaged() => snapshots::reach(layout, &given_up, newest).await,
        _ => true,
    };
    opened.map_err(|e| {
        let way = match &e {
            e if layout.backends.etcd.is_some() && e.is_state_damaged() => give_up_state(layout, &given_up, true),
            _ if layout.backends.etcd.is_some() => String::new(),
            OpenError::Log(_) | OpenError::State(_) if layout.is_replicated() => {
                format!("; {}. {}", lost_replica::RESTART, lost_replica::IF_MOST_ARE_LOST)
            }
            // One that was just made anew would be no better the next time.
            e if e.is_state_damaged() && layout.lost_home().is_none() => give_up_state(layout, &given_up, covered),
            OpenError::Log(_) | OpenError::State(_) => {
                let kept = superblock::given_up(&*given_up, &dir).map_or(String::new(), |path| {
                    format!("; {} is the last discarded database: renamed to state.redb, it may still be partly readable", path.display())
                });
                format!("; as a last resort, restore a backup: holdfast meta restore FILE --data {}{kept}", shell_word(layout.home()))
            }
            _ => String::new(),
        };
        let why = format!("cannot recover the metadata in {}: {e}{way}", dir.display());
        match e.is_state_damaged() && superblock::is_lost(&*given_up, &dir).unwrap_or(false) {
            true => Again(why).into(),
            false => anyhow::Error::msg(why),
        }
    })
}
