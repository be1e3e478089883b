//! Verifies the signature of a request before anything reads its body.

use super::console::OnConsolePort;
use super::query::Query;
use super::{chunked, dates, presigned_sts, response, s3s_config, signature_v2};
use crate::access::Caller;
use crate::access::facts::Signing;
use crate::auth::Keys;
use crate::door::Door;
use crate::ingest::hex;
use crate::{error, signed};
use hyper::header::{AUTHORIZATION, HOST, HeaderName, HeaderValue};
use hyper::http::{Extensions, request::Parts};
use hyper::{HeaderMap, Method, Request, Response, Uri};
use s3s::auth::{S3Auth, SecretKey};
use s3s::region::Region;
use s3s::route::S3Route;
use s3s::{Body, S3, S3Error, S3Request, S3Response, S3Result, s3_error};
use sha2::{Digest, Sha256};
use std::sync::{Arc, OnceLock};
use subtle::ConstantTimeEq;

/// The longest life of a URL presigned with Signature Version 4, as on AWS.
const PRESIGN_SECONDS_MAX: u64 = 7 * 24 * 3600;

pub const SESSION_TOKEN: &str = "x-amz-security-token";

/// An s3s route that takes every request, and the mark it leaves on the response. s3s calls a route only for a valid signature.
#[derive(Clone)]
struct Verified;

impl S3 for Verified {}

#[async_trait::async_trait]
impl S3Route for Verified {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, _: &mut Extensions) -> bool {
        true
    }

    // The default `check_access` refuses anonymous requests.

    async fn call(&self, _: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let mut response = S3Response::new(Body::empty());
        response.extensions.insert(Verified);
        Ok(response)
    }
}

/// Gives s3s the secret of one request, and remembers whose it is.
struct Lookup {
    keys: Keys,
    session_token: Option<String>,
    found: Arc<OnceLock<Caller>>,
}

#[async_trait::async_trait]
impl S3Auth for Lookup {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        let caller = self.keys.claimed(access_key, self.session_token.as_deref()).await?;
        Ok(self.found.get_or_init(|| caller).secret_key().into())
    }
}

/// A request extension: the bucket that the Host header names. The signed path then holds only the key.
#[derive(Clone)]
pub struct HostBucket(pub String);

/// The signature fields of a form upload.
pub enum PolicySignature<'a> {
    V2 { access_key: &'a str, signature: &'a str },
    V4 { credential: &'a str, signature: &'a str },
}

pub struct Authenticator {
    pub keys: Keys,
    region: String,
}

fn refuse(error: S3Error) -> Box<Response<Body>> {
    Box::new(response::from_error(error))
}

impl Authenticator {
    pub fn new(door: &Door, keys: Keys) -> Self {
        Self { keys, region: door.0.config.region.clone() }
    }

    /// The proven sender of a request, or the response that refuses it.
    pub async fn authenticate(&self, head: &Parts, query: &Query<'_>) -> Result<Caller, Box<Response<Body>>> {
        check_form(head, query).map_err(refuse)?;
        if signature_v2::is_used(&head.headers, query) {
            self.verify_v2(head, query).await.map_err(refuse)
        } else if head.headers.contains_key(AUTHORIZATION) || query.get("X-Amz-Signature").is_some() {
            self.verify_v4(head, query).await
        } else {
            Ok(Caller::ANONYMOUS)
        }
    }

    /// The sender of an STS request. Its signature must cover the body, although no header states the body's hash.
    pub async fn authenticate_with_body(&self, mut head: Parts, query: &Query<'_>, body: &[u8]) -> Result<Caller, Box<Response<Body>>> {
        let scope = authorization_field(&head.headers, "Credential=").unwrap_or("");
        let is_other_form =
            signature_v2::is_used(&head.headers, query) || query.get("X-Amz-Signature").is_some() || is_form_upload(&head.headers);
        if is_other_form || !scope.ends_with("/sts/aws4_request") {
            return Err(refuse(s3_error!(AccessDenied, "The request needs a Signature Version 4 header for the service sts.")));
        }
        let hash = hex(&Sha256::digest(body)).try_into().expect("hex digits are a valid header value");
        drop_unsigned(&mut head.headers);
        head.headers.insert("x-amz-content-sha256", hash);
        self.verify_v4(&head, query).await
    }

