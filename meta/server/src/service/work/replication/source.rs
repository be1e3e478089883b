//! Answers a target. Each call is bounded, and reads only the points that the caller's token has pinned.

use super::data::{self, Ranges, WHOLE_CHUNK};
use super::wire::{Begin, OfferNotes, Points, Reply, Request, SiteRole, Standing, Wanted, digest};
use super::{Site, stopped, unreadable, verify};
use crate::Service;
use bytes::Bytes;
use holdfast_meta_client::Appended;
use holdfast_meta_core::replication::{self, ChunkDifference, Comparison, Role};
use holdfast_meta_core::snapshot::Snapshot;
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::gather::slice;
use holdfast_objstore_proto::meta::{Bucket, LIVE_ONLY_PATH, MetaError, MetaResult, Name, QuotaBasis};
use holdfast_objstore_proto::replication::{BucketSettings, Offer, PAGE_RECORDS_MAX, Patch, PointId, ReplicationChange};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{BucketId, InodeId};
use std::ops::Range;

/// The bases that a target may name.
pub(super) const BASES_MAX: usize = 256;
/// For one chunk. It bounds the size of a reply, and further ranges are sent as data.
const SHARED_RANGES_MAX: usize = 256;

/// A chunk that is about to be read.
struct Planned<'a> {
    wanted: &'a Wanted,
    difference: ChunkDifference,
    /// The target takes these ranges from another file.
    shared: Vec<Range<u32>>,
}

impl Service {
    /// Answers one request of a target. The caller has checked that `token` may replicate the bucket.
    pub async fn serve_replica(&self, token: u64, bucket: &Bucket, request: &[u8]) -> MetaResult<Vec<u8>> {
        let (site, mut data) = (&self.work.site, Vec::new());

        let reply = match Request::decode(request)? {
            Request::Describe => Reply::Described(bucket.shape),
            Request::Begin(begin) => {
                // Read first, because a round that ends meanwhile makes the point younger.
                let status = self.replica_status(&bucket.name).ok().filter(|status| !status.replica.is_promoted);
                let age = status.map_or(0, |status| site.ctx.wall_time().saturating_sub(status.as_of));
                data.push(OfferNotes { age, promotions: self.read(|kv| replication::promotions(kv, bucket.id))? }.encode());
                self.offer(token, bucket, begin).await?
            }
            Request::Inspect(points) => Reply::Standing(self.standing(token, bucket.id, &points)?),
            Request::Changes(points, cursor) => match pinned(site, bucket.id, token, points)? {
                Some(comparison) => Reply::Changes(site.ctx.view(|kv| comparison.page(kv, &cursor))?),
                None => Reply::UnknownPoint,
            },
            Request::Read(points, wanted, Appended(likes)) => match pinned(site, bucket.id, token, points)? {
                Some(comparison) => match read(site, &comparison, &wanted, &likes, &mut data).await {
                    Err(MetaError::Stale) => return Ok(Reply::UnknownPoint.encode(&[])),
                    reply => reply?,
                },
                None => Reply::UnknownPoint,
            },
            Request::Release(point) => {
                site.change_replication(bucket.id, ReplicationChange::Unpin { token, keep: Some(point) }).await?;
                Reply::Released
            }
            Request::Survey { point, after, is_deep } => match pinned(site, bucket.id, token, Points { base: None, point })? {
                Some(Comparison { point, .. }) => {
                    let items = verify::digests(site, &point, after.as_ref(), is_deep).await?.into_iter();
                    let named = items.map(|(position, digest, _)| match digest {
                        Ok(digest) => Ok((position, digest)),
                        Err(cause) => Err(unreadable::describe(Some(&position), cause)),
                    });
                    Reply::Survey(named.collect::<MetaResult<_>>()?)
                }
                None => Reply::UnknownPoint,
            },
        };

        Ok(reply.encode(&data))
    }

