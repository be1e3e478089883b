//! Plans the steps of a lifecycle pass. A pass visits the versions under the rules' prefixes, and then the unfinished uploads.

use super::ages;
use super::versions::{Keys, successor};
use crate::commands::{bucket, object};
use crate::files::dir;
use crate::state::fail::{Done, broken, split};
use crate::state::keys;
use crate::state::limits::EXPIRE_ITEMS_MAX;
use crate::state::record::{BucketRecord, decode, load};
use crate::tracking::versions::lifecycle::{Evaluator, IS_VERSION};
use crate::tracking::versions::{History, Settings, trusted_time};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{
    CurrentExpiry, DAY_NS, Expire, ListItem, ListQuery, MetaResult, Name, Pass, PassCursor, Shape, TimeNs,
};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::ops::ControlFlow;

/// The buckets whose pass is unfinished or due, each with the point to continue from.
///
/// Periods end at midnight UTC, so one pass a day finds everything. Shortened days have no midnight and get ten passes.
pub fn due_passes(kv: &dyn KvRead, now: TimeNs, day_ns: TimeNs) -> Result<Vec<(BucketId, Pass)>, StateError> {
    let (from, mut rows) = (keys::family(keys::VERSIONING), Vec::new());
    kv.scan(&from, &keys::end_of(&from), &mut |key, value| {
        rows.push((key[1..].try_into().map(u32::from_be_bytes), decode::<Settings>(value)));
        ControlFlow::Continue(())
    })?;
    let (now, period) = (trusted_time::for_expiry(kv, now)?, if day_ns == DAY_NS { day_ns } else { (day_ns / 10).max(1) });
    let mut due = Vec::new();
    for (id, settings) in rows {
        let bucket = BucketId(id.map_err(|_| broken("the key of a bucket's settings has another form"))?);
        let Some(revision) = settings?.lifecycle else { continue };
        if crate::commands::replication::shown(kv, bucket)?.is_some() {
            continue;
        }
        match load::<Pass>(kv, &keys::lifecycle_pass(bucket))? {
            Some(pass) if pass.cursor != PassCursor::Done => due.push((bucket, pass)),
            Some(pass) if pass.began.div_euclid(period) == now.div_euclid(period) => {}
            _ => due.push((bucket, Pass { revision, began: now, cursor: PassCursor::Versions { key: Name::new(), below: u64::MAX } })),
        }
    }
    Ok(due)
}

/// The step that follows `pass`. It looks at no more than [`EXPIRE_ITEMS_MAX`] items. `None` if the bucket or these rules are gone.
pub fn plan_expiry(
    kv: &dyn KvRead,
    bucket: BucketId,
    pass: &Pass,
    now: TimeNs,
    day_ns: TimeNs,
) -> Result<MetaResult<Option<Expire>>, StateError> {
    if Settings::of(kv, bucket)?.lifecycle != Some(pass.revision) {
        return Ok(Ok(None));
    }
    let evaluator = Evaluator::new(kv, bucket, now, day_ns)?;
    let mut step = Expire { bucket, day_ns, versions: Vec::new(), uploads: Vec::new(), pass: pass.clone() };

    let cursor = match &pass.cursor {
        PassCursor::Versions { key, below } => split(scan_versions(kv, &evaluator, key, *below, &mut step))?,
        PassCursor::Files { prefixes_done, after } => split(scan_files(kv, &evaluator, *prefixes_done, after.clone(), &mut step))?,
        PassCursor::Uploads { after } if evaluator.rules.iter().any(|rule| rule.upload_days.is_some()) => {
            super::uploads(kv, bucket, b"", after.as_ref(), EXPIRE_ITEMS_MAX)?.map(|uploads| {
                step.uploads
                    .extend(uploads.iter().filter(|upload| evaluator.is_upload_due(&upload.key, upload.created)).map(|upload| upload.id));
                let last = uploads.last().filter(|_| uploads.len() == EXPIRE_ITEMS_MAX);
                last.map_or(PassCursor::Done, |last| PassCursor::Uploads { after: Some((last.key.clone(), last.id)) })
            })
        }
        PassCursor::Uploads { .. } | PassCursor::Done => Ok(PassCursor::Done),
    };

    Ok(cursor.map(|cursor| Some(Expire { pass: Pass { cursor, ..pass.clone() }, ..step })))
}

