//! The leader's copy of the cluster map, and the only code that commits a new one.

use crate::protocol::{Error, Result, refused};
use crate::recovery::{IDS_SKIPPED, skip_member_ids};
use crate::rotation::{self, MISSED_ROTATION, Sealed};
use holdfast_meta_core::{cluster_map, cluster_secrets, incarnation};
use holdfast_meta_log::SharedLog;
use holdfast_meta_server::{Replica, Service};
use holdfast_objstore_proto::cluster::{ClusterMap, MapUpdate, MapVersion, Secret, Secrets};
use holdfast_objstore_proto::meta::{Command, Reply};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Receives each committed map, in order.
pub type MapObserver = Arc<dyn Fn(Arc<ClusterMap>) + Send + Sync>;

/// An edit that waits for the next commit.
type Edit = Box<dyn FnOnce(&mut ClusterMap, &mut Secrets) -> Completion + Send>;
/// Answers an edit's caller, given the outcome of the commit.
type Completion = Box<dyn FnOnce(Result<()>) + Send>;

pub struct MapStore {
    pub(crate) service: Arc<Service>,
    pub(crate) log: SharedLog,
    map: Mutex<Arc<ClusterMap>>,
    /// Locked for the whole of an update.
    secrets: tokio::sync::Mutex<Secrets>,
    waiting: Mutex<Vec<Edit>>,
    observer: MapObserver,
}

impl MapStore {
    /// Loads the map. `known` is the newest map that this node has seen. If the metadata has no map, `known` and `founding` are imported.
    /// `known_keys` are the S3 keys that this node last saw. With `defers_skip`, the [`Manager`](crate::Manager) skips member ids later.
    /// `examine_authority` receives the stored CA. No token is checked before a rotation is committed, because the store does not exist yet.
    pub async fn open(
        service: Arc<Service>,
        log: SharedLog,
        known: &ClusterMap,
        founding: Option<&Secrets>,
        known_keys: Option<Secret>,
        examine_authority: impl FnOnce(&Secret) -> Sealed,
        defers_skip: bool,
        observer: MapObserver,
    ) -> Result<MapStore> {
        log.confirm(service.term()).await?;
        let (stored, secrets, incarnation) = service.read(|kv| Ok((cluster_map(kv)?, cluster_secrets(kv)?, incarnation(kv)?)))?;
        if known.version.incarnation > incarnation {
            return refused("this node's metadata predates a recovery of the cluster");
        }
        let Some(mut secrets) = secrets.or_else(|| founding.cloned()) else {
            return refused("the metadata has no cluster map; restore this backup on the node that founded the cluster");
        };
        let new_authority = match examine_authority(&secrets.authority) {
            Sealed::WithCurrentKey => None,
            Sealed::WithRetiredKey { replacement } => Some(replacement),
            Sealed::WithLostKey { replacement } => {
                tracing::warn!("the keys of the metadata are lost: this node's CA and root key replace the stored ones");
                secrets.s3_keys = known_keys.clone().unwrap_or(secrets.s3_keys);
                Some(replacement)
            }
            Sealed::WithUnknownKey => return refused(MISSED_ROTATION),
        };

        let previous = stored.as_ref().map(|map| map.version).unwrap_or_default();
        let mut map = match stored {
            Some(map) if map.version.incarnation == incarnation => map,
            stored => {
                secrets.s3_keys = newest_keys((previous, secrets.s3_keys), (known.version, known_keys));
                let mut map = first_of_incarnation(stored, known, incarnation, defers_skip);
                // A token that is newer than the metadata may list bucket ids that will be assigned again.
                map.tokens.retain(|id, token| token.scope().is_none() || secrets.token_hashes.contains_key(id));
                map
            }
        };
        if let Some(authority) = new_authority {
            rotation::rotate(&mut map, &mut secrets, authority);
            map.version.epoch += 1;
        }
        if map.version != previous {
            commit(&service, MapUpdate { previous, map: map.clone(), secrets: Some(secrets.clone()) }).await?;
        }

        let map = Arc::new(map);
        observer(map.clone());
        Ok(MapStore { service, log, map: Mutex::new(map), secrets: secrets.into(), waiting: Mutex::default(), observer })
    }

    /// The CA in a replica's applied state. It needs no lease, so a node can examine it before it starts to lead.
    pub fn stored_authority(replica: &Replica) -> Option<Secret> {
        Some(replica.read_local(cluster_secrets).ok()??.authority)
    }

    pub fn map(&self) -> Arc<ClusterMap> {
        self.map.lock().clone()
    }

