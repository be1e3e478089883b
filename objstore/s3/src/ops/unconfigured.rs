//! Reads of bucket settings that cannot be set here. They answer as AWS does for a bucket without the setting.
//!
//! Authorization has already reported a missing bucket.

use crate::door::Inner;
use crate::error;
use s3s::dto::{GetBucketRequestPaymentOutput, Payer};
use s3s::{S3Request, S3Response, S3Result};

fn missing<O>(code: &'static str, setting: &str) -> S3Result<O> {
    Err(error::custom(code, 404, format!("The bucket has no {setting}.")))
}

pub async fn website<I, O>(_: &Inner, _: S3Request<I>) -> S3Result<O> {
    missing("NoSuchWebsiteConfiguration", "website configuration")
}

pub async fn replication<I, O>(_: &Inner, _: S3Request<I>) -> S3Result<O> {
    missing("ReplicationConfigurationNotFoundError", "replication configuration")
}

pub async fn by_id<I, O>(_: &Inner, _: S3Request<I>) -> S3Result<O> {
    missing("NoSuchConfiguration", "configuration with this id")
}

pub async fn empty<I, O: Default>(_: &Inner, _: S3Request<I>) -> S3Result<S3Response<O>> {
    Ok(S3Response::new(O::default()))
}

pub async fn payment<I>(_: &Inner, _: S3Request<I>) -> S3Result<S3Response<GetBucketRequestPaymentOutput>> {
    Ok(S3Response::new(GetBucketRequestPaymentOutput { payer: Some(Payer::from_static(Payer::BUCKET_OWNER)) }))
}
