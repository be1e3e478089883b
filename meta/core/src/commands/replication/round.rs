//! The start, the stages and the end of a round. All progress is in one row, so any leader continues it.

use super::Site;
use super::points::{self, Point, Role};
use super::quota::Quota;
use super::receive::Receiver;
use super::replica::{self, Replica, Summary};
use crate::commands::bucket;
use crate::state::fail::{Done, invalid};
use crate::state::keys;
use crate::state::record::{encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::tracking::snapshot;
use crate::tracking::versions::{Settings, settings};
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::meta::{Amount, MetaError, ProtectionChange, Shape, Versioning};
use holdfast_objstore_proto::replication::{Asked, BucketSettings, Offer, PointId};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

/// Ordinary work rewrites half of a small bucket, so a round must lose this much to count as destructive.
pub(super) const DESTRUCTIVE_MIN: Amount = Amount { files: 100, bytes: 64 << 20 };
/// Later destructive rounds hold no further point. The earliest ones have the state before the damage.
pub const HELD_MAX: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Goal {
    Pull {
        point: PointId,
        base: Option<PointId>,
        contents: Option<Amount>,
        asked: Asked,
    },
    /// Both are snapshot numbers.
    RollBack {
        from: u64,
        to: u64,
    },
}

/// The numbers are the next cookies: in the holding directory, and in the directory that is being emptied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Without a base, every inode first moves to the holding directory.
    Detach(u64, u64),
    /// With the sender's cursor, which is empty at first.
    Records(Bytes),
    /// What is left in the holding directory is deleted.
    Sweep(u64, u64),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    pub records: u64,
    pub data_bytes: u64,
    /// Requests and replies, with the data.
    pub wire_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    pub number: u64,
    pub goal: Goal,
    pub stage: Stage,
    pub pages: u64,
    pub traffic: Traffic,
    pub(crate) holding: Option<InodeId>,
    /// What the round has removed or rewritten.
    pub(super) lost: Amount,
    pub(super) rewrites_locked_data: bool,
}

impl Round {
    pub(super) fn store(&self, tx: &mut Tx, bucket: BucketId) {
        tx.put(keys::round(bucket), encode(self));
    }

    fn is_destructive(&self, before: Amount, after: Amount) -> bool {
        let is_half = |lost: u64, all: u64, min: u64| lost >= min.max(all.div_ceil(2));
        self.rewrites_locked_data
            || (before.files > 0 && after.files == 0)
            || is_half(self.lost.files, before.files, DESTRUCTIVE_MIN.files)
            || is_half(self.lost.bytes, before.bytes, DESTRUCTIVE_MIN.bytes)
    }
}

pub fn round(kv: &dyn KvRead, bucket: BucketId) -> Result<Option<Round>, StateError> {
    load(kv, &keys::round(bucket))
}

pub(super) fn outdated<T>() -> Done<T> {
    // The reply to `Receive` is stored in a row, so every release must produce this exact text.
    Err(MetaError::Retry("the round has moved on".into()).into())
}

fn start(tx: &mut Tx, mut replica: Replica, goal: Goal, stage: Stage) {
    replica.rounds += 1;
    let (traffic, lost) = Default::default();
    Round { number: replica.rounds, goal, stage, pages: 0, traffic, holding: None, lost, rewrites_locked_data: false }
        .store(tx, replica.bucket);
    replica.store(tx);
}

pub(super) fn begin(tx: &mut Tx, ctx: Ctx, bucket: BucketId, offer: &Offer, asked: Asked) -> Done<()> {
    let mut replica = replica::active(tx, bucket)?;
    let present = points::existing(tx, bucket, replica.base)?;
    if round(tx, bucket)?.is_some() || offer.base.is_some_and(|base| base != present.id) {
        return outdated();
    }
    if offer.base.is_none() && !std::mem::take(&mut replica.needs_resync) && present.role != Role::Empty {
        return invalid("the source offers no base, and nobody has asked for a resync");
    }
    Quota::of(tx, &replica)?.map_or(Ok(()), |quota| quota.check_result(offer.contents))?;
    if let Some(settings) = &offer.settings {
        follow_versioning(tx, ctx, bucket, settings)?;
        replica::store_settings(tx, bucket, settings)?;
    }
    let detaches = offer.base.is_none() && bucket::by_id(tx, bucket)?.shape == Shape::Tree;
    let stage = if detaches { Stage::Detach(0, 0) } else { Stage::Records(Bytes::new()) };
    start(tx, replica, Goal::Pull { point: offer.point, base: offer.base, contents: offer.contents, asked }, stage);
    Ok(())
}

