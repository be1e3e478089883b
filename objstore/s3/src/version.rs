//! Reads one version of a file that a mount may be changing: a read returns bytes of that version or fails.
//!
//! `Attr::number` identifies the content. Writes and truncations raise it. Compaction, packing and repair move data and leave it alone.

use crate::error;
use crate::transfers::{BASE_BYTES, DownloadCharge, Transfer};
use bytes::Bytes;
use holdfast_meta_client::Meta;
use holdfast_objstore_base::origin::Origin;
use holdfast_objstore_client::{Error as ObjectsError, Objects, Stream};
use holdfast_objstore_proto::meta::{Attr, CHUNK_BYTES, MappedExtent};
use holdfast_objstore_proto::{BucketId, InodeId, StripeMeta};
use s3s::{S3Error, S3ErrorCode, S3Result};
use std::ops::Range;
use std::sync::Arc;

/// Limits on a saved extent map. They bound the work before the first byte of a response.
const SAVED_CHUNKS_MAX: usize = 1024;
const SAVED_BYTES_MAX: u64 = 4 << 20;
/// The map of the current chunk is kept without a charge, so it must be small.
const RECENT_EXTENTS_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
#[error("the object changed while it was read; try again")]
struct Changed;

fn changed() -> S3Error {
    let mut error = S3Error::with_source(S3ErrorCode::ServiceUnavailable, Box::new(Changed));
    error.set_message(Changed.to_string());
    error
}

/// Whether a read failed because its version was overwritten. The caller may start again with the current version.
pub fn was_overwritten(error: &S3Error) -> bool {
    error.source().is_some_and(|source| source.is::<Changed>())
}

/// Holds the inode open, so that its data outlives a deletion or a PUT of the same key.
pub struct Version {
    meta: Arc<dyn Meta>,
    objects: Arc<dyn Objects>,
    bucket: BucketId,
    ino: InodeId,
    number: u64,
    saved_map: Option<(Vec<MappedExtent>, Option<DownloadCharge>)>,
    /// The chunks last read and their map. The steps of a download share it.
    recent_map: tokio::sync::Mutex<(Range<u32>, Vec<MappedExtent>)>,
}

impl Drop for Version {
    fn drop(&mut self) {
        self.meta.closed(self.ino);
    }
}

fn chunks(range: &Range<u64>) -> Range<u32> {
    (range.start / CHUNK_BYTES) as u32..range.end.div_ceil(CHUNK_BYTES) as u32
}

impl Version {
    pub async fn open(meta: Arc<dyn Meta>, objects: Arc<dyn Objects>, attr: &Attr) -> S3Result<Self> {
        meta.opened(attr.ino).await.map_err(error::meta)?;
        Ok(Self { meta, objects, bucket: attr.bucket, ino: attr.ino, number: attr.number, saved_map: None, recent_map: Default::default() })
    }

    /// Takes the short map of the first chunk, which was read together with the attributes.
    pub fn start_with(&mut self, map: Vec<MappedExtent>) {
        *self.recent_map.get_mut() = (0..1, map);
    }

    async fn is_current(&self) -> S3Result<bool> {
        Ok(self.meta.getattr(self.ino).await.map_err(error::meta)?.0.number == self.number)
    }

    /// Saves the extent map of `range` if it is small enough. Stripes are immutable, so the version then stays readable until one of
    /// its stripes is deleted. This lets the download of a growing log finish.
    pub async fn save_map(&mut self, range: &Range<u64>, transfer: &Transfer) -> S3Result<()> {
        if chunks(range).len() > SAVED_CHUNKS_MAX {
            return Ok(());
        }
        let footprint = |e: &MappedExtent| size_of::<MappedExtent>() + size_of::<StripeMeta>() + e.inline.as_ref().map_or(0, Bytes::len);
        let (mut map, mut bytes) = (Vec::new(), 0);
        for chunk in chunks(range) {
            let extents = self.meta.extents(self.ino, chunk..chunk + 1).await.map_err(error::meta)?;
            bytes += extents.iter().map(footprint).sum::<usize>() as u64;
            if bytes > transfer.share().min(SAVED_BYTES_MAX) {
                return Ok(());
            }
            map.extend(extents);
        }
        if !self.is_current().await? {
            return Err(changed());
        }
        let charge = transfer.try_charge_download(bytes);
        if charge.is_some() || bytes <= BASE_BYTES / 4 {
            self.saved_map = Some((map, charge));
        }
        Ok(())
    }

