//! `holdfast bench meta`: metadata operations from one client, in several directories in turns.
//!
//! A round runs the steps in order and leaves the directories empty. A step that was not selected runs only if another needs it.
//! The [`everyday`] jobs run only if they are selected, after the last round of the steps.

mod cold;
mod everyday;
mod programs;

use crate::cell::{Cell, Sample, rotation};
use crate::options::{ClusterOptions, Common, Named, check_unique, select};
use crate::process::Stop;
use crate::recorder::Recorder;
use crate::results::{Benchmark, Durability, MILLISECONDS, Row};
use crate::session::Session;
use crate::target::{Target, evict};
use crate::tree::{Tree, git, tool};
use crate::{drive, machine};
use anyhow::{Context, ensure};
use everyday::{Everyday, Input};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

pub struct MetaOptions {
    pub dir: PathBuf,
    /// Adds a temporary cluster in `dir`.
    pub cluster: Option<ClusterOptions>,
    pub peers: Vec<Named<PathBuf>>,
    /// Local directories in which peers store their data.
    pub peer_data: Vec<Named<PathBuf>>,
    pub jobs: Vec<String>,
    /// Empty files to create. A fifth as many are written and synced. The everyday jobs scale with it too.
    pub files: u64,
    /// Files and directories in the archive.
    pub entries: u64,
    pub settle: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Create,
    Stat,
    CreateFsync,
    RemoveFiles,
    Untar,
    ReadTree,
    Find,
    GitStatus,
    RemoveTree,
}

/// The files are removed before the tree is unpacked, because the passthrough holds a descriptor for every inode.
const STEPS: [(&str, Step); 9] = [
    ("create", Step::Create),
    ("stat", Step::Stat),
    ("create-fsync", Step::CreateFsync),
    ("remove-files", Step::RemoveFiles),
    ("untar", Step::Untar),
    ("read-tree", Step::ReadTree),
    ("find", Step::Find),
    ("git-status", Step::GitStatus),
    ("remove-tree", Step::RemoveTree),
];

impl Step {
    fn needs(self, other: Step) -> bool {
        match self {
            _ if self == other => true,
            Step::Create | Step::Stat | Step::RemoveFiles => matches!(other, Step::Create | Step::RemoveFiles),
            Step::CreateFsync => other == Step::RemoveFiles,
            Step::Untar | Step::ReadTree | Step::Find | Step::GitStatus | Step::RemoveTree => {
                matches!(other, Step::Untar | Step::RemoveTree)
            }
        }
    }
}

pub fn meta(common: Common, options: MetaOptions) -> anyhow::Result<()> {
    let names = STEPS.iter().map(|(name, _)| *name).chain([everyday::ALL]).chain(everyday::JOBS.iter().map(|job| job.name));
    select(names.collect(), &options.jobs, |name| name)?;

    let is_named = |name: &str| options.jobs.iter().any(|job| job == name);
    let selected: Vec<_> = STEPS.into_iter().filter(|(name, _)| options.jobs.is_empty() || is_named(name)).collect();
    let everyday: Vec<_> = everyday::JOBS.iter().filter(|job| is_named(everyday::ALL) || is_named(job.name)).collect();
    let runs = |step: Step| selected.iter().any(|(_, selected)| selected.needs(step));

    let mut session = Session::start(common)?;
    session.setting("files", options.files);
    session.setting("entries", options.entries);
    session.setting("settle", format!("{:?}", options.settle));
    session.note("Only create-fsync waits for durability. The other times end when the last call returns.");

    let targets = targets(&mut session, &options)?;
    let stop = session.common.stop.clone();
    let needs_tree = runs(Step::Untar) || everyday.iter().any(|job| job.input == Input::Tree);
    let tree = needs_tree.then(|| Tree::generate(options.entries, &stop)).transpose()?;
    tree.iter().filter(|_| runs(Step::GitStatus)).try_for_each(|tree| tree.commit(&stop))?;
    targets[0].settle(options.settle, &mut session)?;

    let empty = if runs(Step::Create) { options.files } else { 0 };
    let synced = if runs(Step::CreateFsync) { options.files.div_ceil(5) } else { 0 };
    let load = Load { empty, synced, entries: options.entries, tree, disk: options.dir.clone(), stop };
    let mut cells: Vec<(Step, Cell)> =
        STEPS.iter().filter(|(_, step)| runs(*step)).map(|&(name, step)| (step, load.cell(name, step))).collect();

    session.progress.plan(((cells.len() + everyday.len()) * targets.len()) as f64 * f64::from(session.common.rounds));
    for round in 0..session.common.rounds {
        for (step, cell) in &mut cells {
            for target in rotation(round, targets.len()).map(|i| &targets[i]) {
                session.turn(cell, &target.name, |session| {
                    let sample = load.run(*step, target)?;
                    if !matches!(step, Step::Stat | Step::Find) {
                        target.settle(options.settle, session)?;
                    }
                    Ok(sample)
                })?;
            }
        }
    }

    cells.retain(|(step, _)| selected.iter().any(|(_, selected)| selected == step));
    let mut rows: Vec<Row> = cells.into_iter().map(|(_, cell)| cell.finish()).collect();
    rows.extend(Everyday { jobs: everyday, options: &options, tree: load.tree.as_ref() }.measure(&mut session, &targets)?);
    session.finish(Benchmark::Meta, rows)
}

