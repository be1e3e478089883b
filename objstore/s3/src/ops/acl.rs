//! ACLs of objects and buckets.

use crate::access::{Access, Caller};
use crate::acl::Acl;
use crate::door::Inner;
use crate::info::owner;
use crate::settings::Setting;
use hyper::HeaderMap;
use s3s::dto::*;
use s3s::{S3Request, S3Response, S3Result, s3_error};

fn requested(headers: &HeaderMap, policy: Option<&AccessControlPolicy>) -> S3Result<Acl> {
    match (Acl::requested(headers)?, policy) {
        (Some(acl), None) => Ok(acl),
        (None, Some(policy)) => Acl::from_policy(policy),
        _ => Err(s3_error!(InvalidRequest, "Send either the header x-amz-acl or an AccessControlPolicy.")),
    }
}

pub async fn get(door: &Inner, r: S3Request<GetObjectAclInput>) -> S3Result<S3Response<GetObjectAclOutput>> {
    let object = super::record(door, &r.input.bucket, &r.input.key, r.input.version_id.as_deref()).await?;
    let access = Access::of(&r.extensions)?;
    access.check_object(&r.input.key, &object.info)?;
    let grants = Acl::from_stored(Setting::Acl.of_object(&object.info).filter(|_| !access.rules().are_acls_off())).grants();
    Ok(S3Response::new(GetObjectAclOutput { grants: Some(grants), owner: Some(owner()), request_charged: None }))
}

pub async fn put(door: &Inner, r: S3Request<PutObjectAclInput>) -> S3Result<S3Response<PutObjectAclOutput>> {
    let acl = requested(&r.headers, r.input.access_control_policy.as_ref())?;
    Setting::Acl
        .set_on_object(door, Caller::of(&r.extensions), &r.input.bucket, &r.input.key, r.input.version_id.as_deref(), acl.stored())
        .await?;
    Ok(S3Response::new(Default::default()))
}

pub async fn get_bucket(door: &Inner, r: S3Request<GetBucketAclInput>) -> S3Result<S3Response<GetBucketAclOutput>> {
    let grants = Acl::from_stored(Setting::Acl.of_bucket(door, &r.input.bucket).await?.as_deref()).grants();
    Ok(S3Response::new(GetBucketAclOutput { grants: Some(grants), owner: Some(owner()) }))
}

pub async fn put_bucket(door: &Inner, r: S3Request<PutBucketAclInput>) -> S3Result<S3Response<PutBucketAclOutput>> {
    let acl = requested(&r.headers, r.input.access_control_policy.as_ref())?;
    Setting::Acl.set_on_bucket(door, &r.input.bucket, acl.stored()).await?;
    Ok(S3Response::new(Default::default()))
}
