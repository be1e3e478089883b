//! One job on one filesystem: its writers, its observer, and the verification.
//!
//! Writer N uses mount N modulo the number of mounts. The next mount verifies its records.

use super::jobs::{Job, Pattern, Writers};
use super::record::Records;
use crate::cell::Sample;
use crate::process::Stop;
use crate::recorder::Recorder;
use anyhow::{Context, ensure};
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

/// The pause of a follower at the end of the file, as with `tail -f -s 0.1`.
const FOLLOW_PAUSE: Duration = Duration::from_millis(100);
const LIST_PAUSE: Duration = Duration::from_secs(1);

pub struct Turn {
    pub job: Job,
    /// An empty directory, through each mount.
    pub views: Vec<PathBuf>,
    pub writers: usize,
    pub runtime: Duration,
    pub bytes_max: u64,
    pub stop: Stop,
}

#[derive(Default)]
pub struct Written {
    /// The records of each writer. Each wrote at least one.
    pub counts: Vec<u64>,
    /// What went wrong for the observer.
    pub observed_fault: Option<String>,
}

impl Turn {
    /// The sample is in records per second, until the last writer has finished.
    pub fn run(&self) -> anyhow::Result<(Sample, Written)> {
        let prepared = (0..self.writers).map(|writer| self.prepare(writer)).collect::<anyhow::Result<Vec<_>>>()?;
        let (mut written, has_ended) = (Written::default(), AtomicBool::new(false));

        let sample = Sample::observe(None, || {
            thread::scope(|scope| {
                let start = Instant::now();
                let spawn = |(writer, (file, records))| scope.spawn(move || self.write(writer, file, records, start));
                let writers: Vec<_> = prepared.into_iter().enumerate().map(spawn).collect();
                let observer = (self.job.writers == Writers::OneObserved).then(|| scope.spawn(|| self.observe(&has_ended)));

                let outcomes: Vec<_> = writers.into_iter().map(join).collect();
                let seconds = start.elapsed().as_secs_f64();
                has_ended.store(true, Ordering::Relaxed);
                if let Some(observer) = observer {
                    observer.thread().unpark();
                    written.observed_fault = join(observer).err().map(|error| format!("{error:#}"));
                }

                let mut all = Recorder::new(start);
                for outcome in outcomes {
                    let (count, recorder) = outcome?;
                    written.counts.push(count);
                    all.merge(recorder);
                }
                let sample = all.sample(if self.job.creates_files() { "file" } else { "write" }, 1);
                Ok(Sample { value: sample.ops as f64 / seconds, ..sample })
            })
        })?;

        Ok((sample, written))
    }

    /// Checks every record, the size of each file and the number of names in each directory.
    pub fn verify(&self, counts: &[u64]) -> anyhow::Result<()> {
        thread::scope(|scope| {
            let readers: Vec<_> = (0..self.writers).map(|writer| scope.spawn(move || self.verify_writer(writer, counts))).collect();
            readers.into_iter().try_for_each(join)
        })
    }

    fn records_max(&self) -> u64 {
        (self.bytes_max / (self.writers * self.job.record_bytes) as u64).max(1)
    }

    /// The writer's file or directory, through a mount.
    fn path(&self, mount: usize, writer: usize) -> PathBuf {
        let is_own = matches!(self.job.pattern, Pattern::OwnFile | Pattern::OwnDirectory);
        self.views[mount % self.views.len()].join(if is_own { writer.to_string() } else { "shared".into() })
    }

    fn offset(&self, writer: usize, index: u64) -> u64 {
        let position = match self.job.pattern {
            Pattern::Regions => writer as u64 * self.records_max() + index,
            Pattern::Strided => index * self.writers as u64 + writer as u64,
            Pattern::OwnFile => index,
            Pattern::OwnDirectory | Pattern::OneDirectory => 0,
        };
        position * self.job.record_bytes as u64
    }

    /// Opens the writer's file, or creates its directory.
    fn prepare(&self, writer: usize) -> anyhow::Result<(Option<File>, Records)> {
        let path = self.path(writer, writer);
        let file = if self.job.creates_files() {
            fs::create_dir_all(&path).map(|()| None)
        } else {
            File::options().write(true).create(true).truncate(false).open(&path).map(Some)
        };
        Ok((file.with_context(|| format!("cannot create {}", path.display()))?, Records::new(writer, self.job.record_bytes)))
    }

    fn write(&self, writer: usize, file: Option<File>, mut records: Records, start: Instant) -> anyhow::Result<(u64, Recorder)> {
        let path = self.path(writer, writer);
        let (mut count, mut recorder) = (0, Recorder::new(start));
        while count == 0 || (count < self.records_max() && start.elapsed() < self.runtime) {
            self.stop.check()?;
            let record = records.get(count);
            let store = || match &file {
                Some(file) => file.write_all_at(record, self.offset(writer, count)),
                None => File::create(small_file(&path, writer, count))?.write_all(record),
            };
            recorder.time(|| store().with_context(|| format!("cannot write to {}", path.display())))?;
            count += 1;
        }
        if let Some(file) = file {
            file.sync_all().with_context(|| format!("cannot sync {}", path.display()))?;
        }
        Ok((count, recorder))
    }

