//! PUT of an object: one pass over the body, one commit that swaps the name.

use crate::access::{Access, Caller};
use crate::conditions::WriteConditions;
use crate::door::{Inner, Session};
use crate::info::kept_headers;
use crate::ingest::{Declared, ingest};
use crate::sums::{Sums, set_checksums};
use crate::tags::Tags;
use crate::versioning::Written;
use crate::{directories, error, events, link, settings};
use holdfast_meta_client::MetaError;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::FORM_HEADER;
use holdfast_objstore_proto::meta::{AccountId, Amount, Command, ObjectInfo, Owner, PutObject, QuotaShortage, QuotaTarget};
use s3s::dto::*;
use s3s::{S3Request, S3Response, S3Result};
use std::sync::Arc;

/// A smaller body is cheaper to receive than to ask about.
const EARLY_REFUSAL_BYTES_MIN: u64 = 16 << 20;

/// Refuses a large body that cannot fit a quota, before it is sent. The commit decides in all other cases.
async fn check_quota(door: &Inner, session: &Session, bucket: BucketId, key: &str, owner: Owner, length: Option<u64>) -> S3Result<()> {
    let Some(length) = length.filter(|length| *length >= EARLY_REFUSAL_BYTES_MIN) else { return Ok(()) };
    door.announce_user(session).await;
    let Ok(view) = session.meta.quota(bucket, QuotaTarget::Key(super::key(key)), Some(owner)).await else { return Ok(()) };

    let need = |account| Amount::of_bytes(length.saturating_sub(view.replaced_in(account)));
    let mut shortages =
        view.accounts().map(|(account, usage)| QuotaShortage { bucket, account, usage, need: need(account), versions: Amount::default() });
    let Some(mut shortage) = shortages.find(|shortage| !shortage.may_end_with_deletions()) else { return Ok(()) };

    if shortage.account == AccountId::Bucket {
        shortage.versions = session.meta.version_usage(bucket).await.unwrap_or_default().charged();
    }
    Err(error::meta(MetaError::OverQuota(shortage.to_string())))
}

pub async fn put(door: &Arc<Inner>, r: S3Request<PutObjectInput>) -> S3Result<S3Response<PutObjectOutput>> {
    let conditions = WriteConditions::new(r.input.if_match.as_ref(), r.input.if_none_match.as_ref());
    let mut headers = kept_headers(&r.headers)?;
    headers.extend(settings::for_new_object(&r.headers, &Tags::requested(&r.headers)?)?);
    let sums = Sums::from_headers(&r.headers, None)?;
    let session = door.session().await?;
    let bucket = Access::of(&r.extensions)?.bucket()?;
    let ino = session.ids.inode().await.map_err(error::meta)?;
    let length = r.input.content_length.and_then(|n| u64::try_from(n).ok());
    check_quota(door, &session, bucket.id, &r.input.key, Caller::of(&r.extensions).owner(door), length).await?;
    let declared = Declared { headers: &r.headers, trailers: r.extensions.get(), length };
    let body = crate::load::upload(door, &r.extensions, r.input.body);
    let body = ingest(door, &session, &bucket, ino, body, declared, sums).await?;
    let mut info = ObjectInfo { etag: Some(body.etag()), headers, checksums: body.checksums.clone(), parts: Vec::new() };
    if r.extensions.get::<events::FromForm>().is_some() {
        events::mark(&mut info, FORM_HEADER);
    }
    events::mark_agent(&mut info, &r.extensions, &r.headers);
    let caller = Caller::of(&r.extensions);
    // The body may have taken long, and the commit would create a missing folder again.
    link::check_folder(door, caller).await?;
    let condition = conditions.for_commit(&session, bucket.id, &r.input.key).await?;
    let command = |stripes| {
        caller.with_umask(Command::PutObject(PutObject {
            bucket: bucket.id,
            key: super::key(&r.input.key),
            ino,
            size: body.size,
            extents: body.extents,
            stripes,
            inline: body.inline,
            info,
            owner: caller.owner(door),
            condition,
            copy_from: None,
        }))
    };
    let committed = body.stripes.commit_for(Some(caller), &session, command).await;
    conditions.check_conflict(&committed)?;
    let Written { etag, version_id, expiration, .. } = match committed {
        Ok(reply) => reply.try_into()?,
        Err(e) => return Err(directories::explain(Access::of(&r.extensions)?, &session, &bucket, &r.input.key, e).await),
    };
    let mut out = PutObjectOutput { e_tag: Some(ETag::Strong(etag)), version_id, expiration, ..Default::default() };
    set_checksums!(out, body.checksums);
    if !body.checksums.is_empty() {
        out.checksum_type = Some(ChecksumType::from_static(ChecksumType::FULL_OBJECT));
    }
    Ok(S3Response::new(out))
}
