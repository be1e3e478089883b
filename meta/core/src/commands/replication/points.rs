//! Points, the pins that tokens have on them, and their expiry. Only the clock of the cluster that keeps a point counts.

use super::{Goal, Replica, Site, bucket_key};
use crate::state::fail::{Done, invalid};
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{decode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::tracking::snapshot::{self, Snapshot, saved};
use crate::tracking::usage;
use crate::tracking::versions::trusted_time;
use crate::{KvRead, StateError};
use holdfast_objstore_base::date;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Amount, DAY_NS, MetaError, ProjectId, TimeNs};
use holdfast_objstore_proto::replication::PointId;
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

/// A point of a bucket with more unfinished uploads has no totals, so that its command stays short.
const UPLOADS_MAX: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Taken for a target. It goes with its last pin.
    Offered,
    /// What a replica shows before its first round.
    Empty,
    /// The result of a round. It expires.
    Received,
    /// The state at a demotion. It stays until the operator deletes it, unless the other site has it too.
    Unsent,
    /// The working tree at the start of a rollback.
    Scratch,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    pub id: PointId,
    pub snapshot: Snapshot,
    pub role: Role,
    /// It has everything that the bucket or its source had at this time.
    pub as_of: TimeNs,
    pub contents: Option<Amount>,
    /// When a newer point took its place. Retention counts from then, so a long quiet time uses none of it.
    pub superseded: Option<TimeNs>,
}

/// The one or two points that a token keeps, with their snapshot numbers. The last is the one that was offered last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pins {
    pub bucket: BucketId,
    pub token: u64,
    pub points: Vec<(PointId, u64)>,
}

impl Pins {
    fn has(&self, number: u64) -> bool {
        self.points.iter().any(|(_, pinned)| *pinned == number)
    }
}

pub fn point(kv: &dyn KvRead, bucket: BucketId, number: u64) -> Result<Option<Point>, StateError> {
    load(kv, &keys::point(bucket, number))
}

pub(super) fn existing(kv: &dyn KvRead, bucket: BucketId, number: u64) -> Done<Point> {
    Ok(point(kv, bucket, number)?.ok_or(MetaError::NotFound)?)
}

/// At most `max` points that another site may know, newest first. It reads all points of the bucket.
pub fn newest_points(kv: &dyn KvRead, bucket: BucketId, max: usize) -> Result<Vec<Point>, StateError> {
    let all = rows(kv, &keys::point(bucket, 0), &keys::point(bucket, u64::MAX), usize::MAX)?;
    let decoded = all.iter().rev().map(|(_, value)| decode::<Point>(value));
    decoded.filter(|point| !matches!(point, Ok(Point { role: Role::Empty | Role::Scratch, .. }))).take(max).collect()
}

/// The first of `wanted` that the bucket has. That is usually one of the token's pins, which costs two reads.
pub fn find_point(kv: &dyn KvRead, bucket: BucketId, token: u64, wanted: &[PointId]) -> Result<Option<Point>, StateError> {
    if let Some((_, number)) = pins(kv, bucket, token)?.points.iter().find(|(id, _)| Some(id) == wanted.first()) {
        return point(kv, bucket, *number);
    }
    let all = newest_points(kv, bucket, usize::MAX)?;
    Ok(wanted.iter().find_map(|id| all.iter().find(|point| point.id == *id)).cloned())
}

pub fn pins(kv: &dyn KvRead, bucket: BucketId, token: u64) -> Result<Pins, StateError> {
    Ok(load(kv, &keys::pins(bucket, token))?.unwrap_or(Pins { bucket, token, points: Vec::new() }))
}

/// Those of one bucket, or of all.
pub fn all_pins(kv: &dyn KvRead, bucket: Option<BucketId>) -> Result<Vec<Pins>, StateError> {
    let prefix = bucket.map_or(keys::family(keys::PINS), |bucket| bucket_key(keys::PINS, bucket));
    rows(kv, &prefix, &keys::end_of(&prefix), usize::MAX)?.iter().map(|(_, value)| decode(value)).collect()
}

/// The numbers of the snapshots that a replication command may delete.
pub fn transient_points(kv: &dyn KvRead, bucket: BucketId) -> Result<Vec<u64>, StateError> {
    let mut numbers = Vec::from_iter(all_pins(kv, Some(bucket))?.into_iter().flat_map(|pins| pins.points).map(|(_, number)| number));
    numbers.extend(Site::of(kv, bucket)?.and_then(|site| site.shown));
    if let Some(Goal::RollBack { from, .. }) = super::round(kv, bucket)?.map(|round| round.goal) {
        numbers.push(from);
    }
    Ok(numbers)
}

