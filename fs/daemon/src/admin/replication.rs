//! The network between a replica and its source, and the replica calls that need the caller's token or the sealing key.

use super::access::Caller;
use super::audit;
use super::client::remote::Remote;
use super::control::Cluster;
use super::methods::Process;
use crate::api::{self, Kind, Result, Rpc};
use crate::node::call::{Metadata, Need, Place, call};
use crate::node::keys::{Keyring, copies, table, withheld};
use crate::node::replicas::{AttachReplica, ConfigureReplica, Demote, ForceDemotion, Options, ServeReplica};
use crate::unary;
use bytes::Bytes;
use holdfast_meta_server::{Source, Sources};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::real::random_bytes;
use holdfast_objstore_proto::access::CopiedKeys;
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_proto::replication::{PointId, ReplicaConfig};
use holdfast_objstore_rpc::token::Token;
use holdfast_objstore_s3::KeyStore;
use prost::Message;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tonic::transport::Channel;

/// How soon a new leader starts to replicate.
const LEADER_POLL: Duration = Duration::from_secs(1);
pub(super) const ADDRESSES_MAX: usize = 32;

/// Gives each metadata service that leads in this process its way to other clusters. Connections run on the calling thread.
pub fn attach(control: &Arc<Cluster>) {
    let control = Arc::downgrade(control);
    tokio::spawn(async move {
        while control.upgrade().map(|control| start_worker(&control)).is_some() {
            tokio::time::sleep(LEADER_POLL).await;
        }
    });
}

fn start_worker(control: &Cluster) {
    if let Ok(leading) = control.node.mode.leading() {
        leading.service.replicate_from(Arc::new(Network { keyring: Arc::downgrade(&control.keyring), runtime: Handle::current() }));
    }
}

struct Network {
    keyring: Weak<Keyring>,
    runtime: Handle,
}

fn random() -> u64 {
    let mut bytes = [0; 8];
    random_bytes(&mut bytes);
    u64::from_le_bytes(bytes)
}

impl Sources for Network {
    fn connect<'a>(&'a self, config: &'a ReplicaConfig) -> BoxFuture<'a, Result<Arc<dyn Source>, String>> {
        Box::pin(async move {
            let text = self.keyring.upgrade().and_then(|keyring| keyring.open_stored(&config.sealed_token.0));
            let token = text.and_then(|text| Token::parse(text).ok());
            let token = token.ok_or("its token was sealed with a key that is lost; run `holdfast replica set --token-file`")?;
            // A node that answers may still be cut off from its leader, so the attempts start at different ones.
            let (mut addresses, bucket) = (config.addresses.clone(), config.source_bucket.clone());
            addresses.rotate_left(random() as usize % config.addresses.len().max(1));
            let keyring = self.keyring.clone();
            let connected = self.runtime.spawn(async move {
                let mut remote = Remote::new(addresses, token);
                Ok(Arc::new(Connection { channel: remote.channel().await?, remote, bucket, keyring }) as Arc<dyn Source>)
            });
            connected.await.map_err(|_| "the node is stopping")?
        })
    }

    fn new_point(&self) -> PointId {
        PointId(random(), random())
    }
}

struct Connection {
    remote: Remote,
    channel: Channel,
    bucket: String,
    keyring: Weak<Keyring>,
}

impl Connection {
    /// `None` if the source's release lacks the method.
    async fn ask(&self, path: &'static str, message: Vec<u8>) -> Result<Option<Bytes>, String> {
        let request = self.remote.request(message, false).map_err(|error| error.to_string())?;
        match unary::call(self.channel.clone(), path, request).await {
            Ok(reply) => Ok(Some(reply)),
            Err(status) if unary::is_disconnect(&status) => Err("the connection was lost".into()),
            Err(status) if status.code() == tonic::Code::Unimplemented => Ok(None),
            Err(status) => Err(status.message().into()),
        }
    }
}

impl Source for Connection {
    fn call(&self, message: Vec<u8>) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async move {
            let message = api::ReplicateRequest { bucket: self.bucket.clone(), message }.encode_to_vec();
            let reply = self.ask(api::ReplicateRequest::PATH, message).await?.ok_or("its release cannot replicate")?;
            api::ReplicateReply::decode(reply).map(|reply| reply.message).map_err(|error| error.to_string())
        })
    }

    fn keys(&self, stored: Option<CopiedKeys>) -> BoxFuture<'_, Result<Option<CopiedKeys>, String>> {
        Box::pin(async move {
            let keyring = || self.keyring.upgrade().ok_or("the node is stopping");
            let known = stored.as_ref().and_then(|copy| keyring().ok()?.open_copy(copy));
            let known = known.filter(|copy| copy.cluster == self.remote.cluster());
            let message = keyring()?.request_copy(&self.bucket, known.as_ref()).encode_to_vec();
            let Some(reply) = self.ask(api::ReplicateKeysRequest::PATH, message).await? else { return Ok(None) };
            let reply = api::ReplicateKeysReply::decode(reply).map_err(|error| error.to_string())?;
            let keyring = keyring()?;
            let unchanged = known.as_ref().filter(|_| reply.allowed).map(|copy| &copy.keys);
            keyring.note_withheld(&self.bucket, reply.keys.as_ref().or(unchanged));
            let keys = match (reply.keys, &known) {
                (Some(keys), _) => keys,
                // A key may have been created and deleted since this bucket's last round, and be in another bucket's copy.
                (None, Some(known)) if reply.allowed && !keyring.is_youngest(known) => known.keys.clone(),
                (None, _) => return Ok(stored.filter(|_| reply.allowed)),
            };
            keyring.seal_copy(self.remote.cluster(), &keys, known.as_ref()).await.map(Some).map_err(|error| format!("{error:#}"))
        })
    }
}

