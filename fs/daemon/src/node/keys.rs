//! S3 access keys: the `holdfast key` commands, and the gateway's lookup.
//!
//! A single process reads a key from the metadata for every request. A member asks the leader and then trusts the answer for
//! [`LEASE`], counted from before it asked. A deletion waits out that lease, so it needs no answer from any gateway.

pub(crate) mod table;

use super::{LocalNode, check_name};
use crate::api::{self, Kind};
use crate::storage::{format, sealing};
use anyhow::{Context, bail, ensure};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::access::{AccessKey, Permissions};
use holdfast_objstore_rpc::seal::SealingKey;
use holdfast_objstore_s3::{Caller, KeyStore};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::{Instant, sleep, timeout};

const LEASE: Duration = Duration::from_secs(1);
/// The lease, and a margin for clocks that run at different rates.
pub(super) const REVOCATION_WAIT: Duration = Duration::from_millis(1200);
/// Lookups precede authentication. This limits the load that strangers can put on the leader.
const LOOKUPS_MAX: usize = 8;
const ID_BYTES: usize = 20;
const NAME_BYTES_MAX: usize = 128;

pub(crate) struct Keyring {
    node: Arc<LocalNode>,
    sealing: OnceCell<SealingKey>,
    /// Keys with the end of their lease.
    leased: Mutex<HashMap<String, (Instant, Caller)>>,
    lookups: Semaphore,
}

impl Keyring {
    pub fn new(node: Arc<LocalNode>, sealing: Option<SealingKey>) -> Self {
        Self { node, sealing: OnceCell::new_with(sealing), leased: Mutex::default(), lookups: Semaphore::new(LOOKUPS_MAX) }
    }

    pub async fn list(&self) -> anyhow::Result<Vec<api::Key>> {
        Ok(table::list(&self.node).await?.iter().map(describe).collect())
    }

    pub async fn create(&self, name: String, permissions: Permissions) -> anyhow::Result<api::Key> {
        let r = &self.node;
        ensure!(r.storage.layout.level.allows(FormatLevel::V2), "access keys need format level 2; run `holdfast admin upgrade` first");
        ensure!(
            name.len() <= NAME_BYTES_MAX && !name.contains(char::is_control),
            "a key's name is one line of up to {NAME_BYTES_MAX} bytes"
        );
        permissions.buckets.iter().flatten().try_for_each(|bucket| check_name(bucket))?;
        let pair = format::new_keys();
        let sealed_secret = self.sealing.get_or_try_init(|| self.create_sealing_key()).await?.seal(pair.secret_key.as_bytes());
        let key = AccessKey { id: pair.access_key, name: name.trim().into(), created_ns: RealClock.wall_ns(), permissions };
        let reply = api::Key { secret_key: Some(pair.secret_key), ..describe(&key) };
        table::send(r, table::StoreKey { key, sealed_secret }).await?;
        Ok(reply)
    }

    async fn create_sealing_key(&self) -> anyhow::Result<SealingKey> {
        ensure!(table::list(&self.node).await?.is_empty(), "{}", sealing::LOST);
        let (osds, key) = (self.node.storage.osds.clone(), SealingKey::generate());
        tokio::task::spawn_blocking(move || sealing::store(&osds.layout(), osds.disk(), &key).map(|()| key)).await?
    }

    pub async fn delete(&self, wanted: &str) -> anyhow::Result<api::Key> {
        let mut keys = table::list(&self.node).await?;
        let is_id = keys.iter().any(|key| key.id == wanted);
        keys.retain(|key| !wanted.is_empty() && wanted == if is_id { &key.id } else { &key.name });
        let key = match &keys[..] {
            [key] => key,
            // The argument is not repeated, because it may be a secret.
            [] => {
                let why = "no key has this id or name; see `holdfast key list`. The root key can only be replaced, in the credentials file";
                bail!(Kind::NotFound.because(why))
            }
            _ => bail!("{} keys are named {wanted}; give an id from `holdfast key list`", keys.len()),
        };
        table::send(&self.node, table::DeleteStoredKey { id: key.id.clone() }).await?;
        if self.node.mode.member().is_some() {
            sleep(REVOCATION_WAIT).await;
        }
        Ok(describe(key))
    }

    async fn fetch(&self, id: &str) -> anyhow::Result<Option<Caller>> {
        let Some(stored) = table::get(&self.node, id).await? else { return Ok(None) };
        let secret = self.sealing.get().and_then(|key| String::from_utf8(key.open(&stored.sealed_secret.0).ok()?).ok());
        if secret.is_none() {
            tracing::warn!("the access key {id} is unusable: {}", sealing::LOST);
        }
        Ok(secret.map(|secret| Caller::with_key(stored.key, secret)))
    }

    async fn lease(&self, id: &str) -> anyhow::Result<Option<Caller>> {
        let leased = || self.leased.lock().get(id).filter(|(end, _)| Instant::now() < *end).map(|(_, caller)| caller.clone());
        if let Some(caller) = leased() {
            return Ok(Some(caller));
        }
        let _turn = self.lookups.acquire().await?;
        if let Some(caller) = leased() {
            return Ok(Some(caller));
        }
        let asked = Instant::now();
        let caller = self.fetch(id).await?;
        let mut leased = self.leased.lock();
        leased.retain(|_, (end, _)| asked < *end);
        leased.extend(caller.clone().map(|caller| (id.into(), (asked + LEASE, caller))));
        Ok(caller)
    }
}

impl KeyStore for Keyring {
    fn find<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<Caller>, String>> {
        Box::pin(async move {
            let found = match self.node.mode.member() {
                _ if id.len() != ID_BYTES => Ok(None),
                Some(_) => timeout(self.node.storage.limits.for_requests(), self.lease(id)).await.context("no leader answers").flatten(),
                None => self.fetch(id).await,
            };
            found.map_err(|e| format!("{e:#}"))
        })
    }
}

fn describe(key: &AccessKey) -> api::Key {
    let AccessKey { id, name, created_ns, permissions: Permissions { read_only, buckets, uid, gid, umask } } = key.clone();
    let (buckets, umask) = (buckets.map(FromIterator::from_iter), umask.map(|umask| format!("{umask:03o}")));
    api::Key { access_key: id, name, created_ns, read_only, buckets, uid, gid, umask, secret_key: None }
}
