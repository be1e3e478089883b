//! A copy that a planner has asked for: its contents, their layout in new stripes, and the command that commits it. Pure: no I/O.

use bytes::Bytes;
use holdfast_meta_core::read::{Place, WornRun};
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::gather::Part;
use holdfast_objstore_proto::meta::{Command, Pack, PackMember, Relocate, RepackChange, Run};
use holdfast_objstore_proto::stripe::{COPIES_BYTES_MAX, member_start};
use holdfast_objstore_proto::{BucketId, Code, StripeMeta};
use std::ops::Range;
use std::sync::Arc;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in super::super) enum Purpose {
    /// Inline writes leave the log.
    Drain,
    /// Short stripes become a longer one.
    Join,
    /// A stripe or a pack is too long for its bucket's new code.
    Shorten,
    /// A fragmented chunk is written in file order.
    Compact,
    /// Live bytes leave stripes or packs that are partly dead.
    Reclaim,
    /// Intact members or runs leave a stripe that cannot be repaired.
    Salvage,
}

impl Purpose {
    /// The data is at risk until such a job has run, so no limit applies to it.
    pub(super) fn is_urgent(self) -> bool {
        matches!(self, Self::Drain | Self::Salvage)
    }
}

pub(in super::super) enum Content {
    /// Inline writes with their bytes.
    Staged(Vec<(Place, Bytes)>),
    /// Whole stripes. They keep their ids, so no map, snapshot or clone changes. A single one that exceeds `bytes_max` is split.
    Members { places: Vec<Place>, bytes_max: u32 },
    /// Ranges of files. The commit changes their maps.
    Runs(Vec<WornRun>),
}

pub(in super::super) struct Job {
    pub bucket: BucketId,
    /// `None`: the bucket is gone, and the cluster's code applies.
    pub code: Option<Code>,
    pub purpose: Purpose,
    pub content: Content,
}

/// A range of a stored stripe that a job reads.
pub(super) type Source<'a> = (&'a Arc<StripeMeta>, Range<u32>);

fn source_of(WornRun { run, read: (stripe, at) }: &WornRun) -> Source<'_> {
    (stripe, *at..at + run.len)
}

fn members<'a>(places: impl IntoIterator<Item = &'a Place>, start: impl Fn(u32, u32) -> u32) -> Vec<PackMember> {
    let mut end = 0;
    let member = |place: &Place| {
        let at = start(end, place.len);
        end = at + place.len;
        PackMember { stripe: place.stripe, len: place.len, at, from: place.from }
    };
    places.into_iter().map(member).collect()
}

fn placed(runs: &[WornRun]) -> impl Iterator<Item = Run> {
    runs.iter().scan(0, |end, WornRun { run, .. }| Some(Run { at: std::mem::replace(end, *end + run.len), ..*run }))
}

/// Every copied byte must end up in a stripe that is half as long again. That bounds how often it is copied, and ends each pass.
pub(in super::super) fn is_worth_joining(places: &[Place]) -> bool {
    let bytes: u64 = places.iter().map(|place| u64::from(place.len)).sum();
    let longest = places.iter().flat_map(Place::sources).map(|(stripe, _)| stripe.len).max();
    bytes > COPIES_BYTES_MAX.into() && longest.is_some_and(|len| len <= COPIES_BYTES_MAX || 2 * bytes >= 3 * u64::from(len))
}

impl Job {
    /// The number of members or runs.
    pub fn count(&self) -> usize {
        match &self.content {
            Content::Staged(staged) => staged.len(),
            Content::Members { places, .. } => places.len(),
            Content::Runs(runs) => runs.len(),
        }
    }

    pub(super) fn sources(&self) -> Vec<Source<'_>> {
        match &self.content {
            Content::Staged(_) => Vec::new(),
            Content::Members { places, .. } => places.iter().flat_map(Place::sources).collect(),
            Content::Runs(runs) => runs.iter().map(source_of).collect(),
        }
    }

    /// The stored bytes that it reads.
    pub fn bytes(&self) -> u64 {
        self.sources().iter().map(|(_, range)| range.len() as u64).sum()
    }

    /// Removes each member or run with such a source. Returns whether there was one.
    pub(super) fn leave_out(&mut self, is_excluded: impl Fn(Source) -> bool) -> bool {
        let before = self.count();
        match &mut self.content {
            Content::Staged(_) => {}
            Content::Members { places, .. } => {
                places.retain(|place| !place.sources().any(&is_excluded));
                if places.len() < before && self.purpose == Purpose::Join && !is_worth_joining(places) {
                    places.clear();
                }
            }
            Content::Runs(runs) => runs.retain(|run| !is_excluded(source_of(run))),
        }
        self.count() < before
    }

    /// The stored ranges that make up each new stripe.
    pub(super) fn stripes(&self) -> Vec<Vec<Part>> {
        match &self.content {
            Content::Members { places, bytes_max } => lay_out(places, *bytes_max),
            Content::Runs(runs) if !runs.is_empty() => {
                let part = |((from, bytes), run): (Source, Run)| Part { from: from.clone(), bytes, at: run.at };
                vec![runs.iter().map(source_of).zip(placed(runs)).map(part).collect()]
            }
            _ => Vec::new(),
        }
    }

    /// Each command moves only what is still where it was copied from, so a concurrent write wins.
    pub(super) fn command(&self, mut stripes: Vec<Arc<StripeMeta>>) -> Command {
        let bucket = self.bucket;
        match &self.content {
            Content::Staged(staged) => {
                let members = members(staged.iter().map(|(place, _)| place), |end, _| end);
                Command::Pack(Pack { bucket, stripe: stripes.remove(0), members })
            }
            Content::Members { places, .. } if stripes.len() == 1 => {
                Command::Pack(Pack { bucket, stripe: stripes.remove(0), members: members(places, member_start) })
            }
            Content::Members { places, .. } => {
                assert_eq!(places.len(), 1, "only a single stripe exceeds a pack");
                Command::Repack(RepackChange::Split { bucket, stripe: places[0].stripe, from: places[0].from, parts: stripes })
            }
            Content::Runs(runs) => {
                let relocate = Relocate { bucket, stripe: stripes.remove(0), runs: placed(runs).collect() };
                // A salvage must also get shared runs out of their damaged stripe.
                let keeps_sharing = self.purpose != Purpose::Salvage;
                if keeps_sharing { Command::RelocateUnshared(relocate) } else { Command::Relocate(relocate) }
            }
        }
    }
}

fn lay_out(places: &[Place], bytes_max: u32) -> Vec<Vec<Part>> {
    let members = members(places, member_start);
    let len = members.last().map_or(0, |last| last.at + last.len);
    let count = len.div_ceil(bytes_max);
    let stripe_bytes = len.div_ceil(count.max(1)).next_multiple_of(BLOCK as u32);
    let mut stripes = vec![Vec::new(); count as usize];
    for (place, PackMember { mut at, .. }) in places.iter().zip(members) {
        for (from, mut rest) in place.sources() {
            while !rest.is_empty() {
                let taken = (stripe_bytes - at % stripe_bytes).min(rest.len() as u32);
                let part = Part { from: from.clone(), bytes: rest.start..rest.start + taken, at: at % stripe_bytes };
                stripes[(at / stripe_bytes) as usize].push(part);
                (at, rest.start) = (at + taken, rest.start + taken);
            }
        }
    }
    stripes
}
