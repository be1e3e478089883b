//! Whether each disk's encryption is verified or only declared. No node is asked unless the operator has declared it.

use super::Status;
use super::document::DiskEncryption;
use crate::api::Result;
use crate::node::LocalNode;
use crate::node::call::{AnyNode, internal_call};
use crate::storage::encryption;
use holdfast_fs_node::To;
use holdfast_meta_server::Service;
use holdfast_objstore_host::silent;
use holdfast_objstore_proto::cluster::NodeState;
use std::path::PathBuf;
use std::time::Duration;

/// A disk that takes longer stays unverified, so that `status` answers while it hangs. Its node has twice as long.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Paths with their mechanisms.
type Probed = Vec<(String, Option<String>)>;

pub(super) async fn add_status(status: &mut Status, node: &LocalNode, leader: &Service) {
    if !leader.read(holdfast_meta_core::s3_settings).is_ok_and(|settings| settings.disks_encrypted) {
        return;
    }
    let mut hosts = Vec::new();
    if let Some(member) = node.mode.member() {
        let (map, osds) = (member.map(), &status.osds);
        let asked = map.nodes.iter().map(|(id, entry)| async move {
            let timeout = if entry.state == NodeState::Down { Duration::ZERO } else { 2 * PROBE_TIMEOUT };
            let disks = match tokio::time::timeout(timeout, member.forward(To::Node(*id), ProbeDisks {})).await {
                Ok(Ok(disks)) => disks,
                _ => osds.iter().filter(|osd| osd.node == Some(*id)).map(|osd| (osd.path.clone(), None)).collect(),
            };
            (Some(entry.host.clone()), disks)
        });
        hosts = futures::future::join_all(asked).await;
    } else {
        hosts.push((None, probe(ProbeDisks {}, node).await.unwrap_or_default()));
    }
    let backends = &node.storage.layout.backends;
    hosts.push((None, backends.store.iter().chain(&backends.etcd).map(|address| (address.clone(), None)).collect()));
    for (host, disks) in hosts {
        status.encryption.extend(disks.into_iter().map(|(path, mechanism)| {
            let state = if mechanism.is_some() { "verified" } else { "declared" }.into();
            DiskEncryption { host: host.clone(), path, state, mechanism }
        }));
    }
}

internal_call!(ProbeDisks {} => postcard Probed, AnyNode, probe);
/// Lists the data directories, and each OSD that lies outside them or is encrypted differently.
async fn probe(_: ProbeDisks, node: &LocalNode) -> Result<Probed> {
    let (osds, layout) = (node.storage.osds.clone(), node.storage.osds.layout());
    let dirs = layout.dirs.iter().enumerate().filter(|(index, _)| !layout.is_idle(*index)).map(|(_, dir)| dir.clone());
    let paths: Vec<PathBuf> = dirs.chain([layout.meta_dir()]).chain(osds.list().iter().map(|osd| osd.path.clone())).collect();
    let probed = tokio::task::spawn_blocking(move || {
        let answers = silent::ask(osds.disk(), &paths, PROBE_TIMEOUT, |_, path| encryption::mechanism(path));
        let mut disks = Probed::new();
        for path in paths {
            let mechanism = answers.iter().find(|(asked, _)| *asked == path).and_then(|(_, mechanism)| mechanism.map(String::from));
            if !disks.iter().any(|(dir, known)| path.starts_with(dir) && *known == mechanism) {
                disks.push((path.display().to_string(), mechanism));
            }
        }
        disks
    });
    Ok(probed.await?)
}
