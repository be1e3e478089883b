//! Removes from a job what must not be copied now. `docs/design/space.md` gives the reasons.

use super::super::worn::is_short;
use super::{Fault, Job, Purpose, Rewriter};
use crate::service::store::{Redundancy, Room};
use holdfast_meta_core::{read, snapshot};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::meta::MetaResult;
use holdfast_objstore_proto::stripe::{COPIES_BYTES_MAX, code_for};
use holdfast_objstore_proto::{Code, OsdId, StripeId, StripeMeta};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Stripes that a backup holds are copied only while one part of this many is free, because their space returns late.
const PLENTY_PARTS: u64 = 4;
/// Joining frees nothing. It copies held stripes only while holds keep less than one part of this many of the free space.
/// Without that allowance, overlapping backups would keep every stripe from ever being joined.
const JOIN_HOLD_PARTS: u64 = 64;

fn exceeds(a: Redundancy, b: Redundancy) -> bool {
    a.iter().zip(b).any(|(a, b)| *a > b)
}

/// What new stripes have reached while certain OSDs take no shards.
#[derive(Default)]
pub(super) struct Outage {
    osds: Vec<OsdId>,
    reached: Vec<(Option<Code>, Redundancy)>,
}

impl Rewriter {
    /// Whether `bytes` of stripes that a backup holds may be copied now.
    pub fn may_copy_held(&self, purpose: Purpose, bytes: u64) -> MetaResult<bool> {
        let Room { total, free, .. } = self.store.room();
        let kept = self.ctx.view(|kv| snapshot::totals(kv).map(Ok))?.hold_bytes;
        Ok(free.saturating_sub(bytes) >= total / PLENTY_PARTS && (purpose != Purpose::Join || kept + bytes <= free / JOIN_HOLD_PARTS))
    }

    /// Whether optional jobs are cut for a reason that will pass.
    pub fn is_restricted(&mut self) -> MetaResult<bool> {
        self.note_outage();
        Ok(!self.outage.reached.is_empty() || is_short(&self.store.room()) || self.ctx.is_unconfirmed()?)
    }

    /// A change of the outage ends its limits.
    pub fn note_outage(&mut self) {
        let osds = self.store.unwritable_osds();
        if osds != self.outage.osds {
            if !self.outage.reached.is_empty() {
                self.space.worn_rest.end();
            }
            self.outage = Outage { osds, reached: Vec::new() };
        }
    }

    fn is_weakened(&self, job: &Job, by_lack_of: &[OsdId]) -> bool {
        self.store.would_use_any(job.bucket, job.code, by_lack_of)
    }

    fn keeps_redundancy(&self, job: &Job) -> bool {
        match job.purpose {
            // A full cluster must be freed even during an outage, or no write succeeds.
            Purpose::Reclaim => !is_short(&self.store.room()),
            // The removal of an OSD may wait for the change to a narrower code.
            Purpose::Shorten => !self.store.is_only_shrinking(),
            _ => true,
        }
    }

    /// Returns whether the job has lost anything. `earlier_bytes` are those of the jobs that run with it.
    pub(super) fn apply_limits(&self, job: &mut Job, earlier_bytes: u64) -> Result<bool, Fault> {
        if job.purpose.is_urgent() {
            return Ok(false);
        }
        // A root names the stripes of a metadata image. An unconfirmed restore keeps every old stripe.
        if self.ctx.is_unconfirmed()? || job.purpose != Purpose::Reclaim && self.ctx.is_system(job.bucket)? {
            return Ok(job.leave_out(|_| true));
        }
        let mut is_cut = false;
        if job.purpose != Purpose::Reclaim && is_short(&self.store.room()) {
            // Coding whole copies is the only other job that frees space.
            let is_join = job.purpose == Purpose::Join;
            is_cut |= job.leave_out(|(stripe, _)| !is_join || stripe.len > COPIES_BYTES_MAX);
        }
        let held = self.held_sources(job, earlier_bytes)?;
        if !held.is_empty() {
            is_cut |= job.leave_out(|(stripe, _)| held.contains(&stripe.id));
        }
        let applies = |code: Option<Code>| code == job.code && self.keeps_redundancy(job) && self.is_weakened(job, &self.outage.osds);
        if let Some((_, reached)) = self.outage.reached.iter().find(|(code, _)| applies(*code)) {
            let safer = self.safer_sources(job, *reached);
            is_cut |= job.leave_out(|(stripe, _)| safer.contains(&stripe.id));
        }
        Ok(is_cut)
    }

