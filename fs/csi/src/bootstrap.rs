//! How the chart's pods get their tokens. Only a node can create them, so the leader's pod keeps them in Kubernetes Secrets.
//!
//! A token in the join Secret also proves that the cluster exists. From then on, no pod founds another cluster.
//! That Secret also says how many replicas the members need, so that the chart can refuse fewer.

mod secrets;

use crate::parse;
use anyhow::{Context, ensure};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::node::Status;
use holdfast_fs_daemon::storage::files;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_rpc::token::Token;
use secrets::Secrets;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const LIFETIME: Duration = Duration::from_secs(90 * 86_400);
/// A token is replaced when less than this remains. The former one stays valid while kubelet distributes the new one.
const REMAINING_MIN: Duration = Duration::from_secs(60 * 86_400);
/// kubelet updates a mounted Secret within about two minutes.
const DISTRIBUTION_NS: u64 = 600_000_000_000;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const ATTEMPT_MAX: Duration = Duration::from_secs(60);

pub struct Publisher {
    pub data: PathBuf,
    pub join_secret: String,
    pub driver: Option<Driver>,
    /// The driver gets its first token once this many nodes have joined, because until then the default code protects less.
    pub nodes: usize,
}

pub struct Driver {
    /// For the controller.
    pub secret: String,
    /// For the node plugins.
    pub mounts_secret: Option<String>,
    pub prefix: String,
}

