//! Which folders make a cluster, and whether what lies in them may be touched.
//!
//! What always holds: nothing is written before every folder has been looked at; a folder that is not ours, not whole or not
//! this cluster's is refused with one sentence and left as it is. A lost OSD is never formatted by itself.
//! The file `holdfast.json` in each data folder is drawn in docs/formats/cluster.md.

use super::mounts::is_away;
use anyhow::{Context, bail, ensure};
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_base::disk::{Disk, DiskError};
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use holdfast_objstore_proto::{Code, OsdId};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

pub const FILE: &str = "holdfast.json";
/// Its copy beside the superblock of an OSD on a block device.
pub const COPY: &str = "superblock.cluster";
/// Held by the process that serves the folder.
pub const LOCK: &str = "lock";
/// 2: the metadata is not in the first folder any more. From 3 on: the announced format level plus one.
pub const FORMAT: u32 = FormatLevel::NEWEST.0 + 1;

/// The content of `holdfast.json`, one per data folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterFile {
    pub format: u32,
    /// 128 random bits as hex.
    pub cluster: String,
    pub state: State,
    pub code: String,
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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata_log: Option<LogEnd>,
    /// Absent at level 1, until an upgrade begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<StoredLevel>,
}

/// The format level in a cluster file. The two numbers differ only during an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredLevel {
    pub announced: u32,
    pub committed: u32,
}

