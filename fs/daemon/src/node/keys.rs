//! S3 access keys: the `holdfast key` commands, and the gateway's lookup.
//!
//! A single process reads a key from the metadata for every request. A member asks the leader and then trusts the answer for
//! [`LEASE`], counted from before it asked. A change or a deletion waits out that lease, so it needs no answer from any gateway.

mod activation;
mod change;
pub(crate) mod copies;
mod import;
pub(crate) mod links;
pub mod policy;
mod portable;
pub(crate) mod root;
pub(crate) mod table;
pub(crate) mod uses;
pub mod validity;
pub(crate) mod withheld;

pub(super) use import::is_valid_id;

use super::{LocalNode, check_name};
use crate::api::{self, Kind};
use crate::storage::format;
use crate::storage::sealing::{self, SealingKeys};
use anyhow::{Context, ensure};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::access::{AccessKey, KeyPolicy, KeyRows, KeyValidity, Permissions, StoredKey, WholeKey};
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_s3::{KeyRecord, KeyStore};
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
const NAME_BYTES_MAX: usize = 128;

pub(crate) struct Keyring {
    node: Arc<LocalNode>,
    sealing: OnceCell<SealingKeys>,
    /// Keys with the end of their lease.
    leased: Mutex<HashMap<String, (Instant, Arc<KeyRecord>)>>,
    lookups: Semaphore,
    received: copies::Received,
    uses: uses::UnstoredUses,
}

impl Keyring {
    pub fn new(node: Arc<LocalNode>, sealing: Option<SealingKeys>) -> Self {
        Self {
            node,
            sealing: OnceCell::new_with(sealing),
            leased: Mutex::default(),
            lookups: Semaphore::new(LOOKUPS_MAX),
            received: Default::default(),
            uses: Default::default(),
        }
    }

    pub async fn list(&self) -> anyhow::Result<Vec<api::Key>> {
        Ok(table::all(&self.node).await?.iter().map(|row| api::Key { last_used_ns: row.last_used_ns, ..describe(&row.key) }).collect())
    }

    /// The list with the secrets. It leaves out the links, which name inodes of this cluster.
    pub async fn reveal(&self) -> anyhow::Result<Vec<api::Key>> {
        let with_secret = |table::Row { key, .. }: table::Row| {
            Ok(api::Key { secret_key: Some(self.secret(&key.rows.stored).context(sealing::LOST)?), ..describe(&key) })
        };
        table::all(&self.node).await?.into_iter().filter(|row| row.key.validity.link.is_none()).map(with_secret).collect()
    }

    /// With a policy, the permissions must list no bucket.
    pub async fn create(
        &self,
        name: String,
        permissions: Permissions,
        policy: Option<KeyPolicy>,
        validity: KeyValidity,
    ) -> anyhow::Result<api::Key> {
        let pair = format::new_keys();
        let key = unsealed(new_key(pair.access_key, &name, permissions)?, policy, validity);
        self.store(key.clone(), &pair.secret_key).await?;
        Ok(api::Key { secret_key: Some(pair.secret_key), ..describe(&key) })
    }

    /// One command stores all rows, so the key never works without its validity.
    async fn store(&self, mut new: WholeKey, secret: &str) -> anyhow::Result<()> {
        let sealed_secret = self.sealing_keys().await?.current.seal(secret.as_bytes());
        if !new.validity.is_unlimited() {
            new.rows.stored.sealed_secret = Secret(sealed_secret);
            ensure!(table::replace(&self.node, None, new).await?, Kind::Exists.because("a key with this id has just been created"));
            return Ok(());
        }

        let key = new.rows.stored.key;
        match new.rows.policy {
            Some(policy) => table::send(&self.node, table::StoreKeyWithPolicy { key, sealed_secret, policy }).await,
            None => table::send(&self.node, table::StoreKey { key, sealed_secret }).await,
        }
    }

    fn secret(&self, stored: &StoredKey) -> Option<String> {
        String::from_utf8(self.open_stored(&stored.sealed_secret.0)?).ok()
    }

    /// Opens a value of the metadata, also one from before a rotation. What a caller presents goes to [`KeyStore::open`].
    pub fn open_stored(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        self.sealing.get()?.open_stored(sealed)
    }

    pub fn predates_rotation(&self, sealed: &[u8]) -> bool {
        self.sealing.get().is_some_and(|keys| keys.needs_retired(sealed))
    }

    async fn sealing_keys(&self) -> anyhow::Result<&SealingKeys> {
        self.sealing.get_or_try_init(|| self.create_sealing_key()).await
    }

    async fn create_sealing_key(&self) -> anyhow::Result<SealingKeys> {
        ensure!(table::list(&self.node).await?.is_empty(), "{}", sealing::LOST);
        let (osds, key) = (self.node.storage.osds.clone(), SealingKeys::generate());
        tokio::task::spawn_blocking(move || sealing::store(&osds.layout(), osds.disk(), &key).map(|()| key)).await?
    }

    /// Finds a key by its id, or else by a name that only one key has.
    async fn named(&self, wanted: &str) -> anyhow::Result<AccessKey> {
        let mut keys = table::list(&self.node).await?;
        let is_id = keys.iter().any(|key| key.id == wanted);
        keys.retain(|key| !wanted.is_empty() && wanted == if is_id { &key.id } else { &key.name });
        ensure!(keys.len() <= 1, "{} keys are named {wanted}; give an id from `holdfast key list`", keys.len());
        // The argument is not repeated, because it may be a secret.
        let why = "no key has this id or name; see `holdfast key list`. For the root key, run `holdfast key set --root --new-secret`";
        Ok(keys.pop().ok_or_else(|| Kind::NotFound.because(why))?)
    }

