//! Runs fio jobs on several targets in turns.
//!
//! Every target gets the same sections. Reads are cold: caches are dropped before each turn, and a built-in job reads no block twice.

use crate::buffer::Buffers;
use crate::cell::{Cell, Sample, rotation};
use crate::drive::transferred_bytes;
use crate::emulator;
use crate::fio::{Call, Fio};
use crate::job::{Job, Kind, count};
use crate::jobfile::Section;
use crate::link::Traffic;
use crate::options::FioOptions;
use crate::process::{PATIENCE, Stop};
use crate::results::Row;
use crate::session::Session;
use crate::target::Target;
use anyhow::{Context, ensure};
use holdfast_objstore_base::real::device::is_block_device;
use holdfast_objstore_base::units::{MIB, parse_size};
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A slower file layout counts as a hang.
const BYTES_PER_SECOND_MIN: u64 = MIB;
/// For the progress bar: fio's startup, and a typical write rate.
const STARTUP_SECONDS: f64 = 0.4;
const TYPICAL_BYTES_PER_SECOND: f64 = 4e8;
/// The longest pause before a [`Kind::Settled`] job. It keeps a quick run short.
const COMPACTION_WAIT: Duration = Duration::from_secs(30);
/// The stream of a [`Kind::Loaded`] job starts earlier by this part of `--runtime`, to fill the queues.
const STREAM_LEAD: f64 = 0.2;
/// The stream also ends later, because fio can start the small requests late.
const STREAM_LENGTH: f64 = STREAM_LEAD + 1.1;

/// A state of a target's files that a built-in job needs.
#[derive(PartialEq, Eq, Hash)]
enum Prepared {
    Written { files: u32 },
    Aged,
}

impl Prepared {
    fn by(section: &Section) -> Prepared {
        if section.is_on("time_based") { Prepared::Aged } else { Prepared::Written { files: count(section, "numjobs") } }
    }
}

pub struct Ladder<'a> {
    pub fio: &'a Fio,
    pub jobs: &'a [Job],
    pub buffers: Buffers,
    pub options: FioOptions,
    /// A scratch directory.
    pub work: &'a Path,
    /// Paths on the disks whose traffic is counted.
    pub disks: Vec<PathBuf>,
    /// The directories that hold the counters of emulated disks.
    pub emulated: Vec<PathBuf>,
}

