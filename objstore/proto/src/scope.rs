//! The limits of a scoped client token. `docs/dev/formats/network.md` describes how they are enforced.

use crate::{BucketId, StripeId, StripeRange};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

pub const SCOPE_BUCKETS_MAX: usize = 64;
const BUCKET_NAME_BYTES_MAX: usize = 255;

/// An administrator can change a list of buckets. The rest of a scope never changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// `None` stands for every bucket that users can see. The id decides, so a new bucket with a former name is outside the scope.
    pub buckets: Option<BTreeMap<BucketId, String>>,
    pub read_only: bool,
}

impl Scope {
    /// `None` if the scope lists no buckets. It then covers all but the cluster's own, which only the metadata can tell apart.
    pub fn lists(&self, bucket: BucketId) -> Option<bool> {
        self.buckets.as_ref().map(|buckets| buckets.contains_key(&bucket))
    }

    /// The listed names, sorted.
    pub fn bucket_names(&self) -> Option<Vec<&str>> {
        let mut names: Vec<&str> = self.buckets.as_ref()?.values().map(String::as_str).collect();
        names.sort_unstable();
        Some(names)
    }

    pub fn validate(&self) -> Result<(), String> {
        let Some(buckets) = &self.buckets else { return Ok(()) };
        if !(1..=SCOPE_BUCKETS_MAX).contains(&buckets.len()) {
            return Err(format!("a token names 1 to {SCOPE_BUCKETS_MAX} buckets"));
        }
        // Shard headers have the id 0 when their bucket is unknown.
        let is_valid = |(id, name): (&BucketId, &String)| id.0 != 0 && name.len() <= BUCKET_NAME_BYTES_MAX && !name.starts_with('.');
        if buckets.iter().all(is_valid) { Ok(()) } else { Err("a token names an invalid bucket".into()) }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let buckets = self.bucket_names().map_or_else(|| "*".into(), |names| names.join(","));
        write!(f, "{}:{buckets}", if self.read_only { "ro" } else { "rw" })
    }
}

/// What an OSD's node asks the leader about a scoped token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Does the scope cover this bucket?
    Bucket(BucketId),
    /// Does the stripe's record name a bucket in the scope?
    Published(StripeId),
    /// Was this id granted to a live session of the token?
    Granted(StripeId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Permit {
    No,
    Yes,
    /// The answer to [`Question::Granted`] is yes for this whole range.
    Range(StripeRange),
}
