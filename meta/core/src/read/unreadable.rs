//! Which files, objects and uploads have bytes that cannot be read.
//!
//! Reads everything, so it is for an operator after a loss, on a copy, not for a running service.

mod kept;

use crate::state::keys;
use crate::state::record::{Body, BucketRecord, Chunk, Dentry, Inode, Part, Piece, Pieces, StripeRecord, UploadRecord, decode, load};
use crate::tracking::versions::{Head, Version};
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::meta::{Home, Kind, Name};
use holdfast_objstore_proto::{BucketId, InodeId, StripeId, StripeMeta, UploadId};
use std::collections::{BTreeMap, HashMap};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

/// Something with a name that cannot be read whole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unreadable {
    pub bucket: Name,
    /// Below the bucket, without a slash at the start.
    pub path: Vec<u8>,
    /// Bytes of it that cannot be read, and its size.
    pub bytes: u64,
    pub size: u64,
    /// It is an upload that was not completed.
    pub upload: bool,
}

/// The data bytes of a stripe with shards that cannot be read, as disjoint ranges.
pub type LostRanges<'a> = &'a dyn Fn(&Arc<StripeMeta>) -> Vec<Range<u32>>;

/// The same for every stripe that has any, including the members of packs.
#[derive(Default)]
struct Lost(BTreeMap<StripeId, Vec<Range<u32>>>);

impl Lost {
    /// The lost parts of `range`.
    fn within(&self, stripe: StripeId, range: Range<u32>) -> impl Iterator<Item = Range<u32>> {
        let parts = self.0.get(&stripe).into_iter().flatten().map(move |lost| lost.start.max(range.start)..lost.end.min(range.end));
        parts.filter(|part| !part.is_empty())
    }

    /// How many of the `len` bytes from `at` are lost.
    fn bytes(&self, stripe: StripeId, at: u32, len: u32) -> u64 {
        self.within(stripe, at..at.saturating_add(len)).map(|part| part.len() as u64).sum()
    }
}

/// At most `max` of them, in order of bucket and path, and how many there are.
/// A file with several names is there by each.
pub fn unreadable(kv: &dyn KvRead, lost: LostRanges, max: usize) -> Result<(Vec<Unreadable>, u64), StateError> {
    let (held, lost) = (kept::holds(kv, lost)?, stripes(kv, lost)?);
    if lost.0.is_empty() && held.is_empty() {
        return Ok((Vec::new(), 0));
    }
    let files = files(kv, &lost)?;
    let mut buckets = HashMap::new();
    each(kv, keys::BUCKET, |_, b: BucketRecord| drop(buckets.insert(b.root, b.name)))?;
    // Directories by inode; then each name of a file can be spelled out.
    let mut dirs: HashMap<InodeId, (InodeId, Bytes)> = HashMap::new();
    let mut names: Vec<(InodeId, InodeId, Bytes)> = Vec::new();
    each(kv, keys::DENTRY, |key, d: Dentry| {
        let (dir, name) = (ino(key), keys::dentry_name(key));
        match d.kind {
            Kind::Dir => drop(dirs.insert(d.ino, (dir, Bytes::copy_from_slice(name)))),
            _ if files.contains_key(&d.ino) => names.push((d.ino, dir, Bytes::copy_from_slice(name))),
            _ => {}
        }
    })?;
    let mut found = [kept::snapshots(kv, &lost)?, held].concat();
    for (file, mut dir, name) in names {
        let mut parts = vec![name];
        while let Some((parent, name)) = dirs.get(&dir).filter(|_| parts.len() <= dirs.len()) {
            parts.push(name.clone());
            dir = *parent;
        }
        // A directory that was removed while a process is in it leads to no bucket.
        let Some(bucket) = buckets.get(&dir) else { continue };
        parts.reverse();
        let (bytes, size) = files[&file];
        found.push(Unreadable { bucket: bucket.clone(), path: parts.concat(), bytes, size, upload: false });
    }
    found.extend(noncurrent_versions(kv, &files)?);
    found.extend(uploads(kv, &lost)?);
    found.sort_by(|a, b| (&a.bucket, &a.path).cmp(&(&b.bucket, &b.path)));
    let all = found.len() as u64;
    found.truncate(max);
    Ok((found, all))
}

/// A noncurrent version has no name. Its path is its key, followed by its S3 version id.
fn noncurrent_versions(kv: &dyn KvRead, files: &BTreeMap<InodeId, (u64, u64)>) -> Result<Vec<Unreadable>, StateError> {
    let (mut damaged, mut buckets, mut found) = (HashMap::<_, Vec<_>>::new(), HashMap::new(), Vec::new());
    each(kv, keys::VERSION, |row, version: Version| {
        if let (Some(sizes), Some(head)) = (version.ino.and_then(|ino| files.get(&ino)), row.get(1..13)) {
            damaged.entry(head.to_vec()).or_default().push((version, *sizes));
        }
    })?;
    if damaged.is_empty() {
        return Ok(found);
    }
    each(kv, keys::BUCKET, |row, bucket: BucketRecord| drop(buckets.insert(row[1..].to_vec(), bucket.name)))?;
    each(kv, keys::VERSION_HEAD, |row, head: Head| {
        let Some((id, key)) = row[1..].split_at_checked(4) else { return };
        for (version, (bytes, size)) in damaged.remove(&[id, &head.number.to_be_bytes()].concat()).unwrap_or_default() {
            let path = [key, format!("?versionId={}", head.id(&version)).as_bytes()].concat();
            found.extend(buckets.get(id).map(|bucket| Unreadable { bucket: bucket.clone(), path, bytes, size, upload: false }));
        }
    })?;
    Ok(found)
}

