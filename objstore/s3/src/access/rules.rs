//! A bucket's policy, ACL, public access block and ownership controls, as they are now.
//!
//! Every request reads them from the metadata, so a change applies at once on every gateway. The cache saves only the parsing.

use crate::acl::Acl;
use crate::door::Inner;
use crate::ownership::Ownership;
use crate::policy::{Policy, Sender, Verdict};
use crate::public_access::PublicAccessBlock;
use crate::settings::{Setting, bucket_error};
use bytes::Bytes;
use holdfast_meta_client::{Located, LocatedObject, MetaResult, ObjectQuery};
use holdfast_objstore_proto::meta::{Bucket, Xattrs};
use parking_lot::Mutex;
use s3s::{S3ErrorCode, S3Result};
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

/// The cache starts again when its entries have this many bytes of stored text.
const CACHE_BYTES_MAX: usize = 1 << 20;
const ENTRY_BYTES: usize = 64;
const SETTINGS: [Setting; 5] = [Setting::Policy, Setting::Acl, Setting::PublicAccessBlock, Setting::Ownership, Setting::Encrypted];
static ATTRIBUTES: LazyLock<[Vec<u8>; 5]> = LazyLock::new(|| SETTINGS.map(Setting::attribute));

#[derive(Default)]
pub struct Rules {
    /// The values of [`SETTINGS`].
    stored: [Option<Bytes>; 5],
    pub policy: Option<Policy>,
    /// As it was set. See [`Self::bucket_acl`] for its effect.
    pub acl: Option<Acl>,
    pub ownership: Option<Ownership>,
    pub block: PublicAccessBlock,
    /// The disks of the cluster are declared encrypted.
    pub is_encrypted: bool,
    is_policy_public: bool,
}

impl Rules {
    fn new(bucket: &str, stored: [Option<Bytes>; 5]) -> Rules {
        let [policy, acl, block, ownership, encrypted] = stored.each_ref().map(|value| value.as_deref().map(String::from_utf8_lossy));
        let policy = policy.map(|text| {
            Policy::parse(&text, bucket).unwrap_or_else(|why| {
                tracing::warn!("the policy of the bucket {bucket} denies everything until the root key replaces it: {why}");
                Policy::deny_all()
            })
        });
        let (acl, block) = (acl.map(|acl| Acl::from_stored(Some(&acl))), PublicAccessBlock::from_stored(&block.unwrap_or_default()));
        let ownership = ownership.map(|name| Ownership::parse(&name).unwrap_or(Ownership::Enforced));
        Rules {
            is_policy_public: policy.as_ref().is_some_and(Policy::is_public),
            policy,
            acl,
            block,
            ownership,
            is_encrypted: encrypted.is_some(),
            stored: stored.clone(),
        }
    }

    /// `attributes` are those of the bucket's root directory.
    pub fn stored_in(bucket: &str, attributes: &Xattrs) -> Rules {
        Rules::new(bucket, ATTRIBUTES.each_ref().map(|name| attributes.get(name).cloned()))
    }

    /// Whether the policy or the bucket's ACL allows something to anybody, despite the public access block.
    pub fn admit_strangers(&self) -> bool {
        self.is_policy_public && self.may_allow_everyone() || self.bucket_acl() >= Acl::PublicRead
    }

    /// The effect of an ACL of this bucket or of an object in it.
    pub fn effective(&self, acl: Acl) -> Acl {
        if self.block.ignore_acls || self.are_acls_off() { Acl::Private } else { acl }
    }

    pub fn are_acls_off(&self) -> bool {
        self.ownership == Some(Ownership::Enforced)
    }

    pub fn bucket_acl(&self) -> Acl {
        self.effective(self.acl.unwrap_or(Acl::Private))
    }

    /// Whether a statement for the principal `*` may allow anything.
    pub fn may_allow_everyone(&self) -> bool {
        !(self.block.restrict_policy && self.is_policy_public)
    }

    pub fn are_public(&self) -> bool {
        self.is_policy_public || self.bucket_acl() != Acl::Private
    }

    pub fn admit_anonymous_writes(&self) -> bool {
        let allows = |policy: &Policy| policy.might_allow(Sender::default(), |action| !action.is_read()) != Verdict::Silent;
        self.bucket_acl() == Acl::PublicReadWrite || self.may_allow_everyone() && self.policy.as_ref().is_some_and(allows)
    }
}

#[derive(Default)]
pub struct RulesCache(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    by_name: HashMap<String, Arc<Rules>>,
    /// Includes entries that were replaced.
    bytes: usize,
}

pub struct Current {
    pub bucket: Bucket,
    pub rules: Arc<Rules>,
    pub object: Option<MetaResult<LocatedObject>>,
}

impl RulesCache {
    /// `None` if the bucket does not exist.
    pub async fn current(&self, door: &Inner, name: &str, object: Option<ObjectQuery>) -> S3Result<Option<Current>> {
        match self.read(door, name, object).await {
            Err(e) if *e.code() == S3ErrorCode::NoSuchBucket => Ok(None),
            found => found.map(Some),
        }
    }

    async fn read(&self, door: &Inner, name: &str, object: Option<ObjectQuery>) -> S3Result<Current> {
        let session = door.session().await?;
        let known = self.0.lock().by_name.get(name).cloned();
        let Located { bucket, settings: attributes, object } =
            session.meta.locate(crate::ops::key(name), object).await.map_err(bucket_error)?;
        crate::deleted_volume::refuse(&session, &bucket).await?;

        let stored =
            if attributes.0.is_empty() { Default::default() } else { ATTRIBUTES.each_ref().map(|name| attributes.get(name).cloned()) };
        if let Some(rules) = known.filter(|rules| rules.stored == stored) {
            return Ok(Current { bucket, rules, object });
        }

        let bytes = ENTRY_BYTES + stored.iter().flatten().map(Bytes::len).sum::<usize>();
        // A copy does not keep the buffer of the whole message alive.
        let rules = Arc::new(Rules::new(name, stored.map(|value| value.as_deref().map(Bytes::copy_from_slice))));

        let mut entries = self.0.lock();
        if entries.bytes + bytes > CACHE_BYTES_MAX {
            *entries = Entries::default();
        }
        entries.bytes += bytes;
        entries.by_name.insert(name.into(), rules.clone());
        Ok(Current { bucket, rules, object })
    }
}
