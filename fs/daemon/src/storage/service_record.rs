//! What a service remembers on the system disk: its cluster, and the filesystem of each configured path.
//!
//! The directory below the mount point of a missing disk looks like a new disk. With the record, a service neither founds a cluster
//! there nor writes backups, a cache or logs there. The file is read at each use, so its removal takes effect at once.
//! A process that was started by hand has no record.

use crate::settings::Options;
use anyhow::{Context, bail};
use holdfast_fs_node::Condition;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::{RealDisk, mounts};
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_host::layout::{self, Layout};
use holdfast_objstore_host::mounts::{filesystem_point, resolved};
use holdfast_objstore_host::silent;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The packaged units set this variable to the path of their record.
const VARIABLE: &str = "HOLDFAST_SERVICE_RECORD";
/// The record of `holdfast.service` and `holdfast-node.service`.
const PACKAGED: &str = "/var/lib/holdfast-service/record.json";
/// A path on a disk that has not answered by then keeps its entry.
const DISK_TIMEOUT: Duration = Duration::from_secs(3);

/// For each configured path, the mount point of its filesystem.
type Points = BTreeMap<PathBuf, PathBuf>;

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Contents {
    /// `None` for a remote mount, and if the disks were missing when the package wrote the record.
    cluster: Option<String>,
    directories: Points,
    others: Points,
}

impl Contents {
    /// A damaged record still says that the service has had a cluster.
    pub fn decode(bytes: &[u8]) -> Contents {
        serde_json::from_slice(bytes).unwrap_or_default()
    }

    /// The mount point of `dir`, if its filesystem is not mounted there.
    fn absent_point(&self, dir: &Path) -> Option<&Path> {
        self.directories.get(dir).map(PathBuf::as_path).filter(|point| is_absent(point, dir))
    }

    fn absent_points(&self, dirs: &[PathBuf]) -> Vec<String> {
        let mut points = Vec::from_iter(dirs.iter().filter_map(|dir| self.absent_point(dir)).map(|point| point.display().to_string()));
        points.dedup();
        points
    }
}

/// The configured paths of a service. They are absolute.
#[derive(Default)]
pub struct Paths {
    /// For data and metadata.
    pub directories: Vec<PathBuf>,
    /// For backups, the cache and logs.
    pub others: Vec<PathBuf>,
}

impl Paths {
    /// Leaves out block devices.
    pub fn new<'a>(directories: impl IntoIterator<Item = &'a PathBuf>, others: impl IntoIterator<Item = &'a PathBuf>) -> Paths {
        let absolute = |path: &PathBuf| std::path::absolute(path).ok();
        Paths {
            directories: directories.into_iter().filter_map(absolute).filter(|dir| !dir.starts_with("/dev")).collect(),
            others: others.into_iter().filter_map(absolute).collect(),
        }
    }

    pub fn of(options: &Options) -> Paths {
        let backups = options.backups.iter().map(|backups| &backups.dir);
        let cache = options.cache.iter().map(|cache| &cache.dir);
        Paths::new(options.meta.iter().chain(&options.dirs), backups.chain(cache).chain(&options.gateway.access_log))
    }
}

pub struct Record {
    pub file: PathBuf,
}

impl Record {
    /// `None` unless this process runs as a service.
    pub fn of_process() -> Option<Record> {
        std::env::var_os(VARIABLE).filter(|file| !file.is_empty()).map(|file| Record { file: file.into() })
    }

    pub fn packaged() -> Record {
        Record { file: PACKAGED.into() }
    }

    /// The record of this process, or else that of the packaged service if it has one of these directories.
    pub(crate) fn about(options: &Options) -> Option<Record> {
        let dirs = Paths::of(options).directories;
        let has_one = |contents: Contents| dirs.iter().any(|dir| contents.directories.contains_key(dir));
        Record::of_process().or_else(|| Some(Record::packaged()).filter(|record| record.read().is_some_and(has_one)))
    }

