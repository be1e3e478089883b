//! `holdfast bench ceiling`: fio jobs on the raw disks, a FUSE passthrough, the mount and any peers.
//!
//! Directories are measured in turns with the mount. Block devices are measured first, because the cluster then formats them.
//! Where fio cannot reach the disks of a running cluster, its nodes measure them, and each job gets a calculated ceiling.

mod calculation;
mod devices;
mod inventory;
mod layout;
mod limit;
mod rows;
mod share;
mod workload;

pub use layout::Layout;

use crate::buffer::Buffers;
use crate::cell::Cell;
use crate::daemon::Daemon;
use crate::drive;
use crate::fio::Fio;
use crate::hardware::Surveyor;
use crate::hosts;
use crate::job::{Job, Kind, add_settled_read};
use crate::ladder::Ladder;
use crate::link::MeasureLink;
use crate::machine::{free_bytes, mount_of};
use crate::options::{ClusterOptions, Common, FioOptions, Named, check_unique, values_of};
use crate::place::{self, Scratch};
use crate::results::Benchmark;
use crate::session::Session;
use crate::target::Target;
use crate::volume::Volume;
use anyhow::ensure;
use devices::Borrowed;
use holdfast_objstore_base::real::device::{facts, is_block_device};
use holdfast_objstore_base::units::GIB;
use rows::{is_raw, raw_name};
use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The cluster to measure. Lists of directories and devices are not empty, except `raw`.
pub enum Subject {
    /// `raw` replaces the directories beside the cluster's own.
    Running {
        data: PathBuf,
        mount: PathBuf,
        raw: Vec<PathBuf>,
        surveyor: Arc<dyn Surveyor>,
    },
    Directories {
        dirs: Vec<PathBuf>,
        cluster: ClusterOptions,
    },
    /// The caller has checked that the devices may be overwritten.
    Devices {
        devices: Vec<PathBuf>,
        meta: Vec<PathBuf>,
        cluster: ClusterOptions,
    },
    Volume {
        dir: PathBuf,
        layout: Layout,
        cluster: ClusterOptions,
    },
}

pub struct CeilingOptions {
    pub subject: Subject,
    pub jobs: Vec<Job>,
    pub fio: FioOptions,
    pub peers: Vec<Named<PathBuf>>,
    /// Local directories in which peers store their data.
    pub peer_data: Vec<Named<PathBuf>>,
    /// All processes that serve a column. They replace those that the harness finds.
    pub pids: Vec<Named<u32>>,
    pub measure_link: MeasureLink,
}

pub fn ceiling(common: Common, mut options: CeilingOptions) -> anyhow::Result<()> {
    if options.fio.settle.is_zero() {
        add_settled_read(&mut options.jobs);
    }
    let fio = Fio::find(Path::new("fio"))?;
    let mut session = Session::start(common)?;
    let work = Scratch::make(&std::env::temp_dir())?;
    let peers = peers(&mut session, &options)?;
    let ladder = Ladder {
        fio: &fio,
        jobs: &options.jobs,
        buffers: Buffers::allocate(&options.jobs),
        options: options.fio,
        work: &work.path,
        emulated: Vec::new(),
        disks: Vec::new(),
    };
    let run = Run { session: &mut session, ladder, peers, pids: &options.pids, measure_link: options.measure_link };
    let cells = match &options.subject {
        Subject::Running { data, mount, raw, surveyor } => run.running(data, mount, raw, surveyor)?,
        Subject::Directories { dirs, cluster } => run.directories(dirs, *cluster)?,
        Subject::Devices { devices, meta, cluster } => run.devices(devices, meta, *cluster)?,
        Subject::Volume { dir, layout, cluster } => run.volumes(dir, layout, *cluster)?,
    };
    let rows = match (&options.subject, session.environment.hardware.clone()) {
        (Subject::Volume { layout, .. }, _) => layout.rows(cells, &options.jobs, &mut session),
        (_, Some(hardware)) => {
            cells.into_iter().zip(&options.jobs).map(|(cell, job)| share::finish(cell, job, &hardware, &mut session)).collect()
        }
        _ => cells.into_iter().map(|cell| rows::finish(cell, 1, &mut session)).collect(),
    };
    if options.jobs.iter().any(|job| job.unit == "IOPS" && !matches!(job.kind, Kind::User(_)))
        && let Some(note) = small_file_note(session.environment.file_bytes, session.environment.budget_bytes.unwrap_or(GIB))
    {
        session.note(&note);
    }
    session.finish(Benchmark::Ceiling, rows)
}

