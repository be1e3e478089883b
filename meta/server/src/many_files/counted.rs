//! A file that counts its reads.

use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::{DomainId, File, Result};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, ThreadId};

pub(super) struct Counted {
    file: Arc<dyn File>,
    opener: ThreadId,
    reads: AtomicU64,
    of_other_threads: AtomicU64,
    in_flight: AtomicU64,
    /// The sum of `in_flight` at the start of each read.
    in_flight_sum: AtomicU64,
}

impl Counted {
    pub fn new(file: Arc<dyn File>) -> Self {
        let (reads, of_other_threads, in_flight, in_flight_sum) = Default::default();
        Self { file, opener: thread::current().id(), reads, of_other_threads, in_flight, in_flight_sum }
    }

    pub fn reset(&self) {
        [&self.reads, &self.of_other_threads, &self.in_flight_sum].into_iter().for_each(|count| count.store(0, Relaxed));
    }

    pub fn reads(&self) -> u64 {
        self.reads.load(Relaxed)
    }

    pub fn reads_of_other_threads(&self) -> u64 {
        self.of_other_threads.load(Relaxed)
    }

    pub fn mean_in_flight(&self) -> f64 {
        self.in_flight_sum.load(Relaxed) as f64 / self.reads() as f64
    }
}

impl File for Counted {
    fn read_at(&self, offset: u64, buf: AlignedBuf) -> BoxFuture<'_, Result<AlignedBuf>> {
        self.reads.fetch_add(1, Relaxed);
        self.of_other_threads.fetch_add((thread::current().id() != self.opener).into(), Relaxed);
        self.in_flight_sum.fetch_add(self.in_flight.fetch_add(1, Relaxed) + 1, Relaxed);
        Box::pin(async move {
            let read = self.file.read_at(offset, buf).await;
            self.in_flight.fetch_sub(1, Relaxed);
            read
        })
    }
    fn path(&self) -> &Path {
        self.file.path()
    }
    fn len(&self) -> Result<u64> {
        self.file.len()
    }
    fn set_len(&self, len: u64) -> Result<()> {
        self.file.set_len(len)
    }
    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        self.file.write_at(offset, parts)
    }
    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        self.file.flush()
    }
    fn flush_all(&self) -> BoxFuture<'_, Result<()>> {
        self.file.flush_all()
    }
    fn domain(&self) -> DomainId {
        self.file.domain()
    }
}
