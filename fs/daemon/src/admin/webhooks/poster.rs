//! Signs a message and posts it once. The signature is HMAC-SHA256 over `ID.TIMESTAMP.BODY`, with the sealed key.
//!
//! It follows no redirect, and verifies TLS against the system's certificates. Of a response, it reports only the status code.

use super::credentials::Address;
use super::failures::{self, failure};
use super::url::Url;
use crate::admin::control::Cluster;
use crate::https;
use crate::node::keys::Keyring;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use holdfast_meta_server::{Delivery, PostError, Receivers};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::dump::hex;
use holdfast_objstore_base::real::{RealClock, random_bytes};
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_proto::events::Endpoint;
use holdfast_objstore_s3::events::webhook_body;
use http_body_util::{BodyExt, Limited};
use hyper::Request;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

const TIMEOUT: Duration = Duration::from_secs(10);
/// A body within these limits is read and discarded, so that its connection can be used again.
const DRAIN_BYTES_MAX: usize = 16 << 10;
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// Reading the system's certificates takes milliseconds, so failures repeat it at most this often.
const RELOAD_PAUSE: Duration = Duration::from_secs(5);

type Pool = Client<HttpsConnector<HttpConnector>, String>;

pub(super) struct Poster {
    cluster: u128,
    keyring: Weak<Keyring>,
    runtime: Handle,
    /// With the time of its creation. A process without webhooks never reads the certificates.
    pool: Mutex<(Arc<LazyLock<Pool>>, Instant)>,
}

impl Poster {
    pub fn new(control: &Cluster) -> Self {
        let keyring = Arc::downgrade(&control.keyring);
        Self { cluster: control.node.storage.layout.cluster, keyring, runtime: Handle::current(), pool: Mutex::new(lazy_pool()) }
    }

    /// For a message that is never repeated.
    pub async fn post_new(&self, endpoint: &Endpoint, body: String) -> Result<(), PostError> {
        self.send(endpoint, &random_text::<16>(), body).await
    }

    async fn send(&self, endpoint: &Endpoint, id: &str, body: String) -> Result<(), PostError> {
        let request = self.request(endpoint, id, body).map_err(failure)?;
        // Dropping the set cancels the exchange.
        let mut task = JoinSet::new();
        let pool = self.pool.lock().0.clone();
        task.spawn_on(exchange(pool, request), &self.runtime);
        let outcome = task.join_next().await.and_then(Result::ok).unwrap_or_else(|| Err(failure("the node is stopping")));
        if outcome.as_ref().is_err_and(failures::is_about_certificates) && self.pool.lock().1.elapsed() >= RELOAD_PAUSE {
            *self.pool.lock() = lazy_pool();
        }
        outcome
    }

    fn request(&self, endpoint: &Endpoint, id: &str, body: String) -> Result<Request<String>, &'static str> {
        let lost = "it was sealed with a key that is lost; give `holdfast webhook set` its --url and --secret-file";
        let open = |sealed: &Secret| self.keyring.upgrade().and_then(|keyring| keyring.open_stored(&sealed.0)).ok_or(lost);
        let address = Address::decode(&open(&endpoint.url)?);
        let url = Url::parse(&address.url)?;
        let timestamp = RealClock.wall_ns() / 1_000_000_000;
        let mac = Hmac::<Sha256>::new_from_slice(&open(&endpoint.secret)?).expect("HMAC takes a key of any length");
        let signature = mac.chain_update(format!("{id}.{timestamp}.")).chain_update(&body).finalize().into_bytes();
        let mut request = Request::post(url.uri)
            .header(CONTENT_TYPE, "application/json")
            .header(USER_AGENT, "holdfast")
            .header("webhook-id", id)
            .header("webhook-timestamp", timestamp)
            .header("webhook-signature", format!("v1,{}", STANDARD.encode(signature)));
        if let Some(authorization) = address.bearer_token.map(|token| format!("Bearer {token}")).or(url.authorization) {
            request = request.header(AUTHORIZATION, authorization);
        }
        request.body(body).map_err(|_| "its URL is malformed")
    }
}

impl Receivers for Poster {
    fn post<'a>(&'a self, endpoint: &'a Endpoint, delivery: &'a Delivery) -> BoxFuture<'a, Result<(), PostError>> {
        Box::pin(async move {
            let Delivery { bucket, bucket_name, rule_id, arn, notification } = delivery;
            // Every leader gives a notification the same id.
            let digest = Sha256::digest(format!("{} {} {} {}", self.cluster, bucket.0, notification.sequencer(), notification.key));
            self.send(endpoint, &hex(&digest[..16]), webhook_body(&String::from_utf8_lossy(bucket_name), arn, rule_id, notification)).await
        })
    }
}

pub(super) fn random_text<const BYTES: usize>() -> String {
    let mut bytes = [0; BYTES];
    random_bytes(&mut bytes);
    hex(&bytes)
}

async fn exchange(pool: Arc<LazyLock<Pool>>, request: Request<String>) -> Result<(), PostError> {
    let response =
        timeout(TIMEOUT, pool.request(request)).await.map_err(|_| failure(format!("no answer within {} s", TIMEOUT.as_secs())))?;
    let (head, body) = response.map_err(|error| failures::of_connection(&error))?.into_parts();
    let mut body = Limited::new(body, DRAIN_BYTES_MAX);
    let _ = timeout(DRAIN_TIMEOUT, async { while body.frame().await.is_some_and(|frame| frame.is_ok()) {} }).await;
    if head.status.is_success() { Ok(()) } else { Err(failures::of_response(head.status, &head.headers)) }
}

fn lazy_pool() -> (Arc<LazyLock<Pool>>, Instant) {
    (Arc::new(LazyLock::new(pool)), Instant::now())
}

fn pool() -> Pool {
    let connector = HttpsConnector::from((https::tcp(), https::tls(https::system_roots())));
    Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(connector)
}
