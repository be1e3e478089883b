//! The decisions about whole buckets: listing, creating and deleting them, and requests for one that is missing.

use super::{Access, denied};
use crate::access::facts;
use crate::access::need::{Kind, Need};
use crate::acl::Acl;
use crate::error;
use crate::policy::{Action, Verdict, context};
use holdfast_objstore_proto::meta::{Bucket, MetaError};
use hyper::HeaderMap;
use s3s::S3Result;

impl Access {
    /// Only the key and its own policies count here.
    pub(super) fn check_without_bucket(&self, headers: &HeaderMap, need: &Need<'_>) -> S3Result<()> {
        let require = |action| self.grant(action, need.key, &self.facts, false).check();
        if self.action == Action::ListAllMyBuckets {
            return if self.caller.is_anonymous() || self.is_denied_by_name(self.action, None, &self.facts) {
                Err(denied())
            } else {
                Ok(())
            };
        }
        require(self.action)?;
        if !matches!(need.kind, Kind::Service) {
            return Err(error::meta(MetaError::NoSuchBucket));
        }
        if facts::new_acl(headers, need).is_some_and(|acl| acl != Acl::Private) {
            require(Action::PutBucketAcl)?;
        }
        if headers.get("x-amz-bucket-object-lock-enabled").is_some_and(|value| !value.as_bytes().eq_ignore_ascii_case(b"false")) {
            require(Action::PutBucketVersioning)?;
            require(Action::PutBucketObjectLockConfiguration)?;
        }
        Ok(())
    }

    /// Filters the answer to ListBuckets. Without `s3:ListAllMyBuckets`, a key with a policy sees the buckets that it may list or locate.
    pub fn visible_buckets(&self, mut buckets: Vec<Bucket>) -> S3Result<Vec<Bucket>> {
        let mut facts = self.facts.clone();
        facts.add(context::PREFIX, "");
        facts.add(context::DELIMITER, "/");
        let verdict = |action, name: &str| self.caller.evaluate(action, name, &facts);
        let allows = |verdict, name: &str| verdict == Verdict::AllowsKey || verdict == Verdict::Silent && self.caller.sees(name);
        let on_all = verdict(Action::ListAllMyBuckets, "");
        buckets.retain(|bucket| {
            let name = String::from_utf8_lossy(&bucket.name);
            allows(on_all, &name) || [Action::ListBucket, Action::GetBucketLocation].into_iter().any(|a| allows(verdict(a, &name), &name))
        });
        let may_ask = on_all == Verdict::AllowsKey || on_all == Verdict::Silent && self.caller.identity().is_none();
        if may_ask || !buckets.is_empty() { Ok(buckets) } else { Err(denied()) }
    }

    /// Whether deleting the bucket would remove a policy or a public access block that the caller is forbidden to remove.
    pub fn would_escape_rules(&self) -> bool {
        let is_denied = |action| self.is_denied_by_name(action, None, &self.facts);
        self.rules.policy.is_some() && is_denied(Action::DeleteBucketPolicy)
            || self.rules.block != Default::default() && is_denied(Action::PutBucketPublicAccessBlock)
    }
}
