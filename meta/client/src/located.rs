//! What a gateway needs for a request, in one call.

use crate::MetaResult;
use crate::remote::wire::ExtentPage;
use holdfast_objstore_proto::meta::{Bucket, Name, StoredObject, VersionId, Xattrs};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ObjectQuery {
    pub key: Name,
    pub version: Option<VersionId>,
    pub with_map: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Located {
    pub bucket: Bucket,
    /// Those of the bucket's root, which hold its rules.
    pub settings: Xattrs,
    /// The answer to the [`ObjectQuery`]. Its error must not be shown before the request is authorized.
    pub object: Option<MetaResult<LocatedObject>>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocatedObject {
    pub record: StoredObject,
    /// The whole map of an object of one chunk, from the same moment as the record.
    pub map: Option<ExtentPage>,
}
