//! Opens a TLS stream to a node: name lookup, TCP and the handshake.

use super::{Socket, Stream, TRANSFER_BYTES};
use crate::{Error, Occupant, pki};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

/// Long enough for the resolver to try a second name server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// The limit for each of TCP, TLS and the greeting.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(250);
const ATTEMPTS_MAX: usize = 8;

pub async fn dial(address: &str, cluster: u128, config: Arc<ClientConfig>, is_buffered: bool) -> io::Result<Stream> {
    let addresses = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(address)).await??.collect();
    let tcp = step(connect_any(addresses)).await?;
    super::socket::configure(&tcp)?;
    let name = ServerName::try_from(pki::server_name(cluster)).map_err(io::Error::other)?;
    let mut stream = step(TlsConnector::from(config).connect(name, Socket::new(tcp, is_buffered))).await?;
    stream.get_mut().1.set_buffer_limit(Some(TRANSFER_BYTES));
    Ok(stream.into())
}

pub async fn step<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(STEP_TIMEOUT, work).await?
}

/// Starts staggered attempts on the addresses in rotation, until one connects or every address has failed.
///
/// A silent address does not hide the others. The attempts also interleave their retransmissions, so a healed link is noticed early.
async fn connect_any(mut addresses: VecDeque<std::net::SocketAddr>) -> io::Result<TcpStream> {
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::Error::other("the name has no address");
    while let Some(&address) = addresses.front() {
        if attempts.len() < ATTEMPTS_MAX.max(addresses.len()) {
            addresses.rotate_left(1);
            attempts.push(async move { (address, TcpStream::connect(address).await) });
        }
        tokio::select! {
            biased;
            Some((address, result)) = attempts.next() => match result {
                Ok(tcp) => return Ok(tcp),
                Err(error) => {
                    addresses.retain(|other| *other != address);
                    last_error = error;
                }
            },
            () = sleep(ATTEMPT_INTERVAL) => {}
        }
    }
    Err(last_error)
}

pub async fn occupant(address: &str, cluster: u128, config: Arc<ClientConfig>) -> Occupant {
    let error = match dial(address, cluster, config, true).await {
        Ok(stream) => return super::config::peer(cluster, &stream).map_or(Occupant::Unidentified, Occupant::Peer),
        Err(error) => error,
    };
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::BadSignature)) => Occupant::OtherKeys,
        Some(rustls::Error::AlertReceived(_)) => Occupant::Unidentified,
        _ => Occupant::Nobody,
    }
}

/// Classifies a failure to connect.
pub fn connect_error(address: &str, cluster: u128, error: &io::Error) -> Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        // The issuer has the name of this cluster's CA, but another key.
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::BadSignature)) => Error::Refused(format!(
            "{address} has other keys of this cluster: after a rotation, each token must be replaced, and each node needs --rotate-to"
        )),
        Some(rustls::Error::InvalidCertificate(_)) => {
            Error::Refused(format!("{address} belongs to a different cluster: it has no node certificate of cluster {cluster:032x}"))
        }
        Some(rustls::Error::AlertReceived(alert)) => Error::Refused(format!("{address} refused the TLS handshake: {alert:?}")),
        Some(rustls::Error::InvalidMessage(_)) => {
            Error::Unreachable(format!("{address} is not a Holdfast cluster port; use the node's --listen address"))
        }
        _ => Error::Unreachable(format!("cannot connect to {address}: {}", describe(error))),
    }
}

pub fn describe(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::UnexpectedEof { "the peer closed the connection".into() } else { error.to_string() }
}
