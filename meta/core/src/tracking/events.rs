//! The event logs of buckets, their notification rules, and webhooks. `docs/dev/formats/events.md` describes the rows.
//!
//! An event is written in the transaction of its change. No consumer can make that transaction fail.
//! The leader decides when to deliver and to trim.

mod attributes;
mod cause;
mod deletions;
mod delivery;
mod log;
mod objects;
mod read;
mod tree;
mod webhooks;

pub(crate) use attributes::record_attribute_change;
pub(crate) use cause::{info_without_marks, request_of, without_marks};
pub(crate) use deletions::{record_deleted_version, record_marker_without_file};
pub(crate) use delivery::{Positions, Rules};
pub use delivery::{positions, rules};
pub use log::{Log, is_recording, logs};
pub(crate) use log::{bucket_deleted, interrupt, resume, stored_bytes};
pub(crate) use objects::record_object_changes;
pub use read::{Stored, page, stored_from};
pub(crate) use tree::{record_left_with_directory, record_path_change};
pub use webhooks::{webhook, webhooks};

use crate::format_level;
use crate::state::fail::{Done, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::tx::{Ctx, Tx};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::EventChange;
use holdfast_objstore_proto::meta::{Reply, Shape};

pub(crate) fn change(tx: &mut Tx, ctx: Ctx, change: &EventChange) -> Done<Reply> {
    format_level(tx)?.require(Feature::Events)?;
    if let EventChange::SetRules { bucket, .. } | EventChange::Keep { bucket, .. } | EventChange::Listen { bucket, .. } = change {
        let shape = crate::commands::bucket::by_id(tx, *bucket)?.shape;
        if shape == Shape::Tree && change.starts_recording().is_some() {
            crate::files::paths::require_rows(tx, *bucket)?;
        }
    }
    match change {
        EventChange::SetRules { bucket, rules } => delivery::set_rules(tx, ctx, *bucket, rules),
        EventChange::Keep { keep_ns: Some(..=0), .. } => invalid("events are kept for a time above zero"),
        EventChange::Keep { bucket, keep_ns } => log::configure(tx, ctx, *bucket, |log| log.keep_ns = *keep_ns).map(drop),
        EventChange::Listen { bucket, is_listened } => log::configure(tx, ctx, *bucket, |log| log.is_listened = *is_listened).map(drop),
        EventChange::CreateWebhook(change) => webhooks::create(tx, ctx, change),
        EventChange::SetWebhook(change) => webhooks::set(tx, ctx, change),
        EventChange::DeleteWebhook { name } => webhooks::delete(tx, ctx, name),
        EventChange::Delivered(reports) => reports.iter().try_for_each(|progress| delivery::advance(tx, ctx, progress)),
        EventChange::Trim { bucket, below } => log::trim(tx, ctx, *bucket, *below),
    }?;
    Ok(Reply::Done)
}

fn bucket_key(family: u8, bucket: BucketId) -> Vec<u8> {
    keys::key(family, &[&bucket.0.to_be_bytes()])
}
