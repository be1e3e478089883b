//! The path of one HTTP request: authenticate, identify the operation, normalize the headers, decode the body, dispatch.
//!
//! s3s sees each request twice. The first pass verifies the signature over the original header and never sees the body. The second
//! pass parses the normalized request and calls the operation. Only [`Frontend::dispatch`] reaches the second pass.

mod authenticate;
pub mod chunked;
mod document;
pub mod headers;
pub mod payload;
pub mod query;
pub mod response;
pub mod routes;
pub mod signature_v2;
pub mod socket;

use crate::auth::Keys;
use crate::door::Door;
use authenticate::Authenticator;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::exec::InHand;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONNECTION, EXPECT, HeaderValue};
use hyper::{Request, Response};
use query::Query;
use routes::BodyKind;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, S3Result};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

pub struct Frontend {
    authenticator: Authenticator,
    operations: S3Service,
    /// Memory for XML request bodies. It is separate from the memory for object data, so that neither waits for the other.
    documents: Budget,
    next_request_id: AtomicU64,
}

impl Frontend {
    pub fn new(door: &Door, keys: Keys) -> Self {
        Self {
            authenticator: Authenticator::new(door, keys),
            operations: S3ServiceBuilder::new(door.operations()).build(),
            documents: Budget::new(door.0.budget.bytes_max() / 2),
            // A random start keeps the ids of different processes apart.
            next_request_id: AtomicU64::new(RandomState::new().hash_one(0)),
        }
    }

    pub async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        let _in_hand = InHand::new();
        let id = self.next_request_id.fetch_add(1, Ordering::Relaxed);
        let expects_continue = request.headers().contains_key(EXPECT);
        let has_body = !request.body().is_end_stream();
        let mut response = response::finish(self.dispatch(request).await.unwrap_or_else(response::from_error), id);
        // After a refusal the body may be unread. For an empty body hyper sends no `100 Continue`, and some clients then take the next
        // response on the connection for a part of this one.
        let close = if has_body { !response.status().is_success() } else { expects_continue };
        if close {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    async fn dispatch(&self, request: Request<Incoming>) -> S3Result<Response<Body>> {
        let (mut head, body) = request.into_parts();
        let uri = head.uri.clone();
        let query = Query::parse(uri.query().unwrap_or(""));
        let caller = match Box::pin(self.authenticator.authenticate(&head, &query)).await {
            Ok(caller) => caller,
            Err(refusal) => return Ok(*refusal),
        };
        head.extensions.insert(caller.clone());
        crate::access_log::note(&head.extensions, None);
        let kind = routes::check(&head.method, uri.path(), &query)?;
        query.copy_options(&head.method, &mut head.headers)?;
        head.uri = query.operation_uri(uri.path())?;
        let secret = caller.secret_key();
        let (body, _charge) = match kind {
            BodyKind::None => (Body::empty(), None),
            BodyKind::Object => (payload::into_body(payload::verified(&mut head, body, secret)?), None),
            BodyKind::Xml => {
                let is_empty = body.is_end_stream();
                let payload = payload::verified(&mut head, body, secret)?;
                let charge = if is_empty { None } else { document::reserve(&head.headers, &self.documents).await? };
                (document::read(&head.headers, payload, query.get("delete").is_some()).await?.into(), charge)
            }
        };
        headers::normalize(&mut head);
        response::call(&self.operations, Request::from_parts(head, body)).await
    }
}