    /// This version's extents in `range`, or `None` if the file has changed.
    async fn map(&self, range: &Range<u64>) -> S3Result<Option<Vec<MappedExtent>>> {
        let overlaps = |extent: &MappedExtent| extent.offset < range.end && range.start < extent.offset + u64::from(extent.len);
        let mut recent = self.recent_map.lock().await;
        if recent.0 == chunks(range) {
            return Ok(Some(recent.1.iter().filter(|extent| overlaps(extent)).cloned().collect()));
        }
        let mut map = self.meta.extents(self.ino, chunks(range)).await.map_err(error::meta)?;
        // The number only grows. If it is unchanged after the map was read, the map belongs to this version.
        if !self.is_current().await? {
            return Ok(None);
        }
        if map.len() <= RECENT_EXTENTS_MAX && map.iter().all(|extent| extent.inline.is_none()) {
            *recent = (chunks(range), map.clone());
        }
        map.retain(overlaps);
        Ok(Some(map))
    }

    /// Read-ahead for a long download. The steps alone would read one shard, and so one device, at a time.
    pub fn stream(&self) -> Option<Stream> {
        self.objects.stream().filter(|stream| stream.spans_devices() || self.objects.has_hard_disks(None))
    }

    /// Fetches ahead of the start of `rest`. Stripes are immutable, so the map of a newer version only wastes a read.
    pub async fn read_ahead(&self, stream: &mut Stream, rest: &Range<u64>) {
        /// Fragments are read by the steps.
        const EXTENT_BYTES_MIN: u32 = 64 << 10;
        let wanted = stream.advance(rest.start);
        let range = wanted.start..wanted.end.min(rest.end);
        if range.is_empty() {
            return;
        }
        let recent = self.recent_map.try_lock().ok().filter(|recent| recent.0 == chunks(&range)).map(|recent| recent.1.clone());
        let map = match recent {
            Some(map) => map,
            None => self.meta.extents(self.ino, chunks(&range)).await.unwrap_or_default(),
        };
        let stored = map.iter().filter(|extent| extent.len >= EXTENT_BYTES_MIN && extent.offset < range.end).map(|extent| {
            let len = (range.end - extent.offset).min(extent.len.into()) as u32;
            (extent.offset, &extent.stripe, extent.stripe_offset..extent.stripe_offset + len)
        });
        Origin::in_bucket(self.bucket.0).sync_scope(|| stream.fetch(wanted, stored));
    }

    /// The bytes of `range`, in pieces. Holes read as zeroes.
    pub async fn read(&self, range: Range<u64>) -> S3Result<Vec<Bytes>> {
        let mut failed_map = None;
        loop {
            let Some(map) = self.map(&range).await? else {
                let (saved, _) = self.saved_map.as_ref().ok_or_else(changed)?;
                return read_mapped(&*self.objects, self.bucket, saved, range).await.map_err(|_| changed());
            };
            match read_mapped(&*self.objects, self.bucket, &map, range.clone()).await {
                // The data may have moved, any number of times. It is lost only if the same map fails twice.
                Err(ObjectsError::Gone { .. } | ObjectsError::Lost { .. }) if failed_map.as_ref() != Some(&map) => {
                    failed_map = Some(map);
                    *self.recent_map.lock().await = Default::default();
                }
                result => return result.map_err(error::objects),
            }
        }
    }
}

pub async fn read_mapped(
    objects: &dyn Objects,
    bucket: BucketId,
    map: &[MappedExtent],
    range: Range<u64>,
) -> Result<Vec<Bytes>, ObjectsError> {
    let mut out = Vec::new();
    let mut at = range.start;

    for e in map {
        let (from, to) = (e.offset.max(at), (e.offset + e.len as u64).min(range.end));
        if from >= to {
            continue;
        }
        zeroes(&mut out, from - at);
        let start = e.stripe_offset + (from - e.offset) as u32;
        let range = start..start + (to - from) as u32;
        match &e.inline {
            Some(data) => out.push(data.slice(range.start as usize..range.end as usize)),
            None => out.extend(Origin::in_bucket(bucket.0).scope(objects.read(&e.stripe, range)).await?),
        }
        at = to;
    }

    zeroes(&mut out, range.end - at);
    Ok(out)
}

fn zeroes(out: &mut Vec<Bytes>, mut n: u64) {
    static ZEROES: [u8; 64 << 10] = [0; 64 << 10];
    while n > 0 {
        let k = n.min(ZEROES.len() as u64);
        out.push(Bytes::from_static(&ZEROES[..k as usize]));
        n -= k;
    }
}
