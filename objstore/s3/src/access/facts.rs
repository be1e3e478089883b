//! The values of condition keys in a request. A header counts only in operations that obey it.

pub mod minio;

use super::Caller;
use super::need::{Kind, Need};
use crate::acl::Acl;
use crate::http::client::Client;
use crate::info::upload_note;
use crate::lock;
use crate::policy::context::{self, Context};
use crate::policy::{Action, Policy};
use crate::settings::Setting;
use crate::tags::Tags;
use holdfast_objstore_proto::meta::ObjectInfo;
use hyper::HeaderMap;
use hyper::header::{HeaderValue, REFERER, USER_AGENT};
use hyper::http::Extensions;
use s3s::S3Result;
use s3s::dto::CopySource;
use std::collections::BTreeSet;
use time::OffsetDateTime;
use time::format_description::well_known::{Iso8601, Rfc3339};

/// The headers that describe a new object, and their condition keys.
const OBJECT_HEADERS: [(&str, &str); 8] = [
    (crate::encryption::HEADER, context::ENCRYPTION),
    ("x-amz-server-side-encryption-aws-kms-key-id", context::KMS_KEY),
    ("x-amz-server-side-encryption-customer-algorithm", context::CUSTOMER_ALGORITHM),
    ("x-amz-acl", context::ACL),
    ("x-amz-storage-class", context::STORAGE_CLASS),
    ("x-amz-object-lock-mode", context::LOCK_MODE),
    ("x-amz-object-lock-legal-hold", context::LEGAL_HOLD),
    ("x-amz-object-lock-retain-until-date", context::RETAIN_UNTIL),
];

/// A request extension: how the request arrived. It outlasts the headers, which a form upload replaces.
#[derive(Clone)]
pub struct Channel {
    client: Client,
    referer: Option<HeaderValue>,
    user_agent: Option<HeaderValue>,
}

impl Channel {
    pub fn new(client: Client, headers: &HeaderMap) -> Self {
        Self { client, referer: headers.get(REFERER).cloned(), user_agent: headers.get(USER_AGENT).cloned() }
    }

    pub fn user_agent(&self) -> Option<&HeaderValue> {
        self.user_agent.as_ref()
    }

    pub fn is_https(&self) -> bool {
        self.client.is_https
    }
}

/// A request extension: how the request was signed.
#[derive(Clone)]
pub struct Signing {
    pub auth_type: &'static str,
    pub is_version_2: bool,
    /// The `X-Amz-Date` of a presigned URL or a form.
    pub date: Option<String>,
}

impl Signing {
    pub const HEADER: &str = "REST-HEADER";

    /// A signature in a header has no age. Version 2 signs no date, so it counts as older than any limit.
    fn age_ms(&self) -> Option<i128> {
        let signed = self.date.as_ref().filter(|_| !self.is_version_2).and_then(|date| OffsetDateTime::parse(date, &Iso8601::DEFAULT).ok());
        (self.auth_type != Self::HEADER).then(|| signed.map_or(i128::MAX, |time| (OffsetDateTime::now_utc() - time).whole_milliseconds()))
    }
}

fn text(value: &HeaderValue) -> String {
    String::from_utf8_lossy(value.as_bytes()).into_owned()
}

