//! The cluster map: the nodes and OSDs of a networked cluster.
//!
//! The map is replicated state and holds no secret. Every node and client keeps a copy. [`Secrets`] are stored beside it.

use crate::scope::Scope;
use crate::{Code, DeviceId, OsdId};
use serde::{Deserialize, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// A cluster member, and its Raft id. The founding node is 1. Ids are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

/// A failure domain. Nodes with the same host name share one. The founding node's host is 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HostId(pub u32);

/// A node token, a client token or an admin token. The id is not secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TokenId(pub u64);

/// A period of leadership. A later leader has a greater term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Term {
    pub number: u64,
    /// The leader's node id. openraft can elect several leaders with one term number, in the order of their ids.
    pub leader: u64,
}

impl NodeId {
    pub const FOUNDER: NodeId = NodeId(1);
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node.{}", self.0)
    }
}

/// Orders copies of the map. A recovery can lose epochs, but it raises the incarnation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MapVersion {
    pub incarnation: u32,
    /// Grows with every change. A map at epoch 0 has not been committed.
    pub epoch: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMap {
    pub version: MapVersion,
    /// The code of new buckets.
    pub code: Code,
    /// The number of voters that the operator chose. `None` lets the leader choose.
    pub voters_wanted: Option<u8>,
    /// How long an OSD may be down before it is marked out.
    pub rebuild_after_ms: u64,
    pub nodes: BTreeMap<NodeId, NodeEntry>,
    pub osds: BTreeMap<OsdId, OsdEntry>,
    pub tokens: BTreeMap<TokenId, TokenEntry>,
    /// The lowest unused ids. A lower id without an entry was removed.
    pub next_node: u64,
    pub next_osd: u32,
    pub next_token: u64,
}

/// A node without roles can still run a gateway or a mount.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    pub meta: bool,
    pub osd: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    pub host: String,
    pub host_id: HostId,
    /// `HOST:PORT`.
    pub address: String,
    pub roles: Roles,
    pub state: NodeState,
    /// The node is being drained and will then be removed.
    pub leaving: bool,
    /// A copy of the Raft membership, which it may trail.
    pub voter: bool,
    /// Identifies the join request, so that a repeated request finds this entry.
    /// Nothing needs that once the node has run, so [`ClusterMap::replace_replica`] reuses the field. The map's encoding cannot grow.
    pub join_key: [u8; 32],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// Admitted, but it has sent no heartbeat yet.
    Joining,
    Up,
    Down,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OsdEntry {
    pub node: NodeId,
    /// Comparable only within one host.
    pub device: DeviceId,
    pub state: OsdState,
    pub health: OsdHealth,
}

/// An OSD's membership, which the operator controls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OsdState {
    /// The id is assigned, but its node has not reported the OSD yet.
    Reserved,
    In,
    Draining,
    /// The last step before removal: no new stripe record may rely on the OSD.
    Sealed,
}

/// An OSD's availability, which the leader derives from heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OsdHealth {
    Up,
    /// Unavailable, but expected back with its shards.
    Down,
    /// Unavailable, and its shards are rebuilt elsewhere.
    Out,
}

impl OsdEntry {
    /// Whether the OSD gets no new shards and repair moves its shards elsewhere.
    pub fn is_leaving(&self) -> bool {
        self.state != OsdState::In || self.health == OsdHealth::Out
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenEntry {
    pub kind: TokenKind,
    /// The operator's label. It may be empty.
    pub name: String,
    /// Wall-clock nanoseconds.
    pub created_ns: u64,
    /// Node tokens and admin tokens expire, and scoped tokens may.
    pub expires_ns: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenKind {
    Node,
    Client,
    /// A client token with limits.
    Scoped {
        scope: Arc<Scope>,
        /// The leader sets this by its clock, so a wrong clock on another node ends no mount.
        expired: bool,
    },
    /// A token for the administration API.
    Admin(AdminRights),
    /// An admin token that can only obtain the tokens of mounts, for a Kubernetes node plugin.
    MountsOnly(AdminRights),
    /// An admin token that can only pull the buckets with these names to another cluster.
    Replica(Vec<String>),
    /// A scoped token whose mounts refuse changes by uid 0.
    RootSquash {
        scope: Arc<Scope>,
        expired: bool,
    },
}

/// The limits of an admin token. They never change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminRights {
    /// Only the buckets whose names start with this, and nothing that concerns the whole cluster.
    pub prefix: Option<String>,
    pub read_only: bool,
}

impl AdminRights {
    /// A prefix is the start of a bucket name, so it never matches the cluster's own buckets, which start with a dot.
    pub fn validate(&self) -> Result<(), String> {
        let Some(prefix) = &self.prefix else { return Ok(()) };
        let is_allowed = |(at, byte): (usize, u8)| byte.is_ascii_lowercase() || byte.is_ascii_digit() || (at > 0 && b".-".contains(&byte));
        if (1..=63).contains(&prefix.len()) && prefix.bytes().enumerate().all(is_allowed) {
            return Ok(());
        }
        Err("a prefix is the start of a bucket name: 1 to 63 lower-case letters, digits, dots and hyphens, such as k8s-".into())
    }
}

impl fmt::Display for AdminRights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let access = if self.read_only { "ro" } else { "rw" };
        match &self.prefix {
            Some(prefix) => write!(f, "{access}:{prefix}*"),
            None => write!(f, "{access}:cluster"),
        }
    }
}

impl TokenEntry {
    pub fn scope(&self) -> Option<&Arc<Scope>> {
        if let TokenKind::Scoped { scope, .. } | TokenKind::RootSquash { scope, .. } = &self.kind { Some(scope) } else { None }
    }

