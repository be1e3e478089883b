//! New directories that would land below the mount point of a disk that is not mounted. The disk hides them once it is.

use crate::mounts::{filesystem_point, resolved};
use holdfast_objstore_base::real::{MountLine, mounts};
use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A warning for each doubtful directory of a new node. `others` have no OSD, and often belong on the system disk. Blocks.
pub fn doubts(osds: &[PathBuf], others: &[PathBuf]) -> Vec<String> {
    let table = mounts().unwrap_or_default();
    let is_on_root = |dir: &PathBuf| filesystem_point(&table, &resolved(dir)) == Path::new("/");
    let has_disks = !osds.iter().all(is_on_root);

    let of_osd = |dir: &PathBuf| by_fstab(dir).or_else(|| (has_disks && is_on_root(dir)).then(|| alone_on_root(dir)));
    osds.iter().filter_map(of_osd).chain(others.iter().filter_map(|dir| by_fstab(dir))).collect()
}

pub fn alone_on_root(dir: &Path) -> String {
    format!("{} is on the root filesystem, unlike the other OSDs; the path may be mistyped, or its disk not mounted", dir.display())
}

/// Logs the warning of [`by_fstab`] for a path that is about to be created. Blocks.
pub fn warn(path: &Path) {
    by_fstab(path).inspect(|doubt| tracing::warn!("{doubt}"));
}

/// A warning if `/etc/fstab` has a filesystem for `dir` that is not mounted. Blocks.
pub fn by_fstab(dir: &Path) -> Option<String> {
    let (table, real) = (mounts().ok()?, resolved(dir));
    let point = absent_point(&table, listed_points(c"/etc/fstab"), &real)?;

    let below = filesystem_point(&table, &real);
    let filesystem = if below == Path::new("/") { "the root filesystem".into() } else { format!("the filesystem of {}", below.display()) };
    Some(format!("{} is on {filesystem}, because {} of /etc/fstab is not mounted", dir.display(), point.display()))
}

/// The listed mount point above `path` that lies deeper than every present one.
fn absent_point(table: &[MountLine], listed: Vec<PathBuf>, path: &Path) -> Option<PathBuf> {
    let depth = |point: &Path| path.starts_with(point).then(|| point.components().count());
    let present = table.iter().filter_map(|mount| depth(&mount.at)).max().unwrap_or(1);
    listed.into_iter().find(|point| depth(point).is_some_and(|depth| depth > present))
}

fn listed_points(file: &CStr) -> Vec<PathBuf> {
    let mut points = Vec::new();
    let mut buffer: Vec<libc::c_char> = vec![0; 16 << 10];

    // SAFETY: the stream is open until `endmntent`. Each entry points into `buffer`, and is copied before the next call.
    unsafe {
        let stream = libc::setmntent(file.as_ptr(), c"re".as_ptr());
        if stream.is_null() {
            return points;
        }
        let mut entry: libc::mntent = std::mem::zeroed();
        while !libc::getmntent_r(stream, &mut entry, buffer.as_mut_ptr(), buffer.len() as libc::c_int).is_null() {
            points.push(OsStr::from_bytes(CStr::from_ptr(entry.mnt_dir).to_bytes()).into());
        }
        libc::endmntent(stream);
    }
    points
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::CString;

    #[test]
    fn a_listed_filesystem_is_absent_unless_something_is_mounted_there_or_deeper() {
        let work = tempfile::tempdir().unwrap();
        let file = work.path().join("fstab");
        let text = "# /dev/a /srv ext4\n/dev/a / ext4 rw 0 1\n/dev/b none swap sw\n/dev/c /mnt/1/ xfs rw\n/dev/d /mnt/my\\040disk xfs rw\n";
        std::fs::write(&file, text).unwrap();
        let listed = listed_points(&CString::new(file.as_os_str().as_bytes()).unwrap());

        let line = |at: &str| MountLine {
            device: at.into(),
            root: "/".into(),
            at: at.into(),
            fs_type: "ext4".into(),
            source: "/dev/x".into(),
            super_options: String::new(),
        };
        let table = ["/", "/mnt/1", "/mnt/my disk/inner"].map(line);
        let absent = ["/srv/a", "/mnt/1/a", "/mnt/my disk/inner/a", "/mnt/my disk/a"]
            .map(|path| absent_point(&table, listed.clone(), Path::new(path)));
        assert_eq!(absent, [None, None, None, Some("/mnt/my disk".into())]);
    }
}
