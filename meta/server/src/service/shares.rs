//! The calls of mounts that use an inode together: claims, reads beside writers, and flushes.

use super::cold::Rows;
use super::core::Core;
use super::grace::Subject;
use super::grants::{self, Blocked};
use super::session::Session;
use crate::state::Layers;
use holdfast_meta_client::{Claim, Claimed, Grant, MapPart};
use holdfast_meta_core::limits::{FILE_BYTES_MAX, LINKS_MAX};
use holdfast_meta_core::{StateError, quota, read, rules};
use holdfast_objstore_base::level::Feature;
use holdfast_objstore_proto::meta::{Attr, CHUNK_BYTES, InodeFlags, Kind, MetaError, MetaResult, SnapshotTag};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// A claim is refused after this many recalls or waits.
const CLAIM_TRIES: u32 = 16;
const MAP_BYTES_MAX: u64 = 128 * CHUNK_BYTES;
const SET_ID_BITS: u32 = 0o6000;

pub(super) fn settle_names(kv: &Layers, rows: &mut grants::Rows, dir: InodeId) -> Result<(), StateError> {
    rows.change(dir, |row| row.settle_names(|name| Ok(matches!(read::lookup(kv, dir, name)?, Ok(Some(_))))))
}

/// Whether the commit of the claimed change is certain to succeed, and changes nothing that other shares rely on.
fn is_claimable(kv: &Layers, attr: &Attr, claim: &Claim) -> Result<bool, StateError> {
    if SnapshotTag::of_inode(attr.ino).is_some() {
        return Ok(false);
    }
    Ok(match claim {
        Claim::Bytes { range, .. } => {
            let is_privileged = attr.mode & SET_ID_BITS != 0 || attr.flags.intersects(InodeFlags::CAPABILITY);
            attr.kind == Kind::File && !range.is_empty() && !is_privileged
        }
        Claim::Name { name, .. } => {
            let takes_names = attr.kind == Kind::Dir && (1..LINKS_MAX / 2).contains(&attr.nlink);
            takes_names && rules::check_name(name).is_ok() && matches!(read::lookup(kv, attr.ino, name)?, Ok(None))
        }
    })
}

impl Core {
    pub(super) fn has_shares(&self) -> bool {
        self.config.level.has(Feature::Shares)
    }

    pub(super) async fn claim(self: &Arc<Self>, session: &Session, ino: InodeId, claim: Claim) -> MetaResult<Claimed> {
        let cold = if let Claim::Name { name, .. } = &claim { Rows::Entry(ino, name) } else { Rows::Inode(ino) };
        let mut tries = if session.caching && self.has_shares() { CLAIM_TRIES } else { 0 };
        self.look(session, Subject::Directory(ino), cold, |kv, grants, now_ns| {
            let mut claimed = match read::getattr(kv, ino)? {
                Ok(attr) => Claimed { grant: Grant::Through, attr, range: 0..0, has_reserved_next: false },
                Err(error) => return Ok(Err(error)),
            };
            if quota::is_limited(kv, claimed.attr.bucket)? {
                claimed.attr.flags = claimed.attr.flags.with(InodeFlags::QUOTA);
            }
            let is_possible = tries > 0 && is_claimable(kv, &claimed.attr, &claim)?;
            let mut rows = grants.lock();
            if !is_possible || rows.frozen.contains(&claimed.attr.bucket) {
                return Ok(Ok(Ok(claimed)));
            }
            settle_names(kv, &mut rows, ino)?;
            claimed.grant = match rows.claim(ino, session.id, &claim, now_ns) {
                Ok(Grant::Through) => return Ok(Ok(Ok(claimed))),
                Ok(grant) => grant,
                Err(blocked) => {
                    // Without its share, the session may be able to get the whole inode.
                    let ends_own = matches!(&blocked, Blocked::Recall { holds, .. } if holds.iter().any(|hold| hold.session == session.id));
                    tries = if ends_own { 0 } else { tries - 1 };
                    return Ok(Ok(Err(blocked)));
                }
            };
            self.metrics.claims.inc();
            rows.change(ino, |row| match &claim {
                Claim::Bytes { range, .. } => claimed.range = row.claimed_range(session.id, range.start).unwrap_or_default(),
                Claim::Name { .. } => {
                    row.advance_time(&claimed.attr, super::work::retention::now(self));
                    claimed.attr = row.with_claimed_names(claimed.attr.clone());
                }
            });
            Ok(Ok(Ok(claimed)))
        })
        .await
    }

    pub(super) async fn read_map(self: &Arc<Self>, session: &Session, ino: InodeId, range: Range<u64>, ahead: u64) -> MetaResult<MapPart> {
        if range.start > range.end || range.end - range.start > MAP_BYTES_MAX {
            return Err(MetaError::Invalid(format!("a read has at most {MAP_BYTES_MAX} bytes")));
        }
        let start = range.start.min(FILE_BYTES_MAX);
        let mapped = start..ahead.max(range.end).min(start + MAP_BYTES_MAX).min(FILE_BYTES_MAX);
        let chunks = (mapped.start / CHUNK_BYTES) as u32..mapped.end.div_ceil(CHUNK_BYTES) as u32;
        let short = MapPart::within_chunk(&mapped);
        let cold = match &short {
            Some((chunk, bytes)) => Rows::MapPart { ino, chunk: *chunk, bytes },
            None => Rows::Extents { ino, from: chunks.start, to: chunks.end },
        };
        self.read_past_writers(session, Subject::Inode(ino), cold, |kv, attempt| {
            let file_size = match read::getattr(kv, ino)? {
                Ok(attr) => attempt.data(&attr, &range),
                Err(error) => return Ok(Err(error)),
            };
            let whole_chunks =
                |extents| MapPart { file_size, range: u64::from(chunks.start) * CHUNK_BYTES..u64::from(chunks.end) * CHUNK_BYTES, extents };
            Ok(match short.clone() {
                _ if attempt.is_blocked() => Ok(whole_chunks(Vec::new())),
                Some((chunk, bytes)) => read::map_part(kv, ino, chunk, bytes, &|id| kv.staged(id))?.map(|(_, range, extents)| MapPart {
                    file_size,
                    range,
                    extents,
                }),
                None => read::extents(kv, ino, chunks.clone(), &|id| kv.staged(id))?.map(whole_chunks),
            })
        })
        .await
        .inspect(|part| self.work.compaction.map_was_read(ino, &chunks, &part.extents, self.config.compaction.fragments_min))
    }

    pub(super) async fn flush_writers(self: &Arc<Self>, session: &Session, ino: InodeId) -> MetaResult<()> {
        self.read_past_writers(session, Subject::Inode(ino), Rows::Inode(ino), |_, attempt| {
            attempt.flush(ino);
            Ok(Ok(()))
        })
        .await
    }
}

impl crate::Service {
    /// The inodes that several mounts are changing or competing for, with the sessions that hold them now.
    pub fn contended(&self) -> BTreeMap<InodeId, Vec<SessionId>> {
        self.core.grants.lock().table().contended(self.core.now_ns())
    }
}
