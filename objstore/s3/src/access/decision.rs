//! Decides a request. A Deny in any policy wins, and so does a boundary or a session policy without an Allow.
//! Otherwise the key's own rights, an Allow or an ACL is enough. A key with a policy from MinIO has only the rights of that policy.
//!
//! A refusal does not tell whether the bucket or the object exists.

mod buckets;
mod events;
pub mod folder;

use super::need::{Kind, Need};
use super::rules::Rules;
use super::{Caller, facts};
use crate::acl::Acl;
use crate::door::Inner;
use crate::info::{UPLOAD_INITIATOR, upload_note};
use crate::policy::context::{self, Context};
use crate::policy::{Action, Policy, Verdict, minio};
use crate::settings::Setting;
use crate::tags::Tags;
use crate::{error, link, ops, ownership, versioning};
use holdfast_meta_client::{LocatedObject, MetaResult, ObjectQuery};
use holdfast_objstore_proto::access::Dialect;
use holdfast_objstore_proto::meta::{Bucket, Governance, MetaError, ObjectInfo, ObjectLock, Upload, Versioning};
use hyper::HeaderMap;
use hyper::http::Extensions;
use parking_lot::Mutex;
use s3s::dto::{CopySource, ETag};
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};
use std::borrow::Cow;
use std::sync::Arc;

/// A request extension: the bucket in which the request was authorized, for the checks that only the operation can make.
pub struct Access {
    caller: Caller,
    /// The name alone, if the bucket does not exist.
    bucket: Result<Bucket, String>,
    rules: Arc<Rules>,
    /// Empty without a policy.
    facts: Context,
    action: Action,
    /// Whether an object's ACL can allow the action.
    is_content: bool,
    /// The key of a request for an existing object. Without a policy, `authorize` has already kept its absence from strangers.
    subject: Option<String>,
    source: Option<Box<Access>>,
    /// The object of a GET or a HEAD, if it came with the rules.
    object: Mutex<Option<MetaResult<LocatedObject>>>,
}

/// What the reader of an object gets besides its content.
pub struct Reader {
    /// The read was allowed to this key in particular.
    pub is_trusted: bool,
    pub sees_tags: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Grant {
    None,
    Public,
    Personal,
}

impl Grant {
    fn check(self) -> S3Result<()> {
        if self == Grant::None { Err(denied()) } else { Ok(()) }
    }
}

fn denied() -> S3Error {
    s3_error!(AccessDenied, "Access Denied")
}

pub async fn authorize(door: &Inner, extensions: &Extensions, headers: &HeaderMap, need: Need<'_>) -> S3Result<Access> {
    let caller = Caller::of(extensions);
    if caller.is_barred_from(need.action) || caller.is_anonymous() && need.source.is_some() {
        return Err(denied());
    }

    let decided = Access::decide(door, extensions, headers, &need).await;
    link::check_folder(door, caller).await?;
    let mut access = decided?;
    if caller.link().is_some() {
        Box::pin(link::check_upload(door, caller, &need)).await?;
    }

    if access.rules.are_acls_off() && sets_acl(headers, &need) {
        return Err(ownership::acls_are_off());
    }
    if access.rules.block.block_acls && facts::new_acl(headers, &need).is_some_and(|acl| acl != Acl::Private) {
        return Err(s3_error!(AccessDenied, "The ACL is public, and the bucket's public access block has BlockPublicAcls."));
    }

    match need.source {
        Some(CopySource::Bucket { bucket, key, version_id }) => {
            let read = Need::object(Action::GetObject, bucket, key, version_id.as_deref(), Kind::Plain);
            access.source = Some(Box::new(Access::decide(door, extensions, headers, &read).await?));
        }
        // An access point names no bucket, so it needs a key for all buckets.
        Some(_) if !caller.is_unrestricted() => return Err(denied()),
        _ => {}
    }
    Ok(access)
}

/// `bucket-owner-full-control` does not count, because it says what a bucket without ACLs does anyway.
fn sets_acl(headers: &HeaderMap, need: &Need<'_>) -> bool {
    match need.kind {
        Kind::Acl(Some(_)) => facts::new_acl(headers, need) != Some(Acl::Private),
        Kind::Acl(None) | Kind::NewObject | Kind::NewUpload => {
            headers.get("x-amz-acl").is_some_and(|name| name != "bucket-owner-full-control")
        }
        _ => false,
    }
}

impl Access {
    pub fn of(extensions: &Extensions) -> S3Result<&Access> {
        extensions.get::<Arc<Access>>().map(Arc::as_ref).ok_or_else(denied)
    }

