//! Gives the metadata service the store's recovery objects, and the keys that a recovered process needs.

use super::osds::OsdSet;
use super::sealing::SealingKeys;
use super::{files, sealing};
use holdfast_meta_server::image::RecoveryStore;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_external::S3Store;
use holdfast_objstore_host::credentials::{self, Credentials};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Serialize, Deserialize)]
pub(crate) struct Secrets {
    pub keys: Credentials,
    pub sealing: Option<SealingKeys>,
}

pub(crate) struct Objects {
    pub store: Arc<S3Store>,
    /// The directory with the keys. A recovery has none yet.
    pub local: Option<Arc<OsdSet>>,
}

impl std::fmt::Debug for Objects {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.store.fmt(f)
    }
}

impl RecoveryStore for Objects {
    fn put(&self, name: String, bytes: Vec<u8>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.store.put_recovery_object(name, bytes))
    }

    fn get(&self, name: String) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(self.store.recovery_object(name))
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<String>, String>> {
        Box::pin(self.store.recovery_objects())
    }

    fn delete(&self, name: String) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.store.delete_recovery_object(name))
    }

    fn secrets(&self) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(async {
            let Some(local) = self.local.clone().filter(|_| self.store.config().wrapping_key.is_some()) else { return Ok(Vec::new()) };
            let read = tokio::task::spawn_blocking(move || read_secrets(&local)).await;
            read.map_err(|e| e.to_string())?.map_err(|e| format!("{e:#}"))
        })
    }
}

fn read_secrets(local: &OsdSet) -> anyhow::Result<Vec<u8>> {
    let (layout, disk) = (local.layout(), local.disk());
    let secrets = match layout.member {
        Some(_) => files::load_identity(&layout, disk).map(|file| Secrets { keys: file.keys, sealing: Some(file.sealing) })?,
        None => Secrets { keys: credentials::load(disk, &layout.credentials())?, sealing: sealing::load(&layout, disk) },
    };
    files::encode(&secrets)
}