call!(api::ReplicateBucketsRequest, Process, list_buckets, |_| Need::ReplicaToken.reading());
async fn list_buckets(_: api::ReplicateBucketsRequest, process: &Process) -> Result<api::BucketNames> {
    let Caller::Token(holder) = &process.caller else { return Err(Kind::Denied.because("replication needs a replica token")) };
    Ok(holder.replicated.iter().flatten().map(|(name, _)| name.clone()).collect())
}

// Every round asks, so only an answer with secrets is logged.
call!(api::ReplicateKeysRequest, Process, send_keys, |r| Need::Replicate(r.bucket.clone()).reading());
async fn send_keys(r: api::ReplicateKeysRequest, process: &Process) -> Result<api::ReplicateKeysReply> {
    let token = match &process.caller {
        Caller::Token(holder) if holder.copies_keys => holder.id.0,
        _ => return Ok(api::ReplicateKeysReply { allowed: false, keys: None }),
    };
    let cluster = process.cluster()?;
    let keys = cluster.keyring.for_replicas(&r).await?;
    let count = withheld::count(&keys);
    if table::has_validity(&cluster.node) {
        cluster.node.call(withheld::NoteWithheldKeys { token, count }).await?;
    }
    if copies::digest(&keys) == r.digest {
        return Ok(api::ReplicateKeysReply { allowed: true, keys: None });
    }

    let but = if count > 0 { format!(", except {count} whose expiry or disabled state it cannot store") } else { String::new() };
    audit::Entry::begin(&process.caller, format!("copy the secrets of all S3 keys for the replica of {:?}{but}", r.bucket)).end(Ok(None));
    Ok(api::ReplicateKeysReply { allowed: true, keys: Some(keys) })
}

call!(api::ReplicateRequest, Process, replicate, |r| Need::Replicate(r.bucket.clone()).reading());
async fn replicate(r: api::ReplicateRequest, process: &Process) -> Result<api::ReplicateReply> {
    let Caller::Token(holder) = &process.caller else { return Err(Kind::Denied.because("replication needs a replica token")) };
    let allowed = holder.replicated.as_ref().and_then(|ids| ids.get(&r.bucket)).copied();
    let request = ServeReplica { token: holder.id.0, bucket: r.bucket, allowed, message: r.message.into() };
    let node = &process.cluster()?.node;
    // Forwarding copies the data twice, even to this node.
    if node.mode.leading().is_ok() { Metadata::run_on(node, request).await } else { node.call(request).await }
}

/// For the audit log.
pub(super) fn without_token(options: &Option<api::ReplicaOptions>) -> serde_json::Value {
    let options = options.clone().unwrap_or_default();
    serde_json::json!(api::ReplicaOptions { token: options.token.as_ref().map(|_| "(secret)".into()), ..options })
}

/// `bucket` is the replica's name.
pub(super) async fn sealed(options: Option<api::ReplicaOptions>, bucket: &str, cluster: &Cluster) -> Result<Options> {
    start_worker(cluster);
    let mut given = options.unwrap_or_default();
    api::require(given.addresses.len() <= ADDRESSES_MAX, "name at most 32 nodes of the source")?;
    let Some(text) = given.token.take() else { return Ok(Options { given, sealed_token: None }) };
    let token = Token::parse(&text).map_err(|error| Kind::Invalid.because(error.to_string()))?;
    let is_itself = token.cluster == cluster.node.storage.layout.cluster && given.source_bucket.as_deref() == Some(bucket);
    api::require(!is_itself, "a bucket cannot be its own source; the token must come from the other cluster")?;
    Ok(Options { given, sealed_token: Some(Secret(cluster.keyring.seal(token.encode().as_bytes()).await?)) })
}

fn require_source(options: &Option<api::ReplicaOptions>) -> Result<()> {
    let is_named = options.as_ref().is_some_and(|o| !o.addresses.is_empty() && o.source_bucket.is_some() && o.token.is_some());
    api::require(is_named, "a replica needs the addresses, the bucket and a token of its source")
}

// These three make the leader connect to addresses of the caller's choice, so they need full rights.
call!(api::CreateReplicaRequest, Process, create, |r| {
    Need::Full.changing(format!("create the replica {:?} with {}", r.bucket, without_token(&r.options)))
});
async fn create(r: api::CreateReplicaRequest, process: &Process) -> Result<api::Replica> {
    require_source(&r.options)?;
    let options = sealed(r.options, &r.bucket, process.cluster()?).await?;
    process.cluster()?.node.call(AttachReplica { bucket: r.bucket, code: r.code, options }).await
}

call!(api::DemoteBucketRequest, Process, demote, |r| {
    let force = if r.force { " by force" } else { "" };
    Need::Full.changing(format!("demote the bucket {:?}{force} with {}", r.bucket, without_token(&r.options)))
});
async fn demote(r: api::DemoteBucketRequest, process: &Process) -> Result<api::DemoteBucketReply> {
    require_source(&r.options)?;
    let options = sealed(r.options, &r.bucket, process.cluster()?).await?;
    let node = &process.cluster()?.node;
    if r.force {
        node.call(ForceDemotion { bucket: r.bucket, options }).await
    } else {
        node.call(Demote { bucket: r.bucket, options }).await
    }
}

call!(api::SetReplicaRequest, Process, set, |r| {
    Need::Full.setting(format!("change the replica {:?} to {}", r.bucket, without_token(&r.options)))
});
async fn set(r: api::SetReplicaRequest, process: &Process) -> Result<api::Replica> {
    let options = sealed(r.options, &r.bucket, process.cluster()?).await?;
    process.cluster()?.node.call(ConfigureReplica { bucket: r.bucket, options }).await
}
