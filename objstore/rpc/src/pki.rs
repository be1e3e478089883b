//! The cluster's certificate authority (CA) and the certificates that name its peers.
//!
//! Keys are ECDSA P-256. Certificates do not expire: the cluster map decides per request whether a peer is still accepted.

use crate::Peer;
use holdfast_objstore_proto::cluster::{NodeId, TokenId};
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A key or certificate is unusable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

pub(crate) fn invalid(subject: &str, cause: impl fmt::Display) -> Error {
    Error(format!("invalid {subject}: {cause}"))
}

fn cannot_sign(cause: rcgen::Error) -> Error {
    Error(format!("cannot create a certificate: {cause}"))
}

/// A private key in PKCS #8 DER.
#[derive(Clone, Serialize, Deserialize)]
pub struct PrivateKey(Vec<u8>);

impl PrivateKey {
    pub fn generate() -> Result<Self, Error> {
        let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(|e| Error(format!("cannot generate a key: {e}")))?;
        Ok(Self(pair.serialize_der()))
    }

    pub fn from_der(der: Vec<u8>) -> Result<Self, Error> {
        let key = Self(der);
        key.pair()?;
        Ok(key)
    }

    pub fn der(&self) -> &[u8] {
        &self.0
    }

    /// The uncompressed curve point, for [`Authority::issue`].
    pub fn public_key(&self) -> Result<Vec<u8>, Error> {
        Ok(self.pair()?.public_key_raw().to_vec())
    }

    fn pair(&self) -> Result<KeyPair, Error> {
        KeyPair::from_pkcs8_der_and_sign_algo(&self.der().into(), &rcgen::PKCS_ECDSA_P256_SHA256).map_err(|e| invalid("private key", e))
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(..)")
    }
}

/// Checks the encoding of a public key. A point that is not on the curve fails later, in every handshake.
pub fn check_public_key(key: &[u8]) -> Result<(), Error> {
    match key {
        [4, coordinates @ ..] if coordinates.len() == 64 => Ok(()),
        _ => Err(invalid("public key", "expected an uncompressed P-256 point")),
    }
}

struct PublicKey<'a>(&'a [u8]);

impl rcgen::PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// The CA of one cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Authority {
    pub cluster: u128,
    /// Self-signed, in DER.
    pub certificate: Vec<u8>,
    pub key: PrivateKey,
}

impl Authority {
    pub fn generate(cluster: u128) -> Result<Self, Error> {
        let key = PrivateKey::generate()?;
        let certificate = authority_params(cluster).self_signed(&key.pair()?).map_err(cannot_sign)?.der().to_vec();
        Ok(Self { cluster, certificate, key })
    }

    /// A DER certificate that names the owner of `public_key` as `peer`. Only a node's certificate is valid for a server.
    pub fn issue(&self, peer: Peer, public_key: &[u8]) -> Result<Vec<u8>, Error> {
        check_public_key(public_key)?;
        let mut names = vec![peer_name(self.cluster, peer)];
        let mut usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if matches!(peer, Peer::Node(_)) {
            names.push(server_name(self.cluster));
            usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let mut params = CertificateParams::new(names).map_err(cannot_sign)?;
        params.distinguished_name.push(DnType::CommonName, format!("Holdfast {peer}"));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::new(authority_params(self.cluster), self.key.pair()?);
        Ok(params.signed_by(&PublicKey(public_key), &issuer).map_err(cannot_sign)?.der().to_vec())
    }

    /// An identity with a new key, for a peer in the CA's own process.
    pub fn identity(&self, peer: Peer) -> Result<Identity, Error> {
        let key = PrivateKey::generate()?;
        let certificate = self.issue(peer, &key.public_key()?)?;
        Ok(Identity { cluster: self.cluster, peer, ca: self.certificate.clone(), certificate, key })
    }
}

/// Issued certificates take their issuer name from here, so the name must never change.
fn authority_params(cluster: u128) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, server_name(cluster));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

/// The credentials of one process. Certificates are in DER.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: u128,
    pub peer: Peer,
    pub ca: Vec<u8>,
    pub certificate: Vec<u8>,
    pub key: PrivateKey,
}

/// The DNS name in every node's certificate. Certificates contain no addresses, so a node can move.
pub(crate) fn server_name(cluster: u128) -> String {
    format!("{cluster:032x}.holdfast")
}

fn peer_name(cluster: u128, peer: Peer) -> String {
    match peer {
        Peer::Node(id) => format!("node-{}.{}", id.0, server_name(cluster)),
        Peer::Client(id) => format!("client-{}.{}", id.0, server_name(cluster)),
        // A release without scopes does not accept this name.
        Peer::Scoped(id) => format!("scoped-{}.{}", id.0, server_name(cluster)),
    }
}

/// The peer of `cluster` that a certificate names. The signature is not checked here.
pub(crate) fn parse_peer(cluster: u128, certificate: &[u8]) -> Option<Peer> {
    let der = CertificateDer::from(certificate);
    let certificate = webpki::EndEntityCert::try_from(&der).ok()?;
    certificate.valid_dns_names().find_map(|name| {
        let id = name.split(['-', '.']).nth(1)?.parse().ok()?;
        [Peer::Node(NodeId(id)), Peer::Client(TokenId(id)), Peer::Scoped(TokenId(id))]
            .into_iter()
            .find(|peer| peer_name(cluster, *peer) == name)
    })
}
