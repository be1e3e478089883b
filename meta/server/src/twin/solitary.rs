//! A database file without copies, which can become a [`Twin`] while it serves.
//!
//! Until then every call goes straight to the file, so a host with one disk pays for none of a twin's threads.
//! No change is in flight while the twin takes the file, so its copies miss none.

use super::{Copies, Twin};
use crate::ballast::{Ballast, Cushioned};
use bytes::Bytes;
use futures::executor::block_on;
use futures::lock::Mutex;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::{Disk, DomainId, File, Result};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

pub(crate) struct Solitary {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    own: Cushioned,
    ballast_bytes: u64,
    copies: Copies,
    twin: OnceLock<Arc<Twin>>,
    /// Held for each change, and while the twin takes the file.
    changing: Mutex<()>,
    /// See [`Twin::keep_copies`].
    has_started: AtomicBool,
}

impl Solitary {
    pub fn new(disk: Arc<dyn Disk>, dir: &Path, own: Cushioned, ballast_bytes: u64, copies: Copies) -> Arc<Solitary> {
        let (twin, changing, has_started) = Default::default();
        Arc::new(Solitary { disk, dir: dir.into(), own, ballast_bytes, copies, twin, changing, has_started })
    }

    /// The startup is over, so the file may get copies.
    pub fn allow_copies(&self) {
        self.has_started.store(true, Ordering::Release);
    }

    pub fn twin(&self) -> Option<&Arc<Twin>> {
        self.twin.get()
    }

    pub fn ballast(&self) -> Arc<Ballast> {
        self.twin().map_or_else(|| self.own.ballast.clone(), |twin| twin.ballast())
    }

    /// Starts to keep copies in `dirs`, unless it does already. Blocks.
    pub fn become_twin(&self, dirs: Vec<PathBuf>) -> Result<()> {
        if self.twin().is_some() || !self.has_started.load(Ordering::Acquire) {
            return Ok(());
        }

        // Without directories it copies nothing before it has the file.
        let copies = Copies { dirs: Vec::new(), ..self.copies.clone() };
        let twin = Twin::open(self.disk.clone(), &self.dir, self.own.file.clone(), self.own.ballast.clone(), self.ballast_bytes, copies)?;
        twin.keep_copies()?;

        let _no_change = block_on(self.changing.lock());
        self.twin.get_or_init(|| twin).keep_in(dirs, &[]);
        Ok(())
    }

    fn current(&self) -> &dyn File {
        match self.twin() {
            Some(twin) => &**twin,
            None => &self.own,
        }
    }
}

impl File for Solitary {
    fn path(&self) -> &Path {
        self.own.path()
    }
    fn len(&self) -> Result<u64> {
        self.current().len()
    }
    fn set_len(&self, len: u64) -> Result<()> {
        let _changing = self.changing.try_lock().unwrap_or_else(|| block_on(self.changing.lock()));
        self.current().set_len(len)
    }
    fn read_at(&self, offset: u64, buf: AlignedBuf) -> BoxFuture<'_, Result<AlignedBuf>> {
        self.current().read_at(offset, buf)
    }
    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let _changing = self.changing.lock().await;
            self.current().write_at(offset, parts).await
        })
    }
    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        self.current().flush()
    }
    fn flush_all(&self) -> BoxFuture<'_, Result<()>> {
        self.current().flush_all()
    }
    fn domain(&self) -> DomainId {
        self.current().domain()
    }
}
