//! Single attempts of the four S3 operations that the store uses.

use crate::body::Body;
use crate::connect::Connection;
use crate::progress::Progress;
use crate::{Location, Metrics};
use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use aws_sdk_s3::primitives::ByteStream;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use md5::{Digest, Md5};
use std::error::Error;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Debug, Clone, Default, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub message: String,
    /// `None` if the server did not answer.
    pub status: Option<u16>,
    pub code: Option<String>,
    /// The bucket's region, if the server named it.
    pub region: Option<String>,
    /// The connection moved no byte for too long.
    pub is_stall: bool,
    /// The store refuses the request, but lists its object.
    pub is_about_object: bool,
}

impl Failure {
    pub fn new(message: String) -> Failure {
        Failure { message, ..Failure::default() }
    }

    fn from_chain(error: &(dyn Error + 'static)) -> Failure {
        let mut causes: Vec<String> = std::iter::successors(Some(error), |&error| error.source()).map(ToString::to_string).collect();
        causes.retain(|cause| !matches!(cause.as_str(), "dispatch failure" | "io error" | "other"));
        Failure::new(causes.join(": ").replace('\n', " "))
    }

    pub fn is(&self, code: &str) -> bool {
        self.code.as_deref() == Some(code)
    }

    /// Whether other credentials could help. Amazon S3 rejects a session token with status 400.
    pub fn rejects_credentials(&self) -> bool {
        match self.status {
            Some(400) => self.code.as_ref().is_some_and(|code| code.contains("Token") || code.contains("AccessKey")),
            Some(status) => matches!(status, 401 | 403),
            None => self.message.contains("credential"),
        }
    }
}

/// The `Region` element of an error document. Garage names its region only there.
pub(crate) fn region_in(document: &[u8]) -> Option<String> {
    let (region, _) = str::from_utf8(document).ok()?.split_once("<Region>")?.1.split_once("</Region>")?;
    let is_name = (1..=64).contains(&region.len()) && region.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    is_name.then(|| region.into())
}

impl<E: Error + ProvideErrorMetadata + 'static> From<SdkError<E>> for Failure {
    fn from(error: SdkError<E>) -> Failure {
        let (Some(service), Some(response)) = (error.as_service_error(), error.raw_response()) else { return Failure::from_chain(&error) };
        let status = response.status().as_u16();
        let detail = service.message().map_or(String::new(), |message| format!(": {message}"));
        Failure {
            message: format!("{} (HTTP {status}){detail}", service.code().unwrap_or("not an S3 response")),
            status: Some(status),
            code: service.code().map(String::from),
            region: response.headers().get("x-amz-bucket-region").map(String::from).or_else(|| region_in(response.body().bytes()?)),
            ..Failure::default()
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PutMode {
    Always,
    IfAbsent,
}

pub struct Bucket {
    pub connection: Arc<Connection>,
    pub location: Location,
    pub metrics: Metrics,
    /// The length of this store's ETags if they are not the MD5 of the object, as with encryption by a KMS. Otherwise 0.
    opaque_etag_len: AtomicUsize,
}

impl Bucket {
    pub fn new(connection: Arc<Connection>, location: Location) -> Bucket {
        Bucket { connection, location, metrics: Metrics::default(), opaque_etag_len: AtomicUsize::new(0) }
    }

    /// Succeeds only with evidence that the store has these bytes. Status 200 is none, because a proxy may have sent it.
    pub async fn put(&self, key: &str, buffers: Vec<Bytes>, mode: PutMode, progress: Progress) -> Result<(), Failure> {
        self.metrics.puts.inc();
        let md5: [u8; 16] = buffers.iter().fold(Md5::new(), Md5::chain_update).finalize().into();
        let body = Body::new(buffers);
        let bytes = body.remaining;
        let request = self.connection.client().put_object().bucket(&self.location.bucket).key(key).content_length(bytes as i64);
        let request = request.content_md5(BASE64_STANDARD.encode(md5)).body(ByteStream::from_body_1_x(body));
        let request = request.set_if_none_match((mode == PutMode::IfAbsent).then(|| "*".into()));
        let reply = request.customize().disable_payload_signing().mutate_request(progress.mark()).send().await?;
        let etag = reply.e_tag.as_deref().map(|etag| etag.trim_matches('"')).filter(|etag| !etag.is_empty());
        let is_md5 = |etag: &str| etag.eq_ignore_ascii_case(&format!("{:032x}", u128::from_be_bytes(md5)));
        if !etag.is_some_and(|etag| is_md5(etag) || etag.len() == self.opaque_etag_len.load(Ordering::Relaxed)) {
            Box::pin(self.read_back(key, bytes as u32, md5, etag, progress)).await?;
        }
        self.metrics.uploaded_bytes.inc_by(bytes);
        Ok(())
    }

    /// Checks an upload whose ETag is missing or unexpected. If the intact object has that ETag, later ones like it are trusted.
    async fn read_back(&self, key: &str, bytes: u32, md5: [u8; 16], etag: Option<&str>, progress: Progress) -> Result<(), Failure> {
        let mut stored = Md5::new();
        let found = self.fetch(key, 0..bytes, progress, |chunk| stored.update(chunk)).await?;
        let Some(stored_etag) = found.filter(|_| stored.finalize()[..] == md5) else {
            return Err(Failure::new("the reply reports success, but the object is missing or differs".into()));
        };
        if etag == Some(stored_etag.trim_matches('"')) {
            self.opaque_etag_len.store(etag.map_or(0, str::len), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Passes the part of `range` that the object has to `sink`. Returns whether the object exists.
    pub async fn get(&self, key: &str, range: Range<u32>, progress: Progress, sink: impl FnMut(&[u8])) -> Result<bool, Failure> {
        Ok(self.fetch(key, range, progress, sink).await?.is_some())
    }

    /// Returns the ETag, which may be empty, if the object exists.
    async fn fetch(
        &self,
        key: &str,
        range: Range<u32>,
        progress: Progress,
        mut sink: impl FnMut(&[u8]),
    ) -> Result<Option<String>, Failure> {
        self.metrics.gets.inc();
        let request = self.connection.client().get_object().bucket(&self.location.bucket).key(key);
        let request = request.range(format!("bytes={}-{}", range.start, range.end - 1)).customize().mutate_request(progress.mark());

        let mut reply = match Box::pin(request.send()).await.map_err(Failure::from) {
            Ok(reply) => reply,
            Err(failure) if failure.is("NoSuchKey") => return Ok(None),
            Err(failure) if failure.status == Some(416) => return Ok(Some(String::new())),
            Err(failure) if failure.status == Some(403) => return self.unless_missing(key, failure, progress).await.map(|()| None),
            Err(failure) => return Err(failure),
        };

        let mut left = range.len();
        while let Some(chunk) = reply.body.try_next().await.map_err(|error| Failure::from_chain(&error))? {
            left = left.checked_sub(chunk.len()).ok_or_else(|| Failure::new("the server ignores the Range header".into()))?;
            self.metrics.downloaded_bytes.inc_by(chunk.len() as u64);
            sink(&chunk);
        }

        Ok(Some(reply.e_tag.unwrap_or_default()))
    }

    /// Up to `bytes` from the start of an object, if it exists.
    pub async fn get_start(&self, key: &str, bytes: u32, progress: Progress) -> Result<Option<Vec<u8>>, Failure> {
        let mut data = Vec::new();
        let exists = self.get(key, 0..bytes, progress, |chunk| data.extend_from_slice(chunk)).await?;
        Ok(exists.then_some(data))
    }

    /// One page of keys, and the token of the next page.
    pub async fn list(
        &self,
        prefix: &str,
        after: Option<String>,
        token: Option<String>,
        progress: Progress,
    ) -> Result<(Vec<String>, Option<String>), Failure> {
        self.metrics.lists.inc();
        let request = self.connection.client().list_objects_v2().bucket(&self.location.bucket).prefix(prefix);
        let request = request.set_start_after(after.filter(|_| token.is_none())).set_continuation_token(token);
        let page = Box::pin(request.customize().mutate_request(progress.mark()).send()).await?;
        let next = page.next_continuation_token.filter(|_| page.is_truncated == Some(true));
        Ok((page.contents.into_iter().flatten().filter_map(|object| object.key).collect(), next))
    }

    /// The batch operation is not used: servers disagree about its checksum header, and some lack it.
    pub async fn delete(&self, key: &str, progress: Progress) -> Result<(), Failure> {
        self.metrics.deletes.inc();
        let request = self.connection.client().delete_object().bucket(&self.location.bucket).key(key);
        match Box::pin(request.customize().mutate_request(progress.mark()).send()).await.map_err(Failure::from) {
            Ok(_) => Ok(()),
            Err(failure) if failure.is("NoSuchKey") => Ok(()),
            Err(failure @ Failure { status: None | Some(429 | 503), .. }) => Err(failure),
            Err(failure) => self.unless_missing(key, failure, progress).await,
        }
    }

    /// Returns `failure` unless a listing shows that the key does not exist. Some policies make S3 report a missing key as denied.
    async fn unless_missing(&self, key: &str, failure: Failure, progress: Progress) -> Result<(), Failure> {
        let mut token = None;
        loop {
            match Box::pin(self.list(key, None, token, progress.clone())).await {
                Ok((keys, _)) if keys.iter().any(|listed| listed == key) => return Err(Failure { is_about_object: true, ..failure }),
                Ok((_, None)) => return Ok(()),
                Ok((_, next)) => token = next,
                Err(_) => return Err(failure),
            }
        }
    }
}
