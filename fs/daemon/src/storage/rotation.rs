//! The key file of `cluster rotate` and `--rotate-to`, and its installation in a node's directories.
//!
//! An installation is one atomic write beside the metadata, and the other copies follow. No key is ever dropped.
//! The leader's part of a rotation is in `meta/manager`.

use super::etcd;
use super::files::{self, NodeFile};
use super::sealing::{self, FIRST_GENERATION, SealingKeys};
use anyhow::{Context, bail, ensure};
use holdfast_objstore_base::disk::DiskError;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_host::credentials::{self, Credentials};
use holdfast_objstore_host::layout::{self, ClusterFile, Layout};
use holdfast_objstore_host::silent;
use holdfast_objstore_proto::cluster::NodeId;
use holdfast_objstore_rpc::Peer;
use holdfast_objstore_rpc::pki::Authority;
use holdfast_objstore_rpc::tls::TlsNetwork;
use serde::{Deserialize, Serialize};
use std::io::Read;
use std::path::Path;

/// With this many retired keys, a node's identity still fits into the 64 KiB that a block device has for it.
const ROTATIONS_MAX: u32 = 256;
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The fields are those of [`NodeFile`], so the identity of a rotated node serves as a key file too.
#[derive(Clone, Serialize, Deserialize)]
pub struct KeyFile {
    pub sealing: SealingKeys,
    /// It also names the cluster.
    pub authority: Authority,
    /// The CA may replace one whose sealing key is lost. No node stores this, so it lasts only while the file is given.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forced: bool,
}

impl KeyFile {
    /// New keys for the cluster of a data directory. Its process may be running. Writes nothing. Blocks.
    pub fn for_directory(data: &Path) -> anyhow::Result<KeyFile> {
        let Installed { cluster, keys } = Installed::read(data)?;
        KeyFile::after(cluster, keys.as_ref())
    }

    /// A single process without stored secrets has no `installed` keys.
    fn after(cluster: u128, installed: Option<&SealingKeys>) -> anyhow::Result<KeyFile> {
        let generation = installed.map_or(FIRST_GENERATION, |keys| keys.generation);
        ensure!(generation <= ROTATIONS_MAX, "the keys were rotated {ROTATIONS_MAX} times, which is the limit");

        let mut sealing = SealingKeys { generation: generation + 1, ..SealingKeys::generate() };
        installed.into_iter().for_each(|keys| sealing.retire(keys));
        Ok(KeyFile { sealing, authority: Authority::generate(cluster)?, forced: false })
    }

    pub fn read(path: &Path) -> anyhow::Result<KeyFile> {
        let name = path.display();
        let mut bytes = Vec::new();
        if let Err(error) = std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)) {
            let remedy = match error.kind() {
                std::io::ErrorKind::NotFound => "; if the rotation is over, remove the setting".into(),
                std::io::ErrorKind::PermissionDenied => format!("; run `chown {} {}` as root", crate::owner().uid, shell_word(path)),
                _ => String::new(),
            };
            bail!("cannot read the file of --rotate-to, {name}: {error}{remedy}; nothing was changed");
        }
        credentials::warn_if_shared(path);

        let parsed = KeyFile::parse(&bytes).and_then(|file| file.check_authority().map(|()| file));
        parsed
            .map_err(|why| anyhow::anyhow!("{name} is not an intact key file from `holdfast cluster rotate`: {why:#}; nothing was changed"))
    }

    /// Accepts the file as editors, terminals and Windows save it. Errors never quote it.
    pub fn parse(bytes: &[u8]) -> anyhow::Result<KeyFile> {
        let file: KeyFile = files::decode(bytes).or_else(|_| files::decode(without_decoration(bytes)?.as_bytes()))?;
        ensure!((FIRST_GENERATION + 1..=ROTATIONS_MAX + 1).contains(&file.sealing.generation), "it has the keys of no rotation");
        Ok(file)
    }

    /// A node that stored an unusable identity could not start again.
    fn check_authority(&self) -> anyhow::Result<()> {
        TlsNetwork::new(&self.authority.identity(Peer::Node(NodeId::FOUNDER))?)?;
        Ok(())
    }

    pub fn check_cluster(&self, cluster: u128) -> anyhow::Result<()> {
        ensure!(
            self.authority.cluster == cluster,
            "the file of --rotate-to belongs to another cluster ({:032x}) than this node ({cluster:032x}); nothing was changed",
            self.authority.cluster
        );
        Ok(())
    }

    /// False if these keys are installed already. Fails if they must not replace the installed ones.
    pub fn is_new(&self, installed: Option<&SealingKeys>) -> anyhow::Result<bool> {
        let given = &self.sealing;
        let Some(installed) = installed.filter(|installed| installed.generation >= given.generation) else { return Ok(true) };
        let remedy = match installed.generation == given.generation {
            true if installed.current == given.current => return Ok(false),
            true => "give every node the same file",
            false => "use the newest file, or remove the setting",
        };
        bail!("the file of --rotate-to has the keys of {given}, but this node has those of {installed}; {remedy}; nothing was changed")
    }

    /// The keys that replace `installed`. The file lacks a key that was created after it, or that came from a stray file.
    fn replace(&self, installed: Option<&SealingKeys>, root: &Credentials) -> SealingKeys {
        let mut keys = self.sealing.clone();
        installed.into_iter().for_each(|installed| keys.retire(installed));
        keys.mark_exposed(root);
        keys
    }

    /// A member's identity under these keys. It stays as it is if it has them.
    pub fn apply(&self, node: NodeFile) -> anyhow::Result<NodeFile> {
        self.check_cluster(node.identity.cluster)?;
        if !self.is_new(Some(&node.sealing))? {
            return Ok(node);
        }

        let identity = self.authority.identity(node.identity.peer)?;
        let sealing = self.replace(Some(&node.sealing), &node.keys);
        Ok(NodeFile { identity, authority: Some(self.authority.clone()), sealing, ..node })
    }

    /// Stores the keys in the locked directories. `root` is the content of the `credentials` file. Blocks.
    pub(crate) fn install(&self, layout: &Layout, disk: &RealDisk, etcd: Option<&etcd::Plan>, root: &Credentials) -> anyhow::Result<()> {
        if layout.member.is_some() {
            let node = self.apply(files::load_identity(layout, disk)?)?;
            return files::store(layout, disk, files::IDENTITY, &node).with_context(|| format!("cannot write {}", files::IDENTITY));
        }

        let installed = sealing::find(layout, disk, etcd)?;
        if self.is_new(installed.as_ref())? {
            sealing::store(layout, disk, &self.replace(installed.as_ref(), root))?;
        }
        Ok(())
    }

    /// Whether the node of a data directory has yet to take these keys. Blocks.
    pub(crate) fn is_pending_in(&self, data: &Path) -> anyhow::Result<bool> {
        let Installed { cluster, keys } = Installed::read(data)?;
        self.check_cluster(cluster)?;
        self.is_new(keys.as_ref())
    }
}

