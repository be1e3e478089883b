//! Bugs between a program and its mount.

use super::Bug;
use crate::clients::Machine;
use crate::search::files::buffered;
use holdfast_fs_vfs::{Config, CopyArgs, Error, HandleId, NodeId, ReadArgs, Vfs};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const PIECE_BYTES: u64 = 128 << 10;

pub struct Calls {
    bug: Option<Bug>,
    /// The mounts that a fault has struck since the last healing, and before it.
    struck: RefCell<BTreeSet<usize>>,
    healed: RefCell<BTreeSet<usize>>,
    /// The error of all writes, and when it ends.
    refusal: Cell<Option<(Error, Instant)>>,
}

impl Calls {
    pub fn new(bug: Option<Bug>) -> Calls {
        Calls { bug, struck: RefCell::default(), healed: RefCell::default(), refusal: Cell::default() }
    }

    pub fn drops_when_full(&self) -> bool {
        self.bug == Some(Bug::DroppedWhenFull)
    }

    pub fn writes_late(&self) -> bool {
        self.bug == Some(Bug::LateWrite)
    }

    /// The settings of a mount that has archives, with a bug in them.
    pub fn with_archives(&self, config: Config, machine: Arc<Machine>) -> Config {
        if self.bug == Some(Bug::NoArchive) {
            return config;
        }
        Config { archives: Some(machine), returns_unchecked: self.bug == Some(Bug::UncheckedReturn), ..config }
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

    /// A program has deleted a file whose room it would otherwise be refused with `error`.
    pub fn note_deletion(&self, error: Error) {
        if self.bug == Some(Bug::DeletedFilesCount) {
            self.refusal.set(Some((error, Instant::now() + Duration::from_secs(2))));
        }
    }

    pub fn check_write(&self, vfs: &Vfs) -> Result<(), Error> {
        if let Some((error, _)) = self.refusal.get().filter(|(_, end)| Instant::now() < *end) {
            return Err(error);
        }
        if self.bug != Some(Bug::FullAtHalf) {
            return Ok(());
        }
        let space = vfs.statfs();
        if space.blocks - space.bfree >= space.bavail { Err(Error::NoSpace) } else { Ok(()) }
    }

    pub async fn after_refusal(&self) {
        if self.bug == Some(Bug::LateRefusal) {
            tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        }
    }

    pub async fn copy_file_range(&self, vfs: &Vfs, [from, to]: [NodeId; 2], args: CopyArgs) -> Result<u64, Error> {
        if self.bug != Some(Bug::UnsharedCopy) {
            return vfs.copy_file_range(args).await;
        }

        for done in (0..args.len).step_by(PIECE_BYTES as usize) {
            let len = PIECE_BYTES.min(args.len - done) as u32;
            let data = Box::pin(vfs.read(ReadArgs { node: from, handle: args.from, offset: args.from_offset + done, len })).await?;
            Box::pin(vfs.write(buffered(to, args.to, args.to_offset + done, data.concat().into()))).await?;
        }
        Ok(args.len)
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
