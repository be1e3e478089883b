//! Gives the files that root has written in another user's data directories to that user, whose service could not open them otherwise.

use anyhow::ensure;
use holdfast_objstore_host::layout;
use nix::unistd::User;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Changes the owners when it is dropped, also after a failure. It does nothing unless root works on another user's cluster.
pub struct ReturnToOwner(Vec<(PathBuf, u32, u32)>);

impl ReturnToOwner {
    /// Call it before anything is written to `dirs`.
    pub fn of(dirs: &[&Path]) -> ReturnToOwner {
        if crate::owner().uid != 0 {
            return ReturnToOwner(Vec::new());
        }
        ReturnToOwner(dirs.iter().filter_map(|dir| owner_of(dir).map(|(uid, gid)| (dir.to_path_buf(), uid, gid))).collect())
    }
}

impl Drop for ReturnToOwner {
    fn drop(&mut self) {
        for (dir, uid, gid) in &self.0 {
            if let Err(error) = give(dir, *uid, *gid) {
                tracing::warn!("the files that root has written in {} were not given to user {uid}: {error:#}", dir.display());
            }
        }
    }
}

/// The owner of the cluster file. A user who has only created the directory for root's cluster must not get its secrets.
/// The directory counts for the packaged service, so that a new directory and the files of an interrupted command reach it too.
fn owner_of(dir: &Path) -> Option<(u32, u32)> {
    let service = User::from_name("holdfast").ok().flatten().map(|user| user.uid.as_raw());
    let by_file = dir.join(layout::FILE).symlink_metadata().ok().filter(|file| file.uid() != 0);
    let by_directory = || dir.metadata().ok().filter(|found| Some(found.uid()) == service);
    by_file.or_else(by_directory).map(|found| (found.uid(), found.gid()))
}

/// The user can name any path in the cluster file, and can replace it with a link at any time. So the opened directory must be the user's.
/// chown(1) follows no link inside the directory, even one that appears while it runs.
fn give(dir: &Path, uid: u32, gid: u32) -> anyhow::Result<()> {
    let opened = File::options().read(true).custom_flags(libc::O_DIRECTORY).open(dir)?;
    ensure!(opened.metadata()?.uid() == uid, "the directory itself belongs to another user");

    let mut chown = Command::new("chown");
    chown.args(["-R", "-h", &format!("+{uid}:+{gid}"), "."]).current_dir(format!("/proc/self/fd/{}", opened.as_raw_fd()));
    let status = chown.status()?;
    ensure!(status.success(), "chown ended with {status}");
    Ok(())
}
