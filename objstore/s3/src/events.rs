//! Event notifications: their names, the rules of a bucket, the JSON records, and the readers behind MinIO's listeners.
//!
//! The metadata records the events, and its leader delivers them to webhooks.

pub(crate) mod callers;
pub(crate) mod names;
pub(crate) mod readers;
pub(crate) mod record;
pub(crate) mod rules;

pub use record::webhook_body;
pub use rules::{exported_rules, imported_rules};

use crate::access::facts::Channel;
use holdfast_objstore_proto::events::AGENT_HEADER;
use holdfast_objstore_proto::meta::ObjectInfo;
use hyper::HeaderMap;
use hyper::header::USER_AGENT;
use hyper::http::Extensions;

/// Every write carries it through the metadata log. `mc mirror` needs about 90 bytes, plus its alias.
const AGENT_BYTES_MAX: usize = 192;

/// A request extension: this PutObject stands for a form upload.
#[derive(Clone)]
pub(crate) struct FromForm;

/// Tells the commit the kind of write.
pub(crate) fn mark(info: &mut ObjectInfo, header: &str) {
    info.headers.push((header.into(), String::new()));
}

/// The start of the request's User-Agent. `mc mirror` recognises its own changes by it.
pub(crate) fn user_agent(extensions: &Extensions, headers: &HeaderMap) -> Option<String> {
    let value = extensions.get::<Channel>().map_or_else(|| headers.get(USER_AGENT), Channel::user_agent)?;
    Some(String::from_utf8_lossy(&value.as_bytes()[..value.len().min(AGENT_BYTES_MAX)]).into_owned())
}

pub(crate) fn mark_agent(info: &mut ObjectInfo, extensions: &Extensions, headers: &HeaderMap) {
    info.headers.extend(user_agent(extensions, headers).map(|agent| (AGENT_HEADER.into(), agent)));
}