    /// The signer of a presigned STS request, and the key id in its signature. The signature covers no body.
    pub async fn authenticate_presigned<'a>(&self, head: &Parts, query: &'a Query<'_>) -> S3Result<(Caller, &'a str)> {
        check_form(head, query)?;
        let claim = presigned_sts::Claim::parse(head, query, time::OffsetDateTime::now_utc().unix_timestamp())?;

        let caller = self.keys.claimed(claim.access_key, session_token(head, query)).await?;
        if claim.is_signed_with(caller.secret_key()) {
            Ok((self.proven(caller), claim.access_key))
        } else {
            Err(s3_error!(SignatureDoesNotMatch))
        }
    }

    fn proven(&self, caller: Caller) -> Caller {
        self.keys.note_use(&caller);
        caller
    }

    async fn verify_v2(&self, head: &Parts, query: &Query<'_>) -> S3Result<Caller> {
        let claim = signature_v2::Claim::parse(head, query, time::OffsetDateTime::now_utc().unix_timestamp())?;
        let caller = self.keys.claimed(claim.access_key, session_token(head, query)).await?;
        if claim.is_signed_with(caller.secret_key()) { Ok(self.proven(caller)) } else { Err(s3_error!(SignatureDoesNotMatch)) }
    }

    async fn verify_v4(&self, head: &Parts, query: &Query<'_>) -> Result<Caller, Box<Response<Body>>> {
        let region = authorization_field(&head.headers, "Credential=").and_then(|credential| credential.rsplit('/').nth(2));
        if region.is_some_and(|region| !region.is_empty() && region.parse::<Region>().is_err()) {
            // s3cmd signs for the region "US" by default. It signs again for the region that this error names.
            let mut refusal = refuse(s3_error!(AuthorizationHeaderMalformed, "Sign for the region {}.", self.region));
            response::add_error_field(&mut refusal, "Region", &self.region);
            return Err(refusal);
        }

        let found = Arc::new(OnceLock::new());
        let mut verifier = s3s_config::builder(Verified);
        let is_console = head.extensions.get::<OnConsolePort>().is_some();
        verifier.set_auth(Lookup {
            keys: if is_console { self.keys.clone().for_console() } else { self.keys.clone() },
            session_token: session_token(head, query).map(Into::into),
            found: found.clone(),
        });
        verifier.set_route(Verified);
        let verifier = verifier.build();

        let verdict = response::call(&verifier, for_verifier(head, head.method.clone())).await.map_err(refuse)?;
        if let Some(caller) = verdict.extensions().get::<Verified>().and(found.get()) {
            return Ok(self.proven(caller.clone()));
        }
        if head.method != Method::HEAD {
            return Err(naming_the_host(verdict, &head.headers));
        }

        // s3s omits the error's document for HEAD, and the access log needs its code. Only the signature itself depends on the method.
        let verdict = response::call(&verifier, for_verifier(head, Method::GET)).await.map_err(refuse)?;
        let is_signed_for_get = verdict.extensions().get::<Verified>().is_some();
        Err(if is_signed_for_get { refuse(s3_error!(SignatureDoesNotMatch)) } else { Box::new(verdict) })
    }

    /// The signer of a form upload's base64 policy. The policy's conditions and expiry are not checked here.
    pub async fn verify_policy(&self, signature: PolicySignature<'_>, policy: &str, session_token: Option<&str>) -> S3Result<Caller> {
        let (matches, caller) = match signature {
            PolicySignature::V2 { access_key, signature } => {
                let caller = self.keys.claimed(access_key, session_token).await?;
                (signature_v2::signs(caller.secret_key(), policy.as_bytes(), signature), caller)
            }
            PolicySignature::V4 { credential, signature } => {
                let parts =
                    credential.split_once('/').filter(|(_, scope)| scope.ends_with("/s3/aws4_request") && scope.split('/').count() == 4);
                let (access_key, scope) = parts.ok_or_else(|| s3_error!(InvalidArgument, "x-amz-credential is malformed."))?;
                let caller = self.keys.claimed(access_key, session_token).await?;
                let expected = hex(&chunked::hmac(&chunked::signing_key(caller.secret_key(), scope), policy));
                (expected.as_bytes().ct_eq(signature.as_bytes()).into(), caller)
            }
        };
        if matches { Ok(self.proven(caller)) } else { Err(s3_error!(SignatureDoesNotMatch)) }
    }
}

