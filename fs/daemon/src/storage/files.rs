//! A member's identity and its last known map. Every data directory has a copy; see `docs/dev/formats/cluster.md`.

use super::sealing::{self, SealingKeys};
use anyhow::{Context, anyhow, ensure};
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::credentials::Credentials;
use holdfast_objstore_host::layout::{self, Layout};
use holdfast_objstore_host::silent;
use holdfast_objstore_proto::cluster::{ClusterMap, Secret};
use holdfast_objstore_rpc::Peer;
use holdfast_objstore_rpc::pki::{Authority, Identity};
use holdfast_objstore_rpc::seal::SealingKey;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

pub const IDENTITY: &str = "node.identity";
pub const MAP: &str = "cluster.map";
pub(crate) const ADMIN_SOCKET: &str = "admin.sock";
/// Only in a cluster that began as a single process.
pub const SEALING: &str = "sealing.key";
/// Only beside the metadata of a member. It may be absent if no webhook wants health messages.
pub const WEBHOOKS: &str = "health.webhooks";
const HEADER: &str = "holdfast 1 ";

#[derive(Clone, Serialize, Deserialize)]
pub struct NodeFile {
    pub host: String,
    pub identity: Identity,
    /// It seeds the replicated secrets. Only the founder has it, until a rotation gives it to every node.
    pub authority: Option<Authority>,
    /// Encrypts the replicated secrets. Only nodes have it.
    pub sealing: SealingKeys,
    /// The cluster's keys as last seen. A `credentials` file with other keys was edited.
    pub keys: Credentials,
    /// The node has learned of its removal.
    pub removed: bool,
}

pub fn encode(value: &impl Serialize) -> anyhow::Result<Vec<u8>> {
    let json = serde_json::to_string(value)?;
    Ok(format!("{HEADER}{:08x}\n{json}", crc32c(json.as_bytes())).into())
}

/// Errors never quote the content, which may be secret.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> anyhow::Result<T> {
    let (sum, json) =
        bytes.strip_prefix(HEADER.as_bytes()).and_then(|rest| rest.split_at_checked(9)).context("unknown format or version")?;
    ensure!(sum == format!("{:08x}\n", crc32c(json)).as_bytes(), "checksum mismatch");
    serde_json::from_slice(json).map_err(|_| anyhow!("invalid content"))
}

/// Encrypts a replicated secret. Metadata snapshots are stored on the OSDs, where mounts can read them.
pub fn seal(key: &SealingKey, value: &impl Serialize) -> anyhow::Result<Secret> {
    Ok(Secret(key.seal(&encode(value)?)))
}

pub fn unseal<T: DeserializeOwned>(key: &SealingKey, secret: &Secret) -> anyhow::Result<T> {
    decode(&key.open(&secret.0)?)
}

/// Like [`unseal`], for a value that may predate a rotation.
pub fn unseal_stored<T: DeserializeOwned>(keys: &SealingKeys, secret: &Secret) -> anyhow::Result<T> {
    decode(&keys.open_stored(&secret.0).context("invalid cluster secret: it is damaged, or was sealed with another key")?)
}

pub fn read<T: DeserializeOwned>(disk: &dyn Disk, path: &Path) -> anyhow::Result<T> {
    decode(&disk.read_small(path)?.context("the file is missing")?)
}

/// The intact copies, beginning with the one beside the metadata.
pub(crate) fn copies<T: DeserializeOwned>(layout: &Layout, disk: &dyn Disk, name: &str) -> Vec<T> {
    [layout.home()].into_iter().chain(layout.present_dirs(disk)).filter_map(|dir| read(disk, &dir.join(name)).ok()).collect()
}

pub fn load_identity(layout: &Layout, disk: &dyn Disk) -> anyhow::Result<NodeFile> {
    let is_own = |file: &NodeFile| (file.identity.cluster, file.identity.peer) == (layout.cluster, Peer::Node(layout.node()));
    let own = copies::<NodeFile>(layout, disk, IDENTITY).into_iter().filter(is_own);
    let file = sealing::newest(own, |file| &file.sealing).with_context(|| {
        format!("{} is missing or damaged; restore it, or {}", layout.home().join(IDENTITY).display(), crate::storage::REJOIN)
    })?;
    ensure!(
        !file.removed && !load_map(layout, disk).is_some_and(|map| map.is_removed(layout.node())),
        "this node was removed from its cluster; empty its data directories before it joins again; nothing was changed"
    );
    Ok(file)
}

pub fn load_map(layout: &Layout, disk: &dyn Disk) -> Option<ClusterMap> {
    copies::<ClusterMap>(layout, disk, MAP).into_iter().max_by_key(|map| map.version)
}

/// Whether a data directory has finished founding or joining a cluster.
pub fn is_member(dir: &Path) -> bool {
    matches!(layout::read(&RealDisk::new(), dir), Ok(Some(file)) if file.member.is_some() && file.state == layout::State::Ready)
}

/// Whether the node of a data directory has recorded its own removal.
pub fn was_removed(dir: &Path) -> bool {
    read::<NodeFile>(&RealDisk::new(), &dir.join(IDENTITY)).is_ok_and(|file| file.removed)
}

/// Writes a file to every directory of the node. The copy beside the metadata must succeed. Blocks.
pub fn store(layout: &Layout, disk: &RealDisk, name: &'static str, value: &impl Serialize) -> anyhow::Result<()> {
    let bytes = encode(value)?;
    let write = move |disk: &RealDisk, dir: &Path| match disk.read_small(&dir.join(name)) {
        Ok(Some(stored)) if stored == bytes => Ok(()),
        _ => disk.write_small(&dir.join(name), &bytes, 0o600),
    };
    write(disk, layout.home())?;
    let others = layout.dirs.iter().enumerate().filter(|(index, dir)| !layout.is_idle(*index) && *dir != layout.home());
    let (others, layout): (Vec<PathBuf>, _) = (others.map(|(_, dir)| dir.clone()).collect(), layout.clone());
    silent::ask(disk, &others, std::time::Duration::from_secs(2), move |disk, dir| {
        if matches!(layout::read(disk, dir), Ok(Some(file)) if layout.owns(&file))
            && let Err(e) = write(disk, dir)
        {
            tracing::warn!("{} keeps an older {name}: {e}", dir.display());
        }
    });
    Ok(())
}
