//! The calls of mounts that use an inode together: claims, reads beside writers, and flushes.

use super::grants::{self, Blocked};
use crate::service::core::Core;
use crate::service::reads::cold::Rows;
use crate::service::sessions::grace::Subject;
use crate::service::sessions::session::Session;
use crate::state::Layers;
use holdfast_meta_client::{Claim, Claimed, Grant, MapPart};
use holdfast_meta_core::limits::{FILE_BYTES_MAX, LINKS_MAX};
use holdfast_meta_core::{StateError, quota, read, rules};
use holdfast_objstore_proto::meta::{Attr, CHUNK_BYTES, InodeFlags, Kind, MetaError, MetaResult, Name, Outcome, Reply, SnapshotTag, Step};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// A claim is refused after this many recalls or waits.
const CLAIM_TRIES: u32 = 16;
const MAP_BYTES_MAX: u64 = 128 * CHUNK_BYTES;
const SET_ID_BITS: u32 = 0o6000;

pub(crate) fn settle_names(kv: &Layers, rows: &mut grants::Rows, dir: &Attr) -> Result<(), StateError> {
    rows.change(dir.ino, |row| row.settle_names(dir.change, |name| Ok(matches!(read::lookup(kv, dir.ino, name)?, Ok(Some(_))))))
}

/// The claimed names that the steps of a batch change.
pub(crate) struct ClaimedSteps(BTreeMap<InodeId, Vec<(usize, Name, bool)>>);

impl ClaimedSteps {
    pub fn of(steps: &[Step]) -> Self {
        let mut dirs = BTreeMap::<_, Vec<_>>::new();
        for (index, step) in steps.iter().enumerate() {
            for (name, is_present) in step.change.claimed_names() {
                dirs.entry(step.change.subject()).or_default().push((index, name.clone(), is_present));
            }
        }
        Self(dirs)
    }
}

/// Whether the commit of the claimed change is certain to succeed, and changes nothing that other shares rely on.
fn is_claimable(kv: &Layers, attr: &Attr, claim: &Claim, claimed_inode: impl Fn(&Name) -> Option<InodeId>) -> Result<bool, StateError> {
    if SnapshotTag::of_inode(attr.ino).is_some() {
        return Ok(false);
    }
    let takes_names = attr.kind == Kind::Dir && (1..LINKS_MAX / 2).contains(&attr.nlink);
    let is_unused = |name: &Name| -> Result<bool, StateError> {
        Ok(rules::check_name(name).is_ok() && matches!(read::lookup(kv, attr.ino, name)?, Ok(None)))
    };
    let leads_to = |name: &Name, ino: InodeId| -> Result<bool, StateError> {
        if let Some(claimed) = claimed_inode(name) {
            return Ok(claimed == ino);
        }
        Ok(matches!(read::lookup(kv, attr.ino, name)?, Ok(Some(entry)) if entry.ino == ino && entry.attr.kind != Kind::Dir))
    };
    Ok(match claim {
        Claim::Bytes { range, .. } => {
            let is_privileged = attr.mode & SET_ID_BITS != 0 || attr.flags.intersects(InodeFlags::CAPABILITY);
            attr.kind == Kind::File && !range.is_empty() && !is_privileged
        }
        Claim::Name { name, .. } => takes_names && is_unused(name)?,
        Claim::Removal { name, ino } => takes_names && leads_to(name, *ino)?,
        Claim::Rename { from, to, ino } => takes_names && leads_to(from, *ino)? && is_unused(to)?,
    })
}

impl Core {
    pub(crate) async fn claim(self: &Arc<Self>, session: &Session, ino: InodeId, claim: Claim) -> MetaResult<Claimed> {
        let cold = claim.names().last().map_or(Rows::Inode(ino), |name| Rows::Entry(ino, name));
        let mut tries = if session.caching { CLAIM_TRIES } else { 0 };

        self.look(session, Subject::Directory(ino), cold, |kv, grants, now_ns| {
            let mut claimed = match read::getattr(kv, ino)? {
                Ok(attr) => Claimed { grant: Grant::Through, attr, range: 0..0, has_reserved_next: false },
                Err(error) => return Ok(Err(error)),
            };
            if quota::is_limited(kv, claimed.attr.bucket)? {
                claimed.attr.flags = claimed.attr.flags.with(InodeFlags::QUOTA);
            }

            let mut rows = grants.lock();
            let is_possible =
                tries > 0 && is_claimable(kv, &claimed.attr, &claim, |name| rows.table().row(ino).claimed_inode(session.id, name))?;
            if !is_possible || rows.frozen.contains(&claimed.attr.bucket) {
                return Ok(Ok(Ok(claimed)));
            }

            settle_names(kv, &mut rows, &claimed.attr)?;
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
                Claim::Name { .. } | Claim::Removal { .. } | Claim::Rename { .. } => {
                    row.advance_time(&claimed.attr, self.wall_time());
                    claimed.attr = row.with_claimed_names(claimed.attr.clone());
                }
            });
            Ok(Ok(Ok(claimed)))
        })
        .await
    }

    /// Ends the claims that a batch has fulfilled. `reply` is its reply.
    pub(crate) fn end_claims(&self, session: SessionId, steps: ClaimedSteps, reply: &Reply) -> MetaResult<()> {
        let is_applied =
            |index: usize| matches!(reply, Reply::Batch(outcomes) if !matches!(outcomes.get(index), None | Some(Outcome::Failed(_))));
        for (dir, names) in steps.0 {
            self.view_applied(|kv| {
                let Ok(attr) = read::getattr(kv, dir)? else { return Ok(Ok(())) };
                let mut rows = self.grants.lock();
                settle_names(kv, &mut rows, &attr)?;
                let applied = names.iter().filter(|(index, ..)| is_applied(*index)).map(|(_, name, is_present)| (name, *is_present));
                rows.change(dir, |row| row.end_names(session, applied));
                Ok(Ok(()))
            })?;
        }
        Ok(())
    }

    pub(crate) async fn read_map(self: &Arc<Self>, session: &Session, ino: InodeId, range: Range<u64>, ahead: u64) -> MetaResult<MapPart> {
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
        .inspect(|part| self.effects.fragments.map_was_read(ino, &chunks, &part.extents, self.config.compaction.fragments_min))
    }

    pub(crate) async fn flush_writers(self: &Arc<Self>, session: &Session, ino: InodeId) -> MetaResult<()> {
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
