//! Wires repair: the file that keeps how far a scrub is, and the watch over OSDs that fail.

use super::LocalNode;
use crate::storage;
use crate::storage::osds::{OsdSet, take_back};
use holdfast_fs_node::osds::{LossWatch, growth};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_client::Upkeep;
use holdfast_objstore_proto::cluster::ClusterMap;
use holdfast_objstore_repair::{ScrubState, ScrubStore};
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The file beside the metadata database that dates the scrubs until the first of them begins.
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

/// Runs the checks that are due every second, and takes back an OSD that was given up because it hung.
pub async fn watch(node: &LocalNode) {
    let (osds, defaults) = (&node.storage.osds, Arc::new(ClusterMap::empty(node.storage.layout.code)));
    let (worker, mut losses) = (osds.workers.enter("osd-losses", "checks"), LossWatch::default());
    loop {
        tokio::time::sleep(WATCH_EVERY).await;
        worker.advance(1);
        look_at_state(node);
        super::limits::divide_cache(node);
        osds.apply_topology(node.mode.objects().topology());
        let settings = node.mode.member().map_or_else(|| defaults.clone(), |member| member.map());
        for state in losses.check(osds, &*node.mode, &settings, RealClock.wall_ns()) {
            worker.fail(format!("{} is lost: {}", state.id, state.failure().unwrap_or_default()));
            if state.hangs() {
                tokio::spawn(take_back(Arc::downgrade(&node.osds), state));
            }
        }
    }
}

/// Adjusts the codes and the copies of the metadata to the disks and the buckets.
pub async fn follow_growth(node: &LocalNode) {
    let worker = node.storage.osds.workers.enter("growth", "checks");
    loop {
        let round = async {
            let Ok(leading) = node.mode.leading() else { return Ok(()) };
            node.mode.follow_disks(&node.osds).await?;
            growth::protect_metadata(&*node.osds, &leading, &node.mode.pool()).await
        };
        match round.await {
            Ok(()) => worker.advance(1),
            Err(error) => worker.fail(format!("{error:#}")),
        }
        tokio::time::sleep(growth::LOOK_EVERY).await;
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
