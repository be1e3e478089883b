//! Authorization. Every operation passes [`authorize`], with the bucket names that the operation itself will use.
//!
//! An operation cannot enter the table in `service.rs` without a rule. A request without a [`Caller`] is anonymous.

pub(crate) mod decision;
pub(crate) mod facts;
pub(crate) mod need;
pub(crate) mod rules;

pub(crate) use decision::{Access, authorize};

use crate::door::Inner;
use crate::policy::{Action, Sender};
use holdfast_objstore_proto::access::{AccessKey, DEFAULT_UMASK, Permissions};
use holdfast_objstore_proto::meta::{Command, Owner};
use hyper::http::Extensions;
use std::sync::Arc;

/// The sender of a request. It holds a secret, so it has no `Debug`.
#[derive(Clone)]
pub struct Caller(Option<Arc<Key>>);

struct Key {
    id: String,
    secret: String,
    permissions: Permissions,
    is_root: bool,
}

impl Caller {
    pub(crate) const ANONYMOUS: Caller = Caller(None);

    /// The root key has no umask, so its commands stay valid at format level 1.
    pub(crate) fn root(id: String, secret: String) -> Self {
        Self(Some(Arc::new(Key { id, secret, permissions: Permissions::default(), is_root: true })))
    }

    pub fn with_key(key: AccessKey, secret: String) -> Self {
        let permissions = Permissions { umask: key.permissions.umask.or(Some(DEFAULT_UMASK)), ..key.permissions };
        Self(Some(Arc::new(Key { id: key.id, secret, permissions, is_root: false })))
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

    /// Whether the key itself allows the action, whatever the bucket's policy and ACLs say.
    fn has_right(&self, action: Action, bucket: &str) -> bool {
        self.sees(bucket) && !self.is_barred_from(action)
    }

    /// No policy or ACL lets a read-only key write.
    fn is_barred_from(&self, action: Action) -> bool {
        self.permissions().is_some_and(|p| p.read_only) && !action.is_read()
    }

    fn sender(&self) -> Sender<'_> {
        Sender { access_key: self.access_key(), is_root: self.0.as_ref().is_some_and(|key| key.is_root) }
    }

    /// The owner of the files that this caller creates.
    pub(crate) fn owner(&self, door: &Inner) -> Owner {
        let default = door.config.owner;
        self.permissions().map_or(default, |p| Owner { uid: p.uid.unwrap_or(default.uid), gid: p.gid.unwrap_or(default.gid) })
    }

    /// Adds the caller's umask to a command that creates an object.
    pub(crate) fn with_umask(&self, command: Command) -> Command {
        let Some(umask) = self.permissions().map_or(Some(DEFAULT_UMASK), |p| p.umask) else { return command };
        match command {
            Command::PutObject(put) => Command::PutObjectWithUmask(put, umask),
            Command::CompleteUpload { bucket, upload, ino, parts, info, owner, part_bytes_min, condition } => {
                Command::CompleteUploadWithUmask { bucket, upload, ino, parts, info, owner, part_bytes_min, condition, umask }
            }
            other => other,
        }
    }
}
