//! Names open files through /proc. A mount knows only their inode numbers.
//!
//! Reading the links and `fdinfo` sends no request to a filesystem, so a stalled mount does not block it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// A program and a path for each of the `wanted` mount points and inodes that a visible process has open.
pub fn of_open_files(wanted: &BTreeSet<(&Path, u64)>) -> BTreeMap<(PathBuf, u64), (String, String)> {
    let (mounts, mut found) = (BTreeSet::from_iter(wanted.iter().map(|(mount, _)| *mount)), BTreeMap::new());
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    for process in entries(Path::new("/proc")).map(|entry| entry.path()) {
        if found.len() == wanted.len() {
            break;
        }
        for descriptor in entries(&process.join("fd")) {
            let Ok(path) = fs::read_link(descriptor.path()) else { continue };
            let Some(mount) = mounts.iter().find(|mount| path.starts_with(mount)) else { continue };
            let info = fs::read_to_string(process.join("fdinfo").join(descriptor.file_name())).unwrap_or_default();
            let inode = info.lines().find_map(|line| line.strip_prefix("ino:")?.trim().parse().ok());
            if let Some(inode) = inode.filter(|inode| wanted.contains(&(*mount, *inode))) {
                let program = fs::read_to_string(process.join("comm")).unwrap_or_default();
                found.entry((mount.to_path_buf(), inode)).or_insert((program.trim().into(), path.to_string_lossy().into_owned()));
            }
        }
    }
    found
}