/// As in any bucket, versioning and object lock cannot be turned off again.
fn follow_versioning(tx: &mut Tx, ctx: Ctx, bucket: BucketId, source: &BucketSettings) -> Done<()> {
    let versioning = match source.versioning {
        Versioning::Enabled => Some(ProtectionChange::EnableVersioning),
        Versioning::Suspended if !Settings::of(tx, bucket)?.has_lock => Some(ProtectionChange::SuspendVersioning),
        Versioning::Suspended | Versioning::Off => None,
    };
    let lock = source.has_lock.then_some(ProtectionChange::Lock(source.default_retention));
    versioning.iter().chain(&lock).try_for_each(|change| settings::change(tx, ctx, bucket, change).map(drop))
}

pub(super) fn roll_back(tx: &mut Tx, ctx: Ctx, bucket: BucketId, to: u64) -> Done<()> {
    let (replica, target) = (replica::active(tx, bucket)?, points::existing(tx, bucket, to)?);
    if target.role == Role::Scratch {
        return invalid("this snapshot is not from a complete sync");
    }
    if let Some(Goal::RollBack { from, .. }) = round(tx, bucket)?.map(|round| round.goal) {
        remove_point(tx, bucket, from)?;
    }
    let from = points::take(tx, ctx, bucket, PointId(0, 0), Role::Scratch, ctx.now)?.snapshot.number;
    start(tx, Replica { base: to, ..replica }, Goal::RollBack { from, to }, Stage::Records(Bytes::new()));
    Ok(())
}

fn remove_point(tx: &mut Tx, bucket: BucketId, number: u64) -> Done<()> {
    let point = points::existing(tx, bucket, number)?;
    snapshot::remove(tx, &point.snapshot)
}

pub(super) fn advance(tx: &mut Tx, ctx: Ctx, bucket: BucketId) -> Done<()> {
    let mut receiver = Receiver::open(tx, ctx, bucket)?;
    receiver.round.stage = match receiver.round.stage {
        Stage::Records(_) => return outdated(),
        Stage::Detach(outer, inner) => receiver.detach_some(tx, outer, inner)?,
        // The end has a transaction of its own, so that it sees the settled usage.
        Stage::Sweep(..) if receiver.round.holding.is_none() => return finish(tx, ctx, bucket, &receiver.round, receiver.shown),
        Stage::Sweep(outer, inner) => receiver.sweep_some(tx, outer, inner)?,
    };
    receiver.round.store(tx, bucket);
    Ok(())
}

fn finish(tx: &mut Tx, ctx: Ctx, bucket: BucketId, round: &Round, previous: Point) -> Done<()> {
    tx.delete(keys::round(bucket));
    let (id, base, expected, asked) = match round.goal {
        Goal::Pull { point, base, contents, asked } => (point, base, contents, asked),
        Goal::RollBack { from, to } => {
            let settings = replica::received_settings(tx, &points::existing(tx, bucket, to)?.snapshot)??;
            follow_versioning(tx, ctx, bucket, &settings)?;
            replica::store_settings(tx, bucket, &settings)?;
            return remove_point(tx, bucket, from);
        }
    };

    let point = points::take(tx, ctx, bucket, id, Role::Received, asked.at)?;
    if let Some((expected, found)) = expected.zip(point.contents).filter(|(expected, found)| expected != found) {
        let [expected, found] = [expected, found].map(|amount| format!("{} files with {} bytes", amount.files, amount.bytes));
        return invalid(format!("the source has {expected}, but its records add up to {found}; run `holdfast replica sync --resync`"));
    }

    let (mut replica, number) = (replica::active(tx, bucket)?, point.snapshot.number);
    Quota::of(tx, &replica)?.map_or(Ok(()), |quota| quota.check_result(point.contents))?;

    let is_destructive = previous.contents.zip(point.contents).is_some_and(|(before, after)| round.is_destructive(before, after));
    match previous.role {
        Role::Empty => snapshot::remove(tx, &previous.snapshot)?,
        Role::Unsent if base != Some(previous.id) => {}
        _ => {
            if is_destructive && replica.held.len() < HELD_MAX {
                replica.held.push(previous.snapshot.number);
            }
            points::supersede(tx, ctx, previous)?;
        }
    }

    Site { shown: Some(number), ..Site::or_default(tx, bucket)? }.store(tx, bucket);
    let (common, was_demoted) = (replica.base, replica.is_demoted);
    let unconfirmed = Some(Summary { point: point.snapshot.name, asked, traffic: round.traffic });
    Replica { base: number, is_demoted: false, unconfirmed, ..replica }.store(tx);
    if was_demoted { points::unpin_holders_of(tx, ctx, bucket, common) } else { Ok(()) }
}
