//! What the operator has decided about buckets. A key that is limited to some buckets cannot undo it by deleting one and creating it again.

use crate::access::Access;
use crate::door::{Inner, Session};
use crate::error;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{QuotaTarget, Shape};
use s3s::{S3Error, S3Result, s3_error};

/// Settings that no session can read. Each call asks the leader, and fails with the reason.
pub trait OperatorSettings: Send + Sync {
    fn new_bucket_shape(&self) -> BoxFuture<'_, Result<Shape, String>>;
    /// Whether the operator has given the bucket a snapshot schedule or a device class, or changed its code.
    fn is_configured(&self, bucket: BucketId) -> BoxFuture<'_, Result<bool, String>>;
}

fn unavailable(why: String) -> S3Error {
    tracing::warn!("cannot read the cluster's S3 settings: {why}");
    s3_error!(ServiceUnavailable, "The cluster's settings cannot be read at the moment; try again.")
}

pub(crate) async fn new_bucket_shape(door: &Inner) -> S3Result<Shape> {
    let Some(settings) = door.operator.get() else { return Ok(Shape::Flat) };
    settings.new_bucket_shape().await.map_err(unavailable)
}

/// Refuses to delete a bucket that has something which a new bucket of that name would lack.
pub(crate) async fn check_replaceable(door: &Inner, session: &Session, access: &Access) -> S3Result<()> {
    let bucket = access.bucket()?;
    let view = session.meta.quota(bucket.id, QuotaTarget::Inode(bucket.root), Some(door.config.owner)).await.map_err(error::meta)?;
    let reason = if view.bucket.limits.is_set() || view.owners.is_some() {
        "has a quota"
    } else if access.would_escape_rules() {
        "has access rules that this key may not remove"
    } else if bucket.shape == Shape::Tree && new_bucket_shape(door).await? == Shape::Flat {
        "is a tree"
    } else if let Some(settings) = door.operator.get()
        && settings.is_configured(bucket.id).await.map_err(unavailable)?
    {
        "has a snapshot schedule, a device class or a code of its own"
    } else {
        return Ok(());
    };
    Err(s3_error!(AccessDenied, "The bucket {reason}, so only a key for all buckets or `holdfast bucket delete` can delete it."))
}
