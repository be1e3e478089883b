//! The HTTP client below the SDK.
//!
//! It speaks only HTTP/1.1, so each request has a connection to itself. The bytes on that connection are the request's progress, and a
//! dead connection holds up no other request. The SDK's own client prefers HTTP/2 and hides its sockets.

use crate::progress::Progress;
use crate::socket::Socket;
use aws_sdk_s3::config::SharedHttpClient;
use aws_sdk_s3::config::http::{HttpRequest, HttpResponse};
use aws_sdk_s3::error::{BoxError, ConnectorError};
use aws_sdk_s3::primitives::SdkBody;
use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorFuture, SharedHttpConnector, http_client_fn};
use holdfast_objstore_base::BoxFuture;
use hyper::header::{CONTENT_TYPE, ETAG, RANGE};
use hyper::{HeaderMap, StatusCode, Uri};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::{Client, connect};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;
use std::task::{Context, Poll};
use tower_service::Service;

type Pool = Client<HttpsConnector<Dialer>, SdkBody>;

#[derive(Debug, Clone)]
pub struct Transport {
    tls: Arc<ClientConfig>,
    pool: Arc<Mutex<Pool>>,
}

impl Transport {
    /// Reads the system's certificates unless `endpoint` is plain HTTP.
    pub fn new(endpoint: Option<&str>) -> Transport {
        let mut roots = RootCertStore::empty();
        if !endpoint.is_some_and(|url| url.starts_with("http://")) {
            let found = rustls_native_certs::load_native_certs();
            found.errors.iter().for_each(|error| tracing::warn!("store: {error}"));
            roots.add_parsable_certificates(found.certs);
        }
        let provider = Arc::new(holdfast_objstore_base::tls::provider());
        let versions = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default TLS versions");
        let mut tls = versions.with_root_certificates(roots).with_no_client_auth();
        tls.alpn_protocols = vec![b"http/1.1".into()];
        let tls = Arc::new(tls);
        Transport { pool: Arc::new(Mutex::new(pool(&tls))), tls }
    }

    pub fn for_sdk(&self) -> SharedHttpClient {
        let connector = SharedHttpConnector::new(self.clone());
        http_client_fn(move |_, _| connector.clone())
    }

    /// Later requests use none of the existing connections. Requests in progress continue.
    pub fn reconnect(&self) {
        *self.pool.lock() = pool(&self.tls);
    }

    async fn send(pool: Pool, request: HttpRequest) -> Result<HttpResponse, BoxError> {
        let progress = request.extension::<Progress>().cloned();
        let mut request = request.try_into_http1x()?;
        if let Some(progress) = progress {
            progress.attach(connect::capture_connection(&mut request));
        }
        let reads_object = request.headers().contains_key(RANGE);
        let response = pool.request(request).await?;
        if reads_object && response.status() == StatusCode::OK && !is_object(response.headers()) {
            return Err("not an S3 response (HTTP 200)".into());
        }
        Ok(HttpResponse::try_from(response.map(SdkBody::from_body_1_x))?)
    }
}

impl HttpConnector for Transport {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let sent = Transport::send(self.pool.lock().clone(), request);
        HttpConnectorFuture::new(async { sent.await.map_err(ConnectorError::io) })
    }
}

/// Tells a whole object from a proxy's page, which would otherwise pass for a damaged object.
fn is_object(headers: &HeaderMap) -> bool {
    headers.contains_key(ETAG) && !headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"))
}

fn pool(tls: &Arc<ClientConfig>) -> Pool {
    let mut tcp = connect::HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(HttpsConnector::from((Dialer(tcp), tls.clone())))
}

#[derive(Clone)]
struct Dialer(connect::HttpConnector);

impl Service<Uri> for Dialer {
    type Response = TokioIo<Socket>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<TokioIo<Socket>, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = self.0.call(uri);
        Box::pin(async { Ok(TokioIo::new(Socket::new(connecting.await?.into_inner()))) })
    }
}