    pub fn bucket(&self) -> S3Result<Bucket> {
        self.bucket.clone().map_err(|_| error::meta(MetaError::NoSuchBucket))
    }

    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    /// The caller must still pass it to [`Self::check_object`].
    pub fn take_object(&self) -> Option<MetaResult<LocatedObject>> {
        self.object.lock().take()
    }

    /// The access to the source of a copy.
    pub fn source(&self) -> S3Result<&Access> {
        self.source.as_deref().ok_or_else(denied)
    }

    /// Whether [`Self::conceal`] can change an error.
    pub fn may_conceal(&self) -> bool {
        self.subject.is_some()
    }

    /// Only a caller who may list a key learns that it is missing.
    pub fn conceal(&self, error: S3Error) -> S3Error {
        let is_missing = matches!(error.code(), S3ErrorCode::NoSuchKey | S3ErrorCode::NoSuchVersion);
        if is_missing && self.subject.as_ref().is_some_and(|key| !self.may_list(key)) { denied() } else { error }
    }

    /// Checks the record that a read will return. Another object may have replaced the one that [`authorize`] saw.
    pub fn check_object(&self, key: &str, info: &ObjectInfo) -> S3Result<Reader> {
        let facts = self.facts_with(info)?;
        let by_acl = self.is_content && self.is_reader(self.rules.effective(Acl::from_stored(Setting::Acl.of_object(info))));
        let mut grant = self.grant(self.action, Some(key), &facts, by_acl);
        let version = facts.values(context::VERSION_ID).next();
        if self.action.without_version() == Action::GetObjectAttributes {
            grant = grant.min(self.grant(Action::GetObject.with_version(version), Some(key), &facts, false));
        }
        grant.check()?;
        let sees_tags = Setting::Tags.of_object(info).is_some()
            && self.grant(Action::GetObjectTagging.with_version(version), Some(key), &facts, false) != Grant::None;
        Ok(Reader { is_trusted: grant == Grant::Personal, sees_tags })
    }

    /// Checks a copy that takes the tags of its source, whose record is `info`.
    pub fn check_copied_tags(&self, source: &CopySource, key: &str, info: &ObjectInfo) -> S3Result<()> {
        let (CopySource::Bucket { key: source_key, .. }, Some(tags)) = (source, Setting::Tags.of_object(info)) else { return Ok(()) };
        let source = self.source()?;
        if !source.check_object(source_key, info)?.sees_tags
            && !source.is_implied(Action::GetObjectTagging, source_key, &*source.facts_with(info)?)
        {
            return Err(s3_error!(AccessDenied, "Copying the source's tags needs s3:GetObjectTagging."));
        }
        let mut facts = self.facts.clone();
        facts::add_request_tags(&mut facts, Tags::from_stored(Some(tags))?.iter());
        let actions = [Action::PutObject, Action::PutObjectTagging];
        actions
            .into_iter()
            .filter(|action| !self.is_implied(*action, key, &facts))
            .try_for_each(|action| self.grant(action, Some(key), &facts, self.is_public_for_writes()).check())
    }

    /// Checks one entry of DeleteObjects.
    pub async fn check_deletion(&self, door: &Inner, key: &str, version: Option<&str>, etag: Option<&ETag>) -> S3Result<()> {
        if self.has_policy() {
            // A thousand evaluations of a large policy must not hold up the thread's other connections.
            tokio::task::yield_now().await;
        }
        let action = Action::DeleteObject.with_version(version);
        let facts = self.facts_of_entry(version, etag);
        self.grant(action, Some(key), &facts, self.bucket_acl_allows(action)).check()?;
        self.check_compared_etag(key, version, etag.map(|etag| etag.value().as_bytes()), &facts)?;
        self.check_permanent_deletion(door, action, key, &facts).await
    }

