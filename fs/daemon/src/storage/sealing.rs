//! The sealing key of a single process. The first access key creates it, and a founder takes it into its identity.

use super::etcd;
use super::files::{self, SEALING};
use anyhow::Context;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::layout::Layout;
use holdfast_objstore_rpc::seal::SealingKey;

pub const LOST: &str = "the sealing.key of the existing access keys is missing or damaged; restore it and restart, or delete those keys";

pub fn load(layout: &Layout, disk: &RealDisk) -> Option<SealingKey> {
    files::copies::<(u128, SealingKey)>(layout, disk, SEALING).into_iter().find(|copy| copy.0 == layout.cluster).map(|copy| copy.1)
}

pub fn store(layout: &Layout, disk: &RealDisk, key: &SealingKey) -> anyhow::Result<()> {
    files::store(layout, disk, SEALING, &(layout.cluster, key)).with_context(|| format!("cannot write {SEALING}"))
}

/// Finds the key at startup and restores its missing copies.
pub fn recover(layout: &Layout, disk: &RealDisk, etcd: Option<&etcd::Plan>) -> anyhow::Result<Option<SealingKey>> {
    let key = match (load(layout, disk), etcd) {
        (None, Some(etcd)) => etcd.sealing_key()?,
        (local, _) => local,
    };
    if let Some(Err(e)) = key.as_ref().map(|key| store(layout, disk, key)) {
        tracing::warn!("{e:#}");
    }
    Ok(key)
}
