//! The health of local OSDs, and the verdict of a single process, which has no manager to give one.

use super::{OsdAuthority, OsdTable, Single};
use crate::{Condition, Diagnosis, Evidence, HostOsd, data_risks, data_tolerance, survival_of_new};
use holdfast_meta_manager::{Contact, DiskFacts, Drain, diagnose};
use holdfast_objstore_client::Site;
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_proto::meta::Bucket;
use holdfast_objstore_proto::{Code, DeviceId, OsdId};
use std::time::Duration;

/// `status` reports a device that takes this long for one call.
pub const STANDS: Duration = Duration::from_secs(3);

/// Each OSD that does not hold what it should: out of service, or found damaged.
pub fn losses(osds: &OsdTable, authority: &dyn OsdAuthority, is_needed: impl Fn(OsdId) -> bool) -> Vec<(OsdId, Condition)> {
    osds.list().iter().filter_map(|osd| Some((osd.id, diagnose_local(osd, authority, is_needed(osd.id), false).condition?))).collect()
}

fn diagnose_local(osd: &OsdState, authority: &dyn OsdAuthority, is_needed: bool, is_settled: bool) -> Diagnosis {
    let (observation, why) = osd.observe(authority.damage(osd));
    // Repair may not have looked at a damaged OSD yet, so an empty queue does not prove that it is drained.
    let drain = match osd.draining() {
        true if is_settled && why.is_none() => Drain::Done,
        true => Drain::Moving,
        false => Drain::No,
    };
    let contact = Contact::Observed { observation, why: why.as_deref(), answers_leader: true };
    diagnose(&DiskFacts { osd: osd.id, host: None, contact, drain, is_needed })
}

/// How long an OSD in service has left a call unanswered, if that is long enough to report.
fn hangs(osd: &OsdState) -> Option<Duration> {
    osd.slow().filter(|took| *took >= STANDS && osd.failure().is_none())
}

impl Single {
    /// `is_settled`: repair has nothing left to move.
    pub fn diagnose(&self, osd: &OsdState, is_settled: bool) -> Diagnosis {
        diagnose_local(osd, self, self.background.repair.may_name(osd.id), is_settled)
    }

    pub fn losses(&self) -> Vec<(OsdId, Condition)> {
        losses(&self.osds, self, |osd| self.background.repair.may_name(osd))
    }

    /// What keeps the stored data from surviving the failures that its code promises.
    pub fn risks(&self, buckets: &[(Bucket, bool)]) -> Vec<Condition> {
        let (missing_stripes, losses) = (self.stripes_long_incomplete(), self.losses());

        // One that no stripe names any more takes nothing from any.
        let is_unused = |id: OsdId| {
            losses.iter().filter(|(osd, _)| *osd == id).any(|(_, loss)| match loss {
                Condition::OsdOffline(_) | Condition::OsdLocked(_) => !self.background.repair.may_name(id),
                loss => matches!(loss, Condition::UnusedOsdLost(..)),
            })
        };
        let mut lost: Vec<OsdId> = losses.iter().map(|(osd, _)| *osd).filter(|osd| !is_unused(*osd)).collect();

        // An OSD with some bad shards is not lost. One that started with damage counts as lost until a scan has found what it lacks.
        let census = self.background.repair.census();
        let is_lost = |o: &OsdState| o.failure().is_some() || (census.is_none() && (o.rebuilding() || o.damage().is_some()));
        lost.retain(|id| self.osds.get(*id).is_none_or(|o| is_lost(&o)));
        let (layout, mut all) = (self.osds.layout(), self.osds.list());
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

        let osds =
            Vec::from_iter(all.iter().map(|o| HostOsd { id: o.id, device: device(o), is_lost: lost.contains(&o.id), hangs: hangs(o) }));

        // A default that is weaker than the metadata holds nothing. The buckets that have it are judged by themselves.
        let (default, parity) = (self.background.packs.code(), layout.metadata_parity());
        let code = if default.m < parity { Code::new(1, parity) } else { default };
        let evidence = Evidence::Host { code, buckets, osds: &osds, incomplete_stripes: missing_stripes };
        // Until the census ends, the tolerance is shown as zero.
        let unchecked = (census.is_none() && !losses.is_empty()).then_some(Condition::RedundancyUnchecked());
        let risks = data_risks(evidence, &self.background.repair.progress(), census.as_deref());
        losses.into_iter().map(|(_, loss)| loss).chain(risks).chain(unchecked).chain(self.last_osd(buckets)).collect()
    }

    /// What becomes of writes while only one OSD is in service.
    fn last_osd(&self, buckets: &[(Bucket, bool)]) -> Option<Condition> {
        let [(osd, _)] = self.taking()[..] else { return None };
        buckets.iter().find(|(bucket, _)| bucket.code.m > 0)?;

        let step = match self.osds.partner_of(osd) {
            Some(partner) if partner.is_written_off() => return Some(Condition::SingleCopy(osd)),
            Some(partner) => {
                format!("bring {0} back or replace it, or run `holdfast disk offline {0}` to continue with one copy", partner.id)
            }
            None => "bring another OSD back, or replace one".into(),
        };
        Some(Condition::WritesRefused(osd, step))
    }

    /// The OSDs that take new shards, with their devices.
    pub fn taking(&self) -> Vec<(OsdId, DeviceId)> {
        self.osds.list().iter().filter(|o| o.failure().is_none() && !o.leaving()).filter_map(|o| Some((o.id, o.device()?))).collect()
    }

    /// The default code, and the codes of the buckets that have data.
    pub fn codes(&self, buckets: &[(Bucket, bool)]) -> Vec<Code> {
        buckets.iter().filter(|(_, used)| *used).map(|(bucket, _)| bucket.code).chain([self.background.packs.code()]).collect()
    }

    /// The number of further disk failures that stored and new data survive.
    pub fn disk_tolerance(&self, buckets: &[(Bucket, bool)], healthy: bool) -> u32 {
        let (taking, packs) = (self.taking(), &self.background.packs);
        let sites: Vec<Site> = taking.iter().map(|&(_, device)| Site { host: Default::default(), device }).collect();
        // The layout says nothing about stripes that lack shards.
        let stored = if healthy { self.background.repair.stored_tolerance() } else { self.degraded_tolerance() };
        let hung = self.osds.list().iter().filter(|osd| hangs(osd).is_some()).count() as u32;
        let data = data_tolerance(&self.codes(buckets), &sites, stored).disks.saturating_sub(hung);
        let in_classes = survival_of_new(&*packs.objects, buckets, packs.code(), &|osd| taking.iter().any(|(id, _)| *id == osd));
        in_classes.map_or(data, |survives| data.min(survives.disks))
    }
}
