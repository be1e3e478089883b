//! Scratch directories, and the file size that fits in them.
//!
//! A scratch directory is removed when dropped, or by the next run if its process was killed. Removal never crosses a mount point.

use crate::machine;
use anyhow::{Context, bail, ensure};
use holdfast_objstore_base::real::mounts;
use holdfast_objstore_base::units::MIB;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

const PREFIX: &str = ".holdfast-bench.";
/// A smaller file measures caches and luck.
const FILE_BYTES_MIN: u64 = 64 * MIB;

/// A private directory named `.holdfast-bench.PID.N`.
pub struct Scratch {
    pub path: PathBuf,
}

impl Scratch {
    pub fn make(parent: &Path) -> anyhow::Result<Scratch> {
        let parent = parent.canonicalize().with_context(|| format!("cannot find {}", parent.display()))?;
        sweep(&parent);
        let mut names = (0..u32::MAX).map(|n| parent.join(format!("{PREFIX}{}.{n}", std::process::id())));
        let path = names.find(|path| !path.exists()).context("no unused directory name")?;
        std::fs::DirBuilder::new().mode(0o700).create(&path).with_context(|| format!("cannot write to {}", parent.display()))?;
        Ok(Scratch { path })
    }

    /// Creates a subdirectory.
    pub fn dir(&self, name: &str) -> anyhow::Result<PathBuf> {
        let path = self.path.join(name);
        std::fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        clear(&self.path);
    }
}

fn clear(root: &Path) {
    let below = || mounts().map(|table| table.into_iter().map(|mount| mount.at).filter(|at| at.starts_with(root)).collect::<Vec<_>>());
    below().unwrap_or_default().iter().rev().for_each(|point| unmount_dead(point));
    if below().is_ok_and(|left| left.is_empty()) {
        let _ = std::fs::remove_dir_all(root);
    }
}

/// A killed run leaves its passthrough mounted with nobody to answer: detach it, as root or as the user who mounted it.
fn unmount_dead(pass: &Path) {
    let Ok(name) = std::ffi::CString::new(pass.as_os_str().as_bytes()) else { return };
    // SAFETY: the pointer is valid for the call; only a folder of our own naming is ever given.
    if unsafe { libc::umount2(name.as_ptr(), libc::MNT_DETACH | libc::UMOUNT_NOFOLLOW) } != 0 {
        let quiet = std::process::Stdio::null;
        let mut command = std::process::Command::new("fusermount3");
        let _ = command.args(["-u", "-z"]).arg(pass).stdout(quiet()).stderr(quiet()).status();
    }
}

/// Clears what runs that no longer live left in `dir`: a name of ours, its process gone.
fn sweep(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let pid = name.strip_prefix(PREFIX).and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
        let dead = pid.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists());
        // SAFETY: geteuid has no preconditions.
        let user = unsafe { libc::geteuid() };
        // Never through a link: in a folder others write to it could lead anywhere.
        if dead && entry.metadata().is_ok_and(|meta| meta.is_dir() && meta.uid() == user) {
            clear(&entry.path());
        }
    }
}

/// The folder for the raw rung: the one that holds `data`. It must be on the device of `data`.
pub fn beside(data: &Path) -> anyhow::Result<PathBuf> {
    let data = data.canonicalize().with_context(|| format!("cannot find the data folder {}", data.display()))?;
    let dir = data.parent().context("the data folder has no folder above it")?.to_path_buf();
    let device = |path: &Path| Ok::<_, std::io::Error>(path.metadata()?.dev());
    ensure!(
        device(&data)? == device(&dir)?,
        "{} is not on the device of {}: name a directory on that device with --raw",
        dir.display(),
        data.display()
    );
    Ok(dir)
}

/// Refuses a folder that only looks like a mount: its figures would be the device's own.
pub fn check_mounted(mount: &Path) -> anyhow::Result<()> {
    let found = machine::mount_of(mount)?;
    let here = mount.canonicalize()? == found.at;
    if !here || !found.fs_type.starts_with("fuse") {
        bail!("{} is not a mount point of Holdfast: start 'holdfast up DIR --mount {0}' first", mount.display());
    }
    Ok(())
}

/// Halves `wanted` until it is at most `limit`. The result is a multiple of the largest block size.
pub fn file_bytes(wanted: u64, limit: u64) -> anyhow::Result<u64> {
    let mut bytes = wanted;
    while bytes > limit {
        bytes /= 2;
        ensure!(bytes >= FILE_BYTES_MIN, "the free space allows a file of only {} MiB; free some space or lower --size", limit / MIB);
    }
    Ok(bytes - bytes % (2 * MIB))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_leaves_nothing_behind_and_clears_after_the_killed() {
        let (beside, mount) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        // No process has this number: it is above the kernel's limit.
        let dead = format!("{PREFIX}99999999");
        for dir in ["raw", "pass", "work"] {
            std::fs::create_dir_all(beside.path().join(&dead).join(dir)).unwrap();
        }
        std::fs::create_dir(mount.path().join(&dead)).unwrap();
        std::fs::write(mount.path().join(&dead).join("holdfast-fio.0"), "x").unwrap();
        // Neither is this ours: init lives, and the other has another name.
        std::fs::create_dir(beside.path().join(format!("{PREFIX}1"))).unwrap();
        std::fs::create_dir(mount.path().join("user")).unwrap();

        let scratch = [&beside, &mount, &mount].map(|parent| Scratch::make(parent.path()).unwrap());
        scratch.iter().for_each(|s| std::fs::write(s.dir("raw").unwrap().join("file"), "x").unwrap());
        drop(scratch);
        let names = |dir: &Path| -> Vec<String> {
            std::fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().to_string_lossy().into_owned()).collect()
        };
        assert_eq!(names(beside.path()), [format!("{PREFIX}1")]);
        assert_eq!(names(mount.path()), ["user"]);
    }

    #[test]
    fn the_file_shrinks_to_what_fits_and_no_further() {
        let gib = 1024 * MIB;
        assert_eq!(file_bytes(4 * gib, 100 * gib).unwrap(), 4 * gib);
        assert_eq!(file_bytes(4 * gib, 3 * gib).unwrap(), 2 * gib);
        assert_eq!(file_bytes(9 * MIB, gib).unwrap(), 8 * MIB);
        assert!(file_bytes(gib, 50 * MIB).unwrap_err().to_string().contains("only 50 MiB"));
    }

    #[test]
    fn a_plain_folder_is_not_taken_for_the_mount() {
        let dir = tempfile::tempdir().unwrap();
        let error = check_mounted(dir.path()).unwrap_err().to_string();
        assert!(error.contains("is not a mount point of Holdfast"), "{error}");
        assert!(check_mounted(&dir.path().join("missing")).is_err());
    }

    #[test]
    fn raw_lies_beside_the_data_on_its_device() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        std::fs::create_dir(&data).unwrap();
        assert_eq!(beside(&data).unwrap(), dir.path().canonicalize().unwrap());
        let error = beside(Path::new("/proc")).unwrap_err().to_string();
        assert!(error.contains("not on the device"), "{error}");
    }
}
