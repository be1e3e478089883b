//! The cluster file `holdfast.json`: its fields, its encoding, and the choice between copies.

use super::{COPY, FILE, FORMAT};
use anyhow::{Context, ensure};
use holdfast_meta_log::raft::mirror::Reached;
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_base::disk::{Disk, DiskError};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_proto::cluster::{NodeId, Roles};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The content of `holdfast.json`, one per data folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterFile {
    pub format: u32,
    /// 128 random bits as hex.
    pub cluster: String,
    pub state: State,
    pub code: String,
    /// Nobody chose `code`, and this is a standalone process. Needs level 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub automatic_code: bool,
    /// The local copies of the metadata. It only rises. Absent: M+1 of `code`. Needs level 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata_copies: Option<u8>,
    /// Which of `dirs` this folder is.
    pub index: usize,
    /// All data folders, absolute, as they were last started.
    pub dirs: Vec<PathBuf>,
    pub osds: Vec<OsdPlace>,
    /// Raised by every change of the set of OSDs: of files that differ the one with the highest epoch counts.
    #[serde(default)]
    pub epoch: u64,
    /// The number of the next OSD that is added: numbers are never given twice.
    #[serde(default)]
    pub next_osd: u16,
    /// Which of `dirs` keeps the state of the metadata: the first, until that was lost.
    #[serde(default)]
    pub home: usize,
    /// The first of `dirs` was given as `--meta` beside data directories.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub separate_home: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata_log: Option<LogEnd>,
    /// Absent at level 1, until an upgrade begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<StoredLevel>,
    /// Present once the directories belong to a node of a networked cluster. `osds` then lists only this node's OSDs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<Membership>,
    #[serde(default, skip_serializing_if = "Backends::is_embedded")]
    pub backends: Backends,
}

/// The external services that a cluster was created on. Their endpoints are not recorded, because those may change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backends {
    /// The key prefix of the metadata.
    pub etcd: Option<String>,
    /// `s3://BUCKET/PREFIX`.
    pub store: Option<String>,
}

impl Backends {
    pub fn is_embedded(&self) -> bool {
        *self == Backends::default()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub node: NodeId,
    pub roles: Roles,
    /// Another node has been a voter. This node's metadata can then no longer be rebuilt from local copies.
    pub replicated: bool,
}

/// The level of a cluster file without one, as the first release wrote it.
pub(crate) const UNRECORDED: FormatLevel = FormatLevel(1);

/// The format level in a cluster file. The two numbers differ only during an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredLevel {
    pub announced: u32,
    pub committed: u32,
}

impl ClusterFile {
    /// The node that owns the directory. A single process counts as the founder that it may become.
    pub fn node(&self) -> NodeId {
        self.member.map_or(NodeId::FOUNDER, |member| member.node)
    }

    pub fn announced_level(&self) -> FormatLevel {
        self.level.map_or(UNRECORDED, |level| FormatLevel(level.announced.max(level.committed)))
    }

    pub fn committed_level(&self) -> FormatLevel {
        self.level.map_or(UNRECORDED, |level| FormatLevel(level.committed))
    }
}

/// How far the metadata log had come on every copy, at the last start or stop. One that ends earlier went back in time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogEnd {
    /// Number of the start that wrote the record, and the record's own.
    pub start: u64,
    pub record: u64,
    /// It was the last one of that start.
    pub closed: bool,
    /// The id of the log as hex.
    pub log: String,
}

impl LogEnd {
    pub fn of(Reached { log, start, number, closed }: Reached) -> LogEnd {
        LogEnd { start, record: number, closed, log: format!("{log:032x}") }
    }

