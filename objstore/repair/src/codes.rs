//! Decides which stripes are rewritten in another code.
//!
//! A stripe that was written narrow gets the widest code that fits. Any other difference from the bucket's code is removed only if an
//! operator changed that code, and only while the whole code fits.

use crate::records::{BucketCode, Failure};
use crate::repair::Shared;
use holdfast_objstore_proto::stripe::{STRIPE_BYTES_MAX, code_for, shard_bytes};
use holdfast_objstore_proto::{Code, StripeMeta};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// A changed code that takes more space leaves this part of the cluster to clients.
const FREE_PARTS: u64 = 20;

/// For each bucket code that repair has met: the code that a new stripe got at the last look.
#[derive(Default)]
pub(crate) struct Fitted(Mutex<BTreeMap<Code, Option<Code>>>);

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
            self.fitted.0.lock().entry(code).or_insert_with(|| self.objects.fitting(code, STRIPE_BYTES_MAX));
        }
        Ok(found)
    }

    /// The code in which the stripe should be rewritten now, if any.
    pub(crate) fn new_code(&self, stripe: &StripeMeta) -> Option<Code> {
        let bucket = self.records.bucket(stripe.id).ok()??;
        self.new_code_in(stripe, self.bucket_code(bucket).ok()??)
    }

    pub(crate) fn new_code_in(&self, stripe: &StripeMeta, bucket: BucketCode) -> Option<Code> {
        if !differs(stripe, bucket) {
            return None;
        }
        let fits = self.objects.fitting(bucket.code, stripe.len)?;
        // Restored metadata may know a change that the operator has since replaced.
        if !bucket.is_changed || self.records.may_be_old() {
            return improves(fits, stripe.code).then_some(fits);
        }
        let has_space = || {
            let space = self.objects.space(fits);
            u64::from(shard_bytes(fits, stripe.len)) * fits.n() as u64 <= stripe.stored_bytes() || space.free >= space.total / FREE_PARTS
        };
        ((improves(fits, stripe.code) || fits == code_for(bucket.code, stripe.len)) && has_space()).then_some(fits)
    }

    /// Whether a wider code fits than at the last look. OSDs that were full may have space again, without any change of OSDs.
    pub(crate) fn fits_wider(&self) -> bool {
        let mut wider = false;
        for (code, before) in self.fitted.0.lock().iter_mut() {
            let fits = self.objects.fitting(*code, STRIPE_BYTES_MAX);
            wider |= fits.is_some_and(|fits| before.is_none_or(|before| improves(fits, before)));
            *before = fits;
        }
        wider
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