fn small_file_note(file_bytes: u64, budget_bytes: u64) -> Option<String> {
    let enough_gib = budget_bytes.saturating_mul(4).div_ceil(GIB).max(4);
    (file_bytes / GIB < enough_gib).then(|| {
        format!(
            "A file of {} MiB is too small to say much about random I/O, because its extent map and checksums stay in memory. \
             For a database or a disk image, set --size to its real size, and to at least {enough_gib}G.",
            file_bytes >> 20
        )
    })
}

fn peers(session: &mut Session, options: &CeilingOptions) -> anyhow::Result<Vec<Target>> {
    let names = || options.peers.iter().map(|peer| if is_raw(&peer.name) { "raw" } else { peer.name.as_str() });
    check_unique(["raw", "pass", "mount"].into_iter().chain(names()))?;
    for Named { name, value: pid } in &options.pids {
        ensure!(name == "mount" || names().any(|peer| peer == name), "--pid names {name}, which is neither mount nor a --peer");
        ensure!(Path::new(&format!("/proc/{pid}")).exists(), "there is no process {pid}");
    }
    let targets = Target::peers(&options.peers, &options.peer_data, &session.common)?;
    for target in &targets {
        if target.daemon.is_none() {
            let kind = mount_of(&target.path)?.fs_type;
            session.note(&format!("{} ({kind}) may have caches of its own, and its durability is not checked.", target.name));
        }
    }
    Ok(targets)
}

/// Keeps the first directory on each filesystem.
fn distinct(dirs: &[PathBuf]) -> Vec<PathBuf> {
    let mut seen = HashSet::new();
    dirs.iter().filter(|dir| seen.insert(dir.metadata().ok().map(|meta| meta.dev()))).cloned().collect()
}

struct Run<'a> {
    session: &'a mut Session,
    ladder: Ladder<'a>,
    peers: Vec<Target>,
    pids: &'a [Named<u32>],
    measure_link: MeasureLink,
}