impl ClusterFile {
    pub fn announced_level(&self) -> FormatLevel {
        self.level.map_or(FormatLevel::V1, |level| FormatLevel(level.announced.max(level.committed)))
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

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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

/// A cluster whose folders were looked at and may be used.
#[derive(Debug, Clone)]
pub struct Layout {
    /// The first start of a new cluster: everything is still to be formatted.
    pub fresh: bool,
    pub cluster: u128,
    pub code: Code,
    pub dirs: Vec<PathBuf>,
    pub osds: Vec<(OsdId, PathBuf)>,
    pub places: Vec<OsdPlace>,
    pub epoch: u64,
    pub metadata_log: Option<LogEnd>,
    next_osd: u16,
    /// Which of `dirs` keeps the state of the metadata …
    home: usize,
    /// … and which did: that one is lost, and the state is to be rebuilt.
    lost_home: Option<usize>,
    /// The epoch of a cluster file that OSDs on block devices know, where it is above this one's: the folder is of a former time.
    pub passed: Option<u64>,
    /// Which of `dirs` are new folders for the metadata of a known cluster on block devices.
    pub new_metas: Vec<usize>,
    /// The level that writers may use. All clones of the layout and the metadata service share this value.
    pub level: CurrentLevel,
    /// The level that a release must support to open the cluster.
    pub announced_level: FormatLevel,
    /// The level that every cluster file has announced. Startup raises the metadata to it.
    pub committed_level: FormatLevel,
    /// `--capacity`: the bytes that all directory OSDs may use together. Not stored.
    pub capacity: Option<u64>,
}

impl Layout {
    /// The folder that keeps the state of the metadata.
    pub fn home(&self) -> &Path {
        &self.dirs[self.home]
    }
    pub fn meta_dir(&self) -> PathBuf {
        self.home().join("meta")
    }
    pub fn credentials(&self) -> PathBuf {
        self.home().join("credentials")
    }

    /// The rest of what the cluster file says.
    pub fn with(self, file: ClusterFile) -> Layout {
        Layout { epoch: file.epoch, next_osd: file.next_osd, home: file.home, metadata_log: file.metadata_log, ..self }
    }

    /// The path of the cluster file in every directory in use and on every block device.
    pub fn file_paths(&self) -> Vec<PathBuf> {
        let dirs = self.dirs.iter().enumerate().filter(|(index, _)| !self.is_idle(*index)).map(|(_, dir)| dir.join(FILE));
        dirs.chain(self.osds.iter().filter(|_| self.is_on_devices()).map(|(_, device)| device.join(COPY))).collect()
    }

    /// Whether `file` belongs to this cluster.
    pub fn owns(&self, file: &ClusterFile) -> bool {
        file.cluster == format!("{:032x}", self.cluster)
    }

    /// Adopts the highest level of any readable cluster file, regardless of epochs, so that a stale file cannot undo an upgrade.
    pub fn load_level(&mut self, disk: &dyn Disk) -> anyhow::Result<()> {
        for path in self.file_paths() {
            let Some(file) = read_at(disk, &path).ok().flatten().filter(|file| self.owns(file)) else { continue };
            let announced = file.announced_level();
            ensure!(
                announced <= FormatLevel::NEWEST,
                "{} was written by a newer Holdfast (format level {announced}); upgrade, nothing was changed",
                path.display()
            );
            self.announced_level = self.announced_level.max(announced);
            self.committed_level = self.committed_level.max(file.level.map_or(FormatLevel::V1, |level| FormatLevel(level.committed)));
        }
        self.level.raise(self.committed_level);
        Ok(())
    }

    /// Loses the state of the metadata where its folder is not there.
    pub fn find_home(&mut self, disk: &dyn Disk) -> anyhow::Result<()> {
        let there = match read(disk, self.home()) {
            Ok(None) => has_lost_file(disk, self.home()),
            Err(e) => !is_of_device(&e),
            Ok(Some(_)) => true,
        };
        if there { Ok(()) } else { self.lose_home(disk) }
    }

    /// The state of the metadata is lost, and is to be rebuilt: in the same folder if that is there, else in the next one that is.
    pub fn lose_home(&mut self, disk: &dyn Disk) -> anyhow::Result<()> {
        let count = self.dirs.len();
        let ours = |dir: &PathBuf| matches!(read(disk, dir), Ok(Some(_))) && !self.is_foreign(disk, dir);
        let there = |i: &usize| ours(&self.dirs[*i]) && !takes_no_writes(&self.dirs[*i]);
        let order = || (0..count).map(|n| (self.home + n) % count);
        // One without an OSD is on its way out: its filesystem may be taken away at any moment.
        let next = order().filter(|i| !self.is_idle(*i)).find(there).or_else(|| order().find(there));
        let next = next.with_context(|| {
            format!(
                "{} is missing or empty: it keeps the cluster's metadata; bring it back and start again, nothing was changed",
                self.home().display()
            )
        })?;
        self.lost_home = Some(self.home);
        self.home = next;
        Ok(())
    }

    /// The state was rebuilt where it is now: what is written next says so.
    pub fn found_home(&mut self) {
        self.lost_home = None;
        self.epoch += 1;
    }

    /// The state was moved to another folder while it served.
    pub fn move_home(&mut self, index: usize) {
        self.home = index;
        self.epoch += 1;
    }

    /// From now on whatever else says it is the metadata of this cluster is of a former time.
    pub fn supersede(&mut self) {
        self.epoch = self.epoch.max(self.passed.take().unwrap_or(0)) + 1;
    }

    /// The folder that kept the state and is lost, until that was made anew.
    pub fn lost_home(&self) -> Option<&Path> {
        self.lost_home.map(|index| self.dirs[index].as_path())
    }

    pub fn place(&self, osd: OsdId) -> Option<&OsdPlace> {
        self.places.iter().find(|p| p.id == osd.0)
    }

    /// The number that an added OSD gets.
    pub fn next_osd(&self) -> u16 {
        self.places.iter().map(|p| p.id + 1).max().unwrap_or(0).max(self.next_osd)
    }

    /// Changes the places of OSDs: what is written next has a higher epoch.
    pub fn change(&mut self, change: impl FnOnce(&mut Vec<OsdPlace>)) {
        self.next_osd = self.next_osd();
        change(&mut self.places);
        self.places.sort_by_key(|p| p.id);
        self.epoch += 1;
        self.osds = self.places.iter().map(|p| (OsdId(p.id), self.dirs[p.dir].join(&p.path))).collect();
    }

    /// Takes a folder in, and writes the cluster file to it; answers its index. A folder that is in already stays where it is.
    pub fn take_in(&mut self, disk: &dyn Disk, dir: &Path) -> anyhow::Result<usize> {
        if let Some(index) = self.dirs.iter().position(|d| d == dir) {
            return Ok(index);
        }
        disk.create_dir_all(dir)?;
        self.dirs.push(dir.to_path_buf());
        self.write_one(disk, self.dirs.len() - 1, State::Ready)?;
        Ok(self.dirs.len() - 1)
    }

    /// Gives a folder that came back empty its cluster file again. One that has it keeps it.
    pub fn give_back(&self, disk: &dyn Disk, index: usize) -> anyhow::Result<()> {
        if read(disk, &self.dirs[index])?.is_none() {
            disk.create_dir_all(&self.dirs[index])?;
            self.write_one(disk, index, State::Ready)?;
        }
        Ok(())
    }

    /// The cluster file of a folder.
    fn file(&self, index: usize, state: State) -> ClusterFile {
        let home = self.lost_home.unwrap_or(self.home);
        let committed = self.committed_level.max(self.level.get());
        let announced = self.announced_level.max(committed);
        let level = (announced > FormatLevel::V1).then_some(StoredLevel { announced: announced.0, committed: committed.0 });
        ClusterFile {
            // An older program would look for the metadata in the first folder.
            format: if home == 0 && level.is_none() { 1 } else { announced.0 + 1 },
            level,
            cluster: format!("{:032x}", self.cluster),
            state,
            code: self.code.to_string(),
            index,
            dirs: self.dirs.clone(),
            osds: self.places.clone(),
            epoch: self.epoch,
            next_osd: self.next_osd,
            home,
            metadata_log: self.metadata_log.clone(),
        }
    }

    fn write_one(&self, disk: &dyn Disk, index: usize, state: State) -> anyhow::Result<()> {
        write_changed(disk, &self.dirs[index].join(FILE), &self.file(index, state))
    }

    /// Writes a copy of the cluster file beside the superblock of an OSD on a block device: it tells when the folder with the metadata is of a former time.
    pub fn write_copy(&self, disk: &dyn Disk, osd: &Path) -> anyhow::Result<()> {
        let file = self.file(self.home, State::Ready);
        // The first release ignores a copy of an unknown format. It must see the epoch to refuse a stale metadata directory.
        write_changed(disk, &osd.join(COPY), &ClusterFile { format: file.format.min(2), ..file })
    }

    /// Whether the OSDs lie on block devices; then all folders are there for the metadata.
    pub fn is_on_devices(&self) -> bool {
        self.places.iter().any(|p| p.device.is_some())
    }

    /// Whether a folder has neither an OSD nor metadata any more: it may be taken away at any moment.
    pub fn is_idle(&self, index: usize) -> bool {
        index != self.home && !self.is_on_devices() && !self.places.iter().any(|p| p.dir == index)
    }

    /// Whether another cluster has a folder by now that was one of this one's: nothing in it may be looked at, locked or written.
    pub fn is_foreign(&self, disk: &dyn Disk, dir: &Path) -> bool {
        !self.fresh && is_of_another(disk, dir, &format!("{:032x}", self.cluster))
    }

    /// Writes `holdfast.json` to every folder: first as `Formatting`, when all is formatted as `Ready`.
    pub fn write(&self, disk: &dyn Disk, state: State) -> anyhow::Result<()> {
        (0..self.dirs.len()).try_for_each(|index| self.write_to(disk, index, state))
    }

    /// Writes the file of folders that have lost theirs and nothing else.
    pub fn mend(&self, disk: &dyn Disk) -> anyhow::Result<()> {
        for (index, dir) in self.dirs.iter().enumerate().filter(|(index, dir)| !self.is_idle(*index) && has_lost_file(disk, dir)) {
            tracing::warn!("{} had no {FILE} that could be read: it is made anew", dir.display());
            self.write_one(disk, index, State::Ready)?;
        }
        Ok(())
    }

    /// Writes what a start knows anew to every folder that is in use.
    pub fn renew(&self, disk: &dyn Disk) -> anyhow::Result<()> {
        (0..self.dirs.len()).filter(|index| !self.is_idle(*index)).try_for_each(|index| self.renew_in(disk, index))
    }

    /// Writes what a start and a stop know anew to one folder. On a full device the older file stays: it knows less of each log, and nothing wrong.
    pub fn renew_in(&self, disk: &dyn Disk, index: usize) -> anyhow::Result<()> {
        match self.write_to(disk, index, State::Ready) {
            Err(e) if e.downcast_ref::<DiskError>().is_some_and(DiskError::is_no_space) => {
                tracing::warn!("{} keeps an older {FILE}: {e:#}", self.dirs[index].display());
                Ok(())
            }
            written => written,
        }
    }

    /// Writes `holdfast.json` to one folder, if that is this cluster's or is being made one of its folders.
    pub fn write_to(&self, disk: &dyn Disk, index: usize, state: State) -> anyhow::Result<()> {
        let dir = &self.dirs[index];
        if self.is_foreign(disk, dir) {
            return Ok(());
        }
        // An OSD that is made in a lost folder makes it one of the cluster's again.
        let forms = |p: &OsdPlace| p.life.state == Standing::Forming && !is_away(p.life.mounted.as_deref(), dir);
        let forming = self.places.iter().any(|p| p.dir == index && forms(p));
        let making = state != State::Ready || self.fresh || forming;
        let written = (|| {
            // A lost folder stays as it is.
            let is_ours = || Ok::<_, anyhow::Error>(read(disk, dir)?.is_some_and(|f| f.cluster == format!("{:032x}", self.cluster)));
            let damaged = disk.exists(&dir.join(FILE)) && has_lost_file(disk, dir);
            if !making && !damaged && !is_ours()? {
                return Ok(());
            }
            disk.create_dir_all(dir)?;
            self.write_one(disk, index, state)
        })();
        match written {
            // One that cannot be written must not keep it from being replaced; its file is older then, and does not count.
            Err(e) if index != self.home && !self.fresh => {
                tracing::warn!("{} keeps an older {FILE}: {e:#}", dir.display());
                Ok(())
            }
            written => written,
        }
    }
}

/// The cluster file of a folder, if it has one; refuses one of a newer format.
pub fn read(disk: &dyn Disk, dir: &Path) -> anyhow::Result<Option<ClusterFile>> {
    read_at(disk, &dir.join(FILE))
}

/// Like [`read`], given the path of the file itself.
pub fn read_at(disk: &dyn Disk, path: &Path) -> anyhow::Result<Option<ClusterFile>> {
    match disk.read_small(path)? {
        Some(bytes) => decode(&bytes, path).map(Some),
        None => Ok(None),
    }
}

fn write_changed(disk: &dyn Disk, path: &Path, file: &ClusterFile) -> anyhow::Result<()> {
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
fn is_of_device(e: &anyhow::Error) -> bool {
    e.downcast_ref::<DiskError>().is_some_and(|e| e.is_of_device() || e.is_silent())
}

/// The same of a folder without which the cluster may go on.
fn read_if_it_can(disk: &dyn Disk, dir: &Path) -> anyhow::Result<Option<ClusterFile>> {
    read(disk, dir).or_else(|e| if is_of_device(&e) { Ok(None) } else { Err(e) })
}

/// What every format has.
#[derive(Deserialize)]
struct Version {
    format: u32,
}

/// How a file begins whose first line is a checksum of all behind that line.
const SUM: &str = "{\n  \"crc32c\": \"";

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
        file.index < file.dirs.len() && file.home < file.dirs.len() && !file.osds.is_empty(),
        "{} is damaged; restore it from another data folder",
        path.display()
    );
    Ok(file)
}

/// Looks at the folders and says what cluster they are or could become. Writes nothing.
pub fn examine(disk: &dyn Disk, dirs: &[PathBuf], osds: Option<u16>, code: Option<Code>, random: u128) -> anyhow::Result<Layout> {
    let dirs: Vec<PathBuf> = dirs.iter().map(|d| absolute(d)).collect::<anyhow::Result<_>>()?;
    let real = |p: &PathBuf| if disk.exists(p) { std::fs::canonicalize(p).unwrap_or_else(|_| p.clone()) } else { p.clone() };
    for (i, d) in dirs.iter().enumerate() {
        ensure!(!dirs[..i].iter().any(|e| real(e) == real(d)), "{} is named twice", d.display());
        ensure!(!disk.exists(d) || d.is_dir(), "{} is not a folder", d.display());
    }
    if let Some(n) = osds {
        ensure!(dirs.len() == 1 || n as usize == dirs.len(), "--osds {n} does not go with {} folders: each folder is one OSD", dirs.len());
    }
    let files = with_lost_files(disk, &dirs)?;
    for (dir, file) in dirs.iter().zip(&files) {
        match file {
            Some(f) => ensure!(
                f.state == State::Ready,
                "{} was left half formatted by a first start that did not finish; it holds no data: remove it and start again",
                dir.display()
            ),
            // What is there of one that cannot be read says nothing.
            None if read(disk, dir).is_err_and(|e| is_of_device(&e)) => {}
            None => refuse_foreign(disk, dir)?,
        }
    }
    match newest(&files) {
        None => new_layout(dirs, osds, code, random),
        Some(known) => known_layout(disk, dirs, &files, known, osds, code),
    }
}

/// The file with the highest epoch. Of equal ones the first, with the most that any of them knows: some may be from before.
pub(crate) fn newest(files: &[Option<ClusterFile>]) -> Option<ClusterFile> {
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

pub(crate) fn absolute(dir: &Path) -> anyhow::Result<PathBuf> {
    std::path::absolute(dir).with_context(|| format!("{} is not a path", dir.display()))
}

/// What stands in an empty folder, or in one that was locked to become a data folder when a crash cut that short.
fn is_left_over(dir: &Path, name: &str) -> bool {
    let empty = || std::fs::metadata(dir.join(name)).is_ok_and(|m| m.is_file() && m.len() == 0);
    name == "lost+found" || name == format!("{FILE}.tmp") || name == LOCK && empty()
}

/// Whether a folder has a cluster file and nothing else: it was taken in by a change that a crash cut short, and nobody relies on it.
pub(crate) fn is_only_named(disk: &dyn Disk, dir: &Path) -> anyhow::Result<bool> {
    Ok(disk.list(dir)?.iter().all(|n| n == FILE || is_left_over(dir, n)))
}

pub(crate) fn refuse_foreign(disk: &dyn Disk, dir: &Path) -> anyhow::Result<()> {
    if !disk.exists(dir) {
        return Ok(());
    }
    if let Some(of) = dir.parent().filter(|parent| matches!(read(disk, parent), Ok(Some(_)))) {
        bail!("{} lies in the data folder {}: name that one; nothing was changed", dir.display(), of.display());
    }
    let names: Vec<String> = disk.list(dir)?.into_iter().filter(|n| !is_left_over(dir, n)).collect();
    if names.iter().any(|n| n == LOCK || n == "meta" || n.starts_with("osd.")) {
        bail!(
            "{} looks like a data folder whose {FILE} is gone; restore that file (another data folder of the cluster has its like), nothing was changed",
            dir.display()
        );
    }
    match names.first() {
        Some(name) => {
            bail!("{} holds files that are not Holdfast's ({name}); name an empty or a missing folder, nothing was changed", dir.display())
        }
        None => Ok(()),
    }
}

fn new_layout(dirs: Vec<PathBuf>, osds: Option<u16>, code: Option<Code>, random: u128) -> anyhow::Result<Layout> {
    let count = if dirs.len() > 1 { dirs.len() } else { osds.unwrap_or(1) as usize };
    ensure!(count <= 64, "{count} OSDs are too many for one process: at most 64");
    let code = code.unwrap_or_else(|| Code::default_for(count));
    code.carried_by(count).map_err(anyhow::Error::msg)?;
    let place = |i| OsdPlace {
        id: i as u16,
        dir: if dirs.len() > 1 { i } else { 0 },
        path: format!("osd.{i}"),
        device: None,
        life: Life::default(),
    };
    let places = (0..count).map(place).collect();
    Ok(finish(true, random, code, dirs, places))
}

/// The cluster file of each folder. One that is gone or damaged is made up for by another folder's that names the same path, if none has its place.
pub(crate) fn with_lost_files(disk: &dyn Disk, dirs: &[PathBuf]) -> anyhow::Result<Vec<Option<ClusterFile>>> {
    let read: Vec<anyhow::Result<Option<ClusterFile>>> = dirs.iter().map(|d| read(disk, d)).collect();
    let whole: Vec<ClusterFile> = read.iter().flatten().flatten().filter(|f| f.state == State::Ready).cloned().collect();
    let newest = whole.iter().max_by_key(|f| f.epoch);
    let mend = |dir: &PathBuf| {
        let index = newest?.dirs.iter().position(|d| d == dir)?;
        let taken = whole.iter().any(|f| f.index == index);
        (!taken && has_lost_file(disk, dir)).then(|| ClusterFile { index, ..newest.cloned().expect("looked at above") })
    };
    dirs.iter()
        .zip(read)
        .map(|(dir, file)| match file {
            Ok(Some(file)) => Ok(Some(file)),
            Err(e) if newest.is_some() && is_of_device(&e) => {
                tracing::error!("{} cannot be read, and is taken for missing: {e:#}", dir.display());
                Ok(None)
            }
            file => mend(dir).map_or(file, |f| Ok(Some(f))),
        })
        .collect()
}

/// Whether a data folder is on a filesystem that takes no writes: the kernel makes one read-only, or shuts it down, when its device has failed.
pub fn takes_no_writes(dir: &Path) -> bool {
    // By trying: what a filesystem says of itself does not tell.
    std::fs::OpenOptions::new().write(true).open(dir.join(LOCK)).is_err_and(|e| {
        let failed = DiskError::Io { call: "open", path: dir.join(LOCK), errno: e.raw_os_error().unwrap_or(0) };
        e.kind() == std::io::ErrorKind::ReadOnlyFilesystem || failed.is_of_device()
    })
}

/// Whether a folder is there as one of a cluster's, and not the empty place of one.
pub fn is_in_use(disk: &dyn Disk, dir: &Path) -> bool {
    disk.exists(&dir.join(FILE)) || has_lost_file(disk, dir)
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

/// The folders of a known cluster in the order of its file: those that were named by what their own files say, others where they
/// were last, and what is missing or empty in the places left over.
fn order(disk: &dyn Disk, named: &[PathBuf], files: &[Option<ClusterFile>], known: &ClusterFile) -> anyhow::Result<Vec<PathBuf>> {
    let mut ordered: Vec<Option<PathBuf>> = vec![None; known.dirs.len()];
    for (dir, file) in named.iter().zip(files) {
        let Some(f) = file else { continue };
        let (was, is) = (&f.dirs[f.index], known.dirs.get(f.index));
        ensure!(
            f.epoch == known.epoch && is.is_some() || is == Some(was),
            "{} was taken out of this cluster while OSDs were replaced or removed; leave it out, nothing was changed",
            dir.display()
        );
        ensure!(ordered[f.index].is_none(), "{} is a copy of another data folder of this cluster", dir.display());
        ordered[f.index] = Some(dir.clone());
    }
    let moved = ordered.iter().zip(&known.dirs).any(|(now, was)| now.as_ref().is_some_and(|now| now != was));
    ensure!(
        !moved || named.len() >= known.dirs.len(),
        "this cluster has {} data folders, some of them were moved, and {} were named: name all of {}",
        known.dirs.len(),
        named.len(),
        known.dirs.iter().map(|d| d.display().to_string()).collect::<Vec<_>>().join(" ")
    );
    // Folders that came later need not be named: they are where the file says.
    for (index, place) in ordered.iter_mut().enumerate().filter(|(_, place)| place.is_none()) {
        let there = read_if_it_can(disk, &known.dirs[index])?;
        *place = there.filter(|f| f.cluster == known.cluster && f.index == index).map(|_| known.dirs[index].clone());
    }
    let mut absent: Vec<PathBuf> = named.iter().zip(files).filter(|(_, f)| f.is_none()).map(|(d, _)| d.clone()).collect();
    for (index, place) in ordered.iter_mut().enumerate().filter(|(_, place)| place.is_none()) {
        // One that was named by the name it had goes to its own place, others in order, and none to a place that is not used any more.
        let at = absent.iter().position(|d| *d == known.dirs[index]);
        let used = index == known.home || known.osds.iter().any(|o| o.dir == index);
        let any = || (used && !absent.is_empty()).then_some(0);
        *place = Some(at.or_else(any).map_or_else(|| known.dirs[index].clone(), |at| absent.remove(at)));
    }
    for dir in absent {
        ensure!(
            !disk.exists(&dir) || disk.list(&dir)?.is_empty(),
            "this cluster has {} data folders and {} is none of them: {}",
            known.dirs.len(),
            dir.display(),
            known.dirs.iter().map(|d| d.display().to_string()).collect::<Vec<_>>().join(" ")
        );
        tracing::warn!(
            "{} is not one of this cluster's data folders and is not used: leave it out, or once this runs: holdfast admin osd add {}",
            dir.display(),
            dir.display()
        );
    }
    Ok(ordered.into_iter().flatten().collect())
}

fn known_layout(
    disk: &dyn Disk,
    dirs: Vec<PathBuf>,
    files: &[Option<ClusterFile>],
    known: ClusterFile,
    osds: Option<u16>,
    code: Option<Code>,
) -> anyhow::Result<Layout> {
    for (dir, file) in dirs.iter().zip(files) {
        if let Some(f) = file {
            ensure!(
                f.cluster == known.cluster,
                "{} belongs to another cluster ({}) than {}; nothing was changed",
                dir.display(),
                &f.cluster[..8.min(f.cluster.len())],
                dirs[0].display()
            );
        }
    }
    ensure!(
        known.osds.iter().all(|o| o.device.is_none()),
        "the OSDs of this cluster lie on block devices; start it with: holdfast up --meta {}",
        known.dirs[0].display()
    );
    let is_out = |f: &ClusterFile| f.index != known.home && !known.osds.iter().any(|o| o.dir == f.index);
    if let Some((dir, _)) = dirs.iter().zip(files).find(|(_, f)| f.is_some()).filter(|_| files.iter().flatten().all(is_out)) {
        bail!(
            "{} was taken out of a cluster: name a folder of that one, or empty this one to use it for another; nothing was changed",
            dir.display()
        );
    }
    let ordered = order(disk, &dirs, files, &known)?;
    // Once OSDs were added or removed, the number is that of the first start.
    if let Some(n) = osds
        && known.epoch == 0
    {
        ensure!(n as usize == known.osds.len(), "this cluster has {} OSDs, --osds {n} does not match", known.osds.len());
    }
    let stored: Code = known.code.parse().map_err(anyhow::Error::msg)?;
    if let Some(c) = code {
        ensure!(c == stored, "this cluster was made with --code {stored}, --code {c} does not match");
    }
    let cluster = u128::from_str_radix(&known.cluster, 16).context("the cluster id in holdfast.json is damaged")?;
    ensure!(known.osds.iter().all(|o| o.dir < ordered.len()), "holdfast.json is damaged: an OSD lies in no folder");
    let mut layout = finish(false, cluster, stored, ordered, known.osds.clone()).with(known);
    layout.load_level(disk)?;
    layout.find_home(disk)?;
    Ok(layout)
}

pub(crate) fn finish(fresh: bool, cluster: u128, code: Code, dirs: Vec<PathBuf>, places: Vec<OsdPlace>) -> Layout {
    let osds = places.iter().map(|p| (OsdId(p.id), dirs[p.dir].join(&p.path))).collect();
    let level = if fresh { FormatLevel::NEWEST } else { FormatLevel::V1 };
    Layout {
        fresh,
        cluster,
        code,
        dirs,
        osds,
        places,
        epoch: 0,
        metadata_log: None,
        next_osd: 0,
        home: 0,
        lost_home: None,
        passed: None,
        new_metas: Vec::new(),
        level: CurrentLevel::new(level),
        announced_level: level,
        committed_level: level,
        capacity: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::sim::SimDisk;

    #[test]
    fn a_changed_digit_is_found_and_a_file_without_a_checksum_is_taken_as_it_is() {
        let place = |id| OsdPlace { id, dir: 0, path: format!("osd.{id}"), device: None, life: Life::default() };
        let disk = SimDisk::new(1);
        finish(true, 7, Code { k: 1, m: 1 }, vec!["/disk".into()], (0..3).map(place).collect()).write(&disk, State::Ready).unwrap();
        let path = Path::new("/disk").join(FILE);
        let bytes = disk.read_small(&path).unwrap().unwrap();
        let file = decode(&bytes, &path).unwrap();
        for at in 0..bytes.len() {
            let mut bytes = bytes.clone();
            bytes[at] ^= 1;
            // What says that there is a checksum may be hit; then the rest is as it was.
            assert!(decode(&bytes, &path).is_err() || at < SUM.len(), "byte {at}");
            assert!(decode(&bytes, &path).is_ok_and(|f| f == file) || decode(&bytes, &path).is_err());
        }
        let text = String::from_utf8(bytes).unwrap();
        let mended: String = text.lines().filter(|l| !l.contains("crc32c")).collect();
        assert_eq!(decode(mended.as_bytes(), &path).unwrap(), file);
    }

    #[test]
    fn nothing_is_made_below_the_mount_point_of_a_filesystem_that_is_away() {
        let (disk, dir) = (SimDisk::new(1), PathBuf::from("/nowhere/disk"));
        for (mounted, made) in [(Some(dir.clone()), false), (None, true)] {
            let life = Life { state: Standing::Forming, mounted, ..Life::default() };
            let place = OsdPlace { id: 1, dir: 1, path: "osd.1".into(), device: None, life };
            let home = OsdPlace { id: 0, dir: 0, path: "osd.0".into(), device: None, life: Life::default() };
            let mut layout = finish(true, 7, Code { k: 1, m: 1 }, vec!["/disk0".into(), dir.clone()], vec![home, place]);
            layout.fresh = false;
            layout.write(&disk, State::Ready).unwrap();
            assert_eq!(disk.exists(&dir), made);
        }
    }

    #[test]
    fn a_folder_that_is_out_of_the_cluster_keeps_what_it_has_by_then() {
        let disk = SimDisk::new(1);
        let place = |id| OsdPlace { id, dir: id as usize, path: format!("osd.{id}"), device: None, life: Life::default() };
        let dirs: Vec<PathBuf> = (0..3).map(|n| format!("/disk{n}").into()).collect();
        let mut layout = finish(true, 7, Code { k: 1, m: 1 }, dirs.clone(), (0..3).map(place).collect());
        layout.write(&disk, State::Ready).unwrap();
        let says = |dir: &Path| read(&disk, dir).unwrap().map(|f| (f.cluster.trim_start_matches('0').to_string(), f.epoch));
        layout.fresh = false;
        layout.change(|places| places.retain(|p| p.id != 2));
        // It is told that it is out, once; then its filesystem may be unmounted.
        layout.write(&disk, State::Ready).unwrap();
        assert_eq!(says(&dirs[2]), Some(("7".into(), 1)));
        layout.epoch += 1;
        layout.renew(&disk).unwrap();
        assert_eq!((says(&dirs[1]), says(&dirs[2])), (Some(("7".into(), 2)), Some(("7".into(), 1))));
        // Another cluster has it now.
        let other = finish(true, 8, Code { k: 1, m: 0 }, vec![dirs[2].clone()], vec![OsdPlace { dir: 0, ..place(0) }]);
        other.write(&disk, State::Ready).unwrap();
        // Also when an OSD was to be made there.
        layout.change(|places| places.push(OsdPlace { life: Life { state: Standing::Forming, ..Life::default() }, ..place(2) }));
        layout.write(&disk, State::Ready).unwrap();
        assert_eq!((says(&dirs[0]), says(&dirs[2])), (Some(("7".into(), 3)), Some(("8".into(), 0))));
        assert!(layout.is_foreign(&disk, &dirs[2]) && !layout.is_foreign(&disk, &dirs[1]));
    }
}
