//! A range of a file's extent map.

use crate::{Meta, MetaResult};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, Extent, MapPage, MapQuery, MappedExtent};
use std::collections::BTreeMap;
use std::ops::Range;

#[derive(Debug, Clone)]
pub struct MapPart {
    pub file_size: u64,
    /// It includes the range that was asked for. Its bytes without an extent are holes.
    pub range: Range<u64>,
    pub extents: Vec<MappedExtent>,
}

impl MapPart {
    /// The chunk and the bytes within it, for a range that costs less to read than its whole chunk.
    pub fn within_chunk(range: &Range<u64>) -> Option<(u32, Range<u32>)> {
        let (start, len) = (range.start % CHUNK_BYTES, range.end.checked_sub(range.start)?);
        let chunk = u32::try_from(range.start / CHUNK_BYTES).ok().filter(|chunk| *chunk < u32::MAX)?;
        ((1..=CHUNK_BYTES / 4).contains(&len) && start + len <= CHUNK_BYTES).then(|| (chunk, start as u32..(start + len) as u32))
    }

    /// Reads the whole chunks that hold `range`.
    pub async fn of_chunks(meta: &(impl Meta + ?Sized), ino: InodeId, range: Range<u64>) -> MetaResult<Self> {
        let [first, end] = [range.start / CHUNK_BYTES, range.end.div_ceil(CHUNK_BYTES)].map(|chunk| chunk.min(u32::MAX.into()));
        let (file_size, extents) = meta.size_and_extents(ino, first as u32..end as u32).await?;
        Ok(Self { file_size, range: first * CHUNK_BYTES..end * CHUNK_BYTES, extents })
    }
}

/// Answers `query` from the map of its first chunk, for a leader that has no pages.
pub(crate) async fn page_of_chunk(meta: &(impl Meta + ?Sized), query: MapQuery) -> MetaResult<MapPage> {
    let start = query.range.start;
    let MapPart { range, mut extents, .. } = MapPart::of_chunks(meta, query.ino, start..start.saturating_add(1)).await?;
    extents.retain(|extent| extent.offset + u64::from(extent.len) > start);

    let count = query.extents_max.max(1);
    let end = extents.get(count).map_or(range.end, |omitted| omitted.offset).min(query.range.end);
    extents.truncate(count);

    let records = BTreeMap::from_iter(extents.iter().map(|extent| (extent.stripe.id, extent.stripe.clone())));
    let by_id = |e: MappedExtent| Extent { offset: e.offset, len: e.len, stripe: e.stripe.id, stripe_offset: e.stripe_offset };
    Ok(MapPage { end, extents: extents.into_iter().map(by_id).collect(), records: records.into_values().collect() })
}
