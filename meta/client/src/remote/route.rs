//! The way to the leader: direct, or through another metadata node. A session can change its route at any time.

use super::wire::{LeaseRequest, Relayed, SessionService, Tenure};
use crate::{MetaError, MetaResult};
use bytes::Bytes;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_rpc::{Channel, Error, Message, Network, Service, Target};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Hop {
    pub target: Target,
    /// The target passes requests on to the node that it takes for the leader.
    pub relays: bool,
}

#[derive(Clone)]
pub(super) struct Route {
    pub hop: Hop,
    lease: Arc<dyn Channel>,
    meta: Arc<dyn Channel>,
}

impl Hop {
    fn channel(&self, network: &dyn Network, service: Service) -> Arc<dyn Channel> {
        network.channel(self.target.clone(), if self.relays { Service::Relay } else { service })
    }
}

impl Route {
    /// Connects only when it is used.
    pub fn new(network: &dyn Network, hop: Hop) -> Route {
        Route { lease: hop.channel(network, Service::Lease), meta: hop.channel(network, Service::Meta), hop }
    }

    /// A copy that shares only the connection for leases. An idle connection for calls could have died unnoticed.
    pub fn renewed(&self, network: &dyn Network) -> Route {
        Route { meta: self.hop.channel(network, Service::Meta), ..self.clone() }
    }

    pub async fn call(&self, service: SessionService, request: Message, timeout: Duration) -> Result<Message, Error> {
        let channel = if service == SessionService::Lease { &self.lease } else { &self.meta };
        if !self.hop.relays {
            return channel.call(request, timeout).await;
        }
        let head = Relayed { service, timeout_ms: timeout.as_millis() as u32, origin: None };
        channel.call(Message::new(&head, request.head)?, timeout).await
    }
}

#[derive(Clone)]
pub(super) struct Leader {
    pub tenure: Tenure,
    /// Shared by all clones.
    pub route: Arc<Told<Arc<Route>>>,
}

impl Leader {
    pub fn new(tenure: Tenure, route: Route) -> Leader {
        Leader { tenure, route: Arc::new(Told::new(Arc::new(route))) }
    }

    pub fn is_relayed(&self) -> bool {
        self.route.get().hop.relays
    }

    /// One attempt. A change of the route ends it.
    pub async fn call(&self, service: SessionService, request: Message, timeout: Duration) -> Result<Message, Error> {
        let route = self.route.get();
        tokio::select! {
            biased;
            reply = route.call(service, request, timeout) => reply,
            () = self.route.until(|now| (!Arc::ptr_eq(now, &route)).then_some(())) => Err(Error::OutcomeUnknown("the route changed".into())),
        }
    }

    /// One attempt. Transport failures become `NotLeader`, because only discovery can judge them.
    pub async fn ask<T: DeserializeOwned>(&self, request: &LeaseRequest, timeout: Duration) -> MetaResult<T> {
        let reply = async { self.call(SessionService::Lease, Message::new(request, Bytes::new())?, timeout).await?.value() };
        reply.await.unwrap_or(Err(MetaError::NotLeader))
    }
}