    fn read(&self) -> Option<Contents> {
        match std::fs::read(&self.file) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            bytes => Some(Contents::decode(&bytes.unwrap_or_default())),
        }
    }

    /// Records the present filesystems. A path whose filesystem is absent keeps its entry. Blocks.
    pub fn write(&self, cluster: Option<String>, paths: &Paths) -> anyhow::Result<()> {
        let former = self.read();
        let empty = Contents::default();
        let known = former.as_ref().unwrap_or(&empty);

        // A data directory that is in use below the former mount point was moved there on purpose.
        let directories = locate(&paths.directories, &known.directories, has_cluster_file)?;
        let others = locate(&paths.others, &known.others, |_| false)?;
        let contents = Contents { cluster, directories, others };
        if former.as_ref() == Some(&contents) {
            return Ok(());
        }

        let disk = RealDisk::new();
        let bytes = serde_json::to_vec_pretty(&contents)?;
        let parent = self.file.parent().unwrap_or(Path::new("/"));
        let written = disk.create_dir_all(parent).and_then(|()| disk.write_small(&self.file, &bytes, 0o644));
        written.with_context(|| format!("cannot write {}, which guards the service against missing disks", self.file.display()))
    }

    /// Names the disks of `dirs` that are not mounted.
    pub fn absent_disks(&self, dirs: &[PathBuf]) -> Option<String> {
        not_mounted(&self.read()?.absent_points(dirs))
    }

    /// Refuses a startup without any of its disks, before other checks advise creating their directories.
    pub(crate) fn require_a_disk(&self, options: &Options) -> anyhow::Result<()> {
        let may_recover = options.store.location.is_some() && (options.recover || !options.etcd.addresses.is_empty());
        let Some(contents) = self.read().filter(|_| !may_recover) else { return Ok(()) };
        let dirs = Paths::of(options).directories;

        let is_missing = |dir: &PathBuf| contents.absent_point(dir).is_some() && !has_cluster_file(dir);
        if dirs.iter().any(is_missing) && dirs.iter().all(|dir| is_missing(dir) || resolved(dir).starts_with("/dev")) {
            bail!(self.refusal(&contents, options));
        }
        Ok(())
    }

    /// Refuses to found a second cluster, and to start a stray one that lies below the mount points.
    pub(crate) fn require_own_cluster(&self, options: &Options, layout: &Layout) -> anyhow::Result<()> {
        let Some(contents) = self.read() else { return Ok(()) };
        let has_all_disks = contents.absent_points(&Paths::of(options).directories).is_empty();
        let joins = options.network.as_ref().is_some_and(|network| !network.join.is_empty());

        let is_allowed = match &contents.cluster {
            Some(_) if layout.fresh => joins && has_all_disks,
            Some(cluster) => has_all_disks || *cluster == format!("{:032x}", layout.cluster),
            None => !layout.fresh,
        };
        if is_allowed { Ok(()) } else { bail!(self.refusal(&contents, options)) }
    }

    fn refusal(&self, contents: &Contents, options: &Options) -> String {
        let dirs = Paths::of(options).directories;
        let cluster = contents.cluster.as_ref().map_or("an existing cluster".into(), |id| format!("the cluster {id}"));
        let finding = not_mounted(&contents.absent_points(&dirs)).unwrap_or_else(|| {
            format!("it was looked for in {}", Vec::from_iter(dirs.iter().map(|dir| dir.display().to_string())).join(", "))
        });

        let remove = format!("run `rm {}`", shell_word(&self.file));
        let way_out = match options.network {
            None => format!("{remove} to found a new, empty cluster"),
            Some(_) => format!("{remove}, and then `holdfast join` to add this host again"),
        };
        format!(
            "this service belongs to {cluster}, which is in none of its directories: {finding}. It starts once its disks are mounted. \
             If they are lost for good, {way_out}; nothing was changed"
        )
    }

    fn describe_absence(&self, path: &Path, point: &Path) -> Option<String> {
        is_absent(point, path).then(|| {
            let (point, path, file) = (point.display(), path.display(), self.file.display());
            format!("{point} is not mounted, so nothing is written to {path}; mount it, or remove {file} to use the disk below it")
        })
    }
}

/// Fails if this process is a service, and `path` lay on a filesystem that is not mounted now.
pub fn require_filesystem(path: &Path) -> io::Result<()> {
    let Some(record) = Record::of_process() else { return Ok(()) };
    let path = std::path::absolute(path)?;

    let point = record.read().and_then(|mut contents| contents.others.remove(&path));
    point.and_then(|point| record.describe_absence(&path, &point)).map_or(Ok(()), |why| Err(io::Error::other(why)))
}

/// A warning for each path of backups, a cache or a log whose filesystem is absent.
pub(crate) fn conditions() -> Vec<Condition> {
    let Some(record) = Record::of_process() else { return Vec::new() };
    let others = record.read().unwrap_or_default().others;
    others.iter().filter_map(|(path, point)| record.describe_absence(path, point)).map(Condition::FilesystemAbsent).collect()
}

/// Whether nothing is mounted at `point`, and `path` therefore leads to the filesystem below. It touches no disk that is mounted.
fn is_absent(point: &Path, path: &Path) -> bool {
    let Ok(table) = mounts() else { return false };
    if filesystem_point(&table, point) == point {
        return false;
    }

    let present = filesystem_point(&table, &resolved(path));
    point.starts_with(present)
}

fn has_cluster_file(dir: &Path) -> bool {
    // The names in an encrypted directory are hidden until it is unlocked.
    dir.join(layout::FILE).exists() || holdfast_objstore_base::real::fscrypt::is_locked(dir)
}

fn locate(paths: &[PathBuf], known: &Points, has_moved: impl Fn(&Path) -> bool) -> io::Result<Points> {
    let table = mounts()?;
    let answers = BTreeMap::from_iter(silent::ask(&RealDisk::new(), paths, DISK_TIMEOUT, |_, path| resolved(path)));

    let entry = |path: &PathBuf| {
        let point = match (known.get(path), answers.get(path)) {
            (Some(point), Some(_)) if is_absent(point, path) && !has_moved(path) => point.clone(),
            (Some(point), None) => point.clone(),
            (_, real) => filesystem_point(&table, real.unwrap_or(path)),
        };
        // JSON holds only UTF-8.
        (path.to_str().is_some() && point.to_str().is_some()).then(|| (path.clone(), point))
    };
    Ok(paths.iter().filter_map(entry).collect())
}

fn not_mounted(points: &[String]) -> Option<String> {
    match points {
        [] => None,
        [one] => Some(format!("{one} is not mounted")),
        several => Some(format!("{} are not mounted", several.join(", "))),
    }
}
