//! Exports the notification rules of a bucket, and imports them from such an export or from MinIO's. A rule needs a webhook with
//! the name of its target.

use crate::api::{Kind, Result};
use crate::node::buckets::name;
use holdfast_meta_core::events;
use holdfast_meta_server::Service;
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::{EventChange, Filter, Rule, Shows, Syntax, WebhookChange};
use holdfast_objstore_s3::events::{exported_rules, imported_rules};
use std::collections::BTreeSet;

pub(super) fn export(service: &Service, bucket: BucketId) -> Result<Option<String>> {
    let rules = service.read(|kv| events::rules(kv, bucket))?;
    if rules.is_empty() { Ok(None) } else { Ok(Some(exported_rules(rules)?)) }
}

/// The bucket's rules after the import, or `None` if they stay the same.
pub(super) fn plan(
    service: &Service,
    bucket: &str,
    xml: &str,
    new_webhooks: &[String],
    notes: &mut Vec<String>,
) -> Result<Option<Vec<Rule>>> {
    let current = match service.bucket(&name(bucket)) {
        Ok(bucket) => service.read(|kv| events::rules(kv, bucket.id))?,
        Err(_) => Vec::new(),
    };

    let mut rules = current.clone();
    for given in imported_rules(xml).map_err(|why| Kind::Invalid.because(format!("notifications: {why}")))? {
        match given {
            Err(why) => notes.push(format!("a notification rule stays behind: {why}")),
            Ok(Rule { webhook, .. }) if !new_webhooks.contains(&webhook) && service.read(|kv| events::webhook(kv, &webhook))?.is_none() => {
                notes.push(format!(
                    "a notification rule stays behind; run `holdfast webhook create {}`, and import again",
                    shell_word(&webhook)
                ));
            }
            Ok(mut rule) => {
                let metadata = rule.syntax() == Syntax::Minio;
                rule.filter.shows = Shows { versions: true, metadata };
                let selects_alike = |known: &Filter| *known == Filter { shows: known.shows, ..rule.filter.clone() };
                if !current.iter().any(|known| known.arn == rule.arn && selects_alike(&known.filter)) {
                    rules.retain(|known| known.id.is_empty() || known.id != rule.id);
                    rules.push(rule);
                }
            }
        }
    }

    Ok(Some(rules).filter(|rules| *rules != current))
}

/// Also adds the bucket to the webhooks, which the importing administrator could do too.
pub(super) async fn apply(service: &Service, bucket: BucketId, rules: Vec<Rule>) -> Result<()> {
    for name in BTreeSet::from_iter(rules.iter().map(|rule| rule.webhook.clone())) {
        service.change_events(EventChange::SetWebhook(WebhookChange { name, added: vec![bucket], ..Default::default() })).await?;
    }
    Ok(service.change_events(EventChange::SetRules { bucket, rules }).await?)
}