fn add_present(facts: &mut Context, values: impl IntoIterator<Item = (&'static str, Option<String>)>) {
    for (key, value) in values {
        if let Some(value) = value {
            facts.add(key, value);
        }
    }
}

/// Everything but the tags of the existing object and the description of an upload, which come from the metadata.
pub fn of_request<'a>(
    mut policies: impl Iterator<Item = &'a Policy>,
    extensions: &Extensions,
    headers: &HeaderMap,
    need: &Need<'_>,
) -> Context {
    let (mut facts, now) = (Context::default(), OffsetDateTime::now_utc().unix_timestamp().to_string());
    let (id, channel, signing) = (Caller::of(extensions).access_key(), extensions.get::<Channel>(), extensions.get::<Signing>());
    // s3s takes an empty header for a missing one, so an empty If-None-Match sets no condition.
    let header = |name: &str| headers.get(name).filter(|value| !value.is_empty()).map(text);

    let common = [
        (context::CURRENT_TIME, Some(now.clone())),
        (context::EPOCH_TIME, Some(now)),
        (context::USER_ID, Some(id.unwrap_or(context::ANONYMOUS).into())),
        (context::USER_NAME, id.map(Into::into)),
        (context::SOURCE_IP, channel.map(|channel| channel.client.address.to_string())),
        (context::SECURE_TRANSPORT, channel.map(|channel| channel.is_https().to_string())),
        (context::REFERER, channel.and_then(|channel| channel.referer.as_ref()).map(text)),
        (context::USER_AGENT, channel.and_then(|channel| channel.user_agent.as_ref()).map(text)),
        (context::AUTH_TYPE, signing.map(|signing| signing.auth_type.into())),
        (context::SIGNATURE_VERSION, signing.map(|signing| if signing.is_version_2 { "AWS" } else { "AWS4-HMAC-SHA256" }.into())),
        (context::VERSION_ID, need.version.filter(|id| !id.is_empty()).map(Into::into)),
    ];
    add_present(&mut facts, common);
    if let Some(forwarded) = channel.and_then(|channel| channel.client.forwarded) {
        for address in BTreeSet::from(forwarded.addresses) {
            facts.add(context::FORWARDED_IP, address.to_string());
        }
        facts.add(context::FORWARDED_SECURE, forwarded.is_https.to_string());
    }

    let user = Caller::of(extensions).signed_in().and_then(|signed_in| signed_in.variable().ok());
    add_present(&mut facts, [(context::OIDC_USER, user.map(Into::into))]);
    if policies.any(|policy| policy.has_rare_keys) {
        add_rare(&mut facts, extensions, header("x-amz-content-sha256"));
    }

    if let Some(CopySource::Bucket { bucket, key, .. }) = need.source {
        facts.add(context::COPY_SOURCE, format!("{bucket}/{key}"));
        add_present(&mut facts, [(context::METADATA_DIRECTIVE, header("x-amz-metadata-directive"))]);
    }
    if matches!(need.kind, Kind::NewObject | Kind::NewUpload | Kind::Part { .. }) {
        facts.add(context::CREATES_OBJECT, matches!(need.kind, Kind::NewObject | Kind::Part { completes: true, .. }).to_string());
        // Policies use this key to forbid overwrites, and only `*` prevents one.
        let if_absent = header("if-none-match").filter(|_| requires_absence(headers));
        add_present(&mut facts, [(context::IF_MATCH, header("if-match")), (context::IF_NONE_MATCH, if_absent)]);
    }
    if need.key.is_some() && need.action.without_version() == Action::DeleteObject {
        add_present(&mut facts, [(context::IF_MATCH, header("if-match"))]);
    }

    match need.kind {
        Kind::Listing { prefix, delimiter, max_keys } => {
            add_present(&mut facts, [(context::PREFIX, prefix.map(Into::into)), (context::DELIMITER, delimiter.map(Into::into))]);
            add_present(&mut facts, [(context::MAX_KEYS, max_keys.map(|count| count.to_string()))]);
        }
        Kind::NewObject | Kind::NewUpload => {
            add_object_headers(&mut facts, header);
            add_request_tags(&mut facts, new_tags(headers, need).iter());
        }
        // A list of grants counts as the canned ACL that it equals.
        Kind::Acl(_) => {
            let name = new_acl(headers, need).map(|acl| acl.stored().unwrap_or_else(|| "private".into()));
            add_present(&mut facts, [(context::ACL, header("x-amz-acl").or(name))]);
        }
        Kind::Service => add_present(&mut facts, [(context::ACL, header("x-amz-acl"))]),
        Kind::Tags(set) => {
            add_request_tags(&mut facts, set.iter().map(|tag| (tag.key.as_deref().unwrap_or(""), tag.value.as_deref().unwrap_or(""))));
        }
        Kind::Retention(Some(retention)) => add_object_headers(&mut facts, |name| match name {
            lock::MODE_HEADER => retention.mode.as_ref().map(|mode| mode.as_str().into()),
            lock::UNTIL_HEADER => OffsetDateTime::from(retention.retain_until_date.clone()?).format(&Rfc3339).ok(),
            _ => None,
        }),
        Kind::LegalHold(hold) => {
            add_present(&mut facts, [(context::LEGAL_HOLD, hold.and_then(|hold| Some(hold.status.as_ref()?.as_str().into())))])
        }
        _ => {}
    }

    facts
}

