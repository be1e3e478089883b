//! Evaluates lifecycle rules. The leader's scan and the commit call the same functions, so a stale candidate removes nothing.

use super::tree::records;
use super::{History, Settings, Version, lock, trusted_time};
use crate::commands::{bucket, object, upload};
use crate::files::dir;
use crate::state::fail::{Done, broken, invalid, split};
use crate::state::keys;
use crate::state::limits::{EXPIRE_ITEMS_MAX, KEY_BYTES_MAX};
use crate::state::record::{BucketRecord, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{
    Attr, Condition, CurrentExpiry, DAY_NS, Expire, Expiry, Filter, Governance, Kind, LIFECYCLE_BYTES_MAX, LIFECYCLE_RULES_MAX, Lifecycle,
    NEWER_KEPT_MAX, Name, ObjectInfo, ObjectLock, Reply, Rule, Shape, TAGS_HEADER, TimeNs,
};
use std::cell::OnceCell;
use std::collections::BTreeMap;

/// In a step for a tree, this bit tells a sequence number from an inode number.
pub(crate) const IS_VERSION: u64 = 1 << 63;

pub(crate) fn check(lifecycle: &Lifecycle) -> Done<()> {
    let is_valid = |rule: &Rule| {
        rule.filter.prefix.len() <= KEY_BYTES_MAX
            && rule.current != Some(CurrentExpiry::Days(0))
            && rule.upload_days != Some(0)
            && rule.noncurrent.is_none_or(|expiry| expiry.days > 0 && expiry.newer_kept <= NEWER_KEPT_MAX)
    };
    let fits = lifecycle.rules.len() <= LIFECYCLE_RULES_MAX
        && lifecycle.document.len() <= LIFECYCLE_BYTES_MAX
        && encode(lifecycle).len() <= 2 * LIFECYCLE_BYTES_MAX;
    if fits && lifecycle.rules.iter().all(is_valid) { Ok(()) } else { invalid("the lifecycle rules are invalid or too large") }
}

pub(crate) fn stored(kv: &(impl KvRead + ?Sized), bucket: BucketId) -> Result<Lifecycle, StateError> {
    load(kv, &keys::lifecycle(bucket))?.ok_or_else(|| broken(format!("the lifecycle rules of {bucket} are missing")))
}

/// What filters look at besides the key.
struct Subject<'a> {
    size: u64,
    info: &'a ObjectInfo,
    tags: OnceCell<BTreeMap<String, String>>,
}

impl<'a> Subject<'a> {
    fn new(size: u64, info: &'a ObjectInfo) -> Self {
        Self { size, info, tags: OnceCell::new() }
    }

    fn has_tag(&self, (name, value): &(String, String)) -> bool {
        let stored = || self.info.headers.iter().find(|(header, _)| header == TAGS_HEADER);
        let tags = self.tags.get_or_init(|| stored().and_then(|(_, json)| serde_json::from_str(json).ok()).unwrap_or_default());
        tags.get(name) == Some(value)
    }
}

/// Delete markers and uploads have no subject. They match only a filter that is a bare prefix.
fn matches(filter: &Filter, key: &[u8], subject: Option<&Subject>) -> bool {
    key.starts_with(&filter.prefix)
        && filter.larger_than.is_none_or(|bytes| subject.is_some_and(|subject| subject.size > bytes))
        && filter.smaller_than.is_none_or(|bytes| subject.is_some_and(|subject| subject.size < bytes))
        && filter.tags.iter().all(|tag| subject.is_some_and(|subject| subject.has_tag(tag)))
}

/// As on AWS, a period ends at the next midnight UTC. The shortened days of tests have no midnight.
pub(crate) fn after_days(since: TimeNs, days: u32, day_ns: TimeNs) -> TimeNs {
    let end = since.saturating_add(day_ns.saturating_mul(days.into()));
    if day_ns == DAY_NS { end.saturating_add((DAY_NS - end.rem_euclid(DAY_NS)) % DAY_NS) } else { end }
}

