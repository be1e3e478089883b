//! The path of one HTTP request: authenticate, identify the operation, normalize the headers, decode the body, dispatch.
//!
//! s3s sees each request twice. The first pass verifies the signature over the original header and never sees the body. The second
//! pass parses the normalized request and calls the operation. Only [`Frontend::dispatch`] and a verified form reach the
//! second pass. An unsigned write gets that far only if its bucket is open to anonymous writes. A body that s3s would
//! parse is read only after its sender was authorized.

pub mod address;
mod authenticate;
pub mod chunked;
pub mod client;
pub mod console;
mod cross_origin;
pub mod dates;
mod document;
pub mod form;
pub mod headers;
mod health;
pub mod listen;
pub mod payload;
pub mod presigned_sts;
pub mod query;
pub mod response;
pub mod routes;
mod s3s_config;
pub mod signature_v2;
pub mod socket;
mod sts;

use crate::access::facts::Channel;
use crate::auth::Keys;
use crate::door::Door;
use crate::service::Timed;
use authenticate::Authenticator;
use client::Client;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::exec::InHand;
use holdfast_objstore_base::request::{self, RequestId};
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONNECTION, EXPECT, HeaderValue, ORIGIN, VARY};
use hyper::http::request::Parts;
use hyper::{Method, Request, Response};
use query::Query;
use routes::BodyKind;
use s3s::service::S3Service;
use s3s::{Body, S3Result, s3_error};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

pub struct Frontend {
    door: Door,
    domains: Vec<String>,
    authenticator: Authenticator,
    operations: S3Service,
    /// Memory for XML request bodies. It is separate from the memory for object data, so that neither waits for the other.
    documents: Budget,
    next_request_id: AtomicU64,
}

impl Frontend {
    pub fn new(door: &Door, keys: Keys, domains: Vec<String>) -> Self {
        Self {
            door: door.clone(),
            domains,
            authenticator: Authenticator::new(door, keys),
            operations: s3s_config::builder(door.operations()).build(),
            documents: Budget::new(door.0.budget.bytes_max() / 2),
            // A random start keeps the ids of different processes apart.
            next_request_id: AtomicU64::new(RandomState::new().hash_one(0)),
        }
    }

    pub async fn answer(&self, request: Request<Incoming>, client: S3Result<Client>) -> Response<Body> {
        let _in_hand = InHand::new();
        // Lets this thread's other connections take their requests. Otherwise each request would count as alone and block on the disk.
        tokio::task::yield_now().await;
        let id = self.next_request_id.fetch_add(1, Ordering::Relaxed);
        let expects_continue = request.headers().contains_key(EXPECT);
        let has_body = !request.body().is_end_stream();
        let vary = cross_origin::vary(request.method());
        let has_unlisted_proxy = client.as_ref().is_ok_and(|client| client.forwarded.is_some());
        let routed = request::scope(RequestId::new(id), self.route(request, client)).await;
        let mut response = response::finish(routed.unwrap_or_else(response::from_error), id);
        if has_unlisted_proxy {
            response::name_the_proxy(&mut response);
        }
        response.headers_mut().extend(vary.map(|value| (VARY, value)));
        // After a refusal the body may be unread. For an empty body hyper sends no `100 Continue`, and some clients then take the next
        // response on the connection for a part of this one.
        let close = if has_body { !response.status().is_success() } else { expects_continue };
        if close {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    async fn route(&self, request: Request<Incoming>, client: S3Result<Client>) -> S3Result<Response<Body>> {
        let (mut head, body) = request.into_parts();
        head.extensions.insert(Channel::new(client?, &head.headers));
        let is_console = head.extensions.get::<console::OnConsolePort>().is_some();
        address::note_host_bucket(&mut head, if is_console { &[] } else { &self.domains })?;
        if health::is_check(&head) {
            return Ok(Box::pin(health::answer(&self.door.0, &head)).await);
        }
        if head.method == Method::OPTIONS {
            return Box::pin(cross_origin::preflight(&self.door.0, &head)).await;
        }
        let uses_cors = head.headers.contains_key(ORIGIN) && !is_console;
        let cors = if uses_cors { Box::pin(cross_origin::response_headers(&self.door.0, &head)).await? } else { None };
        // A script can read an error only if the error has the CORS headers too.
        let mut response = self.dispatch(head, body).await.unwrap_or_else(response::from_error);
        if let Some(cors) = cors {
            response.headers_mut().extend(cors);
        }
        Ok(response)
    }

    async fn dispatch(&self, mut head: Parts, body: Incoming) -> S3Result<Response<Body>> {
        let uri = head.uri.clone();
        let query = Query::parse(uri.query().unwrap_or(""));

        if sts::is_call(&head) {
            return Ok(Box::pin(sts::answer(self, head, &query, body)).await);
        }
        if let Some(bucket) = form::bucket(&head, &query) {
            return Box::pin(form::upload(self, head, body, bucket)).await;
        }

        let caller = match Box::pin(self.authenticator.authenticate(&head, &query)).await {
            Ok(caller) => caller,
            Err(refusal) => return Ok(*refusal),
        };
        if !caller.is_anonymous() {
            head.extensions.insert(authenticate::signing(&head.headers, &query));
        } else if head.method != Method::GET && head.method != Method::HEAD && !Box::pin(self.admits_anonymous_writes(&head)).await? {
            return Err(s3_error!(AccessDenied, "Signature is required"));
        }
        if query.get("policy").is_some() {
            head.extensions.insert(self.authenticator.keys.clone());
        }
        head.extensions.insert(caller.clone());
        crate::access_log::note(&head.extensions, None);

        if let Some(bucket) = listen::bucket(&head, &query) {
            return Box::pin(listen::answer(self, head, &query, bucket)).await;
        }
        if let Some(question) = console::question(&head, &query) {
            return Box::pin(console::answer_question(self, &head, question)).await;
        }

        if head.method == Method::POST {
            let url = address::Url::of(&head);
            head.extensions.insert(url);
        }
        let path = address::path(&head);
        let kind = routes::check(&head.method, &path, &query)?;
        head.uri = query.operation_uri(&path)?;
        query.copy_options(&head.method, &mut head.headers)?;
        headers::drop_empty_options(&mut head.headers);
        let secret = caller.secret_key();
        let (body, _charge) = match kind {
            BodyKind::None => (Body::empty(), None),
            BodyKind::Object => (payload::into_body(payload::verified(&mut head, body, secret)?), None),
            BodyKind::Xml(kind) => {
                Box::pin(kind.authorize(&self.door.0, &head, &query)).await?;
                let is_empty = body.is_end_stream();
                let payload = payload::verified(&mut head, body, secret)?;
                let charge = if is_empty { None } else { document::reserve(kind.limits, &head.headers, &self.documents).await? };
                let document = document::read(kind.limits, &head.headers, payload, query.get("uploadId").is_none()).await?;
                let is_xml = !document.is_empty() && kind.operation != Timed::put_bucket_policy;
                (if is_xml { crate::xml::plain(&document)?.into() } else { document.into() }, charge)
            }
        };

        headers::normalize(&mut head);
        response::call(&self.operations, Request::from_parts(head, body)).await
    }

    async fn admits_anonymous_writes(&self, head: &Parts) -> S3Result<bool> {
        let Some(bucket) = address::target(head).and_then(|target| target.get_bucket_name().map(str::to_string)) else { return Ok(false) };
        Ok(self.door.0.rules.current(&self.door.0, &bucket, None).await?.is_some_and(|found| found.rules.admit_anonymous_writes()))
    }
}
