//! The rights of a subscriber to events. It learns only what a listing of its prefix without a delimiter would show,
//! and the headers and the callers of the objects that it may read.

use super::{Access, Grant, denied};
use crate::access::need::{Kind, Need};
use crate::access::rules::Rules;
use crate::access::{Caller, facts};
use crate::policy::Action;
use crate::policy::context::Context;
use crate::settings::Setting;
use crate::tags::Tags;
use holdfast_objstore_proto::events::{Filter, Rule, Syntax};
use holdfast_objstore_proto::meta::ObjectInfo;
use hyper::HeaderMap;
use hyper::http::Extensions;
use s3s::{S3Result, s3_error};
use std::sync::Arc;

impl Access {
    /// A rule outlasts its request, so it shows metadata only if the caller may read all its keys under every condition.
    pub fn limit_rule(&self, extensions: &Extensions, headers: &HeaderMap, rule: &mut Rule) -> S3Result<()> {
        let syntax = rule.syntax();
        self.limit_filter(extensions, headers, syntax, &mut rule.filter)?;
        // No key is this long, so only a resource that ends in a wildcard allows it.
        let may_read_all = |prefix: &String| self.may_read(extensions, headers, &format!("{prefix}{}", "\0".repeat(1025)), &[]);
        rule.filter.shows.metadata = !self.policies().any(|policy| policy.has_exceptions(Action::GetObject))
            && syntax.listed_prefixes(&rule.filter.prefix).iter().all(may_read_all);
        Ok(())
    }

    /// The listener must pass the headers of each notification through [`Self::may_read`].
    pub fn limit_listener(&self, extensions: &Extensions, headers: &HeaderMap, filter: &mut Filter) -> S3Result<()> {
        filter.shows.metadata = true;
        self.limit_filter(extensions, headers, Syntax::Minio, filter)
    }

    /// Decides a running listener again, with the present key and policy. It makes no call to the metadata.
    pub fn renew_listener(
        &mut self,
        caller: Caller,
        rules: Arc<Rules>,
        extensions: &Extensions,
        headers: &HeaderMap,
        filter: &mut Filter,
    ) -> S3Result<()> {
        self.caller = caller;
        self.rules = rules;
        let listed = Syntax::Minio.listed_prefixes(&filter.prefix);
        if !listed.iter().all(|prefix| self.allows_listing(Action::ListenBucketNotification, extensions, headers, prefix)) {
            return Err(denied());
        }
        self.limit_listener(extensions, headers, filter)
    }

    /// Whether the caller may get the object with these stored headers. The object's ACL does not count.
    pub fn may_read(&self, extensions: &Extensions, headers: &HeaderMap, key: &str, stored: &[(String, String)]) -> bool {
        let mut facts = Context::default();
        if self.has_policy() {
            let bucket = self.bucket_name();
            let need = Need::object(Action::GetObject, &bucket, key, None, Kind::Content { with_body: false });
            facts = self.facts_of(extensions, headers, &need);
            let info = ObjectInfo { headers: stored.to_vec(), ..ObjectInfo::default() };
            let Ok(tags) = Tags::from_stored(Setting::Tags.of_object(&info)) else { return false };
            if facts::add_existing_tags(&mut facts, &info).is_err() {
                return false;
            }
            if self.has_minio_condition(|_| true) {
                facts::minio::add_tags(&mut facts, tags.iter());
            }
        }
        self.grant(Action::GetObject, Some(key), &facts, false) != Grant::None
    }

    /// The same for an object whose tags are not known, because it may be gone. No policy may then depend on any.
    pub fn may_read_any_version(&self, extensions: &Extensions, headers: &HeaderMap, key: &str) -> bool {
        !self.policies().any(|policy| policy.has_exceptions(Action::GetObject)) && self.may_read(extensions, headers, key, &[])
    }

    /// Refuses a prefix that the caller may not list, and decides whether the filter shows versions.
    fn limit_filter(&self, extensions: &Extensions, headers: &HeaderMap, syntax: Syntax, filter: &mut Filter) -> S3Result<()> {
        let listed = syntax.listed_prefixes(&filter.prefix);
        if let Some(prefix) = listed.iter().find(|prefix| !self.allows_listing(Action::ListBucket, extensions, headers, prefix)) {
            return Err(s3_error!(AccessDenied, "Events need s3:ListBucket for the prefix '{prefix}', without a delimiter."));
        }
        filter.shows.versions = listed.iter().all(|prefix| self.allows_listing(Action::ListBucketVersions, extensions, headers, prefix));
        Ok(())
    }

    pub(super) fn facts_of(&self, extensions: &Extensions, headers: &HeaderMap, need: &Need<'_>) -> Context {
        let mut facts = facts::of_request(self.policies(), extensions, headers, need);
        if self.has_minio_condition(|_| true) {
            facts::minio::add_request(&mut facts, extensions, headers, need);
        }
        facts
    }

    pub(super) fn allows_listing(&self, action: Action, extensions: &Extensions, headers: &HeaderMap, prefix: &str) -> bool {
        let bucket = self.bucket_name();
        let allows = |prefix| {
            let need = Need::bucket(action, &bucket, Kind::Listing { prefix, delimiter: None, max_keys: None });
            self.grant(action, None, &self.facts_of(extensions, headers, &need), self.bucket_acl_allows(action)) != Grant::None
        };
        // A listing may send an empty prefix, or none.
        allows(Some(prefix)) || prefix.is_empty() && allows(None)
    }
}
