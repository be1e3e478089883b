//! The places that jobs run in. A target owns its scratch directories and its server.

use crate::background::Background;
use crate::daemon::Daemon;
use crate::hardware::Surveyor;
use crate::machine;
use crate::options::{ClusterOptions, Common, Named, check_data, values_of};
use crate::place::Scratch;
use crate::process::Server;
use crate::session::Session;
use anyhow::Context;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

#[derive(Default)]
pub struct Target {
    pub name: String,
    /// An empty directory, or a block device.
    pub path: PathBuf,
    /// Further block devices that run each job at the same time. A sample has the mean rate.
    pub alike: Vec<PathBuf>,
    pub daemon: Option<Daemon>,
    /// Tells what the processes of a running cluster have used, also on other machines.
    pub surveyor: Option<Arc<dyn Surveyor>>,
    /// The processes that serve it, if all are known.
    pub servers: Option<Vec<u32>>,
    /// Directories in which its server stores files through the page cache.
    pub backing: Vec<PathBuf>,
    /// The data directory of a temporary cluster.
    pub data: PathBuf,
    // Fields drop in order: the server stops before its directories are removed.
    pub server: Option<Server>,
    /// The nodes behind a remote mount.
    nodes: Vec<Server>,
    scratch: Vec<Scratch>,
}

impl Target {
    /// A block device or directory that the benchmark may overwrite.
    pub fn at(name: &str, path: &Path) -> Target {
        Target { name: name.into(), path: path.into(), servers: Some(Vec::new()), ..Target::default() }
    }

    /// A scratch directory on any filesystem. A Holdfast mount is recognised.
    pub fn directory(name: &str, parent: &Path, common: &Common) -> anyhow::Result<Target> {
        let scratch = Scratch::make(parent)?;
        let mut target = Target::at(name, &scratch.path);
        target.scratch.push(scratch);
        if machine::mount_of(&target.path)?.fs_type.starts_with("fuse") {
            target.servers = None;
            if let Ok(daemon) = Daemon::connect(&common.binary, &target.path, &[], &common.stop) {
                target = target.served_by(daemon);
            }
        }
        Ok(target)
    }

    /// The columns of `--peer`, with the directories of `--peer-data`.
    pub fn peers(peers: &[Named<PathBuf>], data: &[Named<PathBuf>], common: &Common) -> anyhow::Result<Vec<Target>> {
        check_data("--peer-data", data, &peers.iter().map(|peer| peer.name.as_str()).collect::<Vec<_>>())?;
        let mut targets = Vec::new();
        for Named { name, value } in peers {
            let mut target = Target { backing: values_of(data, name), ..Target::directory(name, value, common)? };
            // For a remote Holdfast mount, only the nodes know the pending background work and the leader's counters.
            let is_node = |dir: &&PathBuf| Background::in_directory(&common.binary, dir, &common.stop).is_some();
            let nodes: Vec<PathBuf> = target.backing.iter().filter(is_node).cloned().collect();
            if target.daemon.is_some()
                && let Ok(daemon) = Daemon::connect(&common.binary, &target.path, &nodes, &common.stop)
            {
                target = target.served_by(daemon);
            }
            targets.push(target);
        }
        Ok(targets)
    }

    pub fn served_by(self, daemon: Daemon) -> Target {
        Target { servers: daemon.pids(), daemon: Some(daemon), ..self }
    }

    pub(crate) fn of_hosts(name: &str, path: &Path, mount: Server, nodes: Vec<Server>, scratch: Vec<Scratch>) -> Target {
        Target { server: Some(mount), nodes, scratch, ..Target::at(name, path) }
    }

    pub(crate) fn with_servers(self, servers: Vec<u32>) -> Target {
        Target { servers: Some(servers), ..self }
    }

    /// Kills the node that joined last. It stays a zombie, so its CPU time can still be read.
    pub(crate) fn lose_host(&self) {
        self.nodes.last().into_iter().for_each(Server::kill);
    }

    /// A FUSE passthrough to a scratch directory, with the binding of the mount under test.
    pub fn passthrough(parent: &Path, session: &Session) -> anyhow::Result<Target> {
        let scratch = Scratch::make(parent)?;
        let (backing, path) = (scratch.dir("backing")?, scratch.dir("pass")?);
        let mut command = Command::new(&session.common.binary);
        command.args(["bench", "serve"]).args([&backing, &path]).args((session.environment.binding == "fuser").then_some("--fuser"));
        let server =
            Server::start(&mut command, &scratch.path.join("log"), &session.common.stop).context("cannot mount the passthrough")?;
        let servers = Some(vec![server.pid()]);
        Ok(Target { servers, backing: vec![backing], server: Some(server), scratch: vec![scratch], ..Target::at("pass", &path) })
    }

    /// The mount of a new cluster in `dirs`. With `devices`, it formats them and `dirs` hold only the metadata.
    pub fn cluster(name: &str, dirs: &[PathBuf], devices: &[PathBuf], options: ClusterOptions, common: &Common) -> anyhow::Result<Target> {
        let scratch = dirs.iter().map(|dir| Scratch::make(dir)).collect::<anyhow::Result<Vec<_>>>()?;
        let first = scratch.first().context("a cluster needs a directory")?;
        let (path, data) = (first.dir("mnt")?, first.path.join("data"));
        let mut command = Command::new(&common.binary);
        command.arg("up").args(devices);
        for dir in &scratch {
            command.args((!devices.is_empty()).then_some("--meta")).arg(dir.path.join("data"));
        }
        if !devices.is_empty() {
            command.arg("--format-devices");
        } else if dirs.len() == 1 && options.shards() > 1 {
            command.arg(format!("--osds={}", options.shards()));
        }
        command.arg(format!("--code={}+{}", options.k, options.m)).arg(format!("--memory={}", options.memory_bytes));
        let server = Server::start(command.args(["--s3=127.0.0.1:0", "--mount"]).arg(&path), &first.path.join("log"), &common.stop)?;
        let daemon = Daemon::connect(&common.binary, &path, std::slice::from_ref(&data), &common.stop)?;
        Ok(Target { data, server: Some(server), scratch, ..Target::at(name, &path) }.served_by(daemon))
    }

    /// Empties the caches behind the target. fio evicts the pages of the files that it opens.
    pub fn drop_caches(&self) -> anyhow::Result<()> {
        self.backing.iter().for_each(|dir| evict(dir));
        self.daemon.iter().try_for_each(Daemon::drop_caches)
    }

    /// Waits for the work that a job left behind, which would otherwise slow the next target. Returns whether it ended.
    pub fn settle(&self, timeout: Duration, session: &mut Session) -> anyhow::Result<bool> {
        session.settle(&self.name, timeout, || {
            let Some(daemon) = &self.daemon else {
                std::iter::once(&self.path).chain(&self.backing).try_for_each(|path| sync_filesystem(path))?;
                return Ok(true);
            };
            daemon.settle(timeout)
        })
    }
}

pub fn sync_filesystem(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    // SAFETY: the descriptor is open during the call.
    if unsafe { libc::syncfs(file.as_raw_fd()) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Evicts the files below `dir` from the page cache. Their owner may delete them meanwhile.
pub fn evict(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(kind) = entry.file_type() else { continue };
        if kind.is_dir() {
            evict(&entry.path());
        } else if kind.is_file()
            && let Ok(file) = File::open(entry.path())
        {
            // SAFETY: the descriptor is open during both calls.
            unsafe {
                // Dirty pages cannot be evicted.
                libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER);
                libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED);
            }
        }
    }
}
