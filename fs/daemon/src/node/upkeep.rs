//! Wires repair: the file that keeps how far a scrub is, and the watch over OSDs that fail.

use super::LocalNode;
use crate::storage;
use crate::storage::osds::{OsdSet, OsdState, take_back};
use holdfast_fs_node::Outage;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_client::{HANGS, Upkeep};
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::ClusterMap;
use holdfast_objstore_repair::{ScrubState, ScrubStore};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The file beside the metadata's state that keeps how far a scrub is, below format level 5.
const SCRUB_FILE: &str = "scrub.json";
/// Between two looks whether an OSD has failed.
const WATCH_EVERY: Duration = Duration::from_secs(1);

pub fn scrub_file(osds: Arc<OsdSet>) -> Arc<dyn ScrubStore> {
    Arc::new(ScrubFile { osds, next: Arc::default() })
}

/// Written by a thread of its own: the device may hang, and whoever repairs serves all others as well.
struct ScrubFile {
    osds: Arc<OsdSet>,
    next: Arc<Mutex<Next>>,
}

#[derive(Default)]
struct Next {
    /// What is to be written; only the newest counts.
    state: Option<Vec<u8>>,
    /// A thread writes.
    writing: bool,
}

impl ScrubFile {
    fn path(osds: &OsdSet) -> PathBuf {
        osds.layout().home().join(SCRUB_FILE)
    }
}

impl ScrubStore for ScrubFile {
    fn load(&self) -> Option<ScrubState> {
        let path = Self::path(&self.osds);
        let bytes = self.osds.disk().read_small(&path).ok().flatten()?;
        serde_json::from_slice(&bytes).inspect_err(|e| tracing::warn!("{}: {e}; scrubs start from the beginning", path.display())).ok()
    }
    fn keep(&self, state: &ScrubState) {
        let mut next = self.next.lock();
        next.state = serde_json::to_vec_pretty(state).ok();
        if std::mem::replace(&mut next.writing, true) {
            return;
        }
        let (osds, shared) = (self.osds.clone(), self.next.clone());
        let begun = std::thread::Builder::new().name("scrub-file".into()).spawn(move || {
            loop {
                let state = {
                    let mut next = shared.lock();
                    let state = next.state.take();
                    next.writing = state.is_some();
                    state
                };
                let Some(state) = state else { return };
                if let Err(e) = osds.disk().write_small(&Self::path(&osds), &state, 0o644) {
                    tracing::warn!("cannot save the scrub progress: {e}");
                }
            }
        });
        if let Err(e) = begun {
            next.writing = false;
            tracing::warn!("cannot save the scrub progress: {e}");
        }
    }
}

/// An OSD that fails while it serves is lost for good: no new shards go to it, and what it had is made elsewhere where there is room. One that
/// a start did not find may be brought back; it is given some time.
pub async fn watch(node: &LocalNode) {
    let (osds, defaults) = (&node.storage.osds, Arc::new(ClusterMap::empty(node.storage.layout.code)));
    let mut lost: BTreeMap<OsdId, Instant> = failed(osds).into_iter().map(|osd| (osd, Instant::now())).collect();
    let mut left: BTreeMap<OsdId, Weak<OsdState>> = BTreeMap::new();
    let (worker, mut hung) = (osds.workers.enter("osd-losses", "checks"), BTreeSet::new());
    loop {
        tokio::time::sleep(WATCH_EVERY).await;
        worker.advance(1);
        look_at_state(node);
        super::limits::divide_cache(node);
        osds.apply_classes(node.mode.objects().topology());
        let hang = hanging(osds);
        if std::mem::replace(&mut hung, hang).iter().any(|osd| !hung.contains(osd)) {
            // It answers again, or is given up: what was written without it can have all its shards.
            node.mode.look_at_osds();
        }
        let settings = node.mode.member().map_or_else(|| defaults.clone(), |member| member.map());
        let now = failed(osds);
        lost.retain(|osd, _| now.contains(osd));
        left.retain(|osd, _| now.contains(osd));
        for osd in now {
            let Some(state) = osds.get(osd) else { continue };
            let since = *lost.entry(osd).or_insert_with(Instant::now);
            // A replacement that could not be made takes the place of one that was given up, and is given up too. One that served again is another.
            let same = |given_up: &Weak<OsdState>| given_up.as_ptr() == Arc::as_ptr(&state) || !state.was_open();
            let outage = if state.was_open() { Outage::Permanent } else { Outage::Missing(since.elapsed()) };
            let wait = match left.get(&osd).is_some_and(same) {
                true => state.leaving(),
                false => !outage.is_out(&settings),
            };
            if wait {
                continue;
            }
            let why = state.failure().unwrap_or_default();
            tracing::error!("{osd} is lost ({why}): its shards are rebuilt on other OSDs where possible");
            worker.fail(format!("{osd} is lost: {why}"));
            state.give_up();
            let weak = Arc::downgrade(&state);
            if state.hangs() {
                tokio::spawn(take_back(Arc::downgrade(&node.osds), state));
            }
            node.mode.on_given_up(osd);
            left.insert(osd, weak);
        }
    }
}

/// Asks for a deep scrub whenever an OSD's identity records had to be restored. Whatever destroyed them may have hit shards too.
pub async fn scrub_after_damage(node: &LocalNode) {
    let mut known = 0;
    loop {
        tokio::time::sleep(WATCH_EVERY).await;
        let restored: usize = node.storage.osds.list().iter().map(|osd| osd.mended()).sum();
        if restored <= known || node.call(crate::api::StartScrubRequest { deep: true, quick: false }).await.is_ok() {
            known = restored;
        }
    }
}

/// Once the metadata's state is known to be damaged, has the next start make it anew.
pub fn look_at_state(node: &LocalNode) {
    if let Some(service) = node.mode.metadata()
        && let Some(why) = service.state_damage()
    {
        node.way_out.get_or_init(|| {
            service.abandon_state();
            let covered = node.mode.metadata_status().snapshot.is_none_or(|s| s.covers);
            let way = storage::give_up_state(&node.storage.osds.layout(), node.storage.osds.disk(), covered);
            tracing::error!("the metadata has failed: {why}{way}");
            way
        });
    }
}

/// OSDs in service that have not answered a call for long.
fn hanging(osds: &OsdSet) -> BTreeSet<OsdId> {
    let hangs = |o: &Arc<OsdState>| o.failure().is_none() && o.slow().is_some_and(|s| s >= HANGS);
    osds.list().iter().filter(|o| hangs(o)).map(|o| o.id).collect()
}

fn failed(osds: &OsdSet) -> BTreeSet<OsdId> {
    osds.list().iter().filter(|o| o.failure().is_some()).map(|o| o.id).collect()
}
