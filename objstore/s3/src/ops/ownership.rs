//! A bucket's ownership controls.

use crate::access::Access;
use crate::acl::Acl;
use crate::door::Inner;
use crate::error;
use crate::ownership::{self, Ownership};
use crate::settings::Setting;
use s3s::dto::{
    DeleteBucketOwnershipControlsInput, DeleteBucketOwnershipControlsOutput, GetBucketOwnershipControlsInput,
    GetBucketOwnershipControlsOutput, ObjectOwnership, OwnershipControls, OwnershipControlsRule, PutBucketOwnershipControlsInput,
    PutBucketOwnershipControlsOutput,
};
use s3s::{S3Request, S3Response, S3Result, s3_error};

pub async fn get(_: &Inner, r: S3Request<GetBucketOwnershipControlsInput>) -> S3Result<S3Response<GetBucketOwnershipControlsOutput>> {
    let missing = || error::custom("OwnershipControlsNotFoundError", 404, "The bucket has no ownership controls.".into());
    let ownership = Access::of(&r.extensions)?.rules().ownership.ok_or_else(missing)?;
    let rules = vec![OwnershipControlsRule { object_ownership: ObjectOwnership::from_static(ownership.name()) }];
    Ok(S3Response::new(GetBucketOwnershipControlsOutput { ownership_controls: Some(OwnershipControls { rules }) }))
}

pub async fn put(door: &Inner, r: S3Request<PutBucketOwnershipControlsInput>) -> S3Result<S3Response<PutBucketOwnershipControlsOutput>> {
    let access = Access::of(&r.extensions)?;
    let ownership = match &r.input.ownership_controls.rules[..] {
        [rule] => Ownership::parse(rule.object_ownership.as_str()),
        _ => None,
    };
    let ownership = ownership.ok_or_else(|| s3_error!(MalformedXML, "Ownership controls have one rule: {}.", ownership::NAMES))?;
    if ownership == Ownership::Enforced && access.rules().acl.is_some_and(|acl| acl != Acl::Private) {
        return Err(ownership::bucket_acl_conflicts());
    }
    Setting::Ownership.set_on_root(door, &access.bucket()?, Some(ownership.name().into())).await?;
    Ok(S3Response::new(Default::default()))
}

pub async fn delete(
    door: &Inner,
    r: S3Request<DeleteBucketOwnershipControlsInput>,
) -> S3Result<S3Response<DeleteBucketOwnershipControlsOutput>> {
    Setting::Ownership.set_on_root(door, &Access::of(&r.extensions)?.bucket()?, None).await?;
    Ok(S3Response::new(Default::default()))
}
