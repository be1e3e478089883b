//! Linearizable access to the stored keys from any node. Secrets pass through here only sealed.

use crate::api::Result;
use crate::node::LocalNode;
use crate::node::call::{Call, Metadata, internal_call};
use holdfast_meta_client::MetaError;
use holdfast_meta_core::{KvRead, StateError, access_key, access_keys, key_policy, key_rows};
use holdfast_meta_server::Service;
use holdfast_objstore_proto::access::{AccessKey, KeyPolicy, KeyRows, S3Change, StoredKey};
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_proto::meta::Command;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Keys with two policies of the largest size still fit into one reply.
const ROWS_PER_CALL: usize = 128;

pub(super) type Row = (StoredKey, Option<KeyPolicy>);

fn row(kv: &dyn KvRead, id: &str) -> Result<Option<Row>, StateError> {
    access_key(kv, id)?.map(|stored| Ok((stored, key_policy(kv, id)?))).transpose()
}

pub(super) async fn get(r: &LocalNode, id: &str) -> anyhow::Result<Option<Row>> {
    if r.mode.member().is_none()
        && let Some(Ok(row)) = r.mode.metadata().map(|service| service.read(|kv| row(kv, id)))
    {
        return Ok(row);
    }
    Ok(rows(r, vec![id.into()]).await?.pop())
}

/// Leaves out the keys that do not exist.
async fn rows(r: &LocalNode, ids: Vec<String>) -> anyhow::Result<Vec<Row>> {
    send(r, GetKeyRows { ids }).await
}

/// Those of `ids` that a stored key has.
pub(in crate::node) async fn existing(r: &LocalNode, ids: &[String]) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for ids in ids.chunks(ROWS_PER_CALL) {
        found.extend(rows(r, ids.to_vec()).await?.into_iter().map(|(stored, _)| stored.key.id));
    }
    Ok(found)
}

pub(super) async fn all_rows(r: &LocalNode) -> anyhow::Result<Vec<Row>> {
    let mut all = Vec::new();
    for keys in list(r).await?.chunks(ROWS_PER_CALL) {
        all.extend(rows(r, keys.iter().map(|key| key.id.clone()).collect()).await?);
    }
    Ok(all)
}

/// Like [`all_rows`], with the times of change.
pub(super) async fn all_changeable(r: &LocalNode) -> anyhow::Result<Vec<KeyRows>> {
    let mut all = Vec::new();
    for keys in list(r).await?.chunks(ROWS_PER_CALL) {
        all.extend(send(r, GetChangeableKeys { ids: keys.iter().map(|key| key.id.clone()).collect() }).await?);
    }
    Ok(all)
}

pub(super) async fn list(r: &LocalNode) -> anyhow::Result<Vec<AccessKey>> {
    let mut keys = send(r, ListStoredKeys {}).await?;
    keys.sort_by_key(|key| key.created_ns);
    Ok(keys)
}

/// Runs an idempotent request on the leader, and repeats it through elections.
pub(in crate::node) async fn send<R: Call + Clone>(r: &LocalNode, request: R) -> anyhow::Result<R::Reply> {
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

internal_call!(GetKeyRows { ids: Vec<String> } => postcard Vec<Row>, Metadata, read_rows);
async fn read_rows(r: GetKeyRows, service: &Service) -> Result<Vec<Row>> {
    Ok(service.read(|kv| r.ids.iter().filter_map(|id| row(kv, id).transpose()).collect())?)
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

internal_call!(StoreKeyWithPolicy { key: AccessKey, sealed_secret: Vec<u8>, policy: KeyPolicy } => postcard (), Metadata, store_with_policy);
async fn store_with_policy(r: StoreKeyWithPolicy, service: &Service) -> Result<()> {
    let stored = StoredKey { key: r.key, sealed_secret: Secret(r.sealed_secret) };
    Ok(service.propose(Command::S3(S3Change::CreateKey(Box::new(stored), r.policy))).await.map(drop)?)
}

internal_call!(DeleteStoredKey { id: String } => postcard (), Metadata, delete);
async fn delete(r: DeleteStoredKey, service: &Service) -> Result<()> {
    Ok(service.propose(Command::DeleteAccessKey { id: r.id }).await.map(drop)?)
}

internal_call!(GetChangeableKeys { ids: Vec<String> } => postcard Vec<KeyRows>, Metadata, read_changeable);
async fn read_changeable(r: GetChangeableKeys, service: &Service) -> Result<Vec<KeyRows>> {
    Ok(service.read(|kv| r.ids.iter().filter_map(|id| key_rows(kv, id).transpose()).collect())?)
}

internal_call!(
    /// Replies false if the key was changed or deleted since `old` was read.
    ReplaceStoredKey { old: Option<KeyRows>, new: KeyRows } => postcard bool, Metadata, replace
);
async fn replace(r: ReplaceStoredKey, service: &Service) -> Result<bool> {
    match service.propose(Command::S3(S3Change::ReplaceKey { old: r.old.map(Box::new), new: Box::new(r.new) })).await {
        Err(MetaError::Stale) => Ok(false),
        other => Ok(other.map(|_| true)?),
    }
}
