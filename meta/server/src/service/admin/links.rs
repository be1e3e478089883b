//! The folder of a link: finding it, counting its private files, and telling whether it is still in its place.
//!
//! It asks the mounts to commit what they have queued, but evicts none.

use crate::service::Service;
use crate::service::core::Core;
use crate::service::delegations::freeze::Lingerers;
use holdfast_meta_core::lease::Ask;
use holdfast_meta_core::{read, replication};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::access::SharedFolder;
use holdfast_objstore_proto::meta::{Attr, Bucket, Kind, ListItem, ListQuery, MetaError, MetaResult, Name, Shape};
use std::sync::Arc;
use std::time::Duration;

/// Names after which a count is reported as partial.
const NAMES_MAX: usize = 1_000_000;
const PAGE: usize = 256;
const RECALL_WAIT: Duration = Duration::from_secs(2);
const OTHERS_READ: u32 = 0o004;
const OTHERS_SEARCH: u32 = 0o001;

pub struct FoundFolder {
    pub folder: SharedFolder,
    /// `None` in a flat bucket.
    pub gid: Option<u32>,
    /// Every user of a mount may enter it.
    is_open: bool,
    has_silent_mount: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PrivateFiles {
    pub files: u64,
    /// Those whose mode, or that of a directory above, keeps out the users who are neither the owner nor in the group.
    pub private: u64,
    /// The folder was too large, or a mount with queued changes did not answer.
    pub is_partial: bool,
}

impl Service {
    /// `path` starts at the bucket's root. `NotFound` without such a folder, and `NotDir` for a file or a symbolic link.
    pub async fn find_folder(&self, bucket_name: &str, path: &str) -> MetaResult<FoundFolder> {
        let core = &self.core;
        let bucket = core.bucket(&Name::copy_from_slice(bucket_name.as_bytes()))?;
        if self.read(|kv| replication::shown(kv, bucket.id))?.is_some() {
            return Err(MetaError::Invalid(format!("{bucket_name} is a replica; share the folder at its source")));
        }

        let mut folder = SharedFolder { bucket: bucket.id, bucket_name: bucket_name.into(), prefix: String::new(), directory: None };
        if bucket.shape == Shape::Flat {
            folder.prefix = if path.is_empty() || path.ends_with('/') { path.into() } else { format!("{path}/") };
            let found = FoundFolder { folder, gid: None, is_open: true, has_silent_mount: false };
            return if has_keys(core, &bucket, &found.folder.prefix)? { Ok(found) } else { Err(MetaError::NotFound) };
        }

        let names = Vec::from_iter(path.split('/').filter(|name| !name.is_empty()));
        let mut names = names.into_iter();
        let mut ino = bucket.root;
        let mut is_open = true;
        let mut has_silent_mount = false;
        loop {
            has_silent_mount = has_silent_mount || !recall(core, vec![ino]).await;
            let attr = core.view(|kv| read::getattr(kv, ino))?;
            if attr.kind != Kind::Dir {
                return Err(MetaError::NotDir);
            }
            is_open &= attr.mode & OTHERS_SEARCH != 0;

            let Some(name) = names.next() else {
                folder.directory = Some(ino);
                return Ok(FoundFolder { folder, gid: Some(attr.gid), is_open, has_silent_mount });
            };
            ino = core.view(|kv| read::lookup(kv, ino, name.as_bytes()))?.ok_or(MetaError::NotFound)?.ino;
            folder.prefix.extend([name, "/"]);
        }
    }

