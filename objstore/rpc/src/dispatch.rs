//! The checks that both networks apply between a caller and a handler.

use crate::{Access, Authorizer, Caller, Error, Handler, IsQueued, MESSAGE_BYTES_MAX, Message, Peer, Release, Service, Target};
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::exec;
use holdfast_objstore_base::level::CurrentLevel;
use holdfast_objstore_base::units::BLOCK;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

/// How often a call that has passed its timeout asks whether to wait on.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) type Outcome = Result<Message, Error>;

/// A handler and the runtime that runs it.
#[derive(Clone)]
pub(crate) struct Route {
    handler: Arc<dyn Handler>,
    pub runtime: Handle,
}

impl Route {
    pub async fn handle(&self, peer: Peer, caller: Arc<Caller>, request: Message) -> Outcome {
        // Without `background`, a small disk call would block the thread and every connection on it.
        let reply = exec::background(caller.scope(async { self.handler.handle(peer, request).await })).await?;
        match size(&reply) {
            0..=MESSAGE_BYTES_MAX => Ok(reply),
            bytes => Err(Error::OutcomeUnknown(format!("a reply of {bytes} bytes exceeds the limit of {MESSAGE_BYTES_MAX}"))),
        }
    }
}

/// The services of one process.
pub(crate) struct Router {
    pub identity: Peer,
    pub level: CurrentLevel,
    routes: RwLock<BTreeMap<Service, Route>>,
    authorizer: RwLock<Authorizer>,
}

impl Router {
    /// `initial` applies to every peer until an authorizer is set.
    pub fn new(identity: Peer, level: CurrentLevel, initial: Access) -> Self {
        Self { identity, level, routes: RwLock::default(), authorizer: RwLock::new(Arc::new(move |_, _| initial.clone())) }
    }

    // Replaced values are dropped outside the locks, because their destructors may use the network.
    pub fn serve(&self, service: Service, handler: Arc<dyn Handler>) {
        let _replaced = self.routes.write().insert(service, Route { handler, runtime: Handle::current() });
    }

    pub fn set_authorizer(&self, authorizer: Authorizer) {
        let _replaced = std::mem::replace(&mut *self.authorizer.write(), authorizer);
    }

    /// Drops the handlers and the authorizer, which usually hold references to the network.
    pub fn clear(&self) {
        let _replaced = std::mem::take(&mut *self.routes.write());
        self.set_authorizer(Arc::new(|_, _| Access::Unknown));
    }

    pub fn authorize(&self, peer: Peer, service: Service) -> Result<(), Error> {
        if matches!(service, Service::Raft | Service::Entries) && !matches!(peer, Peer::Node(_)) {
            return Err(Error::Refused("only nodes may use the Raft service".into()));
        }
        let authorizer = self.authorizer.read().clone();
        match authorizer(peer, service) {
            Access::Allowed => Ok(()),
            Access::Unknown => Err(Error::Unreachable(format!("{} does not know {peer} yet", self.identity))),
            Access::Denied(reason) => Err(Error::Refused(reason)),
        }
    }

    /// The route for a request from this process.
    pub fn route(&self, service: Service) -> Result<Route, Error> {
        let route = self.routes.read().get(&service).cloned();
        route.ok_or_else(|| Error::Unreachable(format!("{} is not running the {service:?} service", self.identity)))
    }

    /// The route for a request from another process.
    pub fn admit(&self, peer: Peer, release: &Release, service: Service) -> Result<Route, Error> {
        release.check(self.level.get()).map_err(Error::Refused)?;
        self.authorize(peer, service)?;
        self.route(service)
    }

    /// The failure is retryable, because the operator can restart that node with another release.
    pub fn check_server(&self, target: &Target, release: &Release) -> Result<(), Error> {
        release.check(self.level.get()).map_err(|why| Error::Unreachable(format!("{}: {why}", target.address)))
    }
}

/// Waits for a reply as [`Channel::call_while`](crate::Channel::call_while) describes. The error is the time that it has waited.
pub(crate) async fn within<F: Future>(timeout: Duration, is_queued: IsQueued<'_>, mut reply: Pin<&mut F>) -> Result<F::Output, Duration> {
    let begun = Instant::now();
    let mut limit = timeout;
    let mut waited = tokio::time::timeout(limit, reply.as_mut()).await;
    while waited.is_err() && is_queued(begun.elapsed()) {
        limit = begun.elapsed() + RECHECK_INTERVAL;
        waited = timeout_at(begun + limit, reply.as_mut()).await;
    }
    waited.map_err(|_| limit)
}

pub(crate) fn size(message: &Message) -> usize {
    message.head.len() + message.body.len()
}

pub(crate) fn check_request_size(bytes: usize) -> Result<(), Error> {
    if bytes > MESSAGE_BYTES_MAX {
        return Err(Error::Refused(format!("a request of {bytes} bytes exceeds the limit of {MESSAGE_BYTES_MAX}")));
    }
    Ok(())
}

/// A mismatch is retryable: a replacement node takes over an address while callers still have the old map.
pub(crate) fn check_target(target: &Target, found: Peer) -> Result<(), Error> {
    match target.node.map(Peer::Node) {
        Some(expected) if expected != found => Err(Error::Unreachable(format!("{} is {found}, not {expected}", target.address))),
        _ => Ok(()),
    }
}

/// Gives a message that passed no socket the alignment of a received one.
pub(crate) fn aligned(mut message: Message) -> Message {
    if !message.body.is_empty() && !message.body.as_ptr().addr().is_multiple_of(BLOCK) {
        message.body = AlignedBuf::copy_of(&message.body).freeze();
    }
    message
}
