//! A bucket's policy, its status and the public access block.

use crate::access::Access;
use crate::auth::Keys;
use crate::door::Inner;
use crate::error;
use crate::policy::{self, Policy};
use crate::public_access::PublicAccessBlock;
use crate::settings::Setting;
use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response, S3Result, s3_error};

fn malformed(why: String) -> S3Error {
    s3_error!(MalformedPolicy, "The policy is refused: {why:.500}.")
}

pub async fn get(door: &Inner, r: S3Request<GetBucketPolicyInput>) -> S3Result<S3Response<GetBucketPolicyOutput>> {
    let stored = Setting::Policy.of_bucket(door, &r.input.bucket).await?;
    let policy = stored.ok_or_else(|| error::custom("NoSuchBucketPolicy", 404, "The bucket has no policy.".into()))?;
    Ok(S3Response::new(GetBucketPolicyOutput { policy: Some(policy) }))
}

pub async fn put(door: &Inner, r: S3Request<PutBucketPolicyInput>) -> S3Result<S3Response<PutBucketPolicyOutput>> {
    let access = Access::of(&r.extensions)?;
    let policy = Policy::parse(&r.input.policy, &r.input.bucket).map_err(malformed)?;

    if access.rules().block.block_policy && policy.is_public() {
        return Err(s3_error!(AccessDenied, "The policy is public, and the bucket's public access block has BlockPublicPolicy."));
    }
    if let Some(keys) = r.extensions.get::<Keys>() {
        for id in policy.access_keys() {
            match keys.find_any(id).await {
                Err(e) if *e.code() == S3ErrorCode::InvalidAccessKeyId => {
                    return Err(malformed(format!("no access key has the id {id:?}; see `holdfast key list`")));
                }
                found => drop(found?),
            }
        }
    }

    Setting::Policy.set_on_root(door, &access.bucket()?, Some(policy::stored_text(&r.input.policy).into())).await?;
    Ok(S3Response::new(Default::default()))
}

pub async fn delete(door: &Inner, r: S3Request<DeleteBucketPolicyInput>) -> S3Result<S3Response<DeleteBucketPolicyOutput>> {
    Setting::Policy.set_on_root(door, &Access::of(&r.extensions)?.bucket()?, None).await?;
    Ok(S3Response::new(Default::default()))
}

pub async fn status(_: &Inner, r: S3Request<GetBucketPolicyStatusInput>) -> S3Result<S3Response<GetBucketPolicyStatusOutput>> {
    let is_public = Some(Access::of(&r.extensions)?.rules().are_public());
    Ok(S3Response::new(GetBucketPolicyStatusOutput { policy_status: Some(PolicyStatus { is_public }) }))
}

pub async fn get_block(door: &Inner, r: S3Request<GetPublicAccessBlockInput>) -> S3Result<S3Response<GetPublicAccessBlockOutput>> {
    let missing = || error::custom("NoSuchPublicAccessBlockConfiguration", 404, "The bucket has no public access block.".into());
    let stored = Setting::PublicAccessBlock.of_bucket(door, &r.input.bucket).await?.ok_or_else(missing)?;
    Ok(S3Response::new(GetPublicAccessBlockOutput {
        public_access_block_configuration: Some(PublicAccessBlock::from_stored(&stored).shown()),
    }))
}

pub async fn put_block(door: &Inner, r: S3Request<PutPublicAccessBlockInput>) -> S3Result<S3Response<PutPublicAccessBlockOutput>> {
    // An empty document would turn the block off.
    if r.input.public_access_block_configuration == PublicAccessBlockConfiguration::default() {
        return Err(s3_error!(MalformedXML, "A public access block names at least one of its four flags."));
    }
    let stored = PublicAccessBlock::stored(&r.input.public_access_block_configuration);
    Setting::PublicAccessBlock.set_on_root(door, &Access::of(&r.extensions)?.bucket()?, Some(stored)).await?;
    Ok(S3Response::new(Default::default()))
}

pub async fn delete_block(door: &Inner, r: S3Request<DeletePublicAccessBlockInput>) -> S3Result<S3Response<DeletePublicAccessBlockOutput>> {
    Setting::PublicAccessBlock.set_on_root(door, &Access::of(&r.extensions)?.bucket()?, None).await?;
    Ok(S3Response::new(Default::default()))
}