    pub fn admin_rights(&self) -> Option<&AdminRights> {
        static READ_ONLY: AdminRights = AdminRights { prefix: None, read_only: true };
        match &self.kind {
            TokenKind::Admin(rights) | TokenKind::MountsOnly(rights) => Some(rights),
            TokenKind::Replica(_) => Some(&READ_ONLY),
            TokenKind::Node | TokenKind::Client | TokenKind::Scoped { .. } | TokenKind::RootSquash { .. } => None,
        }
    }

    /// The buckets of a replica token, which allows nothing else.
    pub fn replicated_buckets(&self) -> Option<&[String]> {
        if let TokenKind::Replica(buckets) = &self.kind { Some(buckets) } else { None }
    }

    pub fn is_mounts_only(&self) -> bool {
        matches!(self.kind, TokenKind::MountsOnly(_))
    }

    pub fn squashes_root(&self) -> bool {
        matches!(self.kind, TokenKind::RootSquash { .. })
    }

    /// Whether it is a scoped token that has expired.
    pub fn has_expired(&self) -> bool {
        matches!(self.kind, TokenKind::Scoped { expired: true, .. } | TokenKind::RootSquash { expired: true, .. })
    }
}

/// Begins a `join_key` that holds a map version instead of a hash.
const REPLACED: &[u8; 20] = b"replica replaced at ";

impl ClusterMap {
    /// A map without members, older than every committed map.
    pub fn empty(code: Code) -> ClusterMap {
        ClusterMap {
            version: MapVersion::default(),
            code,
            voters_wanted: None,
            // Long enough for a host to reboot.
            rebuild_after_ms: 600_000,
            nodes: BTreeMap::new(),
            osds: BTreeMap::new(),
            tokens: BTreeMap::new(),
            next_node: NodeId::FOUNDER.0,
            next_osd: 0,
            next_token: 1,
        }
    }

    /// False for a node that joined after this copy of the map was made.
    pub fn is_removed(&self, node: NodeId) -> bool {
        node.0 < self.next_node && !self.nodes.contains_key(&node)
    }

    /// False for a token that was created after this copy of the map was made.
    pub fn is_revoked(&self, token: TokenId) -> bool {
        token.0 < self.next_token && !self.tokens.contains_key(&token)
    }

    /// `None` unless this copy of the map has the token as scoped and valid.
    pub fn scope_of(&self, token: TokenId) -> Option<&Arc<Scope>> {
        self.tokens.get(&token).filter(|entry| !entry.has_expired())?.scope()
    }

    /// Records that the node's replicas from before the next version of the map must never vote again.
    pub fn replace_replica(&mut self, node: NodeId) {
        let key = [&REPLACED[..], &self.version.incarnation.to_le_bytes(), &(self.version.epoch + 1).to_le_bytes()].concat();
        self.nodes.entry(node).and_modify(|entry| entry.join_key.copy_from_slice(&key));
    }

    /// Whether the replica that the node began at the version `began` was replaced. A recovery may choose any replica, so it ends this.
    pub fn has_replaced(&self, node: NodeId, began: MapVersion) -> bool {
        let replaced_at = || {
            let (incarnation, epoch) = self.nodes.get(&node)?.join_key.strip_prefix(REPLACED)?.split_first_chunk()?;
            Some(MapVersion { incarnation: u32::from_le_bytes(*incarnation), epoch: u64::from_le_bytes(epoch.try_into().ok()?) })
        };
        replaced_at().is_some_and(|at| at.incarnation == self.version.incarnation && began < at)
    }

    pub fn osds_of(&self, node: NodeId) -> Vec<OsdId> {
        self.osds.iter().filter(|(_, osd)| osd.node == node).map(|(id, _)| *id).collect()
    }

    /// The first inconsistency in the map, if it has one.
    pub fn validate(&self) -> Result<(), String> {
        if let Some(id) = self.nodes.keys().find(|id| id.0 >= self.next_node) {
            return Err(format!("{id} has an unassigned id"));
        }
        if let Some(id) = self.tokens.keys().find(|id| id.0 >= self.next_token) {
            return Err(format!("token {} has an unassigned id", id.0));
        }
        self.tokens.values().filter_map(TokenEntry::scope).try_for_each(|scope| scope.validate())?;
        self.tokens.values().filter_map(TokenEntry::admin_rights).try_for_each(AdminRights::validate)?;
        for (id, osd) in &self.osds {
            if u32::from(id.0) >= self.next_osd {
                return Err(format!("{id} has an unassigned id"));
            }
            if !self.nodes.contains_key(&osd.node) {
                return Err(format!("{id} belongs to {}, which is not a member", osd.node));
            }
        }
        self.code.to_string().parse::<Code>().map(drop)
    }
}

/// Replicated state that only nodes may read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secrets {
    /// The certificate authority with its private key.
    pub authority: Secret,
    pub s3_keys: Secret,
    pub token_hashes: BTreeMap<TokenId, Secret>,
}

/// Bytes that are redacted in debug output and in text formats such as JSON.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub Vec<u8>);

const REDACTED: &str = "(secret)";

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { serializer.serialize_str(REDACTED) } else { self.0.serialize(serializer) }
    }
}

/// Replaces the map if the stored one has the version `previous`, so a repeated or late update changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapUpdate {
    /// The default version stands for a state without a map.
    pub previous: MapVersion,
    pub map: ClusterMap,
    /// `None` keeps the stored secrets.
    pub secrets: Option<Secrets>,
}
