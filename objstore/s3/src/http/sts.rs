//! The STS query protocol, on the gateway's own port: a form that is sent to `/` in the body or the query, and XML in return.
//!
//! The signature covers the body, so a small body is read before the sender is known. It is parsed only afterwards.
//! AssumeRoleWithWebIdentity has no signature: its credential is in the form.

use super::authenticate::authorization_field;
use super::query::Query;
use super::{Frontend, address, response};
use crate::service::Timed;
use crate::sts::caller_identity;
use crate::sts::web_identity::AssumeRoleWithWebIdentity;
use crate::{access_log, messages, sts};
use http_body_util::{BodyExt, Limited};
use hyper::Response;
use hyper::body::Incoming;
use hyper::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use s3s::xml::{Serialize, Serializer};
use s3s::{Body, S3Error, S3Result, s3_error};
use std::time::Duration;

/// The limits of a form upload's fields, which also arrive before their signature is checked.
const BODY_BYTES_MAX: usize = 32 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

pub fn is_call(head: &Parts) -> bool {
    is_call_with(head.method.as_str(), head)
}

/// No S3 operation posts to the service itself. A GET without an action of STS is ListBuckets.
pub fn is_call_with(method: &str, head: &Parts) -> bool {
    let names_action = || Query::parse(head.uri.query().unwrap_or("")).get("Action").is_some_and(|action| sts::ACTIONS.contains(&action));
    head.uri.path() == "/" && address::path(head) == "/" && (method == "POST" || method == "GET" && names_action())
}

pub async fn answer(frontend: &Frontend, head: Parts, query: &Query<'_>, body: Incoming) -> Response<Body> {
    let timer = frontend.door.0.metrics.begin(Timed::assume_role);
    let mut response = messages::complete(call(frontend, head, query, body).await.unwrap_or_else(response::from_error));
    timer.finish(!response.status().is_success());
    // STS puts S3's error element inside another one.
    if let Some(xml) = response.body().bytes()
        && let Some(start) = memchr::memmem::find(&xml, b"<Error>")
    {
        let open = br#"<ErrorResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/">"#;
        *response.body_mut() = [open, &xml[start..], b"</ErrorResponse>"].concat().into();
    }
    response.headers_mut().remove(CONTENT_LENGTH);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/xml"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

async fn call(frontend: &Frontend, mut head: Parts, query: &Query<'_>, body: Incoming) -> S3Result<Response<Body>> {
    let body = match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(_)) => return Err(sts::invalid(format!("The request is incomplete, or has more than {BODY_BYTES_MAX} bytes."))),
        Err(_) => return Err(s3_error!(RequestTimeout, "The request did not arrive within {} seconds.", BODY_TIMEOUT.as_secs())),
    };
    let form = [head.uri.query().unwrap_or("").as_bytes(), b"&", &body].concat();
    if AssumeRoleWithWebIdentity::is_asked(&form) {
        access_log::note(&head.extensions, Some("assume_role_with_web_identity"));
        let (caller, xml) = AssumeRoleWithWebIdentity::parse(&form)?.run(&frontend.authenticator.keys).await?;
        head.extensions.insert(caller);
        access_log::note(&head.extensions, None);
        return Ok(Response::new(xml.into()));
    }
    // Only this action may be presigned, because its URL is meant to be passed on.
    if query.get("X-Amz-Signature").is_some() && query.get("Action") == Some(caller_identity::ACTION) {
        let (caller, signer) = frontend.authenticator.authenticate_presigned(&head, query).await?;
        head.extensions.insert(caller.clone());
        access_log::note(&head.extensions, Some("get_caller_identity"));
        return Ok(Response::new(caller_identity::describe(&caller, signer).into()));
    }

    let caller = match frontend.authenticator.authenticate_with_body(head.clone(), query, &body).await {
        Ok(caller) => caller,
        Err(refusal) => return Ok(*refusal),
    };
    head.extensions.insert(caller.clone());
    if caller_identity::is_asked(&form) {
        access_log::note(&head.extensions, Some("get_caller_identity"));
        let signer = authorization_field(&head.headers, "Credential=").and_then(|credential| credential.split('/').next());
        return Ok(Response::new(caller_identity::describe(&caller, signer.unwrap_or_default()).into()));
    }

    access_log::note(&head.extensions, Some("assume_role"));
    let request = sts::AssumeRole::parse(&form)?;
    let output = request.run(&frontend.authenticator.keys, &caller).await?;
    let mut xml = Vec::new();
    output.serialize(&mut Serializer::new(&mut xml)).map_err(S3Error::internal_error)?;
    Ok(Response::new(xml.into()))
}
