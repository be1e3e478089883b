//! The console's port: its own files and calls under `/_console/`, and path-style S3 elsewhere. No bucket name has an underscore.
//!
//! The page holds credentials, and shares its origin with every object. No S3 response here can therefore become a page, a script or a
//! service worker. The files and the calls are the [`Console`]'s.

use super::client::Client;
use super::query::Query;
use super::{Frontend, address, response, sts};
use crate::access::Caller;
use crate::access::decision::folder;
use crate::auth::Keys;
use crate::{error, link};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use s3s::{Body, S3Result, s3_error};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

const ROOT: &str = "/_console/";
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; \
    worker-src 'none'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
    trusted-types 'none'";
const OBJECT_POLICY: &str = "sandbox; default-src 'none'; frame-ancestors 'none'";
const ON_EVERY_RESPONSE: [(&str, &str); 6] = [
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];
const INSECURE: &str = "sign-in needs HTTPS or localhost; start the gateway with --tls-cert, or reach the console through an SSH tunnel";
/// The largest call has a policy.
const BODY_BYTES_MAX: usize = 256 << 10;
/// As for a key. It bounds the work of matching a policy.
const PREFIX_BYTES_MAX: usize = 1024;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

pub trait Console: Send + Sync {
    /// The content type and the text of a file. The page itself has the empty name.
    fn file(&self, name: &str) -> Option<(&'static str, &'static str)>;
    fn call(&self, call: ConsoleCall) -> BoxFuture<'static, (StatusCode, Value)>;
}

/// `POST /_console/api/METHOD`, before its sender is authenticated.
pub struct ConsoleCall {
    pub method: String,
    pub bearer: Option<String>,
    /// The header `holdfast-call`, which the page sets anew for each change.
    pub id: Option<String>,
    pub address: IpAddr,
    pub keys: Keys,
    /// Reads nothing before it is awaited.
    pub body: BoxFuture<'static, Result<Bytes, String>>,
}

/// A request extension: neither a bucket's host name nor its CORS rules apply.
#[derive(Clone)]
pub struct OnConsolePort;

pub async fn answer(
    frontend: &Frontend,
    console: &Arc<dyn Console>,
    request: Request<Incoming>,
    client: S3Result<Client>,
) -> Response<Body> {
    let path = request.uri().path().to_owned();
    let is_visit = request.method().is_safe() && request.uri().query().is_none() && !request.headers().contains_key(header::AUTHORIZATION);
    let mut response = match path.strip_prefix(ROOT) {
        Some(name) => match name.strip_prefix("api/") {
            Some(method) => call(frontend, console, method, request, client).await,
            None => file(console, request.method(), name),
        },
        None if is_visit && matches!(path.as_str(), "/" | "/_console") => {
            let mut response = own(StatusCode::TEMPORARY_REDIRECT, "text/plain", Bytes::new());
            // Under a proxy's prefix, a relative address still leads to the page, which explains that it cannot work there.
            response.headers_mut().insert(header::LOCATION, HeaderValue::from_static("_console/"));
            response
        }
        None => as_download(s3(frontend, request, client).await, &path),
    };

    for (name, value) in ON_EVERY_RESPONSE {
        response.headers_mut().insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    response
}

async fn s3(frontend: &Frontend, request: Request<Incoming>, client: S3Result<Client>) -> Response<Body> {
    let (mut head, body) = request.into_parts();
    let refuse = |why: &str| response::from_error(error::custom("AccessForbidden", 403, why.into()));
    if head.method == Method::OPTIONS {
        return refuse("The console's port takes no requests from other sites. Use the S3 port.");
    }
    if sts::is_call(&head) && client.as_ref().is_ok_and(|client| !is_secure(client, &head.headers)) {
        return refuse(INSECURE);
    }
    head.extensions.insert(OnConsolePort);
    frontend.answer(Request::from_parts(head, body), client).await
}

/// The requests that only the console's port answers.
pub(super) enum Question<'a> {
    /// `GET /BUCKET?console-rights=PREFIX`
    Rights { prefix: &'a str },
    /// `GET /?console-folders`, or the same for one bucket.
    OwnFolders,
    /// `GET /BUCKET?console-callers=KEY`
    Callers { key: &'a str },
    /// `GET /?console-link`
    Link,
}

pub(super) fn question<'a>(head: &Parts, query: &'a Query<'_>) -> Option<Question<'a>> {
    if head.method != Method::GET || head.extensions.get::<OnConsolePort>().is_none() {
        return None;
    }
    query
        .get("console-rights")
        .map(|prefix| Question::Rights { prefix })
        .or_else(|| query.get("console-folders").map(|_| Question::OwnFolders))
        .or_else(|| query.get("console-callers").map(|key| Question::Callers { key }))
        .or_else(|| query.get("console-link").map(|_| Question::Link))
}

pub(super) async fn answer_question(frontend: &Frontend, head: &Parts, question: Question<'_>) -> S3Result<Response<Body>> {
    let target = address::target(head);
    let bucket = target.as_ref().and_then(|target| target.as_bucket());

    let reply = match question {
        Question::Rights { prefix } => {
            crate::access_log::note(&head.extensions, Some("console_rights"));
            let bucket = bucket.filter(|_| prefix.len() <= PREFIX_BYTES_MAX);
            let bucket =
                bucket.ok_or_else(|| s3_error!(InvalidArgument, "Name a bucket, and a folder of at most {PREFIX_BYTES_MAX} bytes."))?;
            folder::rights(&frontend.door.0, head, bucket, prefix).await?
        }
        Question::OwnFolders => {
            crate::access_log::note(&head.extensions, Some("console_folders"));
            folder::own_folders(&frontend.door.0, head, bucket).await?
        }
        Question::Callers { key } => {
            crate::access_log::note(&head.extensions, Some("console_callers"));
            let bucket = bucket.filter(|_| (1..=PREFIX_BYTES_MAX).contains(&key.len()));
            let bucket =
                bucket.ok_or_else(|| s3_error!(InvalidArgument, "Name a bucket, and a key of at most {PREFIX_BYTES_MAX} bytes."))?;
            crate::events::callers::of_versions(&frontend.door.0, head, bucket, key).await?
        }
        Question::Link => {
            crate::access_log::note(&head.extensions, Some("console_link"));
            link::describe(&frontend.door.0, Caller::of(&head.extensions)).await?
        }
    };
    Ok(Response::new(Body::from(reply.to_string())))
}

/// Runs last, so neither stored headers nor `response-*` parameters override it.
fn as_download(mut response: Response<Body>, path: &str) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(header::CONTENT_DISPOSITION, disposition(path));
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(OBJECT_POLICY));
    // A browser would save the decoded bytes instead of the stored ones.
    headers.remove(header::CONTENT_ENCODING);
    response
}

