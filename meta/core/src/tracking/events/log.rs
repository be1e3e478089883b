//! The head row of a bucket's log, and the steps that start, extend, interrupt and trim the log.

use super::{bucket_key, delivery, read, webhooks};
use crate::commands::object;
use crate::commands::replication::Site;
use crate::files::dir;
use crate::state::fail::Done;
use crate::state::feature::{Feature, Features};
use crate::state::record::{decode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, kv};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::events::{Action, Event};
use holdfast_objstore_proto::meta::{Kind, Name, TAGS_HEADER, TimeNs, VersionId};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

/// The key of an event, and the database's offsets for its row.
const ROW_OVERHEAD_BYTES: u64 = 24;

/// The row stays until its bucket is deleted, so a number is never assigned twice in one incarnation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Log {
    pub bucket: BucketId,
    /// Events with lower numbers are trimmed.
    pub first: u64,
    /// Every change since this number was recorded. An interruption skips one number, which invalidates all earlier cursors.
    pub unbroken_from: u64,
    pub next: u64,
    /// The size of the stored events.
    pub bytes: u64,
    /// The time of the first stored event.
    pub oldest: Option<TimeNs>,
    pub keep_ns: Option<TimeNs>,
    pub is_listened: bool,
    pub has_rules: bool,
    /// Grows when the rules or their webhooks change.
    pub revision: u64,
    /// The last name of a deleted bucket, whose remaining events are still delivered.
    pub deleted_as: Option<Name>,
}

/// The parts of an event that depend on the change.
pub(super) struct NewEvent {
    pub action: Action,
    pub path: Name,
    pub kind: Kind,
    pub is_object: bool,
    /// The object that the name now leads to.
    pub content: Option<InodeId>,
    pub version: Option<VersionId>,
}

impl Log {
    pub fn of(kv: &(impl KvRead + ?Sized), bucket: BucketId) -> Result<Option<Log>, StateError> {
        load(kv, &keys::event_log(bucket))
    }

    pub fn is_wanted(&self) -> bool {
        self.deleted_as.is_none() && (self.has_rules || self.keep_ns.is_some() || self.is_listened)
    }

    fn interrupt(&mut self) {
        self.next = self.next.saturating_add(1);
        self.unbroken_from = self.next;
    }

    /// Removes all rows of a deleted bucket with its last event.
    fn store(&self, tx: &mut Tx) {
        tx.effects.event_logs.insert(self.bucket);
        if self.deleted_as.is_some() && self.oldest.is_none() {
            for family in [keys::EVENT_LOG, keys::EVENT_RULES, keys::EVENT_POSITIONS] {
                tx.delete(bucket_key(family, self.bucket));
            }
        } else {
            tx.put(keys::event_log(self.bucket), encode(self));
        }
    }
}

pub fn logs(kv: &dyn KvRead) -> Result<Vec<Log>, StateError> {
    kv::rows(kv, &[keys::EVENT_LOG], &[keys::EVENT_LOG + 1], usize::MAX)?.iter().map(|(_, value)| decode(value)).collect()
}

/// Costs one point read for a bucket that does not record.
pub fn is_recording(kv: &(impl KvRead + ?Sized), bucket: BucketId) -> Result<bool, StateError> {
    Ok(Log::of(kv, bucket)?.is_some_and(|log| log.is_wanted()) && !is_replica(kv, bucket)?)
}

pub(super) fn is_replica(kv: &(impl KvRead + ?Sized), bucket: BucketId) -> Result<bool, StateError> {
    Ok(Site::of(kv, bucket)?.is_some_and(|site| site.shown.is_some()))
}

pub(crate) fn stored_bytes(value: &[u8]) -> u64 {
    ROW_OVERHEAD_BYTES + value.len() as u64
}

