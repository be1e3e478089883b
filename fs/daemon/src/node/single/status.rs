//! The status of a single process, which has no manager to collect it.

use super::Single;
use crate::node::health::{STANDS, conditions};
use crate::node::status::document::{self, Osd, RawSpace};
use crate::node::status::{Reporter, health_of, losses};
use crate::node::{LocalNode, Mode};
use crate::storage::mirrors;
use crate::storage::osds::{OsdAuthority, OsdState};
use holdfast_fs_node::{
    Background, Condition, Evidence, HostOsd, Tolerance, Tolerances, WorkerStatus, data_risks, data_tolerance, survival_of_new,
};
use holdfast_meta_server::Status;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_client::Site;
use holdfast_objstore_host::device;
use holdfast_objstore_proto::meta::Bucket;
use holdfast_objstore_proto::shard::OsdSpace;
use holdfast_objstore_proto::{Code, DeviceId, OsdId};
use holdfast_objstore_repair::Harm;
use std::time::Duration;

fn local_losses(single: &Single) -> Vec<(OsdId, Condition)> {
    losses(&single.osds, single, |osd| single.background.repair.may_name(osd))
}

impl Reporter for Single {
    fn redundancy(&self, meta: &Status) -> Vec<Condition> {
        redundancy(self, &meta.buckets)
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
        local_losses(self).into_iter().map(|(_, loss)| format!("{health}: {loss}")).collect()
    }
}

fn redundancy(single: &Single, buckets: &[(Bucket, bool)]) -> Vec<Condition> {
    let (missing_stripes, losses) = (single.stripes_long_incomplete(), local_losses(single));
    // One that no stripe names any more takes nothing from any.
    let is_unused = |id: OsdId| losses.iter().any(|(osd, loss)| *osd == id && matches!(loss, Condition::UnusedOsdLost(..)));
    let mut lost: Vec<OsdId> = losses.iter().map(|(osd, _)| *osd).filter(|osd| !is_unused(*osd)).collect();
    // An OSD with some bad shards is not lost. One that started with damage counts as lost until a scan has found what it lacks.
    let census = single.background.repair.census();
    let is_lost = |o: &OsdState| o.failure().is_some() || (census.is_none() && (o.rebuilding() || o.damage().is_some()));
    lost.retain(|id| single.osds.get(*id).is_none_or(|o| is_lost(&o)));
    let (layout, mut all) = (single.osds.layout(), single.osds.list());
    // Nor are there shards on it that others would have to take.
    all.retain(|o| !is_unused(o.id));
    // One that was not found was where those of its folder are, if it is no device itself, and is lost with them when there are none.
    let place = |osd: &OsdState| match layout.place(osd.id).is_some_and(|p| p.device.is_some()) {
        true => osd.path.clone(),
        false => osd.path.parent().unwrap_or(&osd.path).to_path_buf(),
    };
    let device = |osd: &OsdState| {
        let beside = || all.iter().filter(|o| place(o) == place(osd));
        let unknown = || DeviceId(u64::MAX - all.iter().position(|o| place(o) == place(osd)).unwrap_or(0) as u64);
        osd.device().or_else(|| beside().find_map(|o| o.device())).unwrap_or_else(unknown)
    };
    let osds = Vec::from_iter(all.iter().map(|o| HostOsd { id: o.id, device: device(o), is_lost: lost.contains(&o.id), hangs: hangs(o) }));
    let evidence = Evidence::Host { code: single.code(), buckets, osds: &osds, incomplete_stripes: missing_stripes };
    // Until the census ends, the tolerance is shown as zero.
    let unchecked = (census.is_none() && !losses.is_empty()).then_some(Condition::RedundancyUnchecked());
    let risks = data_risks(evidence, &single.background.repair.progress(), census.as_deref());
    losses.into_iter().map(|(_, loss)| loss).chain(risks).chain(unchecked).collect()
}

/// How long an OSD in service has left a call unanswered, if that is long enough to report.
fn hangs(osd: &OsdState) -> Option<Duration> {
    osd.slow().filter(|took| *took >= STANDS && osd.failure().is_none())
}

fn local_osds(r: &Single, meta: &Status, healthy: bool) -> document::Status {
    let all = r.osds.list();
    let taking: Vec<(OsdId, DeviceId)> =
        all.iter().filter(|o| o.failure().is_none() && !o.leaving()).filter_map(|o| Some((o.id, o.device()?))).collect();
    let codes: Vec<Code> = meta.buckets.iter().filter(|(_, used)| *used).map(|(b, _)| b.code).chain([r.code()]).collect();
    let settled = r.background.repair.progress().settled();
    let osds = all.iter().map(|osd| local_osd(r, osd, settled)).collect();
    let sites: Vec<Site> = taking.iter().map(|&(_, device)| Site { host: Default::default(), device }).collect();
    // The layout says nothing about stripes that lack shards.
    let stored = if healthy { r.background.repair.stored_tolerance() } else { r.degraded_tolerance() };
    let hung = all.iter().filter(|osd| hangs(osd).is_some()).count() as u32;
    let data = data_tolerance(&codes, &sites, stored).disks.saturating_sub(hung);
    let in_classes = survival_of_new(&*r.objects(), &meta.buckets, r.code(), &|osd| taking.iter().any(|(id, _)| *id == osd));
    let data = in_classes.map_or(data, |survives| data.min(survives.disks));
    let metadata = if meta.snapshot.is_some() { mirrors::disk_tolerance(&meta.mirrors, r.code().m) } else { 0 };
    let [data, metadata] = [data, metadata].map(|disks| Tolerance { hosts: 0, disks });
    let mut status = document::Status { osds, tolerance: Some(Tolerances { data, metadata }), ..Default::default() };
    status.verdict.add("", device::notes(&taking, &codes).into_iter().map(|(osds, codes)| Condition::SharedDevice(osds, codes)));
    status
}

fn local_osd(r: &Single, o: &OsdState, settled: bool) -> Osd {
    // What is at its place now may be another's.
    let s = if o.failure().is_none() { o.space() } else { OsdSpace::default() };
    let (state, why) = match (o.failure(), r.damage(o)) {
        (Some(why), _) => (if o.was_open() { "failed" } else { "lost" }, Some(why)),
        (None, Some(what)) => (if o.rebuilding() { "rebuilding" } else { "damaged" }, Some(what)),
        (None, None) if o.draining() && settled => ("drained", Some("no stripe needs it: it may be removed".to_string())),
        (None, None) if o.draining() => ("draining", Some("its shards are being moved to the others".to_string())),
        (None, None) => match o.slow() {
            Some(took) => ("slow", Some(format!("a call has taken {} s and is not answered", took.as_secs()))),
            None => ("up", None),
        },
    };
    let harm = r.background.repair.harm(o.id);
    let (id, path, state, domain) = (o.id.to_string(), o.path.display().to_string(), state.into(), o.device().map(|device| device.0));
    let (space, free, debt) =
        (RawSpace { total: s.total, used: s.used, live: s.live, allocated: Some(o.allocated_bytes()) }, s.free, s.debt);
    Osd { id, path, state, why, space, free, debt, domain, corrupt_met: harm.corrupt, missing_met: harm.missing, ..Osd::default() }
}
