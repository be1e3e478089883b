//! The bucket quota of a replica. From format level 6 on it limits the result of a round, because a round adds before it removes.

use super::{Replica, points};
use crate::state::fail::Done;
use crate::state::feature::{Feature, Features};
use crate::tracking::{quota, usage};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::meta::{Amount, Limits, MetaError, ProjectId};

pub(super) struct Quota {
    /// The totals of the newest point, or of the base if that has more.
    present: Amount,
    /// A replica that is over its quota can still follow a source that does not grow.
    allowed: Amount,
    used: Amount,
}

impl Quota {
    /// `None` below format level 6, and while the totals are unknown. The quota then limits each page.
    pub fn of(kv: &dyn KvRead, replica: &Replica) -> Result<Option<Quota>, StateError> {
        if !format_level(kv)?.has(Feature::ReplicaResults) {
            return Ok(None);
        }
        let shown = super::shown(kv, replica.bucket)?.and_then(|point| point.contents);
        let base = points::point(kv, replica.bucket, replica.base)?.and_then(|point| point.contents);
        let account = usage::account(kv, replica.bucket, ProjectId::NONE)?;
        let (Some(shown), Some(base), Some(account)) = (shown, base, account) else { return Ok(None) };
        // A point's totals include its old versions, so they say nothing about a limit on the live files.
        let limits = if quota::live_only::is_set(kv, replica.bucket)? { Limits::default() } else { account.usage.limits };
        let limit = Amount { bytes: limits.bytes.unwrap_or(u64::MAX), files: limits.files.unwrap_or(u64::MAX) };
        let used = account.usage.used.zip(account.usage.unlinked, u64::wrapping_sub);
        Ok(Some(Quota { present: shown.zip(base, u64::max), allowed: limit.zip(shown, u64::max), used }))
    }

    pub fn check_result(&self, result: Option<Amount>) -> Done<()> {
        if result.is_none_or(|result| result.fits_in(self.allowed)) { Ok(()) } else { Err(MetaError::QuotaExceeded.into()) }
    }

    /// The working tree can have the old files, the new files and the holding directory at once.
    pub fn check_working_tree(&self) -> Done<()> {
        let added = self.used.zip(self.present, u64::saturating_sub).zip(Amount::ONE_FILE, u64::saturating_sub);
        self.check_result(Some(added))
    }
}
