//! The numbers of a bucket's promotions. They tell which of two sites is the later primary, whatever points both still have.

use super::{Replica, replica};
use crate::state::fail::Done;
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::BucketId;
use serde::{Deserialize, Serialize};

/// A bucket's creation has no number, and neither has a promotion below format level 7.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotions {
    /// The last promotion of this copy.
    pub own: Option<u64>,
    /// The promotion of the source whose files it took over then.
    pub replaced: Option<u64>,
    /// The promotion of the source at the start of the latest round.
    pub followed: Option<u64>,
}

impl Promotions {
    /// `None` if neither promotion has replaced the other.
    pub fn is_later_than(&self, other: &Promotions) -> Option<bool> {
        if other.replaces(self) {
            Some(false)
        } else if self.replaces(other) {
            Some(true)
        } else {
            None
        }
    }

    fn replaces(&self, other: &Promotions) -> bool {
        self.replaced.is_some() && self.replaced == other.own
    }
}

pub fn promotions(kv: &dyn KvRead, bucket: BucketId) -> Result<Promotions, StateError> {
    Ok(load(kv, &keys::promotions(bucket))?.unwrap_or_default())
}

pub(super) fn follow(tx: &mut Tx, bucket: BucketId, followed: Option<u64>) -> Done<()> {
    format_level(tx)?.require(Feature::NumberedPromotions)?;
    replica::active(tx, bucket)?;
    let known = promotions(tx, bucket)?;
    tx.put(keys::promotions(bucket), encode(&Promotions { followed, ..known }));
    Ok(())
}

pub(super) fn count(tx: &mut Tx, ctx: Ctx, promoted: &Replica) -> Done<()> {
    if !format_level(tx)?.has(Feature::NumberedPromotions) {
        return Ok(());
    }
    let known = promotions(tx, promoted.bucket)?;
    // Numbers start at the time, so that two replicas of one source, or a restored site, do not take the same one.
    let number = known.own.max(known.followed).unwrap_or(0).saturating_add(1).max(ctx.now.max(0).unsigned_abs());
    // A demoted bucket has completed no round, so it lacks the other site's files.
    let replaced = known.followed.filter(|_| !promoted.is_demoted);
    tx.put(keys::promotions(promoted.bucket), encode(&Promotions { own: Some(number), replaced, followed: None }));
    Ok(())
}
