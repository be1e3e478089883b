//! While restored metadata is unconfirmed, no stripe from before the restore is deleted. Another backup may still need it.

use crate::service::handles::Context;
use holdfast_meta_core::read;
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::meta::MetaResult;

/// The highest stripe id that must not be deleted now.
pub(super) fn last_kept(ctx: &Context) -> MetaResult<Option<StripeId>> {
    if !ctx.is_unconfirmed()? {
        return Ok(None);
    }
    let incarnation = ctx.view_applied(|kv| read::incarnation(kv))?;
    Ok(incarnation.checked_sub(1).map(|incarnation| StripeId { incarnation, group: u32::MAX, counter: u64::MAX }))
}

/// Whether every retired stripe waits for the confirmation, so that a writer waits for their space in vain.
pub(super) fn keeps_all_retired(ctx: &Context) -> bool {
    let Ok(last @ Some(_)) = last_kept(ctx) else { return false };
    ctx.view_applied(|kv| read::retired(kv, last, 1)).is_ok_and(|deletable| deletable.is_empty())
}
