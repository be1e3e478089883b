//! Bugs between a program and its mount.

use super::Bug;
use holdfast_fs_vfs::{Error, HandleId, Vfs};
use std::cell::RefCell;
use std::collections::BTreeSet;

pub struct Calls {
    bug: Option<Bug>,
    /// The mounts that a fault has struck since the last healing, and before it.
    struck: RefCell<BTreeSet<usize>>,
    healed: RefCell<BTreeSet<usize>>,
}

impl Calls {
    pub fn new(bug: Option<Bug>) -> Calls {
        Calls { bug, struck: RefCell::default(), healed: RefCell::default() }
    }

    pub fn drops_when_full(&self) -> bool {
        self.bug == Some(Bug::DroppedWhenFull)
    }

    pub fn strike(&self, mount: usize) {
        self.struck.borrow_mut().insert(mount);
    }

    pub fn heal(&self) {
        self.healed.borrow_mut().extend(self.struck.take());
    }

    pub fn check_call(&self, mount: usize) -> Result<(), Error> {
        let struck = self.struck.borrow();
        match self.bug {
            Some(Bug::BystanderError) if !struck.is_empty() && !struck.contains(&mount) => Err(Error::Io),
            Some(Bug::ErrorAfterHealing) if self.healed.borrow().contains(&mount) => Err(Error::Io),
            _ => Ok(()),
        }
    }

    pub fn check_write(&self, vfs: &Vfs) -> Result<(), Error> {
        if self.bug != Some(Bug::FullAtHalf) {
            return Ok(());
        }
        let space = vfs.statfs();
        if space.blocks - space.bfree >= space.bavail { Err(Error::NoSpace) } else { Ok(()) }
    }

    pub async fn before_unlink(&self, vfs: &Vfs) {
        if self.bug == Some(Bug::UnlinkAwaitsSpace) {
            let _ = Box::pin(vfs.syncfs()).await;
        }
    }

    pub async fn before_close(&self, vfs: &Vfs, handle: HandleId) {
        // If every close synced, no data would be left in the queue.
        if self.bug == Some(Bug::OvertakingSync) && handle.0.is_multiple_of(2) && self.struck.borrow().is_empty() {
            let _ = Box::pin(vfs.fsync(handle, false)).await;
        }
    }
}
