//! `holdfast webhook create`, `set` and `test`. They make the cluster send requests, so each needs a full administrator.

use super::health;
use super::poster::{Poster, random_text};
use super::url::Url;
use crate::admin::control::Cluster;
use crate::admin::methods::Process;
use crate::api::{self, Kind, Result};
use crate::node::call::{Need, call};
use crate::node::webhooks::{GetWebhook, StoreWebhook, check_name};
use holdfast_objstore_base::level::Feature;
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_proto::events::WebhookChange;
use holdfast_objstore_s3::KeyStore;

call!(api::CreateWebhookRequest, Process, create, |r| Need::Full.changing(format!("create {}", check(&as_change(r.clone()))?)));
async fn create(mut r: api::CreateWebhookRequest, process: &Process) -> Result<api::CreateWebhookReply> {
    let generated = r.secret.is_none().then(random_text::<32>);
    r.secret = r.secret.or(generated.clone());
    let cluster = upgraded(process)?;
    cluster.node.call(StoreWebhook { is_new: true, ..seal(cluster, as_change(r)).await? }).await?;
    Ok(api::CreateWebhookReply { secret: generated })
}

call!(api::SetWebhookRequest, Process, set, |r| Need::Full.setting(format!("change {}", check(r)?)));
async fn set(r: api::SetWebhookRequest, process: &Process) -> Result<api::Done> {
    let cluster = upgraded(process)?;
    cluster.node.call(seal(cluster, r).await?).await?;
    Ok(api::Done {})
}

call!(api::TestWebhookRequest, Process, test, |r| {
    check_name(&r.name)?;
    Need::Full.setting(format!("test the webhook {:?}", r.name))
});
async fn test(r: api::TestWebhookRequest, process: &Process) -> Result<api::Outcome> {
    let cluster = upgraded(process)?;
    let webhook = cluster.node.call(GetWebhook { name: r.name }).await?;
    let sender = health::Sender::of(cluster);
    match Poster::new(cluster).post_new(&webhook.endpoint, sender.test_message()).await {
        Ok(()) => Ok(api::Outcome { message: format!("{} acknowledged a test message from {}", webhook.origin, sender.host) }),
        Err(error) => Err(format!("the test message from {} to {} failed: {}", sender.host, webhook.origin, error.reason).into()),
    }
}

fn upgraded(process: &Process) -> Result<&Cluster> {
    let cluster = process.cluster()?;
    cluster.node.storage.layout.level.require(Feature::Events)?;
    Ok(cluster)
}

fn as_change(api::CreateWebhookRequest { name, url, secret, buckets, health }: api::CreateWebhookRequest) -> api::SetWebhookRequest {
    api::SetWebhookRequest { name, url: Some(url), secret, add_buckets: buckets, remove_buckets: Vec::new(), health: Some(health) }
}

fn origin(url: &str) -> Result<String> {
    Url::parse(url).map(|url| url.origin).map_err(|why| Kind::Invalid.because(why))
}

/// Returns the words for the audit log.
fn check(r: &api::SetWebhookRequest) -> Result<String> {
    check_name(&r.name)?;
    let is_usable = |secret: &String| (16..=1024).contains(&secret.len()) && !secret.contains(char::is_control);
    api::require(r.secret.as_ref().is_none_or(is_usable), "the secret is one line of 16 to 1,024 bytes; `openssl rand -hex 32` makes one")?;
    api::require(r.add_buckets.len() + r.remove_buckets.len() <= 1024, "a request names at most 1,024 buckets")?;
    api::require(!r.add_buckets.iter().any(|bucket| r.remove_buckets.contains(bucket)), "a bucket cannot be both added and removed")?;
    let mut words = vec![format!("the webhook {:?}", r.name)];
    words.extend(r.url.as_deref().map(origin).transpose()?.map(|origin| format!("to {origin:?}")));
    words.extend(r.secret.as_ref().map(|_| "with a new secret".into()));
    words.extend(r.add_buckets.iter().map(|bucket| format!("with {bucket:?}")));
    words.extend(r.remove_buckets.iter().map(|bucket| format!("without {bucket:?}")));
    words.extend(r.health.map(|is_on| if is_on { "with health" } else { "without health" }.into()));
    Ok(words.join(", "))
}

async fn seal(cluster: &Cluster, r: api::SetWebhookRequest) -> Result<StoreWebhook> {
    let mut change = WebhookChange { name: r.name, wants_health: r.health, ..Default::default() };
    if let Some(url) = &r.url {
        change.url = Some((Secret(cluster.keyring.seal(url.as_bytes()).await?), origin(url)?));
    }
    if let Some(secret) = &r.secret {
        change.secret = Some(Secret(cluster.keyring.seal(secret.as_bytes()).await?));
    }
    Ok(StoreWebhook { change, added: r.add_buckets, removed: r.remove_buckets, is_new: false })
}
