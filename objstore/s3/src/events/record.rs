//! A notification as JSON. Only MinIO's records name the user agent. The fields without a value are there for strict parsers.
//!
//! | Receiver | `eventName` | The key `a b/c+` |
//! |---|---|---|
//! | A webhook with an ARN of AWS | `ObjectCreated:Put` | `a+b/c%2B` |
//! | A webhook with an ARN of MinIO | `s3:ObjectCreated:Put` | `a+b%2Fc%2B` |
//! | A listener | `s3:ObjectCreated:Put` | `a b/c+` |

use super::{names, rules};
use crate::info::{KEPT, show_headers};
use holdfast_objstore_base::date;
use holdfast_objstore_proto::events::Notification;
use holdfast_objstore_proto::meta::ObjectInfo;
use hyper::HeaderMap;
use hyper::header::HeaderName;
use serde_json::{Map, Value, json};

/// MinIO gives every rule this id.
const DEFAULT_RULE_ID: &str = "Config";
/// The writer's address is not recorded, but parsers insist on a valid one.
const UNKNOWN_ADDRESS: &str = "0.0.0.0";

pub fn webhook_body(bucket: &str, arn: &str, rule_id: &str, notification: &Notification) -> String {
    let rule_id = if rule_id.is_empty() { DEFAULT_RULE_ID } else { rule_id };
    let key = urlencoding::encode(&notification.key).replace("%20", "+");
    let mut record = minio_record(bucket, rule_id, &key, notification);
    record["awsRegion"] = arn.split(':').nth(3).into();
    if rules::is_minio(arn) {
        return json!({ "EventName": record["eventName"], "Key": format!("{bucket}/{}", notification.key), "Records": [record] })
            .to_string();
    }
    record["eventVersion"] = "2.1".into();
    record["eventSource"] = "aws:s3".into();
    record["eventName"] = names::name(notification.kind).into();
    record["s3"]["object"]["key"] = key.replace("%2F", "/").into();
    if let Value::Object(fields) = &mut record {
        fields.remove("source");
    }
    if let Value::Object(fields) = &mut record["s3"]["object"] {
        fields.remove("contentType");
        fields.remove("userMetadata");
    }
    json!({ "Records": [record] }).to_string()
}

pub fn listener_line(bucket: &str, notification: &Notification) -> String {
    format!("{{\"Records\":[{}]}}\n", minio_record(bucket, DEFAULT_RULE_ID, &notification.key, notification))
}

fn minio_record(bucket: &str, rule_id: &str, key: &str, notification: &Notification) -> Value {
    let mut object = json!({ "key": key, "sequencer": notification.sequencer() });

    if let Some((size, etag)) = &notification.content {
        object["size"] = (*size).into();
        object["eTag"] = etag.as_str().into();
    }
    if let Some(headers) = &notification.headers {
        let metadata = user_metadata(headers);
        object["contentType"] = metadata["content-type"].clone();
        object["userMetadata"] = metadata.into();
    }
    if let Some(version) = notification.version {
        object["versionId"] = version.to_string().into();
    }
    if notification.is_incomplete {
        object["incomplete"] = true.into();
    }

    let principal = notification.actor.as_ref().map_or_else(String::new, ToString::to_string);
    let time_ns = notification.time.max(0).unsigned_abs();
    json!({
        "eventVersion": "2.0",
        "eventSource": "minio:s3",
        "awsRegion": "",
        "eventTime": format!("{}.{:03}Z", date::iso(time_ns).trim_end_matches('Z'), time_ns / 1_000_000 % 1000),
        "eventName": format!("s3:{}", names::name(names::as_in_minio(notification.kind))),
        "userIdentity": { "principalId": principal },
        "requestParameters": { "sourceIPAddress": UNKNOWN_ADDRESS },
        "responseElements": { "x-amz-request-id": "", "x-amz-id-2": "" },
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": rule_id,
            "bucket": { "name": bucket, "ownerIdentity": { "principalId": "" }, "arn": format!("arn:aws:s3:::{bucket}") },
            "object": object,
        },
        "source": { "host": "", "port": "", "userAgent": notification.user_agent },
    })
}

/// The headers that a GET would show. MinIO writes the standard ones in lower case, and the others as in `X-Amz-Meta-Name`.
fn user_metadata(headers: &[(String, String)]) -> Map<String, Value> {
    let mut shown = HeaderMap::new();
    show_headers(&ObjectInfo { headers: headers.to_vec(), ..ObjectInfo::default() }, &mut shown);
    let entry = |name: &HeaderName| {
        let values = Vec::from_iter(shown.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes())));
        let name = if KEPT.contains(&name.as_str()) { name.to_string() } else { capitalized(name.as_str()) };
        (name, Value::from(values.join(",")))
    };
    shown.keys().map(entry).collect()
}

fn capitalized(name: &str) -> String {
    let previous = std::iter::once('-').chain(name.chars());
    name.chars().zip(previous).map(|(letter, previous)| if previous == '-' { letter.to_ascii_uppercase() } else { letter }).collect()
}
