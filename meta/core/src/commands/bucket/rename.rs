//! Gives a bucket another name. Everything else refers to it by its id, except S3 keys and its policy, which change in the same command.

use crate::commands::bucket;
use crate::files::{dir, xattr};
use crate::settings::{access_keys, codes};
use crate::state::fail::{Done, invalid};
use crate::state::tx::Tx;
use crate::tracking::versions::Settings;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Name, PolicyChange, XATTR_BUCKET_POLICY};

pub(super) fn rename(tx: &mut Tx, id: BucketId, name: &Name, policy: Option<&PolicyChange>, allow_keys: bool) -> Done<()> {
    let record = bucket::by_id(tx, id)?;
    bucket::check_new_name(tx, name)?;
    // Another bucket could take the name, and answer for the locked keys with other data.
    if Settings::of(tx, id)?.has_lock {
        return invalid("a bucket with object lock keeps its name");
    }
    if !allow_keys {
        access_keys::check_none_gains(tx, name, Some(&record.name))?;
    }

    let mut xattrs = xattr::stored(tx, record.root)?;
    if xattrs.get(XATTR_BUCKET_POLICY) != policy.map(|policy| &policy.old) {
        return invalid("the bucket's policy was changed meanwhile; try again");
    }
    if let Some(policy) = policy {
        xattrs.0.insert(Name::from_static(XATTR_BUCKET_POLICY), policy.new.clone());
        let mut root = dir::open(tx, record.root)?;
        xattrs.validate(root.kind())?;
        // A hidden attribute changes nothing in the inode.
        xattr::store(tx, record.root, &mut root, &xattrs);
    }

    access_keys::replace_bucket(tx, &record.name, Some(name))?;
    codes::stop_following(tx, &record.name)?;
    bucket::set_name(tx, id, name)
}
