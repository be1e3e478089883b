//! Asks every OSD whether it answers now. The state of an OSD lags behind the death of its host or its disk by seconds.

use super::judge::HANGS;
use crate::cluster::Cluster;
use crate::cluster::slot::Slot;
use futures::future::join_all;
use holdfast_objstore_proto::OsdId;
use std::collections::BTreeSet;
use tokio::time::timeout;

impl Cluster {
    /// The OSDs that count as in service and do not answer. Only local OSDs also probe their disks.
    pub async fn silent_osds(&self) -> BTreeSet<OsdId> {
        let slots = self.slots();
        let in_service = slots.list.iter().filter(|slot| slot.failure().is_none());
        let calls = Vec::from_iter(in_service.map(|slot| if_silent(slot)));
        join_all(calls).await.into_iter().flatten().collect()
    }
}

async fn if_silent(slot: &Slot) -> Option<OsdId> {
    let answers = async {
        // A disk that only refuses writes is still readable.
        let is_disk_alive = slot.service.probe().await.is_ok_and(|error| !error.is_some_and(|error| error.is_of_device()));
        is_disk_alive && slot.service.list(None, 1).await.is_ok()
    };
    (!timeout(HANGS, answers).await.unwrap_or(false)).then_some(slot.osd)
}
