//! Buckets: create, delete, head, list, where they are.

use crate::access::{Access, Caller};
use crate::acl::Acl;
use crate::characters::legible;
use crate::door::{Inner, Session};
use crate::info::{owner, timestamp};
use crate::ownership::{self, Ownership};
use crate::settings::Setting;
use crate::tags::{BUCKET_TAGS_MAX, Tags};
use crate::{error, operator, versioning};
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_proto::meta::{Command, MetaError, ProtectionChange, Reply, SnapshotTag, VersionQuery};
use holdfast_objstore_proto::{Code, InodeId};
use hyper::HeaderMap;
use hyper::header::HeaderValue;
use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response, S3Result, s3_error};
use std::sync::Arc;

/// Asks for a code at CreateBucket, and tells it at HeadBucket and GetBucketLocation.
pub const CODE_HEADER: &str = "x-holdfast-code";

/// The code that a request for a new bucket asks for, if it does.
fn asked_code(door: &Inner, headers: &HeaderMap) -> S3Result<Option<Code>> {
    let Some(value) = headers.get(CODE_HEADER) else { return Ok(None) };
    let refused = |why: String| S3Error::with_message(S3ErrorCode::InvalidArgument, format!("{CODE_HEADER}: {why}"));
    let text = value.to_str().map_err(|_| refused("it is not text".into()))?;
    let code: Code = text.trim().parse().map_err(refused)?;
    code.carried_by(door.objects.osds().len()).map_err(refused)?;
    Ok(Some(code))
}

/// The ownership controls that a request for a new bucket asks for.
fn asked_ownership(asked: Option<&ObjectOwnership>) -> S3Result<Option<Ownership>> {
    let invalid = || s3_error!(InvalidArgument, "x-amz-object-ownership is {}.", ownership::NAMES);
    asked.map(|name| Ownership::parse(name.as_str()).ok_or_else(invalid)).transpose()
}

fn with_code<T>(output: T, code: Code) -> S3Response<T> {
    let mut response = S3Response::new(output);
    if let Ok(value) = HeaderValue::from_str(&code.to_string()) {
        response.headers.insert(CODE_HEADER, value);
    }
    response
}

/// Makes a bucket, with the code asked for or else the cluster's.
pub async fn create(door: &Arc<Inner>, r: S3Request<CreateBucketInput>) -> S3Result<S3Response<CreateBucketOutput>> {
    let code = asked_code(door, &r.headers)?.or_else(|| door.default_code.get().map(|current| current())).unwrap_or(door.config.code);
    let acl = Acl::requested(&r.headers)?.and_then(Acl::stored);
    let tags = r.input.create_bucket_configuration.and_then(|configuration| configuration.tags).unwrap_or_default();
    let tags = Tags::from_set(tags, BUCKET_TAGS_MAX)?.stored();
    let ownership = asked_ownership(r.input.object_ownership.as_ref())?;
    if ownership == Some(Ownership::Enforced) && acl.is_some() {
        return Err(ownership::bucket_acl_conflicts());
    }
    if r.input.bucket_namespace.as_ref().is_some_and(|namespace| namespace.as_str() != "global") {
        return Err(S3Error::with_message(S3ErrorCode::NotImplemented, "The only bucket namespace is global."));
    }
    let has_lock = r.input.object_lock_enabled_for_bucket == Some(true);
    let session = door.session().await?;
    let name = super::key(&r.input.bucket);
    let shape = operator::new_bucket_shape(door).await?;
    let command = Command::CreateBucket { name, shape, code, owner: Caller::of(&r.extensions).owner(door), mode: 0o755 };
    let created = door.commit(&session, command).await;
    // Clients take "already owned" for success. An earlier attempt may have ended before it enabled the lock.
    if has_lock && created == Err(MetaError::BucketExists) && !versioning::protection(door, &r.input.bucket).await?.has_lock {
        return Err(S3Error::with_message(S3ErrorCode::InvalidBucketState, "the bucket exists, and does not have object lock"));
    }
    let bucket = match created.map_err(error::meta)? {
        Reply::Bucket(bucket) => bucket,
        other => return Err(error::unexpected(other)),
    };
    // A failure between the commits leaves a private bucket.
    for (setting, value) in
        [(Setting::Ownership, ownership.map(|ownership| ownership.name().into())), (Setting::Tags, tags), (Setting::Acl, acl)]
    {
        if value.is_some() {
            setting.set_on_root(door, &bucket, value).await?;
        }
    }
    if has_lock {
        versioning::protect(door, &r.input.bucket, ProtectionChange::EnableVersioning).await?;
        versioning::protect(door, &r.input.bucket, ProtectionChange::Lock(None)).await?;
    }
    Ok(with_code(CreateBucketOutput { location: Some(format!("/{}", r.input.bucket)), bucket_arn: None }, code))
}

