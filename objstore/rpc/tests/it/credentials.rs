//! Tokens, keys and certificates.

use crate::support::{CLIENT, CLUSTER, NODE};
use holdfast_objstore_proto::cluster::TokenId;
use holdfast_objstore_rpc::pki::{Authority, Identity, PrivateKey};
use holdfast_objstore_rpc::seal::SealingKey;
use holdfast_objstore_rpc::tls::TlsNetwork;
use holdfast_objstore_rpc::token::{Error, Kind, Secret, Token};

fn token() -> Token {
    Token { kind: Kind::Client, cluster: CLUSTER, ca: vec![1, 2, 3], id: TokenId(5), secret: Secret([201; 32]) }
}

#[test]
fn a_token_survives_editors_and_terminals() {
    let text = token().encode();
    let windows = format!("\u{feff}{text}\r\n");
    let variants: [Vec<u8>; 5] = [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into(),
        format!("\n  {}\r\n\t{}\u{a0}\n", &text[..40], &text[40..]).into(),
        format!("\"{text}\"\n").into(),
    ];
    for variant in variants {
        let Token { kind, cluster, ca, id, secret } = Token::parse(variant).unwrap();
        assert_eq!((kind, cluster, ca, id, secret.0), (Kind::Client, CLUSTER, vec![1, 2, 3], TokenId(5), [201; 32]));
    }
}

#[test]
fn the_token_format_is_stable() {
    let token = Token { kind: Kind::Node, cluster: 7, ca: vec![1; 20], id: TokenId(3), secret: Secret([0; 32]) };
    assert_eq!(
        token.encode(),
        "holdfast-node-AQcAAAAAAAAAAAAAAAAAAAADAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAQEBAQEBAQEBAQEBAQEBAQEBAQE5mMYp"
    );
}

#[test]
fn a_truncated_or_mistyped_token_is_rejected() {
    let text = token().encode();
    for at in "holdfast-client-".len()..text.len() {
        assert_eq!(Token::parse(&text[..at]).unwrap_err(), Error::Damaged);
        let mut mistyped = text.clone().into_bytes();
        mistyped[at] = if mistyped[at] == b'A' { b'B' } else { b'A' };
        assert_eq!(Token::parse(mistyped).unwrap_err(), Error::Damaged);
    }
    assert_eq!(Token::parse(text.replace("client", "node")).unwrap_err(), Error::Damaged);
    assert_eq!(Token::parse(" \r\n").unwrap_err(), Error::Empty);
    assert_eq!(Token::parse(b"\xff password").unwrap_err(), Error::NotAToken);
}

#[test]
fn a_secret_matches_only_its_own_hash() {
    let (secret, other) = (Secret::generate().unwrap(), Secret::generate().unwrap());
    assert!(secret.matches(&secret.hash()) && !secret.matches(&other.hash()) && !secret.matches(&secret.0));
}

#[test]
fn debug_output_hides_secrets() {
    assert!(!format!("{:?}", token()).contains("201"));
    assert!(format!("{:?}", Authority::generate(CLUSTER).unwrap()).ends_with("key: PrivateKey(..) }"));
}

#[test]
fn the_parts_of_an_identity_must_belong_together() {
    let authority = Authority::generate(CLUSTER).unwrap();
    let key = PrivateKey::from_der(PrivateKey::generate().unwrap().der().to_vec()).unwrap();
    let certificate = authority.issue(NODE, &key.public_key().unwrap()).unwrap();
    let good = Identity { cluster: CLUSTER, peer: NODE, ca: authority.certificate.clone(), certificate, key };
    assert!(TlsNetwork::new(&good).is_ok());
    for bad in [
        Identity { cluster: 1, ..good.clone() },
        Identity { peer: CLIENT, ..good.clone() },
        Identity { key: PrivateKey::generate().unwrap(), ..good.clone() },
        Identity { ca: Authority::generate(CLUSTER).unwrap().certificate, ..good.clone() },
        Identity { certificate: Vec::new(), ..good },
    ] {
        assert!(TlsNetwork::new(&bad).is_err(), "{bad:?}");
    }
    assert!(authority.issue(NODE, &[4; 64]).is_err());
    assert!(PrivateKey::from_der(vec![0; 138]).is_err());
}

#[test]
fn a_sealed_secret_opens_only_intact_and_with_its_key() {
    let (key, secret) = (SealingKey::generate(), b"the CA key");
    let sealed = key.seal(secret);
    assert_eq!(key.open(&sealed).unwrap(), secret);
    assert!(sealed != key.seal(secret) && !sealed.windows(secret.len()).any(|window| window == secret));
    assert!(SealingKey::generate().open(&sealed).is_err());
    for at in 0..sealed.len() {
        let mut changed = sealed.clone();
        changed[at] ^= 1;
        assert!(key.open(&changed).is_err() && key.open(&sealed[..at]).is_err());
    }
}
