//! The size of the event logs and the state of each webhook, for the operator.

use crate::Service;
use holdfast_meta_core::events::{self, Log};
use holdfast_objstore_proto::events::Webhook;
use holdfast_objstore_proto::meta::MetaResult;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Default)]
pub struct EventStatus {
    pub log_bytes: u64,
    /// Nothing is posted until the operator confirms the restored metadata.
    pub is_held: bool,
    pub webhooks: Vec<WebhookStatus>,
}

#[derive(Debug, Default)]
pub struct WebhookStatus {
    pub webhook: Webhook,
    /// The events from the oldest unacknowledged one on. The rules may select only some of them.
    pub backlog: u64,
    /// The age of that event.
    pub lag: Duration,
    /// Why a message that is still waiting has failed.
    pub failure: Option<String>,
}

impl Service {
    pub fn event_status(&self) -> MetaResult<EventStatus> {
        let (logs, webhooks) = self.read(|kv| Ok((events::logs(kv)?, events::webhooks(kv)?)))?;
        let is_held = self.ctx.is_unconfirmed()?;
        let mut status = EventStatus { log_bytes: logs.iter().map(|log| log.bytes).sum(), is_held, webhooks: Vec::new() };
        for webhook in webhooks {
            let failure = self.work.events.health_failures.lock().get(&webhook.name).cloned();
            let failure = if is_held { Some("its messages wait for `holdfast meta confirm`".into()) } else { failure };
            status.webhooks.push(WebhookStatus { webhook, failure, ..WebhookStatus::default() });
        }
        for log in logs.iter().filter(|log| log.has_rules) {
            let positions = self.read(|kv| events::positions(kv, log.bucket))?;
            for entry in &mut status.webhooks {
                if let Some(position) = positions.get(&entry.webhook.name) {
                    self.add_backlog(entry, log, *position)?;
                }
            }
        }
        Ok(status)
    }

    /// The webhooks for health messages. There are none while restored metadata is unconfirmed.
    pub fn health_webhooks(&self) -> MetaResult<Vec<Webhook>> {
        let mut webhooks = self.read(events::webhooks)?;
        let is_confirmed = !self.ctx.is_unconfirmed()?;
        webhooks.retain(|webhook| is_confirmed && webhook.wants_health);
        Ok(webhooks)
    }

    /// Replaces the reasons, by webhook, why health messages are failing.
    pub fn set_health_failures(&self, failures: BTreeMap<String, String>) {
        *self.work.events.health_failures.lock() = failures;
    }

    /// A promotion skips numbers. Of the events before it, at most one page is counted.
    fn events_from(&self, log: &Log, number: u64) -> MetaResult<u64> {
        let numbers = log.next.saturating_sub(number);
        if numbers <= log.bytes {
            return Ok(numbers);
        }
        let page = self.read(|kv| events::stored_from(kv, log.bucket, number, usize::MAX))?;
        Ok(page.iter().filter(|stored| stored.number < log.unbroken_from).count() as u64 + log.next.saturating_sub(log.unbroken_from))
    }

    fn add_backlog(&self, status: &mut WebhookStatus, log: &Log, position: u64) -> MetaResult<()> {
        let id = (log.bucket, status.webhook.name.clone());
        let lane = self.work.events.lanes.lock().get(&id).map(|(lane, _)| lane.state.lock().clone()).unwrap_or_default();
        status.failure = status.failure.take().or(lane.failure);
        if let Some(oldest) = self.read(|kv| events::stored_from(kv, log.bucket, position.max(lane.next).max(log.first), 1))?.first() {
            status.backlog += self.events_from(log, oldest.number)?;
            status.lag = status.lag.max(Duration::from_nanos(self.ctx.wall_time().saturating_sub(oldest.event.time).max(0).unsigned_abs()));
        }
        Ok(())
    }
}
