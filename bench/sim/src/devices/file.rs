//! A file of a device: what is done with it is counted and takes time.

use super::{Device, Fate, Power};
use crate::trace::Trace;
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::{DiskError, DomainId, File, Result};
use holdfast_objstore_base::units::BLOCK;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The metadata state's file: whoever reads it blocks.
const STATE_FILE: &str = "state.redb";

pub(crate) struct SeenFile(Arc<Inner>);

struct Inner {
    file: Arc<dyn File>,
    device: Arc<Device>,
    power: Arc<Power>,
    trace: Arc<Trace>,
    /// Its callers block.
    blocking: bool,
}

impl SeenFile {
    pub fn over(file: Arc<dyn File>, device: Arc<Device>, power: Arc<Power>, trace: Arc<Trace>) -> Arc<dyn File> {
        let blocking = file.path().ends_with(STATE_FILE);
        Arc::new(Self(Arc::new(Inner { file, device, power, trace, blocking })))
    }
}

fn is_of_osd(path: &Path) -> bool {
    path.iter().nth(1).is_some_and(|directory| directory == "osd")
}

/// The first bytes of the parts.
fn first(parts: Vec<Bytes>, mut bytes: usize) -> Vec<Bytes> {
    let mut kept = Vec::new();
    for part in parts {
        let n = part.len().min(bytes);
        bytes -= n;
        if n > 0 {
            kept.push(part.slice(..n));
        }
    }
    kept
}

impl Inner {
    async fn begin(&self, bytes: usize) {
        self.power.step();
        if !self.blocking {
            self.device.wait(bytes).await;
        }
    }

    fn end<T>(&self, what: &str, result: Result<T>) -> Result<T> {
        self.power.step();
        if let Err(e) = &result
            && !self.power.is_off()
        {
            self.trace.note(format_args!("{what} d{}: {e}", self.device.number));
        }
        result
    }

    /// Writing through also takes the time of a flush, but makes no earlier write stable.
    async fn write(self: Arc<Self>, offset: u64, parts: Vec<Bytes>, is_through: bool) -> Result<()> {
        let bytes: usize = parts.iter().map(Bytes::len).sum();
        self.begin(bytes).await;
        if is_through {
            self.begin(0).await;
        }

        let (offset, parts) = match if self.blocking { Fate::Done } else { self.device.fate() } {
            Fate::Done => (offset, parts),
            Fate::Lost => (offset, Vec::new()),
            Fate::Short(mille) => (offset, first(parts, bytes / BLOCK * mille as usize / 1000 * BLOCK)),
            Fate::Astray(blocks) => (offset + blocks * BLOCK as u64, parts),
        };
        let done = match (parts.is_empty(), is_through) {
            (true, _) => Ok(()),
            (false, true) => self.file.write_through_at(offset, parts).await,
            (false, false) => self.file.write_at(offset, parts).await,
        };
        self.end("write", done)
    }

    /// Runs where it is polled; on a task when it takes time, so that it goes on when nobody waits any more.
    async fn carried<T: Send + 'static>(self: Arc<Self>, work: impl Future<Output = Result<T>> + Send + 'static) -> Result<T> {
        if self.blocking {
            return work.await;
        }
        match tokio::spawn(work).await {
            Ok(done) => done,
            Err(_) => Err(DiskError::Io { call: "wait", path: self.file.path().to_path_buf(), errno: libc::EIO }),
        }
    }
}

impl File for SeenFile {
    fn path(&self) -> &Path {
        self.0.file.path()
    }
    fn len(&self) -> Result<u64> {
        self.0.file.len()
    }
    fn set_len(&self, len: u64) -> Result<()> {
        self.0.power.step();
        self.0.file.set_len(len)
    }
    fn read_at(&self, offset: u64, buf: AlignedBuf) -> BoxFuture<'_, Result<AlignedBuf>> {
        Box::pin(async move {
            self.0.begin(buf.len()).await;
            let elsewhere = offset + self.0.device.misreads() * BLOCK as u64;
            let there = elsewhere + buf.len() as u64 <= self.0.file.len().unwrap_or(0);
            let got = self.0.file.read_at(if there && !self.0.blocking { elsewhere } else { offset }, buf).await;
            self.0.end("read", got)
        })
    }
    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.0.clone().carried(self.0.clone().write(offset, parts, false)))
    }
    fn write_through_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.0.clone().carried(self.0.clone().write(offset, parts, true)))
    }
    /// Every second device offers it.
    fn writes_through(&self) -> bool {
        self.0.device.number % 2 == 1 && is_of_osd(self.path())
    }
    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.0.begin(0).await;
            let done = self.0.file.flush().await;
            self.0.end("flush", done)
        })
    }
    fn flush_all(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.0.begin(0).await;
            let done = self.0.file.flush_all().await;
            self.0.end("flush_all", done)
        })
    }
    fn allocate(&self, offset: u64, len: u64) -> Result<()> {
        self.0.power.step();
        if is_of_osd(self.path()) && self.0.device.full.load(Ordering::Relaxed) && self.allocated()? < offset + len {
            return Err(DiskError::Io { call: "fallocate", path: self.path().to_path_buf(), errno: libc::ENOSPC });
        }
        self.0.file.allocate(offset, len)
    }
    fn deallocate(&self, offset: u64, len: u64) -> Result<()> {
        self.0.power.step();
        self.0.file.deallocate(offset, len)
    }
    fn allocated(&self) -> Result<u64> {
        self.0.file.allocated()
    }
    fn domain(&self) -> DomainId {
        self.0.file.domain()
    }
}