impl Run<'_> {
    fn running(self, data: &Path, mount: &Path, raw: &[PathBuf], surveyor: &Arc<dyn Surveyor>) -> anyhow::Result<Vec<Cell>> {
        place::check_mounted(mount)?;
        let common = &self.session.common;
        let daemon = Daemon::connect(&common.binary, mount, &[data.into()], &common.stop)?;
        let status = daemon.cluster_status().clone();
        let target = Target::directory("mount", mount, common)?.served_by(daemon);
        if self.ladder.jobs.iter().any(|job| job.kind == Kind::FirstWrite) {
            self.session.note("first-write wrote a new file to a cluster that was already running.");
        }
        if !raw.is_empty() {
            return self.interleave(target, raw);
        }
        // The path of each OSD in service, or `None` for one on another node.
        let in_service = status["osds"].as_array().into_iter().flatten().filter(|osd| !osd["domain"].is_null());
        let osds: Vec<Option<&Path>> =
            in_service.map(|osd| osd["path"].as_str().filter(|_| osd["node"] == status["node"]).map(Path::new)).collect();
        let beside = |osd: &Path| place::beside(&place::beside(osd).ok()?).ok().filter(|_| osd.is_dir());
        if let Some(dirs) = osds.iter().map(|osd| osd.and_then(beside)).collect::<Option<Vec<_>>>().filter(|dirs| !dirs.is_empty()) {
            return self.interleave(target, &dirs);
        }
        for device in osds.into_iter().flatten().filter(|osd| is_block_device(osd)) {
            self.session.environment.drives.push(drive::inspect(device)?);
        }
        self.surveyed(target, mount, surveyor)
    }

    /// Runs the jobs only on the mount and the peers.
    fn surveyed(mut self, mut target: Target, mount: &Path, surveyor: &Arc<dyn Surveyor>) -> anyhow::Result<Vec<Cell>> {
        self.session.environment.other_device = true;
        self.session.describe(&target);
        // An invalid job is refused before the disks are loaded.
        let cells = self.plan(free_bytes(&target.path)? / 8, 1)?;

        inventory::take(self.session, &**surveyor, mount, self.measure_link, self.ladder.options.runtime)?;
        let environment = &mut self.session.environment;
        let is_remote = target.daemon.as_ref().is_some_and(|daemon| daemon.remote_mount().is_some());
        environment.link = environment.hardware.as_ref().and_then(|hardware| hardware.link).filter(|_| is_remote);

        target.surveyor = Some(surveyor.clone());
        self.with_peers(cells, vec![target])
    }

    fn directories(self, dirs: &[PathBuf], cluster: ClusterOptions) -> anyhow::Result<Vec<Cell>> {
        let mount = Target::cluster("mount", dirs, &[], cluster, &self.session.common)?;
        self.interleave(mount, dirs)
    }

    fn interleave(mut self, mount: Target, dirs: &[PathBuf]) -> anyhow::Result<Vec<Cell>> {
        let dirs = distinct(dirs);
        self.session.describe(&mount);
        // raw, pass and the mount each hold three sets of files on the same disks. The mount also holds overwritten data.
        let mut limit = free_bytes(&mount.path)? / 8;
        let mut targets = Vec::new();
        for (index, dir) in dirs.iter().enumerate() {
            targets.push(Target::directory(&raw_name(index, dirs.len()), dir, &self.session.common)?);
            self.session.environment.drives.push(drive::probe(&targets[index].path)?);
            limit = limit.min(free_bytes(dir)? / 16);
        }
        self.session.environment.filesystem = mount_of(&dirs[0])?.fs_type;
        targets.extend([Target::passthrough(&dirs[0], self.session)?, mount]);
        self.ladder.disks = dirs;
        let cells = self.plan(limit, targets.len())?;
        self.with_peers(cells, targets)
    }

    fn devices(mut self, devices: &[PathBuf], meta: &[PathBuf], cluster: ClusterOptions) -> anyhow::Result<Vec<Cell>> {
        let smallest = devices.iter().try_fold(u64::MAX, |least, device| facts(device).map(|facts| least.min(facts.bytes)))?;
        let limit = smallest.min(cluster.file_bytes_max(smallest * devices.len() as u64));
        let mut cells = self.plan(limit, devices.len() + 1)?;
        // An unusable directory must be found before the devices are overwritten.
        meta.iter().try_for_each(|dir| Scratch::make(dir).map(drop))?;
        let mut borrowed = Borrowed::claim(devices)?;
        self.raw_devices(&mut cells, devices, &[])?;
        borrowed.release()?;
        self.session.note("Small synced writes go first to the metadata log, on the disks of --meta.");
        self.ladder.disks.extend_from_slice(meta);
        let mount = Target::cluster("mount", meta, devices, cluster, &self.session.common)?;
        self.session.describe(&mount);
        self.with_peers(cells, vec![mount])
    }

    fn volumes(mut self, dir: &Path, layout: &Layout, cluster: ClusterOptions) -> anyhow::Result<Vec<Cell>> {
        let (count, file_bytes) = (layout.volumes as u64, self.ladder.options.file_bytes);
        // Each also holds the files of raw.
        let wanted = (file_bytes.saturating_mul(8 * cluster.shards()) / u64::from(cluster.k) / count).max(file_bytes.saturating_mul(2));
        let available = Volume::memory_for_each(count)?;
        let create = |_| Volume::create(dir, layout.limits, wanted, available, &self.session.common);
        let volumes = (0..count).map(create).collect::<anyhow::Result<Vec<_>>>()?;
        layout.describe(self.session);
        if layout.limits.seeks() {
            self.ladder.emulated = volumes.iter().map(|volume| volume.backing.clone()).collect();
            if !volumes.iter().all(Volume::is_rotational) {
                self.session.note("The devices could not be marked as rotational, so Holdfast may not treat them as hard disks.");
            }
        }
        let smallest = volumes.iter().map(|volume| volume.bytes).min().unwrap_or(0);
        let mut cells = self.plan(smallest.min(cluster.file_bytes_max(smallest * count)), 2)?;
        let devices = Vec::from_iter(volumes.iter().map(|volume| volume.device.clone()));
        self.raw_devices(&mut cells, &devices[..1], &devices[1..])?;
        let dirs = volumes.iter().map(Volume::mount).collect::<anyhow::Result<Vec<_>>>()?;
        let mount = match layout.round_trip {
            Some(round_trip) => hosts::start("mount", &dirs, round_trip, cluster, &self.session.common)?,
            None => Target::cluster("mount", &dirs, &[], cluster, &self.session.common)?,
        };
        self.session.describe(&mount);
        self.with_peers(cells, vec![mount])
    }

    fn plan(&mut self, file_bytes_max: u64, targets: usize) -> anyhow::Result<Vec<Cell>> {
        let wanted = self.ladder.options.file_bytes;
        let bytes = place::file_bytes(wanted, file_bytes_max)?;
        if wanted > file_bytes_max {
            self.session.note(&format!("The file has {} MiB instead of {}, because space is short.", bytes >> 20, wanted >> 20));
        }
        self.ladder.options.file_bytes = bytes;
        self.ladder.plan(self.session, targets + self.peers.len())
    }

    /// `alike` run each job at the same time as the first device.
    fn raw_devices(&mut self, cells: &mut [Cell], devices: &[PathBuf], alike: &[PathBuf]) -> anyhow::Result<()> {
        self.session.note("Disk was measured on the block devices before formatting, not in turns with Holdfast.");
        self.session.environment.drives = devices.iter().map(|device| drive::probe(device)).collect::<anyhow::Result<_>>()?;
        self.ladder.disks = [devices, alike].concat();
        let mut targets: Vec<Target> =
            devices.iter().enumerate().map(|(i, device)| Target::at(&raw_name(i, devices.len()), device)).collect();
        targets[0].alike = alike.to_vec();
        self.ladder.climb(self.session, cells, &targets)
    }

    /// A cluster that cannot measure it still gets its other figures.
    fn measure_link(&mut self, mount: &Path) {
        self.session.progress.label("measuring the link".into());
        match (self.measure_link)(mount) {
            Ok(link) => self.session.environment.link = Some(link),
            Err(error) => self.session.note(&format!("The link to the nodes was not measured: {error:#}.")),
        }
    }

    /// The last of `targets` is the mount.
    fn with_peers(mut self, mut cells: Vec<Cell>, mut targets: Vec<Target>) -> anyhow::Result<Vec<Cell>> {
        if let Some(mount) = targets.last().and_then(|mount| mount.daemon.as_ref()?.remote_mount())
            && self.session.environment.hardware.is_none()
        {
            self.measure_link(mount);
        }

        targets.extend(self.peers);
        for target in &mut targets {
            target.servers = Some(values_of(self.pids, &target.name)).filter(|pids| !pids.is_empty()).or(target.servers.take());
        }
        self.ladder.climb(self.session, &mut cells, &targets)?;
        self.session.progress.label("cleaning up".into());
        Ok(cells)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_too_small_below_four_gibibytes_or_four_times_the_memory() {
        assert!(small_file_note(384 << 20, 64 << 20).unwrap().ends_with("at least 4G."));
        assert_eq!(small_file_note(4 * GIB, GIB), None);
        assert!(small_file_note(10 * GIB, 8 * GIB).unwrap().ends_with("at least 32G."));
    }
}
