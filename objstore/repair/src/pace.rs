//! Admits background jobs, so that they run in parallel and still leave each device to its clients.
//!
//! A job names the OSDs that it uses. It starts when each of them has space in its window, and each of their devices has credit.
//! A device without clients always has credit. One that clients saturate has it for the configured share of the time.
//! A job that waits for a busy device does not delay jobs on other devices.

mod device;

use device::{Device, SLICE};
use holdfast_objstore_client::{ClientDemand, Site, Upkeep};
use holdfast_objstore_proto::OsdId;
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::counter::Counter;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Shard bytes in flight on one OSD. It is halved while the device has clients, because their requests queue behind these.
const WINDOW_BYTES: u64 = 8 << 20;
/// A job reads and writes in turn, so a device needs several of them even if their shards are large.
const WINDOW_SHARDS: u64 = 4;
/// A hard disk serves this many full shards in 350 ms, well before a decode asks further sources.
const WINDOW_SHARDS_MAX: u64 = 12;
/// A small shard still costs a seek.
const SHARD_BYTES_MIN: u64 = 256 << 10;
/// A larger stripe counts with this size. Its node holds it only while it decodes, within a limit of its own, and the job then waits for
/// a write, a flush, a read and a commit. Two jobs of 64 MiB per host would leave the network idle.
const COUNTED_BYTES_MAX: u64 = 16 << 20;
/// A job that has been first in line for this long keeps later ones off its OSDs. Otherwise narrow jobs could starve a wide one.
/// Its time further back does not count, because every job of a long rebuild waits longer than this.
const RESERVE_AFTER: Duration = Duration::from_secs(10);
/// The longest pause of a scan.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Waiting jobs start in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// The stripe has no redundancy left. The job does not yield to clients.
    Urgent,
    /// The stripe lacks a shard, and can lose this many more.
    Degraded {
        spare: u8,
    },
    Normal,
    Low,
}

pub(crate) struct Work {
    pub priority: Priority,
    /// The OSDs that it reads or writes. They may repeat.
    pub osds: Vec<OsdId>,
    /// The bytes that it moves on each of them.
    pub shard_bytes: u64,
    /// The data bytes that it has in memory.
    pub bytes: u64,
}

impl Work {
    fn normalized(mut self) -> Work {
        self.osds.sort_unstable();
        self.osds.dedup();
        Work { shard_bytes: self.shard_bytes.max(SHARD_BYTES_MIN), bytes: self.bytes.clamp(1, COUNTED_BYTES_MAX), ..self }
    }

    /// The window of one of its OSDs. `device` is `None` if the job does not yield to clients.
    ///
    /// A job keeps its place until all its sources have crossed one link and the result is durable. The wider it is, the smaller the part
    /// of that time in which one device works for it: an eighth at 16+4. Wide jobs therefore get more places, unless clients need the device.
    fn window_bytes(&self, device: Option<&Device>) -> u64 {
        let by_width = (self.osds.len() as u64 * 2 / 3).clamp(WINDOW_SHARDS, WINDOW_SHARDS_MAX);
        let shards = if device.is_some_and(|device| device.duty < 1.0) { WINDOW_SHARDS } else { by_width };
        let window = WINDOW_BYTES.max(shards * self.shard_bytes);
        // The smaller window also leaves urgent jobs a way past the others.
        if device.is_some_and(|device| device.load > 0.0) { window / 2 } else { window }
    }
}

pub(crate) struct Pace {
    objects: Arc<dyn Upkeep>,
    state: Mutex<State>,
    pauses: Counter,
}

struct State {
    share: f64,
    /// The limit on `bytes` is this times `hosts`.
    host_bytes: u64,
    hosts: u64,
    bytes: u64,
    next_slice: Instant,
    sites: BTreeMap<OsdId, Site>,
    devices: BTreeMap<Site, Device>,
    windows: BTreeMap<OsdId, u64>,
    waiting: BTreeMap<(Priority, u64), Waiter>,
    tickets: u64,
    reserved: Vec<OsdId>,
}

struct Waiter {
    work: Work,
    /// When it became the first in line.
    first_since: Option<Instant>,
    /// A device has had no credit for it.
    has_yielded: bool,
    start: oneshot::Sender<Turn>,
}

