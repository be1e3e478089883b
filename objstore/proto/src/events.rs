//! The event log of a bucket, and the commands and calls that use it.
//!
//! The encodings are positional, so only append variants. `docs/dev/formats/events.md` describes the rows.

mod affixes;
mod cursor;
mod details;
mod notification;
mod webhook;

pub use affixes::Syntax;
pub use cursor::{Cursor, Gap};
pub use details::Details;
pub use notification::{Filter, Notification, NotificationKind, RULES_BYTES_MAX, RULES_MAX, Rule, Shows};
pub use webhook::{Endpoint, Webhook, WebhookChange, check_webhook_name};

use crate::BucketId;
use crate::meta::{Kind, Name, TimeNs, VersionId};
use serde::{Deserialize, Serialize};

/// The entry of a new object's record that marks it as a form upload. The commit removes this entry and the next two.
pub const FORM_HEADER: &str = "holdfast-form";
pub const COPY_HEADER: &str = "holdfast-copy";
/// Its value is the request's User-Agent.
pub const AGENT_HEADER: &str = "holdfast-agent";

/// One change of one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// By the leader's clock.
    pub time: TimeNs,
    /// Restored metadata assigns the same numbers again, in a higher incarnation.
    pub incarnation: u32,
    #[serde(rename = "cause")]
    pub details: Details,
    pub action: Action,
    /// A key, or a path from the root of a tree. The path of a directory has no final slash.
    pub path: Name,
    pub kind: Kind,
    /// True for a regular file, and for a directory that a PUT has made an object.
    pub is_object: bool,
    /// The size and the ETag of an object that the name now leads to.
    pub content: Option<(u64, String)>,
    /// The writer of that content has crashed or was evicted.
    pub is_incomplete: bool,
    pub version: Option<VersionId>,
}

/// The kind of request behind a change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A PUT, a DELETE, a mount or a restore.
    #[default]
    Plain,
    Form,
    Copy,
    Upload,
    Expiry,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// The name is new, or has new content.
    Created,
    Removed,
    Renamed {
        from: Name,
    },
    /// A delete marker now hides the name.
    MarkerCreated,
    /// A delete marker or a noncurrent version was removed.
    VersionRemoved,
    /// An older version became current, because the newer ones were removed. S3 has no such event.
    Uncovered,
    /// A file lost the name before it had finished there. S3 clients never heard of it, but a listing may have shown it.
    Discarded,
    /// A directory is no longer an object, and stays.
    ObjectRemoved,
    /// The key is gone, because a directory above it was renamed. Only listeners hear of it.
    LeftWithDirectory,
    /// The mode, the owner or an extended attribute has changed, or an object's tags, ACL or lock. S3 clients never hear of it.
    AttributesChanged,
}

/// Every change replies `Done`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventChange {
    /// Replaces the bucket's notification rules. This is the only change that a gateway sends.
    SetRules {
        bucket: BucketId,
        rules: Vec<Rule>,
    },
    /// Sets or removes the operator's retention.
    Keep {
        bucket: BucketId,
        keep_ns: Option<TimeNs>,
    },
    /// The bucket has got its first listener, or has had none for a while.
    Listen {
        bucket: BucketId,
        is_listened: bool,
    },
    CreateWebhook(WebhookChange),
    SetWebhook(WebhookChange),
    /// Also removes the rules that name the webhook.
    DeleteWebhook {
        name: String,
    },
    Delivered(Vec<Progress>),
    /// Removes a bounded number of the events with lower numbers.
    Trim {
        bucket: BucketId,
        below: u64,
    },
}

impl EventChange {
    /// The bucket whose recording this change may start.
    pub fn starts_recording(&self) -> Option<BucketId> {
        match self {
            Self::SetRules { bucket, rules } if !rules.is_empty() => Some(*bucket),
            Self::Keep { bucket, keep_ns: Some(_) } | Self::Listen { bucket, is_listened: true } => Some(*bucket),
            _ => None,
        }
    }
}

/// How far one webhook has got in one log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub bucket: BucketId,
    pub webhook: String,
    /// No event with a lower number is waiting.
    pub next: u64,
    /// The notifications that were given up since the last report.
    pub skipped: u64,
}

/// Where a read of a log begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// Returns only a cursor. This start and the next turn recording on.
    Now,
    Oldest,
    /// Waits for half a second if no event follows the cursor.
    After(Cursor),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The position before the first event. The events have consecutive numbers from there.
    pub start: Cursor,
    pub events: Vec<Event>,
    pub has_more: bool,
}

impl Page {
    pub fn numbered(&self) -> impl Iterator<Item = (u64, &Event)> {
        self.events.iter().zip(0..).map(|(event, index)| (self.start.next.saturating_add(index), event))
    }

    pub fn end(&self) -> Cursor {
        Cursor { next: self.start.next.saturating_add(self.events.len() as u64), ..self.start }
    }
}
