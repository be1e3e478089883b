//! Where ACLs, tags, CORS rules and policies are stored: in an object's record, or in hidden attributes of a bucket's root directory.
//!
//! Nothing is cached, so a change applies at once on every gateway.

use crate::acl::Acl;
use crate::door::Inner;
use crate::tags::Tags;
use crate::{error, lock, versioning};
use holdfast_objstore_base::level::{Feature, FormatLevel};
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

    /// Whether the change needs a commit. At format level 1 no setting exists, so there is none to remove.
    pub fn check_level(door: &Inner, value: Option<&str>) -> S3Result<bool> {
        match door.config.level.allows(FormatLevel::V2) {
            false if value.is_some() => Err(error::meta(MetaError::NeedsUpgrade)),
            allowed => Ok(allowed),
        }
    }

    /// A gateway of the previous release would ignore a setting of format level 3.
    pub fn check_level_3(door: &Inner) -> S3Result<()> {
        if door.config.level.allows(FormatLevel::V3) { Ok(()) } else { Err(error::meta(MetaError::NeedsUpgrade)) }
    }

    /// A gateway of the releases before format level 4 would ignore the setting, or fail to read it.
    pub fn check_level_4(door: &Inner) -> S3Result<()> {
        if door.config.level.allows(FormatLevel::V4) { Ok(()) } else { Err(error::meta(MetaError::NeedsUpgrade)) }
    }

    pub fn require_sign_in(door: &Inner) -> S3Result<()> {
        door.config.level.require(Feature::SignIn).map_err(|refusal| error::meta(refusal.into()))
    }

    pub fn require_identities(door: &Inner) -> S3Result<()> {
        door.config.level.require(Feature::S3Identities).map_err(|refusal| error::meta(refusal.into()))
    }

    /// `None` removes the setting.
    pub async fn set_on_bucket(self, door: &Inner, name: &str, value: Option<String>) -> S3Result<()> {
        let bucket = door.bucket(&*door.session().await?, name).await?;
        self.set_on_root(door, &bucket, value).await
    }

    pub async fn set_on_root(self, door: &Inner, bucket: &Bucket, value: Option<String>) -> S3Result<()> {
        if Self::check_level(door, value.as_deref())? {
            let command = Command::SetXattr(SetXattr::new(bucket.root, self.attribute(), value.map(Into::into)));
            door.commit(&*door.session().await?, command).await.map_err(bucket_error)?;
        }
        Ok(())
    }

    /// `None` removes the setting. The object's data, ETag and times stay. Returns the version's id in a bucket with versioning.
    pub async fn set_on_object(
        self,
        door: &Inner,
        bucket: &str,
        key: &str,
        version: Option<&str>,
        value: Option<String>,
    ) -> S3Result<Option<String>> {
        let (session, version) = (door.session().await?, versioning::parse_id(version)?);
        let bucket = door.bucket(&session, bucket).await?;
        if versioning::is_available(door, &bucket) {
            return versioning::change(door, &bucket, key, version, VersionChange::Header { name: self.header().into(), value }).await;
        }
        versioning::check_null(version)?;
        let (bucket, key) = (bucket.id, crate::ops::key(key));
        let result = if Self::check_level(door, value.as_deref())? {
            door.commit(&session, Command::SetObjectHeader { bucket, key, name: self.header().into(), value }).await.map(drop)
        } else {
            session.meta.resolve(bucket, key).await.map(drop)
        };
        result.map(|()| None).map_err(error::meta)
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
pub fn for_new_object(door: &Inner, request: &HeaderMap, tags: &Tags) -> S3Result<Vec<(String, String)>> {
    let mut entries = Vec::from_iter(lock::for_new_object(door, request)?);
    for (setting, value) in [(Setting::Acl, Acl::requested(request)?.and_then(Acl::stored)), (Setting::Tags, tags.stored())] {
        Setting::check_level(door, value.as_deref())?;
        entries.extend(value.map(|value| (setting.header().to_string(), value)));
    }
    Ok(entries)
}
