//! Linearizable access to the stored keys from any node. Secrets pass through here only sealed.

use crate::api::Result;
use crate::node::LocalNode;
use crate::node::call::{Call, Metadata, internal_call};
use holdfast_meta_client::MetaError;
use holdfast_meta_core::{KvRead, StateError, access_keys, key_last_used, whole_key};
use holdfast_meta_server::Service;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::access::{AccessKey, KeyPolicy, KeyRows, KeyValidity, S3Change, StoredKey, WholeKey};
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_proto::meta::Command;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Keys with two policies of the largest size still fit into one reply.
const ROWS_PER_CALL: usize = 128;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Row {
    pub key: WholeKey,
    pub last_used_ns: Option<u64>,
}

fn read_row(kv: &dyn KvRead, id: &str) -> Result<Option<Row>, StateError> {
    let Some(key) = whole_key(kv, id)? else { return Ok(None) };
    Ok(Some(Row { key, last_used_ns: key_last_used(kv, id)? }))
}

/// Whether every node knows the validity and the last use of a key.
pub(crate) fn has_validity(r: &LocalNode) -> bool {
    r.storage.layout.level.allows(FormatLevel::V10)
}

/// Refuses a validity that the cluster cannot store yet.
pub(super) fn check_level(r: &LocalNode, validity: &KeyValidity) -> Result<()> {
    if validity.is_unlimited() || has_validity(r) {
        return Ok(());
    }
    Err("a key that expires or is disabled needs format level 10; run `holdfast admin upgrade` first".into())
}

pub(super) async fn get(r: &LocalNode, id: &str) -> anyhow::Result<Option<Row>> {
    if r.mode.member().is_none()
        && let Some(Ok(row)) = r.mode.metadata().map(|service| service.read(|kv| read_row(kv, id)))
    {
        return Ok(row);
    }
    Ok(rows(r, vec![id.into()]).await?.pop())
}

/// Leaves out the keys that do not exist.
pub(super) async fn rows(r: &LocalNode, ids: Vec<String>) -> anyhow::Result<Vec<Row>> {
    if has_validity(r) {
        return send(r, GetWholeKeys { ids }).await;
    }
    let unlimited = |rows| Row { key: WholeKey { rows, validity: KeyValidity::default() }, last_used_ns: None };
    Ok(send(r, GetChangeableKeys { ids }).await?.into_iter().map(unlimited).collect())
}

/// Those of `ids` that a stored key has.
pub(in crate::node) async fn existing(r: &LocalNode, ids: &[String]) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for ids in ids.chunks(ROWS_PER_CALL) {
        found.extend(rows(r, ids.to_vec()).await?.into_iter().map(|row| row.key.rows.stored.key.id));
    }
    Ok(found)
}

/// Oldest first.
pub(super) async fn all(r: &LocalNode) -> anyhow::Result<Vec<Row>> {
    let mut all = Vec::new();
    for keys in list(r).await?.chunks(ROWS_PER_CALL) {
        all.extend(rows(r, keys.iter().map(|key| key.id.clone()).collect()).await?);
    }
    Ok(all)
}

/// False if the key was changed, created or deleted since `old` was read.
pub(super) async fn replace(r: &LocalNode, old: Option<WholeKey>, new: WholeKey) -> anyhow::Result<bool> {
    check_level(r, &new.validity)?;
    if has_validity(r) {
        send(r, ReplaceWholeKey { old, new }).await
    } else {
        send(r, ReplaceStoredKey { old: old.map(|old| old.rows), new: new.rows }).await
    }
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

internal_call!(GetWholeKeys { ids: Vec<String> } => postcard Vec<Row>, Metadata, read_whole);
async fn read_whole(r: GetWholeKeys, service: &Service) -> Result<Vec<Row>> {
    Ok(service.read(|kv| r.ids.iter().filter_map(|id| read_row(kv, id).transpose()).collect())?)
}

internal_call!(
    /// Only release 0.8.0 sends it.
    GetKeyRows { ids: Vec<String> } => postcard Vec<(StoredKey, Option<KeyPolicy>)>, Metadata, read_rows
);
async fn read_rows(r: GetKeyRows, service: &Service) -> Result<Vec<(StoredKey, Option<KeyPolicy>)>> {
    let found = read_changeable(GetChangeableKeys { ids: r.ids }, service).await?;
    Ok(found.into_iter().map(|rows| (rows.stored, rows.policy)).collect())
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

internal_call!(
    /// Leaves out the keys with a validity, so a node that has not heard of level 10 yet refuses them.
    GetChangeableKeys { ids: Vec<String> } => postcard Vec<KeyRows>, Metadata, read_changeable
);
async fn read_changeable(r: GetChangeableKeys, service: &Service) -> Result<Vec<KeyRows>> {
    let found = read_whole(GetWholeKeys { ids: r.ids }, service).await?;
    Ok(found.into_iter().filter(|row| row.key.validity.is_unlimited()).map(|row| row.key.rows).collect())
}

internal_call!(ReplaceStoredKey { old: Option<KeyRows>, new: KeyRows } => postcard bool, Metadata, replace_rows);
async fn replace_rows(r: ReplaceStoredKey, service: &Service) -> Result<bool> {
    unless_stale(service, S3Change::ReplaceKey { old: r.old.map(Box::new), new: Box::new(r.new) }).await
}

internal_call!(ReplaceWholeKey { old: Option<WholeKey>, new: WholeKey } => postcard bool, Metadata, replace_whole);
async fn replace_whole(r: ReplaceWholeKey, service: &Service) -> Result<bool> {
    unless_stale(service, S3Change::ReplaceWholeKey { old: r.old.map(Box::new), new: Box::new(r.new) }).await
}

async fn unless_stale(service: &Service, change: S3Change) -> Result<bool> {
    match service.propose(Command::S3(change)).await {
        Err(MetaError::Stale) => Ok(false),
        other => Ok(other.map(|_| true)?),
    }
}
