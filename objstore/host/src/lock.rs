//! One live process per data folder.

use crate::layout::LOCK;
use anyhow::{Context, bail};
use parking_lot::Mutex;
use std::fs::{File, OpenOptions};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// Held for the life of the process; the kernel drops it with the process, however that ends.
pub struct Lock {
    _file: File,
}

/// Locks a data folder, which must exist.
pub fn take(dir: &Path) -> anyhow::Result<Lock> {
    let path = dir.join(LOCK);
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .with_context(|| format!("cannot open {}", path.display()))?;
    // SAFETY: a plain call on a descriptor that lives for the call.
    if unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) } != 0 {
        bail!("{} is in use by a running holdfast process; stop it first", dir.display());
    }
    Ok(Lock { _file: file })
}

/// The locks of a process: folders come and go while it runs.
#[derive(Default)]
pub struct Locks(Mutex<Vec<(PathBuf, Lock)>>);

impl Locks {
    /// Locks a data folder, which must exist, if this process has not.
    pub fn take(&self, dir: &Path) -> anyhow::Result<()> {
        let mut locks = self.0.lock();
        if !locks.iter().any(|(d, _)| d == dir) {
            locks.push((dir.to_path_buf(), take(dir)?));
        }
        Ok(())
    }

    /// Lets go of a folder, so that its filesystem can be unmounted.
    pub fn release(&self, dir: &Path) {
        self.0.lock().retain(|(d, _)| d != dir);
    }
}

/// Whether a live process holds the folder; for checks before anything is written.
pub fn is_held(dir: &Path) -> bool {
    let Ok(file) = File::open(dir.join(LOCK)) else { return false };
    // SAFETY: as above.
    unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_SH | libc::LOCK_NB) != 0 }
}
