//! The interface that the TLS transport and the simulated network implement.

use crate::Release;
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::checksum::block_crcs_in;
use holdfast_objstore_base::level::CurrentLevel;
use holdfast_objstore_proto::cluster::{NodeId, TokenId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// The limit on the head and body of one message together.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The most channels that may share a shard connection. See [`Channel::sibling`].
pub const SIBLINGS_MAX: u16 = 16;

/// A protocol. Each uses its own connections, so bulk data never delays a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Service {
    /// Raft votes, appends and snapshots. Nodes only.
    Raft,
    /// Client heartbeats and recalls.
    Lease,
    /// Metadata reads and commands.
    Meta,
    /// Shard reads and writes.
    Shard,
    /// The cluster map, node heartbeats and requests forwarded to the leader.
    Cluster,
    /// `Lease` and `Meta` requests of a client that cannot reach the leader itself.
    Relay,
    /// Raft appends, served on the thread of the log. Nodes only.
    Entries,
}

/// The authenticated sender of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Peer {
    Node(NodeId),
    Client(TokenId),
    /// A client whose token has a scope, which the cluster map holds.
    Scoped(TokenId),
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(id) => write!(f, "node {}", id.0),
            Self::Client(id) => write!(f, "client token {}", id.0),
            Self::Scoped(id) => write!(f, "scoped client token {}", id.0),
        }
    }
}

/// Whether a peer may use a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Access {
    Allowed,
    /// The local cluster map may be older than the peer. The caller gets [`Error::Unreachable`] and can retry.
    Unknown,
    /// The caller gets [`Error::Refused`] with this reason.
    Denied(String),
}

/// Checks each request from another process. It must not block.
pub type Authorizer = Arc<dyn Fn(Peer, Service) -> Access + Send + Sync>;

/// The receiver of a request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Target {
    /// `HOST:PORT`.
    pub address: String,
    /// The node that must answer at that address. `None` accepts any node of the cluster.
    pub node: Option<NodeId>,
}

/// A request or a reply.
#[derive(Debug, Clone, Default)]
pub struct Message {
    /// A postcard value that the protocol defines.
    pub head: Bytes,
    /// Bulk bytes. A received body is block-aligned in memory.
    pub body: Bytes,
    /// A large body as it arrived, with the block checksums that were computed while its bytes were in the processor's cache.
    pub(crate) received: Option<Arc<(Bytes, Vec<u32>)>>,
    /// See [`Message::holding`].
    pub(crate) _guard: Option<Arc<dyn Any + Send + Sync>>,
}

impl Eq for Message {}

impl PartialEq for Message {
    fn eq(&self, other: &Self) -> bool {
        self.head == other.head && self.body == other.body
    }
}

impl Message {
    /// A message whose head is already encoded.
    pub fn from_parts(head: Bytes, body: Bytes) -> Self {
        Self { head, body, received: None, _guard: None }
    }

    /// Keeps `guard` until the message is dropped. The transport drops a reply when the socket has taken it, or has closed.
    pub fn holding(self, guard: impl Any + Send + Sync) -> Self {
        Self { _guard: Some(Arc::new(guard)), ..self }
    }

    /// Whether `crcs` are the checksums of the body's blocks.
    pub fn body_matches(&self, crcs: &[u32]) -> bool {
        match self.received.as_deref() {
            Some((body, computed)) if std::ptr::eq(&body[..], &self.body[..]) => computed == crcs,
            _ => block_crcs_in(&self.body, 0..self.body.len()).eq(crcs.iter().copied()),
        }
    }

    pub fn new(head: &impl Serialize, body: Bytes) -> Result<Self, Error> {
        let head = postcard::to_vec(head).map_err(|e| Error::Refused(format!("cannot encode a message: {e}")))?;
        Ok(Self::from_parts(head.into(), body))
    }

    /// The value in the head. A malformed reply says nothing about its request, so the error is `OutcomeUnknown`.
    pub fn value<T: DeserializeOwned>(&self) -> Result<T, Error> {
        postcard::from_bytes(&self.head).map_err(|e| Error::OutcomeUnknown(format!("malformed message: {e}")))
    }
}

/// Why one attempt failed. It says nothing about earlier attempts of the same request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request was not delivered.
    #[error("{0}")]
    Unreachable(String),
    /// The request may have run, or may still run.
    #[error("{0}")]
    OutcomeUnknown(String),
    /// The request did not run, and a retry cannot help: wrong cluster, version, role or size, or a revoked identity.
    #[error("{0}")]
    Refused(String),
}

/// Whether the server's queue explains a wait of this length.
pub type IsQueued<'a> = &'a (dyn Fn(Duration) -> bool + Sync);

/// Calls to one service of one node, from any thread. A channel connects on demand and never resends a request.
pub trait Channel: Send + Sync + 'static {
    /// Cancel-safe. Concurrent calls run concurrently, in any order.
    fn call(&self, request: Message, timeout: Duration) -> BoxFuture<'_, Result<Message, Error>>;
    /// Like [`Channel::call`], but it waits beyond the timeout for as long as `is_queued` accepts the time since the start.
    fn call_while<'a>(&'a self, request: Message, timeout: Duration, is_queued: IsQueued<'a>) -> BoxFuture<'a, Result<Message, Error>> {
        let _ = is_queued;
        self.call(request, timeout)
    }
    /// The release of the node, which this connects to if necessary. The node may restart with an older release before the next call.
    /// That release then refuses a request that it cannot decode.
    fn release(&self, timeout: Duration) -> BoxFuture<'_, Result<Release, Error>>;
    /// Another shard channel on the same connection, with a flow control window of its own. `None` without connections.
    fn sibling(&self) -> Option<Arc<dyn Channel>> {
        None
    }
}

/// The server side of a service. The transport runs each request to completion, even if the caller disconnects.
///
/// A running request occupies part of its connection's window, so every wait in a handler needs a deadline.
pub trait Handler: Send + Sync + 'static {
    /// The caller receives an error unchanged. [`Caller::current`](crate::Caller::current) tells its release.
    fn handle(&self, peer: Peer, request: Message) -> BoxFuture<'_, Result<Message, Error>>;
}

/// What a TLS handshake finds at an address. It does not depend on whether the process there would serve the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Occupant {
    /// Nothing answers, or a process that is not of this cluster.
    Nobody,
    Peer(Peer),
    /// A node of this cluster from the other side of a rotation of the keys.
    OtherKeys,
    /// A server that ends the handshake before it shows a certificate. It may be another release.
    Unidentified,
}

/// One process's access to the cluster network.
pub trait Network: Send + Sync + 'static {
    /// Each channel has its own connection. The connection runs on the runtime of the call that opens it.
    fn channel(&self, target: Target, service: Service) -> Arc<dyn Channel>;
    /// A guard asks this before it takes a failed call for an absent node. Only the real network can tell.
    fn occupant(&self, _address: String, _timeout: Duration) -> BoxFuture<'_, Occupant> {
        Box::pin(std::future::ready(Occupant::Nobody))
    }
    /// Threads without a frontend, for work that moves much data over the network.
    fn threads(&self) -> Vec<Handle> {
        Vec::new()
    }
    /// One sample of whether the link limits a client's shard requests. A network without sockets cannot rule it out.
    fn is_link_full(&self) -> bool {
        true
    }
    /// Serves `service` on the calling runtime, in place of any earlier handler. Until then its callers get `Unreachable`.
    fn serve(&self, service: Service, handler: Arc<dyn Handler>);
    /// The cluster's format level, as far as this process knows. No request passes to or from a release that does not support it.
    fn level(&self) -> &CurrentLevel;
}
