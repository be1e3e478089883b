//! The gateway's certificate. Its files are read again every second, and a pair replaces the served one only if it is valid.

use crate::settings::pem::read_pem;
use anyhow::{anyhow, bail};
use holdfast_objstore_base::worker::Worker;
use parking_lot::RwLock;
use prometheus_client::metrics::gauge::Gauge;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, RootCertStore, ServerConfig};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

pub struct Tls {
    pub config: Arc<ServerConfig>,
    /// In seconds since 1970.
    pub expiry_s: Gauge,
    pub worker: Worker,
}

impl Tls {
    pub fn load(certificate: PathBuf, key: PathBuf) -> anyhow::Result<Tls> {
        let files = Files { certificate, key };
        let contents = files.read()?;
        let served = Served::default();
        served.replace(files.certified_key(&contents)?);
        Self::serve(files, contents, served)
    }

    /// Refuses connections until the files are valid.
    pub fn awaiting(certificate: PathBuf, key: PathBuf) -> anyhow::Result<Tls> {
        Self::serve(Files { certificate, key }, Contents::default(), Served::default())
    }

    fn serve(files: Files, contents: Contents, served: Served) -> anyhow::Result<Tls> {
        let (expiry_s, served) = (served.1.clone(), Arc::new(served));
        let watched = Arc::downgrade(&served);
        let worker = Worker::new("s3-tls", "checks");
        let running = worker.enter();
        std::thread::Builder::new().name("s3-tls".into()).spawn(move || files.watch(contents, &watched, &running))?;
        let provider = holdfast_objstore_base::tls::provider();
        let builder = ServerConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions()?;
        Ok(Tls { config: Arc::new(builder.with_no_client_auth().with_cert_resolver(served)), expiry_s, worker })
    }
}

/// rustls has no accessor for the validity period. It names the end when it refuses a certificate at a time beyond any end.
fn not_after(certificate: &CertificateDer<'_>) -> Option<i64> {
    let (parsed, never) = (ParsedCertificate::try_from(certificate).ok()?, UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX)));
    match rustls::client::verify_server_cert_signed_by_trust_anchor(&parsed, &RootCertStore::empty(), &[], never, &[]) {
        Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => not_after.as_secs().try_into().ok(),
        _ => None,
    }
}

#[derive(Debug, Default)]
struct Served(RwLock<Option<Arc<CertifiedKey>>>, Gauge);

impl Served {
    fn replace(&self, new: Arc<CertifiedKey>) {
        self.1.set(new.cert.first().and_then(not_after).unwrap_or(0));
        *self.0.write() = Some(new);
    }
}

impl ResolvesServerCert for Served {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.read().clone()
    }
}

struct Files {
    certificate: PathBuf,
    key: PathBuf,
}

#[derive(Default, PartialEq)]
struct Contents {
    certificate: Vec<u8>,
    key: Vec<u8>,
}

impl Files {
    fn read(&self) -> anyhow::Result<Contents> {
        Ok(Contents {
            certificate: read_pem("--tls-cert", &self.certificate, "CERTIFICATE")?,
            key: read_pem("--tls-key", &self.key, "PRIVATE KEY")?,
        })
    }

    fn certified_key(&self, contents: &Contents) -> anyhow::Result<Arc<CertifiedKey>> {
        let (certificate_file, key_file) = (self.certificate.display(), self.key.display());
        // The PEM parser's errors can quote a line of the key.
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&contents.certificate).collect();
        let mut chain = chain.map_err(|_| anyhow!("--tls-cert {certificate_file} is damaged or incomplete"))?;
        let key = PrivateKeyDer::from_pem_slice(&contents.key).map_err(|_| anyhow!("--tls-key {key_file} is damaged or incomplete"))?;
        let key = any_supported_type(&key)
            .map_err(|_| anyhow!("--tls-key {key_file} is not a valid RSA (2048 to 4096 bits), ECDSA (P-256, P-384) or Ed25519 key"))?;
        let check = |certificate: &CertificateDer<'static>| CertifiedKey::new(vec![certificate.clone()], key.clone()).keys_match();
        let Some(leaf) = chain.iter().position(|certificate| check(certificate).is_ok()) else {
            if let Some(Err(rustls::Error::InconsistentKeys(_))) = chain.first().map(check) {
                bail!("--tls-key {key_file} does not match any certificate in {certificate_file}");
            }
            bail!("--tls-cert {certificate_file} is not a valid X.509 version 3 certificate; issue one with a subjectAltName");
        };
        chain[..=leaf].reverse();
        Ok(Arc::new(CertifiedKey::new(chain, key)))
    }

    /// Compares contents, because renewal tools replace files, symbolic links and whole directories.
    fn watch(&self, mut loaded: Contents, served: &Weak<Served>, worker: &Worker) {
        let mut reported = None;
        loop {
            std::thread::sleep(RELOAD_INTERVAL);
            let Some(served) = served.upgrade() else { return };
            let problem = self.reload(&mut loaded, &served).err().map(|e| format!("{e:#}"));
            let effect = if served.0.read().is_some() { "the previous TLS certificate stays in use" } else { "S3 refuses connections" };
            match problem.as_ref().map(|why| format!("{effect}: {why}")) {
                Some(error) if problem != reported => worker.warn(error),
                Some(error) => worker.fail(error),
                None => worker.advance(1),
            }
            reported = problem;
        }
    }

    fn reload(&self, loaded: &mut Contents, served: &Served) -> anyhow::Result<()> {
        let contents = self.read()?;
        if contents != *loaded {
            served.replace(self.certified_key(&contents)?);
            *loaded = contents;
            tracing::info!("reloaded the TLS certificate {}", self.certificate.display());
        }
        Ok(())
    }
}
