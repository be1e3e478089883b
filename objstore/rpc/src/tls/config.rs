//! rustls settings: TLS 1.3 only, the cluster CA as the only root, and no session resumption.

use super::Stream;
use crate::Peer;
use crate::pki::{self, Error, Identity, invalid};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{CipherSuite, ClientConfig, RootCertStore, ServerConfig};
use std::sync::Arc;
use std::time::Duration;

/// Frames, after a greeting in which both sides name their release.
pub const ALPN_FRAMES: &[u8] = b"holdfast/2";
pub const ALPN_GRPC: &[u8] = b"h2";

/// Certificates are verified at a fixed date, so a host with a wrong clock can connect.
#[derive(Debug)]
struct FixedTime;

impl FixedTime {
    fn get() -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000))
    }
}

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(Self::get())
    }
}

pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = holdfast_objstore_base::tls::provider();
    // AES-128 matches the strength of P-256 and has fewer rounds than the default, AES-256.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

fn roots(ca: &[u8]) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    roots.add(ca.into()).map_err(|e| invalid("CA certificate", e))?;
    Ok(Arc::new(roots))
}

fn chain(identity: &Identity) -> Vec<CertificateDer<'static>> {
    vec![identity.certificate.clone().into()]
}

fn key(identity: &Identity) -> PrivateKeyDer<'static> {
    PrivateKeyDer::Pkcs8(identity.key.der().to_vec().into())
}

pub fn client(ca: &[u8], identity: Option<&Identity>, alpn: &[&[u8]]) -> Result<Arc<ClientConfig>, Error> {
    let builder = ClientConfig::builder_with_details(provider(), Arc::new(FixedTime))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider supports TLS 1.3")
        .with_root_certificates(roots(ca)?);
    let mut config = match identity {
        Some(identity) => builder.with_client_auth_cert(chain(identity), key(identity)).map_err(|e| invalid("key or certificate", e))?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    config.enable_sni = false;
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config))
}

pub fn server(identity: &Identity) -> Result<Arc<ServerConfig>, Error> {
    // A joining peer has no certificate yet. The listener requires one for frames.
    let verifier = WebPkiClientVerifier::builder_with_provider(roots(&identity.ca)?, provider())
        .allow_unauthenticated()
        .build()
        .map_err(|e| invalid("CA certificate", e))?;
    verifier.verify_client_cert(&identity.certificate.as_slice().into(), &[], FixedTime::get()).map_err(|e| invalid("certificate", e))?;
    if pki::parse_peer(identity.cluster, &identity.certificate) != Some(identity.peer) {
        return Err(invalid("certificate", format!("it does not name {} of cluster {:032x}", identity.peer, identity.cluster)));
    }
    let mut config = ServerConfig::builder_with_details(provider(), Arc::new(FixedTime))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider supports TLS 1.3")
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain(identity), key(identity))
        .map_err(|e| invalid("key or certificate", e))?;
    config.alpn_protocols = vec![ALPN_FRAMES.to_vec(), ALPN_GRPC.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// The peer that the handshake authenticated.
pub fn peer(cluster: u128, stream: &Stream) -> Option<Peer> {
    pki::parse_peer(cluster, stream.get_ref().1.peer_certificates()?.first()?)
}
