//! The buckets and files that were created or changed after a moment, which a restore to that moment loses.
//!
//! It goes by birth and change times, so a wrong clock makes it inexact. It reads every inode once, and keeps only counts and a few names.

use super::PathSearch;
use crate::state::keys;
use crate::state::record::{BucketRecord, Inode, decode};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::TimeNs;
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The files that are named. More would not fit on a screen with the rest of the report.
const EXAMPLES_MAX: usize = 20;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// Only those that are new or have such files.
    pub buckets: Vec<ChangedBucket>,
    pub examples: Vec<ChangedFile>,
}

/// Directories are not counted.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedBucket {
    pub name: String,
    pub is_new: bool,
    pub new_files: u64,
    pub changed_files: u64,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedFile {
    pub bucket: String,
    pub path: String,
    pub is_new: bool,
}

/// Visits each row of a family with the id in its key.
fn each_row(kv: &dyn KvRead, family: u8, mut visit: impl FnMut(u64, &[u8]) -> Result<(), StateError>) -> Result<(), StateError> {
    let mut outcome = Ok(());
    kv.scan(&[family], &[family + 1], &mut |key, value| {
        outcome = visit(key[1..].iter().fold(0, |id, byte| id << 8 | u64::from(*byte)), value);
        if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    outcome
}

pub fn changes_since(kv: &dyn KvRead, since: TimeNs) -> Result<Changes, StateError> {
    let (mut buckets, mut examples) = (BTreeMap::new(), Vec::new());
    each_row(kv, keys::BUCKET, |id, value| {
        let BucketRecord { name, created, .. } = decode(value)?;
        // Names with a leading dot are the cluster's own buckets.
        if !name.starts_with(b".") {
            let name = String::from_utf8_lossy(&name).into();
            buckets.insert(BucketId(id as u32), ChangedBucket { name, is_new: created > since, new_files: 0, changed_files: 0 });
        }
        Ok(())
    })?;

    each_row(kv, keys::INODE, |ino, value| {
        let inode: Inode = decode(value)?;
        let Some(bucket) = buckets.get_mut(&inode.bucket).filter(|_| inode.nlink > 0 && !inode.is_dir()) else { return Ok(()) };
        let is_new = bucket.is_new || inode.btime > since;
        if is_new || inode.ctime > since {
            *(if is_new { &mut bucket.new_files } else { &mut bucket.changed_files }) += 1;
            examples.extend((examples.len() < EXAMPLES_MAX).then(|| (InodeId(ino), bucket.name.clone(), is_new)));
        }
        Ok(())
    })?;

    let mut search = PathSearch::new(kv, examples.iter().map(|(ino, ..)| *ino))?;
    while !search.is_done() {
        search.step(kv, usize::MAX)?;
    }

    let name =
        |(ino, bucket, is_new)| Some(ChangedFile { bucket, path: holdfast_objstore_base::text::distinct(&search.path(ino)?), is_new });
    Ok(Changes {
        buckets: buckets.into_values().filter(|bucket| bucket.is_new || bucket.new_files + bucket.changed_files > 0).collect(),
        examples: examples.into_iter().filter_map(name).collect(),
    })
}