/// The files and bytes that have a name. The account also counts the parts of unfinished uploads, which rounds do not copy.
/// It counts the versions that renames have left behind only at the site that made them.
pub fn contents(kv: &dyn KvRead, bucket: BucketId) -> Result<Option<Amount>, StateError> {
    let account = usage::account(kv, bucket, ProjectId::NONE)?.filter(|account| account.is_counted);
    let Some((account, parts)) = account.zip(usage::uploads::open_bytes(kv, bucket, UPLOADS_MAX)?) else { return Ok(None) };

    let local = Amount { bytes: parts, files: usage::shared_versions(kv, bucket)? };
    Ok(Some(account.usage.used.zip(account.usage.unlinked, u64::wrapping_sub).zip(local, u64::wrapping_sub)))
}

/// The point includes what this transaction has written. `time` goes into its name.
pub(super) fn take(tx: &mut Tx, ctx: Ctx, bucket: BucketId, id: PointId, role: Role, time: TimeNs) -> Done<Point> {
    let prefix = match role {
        Role::Offered => "replica",
        Role::Empty => "empty",
        Role::Received => "point",
        Role::Unsent => "demoted",
        Role::Scratch => "incomplete",
    };
    let mut name = format!("{prefix}-{}", date::compact(time.unsigned_abs()));
    while snapshot::by_name(tx, bucket, name.as_bytes())?.is_some() {
        name = format!("{name}-{}", tx.totals()?.last_snapshot + 1);
    }
    let snapshot = snapshot::create_point(tx, ctx, bucket, &name.into())?;
    let point = Point { id, snapshot, role, as_of: time, contents: contents(tx, bucket)?, superseded: None };
    store(tx, &point);
    Ok(point)
}

pub(super) fn store(tx: &mut Tx, point: &Point) {
    tx.put(keys::point(point.snapshot.bucket, point.snapshot.number), encode(point));
}

pub(super) fn supersede(tx: &mut Tx, ctx: Ctx, point: Point) -> Done<()> {
    let superseded = point.superseded.or(Some(trusted_time::for_start(tx, ctx.now)?));
    store(tx, &Point { role: Role::Received, superseded, ..point });
    Ok(())
}

pub(super) fn pin(tx: &mut Tx, ctx: Ctx, bucket: BucketId, token: u64, base: Option<u64>, id: PointId, is_forced: bool) -> Done<()> {
    // The target has repeated its request.
    if pins(tx, bucket, token)?.points.iter().any(|(pinned, _)| *pinned == id) {
        return Ok(());
    }
    let site = Site::or_default(tx, bucket)?;
    site.store(tx, bucket);
    let base = base.map(|number| existing(tx, bucket, number)).transpose()?;
    let offered = match (site.shown, &base) {
        (Some(shown), _) => existing(tx, bucket, shown)?,
        (None, Some(base)) if !is_forced && !has_changed(tx, &base.snapshot)? => base.clone(),
        (None, _) => take(tx, ctx, bucket, id, Role::Offered, ctx.now)?,
    };
    if offered.role == Role::Empty {
        return invalid("the bucket is itself a replica, and has no complete sync yet");
    }
    let mut points = Vec::from_iter(base.iter().chain([&offered]).map(|point| (point.id, point.snapshot.number)));
    points.dedup();
    replace_pins(tx, ctx, Pins { bucket, token, points })
}