/// Calls `see` with each key and record of a family.
fn each<T: crate::state::record::Record>(kv: &dyn KvRead, family: u8, mut see: impl FnMut(&[u8], T)) -> Result<(), StateError> {
    let from = keys::family(family);
    let mut wrong = None;
    kv.scan(&from, &keys::end_of(&from), &mut |key, value| match decode(value) {
        Ok(record) => {
            see(key, record);
            ControlFlow::Continue(())
        }
        Err(e) => {
            wrong = Some(e);
            ControlFlow::Break(())
        }
    })?;
    wrong.map_or(Ok(()), Err)
}

fn ino(key: &[u8]) -> InodeId {
    InodeId(key.get(1..9).and_then(|b| b.try_into().ok()).map_or(0, u64::from_be_bytes))
}

fn stripes(kv: &dyn KvRead, lost: LostRanges) -> Result<Lost, StateError> {
    let mut found = Lost::default();
    each(kv, keys::STRIPE, |_, s: StripeRecord| {
        if s.home == Home::Shards {
            found.0.extend(Some((s.meta.id, lost(&s.meta))).filter(|(_, ranges)| !ranges.is_empty()));
        }
    })?;
    let mut members = BTreeMap::<_, Vec<_>>::new();
    if !found.0.is_empty() {
        each(kv, keys::STRIPE, |_, s: StripeRecord| {
            let mut offset = 0;
            for (pack, place) in s.home.packs(s.meta.len) {
                for part in found.within(pack, place.clone()) {
                    members.entry(s.meta.id).or_default().push(part.start - place.start + offset..part.end - place.start + offset);
                }
                offset += place.len() as u32;
            }
        })?;
    }
    found.0.append(&mut members);
    Ok(found)
}

/// Files that refer to them: bytes of those, and the size.
fn files(kv: &dyn KvRead, lost: &Lost) -> Result<BTreeMap<InodeId, (u64, u64)>, StateError> {
    // By chunk first: its head says whether a truncation has cut it off.
    let mut chunks: BTreeMap<(InodeId, u32), (u64, u64)> = BTreeMap::new();
    let mut wrong = None;
    let mut head = 0;
    let from = keys::family(keys::CHUNK);
    kv.scan(&from, &keys::end_of(&from), &mut |key, value| {
        let Some((ino, chunk, block)) = keys::parse_chunk(key) else { return ControlFlow::Continue(()) };
        let pieces = match block {
            None => decode::<Chunk>(value).map(|c| match c {
                Chunk::Whole { born, pieces } => (born, pieces),
                Chunk::Split { born, .. } => (born, Vec::new()),
            }),
            Some(_) => decode::<Pieces>(value).map(|p| (head, p.0)),
        };
        match pieces {
            Ok((born, pieces)) => {
                head = born;
                let bytes: u64 = pieces.iter().map(|p: &Piece| lost.bytes(p.stripe, p.at, p.len)).sum();
                if bytes > 0 {
                    chunks.entry((ino, chunk)).or_insert((born, 0)).1 += bytes;
                }
                ControlFlow::Continue(())
            }
            Err(e) => {
                wrong = Some(e);
                ControlFlow::Break(())
            }
        }
    })?;
    wrong.map_or(Ok(()), Err)?;
    let mut files: BTreeMap<InodeId, (u64, u64)> = BTreeMap::new();
    for ((ino, chunk), (born, bytes)) in chunks {
        let Some(inode) = load::<Inode>(kv, &keys::inode(ino))? else { continue };
        if matches!(inode.body, Body::File { .. }) && !inode.dead(chunk, born) {
            files.entry(ino).or_insert((0, inode.size)).0 += bytes;
        }
    }
    Ok(files)
}

fn uploads(kv: &dyn KvRead, lost: &Lost) -> Result<Vec<Unreadable>, StateError> {
    let mut parts: BTreeMap<UploadId, (u64, u64)> = BTreeMap::new();
    each(kv, keys::PART, |key, p: Part| {
        let sum = parts.entry(UploadId(ino(key).0)).or_default();
        sum.0 += p.extents.iter().map(|e| lost.bytes(e.stripe, e.stripe_offset, e.len)).sum::<u64>();
        sum.1 += p.size;
    })?;
    let mut buckets: HashMap<BucketId, Name> = HashMap::new();
    each(kv, keys::BUCKET, |key, b: BucketRecord| {
        let id = key.get(1..5).and_then(|b| b.try_into().ok()).map_or(0, u32::from_be_bytes);
        buckets.insert(BucketId(id), b.name);
    })?;
    let mut found = Vec::new();
    for (id, (bytes, size)) in parts.into_iter().filter(|(_, (bytes, _))| *bytes > 0) {
        // One that was aborted has no record any more.
        let Some(upload) = load::<UploadRecord>(kv, &keys::upload(id))? else { continue };
        let bucket = buckets.get(&upload.bucket).cloned().unwrap_or_default();
        found.push(Unreadable { bucket, path: upload.key.to_vec(), bytes, size, upload: true });
    }
    Ok(found)
}
