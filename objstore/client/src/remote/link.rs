//! Whether a node is reachable, and the last known status of its OSDs.
//!
//! Probes have their own connection and touch no disk. Silence is counted in timer ticks rather than elapsed time, so a stall of
//! this process is not blamed on the node. A reply to a probe makes the node reachable again.

use super::Role;
use super::channels::{Channels, Lane};
use super::reports::Reports;
use super::server::NOT_OPEN;
use super::wire::{ProbeReply, Profiles, Request, Runs, Status, SureBytes};
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::shard::OsdProfile;
use holdfast_objstore_rpc::{Appended, Channel, Error, Message, Network, Service, Target};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

const TICK: Duration = Duration::from_millis(250);
/// A node is unreachable after this many ticks without a reply.
const SILENT_TICKS: u32 = 7;
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Link {
    pub target: Target,
    pub role: Role,
    network: Arc<dyn Network>,
    reports: Arc<Reports>,
    reach: Told<Reach>,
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
    channels: Channels,
}

impl Link {
    pub fn start(network: Arc<dyn Network>, target: Target, role: Role, reports: Arc<Reports>, runtime: &Handle) -> Arc<Link> {
        let channel = network.channel(target.clone(), Service::Shard);
        let link = Arc::new(Link { target, role, network, reports, reach: Told::new(Reach::Unknown), state: Mutex::default() });
        runtime.spawn(watch(Arc::downgrade(&link), channel));
        link
    }

    pub fn channel(&self, osd: OsdId, lane: Lane) -> Arc<dyn Channel> {
        let connect = || self.network.channel(self.target.clone(), Service::Shard);
        self.state.lock().channels.get(osd, lane, self.is_at_level_4(), connect)
    }

    pub fn status<T: Default>(&self, osd: OsdId, read: impl FnOnce(&Status) -> T) -> T {
        self.state.lock().osds.get(&osd).map(read).unwrap_or_default()
    }

    /// Whether every node understands the messages of format level 3.
    pub fn is_at_level_3(&self) -> bool {
        self.network.level().allows(FormatLevel::V3)
    }

    pub fn is_at_level_4(&self) -> bool {
        self.network.level().allows(FormatLevel::V4)
    }

    pub fn profile(&self, osd: OsdId) -> OsdProfile {
        self.state.lock().profiles.iter().find(|(id, _)| *id == osd).map(|(_, profile)| *profile).unwrap_or_default()
    }

    pub fn returns(&self) -> u64 {
        self.state.lock().returns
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
        self.state.lock().channels.clear();
    }

    /// Returns the previous value. `Closed` is final.
    fn set(&self, new: Reach) -> Reach {
        self.reach.tell(|reach| if *reach == Reach::Closed { Reach::Closed } else { std::mem::replace(reach, new) })
    }

    fn probe_replied(&self, message: (ProbeReply, Appended<Profiles>, Appended<Runs>, Appended<SureBytes>)) {
        let (mut reply, Appended(profiles), Appended(runs), Appended(sure)) = message;
        reply.osds.iter_mut().zip(sure).for_each(|((_, status), sure)| status.space.sure = sure);
        {
            let mut state = self.state.lock();
            state.profiles = profiles;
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

/// Probes on every second tick, and on every tick while a verdict is near.
async fn watch(weak: Weak<Link>, channel: Arc<dyn Channel>) {
    let mut probes = FuturesUnordered::new();
    for tick in 0u64.. {
        let Some(link) = weak.upgrade().filter(|link| link.reach.get() != Reach::Closed) else { return };
        if (3..SILENT_TICKS).contains(&link.tick()) || tick.is_multiple_of(2) {
            probes.push(probe(&weak, &*channel));
        }
        drop(link);
        let next = Instant::now() + TICK;
        loop {
            tokio::select! {
                biased;
                Some(_) = probes.next() => {}
                () = sleep_until(next) => break,
            }
        }
    }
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
    Some(())
}
