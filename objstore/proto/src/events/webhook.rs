//! A named receiver of notifications and health messages.

use crate::BucketId;
use crate::cluster::Secret;
use crate::meta::TimeNs;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    pub name: String,
    pub endpoint: Endpoint,
    /// The scheme, host and port of the URL. Its other parts may be secret.
    pub origin: String,
    /// The buckets whose rules may name it.
    pub buckets: BTreeSet<BucketId>,
    pub wants_health: bool,
    /// Notifications that were trimmed or skipped before they were acknowledged.
    pub lost: u64,
    pub last_loss: Option<TimeNs>,
}

/// Both values are sealed with the cluster's key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub url: Secret,
    pub secret: Secret,
}

/// An absent value stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebhookChange {
    pub name: String,
    /// The sealed URL and its origin.
    pub url: Option<(Secret, String)>,
    pub secret: Option<Secret>,
    pub added: Vec<BucketId>,
    /// These buckets also lose their rules for the webhook.
    pub removed: Vec<BucketId>,
    pub wants_health: Option<bool>,
}

/// Accepts MinIO's usual target names, such as `PRIMARY` and `_`.
pub fn check_webhook_name(name: &str) -> Result<(), &'static str> {
    if (1..=64).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
        return Ok(());
    }
    Err("a webhook's name has 1 to 64 letters, digits, hyphens, underscores and dots")
}
