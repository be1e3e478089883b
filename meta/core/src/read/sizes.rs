//! One step of `holdfast du`: the sizes of a bounded number of files or old versions, grouped by directory and owner.
//!
//! It reads names and attributes, and no map. A step shows nothing that the user's own `ls -l` could not show at that moment.

mod flat;
mod tree;
mod versions;

use crate::commands::bucket;
use crate::files::dir;
use crate::state::fail::{invalid, split};
use crate::state::record::BucketRecord;
use crate::tracking::snapshot::reads::{of_bucket, of_inode};
use crate::tracking::versions::Settings;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{
    MetaResult, Name, Shape, SizeCursor, SizeGroup, SizePage, SizeQuery, SizeStep, SizeSum, SkipReason, SnapshotTag,
};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::collections::BTreeMap;

/// The top of an administrator's query. A snapshot and a replica have a root with another number.
pub fn shown_root(kv: &dyn KvRead, bucket: BucketId) -> Result<MetaResult<InodeId>, StateError> {
    split(of_bucket(kv, bucket, |kv, bucket, numbers| Ok(numbers.inode(bucket::by_id(kv, bucket)?.root))))
}

/// Visits about `items_max` names or versions. `NotFound` without the request's path, and `Invalid` if the user may not list it.
pub fn sizes(state: &dyn KvRead, query: &SizeQuery, items_max: usize) -> Result<MetaResult<SizeStep>, StateError> {
    let tag = SnapshotTag::of_inode(query.user.top).map(|(tag, _)| tag);
    if tag == Some(SnapshotTag::LIST) {
        return split(invalid("snapshots share their data, so their sizes do not add up; name one snapshot"));
    }

    split(of_inode(state, query.user.top, |kv, top, _| {
        let bucket = dir::open(kv, top)?.bucket;
        let record = bucket::by_id(kv, bucket)?;
        if record.shape == Shape::Flat && !query.user.is_root {
            return invalid("only an administrator gets the sizes in a flat bucket");
        }

        let has_versions = query.request.by_owner && tag.is_none() && Settings::of(kv, bucket)?.is_versioned();
        let mut step = Step { kv, query, bucket, record, top, left: items_max.max(1), sums: BTreeMap::new(), skipped: Vec::new() };
        let next = match &query.cursor {
            SizeCursor::Versions { suffix, below } if has_versions => step.count_versions(suffix, *below)?,
            SizeCursor::Versions { .. } => None,
            _ => {
                let next = match step.record.shape {
                    Shape::Tree => step.count_tree()?,
                    Shape::Flat => step.count_keys(state, tag.map_or(bucket, SnapshotTag::bucket), has_versions)?,
                };
                next.or(has_versions.then_some(SizeCursor::Versions { suffix: Name::new(), below: u64::MAX }))
            }
        };
        Ok((SizePage { sums: Vec::from_iter(step.sums), skipped: step.skipped }, next))
    }))
}

struct Step<'a> {
    /// In a snapshot, its view.
    kv: &'a dyn KvRead,
    query: &'a SizeQuery,
    bucket: BucketId,
    record: BucketRecord,
    /// The user's top, by its number in `kv`.
    top: InodeId,
    /// The items that it may still visit.
    left: usize,
    sums: BTreeMap<SizeGroup, SizeSum>,
    skipped: Vec<(Name, SkipReason)>,
}

impl Step<'_> {
    /// The path of the group for a directory's files.
    fn group_of(&self, directory: &[u8]) -> Name {
        let Some(last) = (self.query.request.depth as usize).checked_sub(1) else { return Name::new() };
        let end = (0..directory.len()).filter(|at| directory[*at] == b'/').nth(last).unwrap_or(directory.len());
        Name::copy_from_slice(&directory[..end])
    }

    fn count(&mut self, path: Name, uid: u32, shared: Option<InodeId>, sum: SizeSum) {
        let group = SizeGroup { path, uid: self.query.request.by_owner.then_some(uid), shared };
        let total = self.sums.entry(group).or_default();
        if shared.is_some() {
            *total = sum;
        } else {
            total.include(sum);
        }
    }
}

fn live_file(bytes: u64) -> SizeSum {
    SizeSum { bytes, files: 1, ..SizeSum::default() }
}

/// The part of a path before its last name.
fn directory_of(path: &[u8]) -> &[u8] {
    &path[..path.iter().rposition(|byte| *byte == b'/').unwrap_or(0)]
}

fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b"."))
}

/// What the keys below a path start with.
fn prefix_of(path: &[u8]) -> Vec<u8> {
    if path.is_empty() { Vec::new() } else { [path, b"/"].concat() }
}
