//! Gives the files that root has written in another user's data directories to that user, who could not open them otherwise.

use super::owner::Owner;
use super::paths::path_of;
use anyhow::{Context, ensure};
use holdfast_objstore_host::{layout, lock};
use nix::fcntl::AtFlags;
use nix::unistd::{Gid, Uid, fchownat};
use std::fs::{File, Metadata};
use std::io::ErrorKind;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

type Visitor<'a> = dyn FnMut(&File, &Metadata, &Path) -> anyhow::Result<()> + 'a;

/// Changes the owners when it is dropped, also after a failure.
pub struct ReturnToOwner {
    dirs: Vec<PathBuf>,
    owner: Owner,
}

impl ReturnToOwner {
    pub(super) fn new(dirs: &[&Path], owner: Owner) -> ReturnToOwner {
        ReturnToOwner { dirs: dirs.iter().filter(|dir| is_of(dir, &owner)).map(PathBuf::from).collect(), owner }
    }

    pub fn refuse_links_to(&self, path: &Path) -> anyhow::Result<()> {
        self.owner.refuse_links_to(path)
    }

    /// See [`Owner::writing`]. The files of root's own cluster stay root's.
    pub fn writing<T: Send>(&self, path: &Path, open: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        if self.dirs.is_empty() { open() } else { self.owner.writing(path, open) }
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

/// Whether a handover would change a file.
pub(super) fn has_roots_files(dir: &Path) -> bool {
    let mut has_any = false;
    let _ = open(dir).and_then(|opened| {
        visit_roots_files(&opened, dir, &mut |_, _| {
            has_any = true;
            Ok(())
        })
    });
    has_any
}

/// A file that a handover would change, and that this user cannot read.
pub(super) fn unreadable_file(dir: &Path) -> Option<PathBuf> {
    let mut unreadable = None;
    let _ = open(dir).and_then(|opened| {
        visit_roots_files(&opened, dir, &mut |handle, path| {
            File::open(path_of(handle)).inspect_err(|_| unreadable = Some(path.into()))?;
            Ok(())
        })
    });
    unreadable
}

/// A file that a handover would change, and that not every user can read.
pub(super) fn secret_of_root(dir: &Path) -> anyhow::Result<Option<PathBuf>> {
    let mut secret = None;
    visit_roots_files(&open(dir)?, dir, &mut |handle, path| {
        if handle.metadata()?.mode() & libc::S_IROTH == 0 {
            secret.get_or_insert_with(|| path.into());
        }
        Ok(())
    })?;
    Ok(secret)
}

/// Gives an open directory and the node in it to the packaged service, whoever has them. `path` is only for messages.
pub fn give_node(dir: &File, path: &Path, uid: Uid, gid: Gid) -> anyhow::Result<()> {
    let give = |handle: &File| fchownat(handle, "", Some(uid), Some(gid), AtFlags::AT_EMPTY_PATH | AtFlags::AT_SYMLINK_NOFOLLOW);

    visit_entries(dir, path, Some(dir.metadata()?.uid()), &mut |handle, found, path| {
        if !has_second_name(found) {
            give(handle).with_context(|| format!("cannot change the owner of {}", path.display()))?;
        } else if found.uid() != uid.as_raw() {
            let _ = writeln!(std::io::stderr(), "warning: {} has a second name, so it keeps its owner", path.display());
        }
        Ok(())
    })?;
    Ok(give(dir)?)
}

/// A directory that root has added to the owner's cluster has only root's files.
fn is_of(dir: &Path, owner: &Owner) -> bool {
    Owner::of(dir).or_else(|| Owner::of_directory(dir)).is_some_and(|found| found.uid == owner.uid)
}

fn give_or_warn(dir: &Path, owner: &Owner) {
    if let Err(error) = give(dir, owner) {
        tracing::warn!("the files that root has written in {} were not given to user {}: {error:#}", dir.display(), owner.uid);
    }
}

/// The user can name any path in the cluster file, and can replace it with a link at any time. So the opened directory must be the user's.
fn give(dir: &Path, owner: &Owner) -> anyhow::Result<()> {
    let opened = open(dir)?;
    ensure!(opened.metadata()?.uid() == owner.uid.as_raw(), "the directory itself belongs to another user");

    let (uid, gid) = (Some(owner.uid.as_raw()), Some(owner.gid.as_raw()));
    visit_roots_files(&opened, dir, &mut |handle, _| Ok(fchown(File::open(path_of(handle))?, uid, gid)?))
}

fn open(dir: &Path) -> anyhow::Result<File> {
    Ok(File::options().read(true).custom_flags(libc::O_DIRECTORY).open(dir)?)
}

/// Leaves out links, and files that have a second name.
fn visit_roots_files(dir: &File, path: &Path, visit: &mut dyn FnMut(&File, &Path) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let user = Some(dir.metadata()?.uid()).filter(|uid| *uid != 0);

    visit_entries(dir, path, user, &mut |handle, found, path| {
        let is_roots = found.uid() == 0 && (found.is_dir() || found.is_file()) && !has_second_name(found);
        if is_roots { visit(handle, path) } else { Ok(()) }
    })
}

/// Follows no link, and leaves out `lost+found` and other mounts. The metadata or an OSD may have its own mount, if that is `part_owner`'s.
/// `path` is only for messages.
fn visit_entries(dir: &File, path: &Path, part_owner: Option<u32>, visit: &mut Visitor<'_>) -> anyhow::Result<()> {
    let mount = mount_id(dir)?;

    for entry in std::fs::read_dir(path_of(dir))? {
        let entry = entry?;
        let handle = match File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(entry.path()) {
            // A running node deletes files.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let (found, path) = (handle.metadata()?, path.join(entry.file_name()));

        let is_part = entry.file_name().to_str().is_some_and(|name| name == "meta" || name.starts_with("osd."));
        let is_owners_part = is_part && Some(found.uid()) == part_owner;
        if mount_id(&handle)? != mount && !is_owners_part || found.is_dir() && entry.file_name() == "lost+found" {
            continue;
        }

        if found.is_dir() {
            visit_entries(&handle, &path, None, visit)?;
        }
        visit(&handle, &found, &path)?;
    }
    Ok(())
}

/// That name may be outside the directory.
fn has_second_name(found: &Metadata) -> bool {
    !found.is_dir() && found.nlink() > 1
}

/// The device number would miss a bind mount from the same filesystem.
fn mount_id(file: &File) -> anyhow::Result<String> {
    let facts = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd()))?;
    facts.lines().find_map(|line| line.strip_prefix("mnt_id:")).map(String::from).context("the kernel names no mount for a file")
}
