//! A benchmark of the database with many small files: its size, reads per `stat`, a backup, growth under churn, and a restore.
//!
//! It runs the shipped state machine, checkpoints, backup and restore on real files. Only the restore uses direct I/O. It leaves out the
//! mount, the log and the OSDs, which do not change the rows. It needs no feature, so that it can use the libraries of a release build.

mod counted;
mod workload;

use crate::image::{self, Reader};
use crate::state::{State, Store, mark_plain_thread};
use crate::{Metrics, StateConfig};
use counted::Counted;
use futures::executor::block_on;
use holdfast_meta_log::{Blocking, raft};
use holdfast_objstore_base::real::{self, RealClock, RealDisk};
use std::collections::BTreeMap;
use std::io::{BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use tokio::time::Instant;
use workload::{FILES_PER_DIR, Workload};

pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;
pub type Figures = BTreeMap<&'static str, f64>;

const CLUSTER: [u8; 16] = [1; 16];
/// The smallest cache that a process can have.
const CACHE_BYTES_MIN: usize = 4 << 20;

/// Whether every file is replaced once.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Churn {
    Full,
    Skipped,
}

/// Prints each figure as soon as it is known.
struct Report {
    started: Instant,
    figures: Figures,
}

impl Report {
    fn start() -> Self {
        Self { started: Instant::now(), figures: Figures::new() }
    }

    fn note(&mut self, name: &'static str, value: f64) {
        println!("{name}: {value:.2} (after {} s)", self.started.elapsed().as_secs());
        self.figures.insert(name, value);
    }
}

/// Some filesystems count a block only once it is written back.
fn flushed_metadata(path: &Path) -> std::io::Result<std::fs::Metadata> {
    let file = std::fs::File::open(path)?;
    file.sync_all()?;
    file.metadata()
}

/// Opens the database with an empty cache for the duration of `work`.
fn with_state<T>(path: &Path, config: &StateConfig, work: impl FnOnce(&State, &Counted) -> Result<T>) -> Result<T> {
    let file = Arc::new(Counted::open(path)?);
    let state = State::open(Store::open(file.clone(), config.page_cache_bytes(), Blocking::Pool)?, config.clone(), Metrics::default())?;
    state.hurry();
    // With debug assertions, redb reads every page when it opens.
    file.reset();
    let result = work(&state, &file)?;
    block_on(state.close())?;
    Ok(result)
}

/// Leaves a backup in `dir` for [`restore`]. That needs another thread, because this one blocks on its disk calls from now on.
pub fn fill_and_back_up(dir: &Path, files: u64, churn: Churn) -> Result<Figures> {
    mark_plain_thread();
    let (path, dirs) = (dir.join("state.redb"), files.div_ceil(FILES_PER_DIR).max(1));
    let (files, mut config) = (dirs * FILES_PER_DIR, StateConfig::default());
    // A small run must also take many checkpoints.
    config.overlay_bytes = config.overlay_bytes.min(files as usize * 32);
    config.overlay_bytes_max = 2 * config.overlay_bytes;
    let mut report = Report::start();
    let mut note = |name: &'static str, value: f64| report.note(name, value);
    note("files", files as f64);

    let mut workload = with_state(&path, &config, |state, _| Workload::fill(state, dirs))?;
    // redb extends its file in large steps and writes none of that space.
    let before = flushed_metadata(&path)?;
    let bytes = before.blocks() * 512;
    note("database_bytes_per_file", bytes as f64 / files as f64);
    config.cache_bytes = bytes as usize / 50;
    note("cache_mib", config.cache_bytes as f64 / f64::from(1 << 20));
    let stats = (files / 200).max(500);
    let reads_per_stat = |workload: &mut Workload| {
        with_state(&path, &config, |state, file| {
            // The first pass fills the cache several times over.
            workload.stat(state, stats)?;
            let warm = file.reads();
            workload.stat(state, stats)?;
            Ok((file.reads() - warm) as f64 / stats as f64)
        })
    };
    note("reads_per_stat", reads_per_stat(&mut workload)?);

    let serving = StateConfig { cache_bytes: config.cache_bytes.max(CACHE_BYTES_MIN), ..config.clone() };
    if churn == Churn::Full {
        with_state(&path, &serving, |state, _| workload.churn(state))?;
        let after = flushed_metadata(&path)?;
        note("churn_allocated_ratio", after.blocks() as f64 / before.blocks() as f64);
        note("churn_length_ratio", after.len() as f64 / before.len() as f64);
        note("reads_per_stat_after_churn", reads_per_stat(&mut workload)?);
    }

    let pages = flushed_metadata(&path)?.blocks() / 8;
    with_state(&path, &serving, |state, file| {
        let mut out = std::fs::File::create(dir.join("backup"))?;
        let mut export = block_on(state.capture(CLUSTER, 0))?;
        out.write_all(&export.start())?;
        while let Some(block) = export.next_block()? {
            out.write_all(&block)?;
        }
        note("backup_rows", export.rows() as f64);
        note("backup_bytes_per_file", out.metadata()?.len() as f64 / files as f64);
        note("backup_reads_per_page", file.reads() as f64 / pages as f64);
        note("backup_share_read_ahead", file.reads_of_other_threads() as f64 / file.reads() as f64);
        Ok(())
    })?;
    std::fs::remove_file(path)?;
    Ok(report.figures)
}

/// The peak memory is that of the whole process.
pub fn restore(dir: &Path) -> Result<Figures> {
    let (mut report, meta) = (Report::start(), dir.join("meta"));
    let backup = Reader::open(BufReader::new(std::fs::File::open(dir.join("backup"))?))?;
    let (disk, log) = (Arc::new(RealDisk::new()), raft::Config { node: workload::NODE, ..raft::Config::new(1, true) });
    let restored = real::runtime::block_on(image::restore(disk, &meta, CLUSTER, 0, backup, Arc::new(RealClock), log, drop))??;
    let status = std::fs::read_to_string("/proc/self/status")?;
    let peak_kib: f64 = status.split("VmHWM:").nth(1).and_then(|rest| rest.split_whitespace().next()).ok_or("no VmHWM")?.parse()?;
    report.note("restore_rows", restored.rows as f64);
    report.note("restore_peak_mib", peak_kib / 1024.0);
    Ok(report.figures)
}

#[cfg(test)]
mod tests {
    /// The database exceeds the smallest cache. `FILES` chooses another number.
    #[test]
    #[ignore = "full: replaces and restores 12,000 files"]
    fn a_churned_database_stays_small_and_is_restored() {
        let files = std::env::var("FILES").map_or(12_000, |files| files.parse().unwrap());
        let dir = tempfile::tempdir_in(std::env::var("HOLDFAST_TEST_DIR").unwrap_or("/var/tmp".into())).unwrap();
        let figures =
            std::thread::scope(|scope| scope.spawn(|| super::fill_and_back_up(dir.path(), files, super::Churn::Full).unwrap()).join())
                .unwrap();
        assert!(figures["backup_rows"] > 6.0 * figures["files"]);
        assert_eq!(super::restore(dir.path()).unwrap()["restore_rows"], figures["backup_rows"]);
        // At this size the cache has under 40 pages, so interior pages miss too.
        assert!(figures["reads_per_stat"] <= 5.0 && figures["churn_allocated_ratio"] <= 1.5, "{figures:?}");
        assert!(figures["backup_share_read_ahead"] > 0.5 && figures["backup_reads_per_page"] < 1.25, "{figures:?}");
    }
}
