//! Answers a mount's guesses about the files that it will use next.
//!
//! A guess concerns only inodes that the session holds already. It never recalls, and it never waits for another session.

use crate::service::core::Core;
use crate::service::reads::cold::Rows;
use crate::service::sessions::session::Session;
use crate::state::Layers;
use holdfast_meta_client::{Grant, Looked, MapPart, PREFETCH_MAX, Prefetched, Use};
use holdfast_meta_core::{StateError, quota, read};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, CHUNK_BYTES, InodeFlags, Kind, MappedExtent, MetaError, MetaResult, Name, SnapshotTag};
use std::sync::Arc;

/// The part of a file whose map is sent. A longer file is worth a request of its own.
pub(crate) const START_BYTES: u32 = (CHUNK_BYTES / 4) as u32;
/// An answer ends at about this size, which is well within the mount's cache of inline data.
const ANSWER_BYTES: usize = 2 << 20;

fn map_bytes(extents: &[MappedExtent]) -> usize {
    extents.iter().map(|extent| size_of::<MappedExtent>() + extent.inline.as_ref().map_or(0, |data| data.len())).sum()
}

impl Core {
    pub(crate) async fn prefetch(&self, session: &Session, inos: &[InodeId], using: Use) -> MetaResult<Vec<Prefetched>> {
        self.metrics.reads.inc();
        match using {
            _ if inos.len() > PREFETCH_MAX => Err(MetaError::Invalid(format!("more than {PREFETCH_MAX} inodes"))),
            Use::Read => self.file_starts(session, inos).await,
            // A reader that has not reclaimed its delegation yet is not in the table.
            Use::Write if self.grace.is_active() => Ok(Vec::new()),
            Use::Write => self.upgrades(session, inos).await,
            _ => Err(MetaError::Invalid("a prefetch is for reading or writing".into())),
        }
    }

    pub(crate) async fn lookup_with_map(
        self: &Arc<Self>,
        session: &Session,
        dir: InodeId,
        name: &Name,
    ) -> MetaResult<(Looked, Option<Prefetched>)> {
        let looked = self.lookup(session, dir, name).await?;
        let file = match &looked.entry {
            // The lookup has made its grants, so it is answered even if this fails.
            Some(entry) if entry.attr.kind == Kind::File && entry.attr.size > 0 => {
                self.file_starts(session, &[entry.ino]).await.unwrap_or_default().pop()
            }
            _ => None,
        };
        Ok((looked, file))
    }

    async fn file_starts(&self, session: &Session, inos: &[InodeId]) -> MetaResult<Vec<Prefetched>> {
        let read = |kv: &Layers| -> Result<MetaResult<Vec<Prefetched>>, StateError> {
            let mut files = Vec::new();
            let mut bytes = 0;
            for &ino in inos {
                let Some(stamp) = self.grants.lock().table().row(ino).usable_hold(session.id).map(|hold| hold.stamp) else { continue };
                let Some(attr) = read::getattr(kv, ino)?.ok().filter(|attr| attr.kind == Kind::File) else { continue };
                let Ok((file_size, range, extents)) = read::map_part(kv, ino, 0, 0..START_BYTES, &|id| kv.staged(id))? else { continue };
                bytes += map_bytes(&extents);
                files.push(Prefetched { attr, grant: Grant::Excl { stamp }, map: Some(MapPart { file_size, range, extents }) });
                if bytes >= ANSWER_BYTES {
                    break;
                }
            }
            Ok(Ok(files))
        };
        self.when_cached(Rows::FileStarts(inos), || self.admits(session).and_then(|()| self.view(read))).await
    }

    pub(crate) async fn upgrades(&self, session: &Session, inos: &[InodeId]) -> MetaResult<Vec<Prefetched>> {
        let upgrade = |kv: &Layers| -> Result<MetaResult<Vec<Prefetched>>, StateError> {
            let mut attrs: Vec<Attr> = Vec::new();
            for &ino in inos.iter().filter(|ino| SnapshotTag::of_inode(**ino).is_none()) {
                let Ok(mut attr) = read::getattr(kv, ino)? else { continue };
                attr.flags = attr.flags.with(quota::flags(kv, attr.bucket)?);
                if read::keeps_tree_versions(kv, attr.bucket)? {
                    attr.flags = attr.flags.with(InodeFlags::KEEPS_VERSIONS);
                }
                attrs.push(attr);
            }
            let mut rows = self.grants.lock();
            attrs.retain(|attr| !rows.frozen.contains(&attr.bucket));
            let granted = attrs.into_iter().filter_map(|attr| {
                let stamp = rows.change(attr.ino, |row| row.upgrade_if_alone(session.id))?;
                Some(Prefetched { attr, grant: Grant::Excl { stamp }, map: None })
            });
            Ok(Ok(granted.collect()))
        };
        self.when_cached(Rows::Inodes(inos), || self.admits(session).and_then(|()| self.view(upgrade))).await
    }
}
