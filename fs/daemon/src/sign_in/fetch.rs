//! Requests to identity providers. Each has a limited time and size, and follows no redirect. No error quotes a secret.

use crate::https;
use crate::settings::pem::{read_pem, read_text};
use http_body_util::{BodyExt, Limited};
use hyper::body::Bytes;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use hyper::{Request, Uri};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::{Client, ResponseFuture};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioExecutor;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use std::net::IpAddr;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::sync::Semaphore;

const TIMEOUT: Duration = Duration::from_secs(10);
const BODY_BYTES_MAX: usize = 1 << 20;
/// Strangers can cause requests, so this limits the load that they can put on a provider.
const REQUESTS_MAX: usize = 8;
/// Kubernetes serves its signing keys only as the second type.
const MEDIA_TYPES: &str = "application/json, application/jwk-set+json";

/// Accepts HTTPS, and HTTP on loopback.
pub fn checked_url(text: &str) -> Result<Uri, &'static str> {
    let malformed = "write a URL such as https://id.example.org/realms/main, without a user or a #";
    let uri: Uri = text.parse().map_err(|_| malformed)?;
    let host = uri.host().filter(|host| !host.is_empty() && !text.contains('#')).ok_or(malformed)?;
    let is_loopback = host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|address: IpAddr| address.is_loopback());
    match uri.scheme_str() {
        _ if uri.authority().is_some_and(|authority| authority.as_str().contains('@')) => Err(malformed),
        Some("https") => Ok(uri),
        Some("http") if is_loopback => Ok(uri),
        Some("http") => Err("use https://, because HTTP is allowed only on loopback"),
        _ => Err(malformed),
    }
}

/// Reads the file at each use, because Kubernetes renews its tokens.
pub fn read_secret(setting: &str, file: &Path) -> Result<String, String> {
    let text = read_text(setting, file).map_err(|why| format!("{why:#}"))?;
    match text.trim() {
        secret if secret.is_empty() || secret.contains(char::is_control) => Err(format!("{setting} {} must hold one line", file.display())),
        secret => Ok(secret.into()),
    }
}

pub fn form(fields: &[(&str, &str)]) -> String {
    Vec::from_iter(fields.iter().map(|(name, value)| format!("{name}={}", urlencoding::encode(value)))).join("&")
}

pub struct Fetch<'a> {
    pub url: &'a str,
    pub ca_file: Option<&'a Path>,
    pub authorization: Option<String>,
    /// With a form, the request is a POST.
    pub form: Option<String>,
}

pub struct Fetcher {
    turns: Semaphore,
    system_tls: OnceLock<ClientConfig>,
    /// From `HTTPS_PROXY` and `NO_PROXY`.
    proxies: Matcher,
}

impl Default for Fetcher {
    fn default() -> Self {
        Self { turns: Semaphore::new(REQUESTS_MAX), system_tls: OnceLock::new(), proxies: Matcher::from_env() }
    }
}

impl Fetcher {
    pub async fn json(&self, fetch: Fetch<'_>) -> Result<Value, String> {
        let url = fetch.url;
        serde_json::from_slice(&self.body(fetch).await?).map_err(|_| format!("{url:.200}: its answer is not JSON"))
    }

    /// It reads files, so it may block.
    pub async fn body(&self, fetch: Fetch<'_>) -> Result<Bytes, String> {
        let url = fetch.url;
        let answer = tokio::time::timeout(TIMEOUT, self.exchange(fetch)).await;
        answer.unwrap_or_else(|_| Err(format!("no answer within {} s", TIMEOUT.as_secs()))).map_err(|why| format!("{url:.200}: {why}"))
    }

    async fn exchange(&self, fetch: Fetch<'_>) -> Result<Bytes, String> {
        let _turn = self.turns.acquire().await.map_err(|error| error.to_string())?;
        let response = self.send(fetch)?.await.map_err(|error| https::connection_failure(&error, "provider", "ca-file"))?;
        let status = response.status();
        let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await;
        let body = body.map_err(|_| format!("its answer is incomplete, or has more than {} MiB", BODY_BYTES_MAX >> 20))?;
        if status.is_success() {
            return Ok(body.to_bytes());
        }

        let json = serde_json::from_slice::<Value>(&body.to_bytes()).ok();
        // OAuth's error codes are single words. Their descriptions may quote the request.
        let code = json.as_ref().and_then(|json| json["error"].as_str());
        let detail = match code.filter(|code| code.len() <= 40 && code.chars().all(|c| c.is_ascii_lowercase() || c == '_')) {
            _ if status.is_redirection() => ", and redirects are not followed".into(),
            Some(code) => format!(" ({code})"),
            None => String::new(),
        };
        Err(format!("it answered with HTTP {}{detail}", status.as_u16()))
    }

    fn send(&self, fetch: Fetch<'_>) -> Result<ResponseFuture, String> {
        let uri = checked_url(fetch.url)?;
        let is_https = uri.scheme_str() == Some("https");
        let proxy = self.proxies.intercept(&uri).filter(|_| is_https);

        let mut request = Request::builder().uri(uri).header(ACCEPT, MEDIA_TYPES).header(USER_AGENT, "holdfast");
        if let Some(authorization) = fetch.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        if fetch.form.is_some() {
            request = request.method("POST").header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        let request = request.body(fetch.form.unwrap_or_default()).map_err(|_| "its credential does not fit into a header")?;

        let tls = match fetch.ca_file {
            Some(file) => https::tls(roots_in(file)?),
            None if is_https => self.system_tls.get_or_init(|| https::tls(https::system_roots())).clone(),
            None => https::tls(RootCertStore::empty()),
        };
        let client = Client::builder(TokioExecutor::new());
        let Some(proxy) = proxy else { return Ok(client.build(HttpsConnector::from((https::tcp(), tls))).request(request)) };

        // This connector refuses a proxy that is not reached over plain HTTP.
        let mut tunnel = Tunnel::new(proxy.uri().clone(), HttpConnector::new());
        if let Some(credentials) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(credentials.clone());
        }
        Ok(client.build(HttpsConnector::from((tunnel, tls))).request(request))
    }
}

fn roots_in(file: &Path) -> Result<RootCertStore, String> {
    let pem = read_pem("ca-file", file, "CERTIFICATE").map_err(|why| format!("{why:#}"))?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).flatten());
    if roots.is_empty() { Err(format!("ca-file {} is damaged or incomplete", file.display())) } else { Ok(roots) }
}