pub fn session_token<'a>(head: &'a Parts, query: &'a Query<'_>) -> Option<&'a str> {
    let in_header = head.headers.get(SESSION_TOKEN).and_then(|value| value.to_str().ok());
    in_header.or_else(|| query.get("X-Amz-Security-Token")).or_else(|| query.get(SESSION_TOKEN))
}

/// A signature may take its time from Date, but s3s reads only x-amz-date. The time is part of the string to sign either way.
fn date_for_signature(headers: &HeaderMap) -> Option<HeaderValue> {
    if headers.contains_key("x-amz-date") || !headers.contains_key(AUTHORIZATION) {
        return None;
    }
    let date = headers.get(hyper::header::DATE)?;
    let Some(time) = dates::parse(date) else { return Some(date.clone()) };
    let ((year, month, day), (hour, minute, second)) = (time.to_calendar_date(), time.to_hms());
    format!("{year:04}{:02}{day:02}T{hour:02}{minute:02}{second:02}Z", u8::from(month)).try_into().ok()
}

fn for_verifier(head: &Parts, method: Method) -> Request<Body> {
    let mut request = Request::from_parts(head.clone(), Body::empty());
    *request.method_mut() = method;
    request.headers_mut().extend(date_for_signature(&head.headers).map(|date| (HeaderName::from_static("x-amz-date"), date)));
    if let Some(authorization) = with_sorted_names(&head.headers) {
        request.headers_mut().insert(AUTHORIZATION, authorization);
    }
    request
}

/// The Authorization header of a client that lists its signed headers in any order. It has signed them in sorted order.
fn with_sorted_names(headers: &HeaderMap) -> Option<HeaderValue> {
    let listed = authorization_field(headers, "SignedHeaders=").filter(|listed| !listed.split(';').is_sorted())?;
    let mut names: Vec<&str> = listed.split(';').collect();
    names.sort_unstable();
    headers.get(AUTHORIZATION)?.to_str().ok()?.replacen(listed, &names.join(";"), 1).try_into().ok()
}

/// s3s refuses unsigned `x-amz-` headers. They have no effect on an STS request.
fn drop_unsigned(headers: &mut HeaderMap) {
    let signed = authorization_field(headers, "SignedHeaders=").unwrap_or("");
    let is_kept =
        |name: &str| !name.starts_with("x-amz-") || signed.split(';').chain(["x-amz-date", SESSION_TOKEN]).any(|kept| kept == name);
    let unsigned: Vec<HeaderName> = headers.keys().filter(|name| !is_kept(name.as_str())).cloned().collect();
    for name in unsigned {
        headers.remove(name);
    }
}

/// A proxy that rewrites the Host header is the usual cause of a mismatch.
fn naming_the_host(refusal: Response<Body>, headers: &HeaderMap) -> Box<Response<Body>> {
    if refusal.body().bytes().is_none_or(|xml| memchr::memmem::find(&xml, b"<Code>SignatureDoesNotMatch<").is_none()) {
        return Box::new(refusal);
    }
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or("");
    refuse(s3_error!(
        SignatureDoesNotMatch,
        "The signature does not match the request for the host '{host:.260}'. Check the secret key, and that no proxy changes the Host header."
    ))
}

/// How a request that is not anonymous was signed.
pub fn signing(headers: &HeaderMap, query: &Query<'_>) -> Signing {
    let auth_type = if headers.contains_key(AUTHORIZATION) { Signing::HEADER } else { "REST-QUERY-STRING" };
    Signing { auth_type, is_version_2: signature_v2::is_used(headers, query), date: query.get("X-Amz-Date").map(Into::into) }
}

