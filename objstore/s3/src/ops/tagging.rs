//! Tags of objects and buckets.

use crate::access::{Access, Caller};
use crate::door::Inner;
use crate::error;
use crate::settings::Setting;
use crate::tags::{BUCKET_TAGS_MAX, OBJECT_TAGS_MAX, Tags};
use s3s::dto::*;
use s3s::{S3Request, S3Response, S3Result};

pub async fn get(door: &Inner, r: S3Request<GetObjectTaggingInput>) -> S3Result<S3Response<GetObjectTaggingOutput>> {
    let object = super::record(door, &r.input.bucket, &r.input.key, r.input.version_id.as_deref()).await?;
    Access::of(&r.extensions)?.check_object(&r.input.key, &object.info)?;
    let tag_set = Tags::from_stored(Setting::Tags.of_object(&object.info))?.into_set();
    Ok(S3Response::new(GetObjectTaggingOutput { tag_set, version_id: object.version.map(|id| id.to_string()) }))
}

pub async fn put(door: &Inner, r: S3Request<PutObjectTaggingInput>) -> S3Result<S3Response<PutObjectTaggingOutput>> {
    let tags = Tags::from_set(r.input.tagging.tag_set, OBJECT_TAGS_MAX)?;
    let version_id = Setting::Tags
        .set_on_object(door, Caller::of(&r.extensions), &r.input.bucket, &r.input.key, r.input.version_id.as_deref(), tags.stored())
        .await?;
    Ok(S3Response::new(PutObjectTaggingOutput { version_id }))
}

pub async fn delete(door: &Inner, r: S3Request<DeleteObjectTaggingInput>) -> S3Result<S3Response<DeleteObjectTaggingOutput>> {
    let version_id = Setting::Tags
        .set_on_object(door, Caller::of(&r.extensions), &r.input.bucket, &r.input.key, r.input.version_id.as_deref(), None)
        .await?;
    Ok(S3Response::new(DeleteObjectTaggingOutput { version_id }))
}

pub async fn get_bucket(door: &Inner, r: S3Request<GetBucketTaggingInput>) -> S3Result<S3Response<GetBucketTaggingOutput>> {
    let stored = Setting::Tags.of_bucket(door, &r.input.bucket).await?;
    let stored = stored.ok_or_else(|| error::custom("NoSuchTagSet", 404, "The bucket has no tags.".into()))?;
    Ok(S3Response::new(GetBucketTaggingOutput { tag_set: Tags::from_stored(Some(&stored))?.into_set() }))
}

pub async fn put_bucket(door: &Inner, r: S3Request<PutBucketTaggingInput>) -> S3Result<S3Response<PutBucketTaggingOutput>> {
    let tags = Tags::from_set(r.input.tagging.tag_set, BUCKET_TAGS_MAX)?;
    Setting::Tags.set_on_bucket(door, &r.input.bucket, tags.stored()).await?;
    Ok(S3Response::new(Default::default()))
}

pub async fn delete_bucket(door: &Inner, r: S3Request<DeleteBucketTaggingInput>) -> S3Result<S3Response<DeleteBucketTaggingOutput>> {
    Setting::Tags.set_on_bucket(door, &r.input.bucket, None).await?;
    Ok(S3Response::new(Default::default()))
}