    async fn offer(&self, token: u64, bucket: &Bucket, begin: Begin) -> MetaResult<Reply> {
        let (site, id) = (self.work.site.clone(), bucket.id);
        if begin.needs_primary && self.read(|kv| replication::shown(kv, id))?.is_some() {
            return Ok(Reply::NotPrimary);
        }
        let base = self.read(|kv| replication::find_point(kv, id, token, &begin.bases[..begin.bases.len().min(BASES_MAX)]))?;
        if base.is_none() && !begin.bases.is_empty() {
            return Ok(Reply::UnknownPoint);
        }
        let are_known = |settings: &BucketSettings| begin.settings == Some(digest(settings, &[]));
        let is_forced = !are_known(&self.portable_settings(bucket)?);
        let pin = ReplicationChange::Pin { token, base: base.as_ref().map(|base| base.snapshot.number), point: begin.point, is_forced };

        let offering = site.offers.begin(id, token);
        // The replica repeats its request, and each would leave a detached task behind.
        site.clients.await_stalled_writers(id).await?;
        // Detached, because the bucket must stay frozen until the command has an outcome.
        let pinning = async move {
            let _frozen = site.clients.freeze_beside_lingering(id).await?;
            offering.check_latest()?;
            site.change_replication(id, pin).await
        };
        Detach::begin(self.ctx.runtime(), pinning).await?;
        let offered = self.read(|kv| replication::pins(kv, id, token))?.points.pop().ok_or(MetaError::NotFound)?;
        let point = self.read(|kv| replication::point(kv, id, offered.1))?.ok_or(MetaError::NotFound)?;
        // Read after the point, so that they allow every version and lock in it.
        let settings = Some(self.portable_settings(bucket)?).filter(|settings| !are_known(settings));
        Ok(Reply::Offer(Box::new(Offer { point: point.id, base: base.map(|base| base.id), contents: point.contents, settings })))
    }

    fn standing(&self, token: u64, bucket: BucketId, points: &[PointId]) -> MetaResult<Standing> {
        self.read(|kv| {
            let shown = replication::shown(kv, bucket)?;
            let common = replication::find_point(kv, bucket, token, &points[..points.len().min(BASES_MAX)])?;
            let has_files = shown.as_ref().is_none_or(|shown| shown.role != Role::Empty);
            Ok(Standing {
                role: match replication::replica(kv, bucket)?.filter(|replica| !replica.is_promoted) {
                    None => SiteRole::Primary,
                    Some(replica) if replica.is_demoted => SiteRole::Demoted,
                    Some(_) => SiteRole::Replica,
                },
                has_changed: common.as_ref().map_or(Ok(has_files), |common| replication::files_changed(kv, common, shown.as_ref()))?,
                common: common.map(|common| common.id),
                pinned: replication::pins(kv, bucket, token)?.points.iter().map(|(id, _)| *id).collect(),
                contents: shown.map_or_else(|| replication::contents(kv, bucket), |shown| Ok(shown.contents))?,
                promotions: Appended(replication::promotions(kv, bucket)?),
            })
        })
    }

    /// A replica passes on the settings that it has received.
    pub(super) fn portable_settings(&self, bucket: &Bucket) -> MetaResult<BucketSettings> {
        if let Some(shown) = self.read(|kv| replication::shown(kv, bucket.id))? {
            return self.ctx.view(|kv| replication::received_settings(kv, &shown.snapshot));
        }
        let quotas = self.quotas(Some(&bucket.name), usize::MAX)?;
        let live_only = quotas.iter().find(|quota| quota.versions.basis == QuotaBasis::LiveOnly);
        let live_only = live_only.map(|quota| (Name::from_static(LIVE_ONLY_PATH), quota.usage.limits));
        let quotas = quotas.into_iter().map(|quota| (Name::from(quota.path.trim_start_matches('/').to_string()), quota.usage.limits));
        let owners = self.owner_limits(&bucket.name)?.into_iter().map(|(owner, limits)| (owner.to_path(), limits));
        let quotas = quotas.chain(live_only).chain(owners).collect();
        Ok(BucketSettings { quotas, ..self.ctx.view(|kv| replication::own_settings(kv, bucket.id))? })
    }
}

fn pinned(site: &Site, bucket: BucketId, token: u64, points: Points) -> MetaResult<Option<Comparison>> {
    let pins = site.ctx.view(|kv| replication::pins(kv, bucket, token).map(Ok))?;
    let find = |wanted: PointId| -> MetaResult<Option<Snapshot>> {
        let Some((_, number)) = pins.points.iter().find(|(id, _)| *id == wanted) else { return Ok(None) };
        Ok(site.ctx.view(|kv| replication::point(kv, bucket, *number).map(Ok))?.map(|point| point.snapshot))
    };
    Ok(match (points.base.map(find).transpose()?, find(points.point)?) {
        (Some(None), _) | (_, None) => None,
        (base, Some(point)) => Some(Comparison { base: base.flatten(), point }),
    })
}

