//! The loads of a measurement. A step returns only when all of its requests have ended, also after an error.

use super::{Error, Scratch, Speeds};
use bytes::Bytes;
use futures::future::join_all;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::{self, Disk};
use holdfast_objstore_base::exec;
use holdfast_objstore_base::rng::Rng;
use holdfast_objstore_base::units::{BLOCK, MIB};
use std::cell::{Cell, RefCell};
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

const STREAM_BYTES: u64 = MIB;
/// It covers a volume of 4 GB/s that answers in 2 ms.
const STREAM_DEPTH: usize = 8;
const RANDOM_DEPTH: usize = 32;
const SMALL_BYTES: u64 = BLOCK as u64;
/// Latencies that a step keeps for its median.
const LATENCIES_MAX: usize = 1 << 16;
/// The check takes the log's lock, which clients need too.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// A metadata log on a fuller filesystem is left alone.
const LOG_FREE_BYTES_MIN: u64 = 64 * MIB;

pub(crate) struct Steps<'a> {
    scratch: &'a Scratch<'a>,
    time: Duration,
    /// An error ends the measurement.
    check: &'a dyn Fn() -> Result<(), Error>,
    /// Random, so that no device can compress it.
    data: Bytes,
}

struct Tally {
    requests: u64,
    elapsed: Duration,
    median: Duration,
}

impl Tally {
    fn per_second(&self, each: u64) -> u64 {
        ((self.requests * each) as f64 / self.elapsed.as_secs_f64().max(1e-9)) as u64
    }
}

/// The median time of a durable 4 KiB write in a directory. It blocks between its requests.
pub async fn durable_write_time(disk: &dyn Disk, dir: &Path, time: Duration) -> Result<Duration, Error> {
    if disk.space(dir)?.free < LOG_FREE_BYTES_MIN {
        return Err(Error::NoSpace);
    }

    let scratch = Scratch::create(disk, dir, STREAM_BYTES, false)?;
    let always = || Ok(());
    let steps = Steps::new(&scratch, time, &always);
    exec::background(async {
        steps.write(0, STREAM_BYTES).await?;
        scratch.file.flush_all().await?;
        steps.durable_writes(STREAM_BYTES).await
    })
    .await
}

impl<'a> Steps<'a> {
    /// Each step lasts for `time`, and makes at least as many requests as it has in flight.
    pub fn new(scratch: &'a Scratch<'a>, time: Duration, check: &'a dyn Fn() -> Result<(), Error>) -> Steps<'a> {
        let mut data = AlignedBuf::zeroed(STREAM_BYTES as usize);
        Rng::new(0).fill(&mut data);
        Steps { scratch, time, check, data: data.freeze() }
    }

    /// Leaves the date and the node's times empty.
    pub async fn run(&self) -> Result<Speeds, Error> {
        // The flush counts, or the drive's cache would.
        let begun = Instant::now();
        let fill = self.repeat(STREAM_DEPTH, async |n: u64| self.write(n * STREAM_BYTES % self.scratch.bytes, STREAM_BYTES).await).await?;
        self.scratch.file.flush_all().await?;
        let fill = Tally { elapsed: begun.elapsed(), ..fill };

        // A filesystem answers reads of unwritten blocks itself.
        let written = self.scratch.bytes.min(fill.requests * STREAM_BYTES);
        let random_read = async |n: u64| self.read(Rng::new(n).below(written / SMALL_BYTES) * SMALL_BYTES, SMALL_BYTES).await;
        let stream = self.repeat(STREAM_DEPTH, async |n: u64| self.read(n * STREAM_BYTES % written, STREAM_BYTES).await).await?;
        let queued = self.repeat(RANDOM_DEPTH, &random_read).await?;
        let read = self.repeat(1, async |n: u64| random_read(queued.requests + n).await).await?;

        let write = self.repeat(1, async |n: u64| self.write(n * SMALL_BYTES % written, SMALL_BYTES).await).await?;
        self.scratch.file.flush_all().await?;
        let durable_write = self.durable_writes(written).await?;

        Ok(Speeds {
            write_bytes_per_second: fill.per_second(STREAM_BYTES),
            read_bytes_per_second: stream.per_second(STREAM_BYTES),
            reads_per_second: queued.per_second(1),
            read: read.median,
            write: write.median,
            durable_write,
            ..Speeds::default()
        })
    }

    async fn durable_writes(&self, written: u64) -> Result<Duration, Error> {
        let write = async |n: u64| self.scratch.file.write_through_at(n * SMALL_BYTES % written, vec![self.data.slice(..BLOCK)]).await;
        Ok(self.repeat(1, write).await?.median)
    }

    async fn write(&self, offset: u64, bytes: u64) -> disk::Result<()> {
        self.scratch.file.write_at(offset, vec![self.data.slice(..bytes as usize)]).await
    }

    async fn read(&self, offset: u64, bytes: u64) -> disk::Result<()> {
        if let Some(dropped) = self.scratch.file.drop_cached(offset, bytes) {
            dropped.await;
        }
        self.scratch.file.read_at(offset, AlignedBuf::for_overwrite(bytes as usize)).await.map(drop)
    }

    /// Keeps `depth` requests in flight. They are numbered from zero.
    async fn repeat(&self, depth: usize, request: impl AsyncFn(u64) -> disk::Result<()>) -> Result<Tally, Error> {
        (self.check)()?;
        let begun = Instant::now();
        let (requests, checked) = (Cell::new(0), Cell::new(begun));
        let (latencies, failure) = (RefCell::new(Vec::new()), RefCell::new(None));

        let one = async || {
            let sent = Instant::now();
            request(requests.replace(requests.get() + 1)).await?;
            if latencies.borrow().len() < LATENCIES_MAX {
                latencies.borrow_mut().push(sent.elapsed());
            }
            if checked.get().elapsed() >= CHECK_INTERVAL {
                checked.set(Instant::now());
                (self.check)()?;
            }
            Ok::<(), Error>(())
        };
        let worker = async || {
            loop {
                if let Err(error) = one().await {
                    failure.borrow_mut().get_or_insert(error);
                }
                if failure.borrow().is_some() || begun.elapsed() >= self.time {
                    return;
                }
            }
        };
        join_all((0..depth).map(|_| worker())).await;

        let elapsed = begun.elapsed();
        if let Some(error) = failure.take() {
            return Err(error);
        }
        let mut latencies = latencies.take();
        latencies.sort_unstable();
        Ok(Tally { requests: requests.get(), elapsed, median: latencies[latencies.len() / 2] })
    }
}
