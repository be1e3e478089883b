//! Holds for metadata backups. A hold keeps the shards of every stripe that existed when its backup was captured.
//!
//! A held stripe that loses its last reference gets one from the newest hold. It stays an ordinary stripe, so repair and rebalancing
//! look after it. Inline data needs no hold, because the backup contains it.
//!
//! A small stripe that is packed keeps its id. Its record then names both the pack, for reads, and the old shards, for the hold.
//!
//! Stripe ids are granted in advance. A hold therefore covers the ids below its `end`, except those with a `LATE` row, which were
//! published after it.

use crate::sessions::ids;
use crate::state::fail::{Done, broken, invalid};
use crate::state::kv::rows;
use crate::state::limits::HOLDS_MAX;
use crate::state::record::{StripeRecord, decode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use crate::storage::packs;
use crate::tracking::snapshot::add;
use crate::tracking::versions::trusted_time;
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::meta::{HoldChange, Home, MetaError, Reply, TimeNs};
use holdfast_objstore_proto::{BucketId, StripeId, StripeMeta};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

/// Stripes that one step of a purge looks at.
const STRIPES_MAX: usize = 512;
/// Enough for a host name and the longest path of Linux.
const FILE_BYTES_MAX: usize = 256 + 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHold {
    pub id: u64,
    pub created: TimeNs,
    pub expires: TimeNs,
    /// It is released early when the cluster runs out of space.
    pub gives_way: bool,
    /// The first stripe id that was not granted at the seal. Until then every stripe is covered.
    pub end: Option<StripeId>,
    /// The backup's file was written.
    pub is_complete: bool,
    pub is_released: bool,
    /// Data bytes of the stripes that this hold keeps and no newer one does.
    pub bytes: u64,
}

/// The newest hold that was sealed when the stripe was published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Late(u64);

/// The incarnation in which a hold began. The row exists until the backup is complete, and only from format level 4 on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pending(u32);

/// Where a hold's backup was written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupFile(String);

pub fn file_of(kv: &(impl KvRead + ?Sized), id: u64) -> Result<Option<String>, StateError> {
    Ok(load::<BackupFile>(kv, &keys::hold_file(id))?.map(|file| file.0))
}

/// Newest first.
fn key(id: u64) -> Vec<u8> {
    keys::hold(!id)
}

/// All holds, newest first, including released ones that are not purged yet.
pub fn holds(kv: &(impl KvRead + ?Sized)) -> Result<Vec<BackupHold>, StateError> {
    rows(kv, &[keys::HOLD], &[keys::HOLD + 1], usize::MAX)?.iter().map(|(_, value)| decode(value)).collect()
}

/// The hold of the newest backup that can be restored in full.
pub fn newest_complete(kv: &(impl KvRead + ?Sized)) -> Result<Option<BackupHold>, StateError> {
    newest(kv, u64::MAX, |hold| hold.is_complete && !hold.is_released)
}

/// Whether the hold's backup has certainly not been reported as complete. Restored metadata cannot know that of its own holds.
pub fn is_pending(kv: &dyn KvRead, hold: &BackupHold) -> Result<bool, StateError> {
    Ok(!hold.is_complete && load(kv, &keys::hold_pending(hold.id))? == Some(Pending(crate::incarnation(kv)?)))
}

/// The last hold that gave way, unless a backup has been completed since.
pub fn gave_way(kv: &(impl KvRead + ?Sized)) -> Result<Option<BackupHold>, StateError> {
    load(kv, &[keys::HOLD_GAVE_WAY])
}

pub fn has_released(kv: &(impl KvRead + ?Sized)) -> Result<bool, StateError> {
    Ok(newest(kv, u64::MAX, |hold| hold.is_released)?.is_some())
}

/// The hold that keeps the stripe's shards, if it has expired at `now` or was released.
pub fn overdue_keeper(kv: &(impl KvRead + ?Sized), stripe: StripeId, now: TimeNs) -> Result<Option<BackupHold>, StateError> {
    for hold in holds(kv)?.into_iter().filter(|hold| hold.is_released || hold.expires <= now) {
        if kv.get(&keys::kept(hold.id, stripe))?.is_some() {
            return Ok(Some(hold));
        }
    }
    Ok(None)
}

/// The hold in a row of a backup, if it is one.
pub fn hold_in_row(key: &[u8], value: &[u8]) -> Option<BackupHold> {
    key.first().filter(|family| **family == keys::HOLD).and_then(|_| decode(value).ok())
}

/// The value under which a row of a backup is restored. The backup's own hold was captured before its file was complete.
pub fn restored_value(key: &[u8], value: Bytes) -> Bytes {
    hold_in_row(key, &value).filter(|hold| hold.end.is_none()).map_or(value, |hold| encode(&BackupHold { is_complete: true, ..hold }))
}

/// The newest hold up to `id` that `wanted` accepts.
fn newest(kv: &(impl KvRead + ?Sized), id: u64, wanted: fn(&BackupHold) -> bool) -> Result<Option<BackupHold>, StateError> {
    let mut found = Ok(None);
    kv.scan(&key(id), &[keys::HOLD + 1], &mut |_, value| {
        found = decode::<BackupHold>(value).map(|hold| Some(hold).filter(wanted));
        if matches!(found, Ok(None)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    found
}

impl BackupHold {
    /// The hold of a recovery root has no end in time. A later root releases it.
    pub fn is_for_recovery(&self) -> bool {
        self.expires == TimeNs::MAX
    }

    /// If a hold covers a stripe that is in use, every newer hold does too.
    fn covers(&self, kv: &(impl KvRead + ?Sized), stripe: StripeId) -> Result<bool, StateError> {
        let Some(end) = self.end else { return Ok(true) };
        Ok(stripe < end && load::<Late>(kv, &keys::late(stripe))?.is_none_or(|late| late.0 < self.id))
    }
}

/// Whether the stripe's shards must stay. Moving its bytes elsewhere would then free nothing.
pub(crate) fn is_covered(kv: &(impl KvRead + ?Sized), stripe: StripeId) -> Result<bool, StateError> {
    newest(kv, u64::MAX, |_| true)?.map_or(Ok(false), |hold| hold.covers(kv, stripe))
}

/// The stripes from `first` to `last` whose shards a hold keeps.
pub(crate) fn kept_between(kv: &(impl KvRead + ?Sized), first: StripeId, last: StripeId) -> Result<BTreeSet<StripeId>, StateError> {
    let mut kept = BTreeSet::new();
    for hold in holds(kv)?.into_iter().filter(|hold| hold.bytes > 0) {
        let found = rows(kv, &keys::kept(hold.id, first), &keys::end_of(&keys::kept(hold.id, last)), usize::MAX)?;
        kept.extend(found.iter().filter_map(|(key, _)| key.last_chunk().copied().map(StripeId::from_bytes)));
    }
    Ok(kept)
}

/// No hold covers this stripe id or a later one. `None` without holds, and while one is not sealed.
pub(crate) fn covered_end(kv: &(impl KvRead + ?Sized)) -> Result<Option<StripeId>, StateError> {
    Ok(newest(kv, u64::MAX, |_| true)?.and_then(|hold| hold.end))
}

/// A stripe with shards comes into use.
pub(crate) fn stripe_entered(tx: &mut Tx, stripe: StripeId) -> Result<(), StateError> {
    if tx.totals()?.holds > 0
        && let Some(hold) = newest(tx, u64::MAX, |hold| hold.end.is_some())?.filter(|hold| Some(stripe) < hold.end)
    {
        tx.put(keys::late(stripe), encode(&Late(hold.id)));
        tx.totals()?.late_stripes += 1;
    }
    Ok(())
}

/// A stripe's shards are retired.
pub(crate) fn stripe_left(tx: &mut Tx, stripe: StripeId) -> Result<(), StateError> {
    if tx.totals()?.late_stripes > 0 && tx.get(&keys::late(stripe))?.is_some() {
        tx.delete(keys::late(stripe));
        tx.totals()?.late_stripes -= 1;
    }
    Ok(())
}

/// A stripe no longer needs its shards. Returns whether a hold keeps them, which counts as a reference to all of their bytes.
pub(crate) fn keep(tx: &mut Tx, meta: &StripeMeta) -> Result<bool, StateError> {
    if tx.totals()?.holds == 0 || !assign(tx, u64::MAX, meta)? {
        return Ok(false);
    }
    tx.delta.live += i64::from(meta.len);
    tx.totals()?.hold_bytes += u64::from(meta.len);
    Ok(true)
}

/// Stores the record of a stripe that only a hold refers to.
pub(crate) fn store_kept(tx: &mut Tx, bucket: BucketId, meta: Arc<StripeMeta>) {
    tx.put(keys::stripe(meta.id), encode(&StripeRecord { live: meta.len.into(), meta, bucket, home: Home::Shards }));
}

/// Lists the stripe under the newest hold up to `id`, if that one covers it.
fn assign(tx: &mut Tx, id: u64, meta: &StripeMeta) -> Result<bool, StateError> {
    let Some(hold) = newest(tx, id, |hold| !hold.is_released)? else { return Ok(false) };
    let covers = hold.covers(tx, meta.id)?;
    if covers {
        tx.put(keys::kept(hold.id, meta.id), Bytes::new());
        tx.put(key(hold.id), encode(&BackupHold { bytes: hold.bytes + u64::from(meta.len), ..hold }));
    }
    Ok(covers)
}

pub(crate) fn change(tx: &mut Tx, ctx: Ctx, change: HoldChange) -> Done<Reply> {
    level::require_level_3(tx)?;
    let next = Some(crate::read::next_stripe(tx)?);
    let existing = |id| load::<BackupHold>(tx, &key(id)).map(|hold| hold.filter(|hold| !hold.is_released).ok_or(MetaError::NotFound));

    let changed = match change {
        HoldChange::Begin { keep_ns, gives_way } => return begin(tx, ctx, keep_ns, gives_way),
        HoldChange::Purge => return Ok(Reply::Reaped { done: purge(tx, ctx)? }),
        HoldChange::Seal { id } => existing(id)?.map(|hold| BackupHold { end: hold.end.or(next), ..hold })?,
        HoldChange::Complete { id } => BackupHold { is_complete: true, ..existing(id)?? },
        HoldChange::GiveWay { .. } | HoldChange::NameFile { .. } if !level::has_level_4(tx)? => return Err(MetaError::NeedsUpgrade.into()),
        HoldChange::NameFile { file, .. } if file.len() > FILE_BYTES_MAX => return invalid("the name of the backup is too long"),
        HoldChange::NameFile { id, file } => {
            existing(id)??;
            tx.put(keys::hold_file(id), encode(&BackupFile(file)));
            return Ok(Reply::Done);
        }
        HoldChange::Release { id } | HoldChange::GiveWay { id } => {
            existing(id)?.map(|hold| BackupHold { end: hold.end.or(next), is_released: true, ..hold })?
        }
    };

    tx.put(key(changed.id), encode(&changed));
    if (changed.is_complete || changed.is_released) && tx.get(&keys::hold_pending(changed.id))?.is_some() {
        tx.delete(keys::hold_pending(changed.id));
    }

    match change {
        HoldChange::GiveWay { .. } => tx.put(vec![keys::HOLD_GAVE_WAY], encode(&changed)),
        HoldChange::Complete { .. } if gave_way(tx)?.is_some() => tx.delete(vec![keys::HOLD_GAVE_WAY]),
        _ => {}
    }
    Ok(Reply::Done)
}

fn begin(tx: &mut Tx, ctx: Ctx, keep_ns: TimeNs, gives_way: bool) -> Done<Reply> {
    if newest(tx, u64::MAX, |_| true)?.is_some_and(|hold| hold.end.is_none()) {
        return Err(MetaError::Retry("another backup is starting".into()).into());
    }
    let totals = tx.totals()?;
    if totals.holds >= HOLDS_MAX {
        return invalid(format!("{HOLDS_MAX} backups are already held; release some, or pass a shorter --keep"));
    }
    totals.holds += 1;
    totals.last_hold += 1;
    let id = totals.last_hold;
    trusted_time::start(tx, ctx.now)?;
    let expires = trusted_time::for_start(tx, ctx.now)?.saturating_add(keep_ns);
    let hold = BackupHold { id, created: ctx.now, expires, gives_way, end: None, is_complete: false, is_released: false, bytes: 0 };
    tx.put(key(id), encode(&hold));
    if level::has_level_4(tx)? {
        let incarnation = ids::counters(tx)?.incarnation;
        tx.put(keys::hold_pending(id), encode(&Pending(incarnation)));
    }
    Ok(Reply::Hold(id))
}

/// Hands the stripes of a released hold to the previous hold, or retires them. Returns whether no released hold is left.
fn purge(tx: &mut Tx, ctx: Ctx) -> Done<bool> {
    let Some(mut hold) = newest(tx, u64::MAX, |hold| hold.is_released)? else { return Ok(true) };
    let kept = rows(tx, &keys::kept(hold.id, StripeId::default()), &keys::kept(hold.id + 1, StripeId::default()), STRIPES_MAX)?;
    let is_last = kept.len() < STRIPES_MAX;

    for (row, _) in kept {
        let record_key = keys::key(keys::STRIPE, &[row.get(9..).unwrap_or_default()]);
        let record: StripeRecord = load(tx, &record_key)?.ok_or_else(|| broken("a hold keeps a stripe that has no record"))?;
        let len = i64::from(record.meta.len);
        tx.delete(row);
        add(&mut hold.bytes, -len)?;

        if !assign(tx, hold.id, &record.meta)? {
            if record.home == Home::Shards {
                tx.delete(record_key);
            } else {
                let meta = Arc::new(StripeMeta::bare(record.meta.id, record.meta.len));
                tx.put(record_key, encode(&StripeRecord { meta, ..record }));
            }
            tx.delta.live -= len;
            add(&mut tx.totals()?.hold_bytes, -len)?;
            packs::drop_shards(tx, ctx, record.meta)?;
        }
    }

    if is_last {
        tx.delete(key(hold.id));
        if tx.get(&keys::hold_file(hold.id))?.is_some() {
            tx.delete(keys::hold_file(hold.id));
        }
        add(&mut tx.totals()?.holds, -1)?;
    } else {
        tx.put(key(hold.id), encode(&hold));
    }
    Ok(!has_released(tx)?)
}
