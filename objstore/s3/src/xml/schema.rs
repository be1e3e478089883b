//! The elements of every XML document that a client may send, and the types of their values.
//!
//! It also lists what the operations refuse, such as transitions, so that they can give the reason.

use Content::{Boolean, Date, Elements, Extensible, HttpDate, Ignored, Int, Long, Text};

pub type Element = (&'static str, Content);

#[derive(Clone, Copy)]
pub enum Content {
    Text,
    Int,
    Long,
    Boolean,
    Date,
    HttpDate,
    /// Any other element is refused.
    Elements(&'static [Element]),
    /// Any other element is ignored. Clients of other servers add their own here, and ignoring them neither destroys nor exposes data.
    Extensible(&'static [Element]),
    Ignored,
}

impl Content {
    pub fn is_value(self) -> bool {
        !matches!(self, Elements(_) | Extensible(_) | Ignored)
    }

    /// `None` if the element must be refused.
    pub fn child(self, name: &str) -> Option<Element> {
        let find = |children: &[Element]| children.iter().find(|child| child.0 == name).copied();
        match self {
            Elements(children) => find(children),
            Extensible(children) => find(children).or(Some(("", Ignored))),
            _ => None,
        }
    }
}

pub const DOCUMENTS: &[Element] = &[
    ("AccessControlPolicy", ACL),
    ("CORSConfiguration", Elements(&[("CORSRule", CORS_RULE)])),
    ("CompleteMultipartUpload", Elements(&[("Part", PART)])),
    ("CreateBucketConfiguration", NEW_BUCKET),
    ("Delete", Elements(&[("Object", DELETED_OBJECT), ("Quiet", Boolean)])),
    ("LegalHold", Elements(&[("Status", Text)])),
    // MinIO adds the time of the last change.
    ("LifecycleConfiguration", Elements(&[("Rule", LIFECYCLE_RULE), ("ExpiryUpdatedAt", Ignored)])),
    ("NotificationConfiguration", NOTIFICATIONS),
    ("ObjectLockConfiguration", Elements(&[("ObjectLockEnabled", Text), ("Rule", LOCK_RULE)])),
    ("OwnershipControls", Elements(&[("Rule", Elements(&[("ObjectOwnership", Text)]))])),
    ("PublicAccessBlockConfiguration", PUBLIC_ACCESS_BLOCK),
    ("Retention", Elements(&[("Mode", Text), ("RetainUntilDate", Date)])),
    ("ServerSideEncryptionConfiguration", Elements(&[("Rule", ENCRYPTION_RULE)])),
    ("Tagging", Elements(&[("TagSet", TAGS)])),
    ("VersioningConfiguration", Extensible(&[("Status", Text), ("MfaDelete", Text)])),
];

const TAG: Content = Elements(&[("Key", Text), ("Value", Text)]);
const TAGS: Content = Elements(&[("Tag", TAG)]);

const ACL: Content =
    Elements(&[("Owner", Elements(&[("ID", Text), ("DisplayName", Text)])), ("AccessControlList", Elements(&[("Grant", GRANT)]))]);
const GRANT: Content =
    Elements(&[("Grantee", Elements(&[("ID", Text), ("DisplayName", Text), ("EmailAddress", Text), ("URI", Text)])), ("Permission", Text)]);

const CORS_RULE: Content = Elements(&[
    ("ID", Text),
    ("AllowedHeader", Text),
    ("AllowedMethod", Text),
    ("AllowedOrigin", Text),
    ("ExposeHeader", Text),
    ("MaxAgeSeconds", Int),
]);

const PART: Content = Elements(&[
    ("PartNumber", Int),
    ("ETag", Text),
    ("ChecksumCRC32", Text),
    ("ChecksumCRC32C", Text),
    ("ChecksumCRC64NVME", Text),
    ("ChecksumMD5", Text),
    ("ChecksumSHA1", Text),
    ("ChecksumSHA256", Text),
    ("ChecksumSHA512", Text),
    ("ChecksumXXHASH128", Text),
    ("ChecksumXXHASH3", Text),
    ("ChecksumXXHASH64", Text),
]);

const NEW_BUCKET: Content = Extensible(&[("LocationConstraint", Text), ("Tags", TAGS)]);

const DELETED_OBJECT: Content =
    Elements(&[("Key", Text), ("VersionId", Text), ("ETag", Text), ("LastModifiedTime", HttpDate), ("Size", Long)]);

const LIFECYCLE_RULE: Content = Elements(&[
    ("ID", Text),
    ("Status", Text),
    ("Prefix", Text),
    ("Filter", LIFECYCLE_FILTER),
    ("Expiration", Elements(&[("Days", Int), ("Date", Date), ("ExpiredObjectDeleteMarker", Boolean)])),
    ("NoncurrentVersionExpiration", Elements(&[("NoncurrentDays", Int), ("NewerNoncurrentVersions", Int)])),
    ("AbortIncompleteMultipartUpload", Elements(&[("DaysAfterInitiation", Int)])),
    ("Transition", Elements(&[("Days", Int), ("Date", Date), ("StorageClass", Text)])),
    ("NoncurrentVersionTransition", Elements(&[("NoncurrentDays", Int), ("NewerNoncurrentVersions", Int), ("StorageClass", Text)])),
]);
const LIFECYCLE_FILTER: Content = Elements(&[
    ("Prefix", Text),
    ("Tag", TAG),
    ("ObjectSizeGreaterThan", Long),
    ("ObjectSizeLessThan", Long),
    ("And", Elements(&[("Prefix", Text), ("Tag", TAG), ("ObjectSizeGreaterThan", Long), ("ObjectSizeLessThan", Long)])),
]);

const NOTIFICATIONS: Content = Elements(&[
    ("QueueConfiguration", Elements(&[("Id", Text), ("Queue", Text), ("Event", Text), ("Filter", KEY_FILTER)])),
    ("TopicConfiguration", Elements(&[("Id", Text), ("Topic", Text), ("Event", Text), ("Filter", KEY_FILTER)])),
    ("CloudFunctionConfiguration", Elements(&[("Id", Text), ("CloudFunction", Text), ("Event", Text), ("Filter", KEY_FILTER)])),
    ("EventBridgeConfiguration", Elements(&[])),
]);
const KEY_FILTER: Content = Elements(&[("S3Key", Elements(&[("FilterRule", Elements(&[("Name", Text), ("Value", Text)]))]))]);

const LOCK_RULE: Content = Elements(&[("DefaultRetention", Elements(&[("Mode", Text), ("Days", Int), ("Years", Int)]))]);

const PUBLIC_ACCESS_BLOCK: Content = Elements(&[
    ("BlockPublicAcls", Boolean),
    ("IgnorePublicAcls", Boolean),
    ("BlockPublicPolicy", Boolean),
    ("RestrictPublicBuckets", Boolean),
]);

const ENCRYPTION_RULE: Content = Elements(&[
    ("ApplyServerSideEncryptionByDefault", Elements(&[("SSEAlgorithm", Text), ("KMSMasterKeyID", Text)])),
    ("BucketKeyEnabled", Boolean),
    ("BlockedEncryptionTypes", Elements(&[("EncryptionType", Text)])),
]);
