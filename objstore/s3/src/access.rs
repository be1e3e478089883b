//! Authorization. Every operation passes [`authorize`], with the bucket names that the operation itself will use.
//!
//! An operation cannot enter the table in `service.rs` without a rule. A request without a [`Caller`] is anonymous.

pub(crate) mod decision;
pub(crate) mod facts;
pub(crate) mod need;
pub(crate) mod rules;

pub(crate) use decision::{Access, authorize};

use crate::auth::KeyRecord;
use crate::door::Inner;
use crate::http::chunked::hmac;
use crate::policy::context::Context;
use crate::policy::{Action, Policy, ResourceType, Sender, Verdict, minio};
use crate::sts::web_identity::SignedIn;
use holdfast_objstore_base::dump::hex;
use holdfast_objstore_proto::access::{AccessKey, DEFAULT_UMASK, Dialect, KeyValidity, Permissions, SharedFolder};
use holdfast_objstore_proto::caller::{ACTOR_NAME_BYTES_MAX, Actor};
use holdfast_objstore_proto::meta::{Command, Owner};
use hyper::http::Extensions;
use std::sync::Arc;

/// The sender of a request. It holds a secret, so it has no `Debug`.
#[derive(Clone)]
pub struct Caller(Option<Arc<Key>>);

/// A temporary key is its parent with another secret, and with its session policy as a further boundary.
#[derive(Clone)]
struct Key {
    record: Arc<KeyRecord>,
    is_root: bool,
    identity: Option<Arc<Policy>>,
    /// Policies that grant nothing. Each must allow a request.
    boundaries: Vec<Arc<Policy>>,
    temporary_secret: Option<String>,
    signed_in: Option<SignedIn>,
}

impl Caller {
    pub(crate) const ANONYMOUS: Caller = Caller(None);

    pub(crate) fn root(id: String, secret: String) -> Self {
        let key = AccessKey { id, ..AccessKey::default() };
        let record = Arc::new(KeyRecord { key, secret, policy: None, validity: KeyValidity::default(), last_used_ns: None });
        Self(Some(Arc::new(Key { record, is_root: true, identity: None, boundaries: Vec::new(), temporary_secret: None, signed_in: None })))
    }

    pub(crate) fn with_key(record: Arc<KeyRecord>, parse: impl Fn(&str, Dialect) -> Arc<Policy>) -> Self {
        let policy = record.policy.as_ref();
        let identity = policy.map(|policy| parse(&policy.document, policy.dialect));
        let boundaries = Vec::from_iter(policy.and_then(|policy| Some(parse(policy.boundary.as_ref()?, policy.dialect))));
        Self(Some(Arc::new(Key { record, is_root: false, identity, boundaries, temporary_secret: None, signed_in: None })))
    }

    pub(crate) fn temporary(self, secret: String, session_policy: Option<Arc<Policy>>, signed_in: Option<SignedIn>) -> Self {
        Self(self.0.map(|parent| {
            let mut key = Key { temporary_secret: Some(secret), signed_in, ..Arc::unwrap_or_clone(parent) };
            key.boundaries.extend(session_policy);
            Arc::new(key)
        }))
    }

    /// `None` for the root key and for an anonymous caller. A temporary key has its parent's.
    pub(crate) fn stored_record(&self) -> Option<&KeyRecord> {
        self.0.as_ref().filter(|key| !key.is_root).map(|key| &*key.record)
    }

    /// The folder, if the key is that of a link.
    pub(crate) fn link(&self) -> Option<&SharedFolder> {
        self.validity()?.link.as_ref()
    }

    pub(crate) fn validity(&self) -> Option<&KeyValidity> {
        self.stored_record().map(|record| &record.validity)
    }

    /// When a temporary key that this key issues now ends, in seconds since 1970.
    pub(crate) fn end_of_session(&self, seconds: i64) -> i64 {
        let wanted = time::OffsetDateTime::now_utc().unix_timestamp() + seconds;
        self.validity().and_then(|validity| validity.expires_ns).map_or(wanted, |end_ns| wanted.min((end_ns / 1_000_000_000) as i64))
    }

    pub(crate) fn is_temporary(&self) -> bool {
        self.0.as_ref().is_some_and(|key| key.temporary_secret.is_some())
    }

    pub(crate) fn is_root(&self) -> bool {
        self.sender().is_root
    }

    /// Whether it is the root key, or a temporary key with all its rights, such as that of a console session.
    fn is_whole_root(&self) -> bool {
        self.is_root() && self.signed_in().is_none() && self.policies().next().is_none()
    }

    pub(crate) fn signed_in(&self) -> Option<&SignedIn> {
        self.0.as_ref()?.signed_in.as_ref()
    }

    pub(crate) fn names_oidc_user(&self) -> bool {
        self.policies().any(Policy::names_oidc_user)
    }

    /// Marks the uploads that this caller begins. Users who have signed in share a key, and those without a name get no mark.
    pub(crate) fn initiator(&self) -> Option<String> {
        let id = self.access_key()?;
        match self.signed_in() {
            None => Some(id.into()),
            Some(SignedIn { user, .. }) if user.is_empty() => None,
            Some(SignedIn { user, .. }) => Some(format!("{id} {user}")),
        }
    }

