//! Directories that a mount left in a tree bucket. They hold no object, so listings do not show them, but they block a PUT of their name.

use crate::access::{Access, Caller};
use crate::door::{Inner, Session};
use crate::{error, ops};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Bucket, Command, Kind, MetaError, MetaResult, Name, QuotaTarget, Shape, XATTR_USED};
use s3s::{S3Error, S3Result};

/// Bounds the work of one request.
const DIRECTORIES_MAX: usize = 1000;
const ENTRIES_PER_READ: usize = 64;

struct Directory {
    parent: InodeId,
    name: Name,
    ino: InodeId,
    /// Ends in a slash.
    key: String,
}

enum Contents {
    /// Nothing but these directories, parents first.
    Empty(Vec<Directory>),
    /// The path of one entry that keeps the directory.
    Entry(String),
    /// More than [`DIRECTORIES_MAX`] directories, among them this one.
    TooMany(String),
}

/// `None` if `path` is not a directory.
async fn find(session: &Session, bucket: &Bucket, path: &str) -> MetaResult<Option<Directory>> {
    let (mut parent, mut ino, mut name) = (bucket.root, bucket.root, Name::new());
    for segment in path.split('/') {
        if matches!(segment, "" | "." | "..") {
            return Ok(None);
        }
        name = ops::key(segment);
        match session.meta.lookup(ino, name.clone()).await {
            Ok(looked) => match looked.entry.filter(|entry| entry.attr.kind == Kind::Dir) {
                Some(entry) => (parent, ino) = (ino, entry.attr.ino),
                None => return Ok(None),
            },
            Err(MetaError::NameTooLong | MetaError::Invalid(_)) => return Ok(None),
            Err(e) => return Err(e),
        }
    }
    Ok(Some(Directory { parent, name, ino, key: format!("{path}/") }))
}

/// `None` if `path` is not a directory.
async fn inspect(session: &Session, bucket: &Bucket, path: &str) -> MetaResult<Option<Contents>> {
    let Some(top) = find(session, bucket, path).await? else { return Ok(None) };
    let (mut found, mut visited) = (vec![top], 0);
    while let Some((parent, prefix)) = found.get(visited).map(|directory| (directory.ino, directory.key.clone())) {
        visited += 1;

        match session.meta.resolve(bucket.id, ops::key(&prefix)).await {
            Ok(_) => return Ok(Some(Contents::Entry(prefix))),
            Err(MetaError::NotFound) => {}
            Err(e) => return Err(e),
        }

        let mut after = 0;
        loop {
            let (entries, _) = session.meta.readdir(parent, after, ENTRIES_PER_READ).await?;
            let Some((last, _)) = entries.last() else { break };
            after = last.cookie;
            for (entry, attr) in entries {
                let path = format!("{prefix}{}", String::from_utf8_lossy(&entry.name));
                if attr.kind != Kind::Dir {
                    return Ok(Some(Contents::Entry(path)));
                } else if found.len() == DIRECTORIES_MAX {
                    return Ok(Some(Contents::TooMany(path)));
                }
                found.push(Directory { parent, name: entry.name, ino: attr.ino, key: path + "/" });
            }
        }
    }

    Ok(Some(Contents::Empty(found)))
}

/// Removes the directory that a key such as `name/` refers to, if it holds nothing but empty directories.
pub async fn remove_if_empty(door: &Inner, caller: &Caller, session: &Session, bucket: &Bucket, key: &str) -> S3Result<()> {
    let Some(path) = key.strip_suffix('/').filter(|_| bucket.shape == Shape::Tree) else { return Ok(()) };
    let removal = async {
        if let Some(Contents::Empty(directories)) = inspect(session, bucket, path).await? {
            for Directory { parent, name, .. } in directories.into_iter().rev() {
                door.commit_for(Some(caller), session, Command::Rmdir { dir: parent, name }).await?;
            }
        }
        Ok(())
    };
    unless_changed(removal.await)
}

/// Removes the empty directory whose key `name/` was just deleted. It is still there if a mount has made it or changed its mode.
/// It stays if a mount uses it, or if it has a quota.
pub async fn remove_after_key(door: &Inner, caller: &Caller, session: &Session, bucket: &Bucket, key: &str) -> S3Result<()> {
    let Some(path) = key.strip_suffix('/').filter(|_| bucket.shape == Shape::Tree) else { return Ok(()) };
    let project = async |ino| {
        session.meta.quota(bucket.id, QuotaTarget::Inode(ino), None).await.map(|view| view.directory.map(|(project, _)| project))
    };

    let removal = async {
        let Some(Directory { parent, name, ino, key }) = find(session, bucket, path).await? else { return Ok(()) };
        let is_empty = session.meta.readdir(ino, 0, 1).await?.0.is_empty();
        if !is_empty || session.meta.xattrs(ino).await?.get(XATTR_USED).is_some() || project(ino).await? != project(parent).await? {
            return Ok(());
        }

        match session.meta.resolve(bucket.id, ops::key(&key)).await {
            Err(MetaError::NotFound) => door.commit_for(Some(caller), session, Command::Rmdir { dir: parent, name }).await.map(drop),
            // Another client has put the key again.
            resolved => resolved.map(drop),
        }
    };
    unless_changed(removal.await)
}

fn unless_changed(removal: MetaResult<()>) -> S3Result<()> {
    match removal {
        // Another client changed the tree meanwhile.
        Err(MetaError::NotEmpty | MetaError::NotFound | MetaError::NotDir | MetaError::Stale) => Ok(()),
        result => result.map_err(error::meta),
    }
}

/// The S3 error for a failed write of `key`. If a directory is in the way, the error says what keeps it there,
/// if the caller may list it.
pub async fn explain(access: &Access, session: &Session, bucket: &Bucket, key: &str, failure: MetaError) -> S3Error {
    let MetaError::KeyConflict(why) = &failure else { return error::meta(failure) };
    if !access.may_list(&format!("{key}/")) {
        return error::meta(failure);
    }
    let why = match Box::pin(inspect(session, bucket, key)).await {
        Ok(Some(Contents::Empty(_))) => format!("{why} without objects; delete the key '{key}/' to remove it"),
        Ok(Some(Contents::Entry(path))) => format!("{why} that holds '{path}'"),
        Ok(Some(Contents::TooMany(path))) => format!("{why} with over {DIRECTORIES_MAX} subdirectories; delete '{path}/' first"),
        Ok(None) | Err(_) => why.clone(),
    };
    error::meta(MetaError::KeyConflict(why))
}

/// The S3 error for deleting a bucket that is not empty. For a tree it names an entry, because listings may show none.
pub async fn explain_not_empty(access: &Access, session: &Session, bucket: &Bucket) -> S3Error {
    let mut error = error::meta(MetaError::BucketNotEmpty);
    if bucket.shape == Shape::Tree
        && access.may_list("")
        && let Ok((entries, _)) = session.meta.readdir(bucket.root, 0, 1).await
        && let Some((entry, attr)) = entries.first()
    {
        let name = String::from_utf8_lossy(&entry.name);
        error.set_message(match attr.kind {
            Kind::Dir => format!("bucket is not empty: it holds a directory; if it has no objects, delete the key '{name}/'"),
            _ => format!("bucket is not empty: it holds '{name}'"),
        });
    } else if session.meta.getattr(bucket.root).await.is_ok_and(|(root, _)| root.size == 0) {
        error.set_message("bucket is not empty: it has noncurrent versions or delete markers, which `holdfast versions purge` removes");
    }
    error
}
