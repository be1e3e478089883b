//! A read cache on a local disk, between the read-ahead and the OSDs or the store.
//!
//! It holds only copies of immutable stripes, so it needs no invalidation and no flush. Every block is verified when it is read, and
//! any failure becomes a miss. Readers use the disk from their own threads, with a time limit. All other calls are the [`keeper`]'s.
//! docs/design/data-path.md has the design.

mod format;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod history;
mod index;
mod keeper;
mod limits;
mod metrics;
mod read;
mod status;

pub use format::{Cipher, Ciphers, SEAL_BYTES};
pub use keeper::{DATA_FILE, Directory, INDEX_FILE};
pub use metrics::Metrics;
pub use status::{Health, Status};

use bytes::Bytes;
use format::Format;
use holdfast_objstore_base::disk::File;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::StripeMeta;
use index::{Index, Location};
use limits::Limits;
use parking_lot::Mutex;
use status::Problem;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

/// Three segments.
pub const SIZE_MIN: u64 = 16 << 20;
/// A reader waits this long for the disk. A busy hard disk answers sooner.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);
/// The status shows a problem for this long after it last occurred.
const PROBLEM_SHOWN_FOR: Duration = Duration::from_secs(60);
/// Warming ends this long after its last renewal, in case its command was killed.
const WARMING_LEASE: Duration = Duration::from_secs(5);
/// Longer than a request to a distant store, so that a cold reader keeps its long read-ahead.
const MISSED_LATELY: Duration = Duration::from_secs(1);

pub struct Config {
    /// The directory as the user named it.
    pub name: String,
    pub size_bytes: u64,
    /// The value of `--memory`.
    pub memory_bytes: u64,
    pub cluster: u128,
    pub ciphers: Option<Ciphers>,
}

pub struct DiskCache {
    name: String,
    size_bytes: u64,
    limits: Limits,
    format: Format,
    metrics: Metrics,
    state: Mutex<State>,
    /// One permit per byte of the write queue.
    queue_space: Arc<Semaphore>,
    queued: Notify,
    /// Counts the keeper's finished writes and attempts to open the files.
    progress: Told<u64>,
}

struct State {
    /// The error is the reason why the files are closed.
    contents: Result<Contents, Problem>,
    /// Since when the disk is overdue. Readers avoid it until the keeper's probe succeeds.
    stalled_since: Option<Instant>,
    /// Until then, readers do not wait for space in the queue.
    skips_until: Option<Instant>,
    /// The first and the latest of a series of waits for space in the queue.
    waits: Option<(Instant, Instant)>,
    missed_at: Option<Instant>,
    recent_problem: Option<(Problem, Instant)>,
    /// The ends of the leases of `holdfast cache warm`.
    warming: BTreeMap<u64, Instant>,
}

struct Contents {
    data: Arc<dyn File>,
    index: Index,
    /// Records that are in the index and not yet on the disk, by [`queue_key`]. Writes start in that order.
    queue: BTreeMap<(u64, u16), Arc<Queued>>,
}

struct Queued {
    stripe: Arc<StripeMeta>,
    location: Location,
    data: Vec<Bytes>,
    _space: Arc<OwnedSemaphorePermit>,
}

fn queue_key(location: &Location) -> (u64, u16) {
    (location.generation, location.record.page)
}

impl State {
    /// `None` while readers must avoid the disk.
    fn usable(&mut self) -> Option<&mut Contents> {
        self.contents.as_mut().ok().filter(|_| self.stalled_since.is_none())
    }

    fn is_warming(&self) -> bool {
        self.warming.values().any(|end| Instant::now() < *end)
    }

    fn recent_problem(&self) -> Option<&Problem> {
        self.recent_problem.as_ref().filter(|(_, at)| at.elapsed() < PROBLEM_SHOWN_FOR).map(|(problem, _)| problem)
    }
}

impl DiskCache {
    /// Every read misses until [`DiskCache::run`] has opened the files.
    pub fn new(Config { name, size_bytes, memory_bytes, cluster, ciphers }: Config) -> Arc<DiskCache> {
        assert!(size_bytes >= SIZE_MIN);
        let (limits, metrics) = (Limits::new(size_bytes, memory_bytes), Metrics::default());
        metrics.size_bytes.set(size_bytes as i64);
        let contents = Err(Health::Starting.because("its index is being read"));

        Arc::new(DiskCache {
            name,
            size_bytes,
            limits,
            format: Format { cluster, ciphers },
            metrics,
            state: Mutex::new(State {
                contents,
                stalled_since: None,
                skips_until: None,
                waits: None,
                missed_at: None,
                recent_problem: None,
                warming: BTreeMap::new(),
            }),
            queue_space: Arc::new(Semaphore::new(limits.queue_bytes as usize)),
            queued: Notify::new(),
            progress: Told::default(),
        })
    }

    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The most memory that the cache takes.
    pub fn memory_bytes(&self) -> u64 {
        self.limits.memory_bytes()
    }