impl Ladder<'_> {
    /// Checks the jobs, records the options, and returns an empty cell for each job.
    pub fn plan(&self, session: &mut Session, targets: usize) -> anyhow::Result<Vec<Cell>> {
        let FioOptions { file_bytes, runtime, sustain, settle } = self.options;
        session.environment.fio = self.fio.version.clone();
        session.environment.file_bytes = file_bytes;
        session.environment.round_seconds = runtime.as_secs_f64().ceil() as u32;
        for (flag, duration) in [("runtime", runtime), ("sustain", sustain), ("settle", settle)] {
            session.setting(flag, format!("{duration:?}"));
        }
        let mut cells = Vec::new();
        for job in self.jobs {
            let rounds = rounds(job, session);
            let seconds = match job.kind {
                Kind::Timed | Kind::Settled => runtime.as_secs_f64(),
                Kind::Loaded => runtime.as_secs_f64() * STREAM_LENGTH,
                Kind::Sustained => sustain.as_secs_f64(),
                Kind::Updated => (sustain + runtime).as_secs_f64(),
                Kind::OnePass | Kind::NewFiles => file_bytes as f64 / TYPICAL_BYTES_PER_SECOND,
                Kind::FirstWrite => {
                    ensure!(file_bytes / MIB >= rounds.into(), "{} needs a --size of at least 1M per round", job.name);
                    file_bytes as f64 / f64::from(rounds) / TYPICAL_BYTES_PER_SECOND
                }
                Kind::User(_) => {
                    self.check(job, session)?;
                    count(&job.measured[0], "runtime").into()
                }
            } + STARTUP_SECONDS;
            session.progress.plan(seconds * f64::from(rounds) * targets as f64);
            let one_line = |section: &Section| section.to_string().trim_end().replace('\n', " ");
            let fio_options = self.sections(job, 0, rounds).iter().map(one_line).collect();
            let buffer = self.buffers.describe(job);
            if let Some(reason) = &buffer.reason {
                let jobs = if matches!(job.kind, Kind::User(_)) { &job.name } else { "Jobs with blocks over 4 KiB" };
                session.note(&format!("{jobs} had no contiguous buffer ({reason}). Their figures for Disk may be too low."));
            }
            cells.push(Cell::new(Row { fio_options, buffer: Some(buffer), ..job.row() }, seconds));
        }
        Ok(cells)
    }

    fn check(&self, job: &Job, session: &mut Session) -> anyhow::Result<()> {
        if job.reads && job.measured.iter().any(|section| section.is_on("time_based") || count(section, "loops") > 1) {
            session.note(&format!("{} starts cold, but caches may serve the blocks that it reads again.", job.name));
        }
        let sections = [&job.setup[..], &job.measured[..]].concat();
        let call = Call { sections, dir: self.work, work: self.work, timeout: PATIENCE, stop: &session.common.stop };
        self.fio.run(&call, &["--parse-only"]).map(drop).with_context(|| format!("the job {} is invalid", job.name))
    }

    /// Adds the samples of `targets` to the cells of [`Ladder::plan`].
    pub fn climb(&self, session: &mut Session, cells: &mut [Cell], targets: &[Target]) -> anyhow::Result<()> {
        let mut prepared: Vec<HashSet<Prepared>> = targets.iter().map(|_| HashSet::new()).collect();
        let mut is_degraded = false;
        for (index, (job, cell)) in self.jobs.iter().zip(cells).enumerate() {
            let loses_host = job.is_degraded && !std::mem::replace(&mut is_degraded, true);
            for (target, prepared) in targets.iter().zip(&mut prepared) {
                if loses_host {
                    // The file is written anew, without the fragments of earlier jobs.
                    prepared.clear();
                }
                session.step(cell, &target.name, |session| self.prepare(session, job, target, prepared).map(|()| None))?;
                if loses_host {
                    target.lose_host();
                }
            }
            for round in 0..rounds(job, session) {
                for target in rotation(round, targets.len()).map(|i| &targets[i]) {
                    session.turn(cell, &target.name, |session| self.measure(session, job, target, round))?;
                }
            }
            for (target, prepared) in targets.iter().zip(&mut prepared) {
                if matches!(job.kind, Kind::FirstWrite | Kind::Sustained) && cell.samples(&target.name).is_some() {
                    prepared.insert(Prepared::by(&job.measured[0]));
                }
                // The space is planned for three sets of files at a time.
                let later = &self.jobs[index + 1..];
                if !later.is_empty() && later.iter().all(|other| other.file_prefix() != job.file_prefix()) {
                    session.step(cell, &target.name, |session| self.remove_files(session, job, target).map(|()| None))?;
                }
            }
        }
        Ok(())
    }

    fn prepare(&self, session: &mut Session, job: &Job, target: &Target, prepared: &mut HashSet<Prepared>) -> anyhow::Result<()> {
        let (mut sections, mut states) = (job.setup.clone(), Vec::new());
        if !matches!(job.kind, Kind::User(_)) {
            sections.retain(|section| !prepared.contains(&Prepared::by(section)));
            sections.retain(|section| job.kind != Kind::Updated || Prepared::by(section) != Prepared::Aged);
            states.extend(sections.iter().map(Prepared::by));
            sections.iter_mut().for_each(|section| self.resize(section, self.options.sustain));
        } else if job.reads && sections.is_empty() {
            // A layout during the measured run would fill the caches.
            sections = job.measured.iter().map(|section| layout(section, target)).collect();
        }
        if !sections.is_empty() {
            self.call(job, target, sections, &session.common.stop, |call| self.fio.run(&on_all(call, target), &[]))
                .context("preparing the files")?;
            prepared.extend(states);
            target.settle(self.options.settle, session)?;
        }
        if job.kind == Kind::Settled {
            target.settle(COMPACTION_WAIT, session)?;
        }
        Ok(())
    }

    fn remove_files(&self, session: &mut Session, job: &Job, target: &Target) -> anyhow::Result<()> {
        let Some(prefix) = job.file_prefix().filter(|_| target.path.is_dir()) else { return Ok(()) };
        for entry in std::fs::read_dir(&target.path)?.collect::<Result<Vec<_>, _>>()? {
            if entry.file_name().to_string_lossy().strip_prefix(prefix).is_some_and(|rest| rest.starts_with(char::is_numeric)) {
                std::fs::remove_file(entry.path())?;
            }
        }
        target.settle(self.options.settle, session).map(drop)
    }

    /// Overwrites the file at random. It does not wait for compaction, which a busy database never does either.
    fn update(&self, job: &Job, target: &Target, stop: &Stop) -> anyhow::Result<()> {
        let mut sections = job.setup.clone();
        sections.retain(|section| Prepared::by(section) == Prepared::Aged);
        sections.iter_mut().for_each(|section| self.resize(section, self.options.sustain));
        self.call(job, target, sections, stop, |call| self.fio.run(&on_all(call, target), &[])).map(drop).context("updating the file")
    }

    fn runtime(&self, job: &Job) -> Duration {
        if job.kind == Kind::Sustained { self.options.sustain } else { self.options.runtime }
    }

    /// The size of each of the two files of a job under load.
    fn loaded_file_bytes(&self) -> u64 {
        self.options.file_bytes / 2
    }

    /// The measured sections of a job, with the sizes and durations of one round.
    fn sections(&self, job: &Job, round: u32, rounds: u32) -> Vec<Section> {
        let mut sections = job.measured.clone();
        for section in &mut sections {
            match job.kind {
                Kind::User(_) => {}
                Kind::Loaded => {
                    let runtime = |share: f64| format!("{}ms", self.options.runtime.mul_f64(share).as_millis());
                    section.set("size", self.loaded_file_bytes());
                    if section.name == job.name {
                        section.set("new_group", 1);
                        // With ramp_time, one slow request would delay the measurement until the stream has ended.
                        section.set("startdelay", runtime(STREAM_LEAD));
                        section.set("runtime", runtime(1.0));
                    } else {
                        section.set("runtime", runtime(STREAM_LENGTH));
                    }
                }
                Kind::FirstWrite => {
                    let offset = |round: u32| self.options.file_bytes / MIB * u64::from(round) / u64::from(rounds) * MIB;
                    section.set("offset", offset(round));
                    section.set("size", offset(round + 1) - offset(round));
                }
                Kind::OnePass | Kind::NewFiles => self.resize(section, Duration::ZERO),
                Kind::Timed | Kind::Settled | Kind::Sustained | Kind::Updated => {
                    self.resize(section, self.runtime(job));
                    section.set("time_based", u8::from(!job.reads));
                }
            }
        }
        sections
    }

    fn measure(&self, session: &mut Session, job: &Job, target: &Target, round: u32) -> anyhow::Result<Sample> {
        let sections = self.sections(job, round, session.common.rounds);
        let interval_ms = match (&job.kind, sections.last()) {
            (Kind::User(_), Some(section)) => (u64::from(count(section, "runtime")) * 20).max(200),
            _ => (self.runtime(job).as_millis() as u64 / 50).max(100),
        };
        match job.kind {
            Kind::NewFiles => self.remove_files(session, job, target)?,
            Kind::Updated => self.update(job, target, &session.common.stop)?,
            _ => {}
        }
        if job.reads {
            target.drop_caches()?;
        }
        let linked = target.daemon.as_ref().filter(|_| target.name == "mount" && session.environment.link.is_some());
        let survey = || Some((target.surveyor.as_ref()?.survey(false).ok()?, Instant::now()));
        let survey_before = survey();
        let traffic_before = linked.and_then(Traffic::of);
        let seeks_before = emulator::seeks(&self.emulated);
        let before = transferred_bytes(&self.disks);
        let transferred = || transferred_bytes(&self.disks)?.checked_sub(before?);
        let run = |call: &Call<'_>| {
            let call = Call { sections: self.buffers.assign(job, call.sections.clone()), ..*call };
            Sample::observe(target.servers.as_deref(), || self.fio.measure(&on_all(&call, target), job, interval_ms))
        };
        let mut sample = self.call(job, target, sections, &session.common.stop, run)?;
        let rates = sample.timeline.iter_mut().flat_map(|timeline| &mut timeline.rates);
        let total = sample.stream_mib_per_second.as_mut().unwrap_or(&mut sample.value);
        rates.chain([total]).for_each(|rate| *rate /= (1 + target.alike.len()) as f64);
        sample.device_bytes = transferred();
        sample.traffic = linked.and_then(Traffic::of).and_then(|traffic| traffic.since(traffic_before?));
        sample.consumption = survey_before.zip(survey()).and_then(|((before, began), (after, ended))| after.since(&before, ended - began));
        sample.seeks = emulator::seeks(&self.emulated).and_then(|seeks| seeks.checked_sub(seeks_before?));
        // A reader can start compaction too. While a host is down, deletions do not end.
        if !job.is_degraded && target.settle(self.options.settle, session)? && job.writes {
            sample.settled_bytes = transferred();
        }
        Ok(sample)
    }

    /// Gives a built-in section the size and duration of this run.
    fn resize(&self, section: &mut Section, runtime: Duration) {
        let mut bytes = (self.options.file_bytes / MIB / u64::from(count(section, "numjobs"))).max(1) * MIB;
        if let Some(each) = section.get("filesize").and_then(|size| parse_size(size).ok()) {
            // The number of files never grows, because the passthrough holds a descriptor for each.
            let files = (bytes / each).clamp(1, count(section, "nrfiles").into());
            section.set("nrfiles", files);
            bytes = files * each;
        }
        section.set("size", bytes);
        if section.is_on("runtime") {
            section.set("runtime", format!("{}ms", runtime.as_millis()));
        }
    }

    fn call<T>(
        &self,
        job: &Job,
        target: &Target,
        mut sections: Vec<Section>,
        stop: &Stop,
        run: impl FnOnce(&Call<'_>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let FioOptions { file_bytes, runtime, sustain, .. } = self.options;
        let (mut dir, timeout) = match job.kind {
            Kind::User(file) => (target.path.join(format!("job{file}")), Duration::MAX),
            _ => (target.path.clone(), PATIENCE + 2 * runtime + sustain + Duration::from_secs(file_bytes / BYTES_PER_SECOND_MIN)),
        };
        if is_block_device(&target.path) {
            dir = self.work.into();
            sections.iter_mut().for_each(|section| redirect(section, &target.path));
            if job.kind == Kind::Loaded
                && let [_stream, small] = &mut sections[..]
            {
                small.set("offset", self.loaded_file_bytes());
            }
        } else if !dir.exists() {
            std::fs::create_dir(&dir)?;
        }
        run(&Call { sections, dir: &dir, work: self.work, timeout, stop })
    }
}

