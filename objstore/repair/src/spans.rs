//! Decides which spans of stripe ids a pass need not read, and summarises those that it has read.
//!
//! A span is skipped only if its summary was made for the present layout, and the digests of all OSDs add up to the summary's digest.
//! The OSDs then hold exactly the shards that the records name. In any other case the pass reads the span.

use crate::records::Failure;
use crate::repair::Shared;
use futures::future::join_all;
use holdfast_objstore_client::Site;
use holdfast_objstore_proto::scan::{HeldSpan, SpanSummary, Tolerance, after_span, first_of, last_of, mix, placed_on, stripe_digest};
use holdfast_objstore_proto::{OsdId, StripeId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// Summaries per read, and digests per request.
const SPANS: usize = 1024;

/// Seeds the layout's digest. Summaries of version 0 may cover stripes with two shards on one OSD, so their spans are read again.
const RULES_VERSION: u64 = 1;

/// The OSDs that are not leaving.
pub(crate) struct Layout {
    /// Covers their ids, and which of them share a host or a device. Device numbers themselves can change with a reboot.
    pub digest: u64,
    /// The sites of those that do not respond.
    pub down: Vec<Site>,
}

impl Layout {
    fn is_survived_with(&self, tolerance: Option<Tolerance>) -> bool {
        let hosts: BTreeSet<_> = self.down.iter().map(|site| site.host).collect();
        let disks: BTreeSet<_> = self.down.iter().map(|site| (site.host, site.device)).collect();
        tolerance.is_none_or(|tolerance| hosts.len() <= tolerance.hosts as usize || disks.len() <= tolerance.disks as usize)
    }
}

/// The steps of a plan are in order of stripe ids. The pass reads every record that no step covers.
pub(crate) enum Step {
    /// The OSDs may hold keys here, even if there are no records.
    Unknown,
    /// With the bytes on each OSD.
    Verified(SpanSummary, Vec<(OsdId, u64)>),
    /// Readable despite an outage, and not judged until the outage ends or its grace period does.
    Deferred(StripeId),
}

/// What one OSD holds, by position in a list of summaries.
#[derive(Default)]
struct Holdings {
    spans: Vec<(usize, HeldSpan)>,
    /// It holds other spans just before these positions.
    gaps: BTreeSet<usize>,
}

impl Shared {
    pub(crate) fn layout(&self) -> Layout {
        let (mut layout, mut hosts, mut disks) = (Layout { digest: RULES_VERSION, down: Vec::new() }, BTreeMap::new(), BTreeMap::new());
        let topology = self.objects.topology();
        if topology.version.epoch > 0 {
            layout.digest = mix(layout.digest, topology.version.epoch);
        }
        for usage in self.objects.usage().into_iter().filter(|usage| !usage.leaving) {
            let host = *hosts.entry(usage.site.host).or_insert(usage.osd);
            let disk = *disks.entry((usage.site.host, usage.site.device)).or_insert(usage.osd);
            layout.digest = [usage.osd, host, disk].into_iter().fold(layout.digest, |hash, osd| mix(hash, osd.0.into()));
            if !topology.buckets.is_empty() {
                layout.digest = mix(layout.digest, self.objects.osd_class(usage.osd).map_or(u64::MAX, |class| class as u64));
            }
            layout.down.extend((!usage.responsive).then_some(usage.site));
        }
        // No summary may hide a stripe that has to leave one of these.
        layout.digest = self.defective().into_iter().fold(layout.digest, |hash, osd| mix(hash, osd.0.into()));
        layout
    }

    /// The steps from the span at `from` on, and where the next plan starts.
    pub(crate) async fn plan(&self, from: StripeId) -> Result<(Vec<Step>, Option<StripeId>), Failure> {
        let mut summaries = self.records.summaries(from, SPANS)?;
        let Some(end) = summaries.last().map(|summary| summary.first) else { return Ok((Vec::new(), None)) };
        let (next, layout) = (after_span(end).filter(|_| summaries.len() == SPANS), self.layout());
        // An index does not show a corrupt shard, but the queue does.
        summaries.retain(|summary| summary.layout == layout.digest && !self.queue.knows_any(summary.first..=last_of(summary.first)));
        let grace_end = self.walks.note_outage(!layout.down.is_empty(), self.config.outage_grace);
        let steps = match grace_end {
            _ if summaries.is_empty() => None,
            None => self.verify(&summaries, from, end).await?,
            Some(at) if Instant::now() < at && !self.records.may_be_old() && self.records.count() >= self.config.large_table_stripes => {
                let readable = summaries.iter().filter(|summary| layout.is_survived_with(summary.tolerance));
                Some(readable.map(|summary| Step::Deferred(summary.first)).collect())
            }
            Some(_) => None,
        };
        Ok((steps.unwrap_or_else(|| vec![Step::Unknown]), next))
    }

    /// `None` if an OSD keeps no digests.
    async fn verify(&self, summaries: &[SpanSummary], from: StripeId, end: StripeId) -> Result<Option<Vec<Step>>, Failure> {
        let osds: Vec<OsdId> = self.objects.standing().iter().filter(|s| s.up && s.osd != OsdId::EXTERNAL).map(|s| s.osd).collect();
        let asked: Vec<_> = osds.iter().map(|osd| self.holdings(*osd, summaries, from, end)).collect();
        let answers = join_all(asked).await;
        let (mut held, mut gaps) = (vec![(0u64, Vec::new()); summaries.len()], BTreeSet::new());
        for (osd, answer) in osds.iter().zip(answers) {
            let Some(mut holdings) = answer? else { return Ok(None) };
            for (at, span) in holdings.spans {
                held[at].0 = held[at].0.wrapping_add(placed_on(*osd, span.digest));
                held[at].1.push((*osd, span.bytes));
            }
            gaps.append(&mut holdings.gaps);
        }
        let mut steps = Vec::new();
        for (at, (summary, (digest, bytes))) in summaries.iter().zip(held).enumerate() {
            steps.extend(gaps.contains(&at).then_some(Step::Unknown));
            steps.push(if digest == summary.digest { Step::Verified(*summary, bytes) } else { Step::Unknown });
        }
        steps.extend(gaps.contains(&summaries.len()).then_some(Step::Unknown));
        Ok(Some(steps))
    }

    async fn holdings(&self, osd: OsdId, summaries: &[SpanSummary], from: StripeId, end: StripeId) -> Result<Option<Holdings>, Failure> {
        let (mut holdings, mut next) = (Holdings::default(), Some(from));
        while let Some(from) = next.filter(|from| *from <= end) {
            let Some(page) = self.objects.held_spans(osd, from, SPANS).await.map_err(|e| format!("{osd}: {e}"))? else { return Ok(None) };
            next = page.last().filter(|_| page.len() == SPANS).and_then(|span| after_span(span.first));
            for span in page.into_iter().filter(|span| span.first <= end) {
                match summaries.binary_search_by_key(&span.first, |summary| summary.first) {
                    Ok(at) => holdings.spans.push((at, span)),
                    Err(at) => _ = holdings.gaps.insert(at),
                }
            }
        }
        Ok(Some(holdings))
    }
}

/// The summary of the span that a pass is reading.
pub(crate) struct Tally {
    pub summary: SpanSummary,
    pub records: u32,
    /// Repair has nothing to do for any of its stripes.
    pub is_sound: bool,
}

impl Tally {
    pub fn starting_with(id: StripeId, layout: u64) -> Tally {
        Tally {
            summary: SpanSummary { first: first_of(id), layout, witnesses: [id; 2], ..SpanSummary::default() },
            records: 0,
            is_sound: true,
        }
    }

    pub fn add(&mut self, stripe: &StripeMeta, tolerance: Option<Tolerance>, is_sound: bool) {
        let summary = &mut self.summary;
        self.records += 1;
        self.is_sound &= is_sound;
        summary.digest = summary.digest.wrapping_add(stripe_digest(stripe));
        summary.stripes += u32::from(!stripe.is_bare());
        let Some(own) = tolerance else { return };
        if summary.tolerance.is_none_or(|others| own.hosts < others.hosts) {
            summary.witnesses[0] = stripe.id;
        }
        if summary.tolerance.is_none_or(|others| own.disks < others.disks) {
            summary.witnesses[1] = stripe.id;
        }
        summary.tolerance = Some(summary.tolerance.map_or(own, |others| others.weakest(own)));
    }
}
