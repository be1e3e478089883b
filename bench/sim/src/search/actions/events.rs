//! Consumers of event logs, and the settings that make a log lose events. `properties::replayed` judges them.

use crate::Broken;
use crate::search::feature::Feature;
use crate::search::model::site_of;
use crate::search::operator::submit;
use crate::search::plan::Values;
use crate::search::properties::replayed::{self, WEBHOOK};
use crate::search::run::Run;
use holdfast_fs_node::Background;
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_proto::events::{EventChange, Start, WebhookChange};
use holdfast_objstore_proto::meta::Command;

/// Takes a cursor and a listing, or catches up. With `webhook`, a rule also sends every later notification to an unreliable receiver.
pub async fn follow(run: &Run, step: &Values) -> Result<(), Broken> {
    let _operator = run.operator.lock().await;
    let place = step.index("place");
    let Some(name) = run.primary_name(place) else { return Ok(()) };
    let subscribe = async |leader: &Background| {
        let bucket = leader.service.bucket(&name)?.id;
        if step.is("webhook") {
            let webhook =
                WebhookChange { name: WEBHOOK.into(), secret: Some(Secret::default()), added: vec![bucket], ..Default::default() };
            leader.service.change_events(EventChange::CreateWebhook(webhook.clone())).await?;
            leader.service.change_events(EventChange::SetWebhook(webhook)).await?;
            submit(&leader.service, Command::Events(Box::new(EventChange::SetRules { bucket, rules: vec![replayed::rule()] }))).await?;
        }
        leader.service.read_events(bucket, Start::Now).await
    };
    if let Ok(Ok(page)) = run.command(site_of(place), subscribe).await? {
        replayed::follow(run, site_of(place), page.start, step.is("webhook")).await?;
        run.effect(place, Feature::Events);
    }
    Ok(())
}

/// Shortens or resets the retention, lets the listeners lapse, or deletes the webhook.
pub async fn neglect(run: &Run, step: &Values) -> Result<(), Broken> {
    let _operator = run.operator.lock().await;
    let site = site_of(step.index("place"));
    let Some(name) = run.bucket_name(step.index("place")) else { return Ok(()) };
    let Ok(bucket) = run.query(site, |service| Ok(service.bucket(&name)?.id)).await? else { return Ok(()) };
    let change = match step.get("how") {
        0 => EventChange::Keep { bucket, keep_ns: Some(5_000_000_000) },
        1 => EventChange::Keep { bucket, keep_ns: None },
        2 => EventChange::Listen { bucket, is_listened: false },
        _ => EventChange::DeleteWebhook { name: WEBHOOK.into() },
    };
    run.consumers.excuse(site, &change);
    run.command(site, async |leader| leader.service.change_events(change.clone()).await).await.map(drop)
}