/// Adds a concurrent copy of each section for each of [`Target::alike`].
fn on_all<'a>(call: &Call<'a>, target: &Target) -> Call<'a> {
    let mut sections = Vec::new();
    for section in &call.sections {
        sections.push(section.clone());
        for (number, device) in target.alike.iter().enumerate() {
            let mut copy = section.clone();
            copy.name = format!("{}.{}", section.name, number + 2);
            copy.remove(&["stonewall", "new_group", "name"]);
            redirect(&mut copy, device);
            sections.push(copy);
        }
    }
    Call { sections, ..*call }
}

fn rounds(job: &Job, session: &Session) -> u32 {
    if matches!(job.kind, Kind::Sustained | Kind::Updated) { 1 } else { session.common.rounds }
}

/// A section that only writes the data that a user's `section` reads.
fn layout(section: &Section, target: &Target) -> Section {
    let mut layout = section.clone();
    layout.remove(&["unlink", "startdelay"]);
    // fio lays out only files. A job that verifies depends on the existing contents.
    if !is_block_device(&target.path) || section.is_on("verify") {
        layout.set("create_only", 1);
        return layout;
    }
    layout.keep(&["filename", "size", "filesize", "offset", "offset_increment", "numjobs"]);
    [("rw", "write"), ("end_fsync", "1"), ("bs", "4k")].iter().for_each(|(key, value)| layout.set(key, value));
    layout
}

/// Replaces the files of a section by a block device. Workers that had their own files get their own ranges.
fn redirect(section: &mut Section, device: &Path) {
    if let Some(size) = section.get("size").or(section.get("filesize")).map(String::from) {
        section.set("size", &size);
        if section.get("filename").is_none() {
            section.set("offset_increment", size);
        }
    }
    section.remove(&["directory", "filename_format", "opendir", "nrfiles", "openfiles", "filesize", "unlink", "unlink_each_loop"]);
    section.set("filename", device.to_string_lossy().replace(':', "\\:"));
    section.set("allow_file_create", 0);
}
