//! Identity policies in the administration API, and what they mean for a bucket's new name.

use crate::api::{self, Kind, Result};
use holdfast_meta_core::{access_keys, key_policy};
use holdfast_meta_server::Service;
use holdfast_objstore_proto::access::{Dialect, KeyPolicy};
use holdfast_objstore_s3::identity;

pub use holdfast_objstore_s3::PolicyJson;
pub use identity::{are_equal, read_file, seems_written_for_minio};

pub fn dialect(name: &str) -> Result<Dialect> {
    match name.trim().to_lowercase().as_str() {
        "" | "aws" => Ok(Dialect::Aws),
        "minio" => Ok(Dialect::Minio),
        _ => Err(Kind::Invalid.because("a policy's dialect is aws or minio")),
    }
}

impl From<KeyPolicy> for api::KeyPolicy {
    fn from(KeyPolicy { dialect, document, boundary }: KeyPolicy) -> Self {
        Self { document, boundary, dialect: if dialect == Dialect::Minio { "minio" } else { "aws" }.into() }
    }
}

/// Checks the policy, and gives equal documents the same text.
impl TryFrom<api::KeyPolicy> for KeyPolicy {
    type Error = api::Error;

    fn try_from(given: api::KeyPolicy) -> Result<Self> {
        let refused = |why: String| Kind::Invalid.because(format!("the policy is refused: {why:.500}"));
        let normal = |text: &str| PolicyJson::parse(text).map(|json| json.to_string()).map_err(refused);
        let (document, boundary) = (normal(&given.document)?, given.boundary.as_deref().map(normal).transpose()?);
        let policy = KeyPolicy { dialect: dialect(&given.dialect)?, document, boundary };
        identity::check(&policy).map(|()| policy).map_err(refused)
    }
}

/// Refuses a clone or a rename through which a key's policy would reach data that it does not reach now.
pub(in crate::node) fn check_none_gains(service: &Service, old: &str, new: &str) -> Result<()> {
    for key in service.read(access_keys)? {
        if service.read(|kv| key_policy(kv, &key.id))?.is_some_and(|policy| identity::gains_by_name(&policy, &key.id, old, new)) {
            let key = if key.name.is_empty() { key.id } else { key.name };
            return Err(format!(
                "the policy of the S3 key {key} may allow more in {new} than in {old}; replace the key, or pass --allow-keys"
            )
            .into());
        }
    }
    Ok(())
}
