//! The names of events, as AWS and MinIO write them.

use holdfast_objstore_proto::events::{Filter, NotificationKind as N, Shows};
use s3s::{S3Result, s3_error};

const KINDS: [N; 8] =
    [N::Put, N::Post, N::Copy, N::CompleteMultipartUpload, N::Delete, N::DeleteMarkerCreated, N::Expired, N::ExpiredWithMarker];

/// Events of AWS and MinIO that never occur here. Clients ask for some of them by default.
const SILENT: &str = "ObjectAccessed:Get ObjectAccessed:Head ObjectAccessed:GetRetention ObjectAccessed:GetLegalHold \
    ObjectAccessed:Attributes ObjectCreated:PutRetention ObjectCreated:PutLegalHold ObjectCreated:PutTagging \
    ObjectCreated:DeleteTagging ObjectRemoved:NoOP ObjectRemoved:DeleteAllVersions BucketCreated:* BucketRemoved:*";

/// The length of the longest key.
const AFFIX_BYTES_MAX: usize = 1024;

/// Without `s3:`.
pub fn name(kind: N) -> &'static str {
    match kind {
        N::Put => "ObjectCreated:Put",
        N::Post => "ObjectCreated:Post",
        N::Copy => "ObjectCreated:Copy",
        N::CompleteMultipartUpload => "ObjectCreated:CompleteMultipartUpload",
        N::Delete => "ObjectRemoved:Delete",
        N::DeleteMarkerCreated => "ObjectRemoved:DeleteMarkerCreated",
        N::Expired => "LifecycleExpiration:Delete",
        N::ExpiredWithMarker => "LifecycleExpiration:DeleteMarkerCreated",
    }
}

/// MinIO reports an expiry as a removal, and its clients know no other name.
pub fn as_in_minio(kind: N) -> N {
    match kind {
        N::Expired => N::Delete,
        N::ExpiredWithMarker => N::DeleteMarkerCreated,
        other => other,
    }
}

/// `shown_as` gives the kind under which the subscriber receives a notification. The filter hides versions and metadata.
pub fn filter(names: &[impl AsRef<str>], prefix: &str, suffix: &str, shown_as: fn(N) -> N) -> S3Result<Filter> {
    if prefix.len().max(suffix.len()) > AFFIX_BYTES_MAX {
        return Err(s3_error!(InvalidArgument, "A prefix or a suffix has at most {AFFIX_BYTES_MAX} bytes."));
    }
    let hint = "Use s3:ObjectCreated:*, s3:ObjectRemoved:* or s3:LifecycleExpiration:*.";
    for given in names.iter().map(AsRef::as_ref) {
        if !KINDS.into_iter().map(name).chain(SILENT.split(' ')).any(|known| matches(given, known)) {
            return Err(s3_error!(InvalidArgument, "The event '{given:.80}' is not supported. {hint}"));
        }
    }
    let is_named = |kind: N| names.iter().any(|given| matches(given.as_ref(), name(kind)));
    let kinds = Vec::from_iter(KINDS.into_iter().filter(|kind| is_named(*kind) || is_named(shown_as(*kind))));
    if kinds.is_empty() {
        return Err(s3_error!(InvalidArgument, "These events never occur, because reads and attribute changes are not recorded. {hint}"));
    }
    Ok(Filter { kinds, prefix: prefix.into(), suffix: suffix.into(), shows: Shows::default() })
}

fn matches(given: &str, known: &str) -> bool {
    let Some(given) = given.trim().strip_prefix("s3:") else { return false };
    given == known || given.strip_suffix(":*").is_some_and(|group| known.split(':').next() == Some(group))
}
