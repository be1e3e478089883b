//! The status of a single process, which has no manager to collect it.

use super::Single;
use crate::node::LocalNode;
use crate::node::health::conditions;
use crate::node::status::document::{self, Osd, RawSpace};
use crate::node::status::{Reporter, health_of};
use crate::storage::osds::{OsdAuthority, OsdState};
use holdfast_fs_node::osds::growth;
use holdfast_fs_node::{Background, Condition, Tolerance, Tolerances, WorkerStatus};
use holdfast_meta_server::Status;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_client::Site;
use holdfast_objstore_host::device;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::shard::OsdSpace;
use holdfast_objstore_repair::Harm;

impl Reporter for Single {
    fn redundancy(&self, meta: &Status) -> Vec<Condition> {
        self.risks(&meta.buckets)
    }
    fn topology<'a>(&'a self, meta: &'a Status, _: Option<&'a Background>, healthy: bool) -> BoxFuture<'a, document::Status> {
        Box::pin(async move { local_osds(self, meta, healthy) })
    }
    fn sites(&self) -> (Vec<Site>, usize) {
        let devices = self.osds.list().into_iter().filter(|osd| !osd.leaving()).filter_map(|osd| osd.device());
        (devices.map(|device| Site { host: Default::default(), device }).collect(), 0)
    }
    fn workers(&self) -> Vec<WorkerStatus> {
        self.background.workers()
    }
    fn harm(&self, osd: OsdId) -> Harm {
        self.background.repair.harm(osd)
    }
    fn startup_report(&self, node: &LocalNode) -> Vec<String> {
        let health = health_of(&conditions(node, &self.metadata_status())).name();
        self.losses().into_iter().map(|(_, loss)| format!("{health}: {loss}")).collect()
    }
}

fn local_osds(r: &Single, meta: &Status, healthy: bool) -> document::Status {
    let settled = r.background.repair.progress().settled();
    let osds = r.osds.list().iter().map(|osd| local_osd(r, osd, settled)).collect();
    let data = r.disk_tolerance(&meta.buckets, healthy);
    let metadata = growth::disk_tolerance(&r.osds.layout(), &r.background.service.local_copies());
    let [data, metadata] = [data, metadata].map(|disks| Tolerance { hosts: 0, disks });
    let mut status = document::Status { osds, tolerance: Some(Tolerances { data, metadata }), ..Default::default() };
    let notes = device::notes(&r.taking(), &r.codes(&meta.buckets));
    status.verdict.add("", notes.into_iter().map(|(osds, codes)| Condition::SharedDevice(osds, codes)));
    status
}

fn local_osd(r: &Single, o: &OsdState, settled: bool) -> Osd {
    // What is at its place now may be another's.
    let s = if o.failure().is_none() { o.space() } else { OsdSpace::default() };
    let diagnosis = r.diagnose(o, settled);
    let (state, remedy, why) = (diagnosis.state.word(false), diagnosis.remedy(), diagnosis.why);
    let harm = r.background.repair.harm(o.id);
    let (id, path, state, domain) = (o.id.to_string(), o.path.display().to_string(), state.into(), o.device().map(|device| device.0));
    let (space, free, debt) =
        (RawSpace { total: s.total, used: s.used, live: s.live, allocated: Some(o.allocated_bytes()), saved: s.saved }, s.free, s.debt);
    Osd { id, path, state, why, remedy, space, free, debt, domain, corrupt_met: harm.corrupt, missing_met: harm.missing, ..Osd::default() }
}
