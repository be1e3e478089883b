//! How long buckets keep old versions, and how much those take.

use crate::commands::bucket;
use crate::files::xattr;
use crate::state::fail::split;
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::decode;
use crate::tracking::usage;
use crate::tracking::versions::{Settings, lifecycle};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Amount, Name, Rule, Versioning};

/// On a bucket's root: the days of the last `bucket set --keep-versions`, in decimal digits.
pub const XATTR_KEEP_VERSIONS: &[u8] = b"holdfast.keep-versions";

/// What a tree with versions keeps besides its files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OldVersions {
    pub bucket: Name,
    pub amount: Amount,
    /// A lifecycle rule or, in a replica, the source removes them.
    pub expire: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keeping {
    pub versioning: Versioning,
    /// After this many days, a rule removes every old version that has no lock.
    pub days: Option<u32>,
    /// Only a tree counts its old versions.
    pub amount: Amount,
}

fn bucket_of(row: &[u8]) -> BucketId {
    BucketId(row.last_chunk().map_or(0, |id| u32::from_be_bytes(*id)))
}

fn rules(kv: &dyn KvRead, bucket: BucketId) -> Result<Vec<Rule>, StateError> {
    Ok(if Settings::of(kv, bucket)?.lifecycle.is_some() { lifecycle::stored(kv, bucket)?.rules } else { Vec::new() })
}

pub fn old_versions(kv: &dyn KvRead) -> Result<Vec<OldVersions>, StateError> {
    let mut found = Vec::new();
    for (row, value) in rows(kv, &[keys::OLD_VERSIONS], &[keys::OLD_VERSIONS + 1], usize::MAX)? {
        let id = bucket_of(&row);
        let Ok(record) = split(bucket::by_id(kv, id))? else { continue };
        let expire = !noncurrent_rules(kv, id)?.is_empty() || crate::commands::replication::readable(kv, id)? != id;
        found.push(OldVersions { bucket: record.name, amount: decode::<usage::OldVersions>(&value)?.0, expire });
    }
    Ok(found)
}

/// The id and the days of each rule that removes noncurrent versions.
pub fn noncurrent_rules(kv: &dyn KvRead, bucket: BucketId) -> Result<Vec<(String, u32)>, StateError> {
    Ok(rules(kv, bucket)?.into_iter().filter_map(|rule| Some((rule.id, rule.noncurrent?.days))).collect())
}

pub fn keeping(kv: &dyn KvRead, bucket: BucketId) -> Result<Keeping, StateError> {
    let covers_all = |Rule { filter, .. }: &Rule| {
        filter.prefix.is_empty() && filter.tags.is_empty() && filter.larger_than.is_none() && filter.smaller_than.is_none()
    };
    let expiries = rules(kv, bucket)?.into_iter().filter(covers_all).filter_map(|rule| rule.noncurrent);
    let days = expiries.filter(|expiry| expiry.newer_kept == 0).map(|expiry| expiry.days).min();
    Ok(Keeping { versioning: Settings::of(kv, bucket)?.versioning, days, amount: usage::old_versions(kv, bucket)? })
}

/// The first bucket whose rules no longer keep versions for the days of `--keep-versions`, and those days.
pub fn replaced_rule(kv: &dyn KvRead) -> Result<Option<(Name, u32)>, StateError> {
    for (row, value) in rows(kv, &[keys::VERSIONING], &[keys::VERSIONING + 1], usize::MAX)? {
        let id = bucket_of(&row);
        if decode::<Settings>(&value)?.versioning == Versioning::Enabled
            && let Ok(record) = split(bucket::by_id(kv, id))?
            && let Ok(xattrs) = split(xattr::stored(kv, record.root))?
            && let Some(days) = xattrs.get(XATTR_KEEP_VERSIONS).and_then(|value| str::from_utf8(value).ok()?.parse::<u32>().ok())
            && !rules(kv, id)?.iter().any(|rule| rule.filter.prefix.is_empty() && rule.noncurrent.is_some_and(|expiry| expiry.days == days))
            && crate::commands::replication::readable(kv, id)? == id
        {
            return Ok(Some((record.name, days)));
        }
    }
    Ok(None)
}
