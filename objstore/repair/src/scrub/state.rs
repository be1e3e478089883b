//! The progress of scrubs in memory, and the decision which one runs next.

use crate::config::Config;
use crate::records::Records;
use crate::walk::Ticket;
use holdfast_objstore_base::clock::{Clock, WallNs};
use holdfast_objstore_proto::scrub::{Depth, DevicePass, Ended, Running, ScrubRecord};
use holdfast_objstore_proto::{OsdId, StripeId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Damaged stripes that one scrub remembers. Further ones are queued too, but may be counted twice, and a restart forgets them.
const FOUND_MAX: usize = 4096;

/// The part of a [`ScrubRecord`] that `status` shows and a [`ScrubStore`] keeps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubState {
    pub running: Option<Running>,
    pub light: Option<Ended>,
    pub deep: Option<Ended>,
    pub since_ns: WallNs,
    /// Not in `status`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<(u32, u32, u64)>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ScrubStatus {
    #[serde(flatten)]
    pub state: ScrubState,
    /// About how many stripes there are.
    pub total: u64,
    /// One was asked for and has not begun.
    pub asked: bool,
    /// Every shard was written or verified at most this long ago. `None` if no OSD holds data.
    #[serde(default)]
    pub unverified_age_s: Option<u64>,
    /// The OSDs that have not finished the running or the last deep scrub.
    #[serde(default)]
    pub pending_osds: Vec<OsdId>,
}

/// Keeps the state on this node until the first scrub stores it in the metadata. It may block briefly.
pub trait ScrubStore: Send + Sync + 'static {
    fn load(&self) -> Option<ScrubState>;
    /// The store reports a failure itself. A restart then repeats more.
    fn keep(&self, state: &ScrubState);
}

pub(crate) struct Scrub {
    pub(super) clock: Arc<dyn Clock>,
    /// Held during a save, so that saves stay in order.
    pub(super) saved: tokio::sync::Mutex<ScrubRecord>,
    /// The scan whose absent shards count as faults.
    pub(super) scan: Mutex<Option<Ticket>>,
    state: Mutex<State>,
    request: Notify,
}

struct State {
    /// Its list of damage is in `unrepaired`.
    record: ScrubRecord,
    unrepaired: BTreeMap<StripeId, u64>,
    /// By the running or the last scrub, repaired or not.
    found: BTreeMap<StripeId, u64>,
    asked: Option<Depth>,
    /// The light scrub that was asked for must read every header.
    wants_headers: bool,
}

impl Scrub {
    pub fn new(clock: Arc<dyn Clock>, file: Arc<dyn ScrubStore>, records: &dyn Records) -> Scrub {
        let stored = records.scrubs().inspect_err(|why| tracing::warn!("the scrub progress cannot be read: {why}")).ok().flatten();
        let mut record = stored.unwrap_or_else(|| {
            let ScrubState { running, light, deep, since_ns, lost } = file.load().unwrap_or_else(|| {
                let fresh = ScrubState { since_ns: clock.wall_ns(), ..ScrubState::default() };
                file.keep(&fresh);
                fresh
            });
            ScrubRecord { running, light, deep, since_ns, lost: lost.into_iter().map(id_of).collect(), ..ScrubRecord::default() }
        });
        let saved = tokio::sync::Mutex::new(record.clone());
        let found = BTreeMap::from_iter(std::mem::take(&mut record.damaged));
        let state = Mutex::new(State { record, unrepaired: found.clone(), found, asked: None, wants_headers: false });
        Scrub { clock, saved, scan: Mutex::default(), state, request: Notify::new() }
    }

    pub fn ask(&self, depth: Depth) {
        let mut state = self.state.lock();
        state.asked = state.asked.max(Some(depth));
        self.request.notify_one();
    }

    pub fn ask_for_headers(&self) {
        let mut state = self.state.lock();
        state.asked = state.asked.max(Some(Depth::Light));
        state.wants_headers = true;
        self.request.notify_one();
    }

    pub fn set_lost(&self, lost: Vec<StripeId>) {
        self.state.lock().record.lost = lost;
    }

    pub(super) async fn asked(&self) {
        while self.state.lock().asked.is_none() {
            self.request.notified().await;
        }
    }

    pub(super) fn status(&self, holds_data: impl Fn(OsdId) -> bool) -> ScrubStatus {
        let state = self.state.lock();
        let passes = || state.record.passes.iter().filter(|pass| holds_data(pass.osd));
        let oldest = passes().map(|pass| pass.verified_ns).fold(verified_ns(&state.record), u64::min);
        ScrubStatus {
            state: ScrubState { lost: Vec::new(), ..ScrubState::from(&state.record) },
            total: 0,
            asked: state.asked.is_some(),
            unverified_age_s: Some(Duration::from_nanos(self.clock.wall_ns().saturating_sub(oldest)).as_secs()),
            pending_osds: passes().map(|pass| pass.osd).collect(),
        }
    }

    pub(super) fn record(&self) -> ScrubRecord {
        let state = self.state.lock();
        ScrubRecord { damaged: state.unrepaired.clone().into_iter().collect(), ..state.record.clone() }
    }

