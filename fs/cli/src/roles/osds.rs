//! The OSDs of a running cluster: one state each, in service or not, and the set of them, which changes while it runs.
//!
//! What always holds: the object cluster has the same set; the cluster file in every data folder is written before what it tells of can be
//! relied on.

mod change;
mod places;
mod record;
mod upgrade;

pub use change::{Change, leave_out_lost, settle, take_back, take_in_late};
pub use places::watch;

use super::data::Shares;
use super::mirrors::log_end;
use super::storage::Opened;
use crate::layout::{Layout, Life, LogEnd, Standing};
use crate::lock::Locks;
use crate::mounts::mounted_at;
use anyhow::Context;
use holdfast_meta_log::raft::mirror::Reached;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_client::{DownOsd, Watched};
use holdfast_objstore_osd::Osd;
use holdfast_objstore_proto::shard::{OsdSpace, ShardService};
use holdfast_objstore_proto::{DeviceId, OsdId};
use holdfast_objstore_repair::Begun;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use record::Told;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// How long an OSD may take for one call before it is given up, where there are others on other devices.
const PATIENCE: Duration = Duration::from_secs(30);
/// From here on a call that is under way makes `status` call its OSD slow.
const SLOW: Duration = Duration::from_secs(1);

/// One OSD of the cluster, in service or not.
pub struct OsdState {
    pub id: OsdId,
    pub path: PathBuf,
    service: Arc<dyn ShardService>,
    osd: Option<Osd>,
    watched: Option<Arc<Watched>>,
    /// Faults this start found in its log: shards that are gone.
    faults: AtomicUsize,
    /// It was made anew, and does not hold yet what it should.
    rebuilding: AtomicBool,
    /// When it came into service, as repair counts: what it lacks is known once a walk that began later has ended.
    came: AtomicU64,
    draining: AtomicBool,
    /// A start did not find it, and it was waited for long enough.
    given_up: AtomicBool,
    /// When it was taken back after it had hung.
    back: Option<Instant>,
    /// How often something was made anew that it had lost beside its segments.
    mended: AtomicUsize,
    /// The start went on while it was being opened.
    late: bool,
}

impl OsdState {
    /// `watched`: there are others on other devices, which go on when this one hangs. `filling`: it does not hold yet what it should.
    pub fn open(id: OsdId, path: PathBuf, opened: Opened, watched: bool, filling: bool) -> OsdState {
        let service: Arc<dyn ShardService> = Arc::new(opened.osd.clone());
        let watched = watched.then(|| Watched::new(service.clone(), PATIENCE));
        let service = watched.clone().map_or(service, |w| w as Arc<dyn ShardService>);
        OsdState {
            id,
            path,
            service,
            osd: Some(opened.osd),
            watched,
            faults: AtomicUsize::new(opened.faults),
            rebuilding: AtomicBool::new(filling),
            came: AtomicU64::new(Begun::default().0),
            draining: AtomicBool::new(false),
            given_up: AtomicBool::new(false),
            back: None,
            mended: AtomicUsize::new(0),
            late: false,
        }
    }

    /// As [`OsdState::open`], of one made anew: it came in service at [`OsdState::came_at`].
    pub fn new(id: OsdId, path: PathBuf, opened: Opened) -> OsdState {
        let state = Self::open(id, path, opened, true, true);
        state.came_at(Begun::NEVER);
        state
    }

    /// `why`: one sentence.
    pub fn lost(id: OsdId, path: PathBuf, why: String) -> OsdState {
        let service = Arc::new(DownOsd { osd: id, why });
        let (faults, no) = (AtomicUsize::new(0), || AtomicBool::new(false));
        let came = AtomicU64::new(Begun::NEVER.0);
        OsdState {
            id,
            path,
            service,
            osd: None,
            watched: None,
            faults,
            rebuilding: no(),
            came,
            draining: no(),
            given_up: no(),
            back: None,
            mended: AtomicUsize::new(0),
            late: false,
        }
    }

    /// One that is still being opened: the others do without it until then.
    pub fn late(id: OsdId, path: PathBuf, why: String) -> OsdState {
        OsdState { late: true, ..Self::lost(id, path, why) }
    }

