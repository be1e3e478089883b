//! The `Relay` service: a metadata node passes session requests on to the leader, for a client that cannot reach it.
//!
//! The leader trusts a node to name the client, and treats the request as that client's own. A relay keeps no state per session.
//! It appends the client's [`Caller`] to the head, so that an upgrade sees the release of the client and not that of the relay.

use super::Server;
use crate::service::member::replica::Role;
use bytes::Bytes;
use holdfast_meta_client::remote::wire::{Relayed, SessionService};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::cluster::NodeId;
use holdfast_objstore_rpc::{Caller, Channel, Error, Handler, Message, Network, Peer, Service, Target};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The longest time that a client can make a relay wait.
const TIMEOUT_MAX: Duration = Duration::from_secs(32);

/// The node that probably leads, and its address.
type FindLeader = Box<dyn Fn() -> Option<(NodeId, String)> + Send + Sync>;

pub(crate) struct Relay {
    role: Arc<Told<Role>>,
    find_leader: FindLeader,
    network: Arc<dyn Network>,
    upstream: Mutex<Option<Upstream>>,
}

/// Leases have a connection of their own, so that a large call never delays a heartbeat.
struct Upstream {
    target: Target,
    lease: Arc<dyn Channel>,
    meta: Arc<dyn Channel>,
}

impl Relay {
    pub fn new(role: Arc<Told<Role>>, find_leader: FindLeader, network: Arc<dyn Network>) -> Relay {
        Relay { role, find_leader, network, upstream: Mutex::default() }
    }

    fn channel_to_leader(&self, service: SessionService) -> Result<Arc<dyn Channel>, Error> {
        let (node, address) = (self.find_leader)().ok_or_else(|| Error::Unreachable("the relay knows no leader".into()))?;
        let (target, mut upstream) = (Target { address, node: Some(node) }, self.upstream.lock());
        upstream.take_if(|upstream| upstream.target != target);
        let connect = || self.network.channel(target.clone(), Service::Relay);
        let upstream = upstream.get_or_insert_with(|| Upstream { target: target.clone(), lease: connect(), meta: connect() });
        Ok(if service == SessionService::Lease { upstream.lease.clone() } else { upstream.meta.clone() })
    }

    async fn pass_on(&self, head: Relayed, request: Bytes) -> Result<Message, Error> {
        let timeout = Duration::from_millis(head.timeout_ms.into()).min(TIMEOUT_MAX);
        let request = Message::new(&(head, &*Caller::current()), request)?;
        match self.channel_to_leader(head.service)?.call(request, timeout).await {
            // The leader has refused this node or this service. The client may still find another route.
            Err(Error::Refused(why)) => Err(Error::Unreachable(why)),
            reply => reply,
        }
    }
}

impl Handler for Relay {
    fn handle(&self, peer: Peer, request: Message) -> BoxFuture<'_, Result<Message, Error>> {
        Box::pin(async move {
            let head: Relayed = request.value().map_err(|error| Error::Refused(error.to_string()))?;
            let client = match (head.origin, peer) {
                (Some(_), Peer::Client(_) | Peer::Scoped(_)) => return Err(Error::Refused("only nodes may relay requests".into())),
                (Some(origin), Peer::Node(_)) => origin,
                (None, _) if self.role.get().service().is_some() => peer,
                (None, _) => return self.pass_on(Relayed { origin: Some(peer), ..head }, request.body).await,
            };
            let service = if head.service == SessionService::Lease { Service::Lease } else { Service::Meta };
            let caller = match head.origin {
                Some(_) => Arc::new(request.value::<(Relayed, Caller)>().map_err(|error| Error::Refused(error.to_string()))?.1),
                None => Caller::current(),
            };
            let server = Server { role: self.role.clone(), service };
            caller.scope(server.handle(client, Message::from_parts(request.body, Bytes::new()))).await
        })
    }
}
