//! The state of one local OSD, in service or not.

use crate::osd::Opened;
use holdfast_objstore_client::{DownOsd, Watched};
use holdfast_objstore_osd::Osd;
use holdfast_objstore_proto::disks::{Drive, ErrorCounts, Observation, Opening};
use holdfast_objstore_proto::sentences::{OSD_FILLING, OSD_LOCKED, OSD_OFFLINE};
use holdfast_objstore_proto::shard::{OsdSpace, ShardService};
use holdfast_objstore_proto::{DeviceId, OsdId};
use holdfast_objstore_repair::Begun;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// How long an OSD may take for one call before it is given up, where there are others on other devices.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// From here on a call that is under way makes `status` call its OSD slow.
const SLOW: Duration = Duration::from_secs(1);

/// One OSD of the cluster, in service or not.
pub struct OsdState {
    pub id: OsdId,
    pub path: PathBuf,
    service: Arc<dyn ShardService>,
    pub osd: Option<Osd>,
    pub watched: Option<Arc<Watched>>,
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
    pub back: Option<Instant>,
    /// How often something was made anew that it had lost beside its segments.
    pub mended: AtomicUsize,
    /// Why it was not opened.
    absence: Option<Observation>,
    /// Its disk is not there, and this process takes it in when it appears.
    awaited: AtomicBool,
    /// Why it could not rejoin after it had hung.
    rejoin_failure: OnceLock<String>,
    /// As found at the opening, because a dead disk answers nothing.
    drives: Vec<Drive>,
}

impl OsdState {
    /// `watched`: there are others on other devices, which go on when this one hangs. `filling`: it does not hold yet what it should.
    pub fn open(id: OsdId, path: PathBuf, opened: Opened, watched: bool, filling: bool) -> OsdState {
        let service = opened.service;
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
            absence: None,
            awaited: AtomicBool::new(false),
            rejoin_failure: OnceLock::new(),
            drives: opened.drives,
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
        let service = Arc::new(DownOsd { osd: id, why, is_written_off: false });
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
            absence: Some(Observation::Missing),
            awaited: no(),
            rejoin_failure: OnceLock::new(),
            drives: Vec::new(),
        }
    }

    /// One that is still being opened: the others do without it until then.
    pub fn late(id: OsdId, path: PathBuf, why: String) -> OsdState {
        OsdState { absence: Some(Observation::Late), ..Self::lost(id, path, why) }
    }

    /// Like [`OsdState::late`], for an OSD whose filesystem is full.
    pub fn awaiting_space(id: OsdId, path: PathBuf, why: String) -> OsdState {
        OsdState { absence: Some(Observation::AwaitsSpace), ..Self::lost(id, path, why) }
    }

    /// An OSD in an encrypted directory whose key the node lacks.
    pub fn locked(id: OsdId, path: PathBuf) -> OsdState {
        OsdState { absence: Some(Observation::Locked), ..Self::lost(id, path, OSD_LOCKED.into()) }
    }

    /// An OSD that the operator has taken offline.
    pub fn offline(id: OsdId, path: PathBuf) -> OsdState {
        OsdState { absence: Some(Observation::Offline), ..Self::lost(id, path, OSD_OFFLINE.into()) }.written_off_if(true)
    }

    /// Lets an OSD that is not open inherit the verdict on its disk. See [`ShardService::is_written_off`].
    pub fn written_off_if(self, is_written_off: bool) -> OsdState {
        match self.failure().filter(|_| is_written_off && !self.was_open()) {
            Some(why) => OsdState { service: Arc::new(DownOsd { osd: self.id, why, is_written_off }), ..self },
            None => self,
        }
    }

    pub fn is_written_off(&self) -> bool {
        self.service.is_written_off()
    }

    /// This missing OSD under another path.
    pub fn missing_at(&self, path: PathBuf) -> OsdState {
        let [draining, given_up, awaited] =
            [&self.draining, &self.given_up, &self.awaited].map(|flag| AtomicBool::new(flag.load(Ordering::Relaxed)));
        OsdState { draining, given_up, awaited, ..Self::lost(self.id, path, self.failure().unwrap_or_default()) }
            .written_off_if(self.is_written_off())
    }

    pub fn set_awaited(&self, is_awaited: bool) {
        self.awaited.store(is_awaited, Ordering::Relaxed);
    }

    pub fn is_offline(&self) -> bool {
        self.absence == Some(Observation::Offline)
    }

    pub fn is_locked(&self) -> bool {
        self.absence == Some(Observation::Locked)
    }

    /// Records that an OSD that hung will not return by itself.
    pub fn fail_to_rejoin(&self, why: String) {
        self.rejoin_failure.get_or_init(|| why);
    }

    /// What this host knows of the OSD, and the sentence of its fault. `damage` is what it lacks while it serves.
    pub fn observe(&self, damage: Option<String>) -> (Observation, Option<String>) {
        if let Some(why) = self.rejoin_failure.get() {
            return (Observation::Failed, Some(why.clone()));
        }
        if self.absence == Some(Observation::Missing) && self.awaited.load(Ordering::Relaxed) {
            return (Observation::Absent, self.failure());
        }
        if let Some(why) = self.failure() {
            let in_service = if self.service.may_return() { Observation::Hung } else { Observation::Failed };
            return (self.absence.unwrap_or(in_service), Some(why));
        }

        match (damage, self.slow()) {
            (Some(_), _) if self.rebuilding() => (Observation::Filling, Some(OSD_FILLING.into())),
            (Some(what), _) => (Observation::Damaged, Some(what)),
            (None, Some(took)) => (Observation::Slow { seconds: took.as_secs() }, None),
            (None, None) => (Observation::Serving, None),
        }
    }

    /// What it lacks by its own account, because it is new or its startup found damage.
    pub fn lack(&self) -> Option<String> {
        if self.rebuilding() { Some(OSD_FILLING.into()) } else { self.damage() }
    }

    /// The drives and the errors since the OSD was opened, even if it has failed since.
    pub fn opening(&self) -> Option<Opening> {
        let osd = self.osd.as_ref()?;
        let counters = &osd.metrics().log;
        let errors =
            ErrorCounts { read: counters.read_errors.get(), write: counters.write_errors.get(), checksum: counters.crc_failures.get() };
        Some(Opening { log_id: osd.superblock().log_id.to_be_bytes(), epoch: osd.reached().0, drives: self.drives.clone(), errors })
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
    pub fn give_up_calls(&self, why: &str) {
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
            let saved: Gauge = Gauge::default();
            saved.set(i64::try_from(osd.space().saved).unwrap_or(i64::MAX));
            registry.register("osd_saved_bytes", "Bytes that compression saves on the OSD", saved);
        }
        registry
    }
    /// Whether it is still being opened.
    pub fn is_late(&self) -> bool {
        matches!(self.absence, Some(Observation::Late | Observation::AwaitsSpace))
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
