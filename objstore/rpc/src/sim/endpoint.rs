//! One simulated process and the path of its calls.

use super::{Direction, Envelope, SimNetwork, Trip};
use crate::dispatch::{self, Outcome, Router};
use crate::{Access, Authorizer, Caller, Channel, Error, Handler, IsQueued, Message, Network, Peer, Release, Service, Target};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::sleep;

pub(super) struct Process {
    address: String,
    router: Router,
    as_caller: Arc<Caller>,
    crashed: AtomicBool,
    running: Mutex<Vec<AbortHandle>>,
}

impl Process {
    pub fn new(address: &str, identity: Peer, release: Release, level: FormatLevel) -> Self {
        let router = Router::new(identity, CurrentLevel::new(level), Access::Allowed);
        let as_caller = Arc::new(Caller { release, address: Some(address.into()) });
        Self { address: address.into(), router, as_caller, crashed: AtomicBool::new(false), running: Mutex::default() }
    }

    pub fn crash(&self) {
        self.crashed.store(true, Ordering::Relaxed);
        self.running.lock().drain(..).for_each(|task| task.abort());
        self.router.clear();
    }

    fn has_crashed(&self) -> bool {
        self.crashed.load(Ordering::Relaxed)
    }
}

/// A simulated process's access to the network.
#[derive(Clone)]
pub struct Endpoint {
    pub(super) network: SimNetwork,
    pub(super) process: Arc<Process>,
}

impl Endpoint {
    /// Without an authorizer, every peer is allowed.
    pub fn set_authorizer(&self, authorizer: Authorizer) {
        self.process.router.set_authorizer(authorizer);
    }
}

impl Network for Endpoint {
    fn channel(&self, target: Target, service: Service) -> Arc<dyn Channel> {
        Arc::new(Link { network: self.network.clone(), caller: self.process.clone(), target, service })
    }

    fn serve(&self, service: Service, handler: Arc<dyn Handler>) {
        self.process.router.serve(service, handler);
    }

    fn level(&self) -> &CurrentLevel {
        &self.process.router.level
    }
}

#[derive(Clone)]
struct Link {
    network: SimNetwork,
    caller: Arc<Process>,
    target: Target,
    service: Service,
}

impl Channel for Link {
    fn call(&self, request: Message, timeout: Duration) -> BoxFuture<'_, Outcome> {
        self.call_while(request, timeout, &|_| false)
    }

    fn call_while<'a>(&'a self, request: Message, timeout: Duration, is_queued: IsQueued<'a>) -> BoxFuture<'a, Outcome> {
        Box::pin(async move {
            dispatch::check_request_size(dispatch::size(&request))?;
            if self.caller.has_crashed() {
                // A retry loop that never sleeps would stop the paused clock.
                sleep(timeout.min(Duration::from_millis(100))).await;
                return Err(Error::Unreachable(format!("{} has crashed", self.caller.address)));
            }
            let trip = self.send(&request, None);
            let exchange = tokio::spawn(self.clone().exchange(dispatch::aligned(request), trip));
            let reply = async {
                match exchange.await {
                    Ok(Some(outcome)) if !self.caller.has_crashed() => outcome,
                    _ => std::future::pending().await,
                }
            };
            let outcome = dispatch::within(timeout, is_queued, std::pin::pin!(reply)).await;
            // Otherwise a retry would hide the panic from the test.
            assert!(!self.network.0.lock().handler_panicked, "a handler on the simulated network panicked");
            outcome
                .unwrap_or_else(|timeout| Err(Error::OutcomeUnknown(format!("{} did not reply within {timeout:?}", self.target.address))))
        })
    }

    /// Only crashes and partitions affect it. The real transport usually has the answer from an open connection.
    fn release(&self, timeout: Duration) -> BoxFuture<'_, Result<Release, Error>> {
        Box::pin(async move {
            let (from, to) = (&self.caller.address, &self.target.address);
            let is_cut = |state: &super::State| from != to && (state.is_cut(from, to) || state.is_cut(to, from));
            if is_cut(&self.network.0.lock()) {
                sleep(timeout).await;
                return Err(Error::Unreachable(format!("could not connect to {to} within {timeout:?}")));
            }
            Ok(self.server()?.as_caller.release.clone())
        })
    }
}

impl Link {
    fn server(&self) -> Result<Arc<Process>, Error> {
        let server = self.network.0.lock().processes.get(&self.target.address).cloned();
        let server = server.ok_or_else(|| Error::Unreachable(format!("cannot connect to {}", self.target.address)))?;
        dispatch::check_target(&self.target, server.router.identity).map(|()| server)
    }

    fn send(&self, request: &Message, reply: Option<&Outcome>) -> Trip {
        let (caller, server) = (self.caller.address.as_str(), self.target.address.as_str());
        let (from, to, direction) = if reply.is_none() { (caller, server, Direction::Request) } else { (server, caller, Direction::Reply) };
        self.network.send(&Envelope { from, to, service: self.service, direction, request, reply })
    }

    /// Returns `None` if the request or the reply is lost.
    async fn exchange(self, request: Message, trip: Trip) -> Option<Outcome> {
        let repeat_after = if let Trip::Timed { repeat_after, .. } = trip { repeat_after } else { None };
        if !self.network.arrives(trip).await {
            return None;
        }
        let outcome = match self.start(request.clone()) {
            Ok(task) => {
                // Only an admitted request repeats, so the network's `Unreachable` still means that nothing ran.
                if let Some(delay) = repeat_after {
                    tokio::spawn(self.clone().repeat(request.clone(), delay));
                }
                self.finish(task).await
            }
            Err(error) => Err(error),
        };
        let trip = self.send(&request, Some(&outcome));
        self.network.arrives(trip).await.then(|| outcome.map(dispatch::aligned))
    }

    async fn repeat(self, request: Message, delay: Duration) {
        sleep(delay).await;
        if let Ok(task) = self.start(request) {
            self.network.0.lock().stats.duplicated += 1;
            let _ = self.finish(task).await;
        }
    }

    fn start(&self, request: Message) -> Result<JoinHandle<Outcome>, Error> {
        let (server, peer, caller) = (self.server()?, self.caller.router.identity, self.caller.as_caller.clone());
        self.caller.router.check_server(&self.target, &server.as_caller.release)?;
        let route = if Arc::ptr_eq(&server, &self.caller) {
            server.router.route(self.service)
        } else {
            server.router.admit(peer, &caller.release, self.service)
        }?;
        let task = route.runtime.clone().spawn(async move { route.handle(peer, caller, request).await });
        let mut running = server.running.lock();
        // Thousands of requests may be running, so the list is pruned only before it would grow.
        if running.len() == running.capacity() {
            running.retain(|task| !task.is_finished());
            let unfinished = running.len();
            running.reserve(unfinished);
        }
        running.push(task.abort_handle());
        Ok(task)
    }

    async fn finish(&self, task: JoinHandle<Outcome>) -> Outcome {
        task.await.unwrap_or_else(|error| {
            self.network.0.lock().handler_panicked |= error.is_panic();
            Err(Error::OutcomeUnknown(format!("lost the connection to {}", self.target.address)))
        })
    }
}