    /// Waits until this node is known to lead, so that the next read of the metadata succeeds.
    pub(crate) async fn confirm(&self) -> Result<()> {
        Ok(self.log.confirm(self.service.term()).await?)
    }

    /// Commits a new version of the unchanged map.
    pub(crate) async fn renew(&self) -> Result<()> {
        let renew = self.update(|map, _| {
            map.version.epoch += 1;
            Ok(())
        });
        renew.await
    }

    /// Reads the committed map and secrets without copying them.
    pub(crate) async fn read<T>(&self, read: impl FnOnce(&ClusterMap, &Secrets) -> Result<T>) -> Result<T> {
        let secrets = self.secrets.lock().await;
        self.confirm().await?;
        read(&self.map(), &secrets)
    }

    /// Like [`Self::update`], but concurrent edits share one commit, which carries the whole map. An `edit` that fails is not undone.
    pub(crate) async fn update_in_batch<T: Send + 'static>(
        &self,
        edit: impl FnOnce(&mut ClusterMap, &mut Secrets) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (sender, outcome) = oneshot::channel();
        self.waiting.lock().push(Box::new(move |map: &mut ClusterMap, secrets: &mut Secrets| -> Completion {
            let result = edit(map, secrets);
            Box::new(move |committed: Result<()>| drop(sender.send(committed.and(result))))
        }));

        // An earlier caller may have taken the edit. This update then changes nothing.
        let mut replies = None;
        let batch = self.update(|map, secrets| {
            let edits = std::mem::take(&mut *self.waiting.lock());
            replies = Some(Vec::from_iter(edits.into_iter().map(|edit| edit(map, secrets))));
            Ok(())
        });
        let committed = batch.await;

        // If this node could not confirm that it leads, the edits have not run. Dropping them fails their callers.
        match replies {
            Some(replies) => replies.into_iter().for_each(|reply| reply(committed.clone())),
            None => self.waiting.lock().clear(),
        }
        outcome.await.unwrap_or(Err(committed.err().unwrap_or(Error::NotLeader)))
    }

    /// Runs `edit` on the current map and commits any change. If `edit` fails, nothing changes. Cancel it only when the term ends.
    pub(crate) async fn update<T>(&self, edit: impl FnOnce(&mut ClusterMap, &mut Secrets) -> Result<T>) -> Result<T> {
        let mut stored_secrets = self.secrets.lock().await;
        self.confirm().await?;
        let old = self.map();
        let (mut map, mut secrets) = (ClusterMap::clone(&old), stored_secrets.clone());
        let result = edit(&mut map, &mut secrets)?;
        let new_secrets = (secrets != *stored_secrets).then(|| secrets.clone());
        if map != *old || new_secrets.is_some() {
            map.version.epoch = old.version.epoch + 1;
            commit(&self.service, MapUpdate { previous: old.version, map: map.clone(), secrets: new_secrets }).await?;
            let map = Arc::new(map);
            (self.observer)(map.clone());
            *self.map.lock() = map;
            *stored_secrets = secrets;
        }
        Ok(result)
    }
}

async fn commit(service: &Service, update: MapUpdate) -> Result<()> {
    match service.propose(Command::UpdateMap(Box::new(update))).await? {
        Reply::Swapped { swapped: true } => Ok(()),
        other => Err(Error::Unavailable(format!("the cluster map was not updated: {other:?}"))),
    }
}

/// Restoring an older backup must not bring back S3 keys that were replaced since.
pub(crate) fn newest_keys(stored: (MapVersion, Secret), known: (MapVersion, Option<Secret>)) -> Secret {
    known.1.filter(|_| known.0 > stored.0).unwrap_or(stored.1)
}

/// The map of a new or recovered cluster. Restored metadata may be older than the node's own copy, which then keeps later joins,
/// removals and revocations in force.
pub(crate) fn first_of_incarnation(stored: Option<ClusterMap>, known: &ClusterMap, incarnation: u32, defers_skip: bool) -> ClusterMap {
    let mut map = stored.filter(|stored| stored.version >= known.version).unwrap_or_else(|| known.clone());
    if map.version.epoch > 0 {
        if !defers_skip {
            skip_member_ids(&mut map);
        }
        map.next_token += u64::from(IDS_SKIPPED);
        // The recovered node is the only voter, and too few nodes may be left for an earlier choice of five.
        map.voters_wanted = map.voters_wanted.map(|count| count.min(3));
    }
    map.version = MapVersion { incarnation, epoch: map.version.epoch + 1 };
    map
}
