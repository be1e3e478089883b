//! Gives a bucket to a group, as `chgrp`, `chmod g+rwxs` and `setfacl -m d:g::rwx` on its root directory would.

use super::buckets::{explain, name};
use super::call::{Metadata, Need, call};
use crate::api::{self, Kind, Result};
use holdfast_meta_client::{MetaService, NoEvents};
use holdfast_meta_core::read;
use holdfast_meta_server::Service;
use holdfast_objstore_proto::meta::{Acl, AttrChange, Command, SetXattr, Shape, XATTR_ACCESS_ACL, XATTR_DEFAULT_ACL};
use std::sync::Arc;

/// The set-group-ID bit, and all rights for the group.
const SHARED_BITS: u32 = 0o2070;

call!(api::SetBucketGroupRequest, Metadata, set, |r| {
    api::require(r.gid < u32::MAX, "a group's id is below 4294967295")?;
    Need::change(&r.name).setting(format!("give the bucket {:?} to the group {}", r.name, r.gid))
});
async fn set(r: api::SetBucketGroupRequest, service: &Arc<Service>) -> Result<api::Done> {
    let bucket = service.bucket(&name(&r.name)).map_err(|e| explain(e, service, &r.name, &[]))?;
    if bucket.shape == Shape::Flat {
        return Err(Kind::Refused.because("a flat bucket has no directories, and mounts read-only"));
    }

    let session = service.connect("admin", false, Arc::new(NoEvents)).await?;
    let given = async {
        // The session's read recalls the changes that a mount has queued.
        let (root, _) = session.getattr(bucket.root).await?;
        let xattrs = service.read(|kv| read::xattrs(kv, bucket.root))??;
        if xattrs.get(XATTR_ACCESS_ACL).is_some() || xattrs.default_acl().is_some_and(|acl| acl.is_extended()) {
            return Err(Kind::Refused.because("the bucket's root has an ACL that names users or groups; use chgrp and setfacl on a mount"));
        }

        // The group gets its rights last, so an interruption gives the former group nothing.
        let mode = root.mode | SHARED_BITS;
        let inherited = xattrs.default_acl().map_or(mode, |acl| acl.mode() | SHARED_BITS);
        let acl = Acl::of_mode(inherited).encode_with_mode(inherited);
        for command in [
            Command::SetAttr { ino: bucket.root, change: AttrChange { gid: Some(r.gid), ..AttrChange::default() } },
            Command::SetXattr(SetXattr::new(bucket.root, XATTR_DEFAULT_ACL, Some(acl))),
            Command::SetAttr { ino: bucket.root, change: AttrChange { mode: Some(mode), ..AttrChange::default() } },
        ] {
            session.submit(command).await?;
        }
        Ok::<_, api::Error>(api::Done {})
    };

    let given = given.await;
    session.close_session().await;
    given
}