    /// The answer to a delete that names an ETag tells whether the object has it, so only a reader may send one.
    fn check_compared_etag(&self, key: &str, version: Option<&str>, etag: Option<&[u8]>, facts: &Context) -> S3Result<()> {
        match etag {
            None | Some(b"" | b"*" | b"\"*\"") => Ok(()),
            Some(_) => self.grant(Action::GetObject.with_version(version), Some(key), facts, false).check(),
        }
    }

    /// Unless versioning is enabled, a plain delete destroys the null version. A Deny of `s3:DeleteObjectVersion` forbids that.
    async fn check_permanent_deletion(&self, door: &Inner, action: Action, key: &str, facts: &Context) -> S3Result<()> {
        if action != Action::DeleteObject || !self.has_policy() {
            return Ok(());
        }
        let (bucket, mut facts) = (self.bucket_name(), facts.clone());
        facts.add(context::VERSION_ID, "null");
        if self.is_denied_by_name(Action::DeleteObjectVersion, Some(key), &facts)
            && Box::pin(versioning::protection(door, &bucket)).await?.versioning != Versioning::Enabled
        {
            return Err(denied());
        }
        Ok(())
    }

    /// Whether a request that asks to `bypass` governance retention does so.
    ///
    /// It takes a key for all buckets, or an identity policy that allows it. A bucket's policy can only deny the action, because the
    /// bucket's own key could otherwise grant it to itself.
    pub fn governance(&self, key: &str, version: Option<&str>, etag: Option<&ETag>, bypass: Option<bool>) -> Governance {
        if bypass != Some(true) {
            return Governance::Respect;
        }
        let (action, facts) = (Action::BypassGovernanceRetention, self.facts_of_entry(version, etag));
        let by_identity = self.caller.evaluate(action, &self.resource(Some(key)), &facts);
        let is_entitled = by_identity == Verdict::AllowsKey || self.caller.permissions().is_some_and(|p| p.buckets.is_none());
        let bypasses = is_entitled && self.grant(action, Some(key), &facts, false) != Grant::None;
        if bypasses { Governance::Bypass } else { Governance::Respect }
    }

    /// The parts of an object's lock that its reader may see.
    pub fn visible_lock(&self, key: &str, info: &ObjectInfo, lock: Option<ObjectLock>) -> S3Result<ObjectLock> {
        let Some(lock) = lock else { return Ok(ObjectLock::default()) };
        let facts = self.facts_with(info)?;
        let may = |action| self.grant(action, Some(key), &facts, false) != Grant::None;
        let retention = lock.retention.filter(|_| may(Action::GetObjectRetention));
        Ok(ObjectLock { retention, legal_hold: lock.legal_hold.filter(|_| may(Action::GetObjectLegalHold)) })
    }

