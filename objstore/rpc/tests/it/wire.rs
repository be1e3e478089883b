//! The documented bytes and bad input, sent without the transport's own client.

use crate::support::{CLIENT, CLUSTER, LONG, Server, message, until};
use bytes::Buf;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_rpc::Network;
use holdfast_objstore_rpc::pki::Authority;
use rustls::pki_types::PrivateKeyDer;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const GREETING: &[u8] = b"HFRP\x01\x00\x02\x00";
/// The oldest and the newest protocol version, the newest level, and the name.
const PREVIOUS: &[u8] = b"\x01\x08\x09\x050.8.0";
const REQUEST: u32 = 1;
const REPLY: u32 = 2;
const UNREACHABLE: u32 = 3;
const REFUSED: u32 = 5;
const PING: u32 = 6;

fn header(kind: u32, head: u32, body: u32, id: u64) -> Vec<u8> {
    [&kind.to_le_bytes()[..], &head.to_le_bytes(), &body.to_le_bytes(), &id.to_le_bytes()].concat()
}

fn greeting(release: &[u8]) -> Vec<u8> {
    [GREETING, &header(REQUEST, release.len() as u32, 0, 0), release].concat()
}

struct RawClient(tokio_rustls::client::TlsStream<TcpStream>);

impl RawClient {
    async fn connect(server: &Server, issuer: Option<&Authority>) -> Self {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(server.authority.certificate.clone().into()).unwrap();
        let provider = Arc::new(holdfast_objstore_base::tls::provider());
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let mut config = match issuer.map(|issuer| issuer.identity(CLIENT).unwrap()) {
            Some(me) => {
                builder.with_client_auth_cert(vec![me.certificate.into()], PrivateKeyDer::Pkcs8(me.key.der().to_vec().into())).unwrap()
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"holdfast/2".to_vec()];
        let (name, tcp) = (format!("{CLUSTER:032x}.holdfast").try_into().unwrap(), TcpStream::connect(&server.address).await.unwrap());
        Self(tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, tcp).await.unwrap())
    }

    async fn greeted(server: &Server) -> Self {
        let mut client = Self::connect(server, Some(&server.authority)).await;
        let (kind, id, _) = client.exchange(&greeting(PREVIOUS)).await.unwrap();
        assert_eq!((kind, id), (REPLY, 0));
        client
    }

    /// Returns the kind, id and payload of the next frame that is not a ping.
    async fn exchange(&mut self, bytes: &[u8]) -> io::Result<(u32, u64, String)> {
        self.0.write_all(bytes).await?;
        self.0.flush().await?;
        loop {
            let mut header = [0; 20];
            self.0.read_exact(&mut header).await?;
            let mut fields = &header[..];
            let kind = fields.get_u32_le();
            let mut payload = vec![0; (fields.get_u32_le() + fields.get_u32_le()) as usize];
            self.0.read_exact(&mut payload).await?;
            if kind != PING {
                return Ok((kind, fields.get_u64_le(), String::from_utf8(payload).unwrap()));
            }
        }
    }
}

#[tokio::test]
async fn frames_need_a_certificate_from_the_cluster_ca() {
    let server = Server::start();
    let answer = RawClient::connect(&server, None).await.exchange(GREETING).await.unwrap();
    assert_eq!(answer, (REFUSED, 0, "a certificate from this cluster is required".into()));
    let other = Authority::generate(CLUSTER).unwrap();
    assert!(RawClient::connect(&server, Some(&other)).await.exchange(GREETING).await.is_err());
    until(|| server.network.metrics().handshake_errors.get() == 2).await;
}

#[tokio::test]
async fn a_wrong_version_or_service_is_refused_with_the_reason() {
    let server = Server::start();
    for (greeting, reason) in
        [(b"HFRP\x02\0\x02\0", "protocol version 2"), (b"HFRP\x01\0\x63\0", "service 99"), (b"GET / HT", "cluster protocol")]
    {
        let (kind, _, text) = RawClient::connect(&server, Some(&server.authority)).await.exchange(greeting).await.unwrap();
        assert!(kind == REFUSED && text.contains(reason), "{text}");
    }
}

#[tokio::test]
async fn callers_are_admitted_by_their_range_of_versions_and_their_newest_level() {
    let server = Server::start();
    for (release, kind, text) in [
        (PREVIOUS, REPLY, env!("CARGO_PKG_VERSION")),
        (b"\x02\x63\x63\x05later and a new field", REPLY, env!("CARGO_PKG_VERSION")),
        (b"\x62\x63\x07\x03far", REFUSED, "release far speaks protocol versions 98 to 99"),
        (b"\x01\x07\x08\x03old", REFUSED, "release old speaks protocol versions 1 to 7"),
        (b"\x01\x02\x03\x02\x1b[", REFUSED, "does not name a release"),
        (b"\x01", REFUSED, "does not name a release"),
    ] {
        let answer = RawClient::connect(&server, Some(&server.authority)).await.exchange(&greeting(release)).await.unwrap();
        assert!(answer.0 == kind && answer.2.contains(text), "{answer:?}");
    }
}

#[tokio::test]
async fn the_previous_release_is_cut_off_when_the_level_rises() {
    let server = Server::start();
    let (mut connected, request) = (RawClient::greeted(&server).await, [header(REQUEST, 2, 0, 8), b"hi".to_vec()].concat());
    assert_eq!(connected.exchange(&request).await.unwrap(), (REPLY, 8, "hi".into()));
    server.network.level().raise(FormatLevel::V10);
    let late = RawClient::connect(&server, Some(&server.authority)).await.exchange(&greeting(PREVIOUS)).await;
    for (kind, _, text) in [connected.exchange(&request).await.unwrap(), late.unwrap()] {
        assert!(kind == REFUSED && text.contains("format level 10, which release 0.8.0 does not support"), "{text}");
    }
    assert_eq!(server.echo.started.get(), 1);
}

#[tokio::test]
async fn an_oversized_frame_is_refused_before_its_payload_arrives() {
    let server = Server::start();
    for (head, body) in [(1, 16 << 20), (u32::MAX, 1), (u32::MAX, u32::MAX)] {
        let (kind, id, text) = RawClient::greeted(&server).await.exchange(&header(REQUEST, head, body, 7)).await.unwrap();
        assert!((kind, id) == (REFUSED, 7) && text.contains("exceeds the limit of 16777216"), "{text}");
    }
    assert_eq!(server.echo.started.get(), 0);
}

#[tokio::test]
async fn a_malformed_frame_closes_only_its_connection() {
    let server = Server::start();
    let mut good = RawClient::greeted(&server).await;
    for kind in [0, REPLY, 99] {
        assert!(RawClient::greeted(&server).await.exchange(&header(kind, 0, 0, 1)).await.is_err());
    }
    let request = [header(REQUEST, 2, 3, 8), b"hello".to_vec()].concat();
    assert_eq!(good.exchange(&request).await.unwrap(), (REPLY, 8, "hello".into()));
}

#[tokio::test]
async fn the_server_enforces_the_window_per_connection() {
    let server = Server::start();
    let requests: Vec<u8> = (1..=4097).flat_map(|id| [header(REQUEST, 4, 0, id), b"wait".to_vec()].concat()).collect();
    let mut client = RawClient::greeted(&server).await;
    let (kind, id, _) = client.exchange(&requests).await.unwrap();
    assert_eq!((kind, id), (UNREACHABLE, 4097));
    server.channel().call(message("release"), LONG).await.unwrap();
    until(|| server.echo.finished.get() == 4097).await;
}
