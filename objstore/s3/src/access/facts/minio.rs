//! The values that MinIO gives to condition keys, where they differ from AWS's.
//!
//! MinIO takes most of them from the request's headers as they were sent, whatever the operation.

use super::{Channel, OBJECT_HEADERS, Signing, text};
use crate::access::Caller;
use crate::access::need::{Kind, Need};
use crate::policy::context::{self, Context};
use crate::policy::minio::own_key;
use crate::tags::Tags;
use hyper::HeaderMap;
use hyper::http::Extensions;
use s3s::dto::CopySource;

const OTHER_HEADERS: [(&str, &str); 3] = [
    ("x-amz-copy-source", context::COPY_SOURCE),
    ("x-amz-metadata-directive", context::METADATA_DIRECTIVE),
    ("x-amz-content-sha256", context::CONTENT_SHA256),
];

/// `facts` already has the values that AWS would see.
pub fn add_request(facts: &mut Context, extensions: &Extensions, headers: &HeaderMap, need: &Need<'_>) {
    let signing = extensions.get::<Signing>();
    let channel = extensions.get::<Channel>();
    // The headers of a form upload were made from its fields.
    let no_headers = HeaderMap::new();
    let headers = if signing.is_some_and(|signing| signing.auth_type == "POST") { &no_headers } else { headers };

    let as_on_aws = |key: &str| facts.values(key).next().map(str::to_string);
    let version = match need.source {
        Some(CopySource::Bucket { version_id, .. }) => version_id.as_deref(),
        _ => need.version,
    };
    let has_trailer = headers.get("x-amz-content-sha256").is_some_and(|value| value.as_bytes().ends_with(b"-TRAILER"));

    let never_absent = [
        (context::REFERER, channel.and_then(|channel| channel.referer.as_ref()).map(text)),
        (context::USER_AGENT, channel.and_then(|channel| channel.user_agent.as_ref()).map(text)),
        (context::VERSION_ID, version.map(Into::into)),
        (context::AUTH_TYPE, as_on_aws(context::AUTH_TYPE).filter(|_| !has_trailer)),
        (context::SIGNATURE_VERSION, as_on_aws(context::SIGNATURE_VERSION).filter(|_| !has_trailer)),
        (context::PRINCIPAL_TYPE, Some(if Caller::of(extensions).is_temporary() { "AssumedRole" } else { "User" }.into())),
    ];
    let mut values = Vec::from(never_absent.map(|(key, value)| (key, Some(value.unwrap_or_default()))));
    values.extend(OBJECT_HEADERS.into_iter().chain(OTHER_HEADERS).map(|(name, key)| (key, headers.get(name).map(text))));

    // MinIO authorizes an upload before it looks at the signature.
    if !matches!(need.kind, Kind::NewObject | Kind::Part { .. }) && signing.is_some_and(|signing| !signing.is_version_2) {
        values.push((context::SIGNATURE_AGE, as_on_aws(context::SIGNATURE_AGE)));
    }
    if matches!(need.kind, Kind::Retention(_)) {
        values.push((context::LOCK_MODE, Some(as_on_aws(context::LOCK_MODE).unwrap_or_default())));
        values.extend([context::RETAIN_UNTIL, context::RETENTION_DAYS].map(|key| (key, as_on_aws(key))));
    }

    for (key, value) in values {
        if let Some(value) = value {
            facts.add(own_key(key), value);
        }
    }

    match need.kind {
        Kind::Tags(set) => add_tags(facts, set.iter().map(|tag| (tag.key.as_deref().unwrap_or(""), tag.value.as_deref().unwrap_or("")))),
        _ => add_tags(facts, Tags::requested(headers).unwrap_or_default().iter()),
    }
}

/// MinIO sees one set of tags, as both the existing and the requested ones.
pub fn add_tags<'a>(facts: &mut Context, tags: impl Iterator<Item = (&'a str, &'a str)>) {
    for (key, value) in tags {
        facts.add(own_key(context::REQUEST_TAG_KEYS), key);
        for start in [context::REQUEST_TAG, context::EXISTING_TAG] {
            facts.add(own_key(&format!("{start}{key}")), value);
        }
    }
}
