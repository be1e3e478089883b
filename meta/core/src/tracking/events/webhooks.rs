//! The table of webhooks. A rule never outlasts its webhook, or its bucket's permission to use it.

use super::{delivery, log};
use crate::commands::bucket;
use crate::state::fail::{Done, invalid};
use crate::state::record::{decode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, kv};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::{Webhook, WebhookChange, check_webhook_name};
use holdfast_objstore_proto::meta::MetaError;

/// Each webhook can have 16 connections.
const WEBHOOKS_MAX: usize = 64;
/// For all webhooks together. The leader keeps a task and a window of notifications for each listed bucket.
const LISTED_BUCKETS_MAX: usize = 1024;

pub fn webhook(kv: &dyn KvRead, name: &str) -> Result<Option<Webhook>, StateError> {
    if check_webhook_name(name).is_ok() { load(kv, &keys::webhook(name)) } else { Ok(None) }
}

/// In the order of their names.
pub fn webhooks(kv: &dyn KvRead) -> Result<Vec<Webhook>, StateError> {
    kv::rows(kv, &[keys::WEBHOOK], &[keys::WEBHOOK + 1], usize::MAX)?.iter().map(|(_, value)| decode(value)).collect()
}

pub(super) fn create(tx: &mut Tx, ctx: Ctx, change: &WebhookChange) -> Done<()> {
    check_webhook_name(&change.name).or_else(invalid)?;
    if let Some(existing) = webhook(tx, &change.name)? {
        // A sealed value has a random nonce, so only a repeat of the same request has an equal one.
        return if change.secret == Some(existing.endpoint.secret) { Ok(()) } else { Err(MetaError::Exists.into()) };
    }
    if webhooks(tx)?.len() >= WEBHOOKS_MAX {
        return invalid(format!("the cluster already has {WEBHOOKS_MAX} webhooks"));
    }
    store(tx, &Webhook { name: change.name.clone(), ..Webhook::default() });
    set(tx, ctx, change)
}

pub(super) fn set(tx: &mut Tx, ctx: Ctx, change: &WebhookChange) -> Done<()> {
    let mut webhook = webhook(tx, &change.name)?.ok_or(MetaError::NotFound)?;

    if let Some((sealed, origin)) = &change.url {
        webhook.endpoint.url = sealed.clone();
        webhook.origin = origin.clone();
    }
    if let Some(sealed) = &change.secret {
        webhook.endpoint.secret = sealed.clone();
    }
    webhook.wants_health = change.wants_health.unwrap_or(webhook.wants_health);

    for bucket in &change.added {
        bucket::by_id(tx, *bucket)?;
        webhook.buckets.insert(*bucket);
    }
    webhook.buckets.retain(|bucket| !change.removed.contains(bucket));
    store(tx, &webhook);

    if webhooks(tx)?.iter().map(|webhook| webhook.buckets.len()).sum::<usize>() > LISTED_BUCKETS_MAX {
        return invalid(format!("all webhooks together list at most {LISTED_BUCKETS_MAX} buckets"));
    }
    for bucket in users(tx, &change.name)? {
        if change.removed.contains(&bucket) {
            remove_rules(tx, ctx, bucket, &change.name)?;
        } else if change.url.is_some() || change.secret.is_some() {
            log::configure(tx, ctx, bucket, |log| log.revision = log.revision.wrapping_add(1))?;
        }
    }
    Ok(())
}

pub(super) fn delete(tx: &mut Tx, ctx: Ctx, name: &str) -> Done<()> {
    webhook(tx, name)?.ok_or(MetaError::NotFound)?;
    tx.delete(keys::webhook(name));
    users(tx, name)?.into_iter().try_for_each(|bucket| remove_rules(tx, ctx, bucket, name))
}

pub(super) fn forget_bucket(tx: &mut Tx, bucket: BucketId) -> Done<()> {
    for mut webhook in webhooks(tx)? {
        if webhook.buckets.remove(&bucket) {
            store(tx, &webhook);
        }
    }
    Ok(())
}

pub(super) fn count_lost(tx: &mut Tx, ctx: Ctx, name: &str, count: u64) -> Done<()> {
    if count > 0
        && let Some(webhook) = webhook(tx, name)?
    {
        store(tx, &Webhook { lost: webhook.lost.saturating_add(count), last_loss: Some(ctx.now), ..webhook });
    }
    Ok(())
}

/// The buckets with a rule for the webhook, including deleted ones whose events are still waiting.
fn users(kv: &dyn KvRead, name: &str) -> Done<Vec<BucketId>> {
    let mut buckets = Vec::new();
    for log in log::logs(kv)? {
        if log.has_rules && delivery::positions(kv, log.bucket)?.contains_key(name) {
            buckets.push(log.bucket);
        }
    }
    Ok(buckets)
}

fn remove_rules(tx: &mut Tx, ctx: Ctx, bucket: BucketId, name: &str) -> Done<()> {
    let mut rules = delivery::rules(tx, bucket)?;
    rules.retain(|rule| rule.webhook != name);
    delivery::store_rules(tx, ctx, bucket, rules)
}

fn store(tx: &mut Tx, webhook: &Webhook) {
    tx.put(keys::webhook(&webhook.name), encode(webhook));
}
