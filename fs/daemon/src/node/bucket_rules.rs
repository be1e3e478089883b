//! What a bucket does by itself or allows: its policy, lifecycle rules, lock, CORS rules, events and replication.

use super::buckets::{explain, name, text};
use super::call::{Metadata, Need, call};
use crate::api::{self, Result};
use holdfast_meta_client::MetaResult;
use holdfast_meta_core::{events, read, replication};
use holdfast_meta_server::Service;
use holdfast_objstore_proto::meta::Bucket;
use holdfast_objstore_s3::overview::Overview;
use std::collections::BTreeSet;

fn with_overview<T>(service: &Service, bucket: &Bucket, look: impl FnOnce(Overview) -> T) -> MetaResult<T> {
    let (attributes, protection) = service.read(|kv| Ok((read::xattrs(kv, bucket.root)?, read::protection(kv, bucket.id)?)))?;
    Ok(look(Overview { bucket: &text(&bucket.name), attributes: &attributes?, protection: &protection? }))
}

/// A list must work while the metadata fails, and for a bucket that was just deleted. It then has no marks.
pub(super) fn marks(service: &Service, bucket: &Bucket) -> Vec<String> {
    with_overview(service, bucket, |overview| overview.marks()).unwrap_or_default()
}

call!(api::GetBucketRulesRequest, Metadata, get, |r| Need::read(&r.name).reading());
async fn get(r: api::GetBucketRulesRequest, service: &Service) -> Result<api::BucketRules> {
    let bucket = service.bucket(&name(&r.name)).map_err(|error| explain(error, service, &r.name, &[]))?;
    let events = describe_events(service, &bucket)?;
    let replication = describe_replication(service, &bucket)?;

    Ok(with_overview(service, &bucket, |overview| api::BucketRules {
        policy: overview.policy(),
        access: overview.access(),
        lifecycle: overview.lifecycle().into_iter().map(|(id, effect)| api::LifecycleRule { id, effect }).collect(),
        lock: overview.lock(),
        cors: overview.cors(),
        events,
        replication,
    })?)
}

fn describe_events(service: &Service, bucket: &Bucket) -> MetaResult<Vec<String>> {
    let (rules, log) = service.read(|kv| Ok((events::rules(kv, bucket.id)?, events::Log::of(kv, bucket.id)?)))?;
    if rules.is_empty() && log.is_some_and(|log| log.is_wanted()) {
        return Ok(vec!["recorded, and sent to no webhook".into()]);
    }

    let describe = |rule: &holdfast_objstore_proto::events::Rule| {
        format!("{} of {}*{} to the webhook {}", rule.event_names.join(", "), rule.filter.prefix, rule.filter.suffix, rule.webhook)
    };
    Ok(rules.iter().map(describe).collect())
}

fn describe_replication(service: &Service, bucket: &Bucket) -> MetaResult<Vec<String>> {
    let mut phrases = Vec::new();
    if service.read(|kv| replication::replica(kv, bucket.id))?.is_some() {
        let replica = super::replicas::describe(service.replica_status(&bucket.name)?);
        phrases.push(format!("a replica of {} ({})", replica.source, replica.state));
    }

    let pins = service.pinned_points()?;
    let tokens = BTreeSet::from_iter(pins.iter().filter(|(pinned, ..)| *pinned == bucket.name).map(|(_, token, _)| token));
    phrases.extend(tokens.iter().map(|token| format!("copied to another cluster with the token {token}")));
    Ok(phrases)
}