    pub(super) fn passes(&self) -> Vec<DevicePass> {
        self.state.lock().record.passes.clone()
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut ScrubRecord)) {
        change(&mut self.state.lock().record);
    }

    pub(super) fn update_running(&self, change: impl FnOnce(&mut Running)) {
        if let Some(running) = &mut self.state.lock().record.running {
            change(running);
        }
    }

    pub(super) fn keep_damage_if(&self, is_unrepaired: impl Fn(StripeId) -> bool) {
        self.state.lock().unrepaired.retain(|id, _| is_unrepaired(*id));
    }

    pub(super) fn faults_of(&self, stripe: StripeId) -> u64 {
        self.state.lock().found.get(&stripe).copied().unwrap_or(0)
    }

    /// Returns the shards that are new. Those of an OSD that catches up count for the last deep scrub.
    pub(super) fn add_faults(&self, stripe: StripeId, shards: u64) -> u64 {
        let mut state = self.state.lock();
        let State { record, found, unrepaired, .. } = &mut *state;
        let new = shards & !found.get(&stripe).copied().unwrap_or(0);
        for stripes in [found, unrepaired] {
            if stripes.len() >= FOUND_MAX && !stripes.contains_key(&stripe) {
                stripes.pop_first();
            }
            *stripes.entry(stripe).or_default() |= shards;
        }
        if let Some(faults) =
            record.running.as_mut().map(|running| &mut running.faults).or(record.deep.as_mut().map(|deep| &mut deep.faults))
        {
            *faults += u64::from(new.count_ones());
        }
        new
    }

    pub(super) fn is_due(&self, config: &Config) -> bool {
        due(&self.state.lock().record, config, self.clock.wall_ns()).is_some()
    }

    /// Begins what was asked for or is due. Returns the scrub that runs now, and whether it goes by device.
    pub(super) fn begin(&self, config: &Config, by_device: Option<&[OsdId]>) -> Option<(Running, bool)> {
        let (now, mut state) = (self.clock.wall_ns(), self.state.lock());
        let State { record, found, asked, wants_headers, .. } = &mut *state;
        // A scrub must check at least as much as the one that it replaces.
        let reads_headers = std::mem::take(wants_headers) || (record.running.is_some() && !record.is_by_device);
        let wanted = asked.take().or_else(|| due(record, config, now));
        // A deep scrub includes a light one.
        if let Some(depth) = wanted.filter(|wanted| record.running.as_ref().is_none_or(|running| running.depth <= *wanted)) {
            record.running = Some(Running { depth, started_ns: now, after: None, stripes: 0, bytes: 0, faults: 0 });
            record.is_by_device = by_device.is_some() && (depth == Depth::Deep || !reads_headers);
            found.clear();
            if depth == Depth::Deep {
                let verified = |osd| record.passes.iter().find(|pass| pass.osd == osd).map_or(verified_ns(record), |pass| pass.verified_ns);
                let passes = by_device.unwrap_or_default().iter().map(|&osd| DevicePass { osd, verified_ns: verified(osd), cursor: None });
                record.passes = passes.collect();
            }
        }
        Some((record.running.clone()?, record.is_by_device))
    }
}

impl From<&ScrubRecord> for ScrubState {
    fn from(ScrubRecord { running, light, deep, since_ns, lost, .. }: &ScrubRecord) -> Self {
        let lost = lost.iter().copied().map(parts_of).collect();
        ScrubState { running: running.clone(), light: light.clone(), deep: deep.clone(), since_ns: *since_ns, lost }
    }
}

/// `stripes` replaces the running count, which is only an estimate in a scrub by device.
pub(super) fn finish(record: &mut ScrubRecord, ended_ns: WallNs, stripes: Option<u64>) {
    let Some(Running { depth, started_ns, stripes: counted, bytes, faults, .. }) = record.running.take() else { return };
    record.light = Some(Ended { started_ns, ended_ns, stripes: stripes.unwrap_or(counted), bytes, faults });
    if depth == Depth::Deep {
        record.deep = record.light.clone();
    }
}

/// Holds for every OSD without an unfinished pass.
fn verified_ns(record: &ScrubRecord) -> WallNs {
    record.deep.as_ref().map_or(record.since_ns, |deep| deep.started_ns)
}

fn due(record: &ScrubRecord, config: &Config, now: WallNs) -> Option<Depth> {
    let periods = [(Depth::Deep, &record.deep, config.deep_every), (Depth::Light, &record.light, config.light_every)];
    // A start in the future comes from a wrong clock, and must not postpone the next scrub until then.
    let age = |last: &Option<Ended>| Duration::from_nanos(now.abs_diff(last.as_ref().map_or(record.since_ns, |last| last.started_ns)));
    periods.into_iter().find(|(_, last, every)| record.running.is_none() && age(last) >= *every).map(|(depth, ..)| depth)
}

pub(super) fn id_of((incarnation, group, counter): (u32, u32, u64)) -> StripeId {
    StripeId { incarnation, group, counter }
}

pub(super) fn parts_of(id: StripeId) -> (u32, u32, u64) {
    (id.incarnation, id.group, id.counter)
}