/// A field of a Signature Version 4 Authorization header. `prefix` includes the equals sign.
pub fn authorization_field<'a>(headers: &'a HeaderMap, prefix: &str) -> Option<&'a str> {
    headers.get(AUTHORIZATION)?.to_str().ok()?.split(',').find_map(|field| {
        let field = field.strip_prefix("AWS4-HMAC-SHA256").unwrap_or(field);
        field.trim().strip_prefix(prefix)
    })
}

/// Refuses ways of signing that s3s accepts although they leave part of the request unprotected.
fn check_form(head: &Parts, query: &Query<'_>) -> S3Result<()> {
    let (headers, raw_query) = (&head.headers, head.uri.query().unwrap_or(""));
    if !signed::is_plain(raw_query) {
        return Err(s3_error!(InvalidArgument, "The names of query parameters are written without escapes."));
    }

    let authorization = headers.get(AUTHORIZATION);
    let is_v2 = signature_v2::is_used(headers, query);
    let signatures =
        headers.get_all(AUTHORIZATION).iter().count() + ["Signature", "X-Amz-Signature"].iter().filter_map(|name| query.get(name)).count();

    // Version 2 signs one value of each parameter.
    if is_v2 && (signatures > 1 || query.has_repeated_name()) {
        return Err(s3_error!(InvalidArgument, "A request takes one signature and each parameter once."));
    }
    // Version 2 does not sign this parameter, so a signed DeleteBucket could be replayed as DeletePublicAccessBlock.
    if is_v2 && !head.method.is_safe() && query.get("publicAccessBlock").is_some() {
        return Err(s3_error!(InvalidRequest, "A change of the public access block needs Signature Version 4."));
    }
    if is_v2 && !head.method.is_safe() && query.get("ownershipControls").is_some() {
        return Err(s3_error!(InvalidRequest, "A change of the ownership controls needs Signature Version 4."));
    }
    if is_v2
        && !head.method.is_safe()
        && query.get("encryption").is_some()
        && super::address::target(head).is_some_and(|path| path.as_bucket().is_some())
    {
        return Err(s3_error!(InvalidRequest, "A change of the default encryption needs Signature Version 4."));
    }
    // Nor these, so a presigned upload could be turned into a change of the object's lock.
    if is_v2 && !head.method.is_safe() && ["retention", "legal-hold"].iter().any(|name| query.get(name).is_some()) {
        return Err(s3_error!(InvalidRequest, "A change of a retention or a legal hold needs Signature Version 4."));
    }

    if query.get("X-Amz-Signature").is_some_and(|s| s.len() != 64 || !s.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))) {
        // s3s would report a missing field.
        return Err(s3_error!(SignatureDoesNotMatch, "The signature does not match the request."));
    }
    if query.get("X-Amz-Expires").is_some_and(|value| !value.parse::<u64>().is_ok_and(|seconds| seconds <= PRESIGN_SECONDS_MAX)) {
        let message = format!("X-Amz-Expires must be a number of seconds up to {PRESIGN_SECONDS_MAX}.");
        return Err(error::custom("AuthorizationQueryParametersError", 403, message));
    }

    if head.method == Method::POST && is_form_upload(headers) {
        return Err(s3_error!(NotImplemented, "A form is posted to the URL of its bucket, without a key or a query."));
    }
    if let Some(name) = signed::unsigned(headers, raw_query) {
        return Err(s3_error!(AccessDenied, "There were headers present in the request which were not signed: {name}."));
    }
    // Without this header the signature would say nothing about the body.
    if !is_v2 && authorization.is_some() && headers.get_all("x-amz-content-sha256").iter().count() != 1 {
        return Err(s3_error!(InvalidRequest, "missing header: x-amz-content-sha256"));
    }
    Ok(())
}

pub fn is_form_upload(headers: &HeaderMap) -> bool {
    const FORM: &[u8] = b"multipart/form-data";
    headers.get_all("content-type").iter().any(|v| v.as_bytes().get(..FORM.len()).is_some_and(|v| v.eq_ignore_ascii_case(FORM)))
}
