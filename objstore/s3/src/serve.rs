//! HTTP/1.1 on a listening socket: connections bounded, slow headers timed out, requests drained at the end.
//!
//! One thread accepts. It gives each connection to the thread with the fewest, where the connection and its disk calls stay.

use crate::access_log::{AccessLog, Logged};
use crate::auth::Keys;
use crate::door::Door;
use crate::http::Frontend;
use crate::http::client::Client;
use crate::http::console::{self, Console};
use crate::http::socket::Socket;
use crate::network::Network;
use futures::FutureExt;
use holdfast_objstore_base::BoxFuture;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio_rustls::{TlsAcceptor, rustls};

/// A client that has not sent its headers by then is dropped.
const HEADERS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long requests in flight may take to end once the door closes: a client that stalls must not hold up the end of the process.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection on which nothing was heard for so long is probed.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(30);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);
/// A peer that has not acknowledged, or not taken, what was sent to it by then is gone.
const PEER_TIMEOUT: Duration = Duration::from_secs(60);
/// Headers of one request, at most. The 2 KB of user metadata may come as many small entries.
const HEADERS_MAX: usize = 1024;
/// Unsent bytes that the kernel buffers for one connection. Without a limit it takes several MiB for every slow reader.
const UNSENT_BYTES_MAX: libc::c_int = 256 << 10;

pub struct ServerOptions {
    pub keys: Keys,
    pub tls: Option<Arc<rustls::ServerConfig>>,
    pub access_log: Option<AccessLog>,
    /// Lower-case domains whose subdomains name buckets.
    pub domains: Vec<String>,
    /// Peers whose `X-Forwarded-For` and `X-Forwarded-Proto` count.
    pub trusted_proxies: Vec<Network>,
    /// Multipart uploads that receive no part for this long are aborted.
    pub upload_expiry: Option<Duration>,
    /// Single-threaded runtimes that serve connections beside the calling one. They must outlive [`Server::serve`].
    pub workers: Vec<Handle>,
}

/// The state that all connections share.
struct Shared {
    door: Door,
    frontend: Frontend,
    tls: Option<TlsAcceptor>,
    access_log: Option<AccessLog>,
    trusted_proxies: Vec<Network>,
}

/// A bound address that does not serve yet.
pub struct Server {
    listener: TcpListener,
    console: Option<(TcpListener, Arc<dyn Console>)>,
}

/// Takes the address. Needs a runtime: call it on the one that will serve.
pub fn bind(socket: std::net::TcpListener) -> std::io::Result<Server> {
    Ok(Server { listener: listen(socket)?, console: None })
}

fn listen(socket: std::net::TcpListener) -> std::io::Result<TcpListener> {
    socket.set_nonblocking(true)?;
    // With a short backlog a burst of clients makes the next one wait for a retransmission. The kernel caps this at somaxconn.
    // SAFETY: the descriptor belongs to `socket`, and `listen` takes no pointers.
    if unsafe { libc::listen(socket.as_raw_fd(), libc::c_int::MAX) } != 0 {
        return Err(std::io::Error::last_os_error());
    }
    TcpListener::from_std(socket)
}

