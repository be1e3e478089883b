//! One bounded page of a file's extent map. It looks up no stripe record that the reader has already.

use crate::files::{chunk, dir};
use crate::state::fail::{Done, broken, invalid, split};
use crate::state::record::Piece;
use crate::storage::stripes::{self, Found};
use crate::tracking::snapshot::reads::of_inode;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{CHUNK_BYTES, Extent, MapPage, MapQuery, MetaResult};
use holdfast_objstore_proto::{InodeId, StripeId};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

pub fn map_page(kv: &dyn KvRead, query: &MapQuery) -> Result<MetaResult<MapPage>, StateError> {
    split(of_inode(kv, query.ino, |kv, ino, _| page_of(kv, ino, query)))
}

fn page_of(kv: &dyn KvRead, ino: InodeId, query: &MapQuery) -> Done<MapPage> {
    let first = query.range.start / CHUNK_BYTES;
    let end = query.range.end.div_ceil(CHUNK_BYTES).min(first + MapQuery::CHUNKS_MAX).min(u32::MAX.into());
    if query.range.is_empty() || first >= end || query.known.len() > MapQuery::KNOWN_RANGES_MAX {
        return invalid("not a range of a file, or too many known stripes");
    }

    let inode = dir::inode(kv, ino)?;
    let extents_max = query.extents_max.clamp(1, MapQuery::EXTENTS_MAX);
    let page = MapPage { end: query.range.end.min(end * CHUNK_BYTES), ..MapPage::default() };
    let mut filling = Filling { query, page, found: BTreeMap::new(), sent: BTreeSet::new() };
    for index in first as u32..end as u32 {
        let mut pieces = Vec::new();
        chunk::read(kv, ino, &inode, index..index + 1, &mut |_, found| {
            pieces = found;
            Ok(())
        })?;

        let base = u64::from(index) * CHUNK_BYTES;
        for piece in pieces.into_iter().filter(|piece| base + u64::from(piece.end()) > query.range.start) {
            let offset = base + u64::from(piece.start);
            if offset >= query.range.end || filling.page.extents.len() >= extents_max {
                return Ok(MapPage { end: offset.min(query.range.end), ..filling.page });
            }
            filling.add(kv, base, piece)?;
        }
    }
    Ok(filling.page)
}

struct Filling<'a> {
    query: &'a MapQuery,
    page: MapPage,
    found: BTreeMap<StripeId, Found>,
    sent: BTreeSet<StripeId>,
}

impl Filling<'_> {
    /// `base` is the offset of the piece's chunk.
    fn add(&mut self, kv: &dyn KvRead, base: u64, piece: Piece) -> Done<()> {
        let extent =
            |part: Piece, stripe, stripe_offset| Extent { offset: base + u64::from(part.start), len: part.len, stripe, stripe_offset };
        if self.query.knows(piece.stripe) {
            self.page.extents.push(extent(piece, piece.stripe, piece.at));
            return Ok(());
        }

        let found = match self.found.entry(piece.stripe) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(stripes::find(kv, piece.stripe)?),
        };
        let mut located = 0;
        for (part, stripe, stripe_offset) in found.locate(piece) {
            if !self.query.knows(stripe.id) && self.sent.insert(stripe.id) {
                self.page.records.push(stripe.clone());
            }
            self.page.extents.push(extent(part, stripe.id, stripe_offset));
            located += part.len;
        }

        // The reader would take the missing bytes for a hole.
        if located != piece.len {
            return Err(broken(format!("a map refers to bytes beyond the end of {}", piece.stripe)).into());
        }
        Ok(())
    }
}
