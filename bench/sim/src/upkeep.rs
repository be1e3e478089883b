//! The simulated machine's part of repair: scrub progress, and the watch over OSDs that fail.

use holdfast_fs_node::osds::OsdTable;
use holdfast_objstore_client::{Cluster, Objects};
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_repair::{Repair, ScrubState, ScrubStore};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Between two looks whether an OSD has failed.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// Scrubs begin anew with each life.
pub struct Forgetful;

impl ScrubStore for Forgetful {
    fn load(&self) -> Option<ScrubState> {
        None
    }
    fn keep(&self, _: &ScrubState) {}
}

pub async fn watch(objects: Arc<Cluster>, repair: Arc<Repair>, osds: Arc<OsdTable>) {
    let failed = || -> BTreeSet<OsdId> { objects.osds().into_iter().filter(|o| o.1.is_some()).map(|o| o.0).collect() };
    // What was not there at the start may come back; what fails now is lost for good.
    let mut known = failed();
    loop {
        tokio::time::sleep(WATCH_EVERY).await;
        osds.look(true);
        let now = failed();
        // One that was made anew may fail again.
        known.retain(|osd| now.contains(osd));
        for osd in now {
            if known.insert(osd) {
                objects.set_leaving(osd, true);
                repair.look_at_all();
            }
        }
    }
}