    async fn decide(door: &Inner, extensions: &Extensions, headers: &HeaderMap, need: &Need<'_>) -> S3Result<Access> {
        let (caller, action) = (Caller::of(extensions).clone(), need.action);
        let query = match (need.kind, need.key, versioning::parse_id(need.version)) {
            (Kind::Content { with_body }, Some(key), Ok(version)) => Some(ObjectQuery { key: ops::key(key), version, with_map: with_body }),
            _ => None,
        };
        let found = if matches!(need.kind, Kind::Service) { None } else { door.rules.current(door, need.bucket, query).await? };
        let is_content = matches!(need.kind, Kind::Content { .. });
        let (bucket, rules, object) =
            found.map_or_else(|| (Err(need.bucket.into()), Arc::default(), None), |found| (Ok(found.bucket), found.rules, found.object));

        let (facts, object) = (Context::default(), Mutex::new(object));
        let mut access = Access { caller, bucket, rules, facts, action, is_content, subject: None, source: None, object };

        let has_minio_conditions = access.has_minio_condition(|_| true);
        if access.has_policy() {
            access.facts = facts::of_request(access.policies(), extensions, headers, need);
            if has_minio_conditions {
                facts::minio::add_request(&mut access.facts, extensions, headers, need);
            }
            // MinIO tells every reader that an object is missing.
            access.subject = need.key.filter(|_| !action.replaces_object() && access.caller.dialect() == Dialect::Aws).map(Into::into);
        }

        if access.bucket.is_err() {
            return access.check_without_bucket(headers, need).map(|()| access);
        }
        if let Some(key) = need.key.filter(|_| action.without_version() == Action::DeleteObject) {
            access.check_compared_etag(key, need.version, headers.get("if-match").map(|etag| etag.as_bytes()), &access.facts)?;
        }
        if let (Kind::Part { upload, .. }, Some(key)) = (need.kind, need.key)
            && access.has_condition(facts::describes_object)
            && let Some(upload) = Box::pin(access.find_upload(door, upload, key)).await?
        {
            facts::add_upload(&mut access.facts, &upload.info)?;
        }

        match (need.kind, need.key) {
            (Kind::Batch, _) => access.check_possible(|other| other.without_version() == action)?,
            (Kind::Unread, _) if has_minio_conditions => access.check_possible(|other| other == action.without_version())?,
            (Kind::Unread, _) if access.has_condition(facts::describes_object) => access.check_possible(|other| other == action)?,
            (Kind::Upload(upload), Some(key)) => Box::pin(access.check_upload(door, upload, key)).await?,
            (Kind::NewObject | Kind::NewUpload | Kind::Part { .. }, Some(key)) => access.check_write(headers, need, key)?,
            (_, Some(key)) => access.check_existing(door, need, key).await?,
            (_, None) => access.grant(action, None, &access.facts, access.bucket_acl_allows(action)).check()?,
        }
        Ok(access)
    }

    async fn find_upload(&self, door: &Inner, upload: &str, key: &str) -> S3Result<Option<Upload>> {
        let (session, bucket) = (door.session().await?, self.bucket()?.id);
        match async { ops::multipart::find(&session, bucket, ops::upload_id(upload)?, key).await }.await {
            Err(e) if *e.code() == S3ErrorCode::NoSuchUpload => Ok(None),
            found => found.map(Some),
        }
    }

    /// The key that began an upload needs no Allow to list its parts or to abort it, except by MinIO's rules.
    async fn check_upload(&self, door: &Inner, upload: &str, key: &str) -> S3Result<()> {
        let verdict = self.verdict(self.action, Some(key), &self.facts);
        let grant = self.combine(self.action, verdict, self.bucket_acl_allows(self.action));
        if grant != Grant::None || verdict == Verdict::Denies || self.caller.is_anonymous() || self.caller.dialect() == Dialect::Minio {
            return grant.check();
        }
        let initiator = self.caller.initiator();
        match self.find_upload(door, upload, key).await? {
            Some(upload) if initiator.is_some() && upload_note(&upload.info, UPLOAD_INITIATOR) == initiator.as_deref() => Ok(()),
            // UploadPart would tell this caller the same.
            None if self.grant(Action::PutObject, Some(key), &self.facts, self.is_public_for_writes()) != Grant::None => {
                Err(S3ErrorCode::NoSuchUpload.into())
            }
            _ => Err(denied()),
        }
    }

    /// Refuses a caller who has none of the `wanted` actions, on any key and under any condition.
    fn check_possible(&self, wanted: impl Fn(Action) -> bool) -> S3Result<()> {
        let ask = |policy: &Policy| policy.might_allow(self.caller.sender(), &wanted);
        let verdict = self.rules.policy.as_ref().map_or(Verdict::Silent, ask).max(self.caller.verdict(ask));
        self.combine(self.action, verdict, self.bucket_acl_allows(self.action)).check()
    }

