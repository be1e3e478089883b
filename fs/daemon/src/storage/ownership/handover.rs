//! Gives the files that root has written in another user's data directories to that user, who could not open them otherwise.

use super::owner::Owner;
use super::paths::path_of;
use anyhow::ensure;
use holdfast_objstore_host::{layout, lock};
use std::fs::File;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

/// Changes the owners when it is dropped, also after a failure.
pub struct ReturnToOwner {
    dirs: Vec<PathBuf>,
    owner: Owner,
}

impl ReturnToOwner {
    pub(super) fn new(dirs: &[&Path], owner: Owner) -> ReturnToOwner {
        ReturnToOwner { dirs: dirs.iter().filter(|dir| is_of(dir, &owner)).map(PathBuf::from).collect(), owner }
    }
}

impl Drop for ReturnToOwner {
    fn drop(&mut self) {
        self.dirs.iter().for_each(|dir| give_or_warn(dir, &self.owner));
    }
}

/// For the files that root has left with an earlier release, or in an interrupted command.
pub(super) fn give_unused(dirs: &[&Path], owner: &Owner) {
    dirs.iter()
        .filter(|dir| dir.join(layout::FILE).exists() && is_of(dir, owner) && !lock::is_held(dir))
        .for_each(|dir| give_or_warn(dir, owner));
}

fn is_of(dir: &Path, owner: &Owner) -> bool {
    Owner::of(dir).is_some_and(|found| found.uid == owner.uid)
}

fn give_or_warn(dir: &Path, owner: &Owner) {
    if let Err(error) = give(dir, owner) {
        tracing::warn!("the files that root has written in {} were not given to user {}: {error:#}", dir.display(), owner.uid);
    }
}

/// The user can name any path in the cluster file, and can replace it with a link at any time. So the opened directory must be the user's.
fn give(dir: &Path, owner: &Owner) -> anyhow::Result<()> {
    let opened = File::options().read(true).custom_flags(libc::O_DIRECTORY).open(dir)?;
    ensure!(opened.metadata()?.uid() == owner.uid.as_raw(), "the directory itself belongs to another user");
    give_contents(&opened, owner)
}

/// Leaves out links, and files that have a second name, which may be outside the directory.
fn give_contents(dir: &File, owner: &Owner) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(path_of(dir))? {
        let entry = entry?;
        let handle = File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(entry.path())?;
        let found = handle.metadata()?;
        let is_directory = found.is_dir() && entry.file_name() != "lost+found";

        if is_directory {
            give_contents(&handle, owner)?;
        }
        if found.uid() == 0 && (is_directory || found.is_file() && found.nlink() == 1) {
            fchown(File::open(path_of(&handle))?, Some(owner.uid.as_raw()), Some(owner.gid.as_raw()))?;
        }
    }
    Ok(())
}
