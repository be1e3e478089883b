//! Reads and changes Secrets in the pod's namespace, and reads its machine's labels. These few requests do not justify a Kubernetes client.

use crate::parse;
use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_MAX: Duration = Duration::from_secs(15);
/// A Secret holds at most 1 MiB, before base64.
const REPLY_BYTES_MAX: usize = 2 << 20;

pub struct Secrets {
    host: String,
    port: u16,
    namespace: String,
}

impl Secrets {
    pub fn of_this_pod() -> anyhow::Result<Secrets> {
        let variable = |name| std::env::var(name).with_context(|| format!("this command runs only in a Kubernetes pod; {name} is not set"));
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
        Ok(Secrets { host, port: port.parse().context("KUBERNETES_SERVICE_PORT is not a port")?, namespace: read_account("namespace")? })
    }

    pub async fn token(&self, secret: &str) -> anyhow::Result<Option<Vec<u8>>> {
        self.get(secret, "token").await
    }

    pub async fn set_token(&self, secret: &str, token: &str) -> anyhow::Result<()> {
        self.set(secret, "token", token).await
    }

    /// A missing Secret is an error.
    pub async fn get(&self, secret: &str, key: &str) -> anyhow::Result<Option<Vec<u8>>> {
        let reply = self.request(Method::GET, secret, String::new()).await;
        let value = reply.and_then(|json| parse::value_in_secret(&json, key).map_err(anyhow::Error::msg));
        value.context(format!("cannot read the Secret {secret}"))
    }

    pub async fn set(&self, secret: &str, key: &str, value: &str) -> anyhow::Result<()> {
        let patch = serde_json::json!({ "stringData": { key: value } }).to_string();
        self.request(Method::PATCH, secret, patch).await.map(drop).context(format!("cannot change the Secret {secret}"))
    }

    pub async fn label(&self, machine: &str, label: &str) -> anyhow::Result<Option<String>> {
        let reply = self.request_path(Method::GET, format!("/api/v1/nodes/{machine}"), String::new()).await;
        reply
            .and_then(|json| parse::label_of_node(&json, label).map_err(anyhow::Error::msg))
            .context(format!("cannot read the Node {machine}"))
    }

    async fn request(&self, method: Method, secret: &str, body: String) -> anyhow::Result<Bytes> {
        self.request_path(method, format!("/api/v1/namespaces/{}/secrets/{secret}", self.namespace), body).await
    }

    async fn request_path(&self, method: Method, path: String, body: String) -> anyhow::Result<Bytes> {
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, format!("{host}:{}", self.port))
            // kubelet renews the file.
            .header(AUTHORIZATION, format!("Bearer {}", read_account("token")?))
            .header(CONTENT_TYPE, "application/merge-patch+json")
            .body(Full::new(Bytes::from(body)))?;
        tokio::time::timeout(REQUEST_MAX, self.send(request)).await.context("the Kubernetes API does not answer")?
    }

    async fn send(&self, request: Request<Full<Bytes>>) -> anyhow::Result<Bytes> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(read_account("ca.crt")?.as_bytes()).flatten());
        let provider = Arc::new(holdfast_objstore_base::tls::provider());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        let stream = TlsConnector::from(Arc::new(config)).connect(ServerName::try_from(self.host.clone())?, stream).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        // The set ends the connection's task with this call.
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(connection);
        let reply = sender.send_request(request).await?;
        ensure!(reply.status().is_success(), "the Kubernetes API answered {}", reply.status());
        Ok(Limited::new(reply.into_body(), REPLY_BYTES_MAX).collect().await.map_err(|error| anyhow!(error))?.to_bytes())
    }
}

fn read_account(name: &str) -> anyhow::Result<String> {
    let path = format!("{ACCOUNT}/{name}");
    Ok(std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?.trim().into())
}