/// The caller has checked that the bucket records.
pub(super) fn append(tx: &mut Tx, ctx: Ctx, bucket: BucketId, new: NewEvent) -> Done<()> {
    let Some(mut log) = Log::of(tx, bucket)? else { return Ok(()) };

    let NewEvent { action, path, kind, is_object, content, version } = new;
    let time = ctx.leader_now;
    let incarnation = crate::incarnation(tx)?;
    let details = tx.request.clone();
    let mut event = Event { time, incarnation, details, action, path, kind, is_object, content: None, is_incomplete: false, version };

    if let Some(ino) = content {
        let inode = dir::inode(tx, ino)?;
        let info = object::with_etag(ino, &inode, object::info(tx, ino)?);
        event.content = Some((object::attr_of(ino, &inode).size, info.etag.unwrap_or_default()));
        event.is_incomplete = inode.marks.is_incomplete;
        if format_level(tx)?.has(Feature::EventDetails) {
            event.details.headers = info.headers;
            event.details.headers.retain(|(name, _)| name == TAGS_HEADER || !name.starts_with("holdfast-"));
        }
    }

    let value = encode(&event);
    log.bytes = log.bytes.saturating_add(stored_bytes(&value));
    log.oldest.get_or_insert(time);
    tx.put(keys::event(bucket, log.next), value);
    log.next = log.next.saturating_add(1);
    log.store(tx);
    Ok(())
}

/// Changes the reasons to record, and returns the result.
pub(super) fn configure(tx: &mut Tx, ctx: Ctx, bucket: BucketId, change: impl FnOnce(&mut Log)) -> Done<Log> {
    let stored = Log::of(tx, bucket)?;
    // Numbers start at the time, so that sequencers keep growing when a bucket is recreated.
    let start = ctx.now.max(0).unsigned_abs();
    let mut log = stored.clone().unwrap_or(Log { bucket, first: start, unbroken_from: start, next: start, ..Log::default() });
    change(&mut log);
    if stored.as_ref().is_some_and(Log::is_wanted) && !log.is_wanted() {
        log.interrupt();
    }
    if stored.is_some() || log.is_wanted() {
        log.store(tx);
    }
    Ok(log)
}

/// The bucket is about to change without events.
pub(crate) fn interrupt(tx: &mut Tx, bucket: BucketId) -> Done<()> {
    if let Some(mut log) = Log::of(tx, bucket)? {
        log.interrupt();
        log.store(tx);
    }
    Ok(())
}

/// A replica has been promoted. Its numbers continue at the time, which is above those that the other site has used meanwhile.
pub(crate) fn resume(tx: &mut Tx, ctx: Ctx, bucket: BucketId) -> Done<()> {
    if format_level(tx)?.has(Feature::EventDetails)
        && let Some(mut log) = Log::of(tx, bucket)?
    {
        log.next = log.next.max(ctx.now.max(0).unsigned_abs());
        log.interrupt();
        log.store(tx);
    }
    Ok(())
}

/// A recursive deletion calls this at its start and at its end.
pub(crate) fn bucket_deleted(tx: &mut Tx, ctx: Ctx, bucket: BucketId, name: &Name) -> Done<()> {
    configure(tx, ctx, bucket, |log| {
        log.deleted_as.get_or_insert_with(|| name.clone());
        log.is_listened = false;
    })?;
    webhooks::forget_bucket(tx, bucket)
}

/// Removes at most one page.
pub(super) fn trim(tx: &mut Tx, ctx: Ctx, bucket: BucketId, below: u64) -> Done<()> {
    let Some(mut log) = Log::of(tx, bucket)? else { return Ok(()) };
    let mut trimmed = read::stored_from(tx, bucket, log.first, usize::MAX)?;
    trimmed.retain(|stored| stored.number < below);
    for stored in &trimmed {
        tx.delete(keys::event(bucket, stored.number));
        log.bytes = log.bytes.saturating_sub(stored.bytes);
        log.first = stored.number + 1;
    }
    log.oldest = read::stored_from(tx, bucket, log.first, 1)?.first().map(|stored| stored.event.time);
    delivery::count_undelivered(tx, ctx, bucket, &trimmed)?;
    log.store(tx);
    Ok(())
}
