//! The task that opens the cache's files, writes the queue, and watches the disk.
//!
//! Its calls may block or hang, so it has a thread of its own and holds no lock during one. After a failure it opens the files again.

use super::format::{PAGE_BYTES, Record, SEGMENT_BYTES};
use super::index::Index;
use super::status::Problem;
use super::{Contents, DISK_TIMEOUT, DiskCache, Health, Queued, queue_key};
use futures::future::join;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::{self, Disk, DiskError, File, Open};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

pub const DATA_FILE: &str = "data";
pub const INDEX_FILE: &str = "index";

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A disk that has failed or stalled is left alone for this long.
const RETRY_AFTER: Duration = Duration::from_secs(3);
/// After an idle time, small records gather for this long and then share one write.
const GATHER_FOR: Duration = Duration::from_millis(2);
/// The index is read 4 MiB at a time.
const LOAD_PAGES: usize = 1024;
/// The cache leaves one of this many parts of its filesystem free, up to the limit below. The metadata may be there too.
const RESERVE_PARTS: u64 = 20;
const RESERVE_BYTES_MAX: u64 = 4 << 30;

/// Where the files are.
pub trait Directory: Send {
    /// Creates the directory if it is missing, and takes it for this process. Returns its path, or the reason. Blocks.
    fn claim(&mut self) -> Result<PathBuf, String>;
}

struct Files<'a> {
    disk: &'a dyn Disk,
    dir: PathBuf,
    data: Arc<dyn File>,
    index: Arc<dyn File>,
}

/// Consecutive queued records of one segment.
struct Batch {
    queued: Vec<Arc<Queued>>,
    /// The entries of the segment's index page, or `None` if the segment has been given up meanwhile.
    records: Option<Vec<Record>>,
}

/// The path in the error is not the one that the user gave.
pub(super) fn failure(error: DiskError) -> Problem {
    let health = if error.is_no_space() { Health::Full } else { Health::Failing };
    health.because(format!("its disk reports: {}", std::io::Error::from_raw_os_error(error.errno())))
}

/// The first page of the index is its header.
fn page_offset(segment: usize) -> u64 {
    (segment as u64 + 1) * PAGE_BYTES as u64
}

impl DiskCache {
    /// Runs until it is dropped.
    pub async fn run(&self, disk: &dyn Disk, directory: &mut dyn Directory) -> Infallible {
        loop {
            let Err(problem) = self.open_and_serve(disk, directory).await;
            let closed = std::mem::replace(&mut self.state.lock().contents, Err(problem.clone()));
            drop(closed);
            self.metrics.errors.inc();
            self.metrics.used_bytes.set(0);
            self.report(problem);
            self.progress.tell(|count| *count += 1);
            sleep(RETRY_AFTER).await;
        }
    }

    async fn open_and_serve(&self, disk: &dyn Disk, directory: &mut dyn Directory) -> Result<Infallible, Problem> {
        let dir = directory.claim().map_err(|why| Health::Failing.because(why))?;
        let open = |name| disk.open(&dir.join(name), Open::Create).map_err(failure);
        let files = Files { disk, data: open(DATA_FILE)?, index: open(INDEX_FILE)?, dir };
        let mut index = self.load(&files).await.map_err(failure)?;
        index.allow_segments(files.segments_with_space().map_err(failure)?);
        self.metrics.used_bytes.set(index.bytes() as i64);
        {
            let mut state = self.state.lock();
            (state.contents, state.stalled_since) = (Ok(Contents { data: files.data.clone(), index, queue: BTreeMap::new() }), None);
        }
        self.progress.tell(|count| *count += 1);
        loop {
            self.write_queue(&files, Instant::now() + CHECK_INTERVAL).await.map_err(failure)?;
            self.check(&files).await?;
        }
    }

    /// Gives the files their sizes, and reads the index. It reads no data.
    async fn load(&self, files: &Files<'_>) -> disk::Result<Index> {
        let stored_pages = (files.index.len()? / PAGE_BYTES as u64).saturating_sub(1) as usize;
        let segments = self.limits.segments.min(stored_pages).min((files.data.len()? / SEGMENT_BYTES) as usize);
        let mut index = Index::new(self.limits);
        for first in (0..segments).step_by(LOAD_PAGES) {
            let buffer = AlignedBuf::for_overwrite(LOAD_PAGES.min(segments - first) * PAGE_BYTES);
            let pages = files.index.read_at(page_offset(first), buffer).await?;
            for (page, number) in pages.chunks(PAGE_BYTES).zip(first as u32..) {
                self.format.decode_page(page).into_iter().for_each(|(generation, records)| index.restore(number, generation, records));
            }
        }
        // This drops the pages of truncated segments, and all data of another cluster.
        let kept = if index.bytes() == 0 { 0 } else { segments };
        files.index.set_len(page_offset(kept))?;
        files.data.set_len(kept as u64 * SEGMENT_BYTES)?;
        // Both files are sparse. A write that extended one would keep reads of it waiting.
        files.index.set_len(self.limits.index_file_bytes())?;
        files.data.set_len(self.limits.data_file_bytes())?;
        Ok(if kept == 0 { Index::new(self.limits) } else { index })
    }