    /// The sources that must stay in place because a backup holds them.
    fn held_sources(&self, job: &Job, earlier_bytes: u64) -> MetaResult<BTreeSet<StripeId>> {
        if job.purpose.is_urgent() || self.may_copy_held(job.purpose, earlier_bytes + job.bytes())? {
            return Ok(BTreeSet::new());
        }
        let sources = BTreeSet::from_iter(job.sources().iter().map(|(stripe, _)| stripe.id));
        self.ctx.view(|kv| read::costly_to_copy(kv, &sources))
    }

    pub(super) fn last_hold(&self) -> MetaResult<u64> {
        Ok(self.ctx.view_applied(|kv| snapshot::totals(kv).map(Ok))?.last_hold)
    }

    /// Whether a hold that is newer than `last_hold` forbids a job that is already built.
    /// Older holds are not asked again: the job's own stripes have lowered the free space, so it could be built and discarded for ever.
    pub(super) fn is_newly_held(&self, job: &Job, last_hold: u64) -> MetaResult<bool> {
        Ok(self.last_hold()? != last_hold && !self.held_sources(job, 0)?.is_empty())
    }

    fn safer_sources(&self, job: &Job, than: Redundancy) -> BTreeSet<StripeId> {
        let mut sources = Vec::from_iter(job.sources().into_iter().map(|(stripe, _)| &**stripe));
        sources.sort_by_key(|stripe| stripe.id);
        sources.dedup_by_key(|stripe| stripe.id);
        sources.iter().zip(self.store.redundancy(&sources)).filter(|(_, has)| exceeds(*has, than)).map(|(stripe, _)| stripe.id).collect()
    }

    /// Whether an outage has made the new stripes less safe than a source. Without one, they have what their code can give.
    pub(super) fn lowers_redundancy(&mut self, job: &Job, stripes: &[Arc<StripeMeta>]) -> bool {
        if job.purpose.is_urgent() || !self.keeps_redundancy(job) {
            return false;
        }
        // A write can miss an OSD before the leader counts that as an outage.
        let has_missed_osds = stripes.iter().any(|stripe| stripe.missing != 0 || self.store.is_crowded(stripe));
        if !has_missed_osds && !self.is_weakened(job, &self.outage.osds) && !self.is_weakened(job, &self.store.unwritable_osds()) {
            return false;
        }
        // Full OSDs are no outage if the pack has got its whole code all the same. Whole copies survive more hosts than most codes.
        let is_whole = |stripe: &Arc<StripeMeta>| job.code.is_some_and(|code| stripe.code == code_for(code, stripe.len));
        if job.purpose == Purpose::Join && !has_missed_osds && stripes.iter().all(is_whole) && self.store.is_only_full() {
            return false;
        }
        let stripes = Vec::from_iter(stripes.iter().map(|stripe| &**stripe));
        let weakest = self.store.redundancy(&stripes).into_iter().reduce(|a, b| std::array::from_fn(|i| a[i].min(b[i])));
        let Some(reached) = weakest.filter(|reached| !self.safer_sources(job, *reached).is_empty()) else { return false };
        failpoint::reached("meta.copy_less_safe");
        self.note_outage();
        if self.is_weakened(job, &self.outage.osds) {
            self.outage.reached.retain(|(code, _)| *code != job.code);
            self.outage.reached.push((job.code, reached));
        }
        true
    }
}
