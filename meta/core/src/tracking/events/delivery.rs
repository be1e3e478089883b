//! A bucket's notification rules, and the position in its log of each webhook that they name.

use super::{Stored, log, webhooks};
use crate::state::fail::{Done, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::{Progress, RULES_BYTES_MAX, RULES_MAX, Rule};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rules(pub Vec<Rule>);

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Positions(pub BTreeMap<String, u64>);

pub fn rules(kv: &dyn KvRead, bucket: BucketId) -> Result<Vec<Rule>, StateError> {
    Ok(load::<Rules>(kv, &keys::event_rules(bucket))?.unwrap_or_default().0)
}

/// For each webhook, the number of the first event that it may still need. That event may be trimmed.
pub fn positions(kv: &dyn KvRead, bucket: BucketId) -> Result<BTreeMap<String, u64>, StateError> {
    Ok(load::<Positions>(kv, &keys::event_positions(bucket))?.unwrap_or_default().0)
}

pub(super) fn set_rules(tx: &mut Tx, ctx: Ctx, bucket: BucketId, rules: &[Rule]) -> Done<()> {
    if rules.len() > RULES_MAX || encode(&Rules(rules.to_vec())).len() > RULES_BYTES_MAX {
        return invalid(format!("a bucket has at most {RULES_MAX} notification rules, with {} KiB in all", RULES_BYTES_MAX >> 10));
    }
    for Rule { webhook: name, .. } in rules {
        // One answer serves both cases, so that a tenant cannot find the names of other webhooks.
        if !webhooks::webhook(tx, name)?.is_some_and(|webhook| webhook.buckets.contains(&bucket)) {
            return invalid(format!("this bucket has no webhook {name:.64}; an administrator adds one with `holdfast webhook`"));
        }
    }
    store_rules(tx, ctx, bucket, rules.to_vec())
}

/// A webhook that the rules already named keeps its position. Another one starts with the next event.
pub(super) fn store_rules(tx: &mut Tx, ctx: Ctx, bucket: BucketId, rules: Vec<Rule>) -> Done<()> {
    let log = log::configure(tx, ctx, bucket, |log| {
        log.has_rules = !rules.is_empty();
        log.revision = log.revision.wrapping_add(1);
    })?;
    if rules.is_empty() {
        tx.delete(keys::event_rules(bucket));
        tx.delete(keys::event_positions(bucket));
        return Ok(());
    }
    let known = positions(tx, bucket)?;
    let position = |rule: &Rule| (rule.webhook.clone(), known.get(&rule.webhook).copied().unwrap_or(log.next));
    tx.put(keys::event_positions(bucket), encode(&Positions(rules.iter().map(position).collect())));
    tx.put(keys::event_rules(bucket), encode(&Rules(rules)));
    Ok(())
}

pub(super) fn advance(tx: &mut Tx, ctx: Ctx, progress: &Progress) -> Done<()> {
    let mut positions = positions(tx, progress.bucket)?;
    if let Some(position) = positions.get_mut(&progress.webhook)
        && let Some(log) = log::Log::of(tx, progress.bucket)?
    {
        *position = progress.next.min(log.next).max(*position);
        tx.put(keys::event_positions(progress.bucket), encode(&Positions(positions)));
    }
    webhooks::count_lost(tx, ctx, &progress.webhook, progress.skipped)
}

pub(super) fn count_undelivered(tx: &mut Tx, ctx: Ctx, bucket: BucketId, trimmed: &[Stored]) -> Done<()> {
    let mut rules = rules(tx, bucket)?;
    // All voters must count alike, and release 0.5.0 reads every filter literally. So does a rule without an ARN.
    if !format_level(tx)?.has(Feature::EventDetails) {
        rules.iter_mut().for_each(|rule| rule.arn.clear());
    }
    for (name, position) in positions(tx, bucket)? {
        let own = Vec::from_iter(rules.iter().filter(|rule| rule.webhook == name).cloned());
        let waiting = trimmed.iter().filter(|stored| stored.number >= position);
        let lost = waiting.map(|stored| Rule::select(&own, &name, stored.number, &stored.event).len() as u64).sum();
        webhooks::count_lost(tx, ctx, &name, lost)?;
    }
    Ok(())
}
