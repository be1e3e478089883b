//! The Holdfast processes behind a mount, controlled through the command line.

use crate::background::{Background, total};
use crate::machine;
use crate::process::{PATIENCE, Stop};
use serde_json::Value;
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Empties the caches of the Holdfast process that runs in `data`, if there is one.
pub fn drop_caches_in(binary: &Path, data: &Path, stop: &Stop) -> anyhow::Result<()> {
    let run = |arguments: &[&str]| stop.run(Command::new(binary).args(arguments).arg(data), PATIENCE);
    if run(&["status", "--json", "--data"]).is_ok() {
        run(&["admin", "drop-caches", "--data"])?;
    }
    Ok(())
}

/// The operations of `holdfast_meta_client_duration_seconds` that change metadata. The others are reads.
const COMMANDS: [&str; 8] = ["create", "remove", "rename", "setattr", "publish", "batch", "put_object", "other_command"];

/// Requests to the leader of the metadata.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Requests {
    pub commands: u64,
    pub reads: u64,
}

impl Requests {
    /// `None` if a process restarted in between.
    pub fn since(self, before: Requests) -> Option<Requests> {
        Some(Requests { commands: self.commands.checked_sub(before.commands)?, reads: self.reads.checked_sub(before.reads)? })
    }

    /// From the metrics of a client.
    fn sent(metrics: &str) -> Requests {
        let mut sent = Requests::default();
        let counts = metrics.lines().filter_map(|line| line.strip_prefix("holdfast_meta_client_duration_seconds_count{op=\""));
        for (operation, count) in counts.filter_map(|line| line.split_once("\"} ")) {
            let kind = if COMMANDS.contains(&operation) { &mut sent.commands } else { &mut sent.reads };
            *kind += count.parse().unwrap_or(0);
        }
        sent
    }
}

pub struct Daemon {
    binary: PathBuf,
    mount: PathBuf,
    /// The `--data` argument and initial status of the mount's process, and then of each node that is another process.
    processes: Vec<(PathBuf, Value)>,
    background: Background,
    stop: Stop,
}

impl Daemon {
    /// Finds the process that serves `dir`, and adds the nodes of `data`.
    pub fn connect(binary: &Path, dir: &Path, data: &[PathBuf], stop: &Stop) -> anyhow::Result<Daemon> {
        let mount = machine::mount_of(dir)?;
        // The source of a mount is its data directory, or an address if it is remote.
        let source = mount.source.to_str().and_then(|source| source.strip_prefix("holdfast:")).map(Path::new);
        let own = source.map(|source| if source.is_absolute() { source } else { mount.at.as_path() });
        let mut processes: Vec<(PathBuf, Value)> = Vec::new();
        for path in own.into_iter().chain(data.iter().map(PathBuf::as_path).filter(|data| Some(*data) != own)) {
            let status = stop.run(Command::new(binary).args(["status", "--json", "--data"]).arg(path), PATIENCE)?;
            processes.push((path.into(), serde_json::from_str(&status)?));
        }
        let mut pids = HashSet::new();
        processes.retain(|(_, status)| pids.insert(status["pid"].as_u64()));
        anyhow::ensure!(!processes.is_empty(), "{} is not on a Holdfast mount", dir.display());
        let background = Background::new(binary, processes.iter().map(|(data, _)| data.clone()).collect(), stop);
        Ok(Daemon { binary: binary.into(), mount: mount.at, processes, background, stop: stop.clone() })
    }

    fn run(&self, arguments: &[&str], path: &Path) -> anyhow::Result<String> {
        self.stop.run(Command::new(&self.binary).args(arguments).arg(path), PATIENCE)
    }

    pub fn mount_status(&self) -> &Value {
        &self.processes[0].1
    }

    /// The mount point, if a `holdfast mount` process serves it.
    pub fn remote_mount(&self) -> Option<&Path> {
        self.mount_status()["connected"].is_boolean().then_some(self.mount.as_path())
    }

    pub fn cluster_status(&self) -> &Value {
        &self.processes[self.processes.len() - 1].1
    }

    pub fn knows_all_nodes(&self) -> bool {
        let known = self.processes.iter().filter(|(_, status)| status["osds"].is_array()).count();
        known >= self.cluster_status()["nodes"].as_array().map_or(0, Vec::len).max(1)
    }

    /// `None` if other processes also serve the mount.
    pub fn pids(&self) -> Option<Vec<u32>> {
        self.processes.iter().map(|(_, status)| status["pid"].as_u64().filter(|_| self.knows_all_nodes())?.try_into().ok()).collect()
    }

    pub fn metrics(&self) -> anyhow::Result<String> {
        self.run(&["admin", "metrics", "--data"], &self.processes[0].0)
    }

    fn all_metrics(&self) -> anyhow::Result<String> {
        self.processes.iter().map(|(data, _)| self.run(&["admin", "metrics", "--data"], data)).collect()
    }

    /// Syncs the mount. Returns what the nodes have answered, or without all of them, what the mount has sent.
    pub fn requests(&self) -> anyhow::Result<Requests> {
        self.sync()?;
        if !self.knows_all_nodes() {
            return Ok(Requests::sent(&self.metrics()?));
        }
        let metrics = self.all_metrics()?;
        Ok(Requests {
            commands: total(&metrics, &["holdfast_meta_commands_total"]),
            reads: total(&metrics, &["holdfast_meta_reads_total"]),
        })
    }

    /// The delegations of all clients. `None` if the leader may be an unknown node.
    pub fn delegations(&self) -> anyhow::Result<Option<u64>> {
        if !self.knows_all_nodes() {
            return Ok(None);
        }
        Ok(Some(total(&self.all_metrics()?, &["holdfast_meta_grants_held"])))
    }

    pub fn sync(&self) -> anyhow::Result<()> {
        self.run(&["admin", "sync"], &self.mount).map(drop)
    }

    pub fn drop_caches(&self) -> anyhow::Result<()> {
        self.processes.iter().try_for_each(|(data, _)| self.run(&["admin", "drop-caches", "--data"], data).map(drop))
    }

    /// Syncs the mount and waits for background work. Returns whether it ended in time.
    pub fn settle(&self, timeout: Duration) -> anyhow::Result<bool> {
        self.sync()?;
        self.background.wait(timeout)
    }
}