    pub async fn delete(&self, wanted: &str) -> anyhow::Result<api::Key> {
        let key = self.named(wanted).await?;
        table::send(&self.node, table::DeleteStoredKey { id: key.id.clone() }).await?;
        self.wait_for_gateways().await;
        Ok(describe_rights(&key, None))
    }

    async fn wait_for_gateways(&self) {
        if self.node.mode.member().is_some() {
            sleep(REVOCATION_WAIT).await;
        }
    }

    async fn fetch(&self, id: &str) -> anyhow::Result<Option<Arc<KeyRecord>>> {
        let Some(table::Row { key, last_used_ns }) = table::get(&self.node, id).await? else { return Ok(None) };
        let WholeKey { rows: KeyRows { stored, policy, .. }, validity } = key;
        let secret = self.secret(&stored);
        if secret.is_none() {
            tracing::warn!("the access key {id} is unusable: {}", sealing::LOST);
        }
        Ok(secret.map(|secret| Arc::new(KeyRecord { key: stored.key, secret, policy, validity, last_used_ns })))
    }

    async fn lease(&self, id: &str) -> anyhow::Result<Option<Arc<KeyRecord>>> {
        let leased = || self.leased.lock().get(id).filter(|(end, _)| Instant::now() < *end).map(|(_, record)| record.clone());
        if let Some(record) = leased() {
            return Ok(Some(record));
        }
        let _turn = self.lookups.acquire().await?;
        if let Some(record) = leased() {
            return Ok(Some(record));
        }
        let asked = Instant::now();
        let record = self.fetch(id).await?;
        let mut leased = self.leased.lock();
        leased.retain(|_, (end, _)| asked < *end);
        leased.extend(record.clone().map(|record| (id.into(), (asked + LEASE, record))));
        Ok(record)
    }
}

impl KeyStore for Keyring {
    fn find<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<Arc<KeyRecord>>, String>> {
        Box::pin(async move {
            let found = match self.node.mode.member() {
                _ if !is_valid_id(id) => Ok(None),
                Some(_) => timeout(self.node.storage.limits.for_requests(), self.lease(id)).await.context("no leader answers").flatten(),
                None => self.fetch(id).await,
            };
            found.map_err(|e| format!("{e:#}"))
        })
    }

    fn note_use(&self, id: &str, hour_ns: u64) {
        if table::has_validity(&self.node) {
            self.uses.add(id, hour_ns);
        }
    }

    fn seal<'a>(&'a self, plaintext: &'a [u8]) -> BoxFuture<'a, Result<Vec<u8>, String>> {
        Box::pin(async move { self.sealing_keys().await.map(|keys| keys.current.seal(plaintext)).map_err(|e| format!("{e:#}")) })
    }

    fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        self.sealing.get()?.current.open(sealed).ok()
    }
}

pub(crate) fn permissions(r: &api::CreateKeyRequest) -> api::Result<Permissions> {
    // The kernel reserves the highest id.
    api::require(![r.uid, r.gid].contains(&Some(u32::MAX)), "4294967295 is not a user or group id")?;
    api::require(r.umask.is_none_or(|umask| umask <= 0o777), "a umask is at most 777 in octal")?;
    let buckets = r.buckets.as_ref().map(|buckets| buckets.names.iter().cloned().collect());
    Ok(Permissions { read_only: r.read_only, buckets, uid: r.uid, gid: r.gid, umask: r.umask })
}

fn new_key(id: String, name: &str, permissions: Permissions) -> anyhow::Result<AccessKey> {
    ensure!(name.len() <= NAME_BYTES_MAX && !name.contains(char::is_control), "a key's name is one line of up to {NAME_BYTES_MAX} bytes");
    permissions.buckets.iter().flatten().try_for_each(|bucket| check_name(bucket))?;
    Ok(AccessKey { id, name: name.trim().into(), created_ns: RealClock.wall_ns(), permissions })
}

/// A new key, whose secret [`Keyring::store`] adds.
fn unsealed(key: AccessKey, policy: Option<KeyPolicy>, validity: KeyValidity) -> WholeKey {
    WholeKey { rows: KeyRows { stored: StoredKey { key, sealed_secret: Secret::default() }, policy, changed_ns: 0 }, validity }
}

fn describe(WholeKey { rows, validity }: &WholeKey) -> api::Key {
    let link = validity.link.as_ref().map(|folder| links::describe(folder, rows.stored.key.permissions.read_only));
    api::Key {
        expires_ns: validity.expires_ns,
        disabled: validity.is_disabled,
        link,
        ..describe_rights(&rows.stored.key, rows.policy.clone())
    }
}

fn describe_rights(key: &AccessKey, policy: Option<KeyPolicy>) -> api::Key {
    let AccessKey { id, name, created_ns, permissions: Permissions { read_only, buckets, uid, gid, umask } } = key.clone();
    let (buckets, umask) = (buckets.map(FromIterator::from_iter), umask.map(|umask| format!("{umask:03o}")));
    api::Key { access_key: id, name, created_ns, read_only, buckets, uid, gid, umask, policy: policy.map(Into::into), ..Default::default() }
}
