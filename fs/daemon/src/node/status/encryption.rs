//! Whether each disk's encryption is verified or only declared. No node is asked without a declaration or a disk key.

use super::Status;
use super::document::DiskEncryption;
use crate::api::Result;
use crate::node::LocalNode;
use crate::node::call::{AnyNode, internal_call};
use crate::storage::encryption;
use holdfast_fs_node::{Condition, To};
use holdfast_meta_server::Service;
use holdfast_objstore_host::silent;
use holdfast_objstore_proto::cluster::NodeState;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A disk that takes longer stays unverified, so that `status` answers while it hangs. Its node has twice as long.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// It follows the name of a mechanism in [`Probed`], which older releases must be able to decode.
const BUFFERED: &str = ", buffered";

/// Paths with their mechanisms.
type Probed = Vec<(String, Option<String>)>;

pub(super) async fn add_status(status: &mut Status, node: &LocalNode, leader: &Service) {
    let is_declared = leader.read(holdfast_meta_core::s3_settings).is_ok_and(|settings| settings.disks_encrypted);
    if !is_declared && !node.storage.osds.encryption.is_wanted() {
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
        status.encryption.extend(disks.into_iter().filter(|(_, mechanism)| is_declared || mechanism.is_some()).map(|(path, mechanism)| {
            let buffered = mechanism.as_ref().is_some_and(|name| name.ends_with(BUFFERED));
            let mechanism = mechanism.map(|name| name.trim_end_matches(BUFFERED).into());
            let state = if mechanism.is_some() { "verified" } else { "declared" }.into();
            DiskEncryption { host: host.clone(), path, state, mechanism, buffered }
        }));
    }
}

/// The warnings about this node's disk key, apart from those about disks that it has left.
pub(super) fn own_conditions(node: &LocalNode) -> Vec<Condition> {
    let layout = node.storage.osds.layout();
    node.storage.osds.encryption.conditions(|path| match layout.dirs.iter().position(|dir| dir == path) {
        Some(index) => !layout.is_idle(index),
        None => !path.starts_with("/dev") || layout.osds.iter().any(|(_, device)| device == path),
    })
}

fn describe(path: &Path) -> Option<String> {
    let mechanism = encryption::mechanism(path)?;
    let note = if mechanism == "fscrypt" && encryption::is_buffered(path) { BUFFERED } else { "" };
    Some(format!("{mechanism}{note}"))
}

internal_call!(ProbeDisks {} => postcard Probed, AnyNode, probe);
/// Lists the data directories, and each OSD that lies outside them or is encrypted differently.
async fn probe(_: ProbeDisks, node: &LocalNode) -> Result<Probed> {
    let (osds, layout) = (node.storage.osds.clone(), node.storage.osds.layout());
    let dirs = layout.dirs.iter().enumerate().filter(|(index, _)| !layout.is_idle(*index)).map(|(_, dir)| dir.clone());
    let paths: Vec<PathBuf> = dirs.chain([layout.meta_dir()]).chain(osds.list().iter().map(|osd| osd.path.clone())).collect();
    let probed = tokio::task::spawn_blocking(move || {
        let answers = silent::ask(osds.disk(), &paths, PROBE_TIMEOUT, |_, path| describe(path));
        let mut disks = Probed::new();
        for path in paths {
            let mechanism = answers.iter().find(|(asked, _)| *asked == path).and_then(|(_, mechanism)| mechanism.clone());
            if !disks.iter().any(|(dir, known)| path.starts_with(dir) && *known == mechanism) {
                disks.push((path.display().to_string(), mechanism));
            }
        }
        disks
    });
    Ok(probed.await?)
}
