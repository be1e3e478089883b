//! Checks extended attributes against their inodes' flags.

use super::Report;
use super::cursor::Cursor;
use crate::state::record::Inode;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{InodeFlags, Xattrs};

/// Call it for every inode, in order.
pub(super) fn check(r: &mut Report, rows: &mut Cursor, ino: InodeId, inode: &Inode) {
    let mut expected = InodeFlags::default();
    while let Some((_, xattrs)) = rows.record_of::<Xattrs>(r, &ino.0.to_be_bytes()) {
        r.expect(xattrs.validate(inode.kind()).is_ok(), || format!("the extended attributes of {ino} are invalid"));
        expected = xattrs.flags();
    }
    let flags = if inode.nlink == 0 { inode.flags.without(InodeFlags::UNNAMED) } else { inode.flags };
    r.expect(flags.without(InodeFlags::VERSION) == expected, || {
        format!("the flags of {ino} do not match its links and extended attributes")
    });
}
