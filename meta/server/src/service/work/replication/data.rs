//! Reads byte ranges of files in snapshots.

use super::{Site, stopped};
use bytes::Bytes;
use holdfast_meta_core::read;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::gather::gather;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, MappedExtent, MetaError, MetaResult};
use holdfast_objstore_proto::sentences::FILE_UNREADABLE;
use std::ops::Range;

pub(super) const WHOLE_CHUNK: Range<u32> = 0..CHUNK_BYTES as u32;
const READS_MAX: usize = 16;
/// Compaction or packing can move the bytes between the lookup and the read.
const ATTEMPTS: usize = 3;

/// Ascending ranges of one chunk of an inode in a snapshot.
pub(super) struct Ranges {
    pub ino: InodeId,
    pub chunk: u32,
    pub ranges: Vec<Range<u32>>,
}

impl Ranges {
    fn locate(&self, site: &Site) -> MetaResult<Vec<MappedExtent>> {
        if self.ranges.is_empty() {
            return Ok(Vec::new());
        }
        let map = site.ctx.view(|kv| read::extents(kv, self.ino, self.chunk..self.chunk.saturating_add(1), &|id| kv.staged(id)))?;
        let (base, mut parts) = (u64::from(self.chunk) * CHUNK_BYTES, Vec::new());
        let end_of = |extent: &MappedExtent| extent.offset + u64::from(extent.len);
        for range in &self.ranges {
            let (start, end) = (base + u64::from(range.start), base + u64::from(range.end));
            for extent in map[map.partition_point(|extent| end_of(extent) <= start)..].iter().take_while(|extent| extent.offset < end) {
                let offset = start.max(extent.offset);
                let (len, skipped) = ((end.min(end_of(extent)) - offset) as u32, (offset - extent.offset) as u32);
                parts.push(MappedExtent { offset, len, stripe_offset: extent.stripe_offset + skipped, ..extent.clone() });
            }
        }
        Ok(parts)
    }
}

/// The data of each entry, without its holes.
pub(super) async fn read(site: &Site, wanted: &[Ranges]) -> MetaResult<Vec<MetaResult<Vec<Bytes>>>> {
    for _ in 1..ATTEMPTS {
        let results = read_once(site, wanted).await?;
        if results.iter().all(Result::is_ok) {
            return Ok(results);
        }
    }
    read_once(site, wanted).await
}

async fn read_once(site: &Site, wanted: &[Ranges]) -> MetaResult<Vec<MetaResult<Vec<Bytes>>>> {
    let store = site.store()?;
    let maps = wanted.iter().map(|ranges| ranges.locate(site)).collect::<MetaResult<Vec<_>>>()?;
    let stored = maps.iter().flatten().filter(|part| !part.stripe.is_bare());
    let slices = Vec::from_iter(stored.map(|part| (&part.stripe, part.stripe_offset..part.stripe_offset + part.len)));
    let mut results = gather(&slices, READS_MAX, |stripe, range| store.read(stripe, range)).await.into_iter();
    let mut take = |part: &MappedExtent| match &part.inline {
        _ if !part.stripe.is_bare() => {
            results.next().expect("one result per slice").map_err(|why| MetaError::Invalid(format!("{FILE_UNREADABLE}: {why}")))
        }
        Some(bytes) => Ok(vec![bytes.slice(part.stripe_offset as usize..(part.stripe_offset + part.len) as usize)]),
        None => stopped(format!("{FILE_UNREADABLE}: its inline data was lost")),
    };
    let join = |parts: Vec<MetaResult<Vec<Bytes>>>| parts.into_iter().collect::<MetaResult<Vec<_>>>().map(|parts| parts.concat());
    Ok(maps.iter().map(|map| join(map.iter().map(&mut take).collect())).collect())
}
