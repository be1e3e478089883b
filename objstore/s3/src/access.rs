//! Authorization. Every operation passes [`authorize`], with the bucket names that the operation itself will use.
//!
//! An operation cannot enter the table in `service.rs` without a rule. A request without a [`Caller`] is anonymous.

use crate::acl::Acl;
use crate::door::Inner;
use crate::settings::Setting;
use holdfast_objstore_proto::access::{AccessKey, DEFAULT_UMASK, Permissions};
use holdfast_objstore_proto::meta::{Command, ObjectInfo, Owner};
use hyper::http::Extensions;
use s3s::dto::CopySource;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};
use std::sync::Arc;

/// The sender of a request. It holds a secret, so it has no `Debug`.
#[derive(Clone)]
pub struct Caller(Option<Arc<Key>>);

struct Key {
    id: String,
    secret: String,
    permissions: Permissions,
}

impl Caller {
    pub(crate) const ANONYMOUS: Caller = Caller(None);

    /// The root key has no umask, so its commands stay valid at format level 1.
    pub(crate) fn root(id: String, secret: String) -> Self {
        Self(Some(Arc::new(Key { id, secret, permissions: Permissions::default() })))
    }

    pub fn with_key(key: AccessKey, secret: String) -> Self {
        let permissions = Permissions { umask: key.permissions.umask.or(Some(DEFAULT_UMASK)), ..key.permissions };
        Self(Some(Arc::new(Key { id: key.id, secret, permissions })))
    }

    pub(crate) fn of(extensions: &Extensions) -> &Caller {
        static ANONYMOUS: Caller = Caller::ANONYMOUS;
        extensions.get().unwrap_or(&ANONYMOUS)
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn access_key(&self) -> Option<&str> {
        self.0.as_ref().map(|key| &*key.id)
    }

    /// Empty for an anonymous caller.
    pub(crate) fn secret_key(&self) -> &str {
        self.0.as_ref().map_or("", |key| &key.secret)
    }

    fn permissions(&self) -> Option<&Permissions> {
        self.0.as_ref().map(|key| &key.permissions)
    }

    /// Whether the caller's key covers the bucket.
    pub(crate) fn sees(&self, bucket: &str) -> bool {
        self.permissions().is_some_and(|p| p.buckets.as_ref().is_none_or(|names| names.contains(bucket)))
    }

    fn is_reader(&self, stored_acl: Option<&str>) -> bool {
        Acl::from_stored(stored_acl) >= if self.is_anonymous() { Acl::PublicRead } else { Acl::AuthenticatedRead }
    }

    /// Checks the record that a read will return. A private object may have replaced the one that [`authorize`] saw.
    pub(crate) fn check_object(&self, bucket: &str, info: &ObjectInfo) -> S3Result<()> {
        if self.sees(bucket) || self.is_reader(Setting::Acl.of_object(info)) { Ok(()) } else { Err(denied()) }
    }

    fn may_write(&self, bucket: &str) -> bool {
        self.sees(bucket) && self.permissions().is_some_and(|p| !p.read_only)
    }

    /// The owner of the files that this caller creates.
    pub(crate) fn owner(&self, door: &Inner) -> Owner {
        let default = door.config.owner;
        self.permissions().map_or(default, |p| Owner { uid: p.uid.unwrap_or(default.uid), gid: p.gid.unwrap_or(default.gid) })
    }

    /// Adds the caller's umask to a command that creates an object.
    pub(crate) fn with_umask(&self, command: Command) -> Command {
        let Some(umask) = self.permissions().and_then(|p| p.umask) else { return command };
        match command {
            Command::PutObject(put) => Command::PutObjectWithUmask(put, umask),
            Command::CompleteUpload { bucket, upload, ino, parts, info, owner, part_bytes_min, condition } => {
                Command::CompleteUploadWithUmask { bucket, upload, ino, parts, info, owner, part_bytes_min, condition, umask }
            }
            other => other,
        }
    }
}

/// The access that one request needs.
pub enum Need<'a> {
    AnyKey,
    Read {
        bucket: &'a str,
    },
    /// A read that an ACL can open to everyone: of an object, or with `None` of the bucket's listing.
    PublicRead {
        bucket: &'a str,
        key: Option<&'a str>,
    },
    Write {
        bucket: &'a str,
    },
    Copy {
        bucket: &'a str,
        source: &'a CopySource,
    },
}

/// The [`Need`] of an operation's input under a rule of the operation table.
macro_rules! need {
    (list_buckets, $input:expr) => {
        $crate::access::Need::AnyKey
    };
    (read, $input:expr) => {
        $crate::access::Need::Read { bucket: &$input.bucket }
    };
    (read_object, $input:expr) => {
        $crate::access::Need::PublicRead { bucket: &$input.bucket, key: Some(&$input.key) }
    };
    (list_bucket, $input:expr) => {
        $crate::access::Need::PublicRead { bucket: &$input.bucket, key: None }
    };
    (write, $input:expr) => {
        $crate::access::Need::Write { bucket: &$input.bucket }
    };
    // rclone and restic send CreateBucket before they upload, so a key manages every bucket that it may write to.
    (manage, $input:expr) => {
        $crate::access::Need::Write { bucket: &$input.bucket }
    };
    (copy, $input:expr) => {
        $crate::access::Need::Copy { bucket: &$input.bucket, source: &$input.copy_source }
    };
}
pub(crate) use need;

/// A refusal does not tell whether the bucket or the object exists.
pub async fn authorize(door: &Inner, caller: &Caller, need: Need<'_>) -> S3Result<()> {
    let allowed = match need {
        Need::AnyKey => !caller.is_anonymous(),
        Need::PublicRead { bucket, key } => caller.sees(bucket) || Box::pin(acl_allows(door, caller, bucket, key)).await?,
        Need::Read { bucket } => caller.sees(bucket),
        Need::Write { bucket } => caller.may_write(bucket),
        Need::Copy { bucket, source: CopySource::Bucket { bucket: source, .. } } => caller.may_write(bucket) && caller.sees(source),
        // An access point names no bucket, so it needs a key for all buckets.
        Need::Copy { .. } => caller.permissions().is_some_and(|p| !p.read_only && p.buckets.is_none()),
    };
    if allowed { Ok(()) } else { Err(denied()) }
}

fn denied() -> S3Error {
    s3_error!(AccessDenied, "Access Denied")
}

/// An object's ACL opens the object. A bucket's ACL opens its listing, and with it the fact that a key is missing.
async fn acl_allows(door: &Inner, caller: &Caller, bucket: &str, key: Option<&str>) -> S3Result<bool> {
    let acl = async {
        if let Some(key) = key {
            match crate::ops::record(door, bucket, key).await {
                Err(e) if *e.code() == S3ErrorCode::NoSuchKey => {}
                info => return Ok(Setting::Acl.of_object(&info?).map(str::to_string)),
            }
        }
        Setting::Acl.of_bucket(door, bucket).await
    };
    match acl.await {
        Err(e) if *e.code() == S3ErrorCode::NoSuchBucket => Ok(false),
        acl => Ok(caller.is_reader(acl?.as_deref())),
    }
}
