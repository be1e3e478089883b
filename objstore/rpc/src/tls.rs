//! The real network: multiplexed calls over TLS 1.3 with mutual authentication. `docs/dev/formats/network.md` specifies the protocol.
//!
//! One port carries frames and gRPC, selected by ALPN. No frame is read from a peer without a verified certificate.

mod channel;
mod client;
pub(crate) mod config;
mod dial;
pub(crate) mod frame;
pub(crate) mod greeting;
mod grpc;
mod listener;
mod metrics;
mod server;
mod socket;
mod threads;
mod uplink;
mod window;

pub use grpc::{GrpcStream, Probation, connect_grpc};
pub use metrics::Metrics;

use crate::dispatch::{Outcome, Route, Router};
use crate::pki::{self, Identity};
use crate::{Access, Authorizer, Caller, Channel, Error, Handler, Message, Network, Occupant, Peer, Service, Target};
use futures::FutureExt;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use parking_lot::Mutex;
use socket::Socket;
use std::collections::BTreeSet;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

/// A server with no reply to send pings at this interval.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The most ciphertext per system call. It holds the two shards that a host gets of a 1 MiB write at 4+2, with their headers.
/// It also fits the L2 cache between the cipher and the kernel's copy.
const TRANSFER_BYTES: usize = 528 << 10;
/// The most frames that share one write.
const BATCH_FRAMES_MAX: usize = 64;

type Stream = tokio_rustls::TlsStream<Socket>;

/// The state that a network shares with its channels and connections.
struct Shared {
    cluster: u128,
    router: Router,
    /// This process, as the sender of the calls that skip the socket.
    local: Arc<Caller>,
    client_config: Arc<rustls::ClientConfig>,
    server_config: Arc<rustls::ServerConfig>,
    /// The peers whose release has been reported as unfit. They retry several times a second.
    reported: Mutex<BTreeSet<Peer>>,
    advertised: OnceLock<String>,
    threads: OnceLock<threads::Threads>,
    /// They receive and answer the `Meta` calls. Leases stay on the thread of their service, and neither waits behind file data.
    call_threads: OnceLock<threads::Threads>,
    uplink: uplink::Uplink,
    stopped: watch::Sender<bool>,
    metrics: Metrics,
}

impl Shared {
    fn call_threads(&self, service: Service) -> Option<&threads::Threads> {
        self.call_threads.get().filter(|_| service == Service::Meta)
    }

    async fn until_shutdown(self: Arc<Self>, work: impl Future<Output = ()>) {
        let mut stopped = self.stopped.subscribe();
        tokio::select! {
            _ = stopped.wait_for(|stopped| *stopped) => {}
            () = work => {}
        }
    }
}

/// Runs a handler. The caller gets a reply even if the handler panics.
async fn run_handler(route: &Route, peer: Peer, caller: Arc<Caller>, request: Message) -> Outcome {
    let outcome = AssertUnwindSafe(route.handle(peer, caller, request)).catch_unwind().await;
    outcome.unwrap_or_else(|_| Err(Error::OutcomeUnknown("the request caused an internal error; see the node's log".into())))
}

pub struct TlsNetwork(Arc<Shared>);

impl TlsNetwork {
    /// Fails unless the identity's key, certificate, CA and name belong together.
    pub fn new(identity: &Identity) -> Result<Arc<Self>, pki::Error> {
        Self::at_level(identity, CurrentLevel::new(FormatLevel::OLDEST_SERVED))
    }

    /// Like [`TlsNetwork::new`], for a process that has stored the cluster's format level.
    pub fn at_level(identity: &Identity, level: CurrentLevel) -> Result<Arc<Self>, pki::Error> {
        Ok(Arc::new(Self(Arc::new(Shared {
            cluster: identity.cluster,
            router: Router::new(identity.peer, level, Access::Unknown),
            local: Caller::local(),
            client_config: config::client(&identity.ca, Some(identity), &[config::ALPN_FRAMES])?,
            server_config: config::server(identity)?,
            reported: Mutex::default(),
            advertised: OnceLock::new(),
            threads: OnceLock::new(),
            call_threads: OnceLock::new(),
            uplink: Default::default(),
            stopped: watch::Sender::new(false),
            metrics: Metrics::default(),
        }))))
    }

    /// Without an authorizer, every other process is [`Access::Unknown`].
    pub fn set_authorizer(&self, authorizer: Authorizer) {
        self.0.router.set_authorizer(authorizer);
    }

    /// Starts `count` threads that share later incoming shard connections with the service's own. See also [`Network::threads`].
    pub async fn start_threads(&self, count: usize) -> io::Result<()> {
        let threads = threads::Threads::start("shards", count).await?;
        self.0.threads.set(threads).map_err(|_| io::Error::other("the network already has its threads"))
    }

    /// Starts `count` threads that take the `Meta` calls off the thread of their service. Call it before [`Self::listen`].
    pub async fn start_call_threads(&self, count: usize) -> io::Result<()> {
        let threads = threads::Threads::start("meta-calls", count).await?;
        self.0.call_threads.set(threads).map_err(|_| io::Error::other("the network already has its threads"))
    }

    /// Accepts connections on the calling runtime, and yields those that use gRPC. Calls to `advertised` skip the socket.
    pub fn listen(&self, listener: std::net::TcpListener, advertised: &str) -> io::Result<mpsc::Receiver<GrpcStream>> {
        listener.set_nonblocking(true)?;
        // All clients reconnect at once after a failover. A connection that misses the backlog waits for a retransmission.
        socket2::SockRef::from(&listener).listen(4096)?;
        let listener = TcpListener::from_std(listener)?;
        self.0.advertised.get_or_init(|| advertised.into());
        let (grpc, streams) = mpsc::channel(16);
        tokio::spawn(self.0.clone().until_shutdown(listener::run(self.0.clone(), listener, grpc)));
        Ok(streams)
    }

    /// Closes the listener and the accepted frame connections, and drops the handlers. Calls to other nodes still work.
    pub fn shutdown(&self) {
        self.0.stopped.send_replace(true);
        self.0.router.clear();
    }

    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }
}

impl Network for TlsNetwork {
    fn channel(&self, target: Target, service: Service) -> Arc<dyn Channel> {
        Arc::new(channel::TlsChannel::new(self.0.clone(), target, service))
    }

    fn occupant(&self, address: String, timeout: Duration) -> BoxFuture<'_, Occupant> {
        Box::pin(async move {
            let found = dial::occupant(&address, self.0.cluster, self.0.client_config.clone());
            tokio::time::timeout(timeout, found).await.unwrap_or(Occupant::Nobody)
        })
    }

    fn threads(&self) -> Vec<Handle> {
        self.0.threads.get().map(threads::Threads::runtimes).unwrap_or_default()
    }

    fn is_link_full(&self) -> bool {
        self.0.uplink.is_full()
    }

    fn serve(&self, service: Service, handler: Arc<dyn Handler>) {
        self.0.router.serve(service, handler);
    }

    fn level(&self) -> &CurrentLevel {
        &self.0.router.level
    }
}
