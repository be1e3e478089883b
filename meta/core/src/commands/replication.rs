//! Replication between clusters: the rows and rules of both ends. `docs/design/replication.md` describes the design.
//!
//! A *point* is a snapshot with an id that both clusters know. A *round* turns the working tree of a replica from one point into the
//! next. Clients read only the newest complete point, and no record from a source can change a point or break the state.

mod changes;
mod excess;
pub(crate) mod files;
mod guard;
mod held;
mod holding;
mod objects;
pub(crate) mod points;
mod promotions;
mod quota;
mod receive;
mod replica;
mod round;
mod survey;
mod writes;

pub use changes::{ChunkDifference, Comparison, LockChange, LockChanges, Loss, Measurement, Page, UnsharedChunk, sampled_holes};
pub use excess::excess;
pub use files::{similar_inode, was_received_in};
pub(crate) use guard::{check_command, check_writable, readable};
pub use held::{held_by, held_points, hold_token, leader_holds};
pub use points::{Pins, Point, Role, all_pins, contents, expired, find_point, newest_points, pins, point, point_expiry, transient_points};
pub use promotions::{Promotions, promotions};
pub(crate) use receive::Receiving;
pub use replica::{Replica, Summary, check_config, copied_keys, own_settings, received_settings, replica, replicas};
pub(crate) use replica::{bucket_deleted, point_allowance, store_copied_keys};
pub use round::{Goal, HELD_MAX, Round, Stage, Traffic, round};
pub use survey::{SurveyItem, survey};
pub use writes::files_changed;

use crate::commands::bucket;
use crate::state::fail::Done;
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::Reply;
use holdfast_objstore_proto::replication::ReplicationChange;
use serde::{Deserialize, Serialize};

/// A bucket has this row from its first point on. Its snapshots then also save version rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Site {
    /// Part of the id of each file that this copy creates.
    pub id: u64,
    /// The number of the snapshot that clients read, while the bucket is a replica.
    pub shown: Option<u64>,
}

fn bucket_key(family: u8, bucket: BucketId) -> Vec<u8> {
    keys::key(family, &[&bucket.0.to_be_bytes()])
}

impl Site {
    pub fn of(kv: &(impl KvRead + ?Sized), bucket: BucketId) -> Result<Option<Site>, StateError> {
        load(kv, &keys::site(bucket))
    }

    /// The id of a source follows from its bucket, so that files keep their ids when older metadata is restored.
    fn or_default(kv: &dyn KvRead, bucket: BucketId) -> Done<Site> {
        let record = bucket::by_id(kv, bucket)?;
        Ok(Site::of(kv, bucket)?.unwrap_or(Site { id: record.created.unsigned_abs(), shown: None }))
    }

    fn store(&self, tx: &mut Tx, bucket: BucketId) {
        tx.put(keys::site(bucket), encode(self));
    }
}

/// The point that clients read. `None` unless the bucket is a replica.
pub fn shown(kv: &dyn KvRead, bucket: BucketId) -> Result<Option<Point>, StateError> {
    Site::of(kv, bucket)?.and_then(|site| site.shown).map_or(Ok(None), |number| point(kv, bucket, number))
}

pub(crate) fn change(tx: &mut Tx, ctx: Ctx, bucket: BucketId, change: &ReplicationChange) -> Done<Reply> {
    use ReplicationChange as C;
    format_level(tx)?.require(Feature::Replication)?;
    bucket::by_id(tx, bucket)?;

    match change {
        C::Pin { token, base, point, is_forced } => points::pin(tx, ctx, bucket, *token, *base, *point, *is_forced),
        C::Unpin { token, keep } => points::unpin(tx, ctx, bucket, *token, *keep),
        C::Attach { config, point, attributes } => replica::attach(tx, ctx, bucket, config, *point, attributes),
        C::Demote { config, point, settings } => replica::demote(tx, ctx, bucket, config, *point, settings),
        C::Configure(config) => {
            replica::check_capacity(tx, bucket, config)?;
            replica::update(tx, bucket, |replica| replica.configure(config))
        }
        C::RequestRound { is_resync } => replica::update(tx, bucket, |replica| replica.request_round(*is_resync)),
        C::RequestVerification { is_deep } => replica::update(tx, bucket, |replica| replica.request_verification(*is_deep)),
        C::ReleaseHeld => replica::release_held(tx, bucket),
        C::Begin { offer, asked } => round::begin(tx, ctx, bucket, offer, *asked),
        C::RollBack { to } => round::roll_back(tx, ctx, bucket, *to),
        C::Receive(page) => receive::page(tx, ctx, bucket, page),
        C::Advance => round::advance(tx, ctx, bucket),
        C::Confirm(asked) => replica::update(tx, bucket, |replica| replica.confirm(*asked)),
        C::Verified(progress) => replica::update(tx, bucket, |replica| replica.record_verification(progress)),
        C::Promote { at, settings } => replica::promote(tx, ctx, bucket, *at, settings.as_ref()),
        C::Follow(number) => promotions::follow(tx, bucket, *number),
    }?;

    if cfg!(debug_assertions) {
        assert_invariants(tx, bucket, change)?;
    }
    Ok(Reply::Done)
}

/// Only for debug builds. A panic in `apply` would stop every voter, on each replay.
fn assert_invariants(tx: &Tx, bucket: BucketId, change: &ReplicationChange) -> Result<(), StateError> {
    let shown_now = shown(tx, bucket)?;
    if matches!(change, ReplicationChange::Begin { .. } | ReplicationChange::Receive(_)) {
        assert_eq!(shown_now, shown(tx.before(), bucket)?, "no record from a source changes the point that clients read");
    }
    match replica::replica(tx, bucket)?.filter(|replica| !replica.is_promoted) {
        Some(replica) => {
            assert!(shown_now.is_some_and(|point| point.role != Role::Scratch), "a replica shows a complete point");
            assert!(point(tx, bucket, replica.base)?.is_some(), "a replica keeps the base of its next round");
        }
        None => assert!(round::round(tx, bucket)?.is_none(), "only a replica has a round"),
    }
    Ok(())
}