    pub fn service(&self) -> Arc<dyn ShardService> {
        self.service.clone()
    }
    /// Why it is out of service, if it is.
    pub fn failure(&self) -> Option<String> {
        self.service.failure()
    }
    /// Bytes that its segments occupy, while it is in service.
    pub fn allocated_bytes(&self) -> u64 {
        self.osd.as_ref().filter(|_| self.failure().is_none()).map_or(0, |osd| osd.allocated_bytes())
    }
    pub fn space(&self) -> OsdSpace {
        if self.osd.is_some() { self.service.space() } else { OsdSpace::default() }
    }
    /// What is known to be wrong with it, if it serves all the same.
    pub fn damage(&self) -> Option<String> {
        match self.faults.load(Ordering::Relaxed) {
            0 => None,
            n => Some(format!("{n} places of its log were not readable at the start: shards are gone, and are read from the other OSDs")),
        }
    }
    /// It does not hold yet what it should.
    pub fn rebuilding(&self) -> bool {
        self.rebuilding.load(Ordering::Relaxed)
    }
    pub fn came(&self) -> Begun {
        Begun(self.came.load(Ordering::Acquire))
    }
    pub fn came_at(&self, moment: Begun) {
        self.came.store(moment.0, Ordering::Release);
    }
    pub fn draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }
    pub fn drain(&self, draining: bool) {
        self.draining.store(draining, Ordering::Relaxed);
    }
    /// Everything it should hold was found in it, or made anew, since the start; whether that has filled it.
    pub fn repaired(&self) -> bool {
        self.faults.store(0, Ordering::Relaxed);
        self.rebuilding.swap(false, Ordering::Relaxed)
    }
    /// Segments of its log that the start found lost, and that are left alone for what may be in them.
    pub fn lost_segments(&self) -> usize {
        self.osd.as_ref().map_or(0, Osd::lost_segments)
    }
    /// Nobody needs them any more.
    pub fn reuse_lost(&self) {
        self.osd.as_ref().inspect(|osd| osd.reuse_lost());
    }
    /// Nobody waits any more for what it has in hand. `why`: one sentence.
    fn give_up_calls(&self, why: &str) {
        if let Some(watched) = &self.watched {
            watched.give_up(why.to_string());
        }
    }
    /// How often something of its own was found damaged or gone, and made anew, since it was opened.
    pub fn mended(&self) -> usize {
        self.mended.load(Ordering::Relaxed)
    }
    /// Whether it was given up because it hangs: what it has is whole, as far as is known.
    pub fn hangs(&self) -> bool {
        self.failure().is_some() && self.osd.as_ref().is_some_and(|osd| osd.failure().is_none())
    }
    /// What it had is to be made elsewhere: it will not come back.
    pub fn give_up(&self) {
        self.given_up.store(true, Ordering::Relaxed);
    }
    /// It gets nothing new, and what it has or had is moved elsewhere. One that failed while it served will not come back.
    pub fn leaving(&self) -> bool {
        self.draining() || self.given_up.load(Ordering::Relaxed) || self.was_open() && self.failure().is_some()
    }
    /// Its counts, under its number.
    pub fn metrics(&self) -> Registry {
        let label = [("osd".into(), self.id.0.to_string().into())];
        let mut registry = Registry::with_prefix_and_labels("holdfast", label.into_iter());
        let up: Gauge = Gauge::default();
        up.set(i64::from(self.failure().is_none()));
        registry.register("osd_up", "Whether the OSD is in service", up);
        if let Some(osd) = &self.osd {
            osd.metrics().register(&mut registry);
        }
        registry
    }
    /// Whether it is still being opened.
    pub fn is_late(&self) -> bool {
        self.late
    }
    /// Whether it was opened.
    pub fn was_open(&self) -> bool {
        self.osd.is_some()
    }
    /// What it is lost with.
    pub fn device(&self) -> Option<DeviceId> {
        self.osd.as_ref().map(|_| self.service.device())
    }
    /// How long a call of it has taken that is not answered yet, when that is long.
    pub fn slow(&self) -> Option<Duration> {
        self.watched.as_ref().map(|w| w.slowest()).filter(|d| *d >= SLOW)
    }
}

/// The OSDs of a running cluster.
pub struct OsdSet {
    disk: Arc<RealDisk>,
    /// Of the data folders.
    locks: Arc<Locks>,
    shares: Shares,
    inner: Mutex<Inner>,
    /// One change at a time.
    change: tokio::sync::Mutex<()>,
    /// Held from when the layout is read until what became of it is written down.
    recording: Mutex<()>,
    /// Folders, by index, whose cluster file is being written.
    writing: Arc<Mutex<BTreeSet<usize>>>,
    /// Where OSDs are still being opened since the start.
    late: Mutex<BTreeSet<PathBuf>>,
    /// A change of the layout was given up, which some folders may have or get yet.
    unsaved: AtomicBool,
}

struct Inner {
    layout: Layout,
    states: Vec<Arc<OsdState>>,
}

impl OsdSet {
    pub fn new(layout: Layout, states: Vec<OsdState>, disk: Arc<RealDisk>, locks: Arc<Locks>, shares: Shares) -> OsdSet {
        let late = Mutex::new(states.iter().filter(|s| s.is_late()).map(|s| s.path.clone()).collect());
        let states = states.into_iter().map(Arc::new).collect();
        let (inner, change) = (Mutex::new(Inner { layout, states }), tokio::sync::Mutex::new(()));
        OsdSet {
            disk,
            locks,
            shares,
            inner,
            change,
            recording: Mutex::new(()),
            writing: Arc::default(),
            late,
            unsaved: AtomicBool::default(),
        }
    }