    /// A write also needs the actions that would set its options one by one.
    fn check_write(&self, headers: &HeaderMap, need: &Need<'_>, key: &str) -> S3Result<()> {
        let by_acl = self.is_public_for_writes();
        self.grant(Action::PutObject, Some(key), &self.facts, by_acl).check()?;
        if !self.has_policy() && self.caller.sees(need.bucket) {
            return Ok(());
        }
        let has = |name: &str| headers.contains_key(name);
        let options = [
            (Action::PutObjectAcl, by_acl, facts::new_acl(headers, need).is_some_and(|acl| acl != Acl::Private)),
            (Action::PutObjectTagging, by_acl, facts::new_tags(headers, need).count() > 0),
            (Action::PutObjectRetention, false, has("x-amz-object-lock-mode") || has("x-amz-object-lock-retain-until-date")),
            (Action::PutObjectLegalHold, false, has("x-amz-object-lock-legal-hold")),
            (Action::GetObject, false, has("if-match") || has("if-none-match") && !facts::requires_absence(headers)),
        ];
        let mut used = options.into_iter().filter(|option| option.2 && !self.is_implied(option.0, key, &self.facts));
        used.try_for_each(|(action, by_acl, _)| self.grant(action, Some(key), &self.facts, by_acl).check())
    }

    /// Reads the object's record only if its tags or its ACL can change the result.
    async fn check_existing(&self, door: &Inner, need: &Need<'_>, key: &str) -> S3Result<()> {
        let untagged = self.grant(self.action, Some(key), &self.facts, self.bucket_acl_allows(self.action));
        let uses_tags =
            self.has_condition(|key| key.starts_with(context::EXISTING_TAG)) && !self.action.replaces_object() || self.minio_reads_tags();
        if !uses_tags && (untagged != Grant::None || !self.is_content) {
            untagged.check()?;
            return self.check_permanent_deletion(door, self.action, key, &self.facts).await;
        }
        let located = self.object.lock().clone();
        let record = match located {
            Some(located) => versioning::accept(located, need.version).map(|located| located.record),
            None => Box::pin(ops::record(door, need.bucket, key, need.version)).await,
        };
        match record {
            Ok(object) => self.check_object(key, &object.info).map(drop),
            Err(e) if e.status_code().is_some_and(|status| status.is_server_error()) => Err(e),
            Err(e) if untagged != Grant::None || self.is_content && self.caller.policies().next().is_none() && self.may_list(key) => {
                Err(self.conceal(e))
            }
            Err(_) => Err(denied()),
        }
    }

    /// Whether the caller may list the keys with this prefix, which also shows that one is missing.
    pub fn may_list(&self, key: &str) -> bool {
        let mut facts = self.facts.clone();
        facts.add(context::PREFIX, key);
        self.grant(Action::ListBucket, None, &facts, self.bucket_acl_allows(Action::ListBucket)) != Grant::None
    }

    fn grant(&self, action: Action, key: Option<&str>, facts: &Context, by_acl: bool) -> Grant {
        self.combine(action, self.verdict(action, key, facts), by_acl)
    }

    fn verdict(&self, action: Action, key: Option<&str>, facts: &Context) -> Verdict {
        if !self.has_policy() {
            return Verdict::Silent;
        }
        let resource = self.resource(key);
        let by_bucket = self.rules.policy.as_ref().map(|policy| policy.evaluate(self.caller.sender(), action, &resource, facts));
        by_bucket.unwrap_or(Verdict::Silent).max(self.caller.evaluate(action, &resource, facts))
    }

    /// For a request that has the effect of `action` without needing it. MinIO's policies do not reach that far.
    fn is_denied_by_name(&self, action: Action, key: Option<&str>, facts: &Context) -> bool {
        let mut policies = self.policies().filter(|policy| policy.dialect == Dialect::Aws);
        policies.any(|policy| policy.denies_by_name(self.caller.sender(), action, &self.resource(key), facts))
    }

    /// By MinIO's rules, a write or a copy needs no action for its tags, nor for an ACL that has no effect.
    fn is_implied(&self, action: Action, key: &str, facts: &Context) -> bool {
        let is_free = matches!(action, Action::GetObjectTagging | Action::PutObjectTagging)
            || action == Action::PutObjectAcl && self.rules.block.ignore_acls;
        is_free && self.caller.dialect() == Dialect::Minio && !self.is_denied_by_name(action, Some(key), facts)
    }

