//! Orders the changes to one OSD, so that a late request cannot undo a newer one.
//!
//! Between terms: the changes of an older term finish before the first change of a newer term starts. The OSD refuses later ones.
//! Within a term: a drop names shard versions. Every put ends the version of its shard, even if the OSD already holds the same
//! bytes, because the leader then relies on that copy again.

use super::get_memory::GetMemory;
use super::put_memory::PutMemory;
use super::wire::Versions;
use crate::demand::Demand;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_proto::shard::{OsdRun, Result, ShardKey, ShardPut, ShardService};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::{RwLock, RwLockReadGuard};

/// A forgotten version only leaves its shard for the next scan.
const VERSIONS_MAX: usize = 1 << 16;

#[derive(Default)]
pub(super) struct Gate {
    /// Each change by a leader holds a read lock.
    term: RwLock<Term>,
    shards: Told<Shards>,
    pub demand: Demand,
    pub memory: PutMemory,
    pub replies: GetMemory,
}

#[derive(Default)]
struct Shards {
    last_version: u64,
    /// Only shards that the leader is about to drop have a version.
    versions: BTreeMap<ShardKey, u64>,
    dropping: BTreeSet<ShardKey>,
}

impl Gate {
    /// Admits a change under `term`. The caller keeps the guard until the change is complete.
    pub async fn enter(&self, osd: &dyn ShardService, term: Term) -> Result<(OsdRun, RwLockReadGuard<'_, Term>)> {
        let is_newer = *self.term.read().await < term;
        if is_newer {
            let mut newest = self.term.write().await;
            osd.claim(term).await?;
            *newest = term.max(*newest);
        }
        let guard = self.term.read().await;
        // A replaced OSD has not recorded the newest term yet.
        if *guard > term {
            osd.claim(*guard).await?;
        }
        Ok((osd.claim(term).await?, guard))
    }

    /// Returns whether the shard is durable already.
    pub async fn put(&self, osd: &dyn ShardService, put: ShardPut, wants_flush: bool) -> Result<bool> {
        let key = put.head.key;
        self.shards.tell(|shards| shards.versions.remove(&key));
        // Otherwise the put could succeed on the strength of a copy that is about to vanish.
        self.shards.until(|shards| (!shards.dropping.contains(&key)).then_some(())).await;
        if wants_flush { osd.put_and_flush(put).await } else { osd.put(put).await.map(|()| false) }
    }

    pub fn versions(&self, run: OsdRun, keys: Vec<ShardKey>) -> Versions {
        self.shards.tell(|shards| {
            if shards.versions.len() > VERSIONS_MAX {
                shards.versions.clear();
            }
            shards.last_version += 1;
            let version = |key| (key, *shards.versions.entry(key).or_insert(shards.last_version));
            Versions { run, shards: keys.into_iter().map(version).collect() }
        })
    }

    /// Drops the shards that still have the named version. The transport never cancels a request, so this runs to its end.
    pub async fn drop_shards(&self, osd: &dyn ShardService, run: OsdRun, named: Versions) -> Result<()> {
        let mut keys = Vec::new();
        self.shards.tell(|shards| {
            for (key, version) in named.shards {
                if named.run == run && shards.versions.get(&key) == Some(&version) && shards.dropping.insert(key) {
                    shards.versions.remove(&key);
                    keys.push(key);
                }
            }
        });
        let dropped = osd.drop_shards(keys.clone()).await;
        self.shards.tell(|shards| {
            for key in &keys {
                shards.dropping.remove(key);
            }
        });
        dropped
    }
}
