//! Which folders make a cluster, and whether what lies in them may be touched.
//!
//! What always holds: nothing is written before every folder has been looked at; a folder that is not ours, not whole or not
//! this cluster's is refused with one sentence and left as it is. A lost OSD is never formatted by itself.
//! The file `holdfast.json` in each data folder is drawn in docs/dev/formats/cluster.md.

mod examine;
mod file;
mod separate_home;

pub use examine::{
    absolute, check_osd_count, examine, is_in_use, is_only_named, refuse_foreign, refuse_two_clusters, takes_no_writes, was_emptied,
    with_lost_files,
};
pub(crate) use file::UNRECORDED;
pub use file::{
    Backends, ClusterFile, Life, LogEnd, Membership, OsdPlace, Standing, State, StoredLevel, decode, encode, has_lost_file, is_of_another,
    newest, read, read_at, told_by_osds,
};
pub use separate_home::{examine_with_home, has_separate_home};

use super::mounts::is_away;
use anyhow::{Context, ensure};
use file::{is_of_device, write_changed};
use holdfast_objstore_base::disk::{Disk, DiskError};
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use holdfast_objstore_proto::cluster::NodeId;
use holdfast_objstore_proto::{Code, OsdId};
use std::path::{Path, PathBuf};

pub const FILE: &str = "holdfast.json";
/// Its copy beside the superblock of an OSD on a block device.
pub const COPY: &str = "superblock.cluster";
/// Held by the process that serves the folder.
pub const LOCK: &str = "lock";
/// 2: the metadata is not in the first folder any more. From 3 on: the announced format level plus one.
pub const FORMAT: u32 = FormatLevel::NEWEST.0 + 1;

/// A cluster whose folders were looked at and may be used.
#[derive(Debug, Clone)]
pub struct Layout {
    /// The first start of a new cluster: everything is still to be formatted.
    pub fresh: bool,
    pub cluster: u128,
    pub code: Code,
    /// See [`ClusterFile::automatic_code`].
    pub automatic_code: bool,
    metadata_copies: Option<u8>,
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
    /// See [`ClusterFile::separate_home`].
    separate_home: bool,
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
    pub member: Option<Membership>,
    pub backends: Backends,
}

impl Layout {
    /// See [`ClusterFile::node`].
    pub fn node(&self) -> NodeId {
        self.member.map_or(NodeId::FOUNDER, |member| member.node)
    }

    /// False for a node without the meta role.
    pub fn has_metadata(&self) -> bool {
        self.member.is_none_or(|member| member.roles.meta)
    }

    /// See [`Membership::replicated`].
    pub fn is_replicated(&self) -> bool {
        self.member.is_some_and(|member| member.replicated)
    }

    /// The disks that the local copies of the metadata are meant to lose. There is one copy more.
    pub fn metadata_parity(&self) -> u8 {
        self.metadata_copies.map_or(self.code.m, |copies| copies.saturating_sub(1))
    }

    /// Whether the code or the number of copies has changed since the first startup.
    pub fn has_grown(&self) -> bool {
        self.metadata_copies.is_some()
    }

    /// Never lowers it.
    pub fn raise_metadata_parity(&mut self, parity: u8) {
        self.metadata_copies = Some(self.metadata_parity().max(parity) + 1);
        self.epoch += 1;
    }

    /// Sets the code of new buckets. The metadata keeps its copies.
    pub fn set_code(&mut self, code: Code) {
        self.raise_metadata_parity(0);
        self.code = code;
    }

    /// Gives the OSDs of a new node their cluster-wide ids. OSDs beyond `ids` are dropped.
    pub fn assign_osd_ids(&mut self, ids: &[OsdId]) {
        self.change(|places| {
            places.truncate(ids.len());
            for (place, id) in places.iter_mut().zip(ids) {
                place.id = id.0;
                if place.device.is_none() {
                    place.path = id.to_string();
                }
            }
        });
    }

