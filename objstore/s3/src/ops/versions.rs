//! A bucket's versioning state, and the listing of its versions.

use super::list::{encoding, is_url_encoded, page_size, shown};
use super::marker::Grouping;
use crate::characters::legible;
use crate::door::{Inner, Session};
use crate::http::response::VersionOrder;
use crate::info::{etag_text, owner, timestamp};
use crate::{error, versioning};
use holdfast_objstore_proto::meta::{
    self, ListItem, ListQuery, ProtectionChange, VersionId, VersionItem, VersionMarker, VersionPage, VersionQuery, Versioning,
};
use s3s::dto::*;
use s3s::{S3ErrorCode, S3Request, S3Response, S3Result, s3_error};

pub async fn get(door: &Inner, r: S3Request<GetBucketVersioningInput>) -> S3Result<S3Response<GetBucketVersioningOutput>> {
    let status = match versioning::protection(door, &r.input.bucket).await?.versioning {
        Versioning::Off => None,
        Versioning::Enabled => Some(BucketVersioningStatus::ENABLED),
        Versioning::Suspended => Some(BucketVersioningStatus::SUSPENDED),
    };
    Ok(S3Response::new(GetBucketVersioningOutput { status: status.map(BucketVersioningStatus::from_static), mfa_delete: None }))
}

pub async fn put(door: &Inner, r: S3Request<PutBucketVersioningInput>) -> S3Result<S3Response<PutBucketVersioningOutput>> {
    let configuration = r.input.versioning_configuration;
    if configuration.mfa_delete.is_some_and(|mfa| mfa.as_str() != MFADelete::DISABLED) {
        return Err(s3_error!(NotImplemented, "MFA delete is not supported. Object lock protects versions from deletion."));
    }
    let change = match configuration.status.as_ref().map(BucketVersioningStatus::as_str) {
        Some(BucketVersioningStatus::ENABLED) => ProtectionChange::EnableVersioning,
        Some(BucketVersioningStatus::SUSPENDED) => ProtectionChange::SuspendVersioning,
        _ => return Err(s3_error!(MalformedXML, "Status is Enabled or Suspended.")),
    };
    let is_suspension = change == ProtectionChange::SuspendVersioning;
    versioning::protect(door, &r.input.bucket, change).await.map_err(|mut error| {
        // Terraform compares the message with this one, which is AWS's.
        if is_suspension && *error.code() == S3ErrorCode::InvalidBucketState {
            error.set_message("An Object Lock configuration is present on this bucket, so the versioning state cannot be changed.");
        }
        error
    })?;
    Ok(S3Response::new(Default::default()))
}

/// In a bucket that cannot have versions, every object is its key's null version.
async fn null_versions(door: &Inner, session: &Session, bucket: &meta::Bucket, query: VersionQuery) -> S3Result<VersionPage> {
    let VersionQuery { prefix, delimiter, after, items_max } = query;
    let query = ListQuery { prefix, delimiter, after: after.map(|marker| marker.key), keys_max: items_max };
    let page = session.meta.list(bucket.id, query).await.map_err(error::meta)?;
    door.metrics.hidden_names.inc_by(page.hidden);
    let items = page.items.into_iter().map(|item| match item {
        ListItem::Object { key, attr, info } => {
            let object = Some((attr.size, etag_text(&attr, &info)));
            VersionItem::Version { key, id: VersionId::Null, is_latest: true, modified: attr.mtime, object }
        }
        ListItem::CommonPrefix(prefix) => VersionItem::CommonPrefix(prefix),
    });
    Ok(VersionPage { items: items.collect(), next: page.next.map(|key| VersionMarker { key, version: None }) })
}

pub async fn list(door: &Inner, r: S3Request<ListObjectVersionsInput>) -> S3Result<S3Response<ListObjectVersionsOutput>> {
    let i = r.input;
    let (url, max_keys) = (is_url_encoded(i.encoding_type.as_ref())?, page_size(i.max_keys)?);
    let version = versioning::parse_id(i.version_id_marker.as_deref())
        .map_err(|_| s3_error!(InvalidArgument, "version-id-marker is not a version id."))?;
    let grouping = Grouping { prefix: i.prefix.as_deref(), delimiter: i.delimiter.as_deref() };
    let after = grouping.start_after(i.key_marker.as_deref()).map(|key| VersionMarker { key, version });
    if after.is_none() && matches!(version, Some(VersionId::Sequence(_))) {
        return Err(s3_error!(InvalidArgument, "version-id-marker needs a key-marker."));
    }

    let delimiter = i.delimiter.clone().filter(|delimiter| !delimiter.is_empty());
    let prefix = super::key(i.prefix.as_deref().unwrap_or(""));
    let query = VersionQuery { prefix, delimiter: delimiter.as_deref().map(super::key), after, items_max: max_keys as usize };

    let session = door.session().await?;
    let bucket = door.bucket(&session, &i.bucket).await?;
    let page = if versioning::has_history(&session, &bucket).await? {
        session.meta.list_versions(bucket.id, query).await.map_err(error::meta)?
    } else {
        null_versions(door, &session, &bucket, query).await?
    };

    let text = |text: Option<String>| text.map(|text| shown(text.as_bytes(), url));
    let mut response = S3Response::new(ListObjectVersionsOutput {
        is_truncated: Some(page.next.is_some()),
        // Some clients expect this marker whenever a listing is truncated. After a common prefix its value has no effect.
        next_version_id_marker: page.next.as_ref().map(|next| next.version.unwrap_or(VersionId::Null).to_string()),
        next_key_marker: page.next.map(|next| shown(&grouping.next_marker(next.key), url)),
        max_keys: Some(max_keys),
        name: Some(i.bucket),
        prefix: Some(text(i.prefix).unwrap_or_default()),
        key_marker: Some(text(i.key_marker).unwrap_or_default()),
        version_id_marker: Some(legible(i.version_id_marker.unwrap_or_default())),
        delimiter: text(delimiter),
        encoding_type: encoding(url),
        ..Default::default()
    });

    let order = add_items(&mut response.output, page.items, url);
    response.extensions.insert(order);
    Ok(response)
}

fn add_items(output: &mut ListObjectVersionsOutput, items: Vec<VersionItem>, url: bool) -> VersionOrder {
    let mut is_marker = Vec::new();
    for item in items {
        let (key, id, is_latest, modified, object) = match item {
            VersionItem::Version { key, id, is_latest, modified, object } => (key, id, is_latest, modified, object),
            VersionItem::CommonPrefix(prefix) => {
                output.common_prefixes.get_or_insert_default().push(CommonPrefix { prefix: Some(shown(&prefix, url)) });
                continue;
            }
        };
        let (key, version_id, is_latest) = (Some(shown(&key, url)), Some(id.to_string()), Some(is_latest));
        let (last_modified, owner) = (Some(timestamp(modified)), Some(owner()));

        is_marker.push(object.is_none());
        match object {
            None => {
                output.delete_markers.get_or_insert_default().push(DeleteMarkerEntry { key, version_id, is_latest, last_modified, owner })
            }
            Some((size, etag)) => output.versions.get_or_insert_default().push(ObjectVersion {
                key,
                version_id,
                is_latest,
                last_modified,
                owner,
                size: Some(size as i64),
                e_tag: Some(ETag::Strong(etag)),
                storage_class: Some(ObjectVersionStorageClass::from_static(ObjectVersionStorageClass::STANDARD)),
                ..Default::default()
            }),
        }
    }

    VersionOrder { is_marker }
}
