//! The messages of `fs/daemon/proto/administration.proto`. A reply serialises to the JSON that the commands print.

mod callers;
mod error;
mod method;
mod sizes;
mod versions;

#[allow(clippy::all, missing_docs)]
mod messages {
    include!(concat!(env!("OUT_DIR"), "/holdfast.api.v1.rs"));
}

pub use error::{Error, Kind, Result};
pub use messages::*;
pub use method::{Codec, Rpc};
pub(crate) use method::{malformed, rpc};

use holdfast_objstore_proto::{Code, meta};
use serde_json::{Value, json};
use std::time::Duration;

/// The published definition.
pub const PROTO: &str = include_str!("../proto/administration.proto");
/// Every method's path starts with this.
pub(crate) const SERVICE_PATH: &str = "/holdfast.api.v1.Administration/";
/// Response metadata: the call has not run, so the caller may repeat it.
pub(crate) const NOT_STARTED: &str = "holdfast-not-started";
/// Response metadata: a sentence about the caller's token, which expires soon.
pub(crate) const WARNING: &str = "holdfast-warning";
/// Request metadata: the caller accepts the status of a node that has no leader.
pub(crate) const WITHOUT_LEADER: &str = "holdfast-without-leader";

/// The status of a call that has not run.
pub(crate) fn not_started(why: impl Into<String>) -> tonic::Status {
    let mut status = tonic::Status::unavailable(why);
    status.metadata_mut().insert(NOT_STARTED, tonic::metadata::MetadataValue::from_static("true"));
    status
}

/// The value of a field that ends in `_ms`.
pub fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A field `path` without empty components and dots.
pub fn directory(path: &[u8]) -> Result<Vec<u8>> {
    let names: Vec<&[u8]> = path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).collect();
    require(names.iter().all(|name| *name != b".."), "--path starts at the root of the bucket and cannot contain `..`")?;
    Ok(names.join(&b'/'))
}

/// The value of a field that starts with `raw_`.
pub(crate) fn raw(path: &[u8]) -> Option<Vec<u8>> {
    str::from_utf8(path).is_err().then(|| path.into())
}

pub(crate) fn code(text: &str) -> Result<Code> {
    text.parse().map_err(|why: String| Kind::Invalid.because(why))
}

pub(crate) fn require(condition: bool, otherwise: &str) -> Result<()> {
    if condition { Ok(()) } else { Err(Kind::Invalid.because(otherwise)) }
}

impl Bucket {
    /// The buckets of a status document. Their usage is absent unless the leader has supplied it.
    pub fn all_in(status: &Value) -> Vec<Bucket> {
        // `buckets` and `usage` have the same order.
        let with_usage = |(index, bucket): (usize, &Value)| {
            let read = |value: &Value| serde_json::from_value::<Bucket>(value.clone()).unwrap_or_default();
            let Bucket { bytes, files, quota, .. } = read(&status["usage"][index]);
            Bucket { bytes, files, quota, ..read(bucket) }
        };
        status["buckets"].as_array().into_iter().flatten().enumerate().map(with_usage).collect()
    }

    /// Its entry in the status list `buckets`, which keeps the released fields.
    pub(crate) fn status_entry(self) -> Value {
        let mut entry = json!(self);
        entry.as_object_mut().expect("a message is an object").retain(|field, _| !["bytes", "files", "quota", "mount"].contains(&&**field));
        entry
    }

    pub(crate) fn usage_entry(&self) -> Value {
        json!({ "name": self.name, "bytes": self.bytes, "files": self.files, "quota": self.quota })
    }
}

impl From<Value> for GetStatusReply {
    fn from(document: Value) -> Self {
        let lines = |name: &str| serde_json::from_value(document[name].clone()).unwrap_or_default();
        let [total_bytes, free_bytes] = ["usable_total", "usable_free"].map(|name| document["space"][name].as_u64().unwrap_or(0));
        let health = document["health"].as_str().unwrap_or_default().into();
        Self { health, reasons: lines("reasons"), warnings: lines("warnings"), total_bytes, free_bytes, json: document.to_string() }
    }
}

impl From<meta::Limits> for Limits {
    fn from(meta::Limits { bytes, files }: meta::Limits) -> Self {
        Self { bytes, files, live_only: None }
    }
}

impl Limits {
    /// `None` without a limit.
    pub(crate) fn of(limits: meta::Limits, basis: meta::QuotaBasis) -> Option<Self> {
        limits.is_set().then(|| Self { live_only: (basis == meta::QuotaBasis::LiveOnly).then_some(true), ..limits.into() })
    }
}

impl From<holdfast_meta_server::image::Changes> for ListChangesReply {
    fn from(changes: holdfast_meta_server::image::Changes) -> Self {
        let buckets = changes.buckets.into_iter();
        let examples = changes.examples.into_iter();
        Self {
            buckets: buckets
                .map(|b| ChangedBucket { name: b.name, is_new: b.is_new, new_files: b.new_files, changed_files: b.changed_files })
                .collect(),
            examples: examples.map(|file| ChangedFile { bucket: file.bucket, path: file.path, is_new: file.is_new }).collect(),
        }
    }
}

impl<Name: Into<String>> FromIterator<Name> for BucketNames {
    fn from_iter<I: IntoIterator<Item = Name>>(names: I) -> Self {
        Self { names: names.into_iter().map(Into::into).collect() }
    }
}