    pub fn disk(&self) -> &RealDisk {
        &self.disk
    }

    pub fn list(&self) -> Vec<Arc<OsdState>> {
        self.inner.lock().states.clone()
    }

    pub fn get(&self, id: OsdId) -> Option<Arc<OsdState>> {
        self.inner.lock().states.iter().find(|s| s.id == id).cloned()
    }

    /// As the cluster file says now.
    pub fn layout(&self) -> Layout {
        self.inner.lock().layout.clone()
    }

    /// Gives up OSDs that hang, later where the others cannot go on without them. To be called now and then, on a thread that no disk call holds up.
    pub fn look(&self) {
        let (all, m) = (self.list(), self.inner.lock().layout.code.m as usize);
        let out = |s: &&Arc<OsdState>| s.failure().is_some() || s.watched.as_ref().is_some_and(|w| w.is_overdue());
        let others = all.iter().filter(out).count() <= m;
        all.iter().filter_map(|s| s.watched.as_ref()).for_each(|w| w.look(others));
    }

    /// Writes down what is known of each open log, so that a copy of a former time is told when it is put back. `metadata`: how far that log has come,
    /// once it is open. Blocks.
    pub fn remember(&self, metadata: Option<Reached>) -> anyhow::Result<()> {
        let _one = self.recording.lock();
        // Not under the other lock: a disk that hangs must not keep `status` from looking.
        let mut layout = self.layout();
        layout.metadata_log = LogEnd::newer(layout.metadata_log, metadata.map(log_end));
        for state in self.list() {
            let Some(osd) = state.osd.as_ref().filter(|_| state.failure().is_none()) else { continue };
            let Some(place) = layout.places.iter_mut().find(|p| p.id == state.id.0) else { continue };
            let (opened, stable) = osd.reached();
            // Once the metadata log knows its folder too, what was being made is made.
            let standing = if place.life.state == Standing::Forming && metadata.is_some() { Standing::In } else { place.life.state };
            let mounted = place.device.is_none().then(|| mounted_at(&state.path)).flatten();
            let log = format!("{:032x}", osd.superblock().log_id);
            place.life = Life { state: standing, log, opened, stable, filling: state.rebuilding(), mounted };
        }
        self.record(&layout, if self.is_unsaved() { Told::Changed } else { Told::Renewed })?;
        self.unsaved.store(false, Ordering::Release);
        self.inner.lock().layout = layout;
        Ok(())
    }

    /// The state of the metadata was rebuilt where the layout says: from now on every data folder says so too. Blocks.
    pub fn found_home(&self) -> anyhow::Result<()> {
        self.rewrite(|layout| {
            layout.found_home();
            Ok(())
        })
    }

    /// The state of the metadata is in this data folder from now on, because its own has failed. Blocks.
    pub fn move_home(&self, dir: &Path) -> anyhow::Result<()> {
        let index = self.layout().dirs.iter().position(|d| d == dir).with_context(|| format!("{} is no data folder", dir.display()))?;
        self.rewrite(|layout| {
            layout.move_home(index);
            Ok(())
        })
    }

    /// Changes the layout and writes it to every data folder; a change that fails changes nothing. Blocks.
    fn rewrite<T>(&self, change: impl FnOnce(&mut Layout) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let _one = self.recording.lock();
        let mut layout = self.layout();
        let told = change(&mut layout)?;
        if let Err(e) = self.record(&layout, Told::Changed) {
            // Some folders may have it, or get it yet: whatever is written next is newer.
            self.inner.lock().layout.epoch = layout.epoch + 1;
            self.unsaved.store(true, Ordering::Release);
            return Err(e);
        }
        self.unsaved.store(false, Ordering::Release);
        self.inner.lock().layout = layout;
        Ok(told)
    }

    /// Whether a change that was given up may stand in some folders, and what holds is written nowhere yet.
    fn is_unsaved(&self) -> bool {
        self.unsaved.load(Ordering::Acquire)
    }

    /// Closes every OSD; each failure is a sentence. What hangs is left behind. `metadata`: as [`OsdSet::remember`] wants it.
    pub async fn close(&self, metadata: Option<Reached>) -> Vec<String> {
        let mut trouble = Vec::new();
        for state in self.list() {
            let Some(osd) = state.osd.as_ref().filter(|_| state.failure().is_none()) else { continue };
            match tokio::time::timeout(PATIENCE, osd.close()).await {
                Ok(Ok(())) => {}
                Ok(Err(e)) => trouble.push(format!("closing {}: {e}", state.id)),
                Err(_) => {
                    tracing::error!("{} does not answer: the kernel lets no process end before its device does", state.id);
                    trouble.push(format!("closing {}: it does not answer", state.id));
                }
            }
        }
        if let Err(e) = self.remember(metadata) {
            trouble.push(format!("writing the cluster file: {e:#}"));
        }
        trouble
    }
}
