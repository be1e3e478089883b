//! Event notifications: their names, the rules of a bucket, the JSON records, and the readers behind MinIO's listeners.
//!
//! The metadata records the events, and its leader delivers them to webhooks.

pub(crate) mod names;
pub(crate) mod readers;
pub(crate) mod record;
pub(crate) mod rules;

pub use record::webhook_body;
pub use rules::{exported_rules, imported_rules};

use crate::access::facts::Channel;
use crate::door::Inner;
use crate::error;
use holdfast_objstore_base::level::Feature;
use holdfast_objstore_proto::events::AGENT_HEADER;
use holdfast_objstore_proto::meta::ObjectInfo;
use hyper::HeaderMap;
use hyper::header::USER_AGENT;
use hyper::http::Extensions;
use s3s::S3Result;

/// Every write carries it through the metadata log. `mc mirror` needs about 90 bytes, plus its alias.
const AGENT_BYTES_MAX: usize = 192;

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

/// The start of the request's User-Agent, if events can store it. `mc mirror` recognises its own changes by it.
pub(crate) fn user_agent(door: &Inner, extensions: &Extensions, headers: &HeaderMap) -> Option<String> {
    if !door.config.level.has(Feature::EventDetails) {
        return None;
    }
    let value = extensions.get::<Channel>().map_or_else(|| headers.get(USER_AGENT), Channel::user_agent)?;
    Some(String::from_utf8_lossy(&value.as_bytes()[..value.len().min(AGENT_BYTES_MAX)]).into_owned())
}

pub(crate) fn mark_agent(door: &Inner, info: &mut ObjectInfo, extensions: &Extensions, headers: &HeaderMap) {
    info.headers.extend(user_agent(door, extensions, headers).map(|agent| (AGENT_HEADER.into(), agent)));
}