/// The page encodes the slashes of a key, so a browser would name the file after the whole key.
fn disposition(path: &str) -> HeaderValue {
    let decoded = urlencoding::decode(path).unwrap_or_default();
    let name = urlencoding::encode(decoded.rsplit('/').next().unwrap_or_default());
    let value = if name.is_empty() { "attachment".into() } else { format!("attachment; filename*=UTF-8''{name}") };
    value.try_into().expect("percent-encoded text is a valid header value")
}

fn file(console: &Arc<dyn Console>, method: &Method, name: &str) -> Response<Body> {
    match console.file(name) {
        _ if method != Method::GET && method != Method::HEAD => own(StatusCode::METHOD_NOT_ALLOWED, "text/plain", "use GET\n".into()),
        Some((content_type, text)) => own(StatusCode::OK, content_type, text.into()),
        None => own(StatusCode::NOT_FOUND, "text/plain", "the console is at /_console/\n".into()),
    }
}

async fn call(
    frontend: &Frontend,
    console: &Arc<dyn Console>,
    method: &str,
    request: Request<Incoming>,
    client: S3Result<Client>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let refusal = |status, message: &str| (status, json!({ "kind": "Invalid", "message": message }));

    let (status, reply) = match client {
        _ if head.method != Method::POST => refusal(StatusCode::METHOD_NOT_ALLOWED, "use POST"),
        Err(error) => refusal(StatusCode::BAD_REQUEST, error.message().unwrap_or_default()),
        Ok(client) if !is_secure(&client, &head.headers) => refusal(StatusCode::FORBIDDEN, INSECURE),
        Ok(client) => {
            let authorization = text(&head.headers, "authorization").and_then(|value| value.split_once(' '));
            let call = ConsoleCall {
                method: method.into(),
                bearer: authorization.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, token)| token.into()),
                id: text(&head.headers, "holdfast-call").map(Into::into),
                address: client.address,
                keys: frontend.authenticator.keys.clone(),
                body: Box::pin(read(body)),
            };
            console.call(call).await
        }
    };

    own(status, "application/json", reply.to_string().into())
}

async fn read(body: Incoming) -> Result<Bytes, String> {
    match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(_)) => Err(format!("the request is incomplete, or has more than {} KiB", BODY_BYTES_MAX >> 10)),
        Err(_) => Err(format!("the request did not arrive within {} seconds", BODY_TIMEOUT.as_secs())),
    }
}

/// Whether the browser uses HTTPS or its own machine. This protects the sender, so its headers count: they tell of proxies and tunnels.
fn is_secure(client: &Client, headers: &HeaderMap) -> bool {
    let host = text(headers, "host").unwrap_or_default().to_ascii_lowercase();
    let name = host.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).map_or(host.as_str(), |(name, _)| name);
    let is_loopback = name.trim_matches(['[', ']']).parse().is_ok_and(|address: IpAddr| address.is_loopback());
    let is_https = client.is_https || text(headers, "origin").is_some_and(|origin| origin.starts_with("https://"));
    is_https || is_loopback || name.rsplit('.').next() == Some("localhost")
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn own(status: StatusCode, content_type: &'static str, body: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(PAGE_POLICY));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_secure_only_on_localhost() {
        let client = Client::of_connection([192, 0, 2, 1].into(), None);
        let on = |host: &str| is_secure(&client, &HeaderMap::from_iter([(header::HOST, host.parse().unwrap())]));
        assert!(["localhost", "LocalHost:9001", "a.localhost:1", "127.0.0.1", "127.3.2.1:9001", "[::1]", "[::1]:9001"].into_iter().all(on));
        assert!(!["", "192.0.2.1:9001", "localhost.example", "notlocalhost", "127.0.0.1.example", "[2001:db8::1]"].into_iter().any(on));
        assert!(is_secure(&Client { is_https: true, ..client }, &HeaderMap::new()));
    }

    #[test]
    fn a_download_is_named_after_the_end_of_its_key() {
        assert_eq!(disposition("/home/a%2Fb%20%22%0D%0A%C3%BC.txt"), "attachment; filename*=UTF-8''b%20%22%0D%0A%C3%BC.txt");
        assert_eq!(["/", "/home/a%2F", "/home/%FF"].map(disposition), ["attachment"; 3]);
    }
}