impl Publisher {
    /// Runs until it is dropped.
    pub async fn run(self) -> anyhow::Result<()> {
        let (secrets, mut complaints) = (Secrets::of_this_pod()?, Complaints::default());
        loop {
            let outcome = timeout(ATTEMPT_MAX, self.publish(&secrets)).await.context("the node does not answer").flatten();
            sleep(if complaints.note(outcome).is_some() { CHECK_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    async fn publish(&self, secrets: &Secrets) -> anyhow::Result<()> {
        let mut client = Client::by_data(&self.data).await?;
        let status = client.typed_status().await?;
        ensure!(status.leader.is_some(), "the cluster has no leader");
        let is_leader = status.leader == status.node;

        if is_leader && fresh_token(&mut client, secrets, &self.join_secret, None).await?.is_none() {
            let request = api::CreateNodeTokenRequest { name: self.join_secret.clone(), lifetime_ms: api::milliseconds(LIFETIME) };
            let created = client.call(request).await?;
            store(&mut client, secrets, &self.join_secret, created).await?;
        }
        self.record_replicas(secrets, &status).await?;

        let Some(driver) = &self.driver else { return Ok(()) };

        if is_leader {
            let (joined, has_token) = (status.nodes.len(), secrets.token(&driver.secret).await?.is_some());
            ensure!(has_token || joined >= self.nodes, "{joined} of {} nodes have joined", self.nodes);
            driver.renew_for_mounts(&mut client, secrets).await?;
            driver.renew_for_controller(&mut client, secrets).await?;
        }

        Ok(())
    }

    /// Every pod does this, so that a new member is recorded within seconds.
    async fn record_replicas(&self, secrets: &Secrets, status: &Status) -> anyhow::Result<()> {
        let own = status.nodes.iter().find(|node| Some(node.entry.id) == status.node).context("this node is not a member")?;
        let needed = parse::replicas_for(&own.entry.host, status.nodes.iter().map(|node| node.entry.host.as_str())).to_string();
        if secrets.get(&self.join_secret, "replicas").await?.as_deref() != Some(needed.as_bytes()) {
            secrets.set(&self.join_secret, "replicas", &needed).await?;
        }
        Ok(())
    }
}

impl Driver {
    async fn renew_for_mounts(&self, client: &mut Client, secrets: &Secrets) -> anyhow::Result<()> {
        let Some(secret) = &self.mounts_secret else { return Ok(()) };
        if fresh_token(client, secrets, secret, Some(&self.prefix)).await?.is_some_and(|token| is_mounts_only(&token)) {
            return Ok(());
        }
        let (name, prefix, lifetime_ms) = (secret.clone(), self.prefix.clone(), api::milliseconds(LIFETIME));
        let created = client.call(api::CreateMountsOnlyTokenRequest { name, prefix, lifetime_ms }).await?;
        store(client, secrets, secret, created).await
    }

    /// Every machine has seen the controller's tokens from before the node plugins had their own. Those are replaced and then revoked.
    async fn renew_for_controller(&self, client: &mut Client, secrets: &Secrets) -> anyhow::Result<()> {
        let tokens = client.call(api::ListTokensRequest {}).await?.tokens;
        let of_plugins = tokens.iter().filter(|token| is_mounts_only(token) && Some(&token.name) == self.mounts_secret.as_ref());
        let shared_below = of_plugins.map(|token| token.id).min().unwrap_or(0);
        let present = fresh_token(client, secrets, &self.secret, Some(&self.prefix)).await?;
        let Some(present) = present.filter(|token| token.id > shared_below) else {
            let (name, prefix, lifetime_ms) = (self.secret.clone(), Some(self.prefix.clone()), api::milliseconds(LIFETIME));
            let created = client.call(api::CreateAdminTokenRequest { name, prefix, read_only: false, lifetime_ms }).await?;
            return store(client, secrets, &self.secret, created).await;
        };
        if RealClock.wall_ns() > present.created_ns + DISTRIBUTION_NS {
            for token in tokens.iter().filter(|token| token.kind == "admin" && token.name == self.secret && token.id < shared_below) {
                client.call(api::RevokeTokenRequest { id: token.id }).await?;
            }
        }
        Ok(())
    }
}

fn is_mounts_only(token: &api::Token) -> bool {
    token.scope.as_ref().is_some_and(|scope| scope.mounts_only())
}

/// The Secret's token, unless it has to be replaced.
async fn fresh_token(client: &mut Client, secrets: &Secrets, secret: &str, prefix: Option<&String>) -> anyhow::Result<Option<api::Token>> {
    let Some(token) = secrets.token(secret).await?.and_then(|text| Token::parse(text).ok()) else { return Ok(None) };
    ensure!(format!("{:032x}", token.cluster) == client.cluster_id().await?, "the Secret {secret} belongs to another Holdfast cluster");
    let needed_until_ns = RealClock.wall_ns() + REMAINING_MIN.as_nanos() as u64;
    let known = client.call(api::ListTokensRequest {}).await?.tokens.into_iter().find(|known| known.id == token.id.0);
    let has_prefix = |known: &api::Token| known.scope.as_ref().and_then(|scope| scope.prefix.as_ref()) == prefix;
    Ok(known.filter(|known| known.expires_ns > Some(needed_until_ns) && has_prefix(known)))
}

/// A token that cannot be stored is revoked, so that retries do not fill the cluster with tokens.
async fn store(client: &mut Client, secrets: &Secrets, secret: &str, created: api::NewToken) -> anyhow::Result<()> {
    let stored = secrets.set_token(secret, &created.token).await;
    match stored {
        Ok(()) => tracing::info!("the Secret {secret} has a new token"),
        Err(_) => drop(client.call(api::RevokeTokenRequest { id: created.id }).await?),
    }
    stored
}

/// Waits for the join token and writes it to `file`. A pod that `may_found` the cluster does not wait, and then gets no file.
///
/// A member does not wait either, because only a majority of members can fill the Secret. Without a token, it gets an empty file.
pub async fn fetch_join_token(secret: &str, file: &Path, data: &Path, may_found: bool) -> anyhow::Result<()> {
    if files::is_member(data) {
        let token = async { Secrets::of_this_pod()?.token(secret).await?.context("the Secret is empty") }.await;
        let token = token.inspect_err(|error| tracing::warn!("this member starts without a token: {error:#}"));
        return write_token(file, &token.unwrap_or_default());
    }
    let (secrets, mut complaints) = (Secrets::of_this_pod()?, Complaints::default());
    loop {
        let token = match secrets.token(secret).await {
            Ok(None) if may_found => return Ok(()),
            found => found.and_then(|token| token.context("the first node has not founded the cluster yet")),
        };
        if let Some(token) = complaints.note(token) {
            return write_token(file, &token);
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Writes the machine's `label` to `file`, which is empty without that label. A member keeps its last zone instead of waiting.
pub async fn fetch_zone(machine: &str, label: &str, file: &Path, data: &Path) -> anyhow::Result<()> {
    let (api, mut complaints) = (Secrets::of_this_pod()?, Complaints::default());
    loop {
        let zone = complaints.note(api.label(machine, label).await);
        if zone.is_some() || files::is_member(data) {
            return write_token(file, zone.flatten().unwrap_or_default().as_bytes());
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn write_token(file: &Path, token: &[u8]) -> anyhow::Result<()> {
    let opened = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(file);
    opened.and_then(|mut file| file.write_all(token)).with_context(|| format!("cannot write {}", file.display()))
}

/// Logs an error once, however often it repeats.
#[derive(Default)]
struct Complaints(String);

impl Complaints {
    fn note<T>(&mut self, outcome: anyhow::Result<T>) -> Option<T> {
        let complaint = outcome.as_ref().err().map(|error| format!("{error:#}")).unwrap_or_default();
        if !complaint.is_empty() && complaint != self.0 {
            tracing::info!("waiting: {complaint}");
        }
        self.0 = complaint;
        outcome.ok()
    }
}