/// The bytes that [`files::encode`] wrote. They have no white space after their first line.
fn without_decoration(bytes: &[u8]) -> anyhow::Result<String> {
    let text = String::from_iter(credentials::decode(bytes).chars().filter(char::is_ascii_graphic));
    ensure!(!text.is_empty(), "it is empty");

    let (_, rest) = text.split_once("holdfast1").context("it lacks the line that begins with `holdfast 1`")?;
    let (checksum, rest) = rest.split_at_checked(8).context("it is incomplete")?;
    let (start, end) = rest.find('{').zip(rest.rfind('}')).filter(|(start, end)| start < end).context("it is incomplete")?;
    Ok(format!("holdfast 1 {checksum}\n{}", &rest[start..=end]))
}

/// What the directories of a node hold, read without their locks.
struct Installed {
    cluster: u128,
    keys: Option<SealingKeys>,
}

impl Installed {
    fn read(data: &Path) -> anyhow::Result<Installed> {
        let disk = RealDisk::new();
        let own = layout::read(&disk, data)?.with_context(|| {
            format!("{} is not a Holdfast data directory (it has no {}); run this command on a node", data.display(), layout::FILE)
        })?;
        let cluster = u128::from_str_radix(&own.cluster, 16).context("the cluster file has no valid id")?;

        let dirs = Vec::from_iter(own.dirs.iter().cloned().chain([layout::absolute(data)?]));
        let mut copies = Vec::new();
        for (dir, (file, keys)) in silent::ask(&disk, &dirs, silent::PATIENCE, move |disk, dir| read_copy(disk, dir, cluster)) {
            match file {
                Ok(Some(file)) if file.cluster == own.cluster && file.node() == own.node() => copies.push((file, keys)),
                Err(error) if error.downcast_ref::<DiskError>().is_some_and(DiskError::is_locked) => {
                    bail!("{} is encrypted and locked, and may have newer keys; run `holdfast disk unlock` first", dir.display())
                }
                _ => {}
            }
        }

        let is_member = own.member.is_some() || copies.iter().any(|(file, _)| file.member.is_some());
        let of_mode = |(_, keys): (ClusterFile, KeysInDirectory)| if is_member { keys.of_member } else { keys.of_single };
        let keys = sealing::newest(copies.into_iter().filter_map(of_mode), |keys| keys);
        ensure!(
            keys.is_some() || !is_member,
            "no directory of this node has a readable {}; run this as root, or on another node",
            files::IDENTITY
        );
        Ok(Installed { cluster, keys })
    }
}

struct KeysInDirectory {
    of_member: Option<SealingKeys>,
    of_single: Option<SealingKeys>,
}

fn read_copy(disk: &RealDisk, dir: &Path, cluster: u128) -> (anyhow::Result<Option<ClusterFile>>, KeysInDirectory) {
    let node = files::read::<NodeFile>(disk, &dir.join(files::IDENTITY)).ok().filter(|node| node.identity.cluster == cluster);
    let single = files::read::<(u128, SealingKeys)>(disk, &dir.join(files::SEALING)).ok().filter(|copy| copy.0 == cluster);
    (layout::read(disk, dir), KeysInDirectory { of_member: node.map(|node| node.sealing), of_single: single.map(|copy| copy.1) })
}

#[cfg(test)]
mod tests;
