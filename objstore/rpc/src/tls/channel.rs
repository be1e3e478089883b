//! A channel: call timeouts, reconnection, and the shortcut to the process's own handlers.

use super::client::Connection;
use super::threads::Threads;
use super::window::Window;
use super::{Shared, run_handler};
use crate::dispatch::{self, Outcome};
use crate::{Channel, Error, IsQueued, Message, Peer, Release, Service, Target, ThreadNumbers};
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_base::{BoxFuture, request};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The least time between two connection attempts of a channel. It bounds the handshakes that a retry loop can cause.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(50);
/// An unused connection is closed after this long, because the server would keep its buffers and ping it every second.
const IDLE_MAX: Duration = Duration::from_secs(20);

pub struct TlsChannel {
    shared: Arc<Shared>,
    target: Target,
    service: Service,
    /// A closed connection returns its credit, so one window serves all of the channel's connections.
    window: Window,
    /// Shared with the channel's siblings.
    connection: Arc<Mutex<Connections>>,
}

/// A `Meta` channel has a connection for each calling thread, so that no single thread encrypts all calls. Others have one.
#[derive(Default)]
struct Connections {
    threads: ThreadNumbers,
    open: BTreeMap<usize, Open>,
}

struct Open {
    /// Each call holds a reference, which it takes under the lock.
    connection: Arc<Connection>,
    used_at: Instant,
}

/// Ends when `watched` is no longer the connection of `thread`.
async fn close_when_idle(connections: Weak<Mutex<Connections>>, thread: usize, watched: Weak<Connection>) -> Option<()> {
    let mut check_at = Instant::now() + IDLE_MAX;
    loop {
        tokio::time::sleep_until(check_at).await;
        let connections = connections.upgrade()?;
        let mut connections = connections.lock();
        let open = connections.open.get(&thread).filter(|open| Arc::as_ptr(&open.connection) == watched.as_ptr())?;

        let has_calls = Arc::strong_count(&open.connection) > 1;
        check_at = if has_calls { Instant::now() } else { open.used_at } + IDLE_MAX;
        if check_at <= Instant::now() {
            return connections.open.remove(&thread).map(drop);
        }
    }
}

impl Channel for TlsChannel {
    fn call(&self, request: Message, timeout: Duration) -> BoxFuture<'_, Outcome> {
        self.call_while(request, timeout, &|_| false)
    }

    fn call_while<'a>(&'a self, request: Message, timeout: Duration, is_queued: IsQueued<'a>) -> BoxFuture<'a, Outcome> {
        Box::pin(async move {
            let (metrics, address) = (&self.shared.metrics, &self.target.address);
            metrics.calls.inc();
            let mut sent = false;
            let result = dispatch::within(timeout, is_queued, pin!(self.exchange(request, &mut sent))).await;
            let outcome = result.unwrap_or_else(|timeout| {
                metrics.call_timeouts.inc();
                Err(if sent {
                    Error::OutcomeUnknown(format!("{address} did not reply within {timeout:?}"))
                } else {
                    Error::Unreachable(format!("could not send to {address} within {timeout:?}"))
                })
            });
            metrics.call_errors.inc_by(u64::from(outcome.is_err()));
            outcome
        })
    }

    fn release(&self, timeout: Duration) -> BoxFuture<'_, Result<Release, Error>> {
        Box::pin(async move {
            if self.is_local() {
                return Ok(Release::current());
            }
            let connection = self.connection();
            match tokio::time::timeout(timeout, connection.established()).await {
                Ok(release) => release.map(Arc::unwrap_or_clone),
                Err(_) => Err(Error::Unreachable(format!("could not connect to {} within {timeout:?}", self.target.address))),
            }
        })
    }

    fn sibling(&self) -> Option<Arc<dyn Channel>> {
        let sibling = Self { connection: self.connection.clone(), ..Self::new(self.shared.clone(), self.target.clone(), self.service) };
        (self.service == Service::Shard).then(|| Arc::new(sibling) as Arc<dyn Channel>)
    }
}

impl TlsChannel {
    pub(super) fn new(shared: Arc<Shared>, target: Target, service: Service) -> Self {
        Self { shared, target, service, window: Window::new(service), connection: Arc::default() }
    }

    /// Sets `sent` as soon as the request might run.
    async fn exchange(&self, request: Message, sent: &mut bool) -> Outcome {
        let bytes = dispatch::size(&request);
        dispatch::check_request_size(bytes)?;
        let credit = self.window.acquire(bytes).await;

        if !self.is_local() {
            let connection = self.connection();
            let release = connection.established().await?;
            self.shared.router.check_server(&self.target, &release)?;
            *sent = true;
            return connection.call(request, credit).await;
        }

        let (route, peer, caller) = (self.shared.router.route(self.service)?, self.shared.router.identity, self.shared.local.clone());
        *sent = true;
        let runtime = self.shared.call_threads(self.service).and_then(Threads::next).unwrap_or_else(|| route.runtime.clone());
        let handling = async move {
            let _credit = credit;
            run_handler(&route, peer, caller, dispatch::aligned(request)).await.map(dispatch::aligned)
        };

        // Any thread can serve a shard request.
        if self.service == Service::Shard {
            return Detach::new(&runtime, handling).await;
        }
        let task = runtime.spawn(request::inherit(handling));
        task.await.unwrap_or_else(|_| Err(Error::OutcomeUnknown(format!("the {:?} service has stopped", self.service))))
    }

    fn is_local(&self) -> bool {
        match self.target.node {
            Some(node) => Peer::Node(node) == self.shared.router.identity,
            None => self.shared.advertised.get() == Some(&self.target.address),
        }
    }

    fn connection(&self) -> Arc<Connection> {
        let mut current = self.connection.lock();
        let thread = if self.service == Service::Meta { current.threads.of_caller() } else { 0 };
        let now = Instant::now();
        let start = match current.open.get_mut(&thread) {
            Some(open) if !open.connection.is_closed() => {
                open.used_at = now;
                return open.connection.clone();
            }
            Some(closed) => now.max(closed.connection.start + RECONNECT_INTERVAL),
            None => now,
        };

        let connection = Arc::new(Connection::open(self.shared.clone(), self.target.clone(), self.service, start));
        current.open.insert(thread, Open { connection: connection.clone(), used_at: now });

        // An election must not wait for handshakes.
        if !matches!(self.service, Service::Raft | Service::Entries) {
            tokio::spawn(close_when_idle(Arc::downgrade(&self.connection), thread, Arc::downgrade(&connection)));
        }
        connection
    }
}
