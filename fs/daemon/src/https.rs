//! The parts of an HTTP client that webhooks and identity providers share. Neither follows redirects.

use hyper_util::client::legacy::connect::HttpConnector;
use rustls::{ClientConfig, RootCertStore};
use std::error::Error;
use std::sync::Arc;

/// Blocks.
pub fn system_roots() -> RootCertStore {
    let found = rustls_native_certs::load_native_certs();
    found.errors.iter().for_each(|error| tracing::warn!("the system's certificates: {error}"));
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    roots
}

pub fn tls(roots: RootCertStore) -> ClientConfig {
    let provider = Arc::new(holdfast_objstore_base::tls::provider());
    let versions = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    versions.expect("the provider supports the default TLS versions").with_root_certificates(roots).with_no_client_auth()
}

pub fn tcp() -> HttpConnector {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp
}

/// The text may quote the names in a server's certificate.
fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string().chars().filter(|c| !c.is_control()).take(200).collect(), root_cause)
}

/// The root cause, with the remedy for a certificate that is not trusted. `peer` names the server, and `store` the trusted certificates.
pub fn connection_failure(error: &dyn Error, peer: &str, store: &str) -> String {
    let cause = root_cause(error);
    if cause.contains("CaUsedAsEndEntity") {
        format!(
            "{cause}; the {peer}'s certificate is marked as a CA, as a self-signed one is by default; make it with \
             `-addext basicConstraints=critical,CA:FALSE`, and add it to {store}"
        )
    } else if cause.contains("UnknownIssuer") {
        format!("{cause}; add the {peer}'s CA, or its self-signed certificate, to {store}")
    } else {
        cause
    }
}