/// A running job. Dropping it lets others start.
pub(crate) struct Turn {
    pace: Arc<Pace>,
    work: Work,
    sites: BTreeSet<Site>,
}

impl Pace {
    pub fn new(objects: Arc<dyn Upkeep>, share: f64, host_bytes: u64, pauses: Counter) -> Arc<Pace> {
        let (sites, devices, windows, waiting, reserved) = Default::default();
        let next_slice = Instant::now();
        let state = State { share, host_bytes, hosts: 1, bytes: 0, next_slice, sites, devices, windows, waiting, tickets: 0, reserved };
        Arc::new(Pace { objects, state: Mutex::new(state), pauses })
    }

    /// The part of a saturated device's time that the jobs get.
    pub fn share(&self) -> f64 {
        self.state.lock().share
    }

    pub fn set_share(&self, share: f64) {
        self.state.lock().share = share;
    }

    /// Waits until the job may start. Cancel-safe.
    pub async fn admit(self: &Arc<Self>, work: Work) -> Turn {
        let work = work.normalized();
        let mut next_slice = self.tick();
        let (start, mut started) = oneshot::channel();
        {
            let (mut state, now) = (self.state.lock(), Instant::now());
            let mut waiter = Waiter { work, first_since: None, has_yielded: false, start };
            if state.may_start(&mut waiter, now) {
                return self.start(&mut state, waiter.work, now);
            }
            state.tickets += 1;
            let place = (waiter.work.priority, state.tickets);
            state.waiting.insert(place, waiter);
        }
        loop {
            tokio::select! {
                biased;
                turn = &mut started => return turn.expect("a waiter is removed only to start it"),
                () = tokio::time::sleep_until(next_slice) => next_slice = self.tick(),
            }
        }
    }

    /// Pauses after a step of a scan. A scan concerns every device, so it follows the busiest.
    pub async fn after(self: &Arc<Self>, took: Duration) {
        let duty = self.least_duty();
        if duty >= 1.0 {
            return tokio::task::yield_now().await;
        }
        self.pauses.inc();
        tokio::time::sleep(took.mul_f64((1.0 - duty) / duty.max(0.001)).min(PAUSE_MAX)).await;
    }

    fn least_duty(self: &Arc<Self>) -> f64 {
        self.tick();
        self.state.lock().devices.values().map(|device| device.duty).fold(1.0, f64::min)
    }

    /// Starts a slice if one is due. Returns the time of the next.
    fn tick(self: &Arc<Self>) -> Instant {
        let (mut state, now) = (self.state.lock(), Instant::now());
        if now < state.next_slice {
            return state.next_slice;
        }
        state.begin_slice(&self.objects.demand(), now);
        let next = state.next_slice;
        self.dispatch(state, now);
        next
    }

    /// Starts every waiting job that may start.
    fn dispatch(self: &Arc<Self>, mut state: MutexGuard<'_, State>, now: Instant) {
        let (mut waiting, mut started) = (std::mem::take(&mut state.waiting), Vec::new());
        state.reserved.clear();
        let (mut ready, mut is_first) = (Vec::new(), true);
        for (place, waiter) in &mut waiting {
            if state.is_full() {
                break;
            } else if waiter.start.is_closed() {
                ready.push((*place, None));
            } else if state.may_start(waiter, now) {
                let work = Work { osds: std::mem::take(&mut waiter.work.osds), ..waiter.work };
                ready.push((*place, Some(self.start(&mut state, work, now))));
            } else if is_first {
                is_first = false;
                if now - *waiter.first_since.get_or_insert(now) >= RESERVE_AFTER {
                    state.reserved.clone_from(&waiter.work.osds);
                }
            }
        }
        for (place, turn) in ready {
            started.extend(waiting.remove(&place).zip(turn));
        }
        state.waiting = waiting;
        // An undelivered turn locks the state when it is dropped.
        drop(state);
        for (waiter, turn) in started {
            self.pauses.inc_by(waiter.has_yielded.into());
            let _ = waiter.start.send(turn);
        }
    }

