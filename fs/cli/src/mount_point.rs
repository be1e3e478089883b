//! The directory below a mount. Programs that start before the mount write there, and the mount then hides their files.

use holdfast_fs_daemon::storage::service_record::Record;
use holdfast_fs_daemon::supervision;
use holdfast_objstore_base::real::mounts;
use holdfast_objstore_host::mounts::resolved;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

pub fn warn_of_files(point: &Path) {
    if !supervision::is_child()
        && let Some((point, Some(name))) = first_name(point)
    {
        tracing::warn!("{} is not empty, so the mount hides its files, such as {name:?}", point.display());
    }
}

/// [`protect`] for a command that has yet to check its settings, and may wait for long. It needs the paths `used`.
pub fn protect_early<'a>(point: &Path, used: impl IntoIterator<Item = &'a PathBuf>) {
    let Ok(real) = holdfast_fs_fuse::canonical(point) else { return };
    let is_needed =
        |path: &PathBuf| std::path::absolute(path).is_ok_and(|path| path.starts_with(point) || resolved(&path).starts_with(&real));

    if !supervision::is_child() && !used.into_iter().any(is_needed) {
        protect(point);
    }
}

/// A service makes an empty directory immutable, and leaves it so for the next boot.
pub fn protect(point: &Path) {
    if Record::of_process().is_some() {
        protect_if_empty(point);
    }
}

/// Makes the directory immutable if it is empty.
pub fn protect_if_empty(point: &Path) {
    if let Some((point, None)) = first_name(point)
        && let Err(error) = make_immutable(&point)
    {
        tracing::warn!("programs can write to {} while it is not mounted, because it cannot be made immutable: {error}", point.display());
    }
}

/// The canonical path of the directory, and a name in it. `None` if it cannot be examined.
fn first_name(point: &Path) -> Option<(PathBuf, Option<OsString>)> {
    // The startup reports an unusable point. A look into a FUSE mount or an automount point could wait for ever.
    let point = holdfast_fs_fuse::canonical(point).ok()?;
    let is_covered = |kind: &str| kind.starts_with("fuse") || kind == "autofs";
    if mounts().unwrap_or_default().iter().any(|mount| mount.at == point && is_covered(&mount.fs_type)) {
        return None;
    }

    let name = std::fs::read_dir(&point).ok()?.flatten().map(|entry| entry.file_name()).find(|name| name != "lost+found");
    Some((point, name))
}

fn make_immutable(dir: &Path) -> io::Result<()> {
    let dir = File::open(dir)?;
    if holdfast_fs_fuse::set_immutable(&dir, true)? { dir.sync_all() } else { Ok(()) }
}
