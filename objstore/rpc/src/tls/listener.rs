//! Accepts connections, authenticates them, and hands each to the runtime of its service.
//!
//! Unauthenticated connections are limited in number and in time. At the limit, a new one evicts the oldest from the address that
//! has the most. Idle connections therefore cannot keep a peer out.

use super::frame::{self, Frame};
use super::threads::Threads;
use super::{GrpcStream, Probation, Shared, Socket, Stream, TRANSFER_BYTES, config, greeting, server};
use crate::{Caller, Error, Peer, Release, Service};
use socket2::{SockRef, TcpKeepalive};
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;

const UNAUTHENTICATED_MAX: usize = 256;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The lifetime of a gRPC connection without a member's certificate. A join may have to wait for an election.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The kernel closes a connection whose caller has acknowledged nothing for this long.
const DEAD_CALLER_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn run(shared: Arc<Shared>, listener: TcpListener, grpc: mpsc::Sender<GrpcStream>) {
    // Oldest first.
    let mut unauthenticated: Vec<(IpAddr, AbortHandle)> = Vec::new();
    let mut failing = false;

    loop {
        let accepted = listener.accept().await;
        unauthenticated.retain(|(_, task)| !task.is_finished());
        // `accept` usually fails for lack of file descriptors.
        if (accepted.is_err() || unauthenticated.len() >= UNAUTHENTICATED_MAX) && evict(&mut unauthenticated) {
            shared.metrics.handshakes_evicted.inc();
        }

        let was_failing = std::mem::replace(&mut failing, accepted.is_err());
        match accepted {
            Ok((tcp, remote)) => {
                let (shared, grpc) = (shared.clone(), grpc.clone());
                let task = tokio::spawn(shared.clone().until_shutdown(async move {
                    if let Err(error) = accept(&shared, tcp, remote, grpc).await {
                        shared.metrics.handshake_errors.inc();
                        tracing::debug!(%remote, %error, "rejected a connection");
                    }
                }));
                unauthenticated.push((remote.ip(), task.abort_handle()));
                // Handshakes advance before a burst of connections can evict them.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                if !was_failing {
                    tracing::warn!("cannot accept a cluster connection: {error}");
                }
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

fn evict(connections: &mut Vec<(IpAddr, AbortHandle)>) -> bool {
    let mut counts = HashMap::<IpAddr, usize>::new();
    for (address, _) in connections.iter() {
        *counts.entry(*address).or_default() += 1;
    }
    let most = counts.values().max();
    let Some(oldest) = connections.iter().position(|(address, _)| counts.get(address) == most) else { return false };
    connections.remove(oldest).1.abort();
    true
}

/// Returns when the connection is authenticated or closed.
async fn accept(shared: &Arc<Shared>, tcp: TcpStream, remote: SocketAddr, grpc: mpsc::Sender<GrpcStream>) -> io::Result<()> {
    let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
    super::socket::configure(&tcp)?;
    SockRef::from(&tcp).set_tcp_user_timeout(Some(DEAD_CALLER_TIMEOUT))?;
    SockRef::from(&tcp).set_tcp_keepalive(&TcpKeepalive::new().with_time(DEAD_CALLER_TIMEOUT).with_interval(Duration::from_secs(5)))?;
    // The socket has no buffer yet, so `move_to` loses no bytes.
    let handshake = TlsAcceptor::from(shared.server_config.clone()).accept(Socket::new(tcp, false));
    let mut stream = timeout_at(deadline, handshake).await??;
    stream.get_mut().1.set_buffer_limit(Some(TRANSFER_BYTES));
    let stream = Stream::from(stream);
    let peer = config::peer(shared.cluster, &stream);
    if stream.get_ref().1.alpn_protocol() == Some(config::ALPN_GRPC) {
        timeout(JOIN_TIMEOUT, accept_grpc(shared, GrpcStream { stream, peer, remote, probation: None }, grpc)).await?
    } else {
        timeout_at(deadline, accept_frames(shared, stream, peer, remote)).await?
    }
}

async fn accept_frames(shared: &Arc<Shared>, mut stream: Stream, peer: Option<Peer>, remote: SocketAddr) -> io::Result<()> {
    let Some(peer) = peer else {
        return refuse(stream, Error::Refused("a certificate from this cluster is required".into())).await;
    };

    let address = remote.ip().to_canonical().to_string();
    let admit = |(service, release): (Service, Release)| {
        // The caller's own log may be out of the operator's sight.
        if let Err(why) = release.check(shared.router.level.get())
            && shared.reported.lock().insert(peer)
        {
            tracing::warn!("refused {peer} on {address}: {why}");
        }
        Ok((service, shared.router.admit(peer, &release, service)?, release))
    };

    let (service, route, release) = match greeting::receive(&mut stream).await?.and_then(admit) {
        Ok(admitted) => admitted,
        Err(error) => return refuse(stream, error).await,
    };
    greeting::accept(&mut stream).await?;

    let caller = Arc::new(Caller { release, address: Some(address) });
    let thread = shared.threads.get().filter(|_| service == Service::Shard).and_then(Threads::for_incoming);
    let runtime = thread.or_else(|| shared.call_threads(service)?.next()).unwrap_or(route.runtime);
    move_to(&runtime, &mut stream)?;
    runtime.spawn(shared.clone().until_shutdown(server::run(shared.clone(), stream, peer, caller, service)));
    Ok(())
}

async fn refuse(mut stream: Stream, error: Error) -> io::Result<()> {
    frame::write(&mut stream, &mut vec![Frame::reply(0, Err(error.clone()))]).await?;
    stream.shutdown().await?;
    // Closing with unread input resets the connection, which could discard the refusal.
    let _ = tokio::io::copy(&mut stream.take(64 << 10), &mut tokio::io::sink()).await;
    Err(io::Error::other(error))
}

/// Registers the socket with `runtime`, so that its events no longer pass through the listener's thread.
fn move_to(runtime: &Handle, stream: &mut Stream) -> io::Result<()> {
    let _entered = runtime.enter();
    let tcp = TcpStream::from_std(duplicate_socket(stream)?)?;
    *stream.get_mut().0 = Socket::new(tcp, true);
    Ok(())
}

fn duplicate_socket(stream: &Stream) -> io::Result<std::net::TcpStream> {
    Ok(stream.get_ref().0.get_ref().as_fd().try_clone_to_owned()?.into())
}

/// Ends a connection that another task owns.
struct ShutdownOnDrop(Option<std::net::TcpStream>);

impl Drop for ShutdownOnDrop {
    fn drop(&mut self) {
        let _ = self.0.as_ref().map(|socket| socket.shutdown(Shutdown::Both));
    }
}

/// A connection from anyone but a member counts as unauthenticated until it passes its [`Probation`].
async fn accept_grpc(shared: &Shared, mut stream: GrpcStream, grpc: mpsc::Sender<GrpcStream>) -> io::Result<()> {
    let not_served = |_| io::Error::other("this node does not serve gRPC");
    if stream.peer.is_some_and(|peer| matches!(peer, Peer::Node(_)) && shared.router.authorize(peer, Service::Cluster).is_ok()) {
        return grpc.send(stream).await.map_err(not_served);
    }
    let mut shutdown = ShutdownOnDrop(Some(duplicate_socket(&stream.stream)?));
    let (pass, passed) = oneshot::channel();
    stream.probation = Some(Probation(pass));
    grpc.send(stream).await.map_err(not_served)?;
    if passed.await.is_ok() {
        shutdown.0 = None;
    }
    Ok(())
}