/// The values of [`context::RARE_KEYS`].
fn add_rare(facts: &mut Context, extensions: &Extensions, content_sha256: Option<String>) {
    let (sender, signing) = (Caller::of(extensions).sender(), extensions.get::<Signing>());
    let (kind, name) = match sender.access_key {
        None => ("Anonymous", None),
        Some(_) if sender.is_root => ("Account", Some("root".into())),
        Some(id) => ("User", Some(format!("user/{id}"))),
    };
    // Only a signature in a header covers the hash.
    let signed_hash = content_sha256.filter(|_| signing.is_some_and(|signing| signing.auth_type == Signing::HEADER));
    let values = [
        (context::PRINCIPAL_TYPE, Some(kind.into())),
        (context::PRINCIPAL_ARN, name.map(|name| format!("{}{name}", context::ARN_START))),
        (context::PRINCIPAL_IS_SERVICE, sender.access_key.map(|_| false.to_string())),
        (context::VIA_SERVICE, Some(false.to_string())),
        (context::TLS_VERSION, extensions.get::<Channel>().and_then(|channel| channel.client.tls_version).map(Into::into)),
        (context::SIGNATURE_AGE, signing.and_then(Signing::age_ms).map(|age| age.to_string())),
        (context::CONTENT_SHA256, signed_hash.or_else(|| Some("UNSIGNED-PAYLOAD".into()))),
    ];
    add_present(facts, values);
}

/// Whether a write has `If-None-Match: *`.
pub fn requires_absence(headers: &HeaderMap) -> bool {
    headers.get("if-none-match").is_some_and(|value| value == "*" || value == "\"*\"")
}

/// The ACL that the request sets. The operation reports an invalid one.
pub fn new_acl(headers: &HeaderMap, need: &Need<'_>) -> Option<Acl> {
    match need.kind {
        Kind::Acl(Some(grants)) => Acl::from_policy(grants).ok(),
        Kind::Acl(None) | Kind::NewObject | Kind::NewUpload | Kind::Service => Acl::requested(headers).ok()?,
        _ => None,
    }
}

/// The tags that the request gives its new object. The operation reports invalid ones.
pub fn new_tags(headers: &HeaderMap, need: &Need<'_>) -> Tags {
    let is_obeyed = need.source.is_none() || headers.get("x-amz-tagging-directive").is_some_and(|directive| directive == "REPLACE");
    Tags::requested(headers).ok().filter(|_| is_obeyed).unwrap_or_default()
}

fn add_object_headers(facts: &mut Context, header: impl Fn(&str) -> Option<String>) {
    add_present(facts, OBJECT_HEADERS.map(|(name, key)| (key, header(name))));
    let until = facts.values(context::RETAIN_UNTIL).next().and_then(crate::policy::seconds);
    let days = until.map(|until| ((until - OffsetDateTime::now_utc().unix_timestamp() as f64) / 86_400.0).ceil());
    add_present(facts, [(context::RETENTION_DAYS, days.map(|days| days.to_string()))]);
}

pub fn add_request_tags<'a>(facts: &mut Context, tags: impl Iterator<Item = (&'a str, &'a str)>) {
    for (key, value) in tags {
        facts.add(context::REQUEST_TAG_KEYS, key);
        facts.add(format!("{}{}", context::REQUEST_TAG, key.to_lowercase()), value);
    }
}

pub fn add_existing_tags(facts: &mut Context, info: &ObjectInfo) -> S3Result<()> {
    for (key, value) in Tags::from_stored(Setting::Tags.of_object(info))?.iter() {
        facts.add(format!("{}{}", context::EXISTING_TAG, key.to_lowercase()), value);
    }
    Ok(())
}

/// Entries for the record of a new upload, so that conditions see the same headers in its parts and its completion.
pub fn upload_notes(headers: &HeaderMap) -> impl Iterator<Item = (String, String)> {
    OBJECT_HEADERS.into_iter().filter_map(|(name, _)| Some((format!("holdfast-{name}"), text(headers.get(name)?))))
}

/// Whether the key's value describes an object, and so can come from an upload's record or from a request's body.
pub fn describes_object(key: &str) -> bool {
    OBJECT_HEADERS.iter().any(|header| header.1 == key)
        || [context::RETENTION_DAYS, context::REQUEST_TAG_KEYS].contains(&key)
        || key.starts_with(context::REQUEST_TAG)
}

pub fn add_upload(facts: &mut Context, upload: &ObjectInfo) -> S3Result<()> {
    add_object_headers(facts, |name| upload_note(upload, &format!("holdfast-{name}")).map(Into::into));
    add_request_tags(facts, Tags::from_stored(Setting::Tags.of_object(upload))?.iter());
    Ok(())
}
