//! A bucket's lifecycle configuration.

use crate::characters::legible_document;
use crate::door::Inner;
use crate::{lifecycle, versioning};
use holdfast_objstore_proto::meta::ProtectionChange;
use s3s::dto::*;
use s3s::{S3Request, S3Response, S3Result, s3_error};

pub async fn get(
    door: &Inner,
    r: S3Request<GetBucketLifecycleConfigurationInput>,
) -> S3Result<S3Response<GetBucketLifecycleConfigurationOutput>> {
    let document = versioning::protection(door, &r.input.bucket).await?.lifecycle;
    let document = document.ok_or_else(|| s3_error!(NoSuchLifecycleConfiguration, "The bucket has no lifecycle rules."))?;
    Ok(S3Response::new(GetBucketLifecycleConfigurationOutput {
        rules: Some(lifecycle::parse(&legible_document(&document))?.rules),
        transition_default_minimum_object_size: Some(lifecycle::minimum_size(&document)),
    }))
}

pub async fn put(
    door: &Inner,
    r: S3Request<PutBucketLifecycleConfigurationInput>,
) -> S3Result<S3Response<PutBucketLifecycleConfigurationOutput>> {
    let rules =
        lifecycle::compile(r.input.lifecycle_configuration.unwrap_or_default(), r.input.transition_default_minimum_object_size.as_ref())?;
    let minimum_size = lifecycle::minimum_size(&rules.document);
    versioning::protect(door, &r.input.bucket, ProtectionChange::Lifecycle(Some(rules))).await?;
    Ok(S3Response::new(PutBucketLifecycleConfigurationOutput { transition_default_minimum_object_size: Some(minimum_size) }))
}

pub async fn delete(door: &Inner, r: S3Request<DeleteBucketLifecycleInput>) -> S3Result<S3Response<DeleteBucketLifecycleOutput>> {
    versioning::protect(door, &r.input.bucket, ProtectionChange::Lifecycle(None)).await?;
    Ok(S3Response::new(Default::default()))
}