    /// The directories in use that currently hold this node's cluster file.
    pub fn present_dirs(&self, disk: &dyn Disk) -> Vec<&Path> {
        let used = self.dirs.iter().enumerate().filter(|(index, _)| !self.is_idle(*index)).map(|(_, dir)| dir.as_path());
        used.filter(|dir| read(disk, dir).is_ok_and(|file| file.is_some_and(|file| self.owns(&file)))).collect()
    }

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
        Layout {
            automatic_code: file.automatic_code,
            metadata_copies: file.metadata_copies,
            epoch: file.epoch,
            next_osd: file.next_osd,
            home: file.home,
            separate_home: file.separate_home,
            metadata_log: file.metadata_log,
            member: file.member,
            backends: file.backends,
            ..self
        }
    }

    /// The path of the cluster file in every directory in use and on every block device.
    pub fn file_paths(&self) -> Vec<PathBuf> {
        let dirs = self.dirs.iter().enumerate().filter(|(index, _)| !self.is_idle(*index)).map(|(_, dir)| dir.join(FILE));
        dirs.chain(self.osds.iter().filter(|_| self.is_on_devices()).map(|(_, device)| device.join(COPY))).collect()
    }

    /// Whether `file` belongs to this cluster and node.
    pub fn owns(&self, file: &ClusterFile) -> bool {
        file.cluster == format!("{:032x}", self.cluster) && file.node() == self.node()
    }

    /// Adopts the highest level of any readable cluster file, regardless of epochs, so that a stale file cannot undo an upgrade.
    pub fn load_level(&mut self, disk: &dyn Disk) -> anyhow::Result<()> {
        for path in self.file_paths() {
            let Some(file) = read_at(disk, &path).ok().flatten().filter(|file| self.owns(file)) else { continue };
            let announced = file.announced_level();
            ensure!(
                announced <= FormatLevel::NEWEST,
                "{} was written by a newer Holdfast (format level {announced}); upgrade; nothing was changed",
                path.display()
            );
            // Membership is as irreversible as the level.
            self.member = self.member.into_iter().chain(file.member).max_by_key(|member| member.replicated);
            self.announced_level = self.announced_level.max(announced);
            self.committed_level = self.committed_level.max(file.committed_level());
        }
        self.level.raise(self.committed_level);
        Ok(())
    }

    /// Sets the level of new directories that become part of an existing cluster. Nothing may share `level` yet.
    pub fn start_at_level(&mut self, level: FormatLevel) {
        debug_assert!(self.fresh);
        (self.level, self.announced_level, self.committed_level) = (CurrentLevel::new(level), level, level);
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
                "{} is missing or empty: it keeps the cluster's metadata; bring it back and start again; nothing was changed",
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
        self.places.iter().map(|p| p.id.saturating_add(1)).max().unwrap_or(0).max(self.next_osd)
    }

    /// Refuses another OSD if the id space does not allow one.
    pub fn check_growth(&self) -> anyhow::Result<()> {
        check_osd_count(usize::from(self.next_osd()) + 1)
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
        disk.create_data_dir(dir)?;
        self.dirs.push(dir.to_path_buf());
        self.write_one(disk, self.dirs.len() - 1, State::Ready)?;
        Ok(self.dirs.len() - 1)
    }

    /// Gives a folder that came back empty its cluster file again. One that has it keeps it.
    pub fn give_back(&self, disk: &dyn Disk, index: usize) -> anyhow::Result<()> {
        if read(disk, &self.dirs[index])?.is_none() {
            disk.create_data_dir(&self.dirs[index])?;
            self.write_one(disk, index, State::Ready)?;
        }
        Ok(())
    }

    /// The cluster file of a folder.
    fn file(&self, index: usize, state: State) -> ClusterFile {
        let home = self.lost_home.unwrap_or(self.home);
        let committed = self.committed_level.max(self.level.get());
        let announced = self.announced_level.max(committed);
        ClusterFile {
            format: announced.0 + 1,
            level: Some(StoredLevel { announced: announced.0, committed: committed.0 }),
            cluster: format!("{:032x}", self.cluster),
            state,
            code: self.code.to_string(),
            automatic_code: self.automatic_code && self.member.is_none(),
            metadata_copies: self.metadata_copies,
            index,
            dirs: self.dirs.clone(),
            osds: self.places.clone(),
            epoch: self.epoch,
            next_osd: self.next_osd,
            home,
            separate_home: self.separate_home,
            metadata_log: self.metadata_log.clone(),
            member: self.member,
            backends: self.backends.clone(),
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

    /// Whether the metadata is in a directory that was given as `--meta`, and so needs no OSD beside it.
    pub fn is_home_dedicated(&self) -> bool {
        self.is_on_devices() || self.separate_home && self.home == 0
    }

    /// Whether a folder has no metadata, and no OSD that is online: it may be taken away at any moment.
    pub fn is_idle(&self, index: usize) -> bool {
        index != self.home && !self.is_on_devices() && !self.places.iter().any(|p| p.dir == index && !p.life.is_offline())
    }

    /// At a startup without the database: its snapshot may need the shards of offline OSDs, and `disk online` needs a running process.
    pub fn end_offline_if_needed(&mut self, disk: &holdfast_objstore_base::real::RealDisk) {
        for (id, path) in self.osds.iter().filter(|_| self.lost_home.is_some()) {
            let offline = self.places.iter_mut().find(|place| place.id == id.0 && place.life.is_offline());
            let is_there = |place: &&mut OsdPlace| match place.device {
                Some(_) if crate::devices::locate(place).as_ref() != Some(path) => false,
                Some(_) => {
                    disk.detach_device(path);
                    disk.attach_device(path).inspect_err(|_| disk.attach_lost(path)).is_ok()
                }
                None => disk.exists(path),
            };
            if let Some(place) = offline.filter(is_there) {
                tracing::warn!("{id} is online again, because the metadata database has to be rebuilt");
                place.life.offline_until_ns = None;
            }
        }
    }

    pub fn is_offline(&self, osd: OsdId) -> bool {
        self.place(osd).is_some_and(|place| place.life.is_offline())
    }

    /// Whether `path` lies in a data directory that has only offline OSDs. Even a look at it could make `umount` fail.
    pub fn is_in_offline_dir(&self, path: &Path) -> bool {
        self.places.iter().any(|place| place.life.is_offline() && self.is_idle(place.dir) && path.starts_with(&self.dirs[place.dir]))
    }

    /// Whether another cluster has a folder by now that was one of this one's: nothing in it may be looked at, locked or written.
    pub fn is_foreign(&self, disk: &dyn Disk, dir: &Path) -> bool {
        !self.fresh && read(disk, dir).is_ok_and(|file| file.is_some_and(|file| !self.owns(&file)))
    }

    /// Writes `holdfast.json` to every folder: first as `Formatting`, when all is formatted as `Ready`.
    pub fn write(&self, disk: &dyn Disk, state: State) -> anyhow::Result<()> {
        (0..self.dirs.len()).try_for_each(|index| self.write_to(disk, index, state))
    }

    /// Writes the file of folders that have lost theirs and nothing else.
    pub fn mend(&self, disk: &dyn Disk) -> anyhow::Result<()> {
        for (index, dir) in self.dirs.iter().enumerate().filter(|(index, dir)| !self.is_idle(*index) && has_lost_file(disk, dir)) {
            tracing::warn!("{} had no readable {FILE}: it is rewritten", dir.display());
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
            if !disk.exists(&dir.join(FILE)) {
                disk.create_data_dir(dir)?;
            }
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

pub fn finish(fresh: bool, cluster: u128, code: Code, dirs: Vec<PathBuf>, places: Vec<OsdPlace>) -> Layout {
    let osds = places.iter().map(|p| (OsdId(p.id), dirs[p.dir].join(&p.path))).collect();
    let level = if fresh { FormatLevel::NEWEST } else { UNRECORDED };

    Layout {
        fresh,
        cluster,
        code,
        automatic_code: false,
        metadata_copies: None,
        dirs,
        osds,
        places,
        epoch: 0,
        metadata_log: None,
        next_osd: 0,
        home: 0,
        lost_home: None,
        separate_home: false,
        passed: None,
        new_metas: Vec::new(),
        level: CurrentLevel::new(level),
        announced_level: level,
        committed_level: level,
        capacity: None,
        member: None,
        backends: Backends::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::file::SUM;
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