/// The earliest expiry of a current version.
fn first_expiry<'a>(
    rules: &'a [Rule],
    key: &[u8],
    subject: Option<&Subject>,
    created: TimeNs,
    day_ns: TimeNs,
) -> Option<(TimeNs, &'a Rule)> {
    let expiry = |rule: &'a Rule| match rule.current.filter(|_| matches(&rule.filter, key, subject))? {
        CurrentExpiry::Days(days) => Some((after_days(created, days, day_ns), rule)),
        CurrentExpiry::Date(date) => Some((date, rule)),
        CurrentExpiry::LoneMarker => subject.is_none().then_some((TimeNs::MIN, rule)),
    };
    rules.iter().filter_map(expiry).min_by_key(|(at, _)| *at)
}

/// The age of a file in a tree counts from here. The mtime alone would expire a file that `cp -p` or a restore has just made.
fn last_change(attr: &Attr) -> TimeNs {
    attr.mtime.max(attr.ctime)
}

/// The expiry of a current object, for `x-amz-expiration`.
pub(crate) fn expiry(kv: &(impl KvRead + ?Sized), settings: &Settings, key: &[u8], attr: &Attr, info: &ObjectInfo) -> Done<Option<Expiry>> {
    if settings.lifecycle.is_none() || attr.kind != Kind::File {
        return Ok(None);
    }
    let rules = stored(kv, attr.bucket)?.rules;
    let since = if bucket::by_id(kv, attr.bucket)?.shape == Shape::Tree { last_change(attr) } else { attr.mtime };
    let first = first_expiry(&rules, key, Some(&Subject::new(attr.size, info)), since, DAY_NS);
    Ok(first.map(|(at, rule)| Expiry { at, rule: rule.id.clone() }))
}

/// A bucket's rules at one moment.
pub(crate) struct Evaluator {
    pub rules: Vec<Rule>,
    /// The trusted time.
    pub now: TimeNs,
    day_ns: TimeNs,
}

impl Evaluator {
    pub fn new(kv: &(impl KvRead + ?Sized), bucket: BucketId, now: TimeNs, day_ns: TimeNs) -> Result<Self, StateError> {
        Ok(Self { rules: stored(kv, bucket)?.rules, now: trusted_time::for_expiry(kv, now)?, day_ns })
    }

    /// Whether a current object is to be deleted as by `DeleteObject`, or any other version is to be removed.
    pub fn is_due(&self, kv: &(impl KvRead + ?Sized), history: &History, version: &Version) -> Done<bool> {
        let object = match version.ino {
            Some(ino) => Some((dir::inode(kv, ino)?.size, object::info(kv, ino)?.unwrap_or_default())),
            None => None,
        };
        let subject = object.as_ref().map(|(size, info)| Subject::new(*size, info));
        let Some(superseded) = version.superseded else {
            let first = first_expiry(&self.rules, history.key(), subject.as_ref(), version.created, self.day_ns);
            let has_expired = first.is_some_and(|(at, _)| at <= self.now);
            // Removing a marker that has older versions would bring the object back.
            return Ok(has_expired && (subject.is_some() || history.below(kv, version.sequence, 1)?.is_empty()));
        };
        let applicable =
            self.rules.iter().filter_map(|rule| rule.noncurrent.filter(|_| matches(&rule.filter, history.key(), subject.as_ref())));
        let elapsed = applicable.filter(|expiry| after_days(superseded, expiry.days, self.day_ns) <= self.now);
        let Some(newer_kept) = elapsed.map(|expiry| expiry.newer_kept as usize).min() else { return Ok(false) };
        let is_kept = history.below(kv, u64::MAX, 1 + newer_kept)?.iter().any(|kept| kept.sequence == version.sequence);
        Ok(!is_kept && split(lock::check_removal(kv, &version.lock, Governance::Respect, self.now))?.is_ok())
    }