    fn start(self: &Arc<Self>, state: &mut State, work: Work, now: Instant) -> Turn {
        let sites: BTreeSet<Site> = work.osds.iter().filter_map(|osd| state.sites.get(osd).copied()).collect();
        for site in &sites {
            state.devices.entry(*site).or_insert_with(|| Device::new(now)).start_job(now);
        }
        for osd in &work.osds {
            *state.windows.entry(*osd).or_default() += work.shard_bytes;
        }
        state.bytes += work.bytes;
        Turn { pace: self.clone(), work, sites }
    }
}

/// The device credit that the metadata service's copies share with repair.
pub struct CopyPace(pub(crate) Arc<Pace>);

impl CopyPace {
    /// Never waits, because the packer must stay free for inline writes. Repair's waiting jobs have taken their turns before.
    pub fn try_turn(&self, osds: Vec<OsdId>, bytes: u64) -> Option<Box<dyn Send + Sync>> {
        let work = Work { priority: Priority::Low, shard_bytes: bytes / osds.len().max(1) as u64, osds, bytes }.normalized();
        let mut waiter = Waiter { work, first_since: None, has_yielded: false, start: oneshot::channel().0 };
        self.0.tick();
        let (mut state, now) = (self.0.state.lock(), Instant::now());
        state.may_start(&mut waiter, now).then(|| Box::new(self.0.start(&mut state, waiter.work, now)) as _)
    }

    /// The part of the busiest device's time that background work may take.
    pub fn share(&self) -> f64 {
        self.0.least_duty()
    }
}

impl State {
    fn begin_slice(&mut self, osds: &[ClientDemand], now: Instant) {
        let mut demand: BTreeMap<Site, u64> = BTreeMap::new();
        for osd in osds {
            let sum = demand.entry(osd.site).or_default();
            *sum = sum.saturating_add(osd.units);
        }
        self.sites = osds.iter().map(|osd| (osd.osd, osd.site)).collect();
        self.hosts = demand.keys().map(|site| site.host).collect::<BTreeSet<_>>().len().max(1) as u64;
        self.devices.retain(|site, device| demand.contains_key(site) || device.is_in_use());
        self.windows.retain(|_, bytes| *bytes > 0);
        for (site, units) in demand {
            self.devices.entry(site).or_insert_with(|| Device::new(now)).refill(now, units, self.share);
        }
        self.next_slice = now + SLICE;
    }

    fn is_full(&self) -> bool {
        self.bytes >= self.host_bytes * self.hosts
    }

    fn may_start(&mut self, waiter: &mut Waiter, now: Instant) -> bool {
        let yields = waiter.work.priority != Priority::Urgent;
        if self.is_full() {
            return false;
        }
        for osd in &waiter.work.osds {
            let mut window = waiter.work.window_bytes(None);
            if yields && let Some(device) = self.sites.get(osd).and_then(|site| self.devices.get_mut(site)) {
                if !device.is_open(now) {
                    waiter.has_yielded = true;
                    return false;
                }
                window = waiter.work.window_bytes(Some(&*device));
            }
            if self.windows.get(osd).is_some_and(|bytes| *bytes >= window) || (yields && self.reserved.contains(osd)) {
                return false;
            }
        }
        true
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let (mut state, now) = (self.pace.state.lock(), Instant::now());
        for site in &self.sites {
            state.devices.entry(*site).and_modify(|device| device.end_job(now));
        }
        for osd in &self.work.osds {
            state.windows.entry(*osd).and_modify(|bytes| *bytes -= self.work.shard_bytes);
        }
        state.bytes -= self.work.bytes;
        self.pace.dispatch(state, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_jobs_get_a_larger_window_unless_clients_need_the_device() {
        let shards = |width: u16, load: f64, duty: f64| {
            let work = Work { priority: Priority::Normal, osds: (0..width).map(OsdId).collect(), shard_bytes: 4 << 20, bytes: 0 };
            let mut device = Device::new(Instant::now());
            (device.load, device.duty) = (load, duty);
            work.window_bytes(Some(&device)).div_ceil(work.shard_bytes)
        };
        assert_eq!([5, 17, 37].map(|width| shards(width, 0.0, 1.0)), [4, 11, 12]);
        assert_eq!([5, 17, 37].map(|width| shards(width, 0.05, 1.0)), [2, 6, 6]);
        assert_eq!([5, 17, 37].map(|width| shards(width, 1.0, 0.3)), [2, 2, 2]);
    }
}