fn targets(session: &mut Session, options: &MetaOptions) -> anyhow::Result<Vec<Target>> {
    let own = ["dir", "pass"].into_iter().chain(options.cluster.map(|_| "mount"));
    check_unique(own.chain(options.peers.iter().map(|peer| peer.name.as_str())))?;
    let mut targets = vec![Target::directory("dir", &options.dir, &session.common)?];
    session.environment.filesystem = machine::mount_of(&targets[0].path)?.fs_type;
    session.environment.drives.push(drive::probe(&targets[0].path)?);
    session.describe(&targets[0]);
    match Target::passthrough(&options.dir, session) {
        Ok(pass) => targets.push(pass),
        Err(error) => session.note(&format!("There is no pass column: {error:#}")),
    }
    if let Some(cluster) = options.cluster {
        let mount = Target::cluster("mount", std::slice::from_ref(&options.dir), &[], cluster, &session.common)?;
        session.describe(&mount);
        targets.push(mount);
    }
    targets.extend(Target::peers(&options.peers, &options.peer_data, &session.common)?);
    Ok(targets)
}

pub fn create_synced(path: &Path) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    file.write_all(&[0x5a; 4096])?;
    file.sync_all()
}

struct Load {
    empty: u64,
    synced: u64,
    entries: u64,
    tree: Option<Tree>,
    /// A path on the disk whose traffic is counted.
    disk: PathBuf,
    stop: Stop,
}

impl Load {
    fn cell(&self, name: &str, step: Step) -> Cell {
        let Load { empty, synced, entries, .. } = self;
        let title = match step {
            Step::Create => format!("create and close {empty} files"),
            Step::Stat => format!("stat those {empty} files"),
            Step::CreateFsync => format!("create, write 4 KiB and fsync, {synced} times"),
            Step::RemoveFiles => format!("remove those {} files", empty + synced),
            Step::Untar => format!("untar {entries} entries"),
            Step::ReadTree => "cold read of every file of the tree".into(),
            Step::Find => "warm find -ls".into(),
            Step::GitStatus => "warm git status".into(),
            Step::RemoveTree => "remove the tree".into(),
        };
        let durability = if step == Step::CreateFsync { Durability::Fdatasync } else { Durability::None };
        Cell::new(Row { job: name.into(), title, unit: MILLISECONDS.into(), depth: 1, durability, ..Row::default() }, 1.0)
    }

