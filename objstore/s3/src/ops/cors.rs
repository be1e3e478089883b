//! A bucket's CORS configuration.

use crate::characters::legible;
use crate::door::Inner;
use crate::settings::Setting;
use crate::{cors, error};
use s3s::dto::*;
use s3s::{S3Request, S3Response, S3Result};

pub async fn get(door: &Inner, r: S3Request<GetBucketCorsInput>) -> S3Result<S3Response<GetBucketCorsOutput>> {
    let stored = Setting::Cors.of_bucket(door, &r.input.bucket).await?;
    let stored = stored.ok_or_else(|| error::custom("NoSuchCORSConfiguration", 404, "The bucket has no CORS rules.".into()))?;
    Ok(S3Response::new(GetBucketCorsOutput { cors_rules: Some(cors::parse(&legible(stored))?.cors_rules) }))
}

pub async fn put(door: &Inner, r: S3Request<PutBucketCorsInput>) -> S3Result<S3Response<PutBucketCorsOutput>> {
    Setting::Cors.set_on_bucket(door, &r.input.bucket, Some(cors::stored(&r.input.cors_configuration)?)).await?;
    Ok(S3Response::new(Default::default()))
}

pub async fn delete(door: &Inner, r: S3Request<DeleteBucketCorsInput>) -> S3Result<S3Response<DeleteBucketCorsOutput>> {
    Setting::Cors.set_on_bucket(door, &r.input.bucket, None).await?;
    Ok(S3Response::new(Default::default()))
}
