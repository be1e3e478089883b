//! The everyday jobs of `bench meta`: what programs do beyond creating files and reading them in order.
//!
//! On a Holdfast mount, each job also counts its requests to the leader. The count ends after a sync, so it includes queued changes.

use super::programs::{self, LARGE, NEW, Turn};
use super::{MetaOptions, cold};
use crate::cell::{Cell, Sample, rotation};
use crate::daemon::Daemon;
use crate::recorder::Recorder;
use crate::results::Row;
use crate::session::Session;
use crate::target::Target;
use crate::tree::{Tree, tool};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

/// The value of `--job` that selects all of these jobs.
pub const ALL: &str = "everyday";

/// The files that exist before a job starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Input {
    Nothing,
    Tree,
    LargeFile,
}

pub struct Job {
    pub name: &'static str,
    title: &'static str,
    pub input: Input,
    run: fn(&mut Turn<'_>) -> anyhow::Result<()>,
}

pub static JOBS: [Job; 12] = [
    Job { name: "move-files", title: "write 30 kB and move it to another directory", input: Input::Nothing, run: programs::move_files },
    Job { name: "replace-files", title: "write 30 kB and rename it over a file", input: Input::Nothing, run: programs::replace_files },
    Job { name: "temporary-files", title: "write 30 kB to a file without a name", input: Input::Nothing, run: programs::temporary_files },
    Job { name: "reread-read-write", title: "reread 4 KiB through a writable descriptor", input: Input::LargeFile, run: programs::reread },
    Job { name: "cold-grep", title: "cold: list a tree and read every file", input: Input::Tree, run: programs::grep },
    Job { name: "cold-rsync-unchanged", title: "cold: stat every file, no listing", input: Input::Tree, run: programs::rsync_unchanged },
    Job { name: "cold-link-tree", title: "cold: copy a tree as hard links", input: Input::Tree, run: programs::link_tree },
    Job { name: "cold-chown", title: "cold: change the owner of a tree", input: Input::Tree, run: programs::chown },
    Job { name: "cold-shuffled-files", title: "cold: read every file in random order", input: Input::Tree, run: programs::shuffled_files },
    Job {
        name: "cold-mapped-random",
        title: "cold: touch random pages of a mapping",
        input: Input::LargeFile,
        run: programs::mapped_random,
    },
    Job { name: "cold-backward-read", title: "cold: read 64 KiB blocks backward", input: Input::LargeFile, run: programs::backward_read },
    Job { name: "cold-column-read", title: "cold: read eight columns in turns", input: Input::LargeFile, run: programs::column_read },
];

pub struct Everyday<'a> {
    pub jobs: Vec<&'static Job>,
    pub options: &'a MetaOptions,
    pub tree: Option<&'a Tree>,
}

impl Everyday<'_> {
    pub fn measure(&self, session: &mut Session, targets: &[Target]) -> anyhow::Result<Vec<Row>> {
        let mut rows = Vec::new();
        for job in &self.jobs {
            let unit = if job.input == Input::LargeFile { "IOPS" } else { "files/s" };
            let mut cell =
                Cell::new(Row { job: job.name.into(), title: job.title.into(), unit: unit.into(), depth: 1, ..Row::default() }, 1.0);
            for round in 0..session.common.rounds {
                for target in rotation(round, targets.len()).map(|index| &targets[index]) {
                    session.turn(&mut cell, &target.name, |session| self.turn(job, target, round, session))?;
                }
            }
            rows.push(cell.finish());
        }
        Ok(rows)
    }

    fn turn(&self, job: &Job, target: &Target, round: u32, session: &mut Session) -> anyhow::Result<Sample> {
        let dir = target.path.join(ALL);
        self.prepare(job.input, target, &dir, session)?;
        if job.name.starts_with("cold-") {
            cold::empty_caches(target, &dir, session)?;
        }
        fs::create_dir(dir.join(NEW))?;
        let sample = self.count(job, target, &dir, round, session);
        let removal = fs::remove_dir_all(dir.join(NEW));
        let sample = sample?;
        removal?;
        target.settle(self.options.settle, session)?;
        Ok(sample)
    }

    /// Creates a job's input, unless an earlier turn has done so.
    fn prepare(&self, input: Input, target: &Target, dir: &Path, session: &mut Session) -> anyhow::Result<()> {
        let stop = &session.common.stop;
        fs::create_dir_all(dir)?;
        match (input, self.tree) {
            (Input::Tree, Some(tree)) if !dir.join("tree").exists() => {
                stop.run(tool("tar", dir).arg("-xf").arg(&tree.archive), Duration::MAX)?;
            }
            (Input::LargeFile, _) if !dir.join(LARGE).exists() => programs::write_large(&dir.join(LARGE), self.options.files, stop)?,
            _ => return Ok(()),
        }
        target.settle(self.options.settle, session).map(drop)
    }

    fn count(&self, job: &Job, target: &Target, dir: &Path, round: u32, session: &mut Session) -> anyhow::Result<Sample> {
        let name = &target.name;
        if target.daemon.as_ref().is_some_and(|daemon| !daemon.knows_all_nodes()) {
            session.note(&format!(
                "{name} counted its own requests, which leaves out reads of extended attributes and symbolic links. \
                 Its leader could not confirm a cold start. For both, name the directory of every node in --peer-data."
            ));
        }
        let requests = || target.daemon.as_ref().map(Daemon::requests).transpose();
        let before = requests()?;
        let stop = session.common.stop.clone();
        let sample = Sample::observe(target.servers.as_deref(), || {
            let recorder = Recorder::new(Instant::now());
            let mut turn = Turn { dir, scale: self.options.files, tree: self.tree, round, stop: &stop, recorder, fallback: None };
            (job.run)(&mut turn)?;
            if let Some(fallback) = turn.fallback {
                session.note(&format!("On {name}, {} {fallback}.", job.name));
            }
            Ok(turn.recorder.sample(if job.input == Input::LargeFile { "read" } else { "file" }, 1))
        })?;
        Ok(Sample { requests: requests()?.zip(before).and_then(|(after, before)| after.since(before)), ..sample })
    }
}
