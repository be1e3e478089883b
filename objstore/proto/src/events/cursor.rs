//! A position in an event log, and the reasons why a reader cannot continue from one.

use crate::BucketId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Its text is the three fields in hexadecimal digits, joined by hyphens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    pub bucket: BucketId,
    pub incarnation: u32,
    /// The number of the first event that the reader has not seen.
    pub next: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Gap {
    #[error("events after the cursor were trimmed")]
    Trimmed,
    #[error("the bucket has not recorded all changes since the cursor")]
    Paused,
    #[error("the metadata was restored after the cursor was issued")]
    Restored,
    #[error("the cursor belongs to another bucket, or to an earlier one with this name")]
    OtherBucket,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:016x}", self.bucket.0, self.incarnation, self.next)
    }
}

impl FromStr for Cursor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // `jq .cursor` keeps the quotes.
        parse(text.trim().trim_matches('"')).ok_or("this is not a cursor; `holdfast events BUCKET` prints one")
    }
}

fn parse(text: &str) -> Option<Cursor> {
    let (bucket, rest) = text.split_once('-')?;
    let (incarnation, next) = rest.split_once('-').filter(|(_, next)| next.len() == 16)?;
    Some(Cursor {
        bucket: BucketId(u32::from_str_radix(bucket, 16).ok()?),
        incarnation: u32::from_str_radix(incarnation, 16).ok()?,
        next: u64::from_str_radix(next, 16).ok()?,
    })
}