    fn policies(&self) -> impl Iterator<Item = &Policy> {
        self.rules.policy.iter().chain(self.caller.policies())
    }

    fn has_policy(&self) -> bool {
        self.policies().next().is_some()
    }

    fn resource(&self, key: Option<&str>) -> Cow<'_, str> {
        key.map_or(self.bucket_name(), |key| format!("{}/{key}", self.bucket_name()).into())
    }

    fn combine(&self, action: Action, verdict: Verdict, by_acl: bool) -> Grant {
        let governs_access = action.is_about_policy() || action == Action::PutBucketPublicAccessBlock;
        match verdict {
            // No policy locks the root key out for good.
            _ if self.caller.is_whole_root() && action.is_about_policy() => Grant::Personal,
            _ if self.caller.is_barred_from(action) => Grant::None,
            Verdict::Denies => Grant::None,
            Verdict::AllowsKey => Grant::Personal,
            _ if self.caller.sees(&self.bucket_name()) => Grant::Personal,
            Verdict::AllowsEveryone if self.rules.may_allow_everyone() && !governs_access => Grant::Public,
            _ if by_acl => Grant::Public,
            _ => Grant::None,
        }
    }

    fn bucket_name(&self) -> Cow<'_, str> {
        self.bucket.as_ref().map_or_else(Cow::from, |bucket| String::from_utf8_lossy(&bucket.name))
    }

    fn bucket_acl_allows(&self, action: Action) -> bool {
        match action {
            Action::ListBucket | Action::ListBucketVersions => self.is_reader(self.rules.bucket_acl()),
            Action::DeleteObject | Action::AbortMultipartUpload => self.is_public_for_writes(),
            _ => false,
        }
    }

    fn is_reader(&self, acl: Acl) -> bool {
        acl >= if self.caller.is_anonymous() { Acl::PublicRead } else { Acl::AuthenticatedRead }
    }

    fn is_public_for_writes(&self) -> bool {
        self.rules.bucket_acl() == Acl::PublicReadWrite
    }

    fn has_condition(&self, is_key: impl Fn(&str) -> bool) -> bool {
        self.policies().any(|policy| policy.has_condition(&is_key))
    }

    fn has_minio_condition(&self, is_key: impl Fn(&str) -> bool) -> bool {
        self.caller.dialect() == Dialect::Minio && self.caller.policies().any(|policy| policy.has_condition(&is_key))
    }

    /// Whether MinIO's reading of a condition depends on the stored tags. It does not see those of a copy's source.
    fn minio_reads_tags(&self) -> bool {
        (self.is_content || matches!(self.action.without_version(), Action::GetObjectTagging | Action::DeleteObjectTagging))
            && self.has_minio_condition(minio::is_about_tags)
    }

    fn facts_with(&self, info: &ObjectInfo) -> S3Result<Cow<'_, Context>> {
        let mut facts = Cow::Borrowed(&self.facts);
        if self.has_condition(|key| key.starts_with(context::EXISTING_TAG)) {
            facts::add_existing_tags(facts.to_mut(), info)?;
        }
        if self.minio_reads_tags() {
            facts::minio::add_tags(facts.to_mut(), Tags::from_stored(Setting::Tags.of_object(info))?.iter());
        }
        Ok(facts)
    }

    /// An entry of DeleteObjects has its own version and its own condition.
    fn facts_of_entry(&self, version: Option<&str>, etag: Option<&ETag>) -> Cow<'_, Context> {
        let mut facts = Cow::Borrowed(&self.facts);
        if let Some(id) = version.filter(|id| !id.is_empty() && self.has_policy()) {
            facts.to_mut().remove(|key| key == context::VERSION_ID);
            facts.to_mut().add(context::VERSION_ID, id);
        }
        if let Some(etag) = etag.filter(|_| self.has_policy()).map(ETag::value) {
            facts.to_mut().add(context::IF_MATCH, if etag == "*" { etag.into() } else { format!("\"{etag}\"") });
        }
        facts
    }
}