pub async fn delete(door: &Arc<Inner>, r: S3Request<DeleteBucketInput>) -> S3Result<S3Response<DeleteBucketOutput>> {
    let session = door.session().await?;
    if !Caller::of(&r.extensions).is_unrestricted() {
        operator::check_replaceable(door, &session, Access::of(&r.extensions)?).await?;
    }
    loop {
        match door.commit(&session, Command::DeleteBucket { name: super::key(&r.input.bucket) }).await {
            Err(MetaError::BucketNotEmpty) if abort_uploads(door, &session, &r.input.bucket).await? => {}
            Err(MetaError::BucketNotEmpty) => {
                let bucket = door.bucket(&session, &r.input.bucket).await?;
                return Err(crate::directories::explain_not_empty(Access::of(&r.extensions)?, &session, &bucket).await);
            }
            result => return result.map(|_| S3Response::new(DeleteBucketOutput::default())).map_err(error::meta),
        }
    }
}

/// Aborts one page of unfinished uploads, unless the bucket holds anything else. Returns whether it aborted any.
///
/// Fails if the bucket has no objects but has a snapshot.
async fn abort_uploads(door: &Inner, session: &Session, name: &str) -> S3Result<bool> {
    let bucket = door.bucket(session, name).await?;
    // The size of a directory is its number of entries.
    if session.meta.getattr(bucket.root).await.map_err(error::meta)?.0.size > 0 {
        return Ok(false);
    }
    let first_version = VersionQuery { items_max: 1, ..Default::default() };
    if versioning::has_history(session, &bucket).await?
        && !session.meta.list_versions(bucket.id, first_version).await.map_err(error::meta)?.items.is_empty()
    {
        return Ok(false);
    }
    if let Some(snapshot) = any_snapshot(session, bucket.root).await? {
        // After BucketNotEmpty, Terraform deletes all objects and tries again without end.
        return Err(s3_error!(
            InvalidBucketState,
            "The bucket has the snapshot '{snapshot}'. Delete its snapshots first, with `holdfast snapshot delete {name} {}`.",
            shell_word(&snapshot)
        ));
    }
    let uploads = session.meta.uploads(bucket.id, Default::default(), None, 100).await.map_err(error::meta)?;
    for upload in &uploads {
        match door.commit(session, Command::AbortUpload { bucket: bucket.id, upload: upload.id }).await {
            Ok(_) | Err(MetaError::NoSuchUpload) => {}
            Err(e) => return Err(error::meta(e)),
        }
    }
    Ok(!uploads.is_empty())
}

async fn any_snapshot(session: &Session, root: InodeId) -> S3Result<Option<String>> {
    match session.meta.readdir(SnapshotTag::LIST.inode(root), 0, 1).await {
        Ok((entries, _)) => Ok(entries.first().map(|(entry, _)| String::from_utf8_lossy(&entry.name).into())),
        // The directory of snapshots exists only while there are any.
        Err(MetaError::NotFound | MetaError::Stale) => Ok(None),
        Err(e) => Err(error::meta(e)),
    }
}

pub async fn head(door: &Arc<Inner>, r: S3Request<HeadBucketInput>) -> S3Result<S3Response<HeadBucketOutput>> {
    let session = door.session().await?;
    let bucket = door.bucket(&session, &r.input.bucket).await?;
    Ok(with_code(HeadBucketOutput { bucket_region: Some(door.config.region.clone()), ..Default::default() }, bucket.code))
}

pub async fn list(door: &Arc<Inner>, r: S3Request<ListBucketsInput>) -> S3Result<S3Response<ListBucketsOutput>> {
    let session = door.session().await?;
    let all = Access::of(&r.extensions)?.visible_buckets(session.meta.buckets().await.map_err(error::meta)?)?;
    let all = crate::deleted_volume::leave_out(&session, all).await?;
    let i = r.input;
    let prefix = i.prefix.as_deref().unwrap_or("");
    // The token is the name behind which the listing goes on.
    let after = i.continuation_token.as_deref().unwrap_or("");
    let mut buckets: Vec<Bucket> = all
        .into_iter()
        .map(|b| (String::from_utf8_lossy(&b.name).into_owned(), b.created))
        .filter(|(name, _)| name.starts_with(prefix) && name.as_str() > after)
        .map(|(name, created)| Bucket { name: Some(name), creation_date: Some(timestamp(created)), ..Default::default() })
        .collect();
    let max = i.max_buckets.map_or(usize::MAX, |n| n.max(1) as usize);
    let more = buckets.len() > max;
    buckets.truncate(max);
    let continuation_token = buckets.last().filter(|_| more).and_then(|b| b.name.clone());
    Ok(S3Response::new(ListBucketsOutput {
        buckets: Some(buckets),
        continuation_token,
        owner: Some(owner()),
        prefix: i.prefix.map(legible),
    }))
}

pub async fn location(door: &Arc<Inner>, r: S3Request<GetBucketLocationInput>) -> S3Result<S3Response<GetBucketLocationOutput>> {
    let session = door.session().await?;
    let bucket = door.bucket(&session, &r.input.bucket).await?;
    // The oldest region is written as an empty constraint.
    let region = &door.config.region;
    let constraint = (region != "us-east-1").then(|| BucketLocationConstraint::from(region.clone()));
    Ok(with_code(GetBucketLocationOutput { location_constraint: constraint }, bucket.code))
}
