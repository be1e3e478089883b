//! Which filesystem a path is on, and whether that is the one it was on before.

use holdfast_objstore_base::real::mount_over;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filesystem_is_away_when_the_path_is_on_the_one_below_its_mount_point() {
        let (on, below) = (Path::new("/proc/self"), Path::new("/nowhere/disk/osd.1"));
        assert!(!is_away(None, below) && !is_away(Some(Path::new("/proc")), on));
        assert!(is_away(Some(Path::new("/nowhere/disk")), below));
        assert!(!is_away(Some(Path::new("/nowhere")), on), "it is on another that is mounted");
    }
}