    fn observe(&self, has_ended: &AtomicBool) -> anyhow::Result<()> {
        let path = self.path(1, 0);
        let outcome = if self.job.creates_files() { list(&path, has_ended) } else { self.follow(&path, has_ended) };
        outcome.with_context(|| format!("while {} was written", path.display()))
    }

    fn follow(&self, path: &Path, has_ended: &AtomicBool) -> anyhow::Result<()> {
        let (file, mut index) = (File::open(path)?, 0);
        let (mut records, mut found) = (Records::new(0, self.job.record_bytes), vec![0; self.job.record_bytes]);
        while !has_ended.load(Ordering::Relaxed) {
            match file.read_exact_at(&mut found, self.offset(0, index)) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => thread::park_timeout(FOLLOW_PAUSE),
                outcome => {
                    outcome?;
                    ensure!(found == records.get(index), "the record at byte {} had wrong contents", self.offset(0, index));
                    index += 1;
                }
            }
        }
        Ok(())
    }

    fn verify_writer(&self, writer: usize, counts: &[u64]) -> anyhow::Result<()> {
        let path = self.path(writer + 1, writer);
        let unreadable = |path: &Path| format!("cannot read {}", path.display());
        let sharers = (0..self.writers).filter(|&other| self.path(writer + 1, other) == path);
        let mut records = Records::new(writer, self.job.record_bytes);

        if self.job.creates_files() {
            let expected: u64 = sharers.map(|other| counts[other]).sum();
            let names = count_names(&path).with_context(|| unreadable(&path))?;
            ensure!(names == expected, "{} has {names} names instead of {expected}", path.display());
            for index in 0..counts[writer] {
                self.stop.check()?;
                let file = small_file(&path, writer, index);
                ensure!(fs::read(&file).with_context(|| unreadable(&file))? == records.get(index), "{} has wrong contents", file.display());
            }
            return Ok(());
        }

        let file = File::open(&path).with_context(|| unreadable(&path))?;
        let last_offset = sharers.map(|other| self.offset(other, counts[other] - 1)).max().unwrap_or(0);
        let (bytes, expected) = (file.metadata()?.len(), last_offset + self.job.record_bytes as u64);
        ensure!(bytes == expected, "{} has {bytes} bytes instead of {expected}", path.display());

        let mut found = vec![0; self.job.record_bytes];
        for index in 0..counts[writer] {
            self.stop.check()?;
            let offset = self.offset(writer, index);
            file.read_exact_at(&mut found, offset).with_context(|| unreadable(&path))?;
            ensure!(found == records.get(index), "{} has wrong contents in the record at byte {offset}", path.display());
        }
        Ok(())
    }
}

fn small_file(directory: &Path, writer: usize, index: u64) -> PathBuf {
    directory.join(format!("{writer}.{index}"))
}

fn count_names(directory: &Path) -> std::io::Result<u64> {
    fs::read_dir(directory)?.map(|entry| entry.map(|_| 1)).sum()
}

fn list(directory: &Path, has_ended: &AtomicBool) -> anyhow::Result<()> {
    let mut before = 0;
    while !has_ended.load(Ordering::Relaxed) {
        let start = Instant::now();
        let names = count_names(directory)?;
        ensure!(names >= before, "a listing had {names} names after one with {before}");
        before = names;
        thread::park_timeout(LIST_PAUSE.saturating_sub(start.elapsed()));
    }
    Ok(())
}

fn join<T>(thread: ScopedJoinHandle<'_, anyhow::Result<T>>) -> anyhow::Result<T> {
    thread.join().unwrap_or_else(|_| Err(anyhow::anyhow!("a worker panicked")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sharing::jobs::JOBS;

    #[test]
    fn verification_finds_a_changed_byte_a_misplaced_record_and_a_wrong_size() {
        for job in JOBS.into_iter().filter(|job| job.record_bytes < 1 << 20) {
            let dir = tempfile::tempdir().unwrap();
            let writers = job.writers(3);
            let bytes_max = (4 * writers * job.record_bytes) as u64;
            let turn = Turn { job, views: vec![dir.path().into(); 2], writers, runtime: Duration::MAX, bytes_max, stop: Stop::default() };
            let (sample, written) = turn.run().unwrap();
            assert_eq!((sample.ops, &written.counts, written.observed_fault), (4 * writers as u64, &vec![4; writers], None));
            turn.verify(&written.counts).unwrap();

            let path = if job.creates_files() { small_file(&turn.path(0, 0), 0, 2) } else { turn.path(0, 0) };
            let (good, offset) = (fs::read(&path).unwrap(), turn.offset(0, 2) as usize);
            let with = |bytes: &[u8]| [&good[..offset], bytes, &good[offset + bytes.len()..]].concat();
            let record = |writer, index| with(Records::new(writer, job.record_bytes).get(index));
            assert!(record(0, 2) == good);
            for damaged in [with(&[0xff]), record(0, 1), record(1, 2), [&good[..], &[0]].concat(), good[..good.len() - 1].to_vec()] {
                fs::write(&path, damaged).unwrap();
                assert!(turn.verify(&written.counts).is_err(), "{}", job.name);
            }
        }
    }
}