    /// Starts writes until `end` or a failure, and returns when none is in flight.
    /// Several segments are written at once, so the disk works while the next batch is encoded.
    async fn write_queue(&self, files: &Files<'_>, end: Instant) -> disk::Result<()> {
        let (mut writes, mut busy_segments, mut result) = (FuturesUnordered::new(), Vec::new(), Ok(()));
        loop {
            let may_start = result.is_ok() && Instant::now() < end;
            while may_start
                && busy_segments.len() < self.limits.writes
                && let Some(batch) = self.next_batch(&busy_segments)
            {
                let segment = batch.queued[0].location.segment;
                busy_segments.push(segment);
                writes.push(async move { (segment, self.write_batch(files, batch).await) });
            }
            if let Some((segment, written)) = writes.next().await {
                busy_segments.retain(|busy| *busy != segment);
                result = result.and(written);
            } else if may_start && timeout_at(end, self.queued.notified()).await.is_ok() {
                sleep(GATHER_FOR).await;
            } else {
                return result;
            }
        }
    }

    /// Writes the records and their index page, and removes them from the queue.
    async fn write_batch(&self, files: &Files<'_>, Batch { queued: batch, records }: Batch) -> disk::Result<()> {
        let first = batch[0].location;
        let written = match records {
            Some(records) => self.write_records(files, &batch, &records).await,
            None => Ok(()),
        };
        let allowed = (first.record.page == 0).then(|| files.segments_with_space()).transpose()?;

        if let Ok(contents) = &mut self.state.lock().contents {
            batch.iter().for_each(|queued| drop(contents.queue.remove(&queue_key(&queued.location))));
            allowed.into_iter().for_each(|count| contents.index.allow_segments(count));
            if written.is_err() {
                contents.index.discard(&first);
            }
            self.metrics.used_bytes.set(contents.index.bytes() as i64);
        }

        drop(batch);
        self.progress.tell(|count| *count += 1);

        match written {
            // The other segments are still readable.
            Err(error) if error.is_no_space() => {
                self.metrics.errors.inc();
                self.report(failure(error));
                Ok(())
            }
            written => written,
        }
    }

    /// A segment has only one write in flight. Otherwise older data or an older index page could replace a newer one.
    fn next_batch(&self, busy_segments: &[u32]) -> Option<Batch> {
        let state = self.state.lock();
        let Contents { queue, index, .. } = state.contents.as_ref().ok()?;
        let generation = queue.values().find(|queued| !busy_segments.contains(&queued.location.segment))?.location.generation;
        let queued = Vec::from_iter(queue.range((generation, 0)..=(generation, u16::MAX)).map(|(_, queued)| queued.clone()));
        let records = index.records_through(&queued.last()?.location).map(<[Record]>::to_vec);
        Some(Batch { queued, records })
    }

    async fn write_records(&self, files: &Files<'_>, batch: &[Arc<Queued>], records: &[Record]) -> disk::Result<()> {
        let (first, last) = (batch[0].location, batch[batch.len() - 1].location);
        let offset = |page: u16| usize::from(page - first.record.page) * PAGE_BYTES;
        let (mut buffer, mut filled) = (AlignedBuf::for_overwrite(offset(last.record.end_page())), 0);
        for queued in batch {
            let record = &queued.location.record;
            assert_eq!(offset(record.page), filled, "a batch has no gaps");
            filled = offset(record.end_page());
            self.format.encode_record(&queued.stripe, record, &queued.data, &mut buffer[offset(record.page)..filled]);
        }
        let start = u64::from(first.segment) * SEGMENT_BYTES + u64::from(first.record.page) * PAGE_BYTES as u64;
        let page = self.format.encode_page(first.generation, records);
        let writes =
            join(files.data.write_at(start, vec![buffer.freeze()]), files.index.write_at(page_offset(first.segment as usize), vec![page]));
        let (data, page) = writes.await;
        data.and(page)?;
        self.metrics.written_bytes.inc_by(batch.iter().map(|queued| u64::from(queued.location.record.bytes)).sum());
        Ok(())
    }

    async fn check(&self, files: &Files<'_>) -> Result<(), Problem> {
        for (file, bytes) in [(&files.data, self.limits.data_file_bytes()), (&files.index, self.limits.index_file_bytes())] {
            // An open file would keep working, and its space would never return.
            if !files.disk.exists(file.path()) {
                return Err(Health::Damaged.because("its files were deleted, so it starts again empty"));
            }
            if file.len().map_err(failure)? < bytes {
                return Err(Health::Damaged.because("its files were truncated"));
            }
        }
        let stalled_since = self.state.lock().stalled_since;
        if stalled_since.is_some_and(|since| since.elapsed() >= RETRY_AFTER) {
            let is_prompt = self.probe(files).await.map_err(failure)?;
            self.state.lock().stalled_since = (!is_prompt).then(Instant::now);
        }
        let allowed = files.segments_with_space().map_err(failure)?;
        let mut state = self.state.lock();
        if let Ok(contents) = &mut state.contents {
            contents.index.allow_segments(allowed);
            self.metrics.used_bytes.set(contents.index.bytes() as i64);
        }
        self.metrics.impaired.set(self.problem(&state).is_some().into());
        Ok(())
    }

    /// Writes and reads the header page. Returns whether the disk was quick.
    async fn probe(&self, files: &Files<'_>) -> disk::Result<bool> {
        let begun = Instant::now();
        files.index.write_at(0, vec![self.format.encode_page(0, &[])]).await?;
        files.index.read_at(0, AlignedBuf::for_overwrite(PAGE_BYTES)).await?;
        Ok(begun.elapsed() < DISK_TIMEOUT / 4)
    }
}

impl Files<'_> {
    /// The segments that the data file may have without taking the filesystem's reserve.
    fn segments_with_space(&self) -> disk::Result<usize> {
        let space = self.disk.space(&self.dir)?;
        let spare = space.free.saturating_sub((space.total / RESERVE_PARTS).min(RESERVE_BYTES_MAX));
        Ok(((self.data.allocated()? + spare) / SEGMENT_BYTES) as usize)
    }
}
