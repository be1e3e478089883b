//! Linearizable access to the stored keys from any node. Secrets pass through here only sealed.

use crate::api::Result;
use crate::node::LocalNode;
use crate::node::call::{Call, Metadata, internal_call};
use holdfast_meta_core::{access_key, access_keys};
use holdfast_meta_server::Service;
use holdfast_objstore_proto::access::{AccessKey, StoredKey};
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_proto::meta::Command;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn get(r: &LocalNode, id: &str) -> anyhow::Result<Option<StoredKey>> {
    if r.mode.member().is_none()
        && let Some(Ok(stored)) = r.mode.metadata().map(|service| service.read(|kv| access_key(kv, id)))
    {
        return Ok(stored);
    }
    send(r, GetStoredKey { id: id.into() }).await
}

pub(super) async fn list(r: &LocalNode) -> anyhow::Result<Vec<AccessKey>> {
    let mut keys = send(r, ListStoredKeys {}).await?;
    keys.sort_by_key(|key| key.created_ns);
    Ok(keys)
}

/// Runs an idempotent request on the leader, and repeats it through elections.
pub(super) async fn send<R: Call + Clone>(r: &LocalNode, request: R) -> anyhow::Result<R::Reply> {
    let has_elections = r.mode.member().is_some() || r.storage.layout.backends.etcd.is_some();
    let deadline = Instant::now() + r.storage.limits.for_requests();
    loop {
        let answer = r.call(request.clone()).await;
        if answer.is_ok() || !has_elections || Instant::now() >= deadline {
            return Ok(answer?);
        }
        sleep(RETRY_INTERVAL).await;
    }
}

internal_call!(GetStoredKey { id: String } => postcard Option<StoredKey>, Metadata, read_one);
async fn read_one(r: GetStoredKey, service: &Service) -> Result<Option<StoredKey>> {
    Ok(service.read(|kv| access_key(kv, &r.id))?)
}

internal_call!(ListStoredKeys {} => postcard Vec<AccessKey>, Metadata, read_all);
async fn read_all(_: ListStoredKeys, service: &Service) -> Result<Vec<AccessKey>> {
    Ok(service.read(access_keys)?)
}

internal_call!(StoreKey { key: AccessKey, sealed_secret: Vec<u8> } => postcard (), Metadata, store);
async fn store(r: StoreKey, service: &Service) -> Result<()> {
    let stored = StoredKey { key: r.key, sealed_secret: Secret(r.sealed_secret) };
    Ok(service.propose(Command::CreateAccessKey(Box::new(stored))).await.map(drop)?)
}

internal_call!(DeleteStoredKey { id: String } => postcard (), Metadata, delete);
async fn delete(r: DeleteStoredKey, service: &Service) -> Result<()> {
    Ok(service.propose(Command::DeleteAccessKey { id: r.id }).await.map(drop)?)
}
