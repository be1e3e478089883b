//! Checks extended attributes against their inodes' flags.

use super::names::Inodes;
use super::{Report, number};
use crate::keys;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{InodeFlags, Xattrs};
use std::collections::BTreeMap;

pub(super) fn check(r: &mut Report, inodes: &Inodes) {
    let mut expected = BTreeMap::new();
    for (key, xattrs) in r.all::<Xattrs>(keys::XATTRS) {
        let ino = InodeId(number(&key, 0));
        let is_valid = inodes.get(&ino).is_some_and(|inode| xattrs.validate(inode.kind()).is_ok());
        r.expect(is_valid, || format!("the extended attributes of {ino} are invalid or have no inode"));
        expected.insert(ino, xattrs.flags());
    }
    for (ino, inode) in inodes {
        let flags = if inode.nlink == 0 { inode.flags.without(InodeFlags::UNNAMED) } else { inode.flags };
        r.expect(flags.without(InodeFlags::VERSION) == expected.remove(ino).unwrap_or_default(), || {
            format!("the flags of {ino} do not match its links and extended attributes")
        });
    }
}
