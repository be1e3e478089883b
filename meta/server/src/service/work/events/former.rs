//! Remembers a bucket's former period for events when it is shortened. The events that a webhook still awaits keep that period.
//!
//! It is a hidden attribute of the bucket's root: the number of the first later event, and the period, in 8 big-endian bytes each.

use crate::Service;
use crate::service::handles::Context;
use holdfast_meta_core::events::{self, Log};
use holdfast_meta_core::read;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Command, DAY_NS, MetaResult, SetXattr, TimeNs};
use std::ops::Range;

const XATTR_FORMER_PERIOD: &[u8] = b"holdfast.events-kept";

/// The period of some events.
#[derive(Default)]
pub(super) struct FormerPeriod {
    pub numbers: Range<u64>,
    pub keep_ns: u64,
}

/// The number of the first event that a webhook has not received.
fn first_awaited(ctx: &Context, log: &Log) -> MetaResult<u64> {
    Ok(ctx.view_applied(|kv| events::positions(kv, log.bucket).map(Ok))?.into_values().fold(log.next, u64::min).max(log.first))
}

pub(super) fn former_period(ctx: &Context, log: &Log) -> MetaResult<FormerPeriod> {
    let bucket = if log.has_rules { ctx.view_applied(|kv| read::bucket_by_id(kv, log.bucket).map(Ok))? } else { None };
    let Some(bucket) = bucket else { return Ok(FormerPeriod::default()) };
    let xattrs = ctx.view_applied(|kv| Ok(Ok(read::xattrs(kv, bucket.root)?.unwrap_or_default())))?;
    let Some([end, keep_ns]) = xattrs.get(XATTR_FORMER_PERIOD).map(|value| value.as_chunks::<8>().0) else {
        return Ok(FormerPeriod::default());
    };
    Ok(FormerPeriod { numbers: first_awaited(ctx, log)?..u64::from_be_bytes(*end), keep_ns: u64::from_be_bytes(*keep_ns) })
}

impl Service {
    /// Call it before the bucket's events get the period `keep_ns`.
    pub async fn remember_event_period(&self, bucket: BucketId, keep_ns: Option<TimeNs>) -> MetaResult<()> {
        let ctx = &self.ctx;
        let Some(log) = ctx.view_applied(|kv| Log::of(kv, bucket).map(Ok))? else { return Ok(()) };
        let Some(record) = ctx.view_applied(|kv| read::bucket_by_id(kv, bucket).map(Ok))? else { return Ok(()) };
        let present_ns = log.keep_ns.unwrap_or(DAY_NS);
        if keep_ns.unwrap_or(DAY_NS) >= present_ns || first_awaited(ctx, &log)? >= log.next {
            return Ok(());
        }
        let earlier = former_period(ctx, &log)?;
        let former_ns = present_ns.unsigned_abs().max(if earlier.numbers.is_empty() { 0 } else { earlier.keep_ns });
        let value = [log.next.to_be_bytes(), former_ns.to_be_bytes()].concat();
        ctx.propose_own(Command::SetXattr(SetXattr::new(record.root, XATTR_FORMER_PERIOD, Some(value.into())))).await.map(drop)
    }
}
