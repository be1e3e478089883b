//! Decides which stripes are rewritten in another code.
//!
//! A stripe that was written narrow gets the widest code that fits. Any other difference from the bucket's code is removed only if an
//! operator changed that code, and only while the whole code fits.

use crate::records::{BucketCode, Failure};
use crate::repair::Shared;
use holdfast_objstore_proto::shard::OsdSpace;
use holdfast_objstore_proto::stripe::{STRIPE_BYTES_MAX, code_for, full_stripe_bytes, shard_bytes};
use holdfast_objstore_proto::{Code, StripeId, StripeMeta};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// A changed code that takes more space leaves this part of the cluster to clients.
const FREE_PARTS: u64 = 20;

#[derive(Default)]
pub(crate) struct Fitted {
    /// For each bucket code that repair has met: the code that a new stripe got at the last look.
    codes: Mutex<BTreeMap<Code, Option<Code>>>,
    /// For each changed bucket code: the last stripe that could not be rewritten in it.
    blocked: Mutex<BTreeMap<Code, StripeMeta>>,
    /// Of the last pass that ended.
    pub too_long: Mutex<TooLong>,
}

/// The stripes that a pass found too long to be rewritten in their bucket's code.
#[derive(Default)]
pub(crate) struct TooLong {
    /// Some wait for the packer to split them.
    pub any_in_use: bool,
    /// For each backup hold, one stripe that only the hold needs. Nothing can rewrite it, so no change of code waits for it.
    pub held: BTreeMap<u64, StripeId>,
}

/// Why a change of code does not proceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    Unconfirmed,
    /// Fewer OSDs are in service than this code has shards.
    Osds(Code),
    Space,
}

/// Whether `to` keeps more than `from` does, or the same in less space.
pub(crate) fn improves(to: Code, from: Code) -> bool {
    to.m >= from.m && (to.m > from.m || to.k > from.k)
}

/// Whether the stripe has shards of its own in another code than its bucket's.
pub(crate) fn differs(stripe: &StripeMeta, bucket: BucketCode) -> bool {
    !stripe.is_bare() && !stripe.is_external() && stripe.code != code_for(bucket.code, stripe.len)
}

impl Shared {
    pub(crate) fn bucket_code(&self, bucket: u32) -> Result<Option<BucketCode>, Failure> {
        let found = self.records.code(bucket)?;
        if let Some(BucketCode { code, .. }) = found {
            self.fitted.codes.lock().entry(code).or_insert_with(|| self.objects.fitting(code, STRIPE_BYTES_MAX));
        }
        Ok(found)
    }

    /// The code in which the stripe should be rewritten now, if any.
    pub(crate) fn new_code(&self, stripe: &StripeMeta) -> Option<Code> {
        let bucket = self.records.bucket(stripe.id).ok()??;
        self.new_code_in(stripe, self.bucket_code(bucket).ok()??)
    }

    pub(crate) fn new_code_in(&self, stripe: &StripeMeta, bucket: BucketCode) -> Option<Code> {
        // The packer splits a stripe that is too long for the code.
        if !differs(stripe, bucket) || stripe.len > full_stripe_bytes(bucket.code) {
            return None;
        }
        if bucket.is_changed {
            match self.obstacle(stripe, bucket.code) {
                None => return Some(code_for(bucket.code, stripe.len)),
                Some(_) => _ = self.fitted.blocked.lock().insert(bucket.code, stripe.clone()),
            }
        }
        let fits = self.objects.fitting(bucket.code, stripe.len).filter(|fits| improves(*fits, stripe.code))?;
        (!bucket.is_changed || self.records.may_be_old() || self.has_space(stripe, fits)).then_some(fits)
    }

    /// Whether a change to `code` must wait for a stripe that has another code.
    pub(crate) fn awaits(&self, stripe: &StripeMeta, code: Code, too_long: &mut TooLong) -> Result<bool, Failure> {
        if stripe.len <= full_stripe_bytes(code) {
            return Ok(true);
        }
        let holder = self.records.sole_holder(stripe.id)?;
        too_long.held.extend(holder.map(|hold| (hold, stripe.id)));
        too_long.any_in_use |= holder.is_none();
        Ok(holder.is_none())
    }

    fn has_space(&self, stripe: &StripeMeta, code: Code) -> bool {
        let space = self.objects.space(code);
        space.free >= space.total / FREE_PARTS || is_no_larger(stripe, code, &self.all_shards())
    }

