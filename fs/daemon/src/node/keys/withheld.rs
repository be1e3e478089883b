//! The keys that a source withholds from a replica below level 10, which would drop their validity and so revive them.
//!
//! The copy has a placeholder for each. Release 0.8.0 cannot activate one, and its promotion prints the placeholder's id as a warning.
//! Both leaders remember the counts of the latest sync for `status`. A new leader learns them from the next sync.

use crate::api::{self, Result};
use crate::node::LocalNode;
use crate::node::buckets::text;
use crate::node::call::{Leader, internal_call};
use holdfast_fs_node::Condition;
use holdfast_meta_core::{KvRead, StateError, cluster_map, read, replication};
use holdfast_meta_server::Service;
use parking_lot::Mutex;
use std::collections::BTreeMap;

pub(super) fn placeholder(id: &str) -> api::SourceKey {
    api::SourceKey { access_key: format!("{id:.64} (withheld by the source: it expires or is disabled)"), ..Default::default() }
}

pub(super) fn is_placeholder(key: &api::SourceKey) -> bool {
    key.settings.is_none() && key.secret_key.is_empty()
}

pub(crate) fn count(keys: &api::SourceKeys) -> usize {
    keys.keys.iter().filter(|key| is_placeholder(key)).count()
}

#[derive(Default)]
pub(crate) struct WithheldKeys {
    /// By the replica's token.
    from_replicas: Mutex<BTreeMap<u64, usize>>,
    /// By the name of the bucket at the source.
    by_sources: Mutex<BTreeMap<String, usize>>,
}

fn store<K: Ord>(counts: &Mutex<BTreeMap<K, usize>>, key: K, count: usize) {
    let mut counts = counts.lock();
    if count == 0 {
        counts.remove(&key);
    } else {
        counts.insert(key, count);
    }
}

impl WithheldKeys {
    pub fn note_received(&self, source_bucket: &str, count: usize) {
        store(&self.by_sources, source_bucket.to_string(), count);
    }

    pub fn conditions(&self, service: &Service) -> Vec<Condition> {
        if self.from_replicas.lock().is_empty() && self.by_sources.lock().is_empty() {
            return Vec::new();
        }
        // Other conditions report metadata that does not answer.
        service.read(|kv| self.find(kv)).unwrap_or_default()
    }

    fn find(&self, kv: &dyn KvRead) -> Result<Vec<Condition>, StateError> {
        let mut found = Vec::new();
        for token in cluster_map(kv)?.iter().flat_map(|map| map.tokens.keys()) {
            found.extend(self.from_replicas.lock().get(&token.0).map(|count| Condition::KeysWithheldFromReplica(token.0, *count)));
        }

        for replica in replication::replicas(kv)?.into_iter().filter(|replica| !replica.is_promoted) {
            let Some(bucket) = read::bucket_by_id(kv, replica.bucket)? else { continue };
            let count = self.by_sources.lock().get(&replica.config.source_bucket).copied();
            found.extend(count.map(|count| Condition::KeysWithheldBySource(text(&bucket.name), count)));
        }
        Ok(found)
    }
}

internal_call!(NoteWithheldKeys { token: u64, count: usize } => postcard (), Leader, note_sent);
async fn note_sent(r: NoteWithheldKeys, node: &LocalNode) -> Result<()> {
    store(&node.withheld_keys.from_replicas, r.token, r.count);
    Ok(())
}
