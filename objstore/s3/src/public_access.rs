//! A bucket's public access block.

use crate::settings::Setting;
use holdfast_objstore_proto::meta::Xattrs;
use s3s::dto::PublicAccessBlockConfiguration;

/// The flags are stored as a list of these words.
pub const WORDS: [&str; 4] = ["block-acls", "ignore-acls", "block-policy", "restrict-policy"];

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct PublicAccessBlock {
    /// Requests that set a public ACL are refused.
    pub block_acls: bool,
    /// Existing ACLs allow nothing.
    pub ignore_acls: bool,
    /// Requests that set a public policy are refused.
    pub block_policy: bool,
    /// A public policy allows nothing to senders that it does not name.
    pub restrict_policy: bool,
}

impl PublicAccessBlock {
    pub fn from_stored(value: &str) -> Self {
        let [block_acls, ignore_acls, block_policy, restrict_policy] = WORDS.map(|word| value.split(',').any(|stored| stored == word));
        Self { block_acls, ignore_acls, block_policy, restrict_policy }
    }

    pub fn stored(asked: &PublicAccessBlockConfiguration) -> String {
        let flags = [asked.block_public_acls, asked.ignore_public_acls, asked.block_public_policy, asked.restrict_public_buckets];
        WORDS.into_iter().zip(flags).filter(|(_, flag)| *flag == Some(true)).map(|(word, _)| word).collect::<Vec<_>>().join(",")
    }

    pub fn shown(self) -> PublicAccessBlockConfiguration {
        PublicAccessBlockConfiguration {
            block_public_acls: Some(self.block_acls),
            ignore_public_acls: Some(self.ignore_acls),
            block_public_policy: Some(self.block_policy),
            restrict_public_buckets: Some(self.restrict_policy),
        }
    }
}

/// The settings of a new replica, with which the ACLs of received objects allow nothing.
pub fn private_attributes() -> Xattrs {
    let [_, ignore_acls, ..] = WORDS;
    Xattrs([(Setting::PublicAccessBlock.attribute().into(), ignore_acls.into())].into())
}
