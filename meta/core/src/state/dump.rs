//! Telling what a row of the state is, for `holdfast dump`.
//!
//! What always holds: any key and any value give a line; what this code would not read gives one with an error.

pub use crate::state::keys::after_prefix;

use crate::state::families::DUMPED;
use crate::state::record::{Chunk, Owned, Pieces, decode};
use crate::state::schema::of;
use holdfast_objstore_base::dump::{Line, hex};
use holdfast_objstore_proto::meta::Xattrs;

pub(super) fn empty(line: Line, bytes: &[u8]) -> Line {
    if bytes.is_empty() { line } else { line.bad(format!("a value of {} bytes where none should be", bytes.len())) }
}

pub(super) fn owned(line: Line, bytes: &[u8]) -> Line {
    if bytes.is_empty() { line } else { of::<Owned>(line, bytes) }
}

pub(super) fn header(line: Line, bytes: &[u8]) -> Line {
    match bytes.split_first_chunk::<4>().map(|(magic, version)| (magic, <[u8; 4]>::try_from(version))) {
        Some((b"HFMS", Ok(version))) => line.with("version", u32::from_be_bytes(version)),
        _ => line.bad("not the header of a metadata state"),
    }
}

pub(super) fn source_settings(line: Line, bytes: &[u8]) -> Line {
    match decode::<holdfast_objstore_proto::replication::BucketSettings>(bytes) {
        Ok(mut settings) => line.with("attributes", Vec::from_iter(std::mem::take(&mut settings.attributes.0))).with("value", settings),
        Err(e) => line.bad(e.reason),
    }
}

pub(super) fn xattrs(line: Line, bytes: &[u8]) -> Line {
    match decode::<Xattrs>(bytes) {
        // As pairs, because a name need not be text.
        Ok(xattrs) => line.with("value", Vec::from_iter(xattrs.0)),
        Err(e) => line.bad(e.reason),
    }
}

pub(super) fn chunk(line: Line, bytes: &[u8]) -> Line {
    // A head and a block differ by the key: the block's has its number.
    if line.field("block").is_some() { of::<Pieces>(line, bytes) } else { of::<Chunk>(line, bytes) }
}

pub(super) fn saved(line: Line, bytes: &[u8]) -> Line {
    line.with("value", hex(bytes))
}

/// Adds to `line` the family of a row, what its key and its value say, and what is wrong with them.
pub fn describe(line: Line, key: &[u8], value: &[u8]) -> Line {
    let line = line.with("key", hex(key));
    let Some((family, mut rest)) = key.split_first().and_then(|(f, rest)| Some((DUMPED.iter().find(|t| t.byte == *f)?, rest))) else {
        return line.bad("a key of no family that this program knows");
    };
    match (family.key)(line.clone().with("family", family.name), &mut rest) {
        Some(line) if rest.is_empty() => (family.value)(line, value),
        _ => line.with("family", family.name).bad("a key of another length than its family's"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::keys;
    use crate::state::record::encode;
    use holdfast_objstore_proto::{BucketId, UploadId};
    use std::path::Path;

    #[test]
    fn rows_are_told_by_their_names() {
        let line = || Line::new("row", Path::new("state"));
        let told = describe(line(), &keys::upload_key(BucketId(3), b"a/b", UploadId(9)), b"");
        assert_eq!(told.to_string(), "state row key=6100000003612f62000000000000000009 family=upload-key bucket=3 name=a/b upload=9");
        let pieces = encode(&Pieces(Vec::new()));
        let ino = holdfast_objstore_proto::InodeId(5);
        assert!(!describe(line(), &keys::chunk_block(ino, 1, 2), &pieces).is_bad());
        assert!(describe(line(), &keys::chunk(ino, 1), &pieces).is_bad(), "a head is no block");
        for bad in [&[][..], &[0xf0, 1], &[0x20, 1], &[0x61, 0, 0, 0, 1, b'k', 1, 0, 0, 0, 0, 0, 0, 0, 9]] {
            assert!(describe(line(), bad, b"").is_bad(), "{bad:02x?}");
        }
    }
}