    fn run(&self, step: Step, target: &Target) -> anyhow::Result<Sample> {
        let (dir, all) = (&target.path, self.empty + self.synced);
        let tree = || self.tree.as_ref().context("no tree was generated");
        match step {
            Step::Create => self.each_file(target, 0..self.empty, |path| File::create_new(path).map(drop)),
            Step::Stat => self.each_file(target, 0..self.empty, |path| path.symlink_metadata().map(drop)),
            Step::CreateFsync => self.each_file(target, self.empty..all, create_synced),
            Step::RemoveFiles => self.each_file(target, 0..all, |path| fs::remove_file(path)),
            Step::Untar => self.command(target, tool("tar", dir).arg("-xf").arg(&tree()?.archive), 0),
            Step::ReadTree => self.read_tree(target, tree()?.bytes),
            Step::Find => self.warm(target, tool("find", dir).args(["tree", "-ls"]), self.entries),
            Step::GitStatus => {
                self.stop.run(tool("cp", dir).arg("-r").arg(&tree()?.repository).arg("tree/"), Duration::MAX)?;
                self.warm(target, git(&dir.join("tree")).args(["status", "--porcelain"]), 0)
            }
            Step::RemoveTree => self.command(target, tool("rm", dir).args(["-r", "tree"]), 0),
        }
    }

    fn each_file(&self, target: &Target, numbers: std::ops::Range<u64>, call: fn(&Path) -> io::Result<()>) -> anyhow::Result<Sample> {
        let dir = target.path.join("files");
        fs::create_dir_all(&dir)?;
        Sample::observe(target.servers.as_deref(), || {
            let mut recorder = Recorder::new(Instant::now());
            for path in numbers.map(|number| dir.join(format!("file{number}"))) {
                self.stop.check()?;
                recorder.time(|| call(&path).with_context(|| path.display().to_string()))?;
            }
            Ok(Sample { value: recorder.seconds() * 1e3, ..recorder.sample("file", 1) })
        })
    }

    /// Only file contents are cold. The kernel keeps the names and attributes.
    fn read_tree(&self, target: &Target, bytes: u64) -> anyhow::Result<Sample> {
        let root = target.path.join("tree");
        // Eviction opens the files, which could fill a server's cache again, so it comes first.
        evict(&root);
        target.drop_caches()?;
        let transferred = || drive::transferred_bytes(std::slice::from_ref(&self.disk));
        let before = transferred();
        let sample = Sample::observe(target.servers.as_deref(), || {
            let mut recorder = Recorder::new(Instant::now());
            let read = self.read_below(&root, &mut recorder)?;
            ensure!(read == bytes, "the tree has {read} bytes instead of {bytes}");
            Ok(Sample { value: recorder.seconds() * 1e3, bytes, ..recorder.sample("file", 1) })
        })?;
        Ok(Sample { device_bytes: transferred().zip(before).and_then(|(after, before)| after.checked_sub(before)), ..sample })
    }

    /// Reads the files in the order of their names, which is the same on every filesystem. Returns the number of bytes.
    fn read_below(&self, dir: &Path, recorder: &mut Recorder) -> anyhow::Result<u64> {
        let mut entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
        entries.sort_by_cached_key(fs::DirEntry::file_name);
        let (mut bytes, mut contents) = (0, Vec::new());
        for entry in entries {
            self.stop.check()?;
            let path = entry.path();
            if entry.file_type()?.is_dir() {
                bytes += self.read_below(&path, recorder)?;
                continue;
            }
            contents.clear();
            let mut read = || File::open(&path)?.read_to_end(&mut contents).map(drop);
            recorder.time(|| read().with_context(|| path.display().to_string()))?;
            bytes += contents.len() as u64;
        }
        Ok(bytes)
    }

    fn warm(&self, target: &Target, command: &mut Command, lines: u64) -> anyhow::Result<Sample> {
        self.command(target, command, lines)?;
        self.command(target, command, lines)
    }

    /// Times a command that must print `lines` lines.
    fn command(&self, target: &Target, command: &mut Command, lines: u64) -> anyhow::Result<Sample> {
        Sample::observe(target.servers.as_deref(), || {
            let start = Instant::now();
            let output = self.stop.run(command, Duration::MAX)?;
            let (value, printed) = (start.elapsed().as_secs_f64() * 1e3, output.lines().count() as u64);
            ensure!(printed == lines, "{} printed {printed} lines instead of {lines}: {output:.80}", command.get_program().display());
            Ok(Sample { value, ops: self.entries, ..Sample::default() })
        })
    }
}
