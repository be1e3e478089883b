//! What a source answers when it cannot read a file of a point.

use super::Site;
use super::data::{self, Ranges, WHOLE_CHUNK};
use holdfast_meta_core::snapshot::Snapshot;
use holdfast_meta_core::{read, replication};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{MetaError, MetaResult};
use holdfast_objstore_proto::replication::Position;
use std::time::Duration;
use tokio::time::Instant;

/// An inode does not know its names, so the search walks the point. It gives up after this time.
const SEARCH_MAX: Duration = Duration::from_secs(60);

/// `Stale` if the file was deleted or repaired after the point. The target then starts again from a new point.
pub(super) async fn explain(site: &Site, point: &Snapshot, ino: InodeId, chunk: u32, cause: MetaError) -> MetaResult<MetaError> {
    let shown = site.ctx.view(|kv| replication::shown(kv, point.bucket).map(Ok))?;
    let present = shown.map_or(ino, |shown| shown.snapshot.tag().inode(ino));
    let before = site.ctx.view(|kv| read::getattr(kv, point.tag().inode(ino)))?;
    let is_obsolete = match site.ctx.view(|kv| read::getattr(kv, present).map(Ok))? {
        Ok(attr) if attr.nlink > 0 => {
            let wanted = [Ranges { ino: present, chunk, ranges: vec![WHOLE_CHUNK] }];
            attr.number != before.number && data::read(site, &wanted).await?.iter().all(Result::is_ok)
        }
        _ => true,
    };
    if is_obsolete {
        return Ok(MetaError::Stale);
    }
    Ok(describe(position_of(site, point, point.tag().inode(ino)).await?.as_ref(), cause))
}

pub(super) fn describe(position: Option<&Position>, cause: MetaError) -> MetaError {
    let path = position.map(|position| format!("/{:.200}", position.text()));
    let name = path.unwrap_or_else(|| "a file that `holdfast admin unreadable` lists".into());
    let remedy = "bring its disks back, or restore or delete it at the source, with its damaged versions";
    MetaError::Invalid(format!("cannot copy {name}; {remedy}. The syncs then go on ({})", super::sentence(cause)))
}

/// The result is kept, because the target repeats its request until the file is repaired.
async fn position_of(site: &Site, point: &Snapshot, ino: InodeId) -> MetaResult<Option<Position>> {
    let searched = &site.searched;
    let known = searched.lock().iter().find(|(known, _)| *known == (point.number, ino)).map(|(_, position)| position.clone());
    if let Some(position) = known {
        return Ok(position);
    }
    let found = search(site, point, ino).await?;
    let mut searched = searched.lock();
    searched.push_front(((point.number, ino), found.clone()));
    searched.truncate(super::SEARCHES_KEPT);
    Ok(found)
}

async fn search(site: &Site, point: &Snapshot, ino: InodeId) -> MetaResult<Option<Position>> {
    let deadline = Instant::now() + SEARCH_MAX;
    let mut after = None;
    while Instant::now() < deadline {
        let mut items = site.ctx.view(|kv| replication::survey(kv, point, after.as_ref(), u64::MAX))?;
        if let Some(item) = items.iter().find(|item| item.data.is_some_and(|(owner, _)| owner == ino)) {
            return Ok(Some(item.position.clone()));
        }
        let Some(last) = items.pop() else { break };
        after = Some(last.position);
        tokio::task::yield_now().await;
    }
    Ok(None)
}
