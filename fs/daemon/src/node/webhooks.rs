//! The leader's table of webhooks, and their part of `status` and of the metrics. URLs and secrets pass through here only sealed.

use super::Status;
use super::buckets::{explain, name, text};
use super::call::{Metadata, Need, call, internal_call};
use crate::api::{self, Error, Kind, Result};
use holdfast_fs_node::Condition;
use holdfast_meta_client::{MetaError, MetaResult};
use holdfast_meta_core::{events, read};
use holdfast_meta_server::{Service, WebhookStatus};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::date;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::events::{EventChange, Rule, Webhook, WebhookChange, check_webhook_name};
use holdfast_objstore_proto::meta::DAY_NS;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

/// A receiver's restart ends sooner, and most of the default retention is still left.
const LAG_WARNING_S: u64 = 15 * 60;
/// A loss stays in `status` for this long.
const LOSS_WARNING_NS: u64 = DAY_NS.unsigned_abs();

pub(crate) fn check_name(name: &str) -> Result<()> {
    check_webhook_name(name).map_err(|why| Kind::Invalid.because(why))
}

internal_call!(StoreWebhook { change: WebhookChange, added: Vec<String>, removed: Vec<String>, is_new: bool } => postcard (), Metadata, store);
async fn store(r: StoreWebhook, service: &Service) -> Result<()> {
    let id = |bucket: &String| service.bucket(&name(bucket)).map(|found| found.id).map_err(|error| explain(error, service, bucket, &[]));
    let ids = |buckets: &[String]| buckets.iter().map(id).collect::<Result<_>>();
    let change = WebhookChange { added: ids(&r.added)?, removed: ids(&r.removed)?, ..r.change.clone() };
    let change = if r.is_new { EventChange::CreateWebhook(change) } else { EventChange::SetWebhook(change) };
    service.change_events(change).await.map_err(|error| refusal(error, &r.change.name))
}

internal_call!(GetWebhook { name: String } => postcard Webhook, Metadata, get);
async fn get(r: GetWebhook, service: &Service) -> Result<Webhook> {
    service.read(|kv| events::webhook(kv, &r.name))?.ok_or_else(|| refusal(MetaError::NotFound, &r.name))
}

internal_call!(GetHealthWebhooks {} => postcard Vec<Webhook>, Metadata, for_health);
async fn for_health(_: GetHealthWebhooks, service: &Service) -> Result<Vec<Webhook>> {
    Ok(service.health_webhooks()?)
}

call!(api::DeleteWebhookRequest, Metadata, delete, |r| {
    check_name(&r.name)?;
    Need::Full.changing(format!("delete the webhook {:?}", r.name))
});
async fn delete(r: api::DeleteWebhookRequest, service: &Service) -> Result<api::Done> {
    service.change_events(EventChange::DeleteWebhook { name: r.name.clone() }).await.map_err(|error| refusal(error, &r.name))?;
    Ok(api::Done {})
}

call!(api::ListWebhooksRequest, Metadata, list, |_| Need::ReadCluster.reading());
async fn list(_: api::ListWebhooksRequest, service: &Service) -> Result<api::ListWebhooksReply> {
    let webhooks = service.event_status()?.webhooks.into_iter().map(|status| describe(service, status));
    Ok(api::ListWebhooksReply { webhooks: webhooks.collect::<MetaResult<_>>()? })
}

call!(api::ListNotificationRulesRequest, Metadata, list_rules, |r| Need::read(&r.bucket).reading());
async fn list_rules(r: api::ListNotificationRulesRequest, service: &Service) -> Result<api::ListNotificationRulesReply> {
    let bucket = service.bucket(&name(&r.bucket)).map_err(|error| explain(error, service, &r.bucket, &[]))?.id;
    let describe = |Rule { webhook, filter, id, event_names, author, .. }| api::NotificationRule {
        webhook,
        bucket: r.bucket.clone(),
        id,
        events: event_names,
        prefix: filter.prefix,
        suffix: filter.suffix,
        access_key: author,
    };
    let (rules, log) = service.read(|kv| Ok((events::rules(kv, bucket)?, events::Log::of(kv, bucket)?)))?;
    let keep_s = log.filter(events::Log::is_wanted).map(|log| log.keep_ns.unwrap_or(DAY_NS).unsigned_abs() / 1_000_000_000);
    Ok(api::ListNotificationRulesReply { rules: rules.into_iter().map(describe).collect(), keep_s })
}

fn refusal(error: MetaError, webhook: &str) -> Error {
    match error {
        MetaError::NotFound => Kind::NotFound.because(format!("there is no webhook {webhook}")),
        MetaError::Exists => Kind::Exists.because(format!("the webhook {webhook} exists; `holdfast webhook set` changes it")),
        MetaError::Invalid(why) => Kind::Refused.because(why),
        other => other.into(),
    }
}

fn describe(service: &Service, WebhookStatus { webhook, backlog, lag, failure }: WebhookStatus) -> MetaResult<api::Webhook> {
    let mut buckets = Vec::new();
    for id in webhook.buckets {
        buckets.extend(service.read(|kv| read::bucket_by_id(kv, id))?.map(|bucket| text(&bucket.name)));
    }
    buckets.sort();
    Ok(api::Webhook {
        name: webhook.name,
        origin: webhook.origin,
        buckets,
        health: webhook.wants_health,
        backlog,
        lag_s: lag.as_secs(),
        failure,
        lost: webhook.lost,
        last_loss_ns: webhook.last_loss,
    })
}

pub(super) fn add_status(status: &mut Status, service: &Service) {
    let found = service.event_status().unwrap_or_default();
    status.event_log_bytes = Some(found.log_bytes).filter(|bytes| *bytes > 0);
    status.webhooks = found.webhooks.into_iter().filter_map(|webhook| describe(service, webhook).ok()).collect();
    for api::Webhook { name, failure, lag_s, lost, last_loss_ns, .. } in &status.webhooks {
        status.verdict.add("", failure.clone().map(|why| Condition::WebhookFailing(name.clone(), why)));
        if *lag_s >= LAG_WARNING_S {
            status.verdict.add("", [Condition::WebhookBehind(name.clone(), lag_s / 60)]);
        }
        if let Some(time) = last_loss_ns.map(i64::unsigned_abs).filter(|time| RealClock.wall_ns().abs_diff(*time) < LOSS_WARNING_NS) {
            status.verdict.add("", [Condition::WebhookLostEvents(name.clone(), *lost, date::iso(time))]);
        }
    }
}

pub(crate) fn register_metrics(registry: &mut Registry, status: &Status) {
    type ByWebhook<Metric> = Family<[(&'static str, String); 1], Metric>;
    let lag = ByWebhook::<Gauge>::default();
    let failing = ByWebhook::<Gauge>::default();
    let lost = ByWebhook::<Counter>::default();
    for webhook in &status.webhooks {
        let label = [("webhook", webhook.name.clone())];
        lag.get_or_create(&label).set(webhook.lag_s as i64);
        failing.get_or_create(&label).set(webhook.failure.is_some().into());
        lost.get_or_create(&label).inc_by(webhook.lost);
    }
    registry.register("webhook_lag_seconds", "The age of the oldest event that a webhook has not acknowledged", lag);
    registry.register("webhook_failing", "Whether a message that waits for a webhook has failed", failing);
    registry.register("webhook_lost_events", "Notifications that were trimmed or skipped before a webhook acknowledged them", lost);
    registry.register("event_log_bytes", "The size of all event logs", ConstGauge::new(status.event_log_bytes.unwrap_or(0) as i64));
}