    /// What is known once this is `told`, which may be older; a log of another id takes the place of the one before.
    pub fn newer(known: Option<LogEnd>, told: Option<LogEnd>) -> Option<LogEnd> {
        match (known, told) {
            (Some(known), Some(told)) if known.log == told.log => Some(known.max(told)),
            (known, told) => told.or(known),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Formatting,
    Ready,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct OsdPlace {
    pub id: u16,
    /// Index into `dirs`.
    pub dir: usize,
    /// Folder below it, or the device as it was last called.
    pub path: String,
    /// Of an OSD on a block device: the id of the volume on it, as hex.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    #[serde(default)]
    pub life: Life,
}

/// What is known of an OSD outside of it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Life {
    pub state: Standing,
    /// The id of its log as hex; empty: it was not opened yet.
    pub log: String,
    /// The open epoch of its log at the last start, and the last record that was stable at the last stop. A log that shows less went back in time.
    pub opened: u64,
    pub stable: u64,
    /// It was made anew, and had not got all yet that it should hold.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub filling: bool,
    /// Of an OSD in a folder: where the filesystem was mounted that it lay on when it was open last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mounted: Option<PathBuf>,
    /// While the OSD is offline: the wall-clock time at which its rebuild starts. No startup opens it, even after that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offline_until_ns: Option<u64>,
    /// Its disk has failed, and it has not served since. Only a single process with two OSDs records that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
}

impl Life {
    pub fn is_offline(&self) -> bool {
        self.offline_until_ns.is_some()
    }
}

/// What an OSD is there for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Standing {
    #[default]
    In,
    /// It is being made in its place, with the log id above: a start ends what was begun.
    Forming,
    /// It gets nothing new, and what it has is moved elsewhere.
    Draining,
}

/// The cluster file of a folder, if it has one; refuses one of a newer format.
pub fn read(disk: &dyn Disk, dir: &Path) -> anyhow::Result<Option<ClusterFile>> {
    read_at(disk, &dir.join(FILE))
}

/// Like [`read`], given the path of the file itself.
pub fn read_at(disk: &dyn Disk, path: &Path) -> anyhow::Result<Option<ClusterFile>> {
    match disk.read_small(path) {
        Ok(Some(bytes)) => decode(&bytes, path).map(Some),
        Ok(None) => Ok(None),
        Err(error) if error.is_locked() => {
            let dir = path.parent().unwrap_or(path);
            let (word, dir) = (shell_word(dir), dir.display());
            Err(error).context(format!("{dir} is encrypted and locked; run `holdfast disk unlock {word} --disk-key-file FILE`"))
        }
        Err(error) => Err(error.into()),
    }
}

pub(super) fn write_changed(disk: &dyn Disk, path: &Path, file: &ClusterFile) -> anyhow::Result<()> {
    let bytes = encode(file)?;
    if disk.read_small(path)?.as_deref() != Some(&bytes[..]) {
        disk.write_small(path, &bytes, 0o644)?;
    }
    Ok(())
}

/// What the OSDs of a cluster on block devices know of the cluster file `known` that it does not say itself. One that cannot be read says nothing.
pub fn told_by_osds(disk: &dyn Disk, known: ClusterFile) -> (ClusterFile, Option<u64>) {
    let copy = |osd: &OsdPlace| {
        let path = Path::new(&osd.path).join(COPY);
        decode(&disk.read_small(&path).ok()??, &path).ok().filter(|f| f.cluster == known.cluster)
    };
    let copies: Vec<Option<ClusterFile>> = known.osds.iter().map(copy).collect();
    let passed = copies.iter().flatten().map(|f| f.epoch).max().filter(|epoch| *epoch > known.epoch);
    let same = copies.into_iter().filter(|f| f.as_ref().is_some_and(|f| f.epoch == known.epoch));
    let all: Vec<Option<ClusterFile>> = std::iter::once(Some(known.clone())).chain(same).collect();
    (newest(&all).unwrap_or(known), passed)
}

/// Whether a folder has the file of another cluster than this one.
pub fn is_of_another(disk: &dyn Disk, dir: &Path, cluster: &str) -> bool {
    read(disk, dir).is_ok_and(|f| f.is_some_and(|f| f.cluster != cluster))
}

/// Whether an error of [`read`] is the device's: the folder is as good as not there.
pub(super) fn is_of_device(e: &anyhow::Error) -> bool {
    e.downcast_ref::<DiskError>().is_some_and(|e| e.is_of_device() || e.is_silent())
}

/// The same of a folder without which the cluster may go on.
pub(super) fn read_if_it_can(disk: &dyn Disk, dir: &Path) -> anyhow::Result<Option<ClusterFile>> {
    read(disk, dir).or_else(|e| if is_of_device(&e) { Ok(None) } else { Err(e) })
}

/// What every format has.
#[derive(Deserialize)]
struct Version {
    format: u32,
}

/// How a file begins whose first line is a checksum of all behind that line.
pub(super) const SUM: &str = "{\n  \"crc32c\": \"";

fn sum_line(behind: &[u8]) -> String {
    format!("{SUM}{:08x}\",\n", crc32c(behind))
}

/// The bytes of a cluster file.
pub fn encode(file: &ClusterFile) -> anyhow::Result<Vec<u8>> {
    let text = serde_json::to_vec_pretty(file)?;
    let fields = text.strip_prefix(b"{\n").context("a cluster file has no fields")?;
    Ok([sum_line(fields).as_bytes(), fields].concat())
}

/// Whether the checksum fits, where there is one.
fn is_whole(bytes: &[u8]) -> bool {
    let at = sum_line(&[]).len();
    !bytes.starts_with(SUM.as_bytes()) || bytes.get(at..).is_some_and(|fields| bytes[..at] == *sum_line(fields).as_bytes())
}

/// The content of the cluster file that lies at `path`.
pub fn decode(bytes: &[u8], path: &Path) -> anyhow::Result<ClusterFile> {
    ensure!(
        is_whole(bytes),
        "{} is damaged: its checksum does not fit; name another data folder of the cluster as well, or where there is none mend the file and delete its line crc32c",
        path.display()
    );

    let version: Version = serde_json::from_slice(bytes)
        .with_context(|| format!("{} is not readable as a cluster file; restore it or use another folder", path.display()))?;
    ensure!(
        version.format <= FORMAT,
        "{} was written by a newer Holdfast (format {}, this one reads up to {FORMAT}); upgrade, nothing was changed",
        path.display(),
        version.format
    );

    let file: ClusterFile =
        serde_json::from_slice(bytes).with_context(|| format!("{} is damaged; restore it from another data folder", path.display()))?;
    ensure!(
        file.index < file.dirs.len()
            && file.home < file.dirs.len()
            && (!file.osds.is_empty() || file.member.is_some() || file.backends.store.is_some()),
        "{} is damaged; restore it from another data folder",
        path.display()
    );
    Ok(file)
}

/// The file with the highest epoch. Of equal ones the first, with the most that any of them knows: some may be from before.
pub fn newest(files: &[Option<ClusterFile>]) -> Option<ClusterFile> {
    let mut known = files.iter().flatten().rev().max_by_key(|f| f.epoch)?.clone();
    for file in files.iter().flatten().filter(|f| f.epoch == known.epoch && f.cluster == known.cluster) {
        known.metadata_log = known.metadata_log.max(file.metadata_log.clone());
        for place in &mut known.osds {
            let told = file.osds.iter().find(|p| p.id == place.id).map(|p| &p.life);
            if let Some(life) = told.filter(|life| (life.opened, life.stable) > (place.life.opened, place.life.stable)) {
                place.life = life.clone();
            }
        }
    }
    Some(known)
}

/// Whether a folder has an OSD's or the metadata's files and no cluster file that can be read.
pub fn has_lost_file(disk: &dyn Disk, dir: &Path) -> bool {
    let damaged = match disk.read_small(&dir.join(FILE)) {
        Ok(None) => true,
        Ok(Some(bytes)) => {
            let newer = is_whole(&bytes) && serde_json::from_slice::<Version>(&bytes).is_ok_and(|v| v.format > FORMAT);
            !newer && decode(&bytes, dir).is_err()
        }
        Err(_) => false,
    };
    damaged && disk.list(dir).is_ok_and(|names| names.iter().any(|n| n == "meta" || n.starts_with("osd.")))
}
