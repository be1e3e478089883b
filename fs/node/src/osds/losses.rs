//! Decides when a failed OSD counts as lost.
//!
//! An OSD that fails while it serves is lost at once: it gets no new shards, and repair rebuilds its shards elsewhere.
//! One that startup did not find may still be brought back, so it gets some time. An offline one gets the time that the operator chose.
//! A locked one waits for its key without limit.

use super::{OsdAuthority, OsdTable};
use crate::Outage;
use holdfast_objstore_client::HANGS;
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::ClusterMap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use tokio::time::Instant;

#[derive(Default)]
pub struct LossWatch {
    failed_since: BTreeMap<OsdId, Instant>,
    given_up: BTreeMap<OsdId, Weak<OsdState>>,
    hung: BTreeSet<OsdId>,
}

impl LossWatch {
    /// Call it about once a second. Returns the OSDs that it has just given up.
    pub fn check(&mut self, osds: &OsdTable, authority: &dyn OsdAuthority, settings: &ClusterMap, now_ns: u64) -> Vec<Arc<OsdState>> {
        let (mut failed, serving): (Vec<_>, Vec<_>) = osds.list().into_iter().partition(|osd| osd.failure().is_some());
        let hung = serving.iter().filter(|osd| osd.slow().is_some_and(|took| took >= HANGS)).map(|osd| osd.id).collect();
        if !std::mem::replace(&mut self.hung, hung).is_subset(&self.hung) {
            // An OSD answers again or has failed, so the stripes that were written without it can be completed.
            authority.look_at_osds();
        }
        self.failed_since.retain(|id, _| failed.iter().any(|osd| osd.id == *id));
        self.given_up.retain(|id, _| failed.iter().any(|osd| osd.id == *id));
        failed.retain(|state| match osds.offline_until_ns(state.id) {
            Some(until_ns) => until_ns <= now_ns && !state.leaving(),
            None => self.is_due(state, settings),
        });
        for state in &failed {
            let why = state.failure().unwrap_or_default();
            tracing::error!("{} is lost ({why}): its shards are rebuilt on other OSDs where possible", state.id);
            state.give_up();
            authority.on_given_up(state.id);
            self.given_up.insert(state.id, Arc::downgrade(state));
        }
        failed
    }

    fn is_due(&mut self, state: &Arc<OsdState>, settings: &ClusterMap) -> bool {
        let since = *self.failed_since.entry(state.id).or_insert_with(Instant::now);
        // A replacement that could not be created is given up like its predecessor. An OSD that has served again starts anew.
        let is_same = |given_up: &Weak<OsdState>| given_up.as_ptr() == Arc::as_ptr(state) || !state.was_open();
        if self.given_up.get(&state.id).is_some_and(is_same) {
            return !state.leaving();
        }
        let outage = if state.was_open() { Outage::Permanent } else { Outage::Missing(since.elapsed()) };
        outage.is_out(settings) && !state.is_locked()
    }
}