/// The files of a step that are still due. `None` for a step of versions.
pub fn due_files(kv: &dyn KvRead, step: &Expire, now: TimeNs) -> Result<MetaResult<Option<Candidates>>, StateError> {
    split(bucket::by_id(kv, step.bucket).and_then(|record| {
        if record.shape == Shape::Flat || step.versions.iter().all(|(_, number)| number & IS_VERSION != 0) {
            return Ok(None);
        }
        let mut due = Vec::new();
        if Settings::of(kv, step.bucket)?.lifecycle == Some(step.pass.revision) {
            let evaluator = Evaluator::new(kv, step.bucket, now, step.day_ns)?;
            for (key, number) in &step.versions {
                if evaluator.is_path_due(kv, &record, key, *number)? && is_due_at_path(kv, &evaluator, &record, key, InodeId(*number))? {
                    due.push((key.clone(), *number));
                }
            }
        }
        Ok(Some(due))
    }))
}

/// As in [`Expire::versions`].
type Candidates = Vec<(Name, u64)>;

/// Whether the file has also had its present path for long enough.
fn is_due_at_path(kv: &dyn KvRead, evaluator: &Evaluator, tree: &BucketRecord, key: &Name, ino: InodeId) -> Done<bool> {
    let attr = ages::at_path(kv, tree, key, &dir::inode(kv, ino)?.attr(ino), evaluator.now)?;
    Ok(evaluator.is_file_due(key, &attr, &object::info(kv, ino)?.unwrap_or_default()))
}

fn scan_files(kv: &dyn KvRead, evaluator: &Evaluator, prefixes_done: u32, after: Option<Name>, step: &mut Expire) -> Done<PassCursor> {
    let mut prefixes = Vec::from_iter(
        evaluator
            .rules
            .iter()
            .filter(|rule| rule.current.is_some_and(|expiry| expiry != CurrentExpiry::LoneMarker))
            .map(|rule| &rule.filter.prefix),
    );
    prefixes.sort();
    prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
    let Some(&prefix) = prefixes.get(prefixes_done as usize) else { return Ok(PassCursor::Uploads { after: None }) };
    let page = super::list(kv, step.bucket, &ListQuery { prefix: prefix.clone(), delimiter: None, after, keys_max: EXPIRE_ITEMS_MAX })??;
    let tree = bucket::by_id(kv, step.bucket)?;
    for item in page.items {
        if let ListItem::Object { key, attr, info } = item
            && evaluator.is_file_due(&key, &attr, &info)
            && is_due_at_path(kv, evaluator, &tree, &key, attr.ino)?
        {
            step.versions.push((key, attr.ino.0));
        }
    }
    Ok(PassCursor::Files { prefixes_done: prefixes_done + u32::from(page.next.is_none()), after: page.next })
}

fn scan_versions(kv: &dyn KvRead, evaluator: &Evaluator, start: &Name, below: u64, step: &mut Expire) -> Done<PassCursor> {
    let root = bucket::by_id(kv, step.bucket)?.flat_root();
    if root.is_none() && !Settings::of(kv, step.bucket)?.is_versioned() {
        return scan_files(kv, evaluator, 0, None, step);
    }

    let relevant = || evaluator.rules.iter().filter(|rule| rule.current.is_some() || rule.noncurrent.is_some());
    let (mut keys, mut from, mut left) = (Keys::new(kv, step.bucket, root), start.to_vec(), EXPIRE_ITEMS_MAX);
    while let Some(key) = keys.first_from(&from)? {
        if left == 0 {
            return Ok(PassCursor::Versions { key, below: u64::MAX });
        }
        if !relevant().any(|rule| key.starts_with(&rule.filter.prefix)) {
            let Some(next) = relevant().map(|rule| &rule.filter.prefix).filter(|prefix| **prefix > key).min() else { break };
            (from, left) = (next.to_vec(), left - 1);
            continue;
        }

        let history = History::of(kv, step.bucket, root, &key)?;
        let has_noncurrent_rule = relevant().any(|rule| rule.noncurrent.is_some() && key.starts_with(&rule.filter.prefix));
        let below = if key == start { below } else { u64::MAX };
        let versions = history.below(kv, below, if has_noncurrent_rule { left } else { 1 })?;
        for version in &versions {
            match root {
                Some(_) if evaluator.is_due(kv, &history, version)? => step.versions.push((key.clone(), version.sequence)),
                None if evaluator.is_due_in_tree(kv, step.bucket, &history, version)? => {
                    step.versions.push((key.clone(), IS_VERSION | version.sequence));
                }
                _ => {}
            }
        }

        left -= versions.len().max(1);
        if let Some(last) = versions.last().filter(|_| left == 0 && has_noncurrent_rule) {
            return Ok(PassCursor::Versions { key, below: last.sequence });
        }
        from = successor(&key);
    }

    Ok(if root.is_some() { PassCursor::Uploads { after: None } } else { PassCursor::Files { prefixes_done: 0, after: None } })
}
