//! Where ACLs, tags, CORS rules and policies are stored: in an object's record, or in hidden attributes of a bucket's root directory.
//!
//! Nothing is cached, so a change applies at once on every gateway.

use crate::acl::Acl;
use crate::door::Inner;
use crate::tags::Tags;
use crate::{error, lock, versioning};
use holdfast_objstore_proto::meta::{
    ACL_HEADER, Bucket, Command, LOCK_HEADER, MetaError, ObjectInfo, SetXattr, TAGS_HEADER, VersionChange, XATTR_HIDDEN_PREFIX,
};
use hyper::HeaderMap;
use s3s::S3Result;

#[derive(Clone, Copy)]
pub enum Setting {
    Acl,
    Tags,
    Cors,
    Policy,
    PublicAccessBlock,
    Ownership,
    /// Read-only: the leader derives it from a setting of the cluster.
    Encrypted,
}

impl Setting {
    /// Responses leave out every header that begins with `holdfast-`.
    pub fn header(self) -> &'static str {
        match self {
            Self::Acl => ACL_HEADER,
            Self::Tags => TAGS_HEADER,
            Self::Cors => "holdfast-cors",
            Self::Policy => "holdfast-policy",
            Self::PublicAccessBlock => "holdfast-public-access-block",
            Self::Ownership => "holdfast-ownership",
            Self::Encrypted => "holdfast-encrypted",
        }
    }

    pub fn attribute(self) -> Vec<u8> {
        [XATTR_HIDDEN_PREFIX, b"s3.", self.header().trim_start_matches("holdfast-").as_bytes()].concat()
    }

    pub fn of_object(self, info: &ObjectInfo) -> Option<&str> {
        info.headers.iter().find(|(name, _)| name == self.header()).map(|(_, value)| value.as_str())
    }

    pub async fn of_bucket(self, door: &Inner, name: &str) -> S3Result<Option<String>> {
        let session = door.session().await?;
        let bucket = door.bucket(&session, name).await?;
        let attributes = session.meta.xattrs(bucket.root).await.map_err(bucket_error)?;
        Ok(attributes.get(&self.attribute()).map(|value| String::from_utf8_lossy(value).into_owned()))
    }

    /// `None` removes the setting.
    pub async fn set_on_bucket(self, door: &Inner, name: &str, value: Option<String>) -> S3Result<()> {
        let bucket = door.bucket(&*door.session().await?, name).await?;
        self.set_on_root(door, &bucket, value).await
    }

    pub async fn set_on_root(self, door: &Inner, bucket: &Bucket, value: Option<String>) -> S3Result<()> {
        let command = Command::SetXattr(SetXattr::new(bucket.root, self.attribute(), value.map(Into::into)));
        door.commit(&*door.session().await?, command).await.map(drop).map_err(bucket_error)
    }

    /// `None` removes the setting. The object's data, ETag and times stay. Returns the version's id in a bucket with versioning.
    pub async fn set_on_object(
        self,
        door: &Inner,
        caller: &crate::access::Caller,
        bucket: &str,
        key: &str,
        version: Option<&str>,
        value: Option<String>,
    ) -> S3Result<Option<String>> {
        let (session, version) = (door.session().await?, versioning::parse_id(version)?);
        let bucket = door.bucket(&session, bucket).await?;
        versioning::change(door, caller, &bucket, key, version, VersionChange::Header { name: self.header().into(), value }).await
    }
}

/// The root directory is missing only if its bucket was deleted.
pub fn bucket_error(error: MetaError) -> s3s::S3Error {
    error::meta(if matches!(error, MetaError::NotFound | MetaError::Stale) { MetaError::NoSuchBucket } else { error })
}

pub fn is_object_setting(header: &str) -> bool {
    header == LOCK_HEADER || [Setting::Acl, Setting::Tags].iter().any(|setting| setting.header() == header)
}

/// The entries of a new object's record for the ACL and the lock that `request` names, and for `tags`.
pub fn for_new_object(request: &HeaderMap, tags: &Tags) -> S3Result<Vec<(String, String)>> {
    let mut entries = Vec::from_iter(lock::for_new_object(request)?);
    for (setting, value) in [(Setting::Acl, Acl::requested(request)?.and_then(Acl::stored)), (Setting::Tags, tags.stored())] {
        entries.extend(value.map(|value| (setting.header().to_string(), value)));
    }
    Ok(entries)
}
