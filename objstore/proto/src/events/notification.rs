//! What S3 clients see of an event, and the rules and filters that select it.

use super::{Action, Cause, Event, Syntax};
use crate::caller::Actor;
use crate::meta::{Kind, TimeNs, VersionId};
use serde::{Deserialize, Serialize};

/// AWS has the same limit for each bucket.
pub const RULES_MAX: usize = 100;
/// The rules of a bucket are one row.
pub const RULES_BYTES_MAX: usize = 64 << 10;
/// A listing hides longer paths.
const KEY_BYTES_MAX: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotificationKind {
    Put,
    Post,
    Copy,
    CompleteMultipartUpload,
    Delete,
    DeleteMarkerCreated,
    Expired,
    ExpiredWithMarker,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notification {
    pub kind: NotificationKind,
    pub key: String,
    pub time: TimeNs,
    pub incarnation: u32,
    /// The number of its event. The two notifications of a rename share it.
    pub number: u64,
    pub content: Option<(u64, String)>,
    pub version: Option<VersionId>,
    pub is_incomplete: bool,
    pub user_agent: String,
    /// Those of a new object. `None` unless the filter shows them.
    pub headers: Option<Vec<(String, String)>>,
    /// `None` unless the filter shows metadata.
    pub actor: Option<Actor>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    pub kinds: Vec<NotificationKind>,
    pub prefix: String,
    pub suffix: String,
    pub shows: Shows,
}

/// What a subscriber may learn beyond a listing. It is stored as one byte, whose lowest bit was a boolean at format level 6.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u8", into = "u8")]
pub struct Shows {
    /// The subscriber may list the versions under the prefix.
    pub versions: bool,
    /// It may read the objects.
    pub metadata: bool,
}

impl From<u8> for Shows {
    fn from(bits: u8) -> Self {
        Self { versions: bits & 1 != 0, metadata: bits & 2 != 0 }
    }
}

impl From<Shows> for u8 {
    fn from(shows: Shows) -> Self {
        u8::from(shows.versions) | (u8::from(shows.metadata) << 1)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    pub webhook: String,
    pub filter: Filter,
    /// This field and the next two are as the client wrote them.
    pub id: String,
    pub arn: String,
    pub event_names: Vec<String>,
    /// The access key that stored the rule. Empty after an import.
    pub author: String,
}

impl Filter {
    /// The notifications of an event that a webhook gets: at most one removal, and then at most one creation.
    pub fn select(&self, syntax: Syntax, number: u64, event: &Event) -> [Option<Notification>; 2] {
        self.select_as(&event.action, syntax, number, event)
    }

    /// The same for a listener. MinIO's clients mirror the current objects, and take each removal for that of the whole key.
    pub fn select_for_listener(&self, number: u64, event: &Event) -> [Option<Notification>; 2] {
        match &event.action {
            Action::VersionRemoved => [None, None],
            Action::Uncovered => self.select_as(&Action::Created, Syntax::Minio, number, event),
            Action::LeftWithDirectory => self.select_as(&Action::Removed, Syntax::Minio, number, event),
            action => self.select_as(action, Syntax::Minio, number, event),
        }
    }

    fn select_as(&self, action: &Action, syntax: Syntax, number: u64, event: &Event) -> [Option<Notification>; 2] {
        use NotificationKind as N;
        let pass = |kind: N, path: &[u8]| self.pass(kind, path, syntax, number, event);
        let is_expiry = event.details.cause == Cause::Expiry;

        let removal = match action {
            Action::Renamed { from } if event.is_object || event.kind == Kind::Dir => {
                let removal = pass(if event.version.is_some() { N::DeleteMarkerCreated } else { N::Delete }, from);
                removal.map(|removal| Notification { content: None, version: None, is_incomplete: false, headers: None, ..removal })
            }
            _ if !event.is_object => None,
            // Only a listing of versions shows such a name.
            Action::VersionRemoved if !self.shows.versions => None,
            Action::Removed | Action::VersionRemoved | Action::ObjectRemoved => {
                pass(if is_expiry { N::Expired } else { N::Delete }, &event.path)
            }
            Action::MarkerCreated => pass(if is_expiry { N::ExpiredWithMarker } else { N::DeleteMarkerCreated }, &event.path),
            Action::Created | Action::Renamed { .. } | Action::Uncovered | Action::Discarded | Action::LeftWithDirectory => None,
            Action::AttributesChanged => None,
        };

        if event.content.is_none() || !matches!(action, Action::Created | Action::Renamed { .. }) {
            return [removal, None];
        }
        let kind = match event.details.cause {
            Cause::Plain | Cause::Expiry => N::Put,
            Cause::Form => N::Post,
            Cause::Copy => N::Copy,
            Cause::Upload => N::CompleteMultipartUpload,
        };
        [removal, pass(kind, &event.path)]
    }

    fn pass(&self, kind: NotificationKind, path: &[u8], syntax: Syntax, number: u64, event: &Event) -> Option<Notification> {
        if !self.kinds.contains(&kind) {
            return None;
        }
        let mut key = std::borrow::Cow::from(str::from_utf8(path).ok()?);
        if event.kind == Kind::Dir {
            key.to_mut().push('/');
        }
        if key.len() > KEY_BYTES_MAX || !syntax.matches(&self.prefix, &self.suffix, &key) {
            return None;
        }

        let shows_headers = self.shows.metadata && event.content.is_some();
        Some(Notification {
            kind,
            key: key.into(),
            time: event.time,
            incarnation: event.incarnation,
            number,
            content: event.content.clone(),
            version: event.version.filter(|_| self.shows.versions),
            is_incomplete: event.is_incomplete,
            user_agent: event.details.user_agent.clone(),
            headers: shows_headers.then(|| event.details.headers.clone()),
            actor: event.details.caller.as_ref().filter(|_| self.shows.metadata).map(|caller| caller.actor.clone()),
        })
    }
}

impl Rule {
    pub fn syntax(&self) -> Syntax {
        Syntax::of_arn(&self.arn)
    }

    /// What one webhook gets of an event. Each notification comes once, with the first rule that selects it.
    pub fn select<'a>(rules: &'a [Rule], webhook: &str, number: u64, event: &Event) -> Vec<(&'a Rule, Notification)> {
        let mut selected = [None, None];
        for rule in rules.iter().filter(|rule| rule.webhook == webhook) {
            for (slot, found) in selected.iter_mut().zip(rule.filter.select(rule.syntax(), number, event)) {
                if slot.is_none() {
                    *slot = found.map(|notification| (rule, notification));
                }
            }
        }
        selected.into_iter().flatten().collect()
    }
}

impl Notification {
    /// A later change has a greater text. All texts have the same length.
    pub fn sequencer(&self) -> String {
        format!("{:08X}{:016X}", self.incarnation, self.number)
    }

    /// Whether the two must arrive in order. The key of a directory stands for everything below it.
    pub fn overlaps(&self, other: &Notification) -> bool {
        let contains = |outer: &str, inner: &str| outer.ends_with('/') && inner.starts_with(outer);
        self.key == other.key || contains(&self.key, &other.key) || contains(&other.key, &self.key)
    }
}
