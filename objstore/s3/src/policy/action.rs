//! The actions that a policy can name. The list includes those of operations that answer 501, so that policies from AWS load.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceType {
    Bucket,
    Object,
}

macro_rules! actions {
    ($($resource:ident: $($name:ident)*;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Action { $($($name,)*)* }

        /// In the order of the variants.
        const ALL: &[(Action, &str, ResourceType)] = &[$($((Action::$name, stringify!($name), ResourceType::$resource),)*)*];
    };
}

actions! {
    Object:
        GetObject GetObjectVersion PutObject DeleteObject DeleteObjectVersion AbortMultipartUpload ListMultipartUploadParts
        GetObjectAttributes GetObjectVersionAttributes GetObjectAcl GetObjectVersionAcl PutObjectAcl PutObjectVersionAcl
        GetObjectTagging GetObjectVersionTagging PutObjectTagging PutObjectVersionTagging DeleteObjectTagging DeleteObjectVersionTagging
        GetObjectRetention PutObjectRetention GetObjectLegalHold PutObjectLegalHold BypassGovernanceRetention
        GetObjectTorrent GetObjectVersionTorrent RestoreObject GetObjectVersionForReplication ReplicateObject ReplicateDelete ReplicateTags
        ObjectOwnerOverrideToBucketOwner;
    Bucket:
        ListAllMyBuckets CreateBucket DeleteBucket ListBucket ListBucketVersions ListBucketMultipartUploads GetBucketLocation
        GetBucketAcl PutBucketAcl GetBucketTagging PutBucketTagging GetBucketCors PutBucketCors DeleteBucketCors
        GetBucketPolicy PutBucketPolicy DeleteBucketPolicy GetBucketPolicyStatus GetBucketPublicAccessBlock PutBucketPublicAccessBlock
        GetBucketVersioning PutBucketVersioning GetBucketObjectLockConfiguration PutBucketObjectLockConfiguration
        GetLifecycleConfiguration PutLifecycleConfiguration GetEncryptionConfiguration PutEncryptionConfiguration
        GetReplicationConfiguration PutReplicationConfiguration GetBucketWebsite PutBucketWebsite DeleteBucketWebsite
        GetBucketLogging PutBucketLogging GetBucketNotification PutBucketNotification GetBucketRequestPayment PutBucketRequestPayment
        GetBucketOwnershipControls PutBucketOwnershipControls GetAccelerateConfiguration PutAccelerateConfiguration
        GetAnalyticsConfiguration PutAnalyticsConfiguration GetInventoryConfiguration PutInventoryConfiguration
        GetMetricsConfiguration PutMetricsConfiguration GetIntelligentTieringConfiguration PutIntelligentTieringConfiguration
        ListenBucketNotification;
}

const _: () = assert!(ALL.len() <= u128::BITS as usize);

/// Actions, and the ones that replace them when a request is about versions.
const VERSIONED: [(Action, Action); 9] = [
    (Action::GetObject, Action::GetObjectVersion),
    (Action::DeleteObject, Action::DeleteObjectVersion),
    (Action::GetObjectAttributes, Action::GetObjectVersionAttributes),
    (Action::GetObjectAcl, Action::GetObjectVersionAcl),
    (Action::PutObjectAcl, Action::PutObjectVersionAcl),
    (Action::GetObjectTagging, Action::GetObjectVersionTagging),
    (Action::PutObjectTagging, Action::PutObjectVersionTagging),
    (Action::DeleteObjectTagging, Action::DeleteObjectVersionTagging),
    (Action::ListBucket, Action::ListBucketVersions),
];

impl Action {
    pub fn all() -> impl Iterator<Item = Action> {
        ALL.iter().map(|row| row.0)
    }

    /// Without `s3:`.
    pub fn name(self) -> &'static str {
        ALL[self as usize].1
    }

    pub fn resource_type(self) -> ResourceType {
        ALL[self as usize].2
    }

    pub fn is_read(self) -> bool {
        self.name().starts_with("Get") || self.name().starts_with("List")
    }

    /// The action of a request with this version id.
    pub fn with_version(self, version: Option<&str>) -> Action {
        VERSIONED.iter().find(|pair| pair.0 == self && version.is_some_and(|id| !id.is_empty())).map_or(self, |pair| pair.1)
    }

    pub fn without_version(self) -> Action {
        VERSIONED.iter().find(|pair| pair.1 == self).map_or(self, |pair| pair.0)
    }

    pub fn is_about_policy(self) -> bool {
        matches!(self, Self::GetBucketPolicy | Self::PutBucketPolicy | Self::DeleteBucketPolicy)
    }

    /// Whether the action replaces or removes an object. As on AWS, such a request does not see the object's tags.
    pub fn replaces_object(self) -> bool {
        matches!(self, Self::PutObject | Self::DeleteObject | Self::DeleteObjectVersion | Self::BypassGovernanceRetention)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Actions(u128);

impl Actions {
    pub fn contains(self, action: Action) -> bool {
        self.0 & (1 << action as u32) != 0
    }

    pub fn iter(self) -> impl Iterator<Item = Action> {
        Action::all().filter(move |action| self.contains(*action))
    }
}

impl FromIterator<Action> for Actions {
    fn from_iter<I: IntoIterator<Item = Action>>(actions: I) -> Self {
        Self(actions.into_iter().fold(0, |bits, action| bits | (1 << action as u32)))
    }
}