    /// Tells a permanent key from an earlier one with the same id, even if that had the same secret.
    pub(crate) fn fingerprint(&self) -> String {
        let created_ns = self.0.as_ref().map_or(0, |key| key.record.key.created_ns);
        hex(&hmac(self.secret_key().as_bytes(), &created_ns.to_string()))
    }

    pub(crate) fn dialect(&self) -> Dialect {
        self.identity().map_or(Dialect::Aws, |policy| policy.dialect)
    }

    fn identity(&self) -> Option<&Policy> {
        self.0.as_ref()?.identity.as_deref()
    }

    fn boundaries(&self) -> impl Iterator<Item = &Policy> {
        self.0.iter().flat_map(|key| &key.boundaries).map(Arc::as_ref)
    }

    fn policies(&self) -> impl Iterator<Item = &Policy> {
        self.identity().into_iter().chain(self.boundaries())
    }

    /// What the key's own policies say together, given what `ask` finds in each.
    fn verdict(&self, ask: impl Fn(&Policy) -> Verdict) -> Verdict {
        match self.identity().map_or(Verdict::Silent, &ask) {
            _ if self.boundaries().any(|boundary| ask(boundary) != Verdict::AllowsEveryone) => Verdict::Denies,
            Verdict::AllowsEveryone => Verdict::AllowsKey,
            other => other,
        }
    }

    /// What the key's own policies say about an action. `resource` is `bucket` or `bucket/key`.
    fn evaluate(&self, action: Action, resource: &str, facts: &Context) -> Verdict {
        let sender = self.sender();
        if self.dialect() == Dialect::Aws {
            return self.verdict(|policy| policy.evaluate(sender, action, resource, facts));
        }
        // MinIO looks for a Deny of `s3:DeleteObjectVersion`. A Deny that names another action which it never asks for counts too.
        let is_denied = self.policies().any(|policy| match action {
            Action::DeleteObjectVersion => policy.denies(sender, action, resource, facts),
            _ => policy.denies_by_name(sender, action, resource, facts),
        });
        let bucket = resource.split('/').next().unwrap_or(resource);
        let is_allowed = |needed: Action| {
            let resource = if needed.resource_type() == ResourceType::Bucket { bucket } else { resource };
            self.verdict(|policy| policy.evaluate(sender, needed, resource, facts)) == Verdict::AllowsKey
        };
        // The answer is never `Silent`, because in MinIO neither a bucket's policy nor an ACL gives a key anything.
        if !is_denied && minio::permits(action, is_allowed) { Verdict::AllowsKey } else { Verdict::Denies }
    }

    /// Whether the key covers all buckets, and has no policy.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.permissions().is_some_and(|permissions| permissions.buckets.is_none()) && self.policies().next().is_none()
    }

    pub(crate) fn of(extensions: &Extensions) -> &Caller {
        static ANONYMOUS: Caller = Caller::ANONYMOUS;
        extensions.get().unwrap_or(&ANONYMOUS)
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.0.is_none()
    }

    /// For a temporary key, this is its parent's id.
    pub(crate) fn access_key(&self) -> Option<&str> {
        self.0.as_ref().map(|key| &*key.record.key.id)
    }

    /// Who events and versions name for this caller's changes.
    pub(crate) fn actor(&self) -> Actor {
        let bounded = |name: &str| name[..name.floor_char_boundary(ACTOR_NAME_BYTES_MAX)].to_owned();
        match (self.access_key(), self.signed_in()) {
            (None, _) => Actor::Anonymous,
            // A request of `Door::operations`.
            (Some(""), _) => Actor::Administrator,
            (Some(key), None) => Actor::Key(bounded(key)),
            (Some(key), Some(SignedIn { user, subject, .. })) => {
                Actor::SignedIn { key: bounded(key), user: bounded(if user.is_empty() { subject.as_str() } else { user.as_str() }) }
            }
        }
    }

    /// What an operator knows the caller by: the key's name or else its id, and the user who has signed in.
    pub(crate) fn label(&self) -> Option<String> {
        let AccessKey { id, name, .. } = &self.0.as_ref()?.record.key;
        let key = if name.is_empty() { id } else { name };
        Some(match self.signed_in() {
            Some(SignedIn { user, .. }) if !user.is_empty() => format!("{key} ({user})"),
            _ => key.clone(),
        })
    }

    /// Empty for an anonymous caller.
    pub(crate) fn secret_key(&self) -> &str {
        self.0.as_ref().map_or("", |key| key.temporary_secret.as_ref().unwrap_or(&key.record.secret))
    }

    fn permissions(&self) -> Option<&Permissions> {
        self.0.as_ref().map(|key| &key.record.key.permissions)
    }

    /// Whether the caller's key covers the bucket.
    fn sees(&self, bucket: &str) -> bool {
        self.permissions().is_some_and(|p| p.buckets.as_ref().is_none_or(|names| names.contains(bucket)))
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
        if self.sender().is_root {
            return command;
        }
        let umask = self.permissions().and_then(|p| p.umask).unwrap_or(DEFAULT_UMASK);
        match command {
            Command::PutObject(put) => Command::PutObjectWithUmask(put, umask),
            Command::CompleteUpload { bucket, upload, ino, parts, info, owner, part_bytes_min, condition } => {
                Command::CompleteUploadWithUmask { bucket, upload, ino, parts, info, owner, part_bytes_min, condition, umask }
            }
            other => other,
        }
    }
}
