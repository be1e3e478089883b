//! The rights of a subscriber to events. It learns only what a listing of its prefix without a delimiter would show.

use super::{Access, Grant, denied};
use crate::access::need::{Kind, Need};
use crate::access::rules::Rules;
use crate::access::{Caller, facts};
use crate::policy::Action;
use holdfast_objstore_proto::events::Filter;
use hyper::HeaderMap;
use hyper::http::Extensions;
use s3s::{S3Result, s3_error};
use std::sync::Arc;

impl Access {
    /// Refuses a prefix that the caller may not list, and decides whether the filter shows versions.
    pub fn limit_filter(&self, extensions: &Extensions, headers: &HeaderMap, filter: &mut Filter) -> S3Result<()> {
        if !self.allows_listing(Action::ListBucket, extensions, headers, &filter.prefix) {
            return Err(s3_error!(AccessDenied, "Events need s3:ListBucket for the prefix '{}', without a delimiter.", filter.prefix));
        }
        filter.shows_versions = self.allows_listing(Action::ListBucketVersions, extensions, headers, &filter.prefix);
        Ok(())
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
        if !self.allows_listing(Action::ListenBucketNotification, extensions, headers, &filter.prefix) {
            return Err(denied());
        }
        self.limit_filter(extensions, headers, filter)
    }

    fn allows_listing(&self, action: Action, extensions: &Extensions, headers: &HeaderMap, prefix: &str) -> bool {
        let bucket = self.bucket_name();
        let allows = |prefix| {
            let need = Need::bucket(action, &bucket, Kind::Listing { prefix, delimiter: None, max_keys: None });
            let mut facts = facts::of_request(self.policies(), extensions, headers, &need);
            if self.has_minio_condition(|_| true) {
                facts::minio::add_request(&mut facts, extensions, headers, &need);
            }
            self.grant(action, None, &facts, self.bucket_acl_allows(action)) != Grant::None
        };
        // A listing may send an empty prefix, or none.
        allows(Some(prefix)) || prefix.is_empty() && allows(None)
    }
}