fn has_changed(kv: &dyn KvRead, since: &Snapshot) -> Result<bool, StateError> {
    for number in snapshot::numbers_since(kv, since.bucket, since.number)? {
        if !saved::keys_under(kv, number, &[], 1)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn unpin(tx: &mut Tx, ctx: Ctx, bucket: BucketId, token: u64, keep: Option<PointId>) -> Done<()> {
    let mut pins = pins(tx, bucket, token)?;
    // A delayed request must not drop the point of a later round.
    if keep.is_some() && pins.points.last().map(|(id, _)| *id) != keep {
        return Ok(());
    }
    pins.points.retain(|(id, _)| Some(*id) == keep);
    replace_pins(tx, ctx, pins)
}

/// The site that had pinned this point is the source now, and will not ask again.
pub(super) fn unpin_holders_of(tx: &mut Tx, ctx: Ctx, bucket: BucketId, number: u64) -> Done<()> {
    let mut holders = all_pins(tx, Some(bucket))?.into_iter().filter(|pins| pins.has(number));
    holders.try_for_each(|pins| unpin(tx, ctx, bucket, pins.token, None))
}

fn replace_pins(tx: &mut Tx, ctx: Ctx, new: Pins) -> Done<()> {
    let (bucket, old) = (new.bucket, pins(tx, new.bucket, new.token)?);
    match new.points.is_empty() {
        true => tx.delete(keys::pins(bucket, new.token)),
        false => tx.put(keys::pins(bucket, new.token), encode(&new)),
    }
    for (_, number) in old.points {
        let Some(point) = point(tx, bucket, number)? else { continue };
        let is_cloned = crate::commands::bucket::job::clone_from(tx, |source| *source == point.snapshot)?.is_some();
        match point.role {
            _ if why_kept(tx, &point.snapshot)?.is_some() => {}
            Role::Offered if is_cloned => snapshot::expire_when_unused(tx, point.snapshot)?,
            Role::Offered => snapshot::remove(tx, &point.snapshot)?,
            // The former source has moved past the last point that this promoted bucket had received.
            Role::Received if !new.points.is_empty() => supersede(tx, ctx, point)?,
            _ => {}
        }
    }
    Ok(())
}

/// Why replication still needs a snapshot.
pub(crate) fn why_kept(kv: &dyn KvRead, snapshot: &Snapshot) -> Result<Option<String>, StateError> {
    let Snapshot { bucket, number, .. } = *snapshot;
    let Some(site) = Site::of(kv, bucket)? else { return Ok(None) };
    if let Some(pins) = all_pins(kv, Some(bucket))?.iter().find(|pins| pins.has(number)) {
        return Ok(Some(format!("a replica needs this snapshot; revoking the token {} frees it", pins.token)));
    }
    let Some(replica) = super::replica(kv, bucket)? else { return Ok(None) };
    let is_compared = matches!(super::round(kv, bucket)?.map(|round| round.goal), Some(Goal::RollBack { from, .. }) if from == number);
    let why = match site.shown {
        _ if replica.held.contains(&number) => "this snapshot precedes a destructive sync; run `holdfast replica release` first",
        Some(shown) if shown == number => "this is the newest snapshot of a replica",
        Some(_) if is_compared || replica.base == number => "a sync of the replica is using this snapshot",
        _ => return Ok(None),
    };
    Ok(Some(why.into()))
}

pub(crate) fn snapshot_removed(tx: &mut Tx, snapshot: &Snapshot) -> Result<(), StateError> {
    if tx.get(&keys::point(snapshot.bucket, snapshot.number))?.is_some() {
        tx.delete(keys::point(snapshot.bucket, snapshot.number));
    }
    Ok(())
}

/// A daily point is one that was the newest at midnight, UTC.
fn retention_end(point: &Point, replica: &Replica) -> Option<TimeNs> {
    let (superseded, config) = (point.superseded?, &replica.config);
    let is_daily = point.snapshot.created.div_euclid(DAY_NS) != superseded.div_euclid(DAY_NS);
    Some(superseded.saturating_add(if is_daily { config.keep_ns.max(config.keep_daily_ns) } else { config.keep_ns }))
}

/// When the retention of a received point ends. `None` for the newest point, a held one, and any other snapshot.
pub fn point_expiry(kv: &dyn KvRead, snapshot: &Snapshot) -> Result<Option<TimeNs>, StateError> {
    let Some(point) = point(kv, snapshot.bucket, snapshot.number)? else { return Ok(None) };
    let Some(replica) = super::replica(kv, snapshot.bucket)? else { return Ok(None) };
    let is_held =
        replica.held.contains(&snapshot.number) || pins(kv, snapshot.bucket, super::hold_token(snapshot.number))?.has(snapshot.number);
    Ok(if is_held || is_kept_by_promotion(kv, &point, &replica)? { None } else { retention_end(&point, &replica) })
}

/// A further replica supersedes the points that it moves past. That must not end those that a promotion has left to the operator:
/// all of a paused replica, and after a promotion at an earlier point that one and the newest.
fn is_kept_by_promotion(kv: &dyn KvRead, candidate: &Point, replica: &Replica) -> Result<bool, StateError> {
    if !replica.is_promoted || replica.config.is_paused {
        return Ok(replica.is_promoted);
    }
    let Some(newest) = replica.unconfirmed.as_ref().or(replica.last.as_ref()) else { return Ok(false) };
    let was_at_newest = point(kv, replica.bucket, replica.base)?.is_some_and(|chosen| chosen.snapshot.name == newest.point);
    Ok(!was_at_newest && (candidate.snapshot.number == replica.base || candidate.snapshot.name == newest.point))
}

/// The received points whose retention has ended.
pub fn expired(kv: &dyn KvRead, replica: &Replica, now: TimeNs) -> Result<Vec<Snapshot>, StateError> {
    let (time, config, mut old) = (trusted_time::for_expiry(kv, now)?, &replica.config, Vec::new());
    kv.scan(&keys::point(replica.bucket, 0), &keys::point(replica.bucket, u64::MAX), &mut |_, value| {
        let point = decode::<Point>(value);
        if point.as_ref().is_ok_and(|point| time.saturating_sub(point.snapshot.created) < config.keep_ns) {
            return ControlFlow::Break(());
        }
        old.push(point);
        ControlFlow::Continue(())
    })?;
    let mut due = Vec::new();
    for point in old {
        let point = point?;
        let has_ended = retention_end(&point, replica).is_some_and(|end| time >= end);
        if has_ended && !is_kept_by_promotion(kv, &point, replica)? && why_kept(kv, &point.snapshot)?.is_none() {
            due.push(point.snapshot);
        }
    }
    Ok(due)
}