    pub async fn count_private_files(&self, found: &FoundFolder) -> MetaResult<PrivateFiles> {
        let core = &self.core;
        let Some(top) = found.folder.directory else { return count_private_keys(core, &found.folder).await };

        let mut count = PrivateFiles { is_partial: found.has_silent_mount, ..PrivateFiles::default() };
        let mut left = vec![(top, found.is_open, 0)];
        let mut names = 0;
        while let Some((directory, is_open, after)) = left.pop() {
            if names >= NAMES_MAX {
                return Ok(PrivateFiles { is_partial: true, ..count });
            }
            tokio::task::yield_now().await;

            // The second reading has the modes that the mounts had queued.
            let held = Vec::from_iter(page(core, directory, after)?.iter().map(|(_, attr)| attr.ino).filter(|ino| is_held(core, *ino)));
            count.is_partial = count.is_partial || !recall(core, held).await;
            let entries = page(core, directory, after)?;
            names += entries.len();
            left.extend(entries.get(PAGE - 1).map(|(cookie, _)| (directory, is_open, *cookie)));

            for (_, attr) in entries {
                if attr.kind == Kind::Dir {
                    left.push((attr.ino, is_open && attr.mode & OTHERS_SEARCH != 0, 0));
                } else if attr.kind == Kind::File {
                    count.files += 1;
                    count.private += u64::from(!is_open || attr.mode & OTHERS_READ == 0);
                }
            }
        }
        Ok(count)
    }

    /// Whether the committed path still leads to the folder. A gateway checks the same for each request.
    pub fn has_folder(&self, folder: &SharedFolder) -> MetaResult<bool> {
        let core = &self.core;
        let bucket = match core.bucket(&Name::copy_from_slice(folder.bucket_name.as_bytes())) {
            Ok(bucket) if bucket.id == folder.bucket => bucket,
            Ok(_) | Err(MetaError::NoSuchBucket) => return Ok(false),
            Err(error) => return Err(error),
        };
        let Some(directory) = folder.directory else { return has_keys(core, &bucket, &folder.prefix) };

        let mut ino = bucket.root;
        for name in folder.prefix.split_terminator('/') {
            match core.view(|kv| read::lookup(kv, ino, name.as_bytes()))? {
                Some(entry) if entry.attr.kind == Kind::Dir => ino = entry.ino,
                _ => return Ok(false),
            }
        }
        Ok(ino == directory)
    }
}

/// The mounts of a flat bucket are read-only, so they have nothing to commit.
async fn count_private_keys(core: &Core, folder: &SharedFolder) -> MetaResult<PrivateFiles> {
    let mut query = ListQuery { prefix: Name::copy_from_slice(folder.prefix.as_bytes()), delimiter: None, after: None, keys_max: PAGE };
    let mut count = PrivateFiles::default();
    while count.files < NAMES_MAX as u64 {
        let page = core.view(|kv| read::list(kv, folder.bucket, &query))?;
        for item in &page.items {
            if let ListItem::Object { attr, .. } = item {
                count.files += 1;
                count.private += u64::from(attr.mode & OTHERS_READ == 0);
            }
        }

        let Some(next) = page.next else { return Ok(count) };
        query.after = Some(next);
        tokio::task::yield_now().await;
    }
    Ok(PrivateFiles { is_partial: true, ..count })
}

/// A whole bucket exists even if it is empty.
fn has_keys(core: &Core, bucket: &Bucket, prefix: &str) -> MetaResult<bool> {
    let query = ListQuery { prefix: Name::copy_from_slice(prefix.as_bytes()), delimiter: None, after: None, keys_max: 1 };
    let page = core.view(|kv| read::list(kv, bucket.id, &query))?;
    Ok(prefix.is_empty() || !page.items.is_empty() || page.next.is_some())
}

/// Entries by their cookies. A directory that is deleted meanwhile counts as empty.
fn page(core: &Core, directory: InodeId, after: u64) -> MetaResult<Vec<(u64, Attr)>> {
    match core.view(|kv| read::readdir(kv, directory, after, PAGE)) {
        Err(MetaError::Stale) => Ok(Vec::new()),
        entries => Ok(entries?.into_iter().map(|(entry, attr)| (entry.cookie, attr)).collect()),
    }
}

fn is_held(core: &Core, ino: InodeId) -> bool {
    !core.grants.lock().table().row(ino).holds.is_empty()
}

/// False if a mount may still have changes of these inodes.
async fn recall(core: &Arc<Core>, inos: Vec<InodeId>) -> bool {
    let asked = core.call_holders_beside(inos.clone(), Ask::Look, Lingerers::Pass);
    tokio::time::timeout(RECALL_WAIT, asked).await.is_ok() && !inos.iter().any(|ino| core.has_lingering_writer(*ino))
}
