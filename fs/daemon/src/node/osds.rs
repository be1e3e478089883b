//! The calls about OSDs and repair, except those that name a path.

use super::LocalNode;
use super::call::{AnyNode, Leader, Need, call, internal_call};
use crate::api::{self, Kind, Result};
use crate::storage::osds::Change;
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_repair::{Begun, Depth};
use serde::{Deserialize, Serialize};

pub(crate) fn osd_id(id: u32) -> Result<OsdId> {
    id.try_into().map(OsdId).map_err(|_| Kind::NotFound.because(format!("there is no osd.{id}")))
}

impl LocalNode {
    /// Changes the OSDs from any thread.
    pub async fn request_change(&self, change: Change) -> Result<api::Outcome> {
        if self.storage.store.is_some() {
            return Err("this cluster keeps its data on an S3 store and has no OSDs".into());
        }
        // On the data thread: OSDs are opened where they are served.
        let (mode, osds) = (self.mode.clone(), self.osds.clone());
        Ok(api::Outcome { message: self.data.spawn(async move { mode.change(&*osds, change).await }).await?? })
    }
}

call!(api::DrainOsdRequest, AnyNode, drain, |r| {
    Need::Full.changing(format!("{} osd.{}", if r.cancel { "stop draining" } else { "drain" }, r.osd))
});
async fn drain(r: api::DrainOsdRequest, node: &LocalNode) -> Result<api::Outcome> {
    node.request_change(Change::Drain(osd_id(r.osd)?, !r.cancel)).await
}

call!(api::RemoveOsdRequest, AnyNode, remove, |r| Need::Full.changing(format!("remove osd.{}", r.osd)));
async fn remove(r: api::RemoveOsdRequest, node: &LocalNode) -> Result<api::Outcome> {
    node.request_change(Change::Remove(osd_id(r.osd)?)).await
}

internal_call!(ReplaceOwnOsd { osd: OsdId, format: bool } => protobuf api::Outcome, AnyNode, replace_own);
async fn replace_own(r: ReplaceOwnOsd, node: &LocalNode) -> Result<api::Outcome> {
    node.request_change(Change::Replace(r.osd, None, r.format)).await
}

call!(api::StartScrubRequest, Leader, scrub, |r| Need::Full.setting(if r.deep { "start a deep scrub" } else { "start a scrub" }));
async fn scrub(r: api::StartScrubRequest, node: &LocalNode) -> Result<api::Done> {
    let leading = node.mode.leading()?;
    leading.collector.iter().for_each(|collector| collector.sweep_all());
    match (r.deep, r.quick) {
        (true, _) => leading.repair.scrub(Depth::Deep),
        (false, true) => leading.repair.scrub(Depth::Light),
        (false, false) => leading.repair.scrub_headers(),
    }
    Ok(api::Done {})
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Scan {
    term: Term,
    begun: u64,
    pub repaired: bool,
    pub stripes_lost: bool,
}

internal_call!(ScanOsd { osd: OsdId, earlier: Option<Scan> } => postcard Scan, Leader, scan);
/// Starts a scan for the shards that an OSD lacks, or reports on an earlier one.
async fn scan(ScanOsd { osd, earlier }: ScanOsd, r: &LocalNode) -> Result<Scan> {
    let leading = r.mode.leading()?;
    let (term, repair) = (leading.service.term(), &leading.repair);
    // A scan learns nothing about an OSD that the leader cannot reach.
    if !leading.packs.objects.osds().contains(&(osd, None)) {
        return Err(format!("the leader cannot reach {osd}").into());
    }
    let Some(scan) = earlier.filter(|scan| scan.term == term) else {
        let begun = repair.now().0;
        repair.look_at_all();
        return Ok(Scan { term, begun, repaired: false, stripes_lost: false });
    };
    Ok(Scan {
        repaired: repair.looked_since(Begun(scan.begun)) && repair.suspects(osd) == 0,
        stripes_lost: repair.progress().lost > 0,
        ..scan
    })
}
