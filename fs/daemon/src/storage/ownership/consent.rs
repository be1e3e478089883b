//! Decides whether root's files in a user's directory may go to that user.
//!
//! The user can replace `lock` and the cluster file, so a cluster of root can be made to look like the user's own. No file proves anything.
//! Before root writes to a user's cluster, it therefore marks each directory with an attribute that only root can set.

use super::handover::secret_of_root;
use super::owner::{Owner, service_uid};
use anyhow::{Context, bail};
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_host::layout;
use std::ffi::{CStr, CString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Its value is the user's id.
const MARK: &CStr = c"trusted.holdfast.run-for";

/// Refuses a directory whose handover would show the owner a file that root may not have written for that user.
/// Everything in the directories of the packaged service is meant for it.
pub(super) fn check(dir: &Path, owner: &Owner) -> anyhow::Result<()> {
    if Some(owner.uid) == service_uid() || !belongs_to(dir, owner) || is_marked(dir, owner) {
        return Ok(());
    }

    // A startup goes on without a failed disk, on which no file can change its owner.
    let secret = secret_of_root(dir).or_else(|error| if layout::takes_no_writes(dir) { Ok(None) } else { Err(error) });
    let Some(file) = secret.with_context(|| format!("cannot list the files in {}", dir.display()))? else { return Ok(()) };
    let (word, dir, file, uid) = (shell_word(dir), dir.display(), file.display(), owner.uid);
    bail!(
        "{dir} looks like a cluster of user {uid}, but {file} is root's; if the cluster is that user's, run `chown -R {uid} {word}`; \
         if it is root's, that user may have replaced its files; nothing was changed"
    )
}

/// Call it after [`check`]. Without a mark, only this process returns its files.
pub(super) fn mark(dir: &Path, owner: &Owner) {
    let Some(path) = c_path(dir).filter(|_| belongs_to(dir, owner)) else { return };
    let value = owner.uid.to_string();
    // SAFETY: both strings end with a zero, and `value` has the stated length.
    unsafe { libc::setxattr(path.as_ptr(), MARK.as_ptr(), value.as_ptr().cast(), value.len(), 0) };
}

/// Marks a directory that joins the `others`, if root runs in those for its owner.
pub(crate) fn mark_like(dir: &Path, others: &[PathBuf]) {
    let Some(owner) = Owner::of_directory(dir) else { return };
    if others.iter().any(|other| is_marked(other, &owner)) && check(dir, &owner).is_ok() {
        mark(dir, &owner);
    }
}

/// For a directory that holds root's own cluster.
pub(crate) fn unmark(dir: &Path) {
    let Some(path) = c_path(dir) else { return };
    // SAFETY: both strings end with a zero.
    unsafe { libc::removexattr(path.as_ptr(), MARK.as_ptr()) };
}

fn is_marked(dir: &Path, owner: &Owner) -> bool {
    let (Some(path), mut value) = (c_path(dir), [0u8; 16]) else { return false };
    // SAFETY: both strings end with a zero, and `value` has the stated length.
    let len = unsafe { libc::getxattr(path.as_ptr(), MARK.as_ptr(), value.as_mut_ptr().cast(), value.len()) };
    usize::try_from(len).is_ok_and(|len| value[..len] == *owner.uid.to_string().as_bytes())
}

fn belongs_to(dir: &Path, owner: &Owner) -> bool {
    dir.metadata().is_ok_and(|found| found.uid() == owner.uid.as_raw())
}

fn c_path(dir: &Path) -> Option<CString> {
    CString::new(dir.as_os_str().as_bytes()).ok()
}
