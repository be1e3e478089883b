//! Whether a node is reachable, and the last known status of its OSDs.
//!
//! Probes have their own connection and touch no disk. Silence is counted in timer ticks rather than elapsed time, so a stall of
//! this process is not blamed on the node. A reply to a probe makes the node reachable again.
//! An idle mount stops probing a node that has no trouble, and no silence is counted meanwhile.

use super::Role;
use super::activity::{Activity, Pause};
use super::channels::{Channels, Lane};
use super::reports::Reports;
use super::server::NOT_OPEN;
use super::wire::{Probed, Profiles, Queues, Request, Runs, Status};
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::queue::QueueSample;
use holdfast_objstore_proto::shard::OsdProfile;
use holdfast_objstore_rpc::{Channel, Error, Message, Network, Service, Target};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

const TICK: Duration = Duration::from_millis(250);
/// A node is unreachable after this many ticks without a reply.
const SILENT_TICKS: u32 = 7;
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// A probe that is requested for a report waits while this many are unanswered.
const REQUESTED_PROBES_MAX: usize = 2;
/// After a pause, users wait this many ticks at most for the node's report.
const RESUME_TICKS: u64 = 2;
/// How often a paused task looks whether its link still exists.
const PAUSE_CHECK: Duration = Duration::from_secs(10);
/// An OSD with less than this part of its space free is probed by idle mounts too.
const FULL_PARTS: u64 = 16;

pub(super) struct Link {
    pub target: Target,
    pub role: Role,
    pub activity: Arc<Activity>,
    network: Arc<dyn Network>,
    reports: Arc<Reports>,
    reach: Told<Reach>,
    report_wanted: Arc<Notify>,
    state: Mutex<State>,
}

#[derive(Clone, PartialEq, Eq)]
enum Reach {
    Unknown,
    Up,
    Down(String),
    Closed,
}

#[derive(Default)]
struct State {
    silent_ticks: u32,
    /// How often the node, or one of its OSDs, has become available.
    returns: u64,
    osds: BTreeMap<OsdId, Status>,
    profiles: Profiles,
    runs: Runs,
    /// With the time of their arrival.
    queues: Option<(Queues, Instant)>,
    /// The OSDs that the cluster map places on the node.
    expected: Vec<OsdId>,
    /// Held from the start of a pause until the next reply to a probe.
    pause: Option<Pause>,
    channels: Channels,
}

impl Link {
    pub fn start(
        network: Arc<dyn Network>,
        target: Target,
        role: Role,
        reports: Arc<Reports>,
        activity: Arc<Activity>,
        runtime: &Handle,
    ) -> Arc<Link> {
        let channel = network.channel(target.clone(), Service::Shard);
        let (reach, report_wanted, state) = (Told::new(Reach::Unknown), Arc::default(), Mutex::default());
        let link = Arc::new(Link { target, role, activity, network, reports, reach, report_wanted, state });
        runtime.spawn(watch(Arc::downgrade(&link), channel));
        link
    }

    pub fn channel(&self, osd: OsdId, lane: Lane) -> Arc<dyn Channel> {
        let connect = || self.network.channel(self.target.clone(), Service::Shard);
        self.state.lock().channels.get(osd, lane, connect)
    }

    pub fn status<T: Default>(&self, osd: OsdId, read: impl FnOnce(&Status) -> T) -> T {
        self.state.lock().osds.get(&osd).map(read).unwrap_or_default()
    }

    pub fn profile(&self, osd: OsdId) -> OsdProfile {
        self.state.lock().profiles.iter().find(|(id, _)| *id == osd).map(|(_, profile)| *profile).unwrap_or_default()
    }

    pub fn queue(&self, osd: OsdId) -> Option<QueueSample> {
        let state = self.state.lock();
        let (queues, arrived_at) = state.queues.as_ref()?;
        queues.iter().find(|(id, _)| *id == osd).map(|(_, report)| QueueSample { report: *report, age: arrived_at.elapsed() })
    }