impl Server {
    pub fn address(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Adds the console's port. It shares the certificate, the limits, the trusted proxies and the access log.
    pub fn with_console(self, socket: std::net::TcpListener, console: Arc<dyn Console>) -> std::io::Result<Server> {
        Ok(Server { console: Some((listen(socket)?, console)), ..self })
    }

    /// The next connection, with the console if it is to that port. Cancel-safe.
    async fn next_connection(&self) -> std::io::Result<(TcpStream, Option<Arc<dyn Console>>)> {
        let Some((listener, console)) = &self.console else { return Ok((self.listener.accept().await?.0, None)) };
        tokio::select! {
            accepted = self.listener.accept() => Ok((accepted?.0, None)),
            accepted = listener.accept() => Ok((accepted?.0, Some(console.clone()))),
        }
    }

    /// Serves until `stop` completes, then lets requests in flight end and closes the session.
    pub fn serve(self, door: Door, options: ServerOptions, stop: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(self.accept(door, options, stop))
    }

    async fn accept(self, door: Door, options: ServerOptions, mut stop: BoxFuture<'static, ()>) {
        let ServerOptions { keys, tls, access_log, domains, trusted_proxies, upload_expiry, workers } = options;
        let frontend = Frontend::new(&door, keys, domains);
        let expiry = upload_expiry.map(|idle_max| tokio::spawn(crate::expiry::run(door.0.clone(), idle_max)));
        let shared = Arc::new(Shared { door: door.clone(), frontend, tls: tls.map(TlsAcceptor::from), access_log, trusted_proxies });
        // Each connection holds a reference to its worker, so the reference count is the worker's load.
        let workers: Vec<Arc<Handle>> = [Handle::current()].into_iter().chain(workers).map(Arc::new).collect();
        let slots = Arc::new(Semaphore::new(door.0.config.connections_max));
        let closing = watch::Sender::new(());
        loop {
            let slot = tokio::select! {
                slot = slots.clone().acquire_owned() => slot.expect("the semaphore is never closed"),
                () = &mut stop => break,
            };
            let (stream, console) = tokio::select! {
                accepted = self.next_connection() => match accepted {
                    Ok(accepted) => accepted,
                    Err(e) => {
                        // Out of descriptors, or a client gone before it was accepted: neither ends the door.
                        tracing::warn!("S3 accept: {e}");
                        tokio::time::sleep(Duration::from_millis(20)).await;
                        continue;
                    }
                },
                () = &mut stop => break,
            };
            if let Err(e) = stream.set_nodelay(true).and_then(|()| notice_dead_peers(&stream)) {
                tracing::debug!("options of an S3 connection: {e}");
            }
            let worker = workers.iter().min_by_key(|worker| Arc::strong_count(worker)).expect("this thread is a worker");
            let (stream, shared, closing, held) = (stream.into_std(), shared.clone(), closing.subscribe(), (slot, worker.clone()));
            worker.spawn(async move {
                if let Err(e) = async { shared.serve_connection(TcpStream::from_std(stream?)?, console, closing).await }.await {
                    tracing::debug!("S3 connection: {e}");
                }
                drop(held);
            });
        }
        drop(self);
        if let Some(expiry) = expiry {
            expiry.abort();
        }
        door.0.closing.store(true, Ordering::Release);
        closing.send_replace(());
        if tokio::time::timeout(DRAIN_TIMEOUT, closing.closed()).await.is_err() {
            tracing::warn!("S3 requests were still running after {} s and were cut off", DRAIN_TIMEOUT.as_secs());
        }
        if let Some(log) = &shared.access_log {
            log.flushed().await;
        }
        door.close().await;
    }
}

/// Lets the kernel end a connection whose peer is gone, or takes nothing of what was sent to it. Without this nothing would wake a body that
/// is read from a machine that vanished, and a reply would wait for its reader for ever.
fn notice_dead_peers(stream: &TcpStream) -> std::io::Result<()> {
    let options = [
        (libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1),
        (libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX),
        (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, KEEPALIVE_AFTER.as_secs() as libc::c_int),
        (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, KEEPALIVE_EVERY.as_secs() as libc::c_int),
        (libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT, PEER_TIMEOUT.as_millis() as libc::c_int),
    ];
    for (level, name, value) in options {
        let size = size_of::<libc::c_int>() as libc::socklen_t;
        // SAFETY: `value` is a live int of the size given, and the descriptor belongs to `stream`.
        let done = unsafe { libc::setsockopt(stream.as_raw_fd(), level, name, (&raw const value).cast(), size) };
        if done != 0 {
            return Err(std::io::Error::last_os_error());
        }
    }
    Ok(())
}

impl Shared {
    async fn serve_connection(
        &self,
        stream: TcpStream,
        console: Option<Arc<dyn Console>>,
        mut closing: watch::Receiver<()>,
    ) -> std::io::Result<()> {
        let (peer, door) = (stream.peer_addr()?, &self.door.0);
        let accept = Box::pin(Socket::accept(stream, self.tls.as_ref(), door.metrics.connections.clone(), door.budget.bytes_max() / 8));
        let mut socket = tokio::select! {
            biased;
            socket = tokio::time::timeout(HEADERS_TIMEOUT, accept) => socket??,
            _ = closing.changed() => return Ok(()),
        };
        let result = self.serve_requests(&mut socket, peer, console.as_ref(), closing).await;
        socket.close().await;
        result.map_err(std::io::Error::other)
    }

    /// Answers requests until the client leaves. Once `closing` changes, only the request in flight is finished.
    async fn serve_requests(
        &self,
        socket: &mut Socket,
        peer: SocketAddr,
        console: Option<&Arc<dyn Console>>,
        mut closing: watch::Receiver<()>,
    ) -> hyper::Result<()> {
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(HEADERS_TIMEOUT).max_buf_size(256 << 10).max_headers(HEADERS_MAX);
        let peer = Client::of_connection(peer.ip(), socket.tls_version);
        let service = hyper::service::service_fn(|mut request: Request<Incoming>| {
            let client = peer.of_request(&self.trusted_proxies, request.headers());
            let entry = self.access_log.as_ref().map(|log| log.begin(&mut request, client.as_ref().unwrap_or(&peer).address));
            let logged = move |response| Ok::<_, Infallible>(Logged::wrap(response, entry));
            match console {
                None => self.frontend.answer(request, client).map(logged).boxed(),
                Some(console) => console::answer(&self.frontend, console, request, client).map(logged).boxed(),
            }
        });
        let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(socket), service));
        tokio::select! {
            result = connection.as_mut() => return result,
            _ = closing.changed() => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn accepted_connections_notice_dead_peers() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        notice_dead_peers(&stream).unwrap();
        let read = |level, name| {
            let (mut value, mut size): (libc::c_int, _) = (0, size_of::<libc::c_int>() as libc::socklen_t);
            // SAFETY: both point to live values, and `size` says how large the first is.
            let done = unsafe { libc::getsockopt(stream.as_raw_fd(), level, name, (&raw mut value).cast(), &raw mut size) };
            assert_eq!(done, 0);
            value
        };
        assert_eq!(read(libc::SOL_SOCKET, libc::SO_KEEPALIVE), 1);
        assert_eq!(read(libc::IPPROTO_TCP, libc::TCP_KEEPIDLE), 30);
        assert_eq!(read(libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT), 60_000);
    }
}
