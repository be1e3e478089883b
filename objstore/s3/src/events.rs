//! Event notifications: their names, the rules of a bucket, the JSON records, and the readers behind MinIO's listeners.
//!
//! The metadata records the events, and its leader delivers them to webhooks.

pub(crate) mod names;
pub(crate) mod readers;
pub(crate) mod record;
pub(crate) mod rules;

pub use record::webhook_body;
pub use rules::imported_rules;

use crate::door::Inner;
use crate::error;
use holdfast_objstore_base::level::Feature;
use holdfast_objstore_proto::meta::ObjectInfo;
use s3s::S3Result;

/// A request extension: this PutObject stands for a form upload.
#[derive(Clone)]
pub(crate) struct FromForm;

pub(crate) fn require_level(door: &Inner) -> S3Result<()> {
    door.config.level.require(Feature::Events).map_err(|refusal| error::meta(refusal.into()))
}

/// Tells the commit the kind of write. An older release would store the mark.
pub(crate) fn mark(door: &Inner, info: &mut ObjectInfo, header: &str) {
    if door.config.level.has(Feature::Events) {
        info.headers.push((header.into(), String::new()));
    }
}
