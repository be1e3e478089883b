//! `holdfast bench sharing`: several mounts of one filesystem write at once, apart and on one file or directory.
//!
//! A turn counts only if another mount reads back every byte. All mounts must be on this machine.

mod jobs;
mod record;
mod turn;

use crate::cell::{Cell, Sample, rotation};
use crate::machine;
use crate::options::{Common, Named, check_data, select, values_of};
use crate::results::{Benchmark, Row};
use crate::session::Session;
use crate::target::Target;
use anyhow::{Context, ensure};
use jobs::{JOBS, Job};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use turn::Turn;

/// How long a filesystem other than Holdfast may take to show a change on another mount. Their caches typically last 1 to 3 s.
const STALENESS_MAX: Duration = Duration::from_secs(10);

pub struct SharingOptions {
    /// Directories with the same name show one directory through different mounts, and form a column.
    pub mounts: Vec<Named<PathBuf>>,
    /// Local directories in which the columns store their data.
    pub server_data: Vec<Named<PathBuf>>,
    pub jobs: Vec<String>,
    pub workers_per_mount: usize,
    /// A turn ends after this time, or once it has written `turn_bytes_max`.
    pub runtime: Duration,
    pub turn_bytes_max: u64,
    pub settle: Duration,
}

/// One scratch directory, through each of its mounts.
struct Filesystem {
    target: Target,
    views: Vec<PathBuf>,
    promises_coherence: bool,
}

pub fn sharing(common: Common, options: SharingOptions) -> anyhow::Result<()> {
    let jobs = select(JOBS.to_vec(), &options.jobs, |job| job.name)?;
    let mut session = Session::start(common)?;
    let filesystems = filesystems(&options, &session.common)?;
    let mounts = filesystems[0].views.len();
    session.setting("mounts", mounts);
    session.setting("workers", options.workers_per_mount);
    session.setting("size", options.turn_bytes_max);
    session.setting("runtime", format!("{:?}", options.runtime));
    session.setting("settle", format!("{:?}", options.settle));
    session.note("The rate of writes includes each writer's final fsync. New files are closed, but not synced.");

    let seconds = options.runtime.as_secs_f64();
    let mut cells: Vec<Cell> = jobs.iter().map(|job| Cell::new(job.row(mounts * options.workers_per_mount), seconds)).collect();
    session.progress.plan(seconds * (cells.len() * filesystems.len()) as f64 * f64::from(session.common.rounds));
    for round in 0..session.common.rounds {
        for (job, cell) in jobs.iter().zip(&mut cells) {
            for filesystem in rotation(round, filesystems.len()).map(|index| &filesystems[index]) {
                session.turn(cell, &filesystem.target.name, |session| filesystem.measure(job, round, &options, session))?;
            }
        }
    }
    let rows: Vec<Row> = cells.into_iter().map(Cell::finish).collect();
    for note in jobs.iter().zip(&rows).filter_map(|(job, row)| cost_of_sharing(job, row, &rows)) {
        session.note(&note);
    }
    session.finish(Benchmark::Sharing, rows)
}

fn filesystems(options: &SharingOptions, common: &Common) -> anyhow::Result<Vec<Filesystem>> {
    let mut firsts: Vec<Named<PathBuf>> = Vec::new();
    for mount in &options.mounts {
        ensure!(mount.value.is_dir(), "{} is not a directory", mount.value.display());
        if firsts.iter().all(|first| first.name != mount.name) {
            firsts.push(mount.clone());
        }
    }
    let names: Vec<&str> = firsts.iter().map(|first| first.name.as_str()).collect();
    check_data("--server-data", &options.server_data, &names)?;
    let count = names.iter().map(|name| values_of(&options.mounts, name).len()).max().unwrap_or(0);
    ensure!(count >= 2, "name at least two mounts of one filesystem, such as /mnt/a /mnt/b, or nfs=/mnt/a nfs=/mnt/b");

    let mut filesystems = Vec::new();
    for target in Target::peers(&firsts, &options.server_data, common)? {
        let dirs = values_of(&options.mounts, &target.name);
        let scratch = target.path.file_name().context("the scratch directory has no name")?;
        // Another column may have a scratch directory of the same name, so only this file identifies it.
        let marker = format!("column-{}", filesystems.len());
        std::fs::write(target.path.join(&marker), "")?;
        for dir in &dirs {
            let is_same = dir.join(scratch).join(&marker).exists();
            ensure!(is_same, "{} does not show the files of {}; name mounts of one directory", dir.display(), dirs[0].display());
        }
        // A column with fewer mounts uses them repeatedly, so that all columns have the same writers.
        let views = dirs.iter().cycle().take(count).map(|dir| dir.join(scratch)).collect();
        let promises_coherence = machine::mount_of(&target.path)?.fs_type.ends_with(".holdfast");
        filesystems.push(Filesystem { target, views, promises_coherence });
    }
    Ok(filesystems)
}

impl Filesystem {
    fn measure(&self, job: &Job, round: u32, options: &SharingOptions, session: &mut Session) -> anyhow::Result<Sample> {
        let turn = Turn {
            job: *job,
            views: self.views.iter().map(|view| view.join(format!("{}.{round}", job.name))).collect(),
            writers: job.writers(self.views.len() * options.workers_per_mount),
            runtime: options.runtime,
            bytes_max: options.turn_bytes_max,
            stop: session.common.stop.clone(),
        };
        std::fs::create_dir(&turn.views[0])?;
        let sample = self.write_and_verify(&turn, session);
        let removal = std::fs::remove_dir_all(&turn.views[0]);
        let sample = sample?;
        removal.context("cannot remove the files")?;
        self.target.settle(options.settle, session)?;
        Ok(sample)
    }

    fn write_and_verify(&self, turn: &Turn, session: &mut Session) -> anyhow::Result<Sample> {
        let (sample, written) = turn.run()?;
        let name = &self.target.name;
        if let Some(fault) = &written.observed_fault {
            ensure!(!self.promises_coherence, "{fault}");
            session.note(&format!("On {name}, the reader of {} got wrong results while the writer ran.", turn.job.name));
        }
        let start = Instant::now();
        loop {
            let is_last_attempt = self.promises_coherence || start.elapsed() > STALENESS_MAX;
            match turn.verify(&written.counts) {
                Ok(()) => return Ok(sample),
                Err(error) if is_last_attempt => return Err(error),
                Err(_) => turn.stop.check()?,
            }
            session.note(&format!("On {name}, another mount did not show all completed writes at once."));
            std::thread::sleep(Duration::from_millis(500));
        }
    }
}

/// Compares a job with the same work done apart, if both ran.
fn cost_of_sharing(job: &Job, row: &Row, rows: &[Row]) -> Option<String> {
    let apart = rows.iter().find(|other| Some(other.job.as_str()) == job.apart)?;
    let columns = row.columns.iter().zip(&apart.columns);
    let shares: Vec<String> =
        columns.filter_map(|(own, other)| Some(format!("{:.0} % on {}", row.speed(own.stats, other.stats)?, own.name))).collect();
    (!shares.is_empty()).then(|| format!("{} relative to {}: {}.", row.job, apart.job, shares.join(", ")))
}
