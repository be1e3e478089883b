//! A file that counts its reads. It uses the kernel's cache and ignores flushes, which saves time and changes no count.

use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::{DiskError, DomainId, File, Result};
use std::future::ready;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, ThreadId};

pub(super) struct Counted {
    file: std::fs::File,
    path: PathBuf,
    opener: ThreadId,
    reads: AtomicU64,
    of_other_threads: AtomicU64,
}

impl Counted {
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = std::fs::File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        Ok(Self { file, path: path.into(), opener: thread::current().id(), reads: AtomicU64::new(0), of_other_threads: AtomicU64::new(0) })
    }

    pub fn reset(&self) {
        self.reads.store(0, Relaxed);
        self.of_other_threads.store(0, Relaxed);
    }

    pub fn reads(&self) -> u64 {
        self.reads.load(Relaxed)
    }

    pub fn reads_of_other_threads(&self) -> u64 {
        self.of_other_threads.load(Relaxed)
    }

    fn named<T>(&self, call: &'static str, result: io::Result<T>) -> Result<T> {
        result.map_err(|error| DiskError::Io { call, path: self.path.clone(), errno: error.raw_os_error().unwrap_or(libc::EIO) })
    }
}

impl File for Counted {
    fn read_at(&self, offset: u64, mut buf: AlignedBuf) -> BoxFuture<'_, Result<AlignedBuf>> {
        self.reads.fetch_add(1, Relaxed);
        self.of_other_threads.fetch_add((thread::current().id() != self.opener).into(), Relaxed);
        let read = self.named("read", self.file.read_exact_at(&mut buf, offset));
        Box::pin(ready(read.map(|()| buf)))
    }
    fn path(&self) -> &Path {
        &self.path
    }
    fn len(&self) -> Result<u64> {
        Ok(self.named("stat", self.file.metadata())?.len())
    }
    fn set_len(&self, len: u64) -> Result<()> {
        self.named("truncate", self.file.set_len(len))
    }
    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        let end = parts.iter().try_fold(offset, |at, part| self.file.write_all_at(part, at).map(|()| at + part.len() as u64));
        Box::pin(ready(self.named("write", end).map(drop)))
    }
    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(ready(Ok(())))
    }
    fn flush_all(&self) -> BoxFuture<'_, Result<()>> {
        self.flush()
    }
    fn domain(&self) -> DomainId {
        DomainId(0)
    }
}