    /// The live and the saved bytes of all OSDs.
    fn all_shards(&self) -> OsdSpace {
        let (live, saved) = self.objects.usage().iter().fold((0, 0), |(live, saved), osd| (live + osd.space.live, saved + osd.space.saved));
        OsdSpace { live, saved, ..OsdSpace::default() }
    }

    /// What keeps the stripe from being rewritten in the whole of its bucket's changed `code`.
    fn obstacle(&self, stripe: &StripeMeta, code: Code) -> Option<Obstacle> {
        let wanted = code_for(code, stripe.len);
        // Restored metadata may know a change that the operator has since replaced.
        if self.records.may_be_old() {
            Some(Obstacle::Unconfirmed)
        } else if self.objects.fitting(code, stripe.len) == Some(wanted) {
            (!self.has_space(stripe, wanted)).then_some(Obstacle::Space)
        } else if self.objects.usage().iter().filter(|osd| osd.responsive && !osd.leaving).count() < wanted.n() {
            Some(Obstacle::Osds(wanted))
        } else {
            Some(Obstacle::Space)
        }
    }

    pub(crate) fn reencoding_progress(&self) -> u64 {
        self.metrics.reencoded.get() + self.records.shortenings()
    }

    pub(crate) fn reencoding_obstacle(&self) -> Option<Obstacle> {
        let blocked = self.fitted.blocked.lock().clone();
        blocked.iter().find_map(|(code, stripe)| self.obstacle(stripe, *code))
    }

    /// Whether an obstacle has gone since the last call. Space returns without any change of OSDs, so nothing else would start a pass.
    pub(crate) fn may_resume_reencoding(&self) -> bool {
        let mut blocked = self.fitted.blocked.lock().clone();
        blocked.retain(|code, stripe| self.obstacle(stripe, *code).is_none());
        self.fitted.blocked.lock().retain(|code, _| !blocked.contains_key(code));
        !blocked.is_empty()
    }

    /// A pass that begins finds the obstacles again. Those of a code that no bucket has any more must not stay.
    pub(crate) fn forget_obstacles(&self) {
        self.fitted.blocked.lock().clear();
    }

    /// Whether a wider code fits than at the last look. OSDs that were full may have space again, without any change of OSDs.
    pub(crate) fn fits_wider(&self) -> bool {
        let mut wider = false;
        for (code, before) in self.fitted.codes.lock().iter_mut() {
            let fits = self.objects.fitting(*code, STRIPE_BYTES_MAX);
            wider |= fits.is_some_and(|fits| before.is_none_or(|before| improves(fits, before)));
            *before = fits;
        }
        wider
    }
}

/// Whether the stripe takes no more space in `code`. Its data and whole copies are assumed to compress like `all`, and parity not at all.
fn is_no_larger(stripe: &StripeMeta, code: Code, all: &OsdSpace) -> bool {
    let size = |code: Code| {
        let [data, parity] = [code.k, code.m].map(|shards| u64::from(shard_bytes(code, stripe.len)) * u64::from(shards));
        if code.k == 1 { all.compressed(data + parity) } else { all.compressed(data) + parity }
    };
    size(code) <= size(stripe.code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parity_can_be_larger_than_compressed_copies() {
        let fits = |from, saved| {
            let stripe = StripeMeta { code: from, ..StripeMeta::bare(StripeId::default(), 4 << 20) };
            is_no_larger(&stripe, Code::new(4, 2), &OsdSpace { live: 100, saved, ..OsdSpace::default() })
        };
        assert_eq!([0, 100, 900].map(|saved| fits(Code::new(1, 2), saved)), [true, true, false]);
        assert_eq!([Code::new(2, 2), Code::new(4, 1)].map(|from| fits(from, 900)), [true, false]);
    }

    #[test]
    fn a_code_improves_on_one_that_keeps_less_or_takes_more() {
        let c = |s: &str| s.parse::<Code>().unwrap();
        for (to, from, want) in [
            ("4+2", "2+2", true),
            ("1+2", "1+1", true),
            ("4+2", "1+1", true),
            ("2+2", "4+2", false),
            ("4+2", "4+2", false),
            ("4+1", "2+2", false),
        ] {
            assert_eq!(improves(c(to), c(from)), want, "{from} to {to}");
        }
        assert_eq!((code_for(c("4+2"), 100), code_for(c("4+2"), 1 << 20)), (c("1+2"), c("4+2")));
    }
}
