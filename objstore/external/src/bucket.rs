//! Single attempts of the four S3 operations that the store uses.

use crate::body::Body;
use crate::retry::Progress;
use crate::{Location, Metrics};
use aws_sdk_s3::Client;
use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use aws_sdk_s3::primitives::ByteStream;
use bytes::Bytes;
use std::error::Error;
use std::ops::Range;

#[derive(Debug, Clone, Default, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub message: String,
    /// `None` if the server did not answer.
    pub status: Option<u16>,
    pub code: Option<String>,
    /// The bucket's region, if the server named it.
    pub region: Option<String>,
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
            region: response.headers().get("x-amz-bucket-region").map(String::from),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PutMode {
    Always,
    IfAbsent,
}

pub struct Bucket {
    pub client: Client,
    pub location: Location,
    pub metrics: Metrics,
}

impl Bucket {
    pub async fn put(&self, key: &str, buffers: Vec<Bytes>, mode: PutMode, progress: Progress) -> Result<(), Failure> {
        self.metrics.puts.inc();
        let body = Body::new(buffers, progress);
        let bytes = body.remaining;
        let request = self.client.put_object().bucket(&self.location.bucket).key(key).content_length(bytes as i64);
        let request = request.set_if_none_match((mode == PutMode::IfAbsent).then(|| "*".into())).body(ByteStream::from_body_1_x(body));
        request.customize().disable_payload_signing().send().await?;
        self.metrics.uploaded_bytes.inc_by(bytes);
        Ok(())
    }

    /// Passes the part of `range` that the object has to `sink`. Returns whether the object exists.
    pub async fn get(&self, key: &str, range: Range<u32>, progress: Progress, mut sink: impl FnMut(&[u8])) -> Result<bool, Failure> {
        self.metrics.gets.inc();
        let request = self.client.get_object().bucket(&self.location.bucket).key(key);
        let mut body = match Box::pin(request.range(format!("bytes={}-{}", range.start, range.end - 1)).send()).await.map_err(Failure::from)
        {
            Ok(response) => response.body,
            Err(failure) if failure.is("NoSuchKey") => return Ok(false),
            Err(failure) if failure.status == Some(416) => return Ok(true),
            Err(failure) => return Err(failure),
        };
        let mut left = range.len();
        while let Some(chunk) = body.try_next().await.map_err(|error| Failure::from_chain(&error))? {
            left = left.checked_sub(chunk.len()).ok_or_else(|| Failure::new("the server ignores the Range header".into()))?;
            self.metrics.downloaded_bytes.inc_by(chunk.len() as u64);
            progress.note();
            sink(&chunk);
        }
        Ok(true)
    }

    /// Up to `bytes` from the start of an object, if it exists.
    pub async fn get_start(&self, key: &str, bytes: u32, progress: Progress) -> Result<Option<Vec<u8>>, Failure> {
        let mut data = Vec::new();
        let exists = self.get(key, 0..bytes, progress, |chunk| data.extend_from_slice(chunk)).await?;
        Ok(exists.then_some(data))
    }

    /// One page of keys, and the token of the next page.
    pub async fn list(&self, prefix: &str, after: Option<String>, token: Option<String>) -> Result<(Vec<String>, Option<String>), Failure> {
        self.metrics.lists.inc();
        let request = self.client.list_objects_v2().bucket(&self.location.bucket).prefix(prefix);
        let page = Box::pin(request.set_start_after(after.filter(|_| token.is_none())).set_continuation_token(token).send()).await?;
        let next = page.next_continuation_token.filter(|_| page.is_truncated == Some(true));
        Ok((page.contents.into_iter().flatten().filter_map(|object| object.key).collect(), next))
    }

    /// The batch operation is not used: servers disagree about its checksum header, and some lack it.
    pub async fn delete(&self, key: &str) -> Result<(), Failure> {
        self.metrics.deletes.inc();
        match Box::pin(self.client.delete_object().bucket(&self.location.bucket).key(key).send()).await.map_err(Failure::from) {
            Err(failure) if !failure.is("NoSuchKey") => Err(failure),
            _ => Ok(()),
        }
    }
}
