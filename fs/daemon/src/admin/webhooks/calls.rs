//! `holdfast webhook create`, `set` and `test`, and the export of webhooks. They make the cluster send requests or reveal secrets, so each
//! needs a full administrator.

use super::credentials::{self, Address, signing_key};
use super::health;
use super::poster::{Poster, random_text};
use super::url::Url;
use crate::admin::control::Cluster;
use crate::admin::methods::Process;
use crate::api::{self, Kind, Result};
use crate::node::call::{Need, call};
use crate::node::webhooks::{GetWebhook, StoreWebhook, check_name};
use holdfast_objstore_base::real::random_bytes;
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_proto::events::WebhookChange;
use holdfast_objstore_s3::KeyStore;

call!(api::CreateWebhookRequest, Process, create, |r| Need::Full.changing(format!("create {}", check_change(&as_change(r.clone()))?)));
async fn create(mut r: api::CreateWebhookRequest, process: &Process) -> Result<api::CreateWebhookReply> {
    let generated = r.secret.is_none().then(|| new_secret(r.standard_secret));
    r.secret = r.secret.or(generated.clone());
    let cluster = process.cluster()?;
    cluster.node.call(StoreWebhook { is_new: true, ..seal(cluster, as_change(r)).await? }).await?;
    Ok(api::CreateWebhookReply { secret: generated })
}

/// The default stays a text that is its own key, because scripts pass it to receivers that use it so.
fn new_secret(is_standard: bool) -> String {
    if !is_standard {
        return random_text::<32>();
    }
    let mut key = [0; 32];
    random_bytes(&mut key);
    credentials::standard_secret(&key)
}

call!(api::RevealWebhooksRequest, Process, reveal, |_| Need::Full.setting("export the URLs and secrets of all webhooks"));
async fn reveal(_: api::RevealWebhooksRequest, process: &Process) -> Result<api::RevealWebhooksReply> {
    let cluster = process.cluster()?;
    let mut webhooks = Vec::new();
    for api::Webhook { name, buckets, health, .. } in cluster.node.call(api::ListWebhooksRequest {}).await?.webhooks {
        let endpoint = cluster.node.call(GetWebhook { name: name.clone() }).await?.endpoint;
        // Values under a lost sealing key stay empty.
        let Address { url, bearer_token } =
            cluster.keyring.open_stored(&endpoint.url.0).map(|text| Address::decode(&text)).unwrap_or_default();
        let secret = cluster.keyring.open_stored(&endpoint.secret.0).map(|key| credentials::secret_text(&key));
        webhooks.push(api::CreateWebhookRequest { name, url, secret, buckets, health, standard_secret: false, bearer_token });
    }
    Ok(api::RevealWebhooksReply { webhooks })
}

call!(api::SetWebhookRequest, Process, set, |r| Need::Full.setting(format!("change {}", check_change(r)?)));
async fn set(r: api::SetWebhookRequest, process: &Process) -> Result<api::Done> {
    let cluster = process.cluster()?;
    cluster.node.call(seal(cluster, r).await?).await?;
    Ok(api::Done {})
}

call!(api::TestWebhookRequest, Process, test, |r| {
    check_name(&r.name)?;
    Need::Full.setting(format!("test the webhook {:?}", r.name))
});
async fn test(r: api::TestWebhookRequest, process: &Process) -> Result<api::Outcome> {
    let cluster = process.cluster()?;
    let webhook = cluster.node.call(GetWebhook { name: r.name }).await?;
    let sender = health::Sender::of(cluster);
    match Poster::new(cluster).post_new(&webhook.endpoint, sender.test_message()).await {
        Ok(()) => Ok(api::Outcome { message: format!("{} acknowledged a test message from {}", webhook.origin, sender.host) }),
        Err(error) => Err(format!("the test message from {} to {} failed: {}", sender.host, webhook.origin, error.reason).into()),
    }
}

fn as_change(request: api::CreateWebhookRequest) -> api::SetWebhookRequest {
    let api::CreateWebhookRequest { name, url, secret, buckets, health, bearer_token, standard_secret: _ } = request;
    // With both values given, nothing is taken from a stored webhook.
    let bearer_token = Some(bearer_token.unwrap_or_default());
    api::SetWebhookRequest {
        name,
        url: Some(url),
        secret,
        add_buckets: buckets,
        remove_buckets: Vec::new(),
        health: Some(health),
        bearer_token,
    }
}

