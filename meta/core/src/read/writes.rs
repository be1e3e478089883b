//! Reads the rows that a Publish will need, so that they are at hand when it is applied.

use crate::files::chunk;
use crate::state::keys;
use crate::state::record::{Inode, StripeRecord, load};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, Extent};

/// The extents need not be valid. Only the first chunk of each is read.
pub fn rows_of_writes(kv: &dyn KvRead, ino: InodeId, extents: &[Extent]) -> Result<(), StateError> {
    let Some(inode) = load::<Inode>(kv, &keys::inode(ino))? else { return Ok(()) };
    for extent in extents {
        let Ok(index) = u32::try_from(extent.offset / CHUNK_BYTES) else { continue };
        let start = (extent.offset % CHUNK_BYTES) as u32;
        let end = start.saturating_add(extent.len);
        // A write at the border of a block also looks at the next block.
        let with_neighbours = start.saturating_sub(1)..end.saturating_add(1).min(CHUNK_BYTES as u32);
        for piece in chunk::read_part(kv, ino, &inode, index, with_neighbours)?.1 {
            let is_overwritten = piece.start < end && start < piece.end();
            if is_overwritten
                && let Some(record) = load::<StripeRecord>(kv, &keys::stripe(piece.stripe))?
                && record.live <= piece.len.into()
            {
                // The stripe ends, and leaves the list of short ones.
                kv.get(&keys::small(record.bucket, piece.stripe))?;
            }
        }
    }
    Ok(())
}