    /// Sends an extra probe, if the node reports its queues and has not done so within `age_max`.
    pub fn refresh_queues(&self, age_max: Duration) {
        if self.state.lock().queues.as_ref().is_some_and(|(queues, arrived_at)| !queues.is_empty() && arrived_at.elapsed() > age_max) {
            self.report_wanted.notify_one();
        }
    }

    pub fn expect(&self, osds: Vec<OsdId>) {
        let has_changed = std::mem::replace(&mut self.state.lock().expected, osds.clone()) != osds;
        if has_changed {
            self.activity.note_use();
        }
    }

    /// Begins a pause, unless the process is in use or something about the node needs watching.
    fn try_pause(&self) -> bool {
        if !self.activity.is_idle() || self.reach.get() != Reach::Up || !self.reports.is_empty() {
            return false;
        }

        let mut state = self.state.lock();
        let is_well = |status: &Status| {
            let has_space = status.space.free > status.space.total / FULL_PARTS && status.space.debt == 0;
            status.failure.is_none() && has_space && Duration::from_millis(status.waits_ms) < TICK
        };
        let may_pause = state.expected.iter().all(|osd| state.osds.get(osd).is_some_and(is_well));
        if may_pause {
            state.silent_ticks = 0;
            state.pause = Some(self.activity.pause());
        }
        may_pause
    }

    fn end_pause(&self) {
        self.state.lock().pause = None;
    }

    pub fn returns(&self) -> u64 {
        self.state.lock().returns
    }

    /// Whether the node answers, and says that the OSD is out of service.
    pub fn reports_failure(&self, osd: OsdId) -> bool {
        matches!(self.reach.get(), Reach::Up) && self.failure(osd).is_some()
    }

    pub fn failure(&self, osd: OsdId) -> Option<String> {
        match self.reach.get() {
            Reach::Up => self.state.lock().osds.get(&osd).map_or_else(|| Some(NOT_OPEN.into()), |status| status.failure.clone()),
            reach => Some(self.outage(&reach).unwrap_or_else(|| format!("{} has not replied yet", self.target.address))),
        }
    }

    pub async fn probed(&self) {
        self.reach.until(|reach| (*reach != Reach::Unknown).then_some(())).await
    }

    /// Completes with the reason when the node is unreachable.
    pub async fn lost(&self) -> String {
        self.reach.until(|reach| self.outage(reach)).await
    }

    fn outage(&self, reach: &Reach) -> Option<String> {
        match reach {
            Reach::Unknown | Reach::Up => None,
            Reach::Down(why) => Some(format!("{} is unreachable: {why}", self.target.address)),
            Reach::Closed => Some(format!("the connection to {} is closed", self.target.address)),
        }
    }

    /// Records the status that came with a reply.
    pub fn heard(&self, osd: OsdId, status: Status) {
        let mut state = self.state.lock();
        let is_up = status.failure.is_none();
        let was_up = state.osds.insert(osd, status).is_some_and(|before| before.failure.is_none());
        state.returns += (is_up && !was_up) as u64;
        state.silent_ticks = 0;
    }

    pub fn mark_down(&self, why: String) {
        if self.set(Reach::Down(why.clone())) == Reach::Up {
            tracing::warn!("the OSDs at {} are unreachable: {why}", self.target.address);
            // After a partition, the old connections could spend a long time in TCP's retransmission backoff.
            self.state.lock().channels.clear();
        }
    }

    pub fn close(&self) {
        self.set(Reach::Closed);
        self.end_pause();
        self.state.lock().channels.clear();
    }

    /// Returns the previous value. `Closed` is final.
    fn set(&self, new: Reach) -> Reach {
        self.reach.tell(|reach| if *reach == Reach::Closed { Reach::Closed } else { std::mem::replace(reach, new) })
    }

