//! The condition keys, and their values in one request. Names are in lower case, because policies ignore their case.

use std::borrow::Cow;

pub const SOURCE_IP: &str = "aws:sourceip";
pub const SECURE_TRANSPORT: &str = "aws:securetransport";
/// The two above for the client of a proxy that is not trusted. No policy can name these.
pub const FORWARDED_IP: &str = "forwarded/aws:sourceip";
pub const FORWARDED_SECURE: &str = "forwarded/aws:securetransport";
pub const CURRENT_TIME: &str = "aws:currenttime";
pub const EPOCH_TIME: &str = "aws:epochtime";
pub const REFERER: &str = "aws:referer";
pub const USER_AGENT: &str = "aws:useragent";
pub const USER_ID: &str = "aws:userid";
pub const USER_NAME: &str = "aws:username";
/// Only a variable, and no condition key.
pub const OIDC_USER: &str = "oidc:user";
pub const AUTH_TYPE: &str = "s3:authtype";
pub const SIGNATURE_VERSION: &str = "s3:signatureversion";
pub const SIGNATURE_AGE: &str = "s3:signatureage";
pub const CONTENT_SHA256: &str = "s3:x-amz-content-sha256";
pub const TLS_VERSION: &str = "s3:tlsversion";
pub const PRINCIPAL_ARN: &str = "aws:principalarn";
pub const PRINCIPAL_TYPE: &str = "aws:principaltype";
pub const PRINCIPAL_IS_SERVICE: &str = "aws:principalisawsservice";
pub const VIA_SERVICE: &str = "aws:viaawsservice";
pub const PREFIX: &str = "s3:prefix";
pub const DELIMITER: &str = "s3:delimiter";
pub const MAX_KEYS: &str = "s3:max-keys";
pub const VERSION_ID: &str = "s3:versionid";
pub const ACL: &str = "s3:x-amz-acl";
pub const STORAGE_CLASS: &str = "s3:x-amz-storage-class";
pub const COPY_SOURCE: &str = "s3:x-amz-copy-source";
pub const METADATA_DIRECTIVE: &str = "s3:x-amz-metadata-directive";
pub const IF_MATCH: &str = "s3:if-match";
pub const IF_NONE_MATCH: &str = "s3:if-none-match";
pub const CREATES_OBJECT: &str = "s3:objectcreationoperation";
pub const LOCK_MODE: &str = "s3:object-lock-mode";
pub const LEGAL_HOLD: &str = "s3:object-lock-legal-hold";
pub const RETAIN_UNTIL: &str = "s3:object-lock-retain-until-date";
pub const RETENTION_DAYS: &str = "s3:object-lock-remaining-retention-days";
pub const ENCRYPTION: &str = "s3:x-amz-server-side-encryption";
pub const KMS_KEY: &str = "s3:x-amz-server-side-encryption-aws-kms-key-id";
pub const CUSTOMER_ALGORITHM: &str = "s3:x-amz-server-side-encryption-customer-algorithm";
pub const REQUEST_TAG_KEYS: &str = "s3:requestobjecttagkeys";
/// A tag's key follows these two.
pub const REQUEST_TAG: &str = "s3:requestobjecttag/";
pub const EXISTING_TAG: &str = "s3:existingobjecttag/";

/// Few policies use these keys, so only their requests compute the values.
pub const RARE_KEYS: [&str; 7] =
    [SIGNATURE_AGE, CONTENT_SHA256, TLS_VERSION, PRINCIPAL_ARN, PRINCIPAL_TYPE, PRINCIPAL_IS_SERVICE, VIA_SERVICE];

/// A value of [`PRINCIPAL_ARN`] begins like this. All keys belong to one account, which has no number.
pub const ARN_START: &str = "arn:aws:iam:::";

/// The value of [`USER_ID`] in a request without a key.
pub const ANONYMOUS: &str = "anonymous";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueType {
    Text,
    Number,
    Date,
    Bool,
    Address,
}

pub fn value_type(key: &str) -> Option<ValueType> {
    Some(match key {
        SOURCE_IP => ValueType::Address,
        SECURE_TRANSPORT | CREATES_OBJECT | PRINCIPAL_IS_SERVICE | VIA_SERVICE => ValueType::Bool,
        CURRENT_TIME | EPOCH_TIME | RETAIN_UNTIL => ValueType::Date,
        MAX_KEYS | RETENTION_DAYS | SIGNATURE_AGE | TLS_VERSION => ValueType::Number,
        CONTENT_SHA256 | PRINCIPAL_ARN | PRINCIPAL_TYPE | ENCRYPTION | KMS_KEY | CUSTOMER_ALGORITHM => ValueType::Text,
        REFERER | USER_AGENT | USER_ID | USER_NAME | AUTH_TYPE | SIGNATURE_VERSION | PREFIX | DELIMITER | VERSION_ID | ACL
        | STORAGE_CLASS | COPY_SOURCE | METADATA_DIRECTIVE | IF_MATCH | IF_NONE_MATCH | LOCK_MODE | LEGAL_HOLD | REQUEST_TAG_KEYS => {
            ValueType::Text
        }
        _ if [REQUEST_TAG, EXISTING_TAG].iter().any(|start| key.len() > start.len() && key.starts_with(start)) => ValueType::Text,
        _ => return None,
    })
}

/// A key may have several values.
#[derive(Debug, Clone, Default)]
pub struct Context(Vec<(Cow<'static, str>, String)>);

impl Context {
    pub fn add(&mut self, key: impl Into<Cow<'static, str>>, value: impl Into<String>) {
        self.0.push((key.into(), value.into()));
    }

    pub fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// The same request as each client would have sent it that an untrusted proxy names.
    pub fn as_forwarded(&self) -> impl Iterator<Item = Context> {
        self.values(FORWARDED_IP).map(|address| {
            let mut forwarded = self.clone();
            forwarded.remove(|key| key == SOURCE_IP || key == SECURE_TRANSPORT);
            forwarded.add(SOURCE_IP, address);
            forwarded.add(SECURE_TRANSPORT, self.values(FORWARDED_SECURE).next().unwrap_or("false"));
            forwarded
        })
    }

    pub fn remove(&mut self, is_removed: impl Fn(&str) -> bool) {
        self.0.retain(|(name, _)| !is_removed(name));
    }
}