    pub(crate) fn has_missed_lately(&self) -> bool {
        self.state.lock().missed_at.is_some_and(|at| at.elapsed() < MISSED_LATELY)
    }

    /// Completes after the first attempt to open the files.
    pub async fn started(&self) {
        self.progress.until(|count| (*count > 0).then_some(())).await
    }

    /// Waits until the records that are queued now are written, unless the disk stalls.
    pub async fn drain(&self) {
        let queued = |state: &State| state.contents.as_ref().ok().and_then(|contents| Some(*contents.queue.last_key_value()?.0));
        let Some(last) = queued(&self.state.lock()) else { return };
        loop {
            let progress = self.progress.changed();
            let is_waiting = self.state.lock().usable().is_some_and(|contents| contents.queue.range(..=last).next().is_some());
            if !is_waiting || timeout(DISK_TIMEOUT, progress).await.is_err() {
                return;
            }
        }
    }

    /// For the next seconds, everything that is read enters the cache and counts as proven. `id` names the caller.
    pub fn renew_warming(&self, id: u64) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.warming.retain(|_, end| now < *end);
        if state.warming.is_empty() {
            state.contents.iter_mut().for_each(|contents| contents.index.begin_warming());
        }
        state.warming.insert(id, now + WARMING_LEASE);
    }

    pub fn end_warming(&self, id: u64) {
        let mut state = self.state.lock();
        state.warming.remove(&id);
        if !state.is_warming() {
            state.contents.iter_mut().for_each(|contents| contents.index.end_warming());
        }
    }

    /// Makes no disk call.
    pub fn status(&self) -> Status {
        let (state, metrics) = (self.state.lock(), &self.metrics);
        let problem = self.problem(&state);
        Status {
            dir: self.name.clone(),
            state: problem.as_ref().map_or(Health::Ok, |problem| problem.health),
            why: problem.map(|problem| problem.why),
            encrypted: self.format.ciphers.is_some(),
            size_bytes: self.size_bytes,
            capacity_bytes: self.limits.capacity_bytes(),
            used_bytes: state.contents.as_ref().map_or(0, |contents| contents.index.bytes()),
            queued_bytes: self.limits.queue_bytes - self.queue_space.available_permits() as u64,
            memory_bytes: self.memory_bytes(),
            hit_bytes: metrics.hit_bytes.get(),
            miss_bytes: metrics.miss_bytes.get(),
            evicted_bytes: metrics.evicted_bytes.get(),
            lost_warm_segments: state.contents.as_ref().map_or(0, |contents| contents.index.lost_warm_segments()),
            skipped_bytes: metrics.skipped_bytes.get(),
            damaged_reads: metrics.damaged_reads.get(),
            errors: metrics.errors.get(),
        }
    }

    fn problem(&self, state: &State) -> Option<Problem> {
        let index = match &state.contents {
            Err(problem) => return Some(problem.clone()),
            Ok(_) if state.stalled_since.is_some() => return Some(stalled()),
            Ok(contents) => &contents.index,
        };
        let is_near_capacity = index.bytes() > self.limits.capacity_bytes() / 10 * 9;
        if let Some(problem) = state.recent_problem() {
            Some(problem.clone())
        } else if index.lacks_space() {
            Some(Health::Full.because("its filesystem has too little free space for --cache-size"))
        } else if index.lacks_memory() && !is_near_capacity || self.limits.is_cut_by_memory && is_near_capacity {
            Some(Health::Full.because("its index has used up its part of --memory; raise that to use all of --cache-size"))
        } else {
            None
        }
    }

    /// Logs the problem, unless one of its kind is still shown.
    fn report(&self, problem: Problem) {
        let mut state = self.state.lock();
        let is_new = state.recent_problem().is_none_or(|recent| recent.health != problem.health);
        state.recent_problem = Some((problem.clone(), Instant::now()));
        drop(state);
        self.metrics.impaired.set(1);
        if is_new {
            tracing::warn!("the cache in {} is {}: {}", self.name, problem.health.name(), problem.why);
        }
    }

    fn report_stall(&self) {
        self.metrics.errors.inc();
        self.state.lock().stalled_since.get_or_insert_with(Instant::now);
        self.report(stalled());
    }
}

fn stalled() -> Problem {
    Health::Slow.because(format!("its disk did not answer within {} s", DISK_TIMEOUT.as_secs()))
}
