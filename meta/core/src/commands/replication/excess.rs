//! Turns records that state an absence into bounded removals. A resync can find any amount of data in such a range.

use super::files::Files;
use crate::files::chunk;
use crate::read::Keys;
use crate::state::fail::{Done, split};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::MetaResult;
use holdfast_objstore_proto::replication::{KeyPosition, PAGE_RECORDS_MAX, Record};
use std::collections::BTreeSet;

/// The chunks that one record frees.
const CHUNKS_MAX: u32 = 64;

/// Records that must be applied before `page`. The caller repeats this until there are none.
pub fn excess(kv: &dyn KvRead, bucket: BucketId, page: &[Record]) -> Result<MetaResult<Vec<Record>>, StateError> {
    split(Files::of(kv, bucket).and_then(|files| {
        for record in page {
            let removals = match record {
                Record::Holes { file, chunks } if chunks.len() > CHUNKS_MAX as usize => {
                    let Some((ino, inode)) = files.find(kv, *file)? else { continue };
                    let Some(first) = chunk::next(kv, ino, &inode, chunks.start)?.filter(|first| *first < chunks.end) else { continue };
                    // The chunks before it are absent or dead.
                    vec![Record::Holes { file: *file, chunks: chunks.start..chunks.end.min(first.saturating_add(CHUNKS_MAX)) }]
                }
                Record::OnlyListed { from, to } => unlisted(kv, files, page, from, to.as_ref())?,
                _ => continue,
            };
            if !removals.is_empty() {
                return Ok(removals);
            }
        }
        Ok(Vec::new())
    }))
}

fn unlisted(kv: &dyn KvRead, files: Files, page: &[Record], from: &KeyPosition, to: Option<&KeyPosition>) -> Done<Vec<Record>> {
    let versions = page.iter().filter_map(|record| if let Record::Version(version) = record { Some(version) } else { None });
    let listed = BTreeSet::from_iter(versions.map(|version| (version.key.clone(), version.sequence)));
    let (mut keys, mut next, mut removals) = (Keys::new(kv, files.bucket, files.flat_root), from.key.to_vec(), Vec::new());
    while let Some(key) = keys.first_from(&next)? {
        let below = if key == from.key { from.below } else { u64::MAX };
        for version in files.history(kv, &key)?.below(kv, below, listed.len() + PAGE_RECORDS_MAX)? {
            let is_beyond = to.is_some_and(|to| key > to.key || (key == to.key && version.sequence < to.below));
            if is_beyond || removals.len() == PAGE_RECORDS_MAX {
                return Ok(removals);
            }
            if !listed.contains(&(key.clone(), version.sequence)) {
                removals.push(Record::RemoveVersion { key: key.clone(), sequence: version.sequence });
            }
        }
        next = [&key[..], &[0]].concat();
    }
    Ok(removals)
}