fn origin(url: &str) -> Result<String> {
    Url::parse(url).map(|url| url.origin).map_err(|why| Kind::Invalid.because(why))
}

/// Returns the words for the audit log.
pub fn check_change(r: &api::SetWebhookRequest) -> Result<String> {
    check_name(&r.name)?;
    let is_usable = |secret: &String| (16..=1024).contains(&signing_key(secret).len()) && !secret.contains(char::is_control);
    api::require(r.secret.as_ref().is_none_or(is_usable), "the secret is one line of 16 to 1,024 bytes; `openssl rand -hex 32` makes one")?;
    let token = r.bearer_token.as_deref().map(credentials::bearer_token).unwrap_or_default();
    let is_token = token.len() <= 4096 && token.bytes().all(|byte| byte.is_ascii_graphic());
    api::require(is_token, "a bearer token is one word of at most 4,096 ASCII characters")?;
    api::require(r.add_buckets.len() + r.remove_buckets.len() <= 1024, "a request names at most 1,024 buckets")?;
    api::require(!r.add_buckets.iter().any(|bucket| r.remove_buckets.contains(bucket)), "a bucket cannot be both added and removed")?;
    let mut words = vec![format!("the webhook {:?}", r.name)];
    words.extend(r.url.as_deref().map(origin).transpose()?.map(|origin| format!("to {origin:?}")));
    words.extend(r.secret.as_ref().map(|_| "with a new secret".into()));
    words.extend((!token.is_empty()).then(|| "with a new bearer token".into()));
    words.extend(r.add_buckets.iter().map(|bucket| format!("with {bucket:?}")));
    words.extend(r.remove_buckets.iter().map(|bucket| format!("without {bucket:?}")));
    words.extend(r.health.map(|is_on| if is_on { "with health" } else { "without health" }.into()));
    Ok(words.join(", "))
}

async fn seal(cluster: &Cluster, r: api::SetWebhookRequest) -> Result<StoreWebhook> {
    let mut change = WebhookChange { name: r.name.clone(), wants_health: r.health, ..Default::default() };
    if r.url.is_some() || r.bearer_token.is_some() {
        let address = new_address(cluster, &r).await?;
        change.url = Some((Secret(cluster.keyring.seal(&address.encode()).await?), origin(&address.url)?));
    }
    if let Some(secret) = &r.secret {
        change.secret = Some(Secret(cluster.keyring.seal(&signing_key(secret)).await?));
    }
    Ok(StoreWebhook { change, added: r.add_buckets, removed: r.remove_buckets, is_new: false })
}

/// The URL and the token are sealed together, so a change of one needs the stored other.
async fn new_address(cluster: &Cluster, r: &api::SetWebhookRequest) -> Result<Address> {
    let mut address = Address::default();
    if r.url.is_none() || r.bearer_token.is_none() {
        let sealed = cluster.node.call(GetWebhook { name: r.name.clone() }).await?.endpoint.url;
        address = cluster.keyring.open_stored(&sealed.0).map(|text| Address::decode(&text)).unwrap_or_default();
        // Sealing the stored part again would hide it from the warnings of `status`.
        if cluster.keyring.predates_rotation(&sealed.0) {
            api::require(r.url.is_some(), "the URL predates the rotation of the keys; pass --url too")?;
            let why = "the bearer token predates the rotation of the keys; pass --bearer-token-file or --no-bearer-token too";
            api::require(address.bearer_token.is_none(), why)?;
        }
    }

    if let Some(url) = &r.url {
        address.url.clone_from(url);
    }
    api::require(!address.url.is_empty(), "the URL was sealed with a key that is lost; pass --url too")?;
    if let Some(token) = r.bearer_token.as_deref().map(credentials::bearer_token) {
        address.bearer_token = Some(token.to_string()).filter(|token| !token.is_empty());
    }

    if address.bearer_token.is_some() {
        let has_user = Url::parse(&address.url).is_ok_and(|url| url.authorization.is_some());
        api::require(!has_user, "a webhook has a bearer token or USER:PASSWORD@ in its URL, but not both")?;
    }
    Ok(address)
}