    fn probe_replied(&self, message: Probed) {
        let (mut reply, profiles, runs, sure, queues, saved) = message;
        reply.osds.iter_mut().zip(sure).for_each(|((_, status), sure)| status.space.sure = sure);
        reply.osds.iter_mut().zip(saved).for_each(|((_, status), saved)| status.space.saved = saved);
        {
            let mut state = self.state.lock();
            state.profiles = profiles;
            state.queues = Some((queues, Instant::now()));
            let is_reopened = |(osd, run): &(OsdId, _)| state.runs.iter().any(|(known, before)| known == osd && before != run);
            state.returns += u64::from(runs.iter().any(is_reopened));
            state.runs = runs;
            state.silent_ticks = 0;
            state.osds.retain(|osd, _| reply.osds.iter().any(|(open, _)| open == osd));
        }
        reply.osds.into_iter().for_each(|(osd, status)| self.heard(osd, status));
        if matches!(self.set(Reach::Up), Reach::Down(_)) {
            tracing::info!("the OSDs at {} are reachable", self.target.address);
            self.state.lock().returns += 1;
        }
        self.reports.add(reply.reports);
    }

    /// Counts one tick, and returns the ticks since the last reply.
    fn tick(&self) -> u32 {
        let silent = {
            let mut state = self.state.lock();
            state.silent_ticks = state.silent_ticks.saturating_add(1);
            state.silent_ticks
        };
        if silent >= SILENT_TICKS && !matches!(self.reach.get(), Reach::Down(_)) {
            self.mark_down("it does not reply".into());
        }
        silent
    }
}

async fn watch(weak: Weak<Link>, channel: Arc<dyn Channel>) -> Option<()> {
    let activity = weak.upgrade()?.activity.clone();
    loop {
        probe_until_idle(&weak, &*channel).await?;
        while timeout(PAUSE_CHECK, activity.until_used()).await.is_err() {
            open(&weak)?;
        }
    }
}

fn open(weak: &Weak<Link>) -> Option<Arc<Link>> {
    weak.upgrade().filter(|link| link.reach.get() != Reach::Closed)
}

/// Probes on every second tick, on every tick while a verdict is near, and when a report is wanted. `None` if the link has ended.
async fn probe_until_idle(weak: &Weak<Link>, channel: &dyn Channel) -> Option<()> {
    let report_wanted = open(weak)?.report_wanted.clone();
    let mut probes = FuturesUnordered::new();
    for tick in 0u64.. {
        let link = open(weak)?;
        if tick == RESUME_TICKS {
            link.end_pause();
        } else if tick > RESUME_TICKS && probes.is_empty() && link.try_pause() {
            break;
        }

        if (3..SILENT_TICKS).contains(&link.tick()) || tick.is_multiple_of(2) {
            probes.push(probe(weak, channel));
        }
        drop(link);

        let next = Instant::now() + TICK;
        loop {
            tokio::select! {
                biased;
                Some(_) = probes.next() => {}
                () = sleep_until(next) => break,
                () = report_wanted.notified(), if probes.len() < REQUESTED_PROBES_MAX => probes.push(probe(weak, channel)),
            }
        }
    }
    Some(())
}

async fn probe(weak: &Weak<Link>, channel: &dyn Channel) -> Option<()> {
    let link = weak.upgrade()?;
    let (reports, returns) = (if link.reach.get() == Reach::Up { link.reports.take() } else { Vec::new() }, link.returns());
    let request = Message::new(&Request::Probe { term: link.role.term(), reports: reports.clone() }, Bytes::new()).ok()?;
    drop(link);
    let reply = channel.call(request, PROBE_TIMEOUT).await.and_then(|reply| reply.value());
    let link = weak.upgrade()?;
    match reply {
        Ok(reply) => link.probe_replied(reply),
        Err(error) => {
            link.reports.add(reports);
            // A probe from before the node's return says nothing about the present.
            if !matches!(error, Error::OutcomeUnknown(_)) && returns == link.returns() {
                link.mark_down(error.to_string());
            }
        }
    }
    link.end_pause();
    Some(())
}