/// Appends the data of the patches to `sent`. Small files are read together, because they share stripes.
async fn read(
    site: &Site,
    comparison: &Comparison,
    wanted: &[Wanted],
    likes: &[Option<InodeId>],
    sent: &mut Vec<Bytes>,
) -> MetaResult<Reply> {
    let mut all_shared = Vec::new();
    let (mut patches, mut group, mut group_bytes) = (Vec::new(), Vec::new(), 0);

    for (index, chunk) in wanted.iter().enumerate() {
        if index >= PAGE_RECORDS_MAX || patches.iter().flatten().map(Patch::data_bytes).sum::<u64>() > STRIPE_BYTES_MAX.into() {
            return stopped("the request asks for more than one page");
        }

        let mut difference = site.ctx.view(|kv| comparison.chunk(kv, chunk.ino, chunk.chunk))?;
        let mut shared = match likes.get(index) {
            Some(&Some(like)) if difference.is_whole => site.ctx.view(|kv| comparison.shared_ranges(kv, [chunk.ino, like], chunk.chunk))?,
            _ => Vec::new(),
        };
        shared.truncate(SHARED_RANGES_MAX);
        // Only a digest needs the bytes that are not sent.
        if chunk.digest.is_none() {
            difference.added = difference.added.iter().flat_map(|range| outside(range, &shared)).collect();
        }

        group_bytes += difference.data_bytes_max();
        all_shared.push(shared.clone());
        group.push(Planned { wanted: chunk, difference, shared });

        if group_bytes >= STRIPE_BYTES_MAX || index + 1 == wanted.len() {
            patches.extend(read_group(site, comparison, std::mem::take(&mut group), sent).await?);
            group_bytes = 0;
        }
    }

    Ok(if all_shared.iter().all(Vec::is_empty) { Reply::Read(patches) } else { Reply::ReadShared(patches, all_shared) })
}

/// The parts of `range` that none of the ascending `others` covers.
fn outside(range: &Range<u32>, others: &[Range<u32>]) -> Vec<Range<u32>> {
    let mut parts = Vec::new();
    let mut start = range.start;
    for other in others.iter().filter(|other| other.start < range.end && range.start < other.end) {
        parts.push(start..other.start);
        start = other.end;
    }
    parts.push(start..range.end);
    parts.retain(|part| !part.is_empty());
    parts
}

async fn read_group(
    site: &Site,
    comparison: &Comparison,
    group: Vec<Planned<'_>>,
    sent: &mut Vec<Bytes>,
) -> MetaResult<Vec<Option<Patch>>> {
    let (new, old) = (comparison.point.tag(), comparison.base.as_ref().unwrap_or(&comparison.point).tag());
    let mut reads = Vec::new();
    for Planned { wanted, difference: ChunkDifference { added, moved, .. }, .. } in &group {
        let sides = [(new, added), (new, moved), (old, moved)];
        reads.extend(sides.map(|(tag, ranges)| Ranges { ino: tag.inode(wanted.ino), chunk: wanted.chunk, ranges: ranges.clone() }));
    }

    let (results, mut patches) = (data::read(site, &reads).await?, Vec::new());
    for (Planned { wanted, difference, shared }, [added, moved, former]) in group.into_iter().zip(results.as_chunks().0.iter().cloned()) {
        let (added, moved) = match (added, moved) {
            (Ok(added), Ok(moved)) => (added, moved),
            (Err(cause), _) | (_, Err(cause)) => {
                return Err(unreadable::explain(site, &comparison.point, wanted.ino, wanted.chunk, cause).await?);
            }
        };

        if difference.is_whole && wanted.digest.is_some_and(|known| known == digest(&difference.added, &added)) {
            patches.push(None);
            continue;
        }

        // An unreadable base only costs bytes.
        let mut runs = changed_blocks(&difference.moved, &moved.concat(), &former.unwrap_or_default().concat());
        let mut at = 0;
        for range in difference.added {
            for part in outside(&range, &shared) {
                let bytes = slice(&added, at + (part.start - range.start) as usize, part.len());
                runs.push((part, bytes));
            }
            at += range.len();
        }

        runs.sort_by_key(|(range, _)| range.start);
        let mut patch = Patch { holes: if difference.is_whole { vec![WHOLE_CHUNK] } else { difference.removed }, data: Vec::new() };
        for (range, bytes) in runs {
            let start = patch.data.pop_if(|last| last.end == range.start).map_or(range.start, |last| last.start);
            patch.data.push(start..range.end);
            sent.extend(bytes);
        }
        patches.push(Some(patch));
    }

    Ok(patches)
}

/// The parts of `ranges`, one per block, in which `new` differs from `old`. Both hold the bytes of those ranges.
fn changed_blocks(ranges: &[Range<u32>], new: &[u8], old: &[u8]) -> Vec<(Range<u32>, Vec<Bytes>)> {
    let (mut runs, mut at) = (Vec::new(), 0);
    for range in ranges {
        let mut start = range.start;
        while start < range.end {
            let end = range.end.min((start + 1).next_multiple_of(BLOCK as u32));
            let bytes = at..at + (end - start) as usize;
            if new.get(bytes.clone()) != old.get(bytes.clone()) {
                // A copy, so that a few changed blocks do not keep whole chunks in memory.
                runs.push((start..end, vec![Bytes::copy_from_slice(&new[bytes.clone()])]));
            }
            (start, at) = (end, bytes.end);
        }
    }
    runs
}
