//! Fuzz targets for frames, tokens and certificates.

use crate::tls::frame::{self, Frame, Kind, Reader};
use crate::tls::greeting;
use crate::token::{self, Secret, Token};
use crate::version::Version;
use crate::{Error, MESSAGE_BYTES_MAX, Message, Peer, Service, pki};
use bytes::Bytes;
use futures::FutureExt;
use holdfast_objstore_base::fuzzing::Target;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::cluster::{NodeId, TokenId};
use prometheus_client::metrics::counter::Counter;

pub const TARGETS: &[Target] = &[
    Target { name: "rpc_frame", samples: frame_samples, body: fuzz_frame },
    Target { name: "cluster_token", samples: token_samples, body: fuzz_token },
    Target { name: "peer_certificate", samples: certificate_samples, body: fuzz_certificate },
];

const CLUSTER: u128 = 7;

fn finish<T>(work: impl Future<Output = T>) -> T {
    work.now_or_never().expect("I/O on memory never waits")
}

fn encode(frame: Frame) -> Vec<u8> {
    let mut bytes = Vec::new();
    finish(frame::write(&mut bytes, &mut vec![frame])).expect("a Vec accepts every write");
    bytes
}

fn frame_samples() -> Vec<Vec<u8>> {
    let message = Message::new(&(7u64, "name"), Bytes::from_static(b"body")).expect("a tuple encodes");
    vec![
        frame::greeting(Service::Meta),
        encode(Frame::new(Kind::Request, 0, greeting::introduction())),
        encode(Frame::new(Kind::Request, 1, message.clone())),
        encode(Frame::reply(1, Ok(message))),
        encode(Frame::reply(2, Err(Error::Refused("revoked".into())))),
    ]
}

fn fuzz_frame(bytes: &[u8]) {
    // An introduction carries any text as the name of a release.
    if let Ok(name) = std::str::from_utf8(bytes) {
        let version = Version::parse(name);
        assert_eq!(Version::parse(&version.name()), version);
    }

    if let Some(Ok(service)) = bytes.first_chunk().map(frame::parse_greeting) {
        assert!(bytes.starts_with(&frame::greeting(service)));
    }

    let mut reader = Reader::new(bytes, Counter::default());
    let Ok(header) = finish(reader.header()) else { return };
    // A permitted length is allocated before its bytes arrive, which the fuzzer's memory check would report.
    if (1 << 20..=MESSAGE_BYTES_MAX).contains(&header.payload_bytes()) {
        return;
    }
    let Ok(message) = finish(reader.payload(header)) else { return };

    let _ = message.value::<(u64, String)>();
    if let Ok(release) = greeting::parse_introduction(&message)
        && release.check(FormatLevel::NEWEST).is_ok()
    {
        assert!((release.oldest_protocol..=release.newest_protocol).contains(&release.protocol()));
    }

    let encoded = encode(Frame::new(header.kind, header.id, message));
    assert!(bytes.starts_with(&encoded));
    let reply = finish(Reader::new(&encoded[..], Counter::default()).reply());
    assert_eq!(reply.is_err(), matches!(header.kind, Kind::Request | Kind::Ping));
}

fn token_samples() -> Vec<Vec<u8>> {
    let sample = |kind| Token { kind, cluster: CLUSTER, ca: vec![1; 20], id: TokenId(3), secret: Secret([0; 32]) }.encode();
    let utf16 = format!("\u{feff}{}\r\n", sample(token::Kind::Client)).encode_utf16().flat_map(u16::to_le_bytes).collect();
    vec![sample(token::Kind::Node).into_bytes(), sample(token::Kind::Admin).into_bytes(), utf16]
}

fn fuzz_token(bytes: &[u8]) {
    if let Ok(token) = Token::parse(bytes) {
        assert_eq!(Token::parse(token.encode()).map(|again| again.encode()), Ok(token.encode()));
    }
}

fn certificate_samples() -> Vec<Vec<u8>> {
    let authority = pki::Authority::generate(CLUSTER).expect("keys can be generated");
    [Peer::Node(NodeId(2)), Peer::Client(TokenId(3)), Peer::Scoped(TokenId(4))]
        .map(|peer| authority.identity(peer).expect("the CA signs").certificate)
        .to_vec()
}

fn fuzz_certificate(bytes: &[u8]) {
    if pki::parse_peer(CLUSTER, bytes).is_some() {
        let name = pki::server_name(CLUSTER);
        assert!(bytes.windows(name.len()).any(|window| window == name.as_bytes()));
    }
}
