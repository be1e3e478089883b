//! Which filesystem a path is on, and whether that is the one it was on before.

use holdfast_objstore_base::real::{MountLine, mount_over};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The filesystem a path is on or will be on: its number, and the nearest ancestor that exists.
pub fn filesystem(path: &Path) -> Option<(u64, PathBuf)> {
    path.ancestors().find_map(|a| std::fs::metadata(a).ok().map(|m| (m.dev(), a.to_path_buf())))
}

/// Where the filesystem is mounted that a path is on or will be on.
pub fn mounted_at(path: &Path) -> Option<PathBuf> {
    let (_, there) = filesystem(path)?;
    mount_over(&there).ok().map(|m| m.at)
}

/// Whether the filesystem is not mounted that a path lay on, and was mounted at `was`: what is made there now would be made on the one below.
pub fn is_away(was: Option<&Path>, path: &Path) -> bool {
    was.zip(mounted_at(path)).is_some_and(|(was, is)| is != was && was.starts_with(&is))
}

/// The absolute path without symbolic links. Its end need not exist.
pub fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
    let real = |part: &Path| Some(part.canonicalize().ok()?.join(path.strip_prefix(part).ok()?).components().collect());
    path.ancestors().find_map(real).unwrap_or_else(|| path.clone())
}

/// Where the filesystem of a resolved path is mounted. The mounts with which a sandbox binds a directory onto itself do not count.
pub fn filesystem_point(table: &[MountLine], path: &Path) -> PathBuf {
    let mut covering = Vec::from_iter(table.iter().filter(|mount| path.starts_with(&mount.at)));
    covering.sort_by_key(|mount| mount.at.components().count());
    covering.dedup_by(|inner, outer| inner.device == outer.device);
    covering.last().map_or_else(|| "/".into(), |mount| mount.at.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_binds_of_a_sandbox_are_no_filesystems() {
        let line = |(device, at): (&str, &str)| MountLine {
            device: device.into(),
            root: "/".into(),
            at: at.into(),
            fs_type: "ext4".into(),
            source: "/dev/x".into(),
            super_options: String::new(),
        };
        let table = [("8:1", "/"), ("8:2", "/mnt/disk1"), ("8:1", "/mnt"), ("8:2", "/mnt/disk1"), ("8:2", "/mnt/disk1/logs")].map(line);

        for (path, point) in [("/mnt/disk1/logs/s3", "/mnt/disk1"), ("/mnt/disk1", "/mnt/disk1"), ("/mnt/disk2/data", "/"), ("/", "/")] {
            assert_eq!(filesystem_point(&table, Path::new(path)), Path::new(point), "{path}");
        }
    }

    #[test]
    fn a_filesystem_is_away_when_the_path_is_on_the_one_below_its_mount_point() {
        let (on, below) = (Path::new("/proc/self"), Path::new("/nowhere/disk/osd.1"));
        assert!(!is_away(None, below) && !is_away(Some(Path::new("/proc")), on));
        assert!(is_away(Some(Path::new("/nowhere/disk")), below));
        assert!(!is_away(Some(Path::new("/nowhere")), on), "it is on another that is mounted");
    }
}