    /// The same for a recorded version in a tree. The current file expires by its own age instead.
    pub fn is_due_in_tree(&self, kv: &dyn KvRead, bucket: BucketId, history: &History, version: &Version) -> Done<bool> {
        let is_file = version.superseded.is_none() && version.ino.is_some();
        Ok(!is_file && self.is_due(kv, history, version)? && !records::is_needed(kv, bucket, history.key())?)
    }

    pub fn is_file_due(&self, key: &[u8], attr: &Attr, info: &ObjectInfo) -> bool {
        let first = first_expiry(&self.rules, key, Some(&Subject::new(attr.size, info)), last_change(attr), self.day_ns);
        attr.kind == Kind::File && first.is_some_and(|(at, _)| at <= self.now)
    }

    /// Whether the key of a tree still stands for the inode `number`, and that file is due.
    pub fn is_path_due(&self, kv: &dyn KvRead, tree: &BucketRecord, key: &Name, number: u64) -> Done<bool> {
        let Some(ino) = object::find(kv, tree, key)?.map(|found| found.dentry.ino).filter(|ino| ino.0 == number) else { return Ok(false) };
        Ok(self.is_file_due(key, &dir::inode(kv, ino)?.attr(ino), &object::info(kv, ino)?.unwrap_or_default()))
    }

    pub fn is_upload_due(&self, key: &[u8], created: TimeNs) -> bool {
        let mut periods = self.rules.iter().filter_map(|rule| rule.upload_days.filter(|_| matches(&rule.filter, key, None)));
        periods.any(|days| after_days(created, days, self.day_ns) <= self.now)
    }
}

/// Applies `Expire`. A step for rules that have been replaced changes nothing.
pub(crate) fn expire(tx: &mut Tx, ctx: Ctx, step: &Expire) -> Done<Reply> {
    if step.versions.len() + step.uploads.len() > EXPIRE_ITEMS_MAX || !(1..=DAY_NS).contains(&step.day_ns) {
        return invalid("not a step of a lifecycle pass");
    }
    let (record, mut settings) = (bucket::by_id(tx, step.bucket)?, Settings::of(tx, step.bucket)?);
    if settings.lifecycle != Some(step.pass.revision) {
        return Ok(Reply::Expired { count: 0 });
    }

    let (evaluator, mut count) = (Evaluator::new(tx, step.bucket, ctx.now, step.day_ns)?, 0);
    for (key, sequence) in &step.versions {
        if record.shape == Shape::Tree && settings.is_versioned() && sequence & IS_VERSION != 0 {
            let mut history = History::in_tree(tx, step.bucket, key)?;
            if let Some(version) = history.at(tx, sequence & !IS_VERSION)?
                && evaluator.is_due_in_tree(tx, step.bucket, &history, &version)?
            {
                history.remove(tx, &version, Governance::Respect, ctx.now)?;
                if records::is_record(key) {
                    super::purge::remove_lone_marker(tx, &mut history, ctx.now)?;
                }
                count += 1;
            }
            continue;
        }

        if record.shape == Shape::Tree {
            if evaluator.is_path_due(tx, &record, key, *sequence)? {
                object::delete(tx, ctx, step.bucket, key, &Condition::default())?;
                count += 1;
            }
            continue;
        }

        let mut history = History::load(tx, step.bucket, record.root, key)?;
        let Some(version) = history.at(tx, *sequence)? else { continue };
        if !evaluator.is_due(tx, &history, &version)? {
            continue;
        }
        if settings.is_versioned() && version.superseded.is_none() && version.ino.is_some() {
            history.push(tx, &mut settings, None, ObjectLock::default(), ctx.now)?;
        } else {
            history.remove(tx, &version, Governance::Respect, ctx.now)?;
        }
        count += 1;
    }

    for id in &step.uploads {
        if split(upload::open(tx, step.bucket, *id))?.is_ok_and(|upload| evaluator.is_upload_due(&upload.key, upload.created)) {
            upload::abort(tx, step.bucket, *id)?;
            count += 1;
        }
    }

    tx.put(keys::lifecycle_pass(step.bucket), encode(&step.pass));
    Ok(Reply::Expired { count })
}
