//! ETags, conditions on them, and the record S3 keeps with an object.

use crate::state::fail::{Done, invalid};
use crate::state::keys;
use crate::state::limits::INFO_BYTES_MAX;
use crate::state::record::{Inode, encode, load};
use crate::state::tx::Tx;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, Condition, Kind, MetaError, ObjectInfo};

/// The object record of an inode, as stored.
pub(crate) fn info(kv: &(impl KvRead + ?Sized), ino: InodeId) -> Result<Option<ObjectInfo>, StateError> {
    load(kv, &keys::info(ino))
}

/// The ETag of an inode: its record's, else `<16 hex of the inode>-<n>`, where n grows with each change of data.
pub(crate) fn etag_of(ino: InodeId, inode: &Inode, info: Option<&ObjectInfo>) -> String {
    match info.and_then(|i| i.etag.clone()) {
        Some(etag) => etag,
        None => format!("{:016x}-{}", ino.0, inode.number + 1),
    }
}

/// Whether [`etag_of`] made this ETag from an inode. That of an upload starts with 32 digits.
pub(crate) fn is_derived(etag: &str) -> bool {
    etag.find('-') == Some(16)
}

/// Headers that are true only of the uploaded bytes. The type and the rules for caching and download belong to the name.
const CONTENT_HEADERS: [&str; 2] = ["content-encoding", "content-language"];

/// The record as readers get it: always with its ETag, and without the headers that describe an earlier content.
///
/// Sync tools keep hashes and times in user metadata, under names of their choice, and trust them over the object's own. A write
/// through a mount therefore ends all user metadata, as a PUT does. Filtering on read also covers records of earlier releases.
pub(crate) fn with_etag(ino: InodeId, inode: &Inode, info: Option<ObjectInfo>) -> ObjectInfo {
    let etag = Some(etag_of(ino, inode, info.as_ref()));
    let mut info = info.unwrap_or_default();
    let rewritten = inode.number > 0 && info.etag.is_none();
    // A PUT sets both times to the same value.
    let touched = !inode.is_dir() && inode.mtime != inode.btime;
    let is_outdated = |name: &str| rewritten || touched && (name.ends_with("mtime") || name == "s3cmd-attrs" || name == "mc-attrs");
    info.headers.retain(|(name, _)| !name.strip_prefix("x-amz-meta-").is_some_and(is_outdated));
    info.headers.retain(|(name, _)| !(rewritten && CONTENT_HEADERS.contains(&name.as_str())));
    ObjectInfo { etag, ..info }
}

/// The attributes as S3 shows them: a directory is an object without data, however many names are in it.
pub(crate) fn attr_of(ino: InodeId, inode: &Inode) -> Attr {
    let attr = inode.attr(ino);
    Attr { size: if attr.kind == Kind::Dir { 0 } else { attr.size }, ..attr }
}

/// Data changed through a mount: only the headers stay in the record. [`with_etag`] hides the outdated ones among them.
pub(crate) fn data_changed(tx: &mut Tx, ino: InodeId) -> Result<(), StateError> {
    if let Some(old) = info(tx, ino)?
        && (old.etag.is_some() || !old.checksums.is_empty() || !old.parts.is_empty())
    {
        tx.put(keys::info(ino), encode(&ObjectInfo { headers: old.headers, ..ObjectInfo::default() }));
    }
    Ok(())
}

pub(crate) fn check_info(info: &ObjectInfo) -> Done<()> {
    let pairs = |v: &[(String, String)]| v.iter().map(|(a, b)| a.len() + b.len()).sum::<usize>();
    let bytes = info.etag.as_ref().map_or(0, String::len) + pairs(&info.headers) + pairs(&info.checksums);
    if bytes > INFO_BYTES_MAX {
        return invalid(format!("an object keeps at most {INFO_BYTES_MAX} bytes of headers"));
    }
    Ok(())
}

/// `etag`: of what the key holds now.
pub(crate) fn check_condition(condition: &Condition, etag: Option<String>) -> Done<()> {
    if condition.absent && etag.is_some() {
        return Err(MetaError::PreconditionFailed.into());
    }
    match (&condition.etag, etag) {
        (None, _) => Ok(()),
        (Some(_), None) => Err(MetaError::NotFound.into()),
        (Some(want), Some(is)) if want == "*" || *want == is => Ok(()),
        _ => Err(MetaError::PreconditionFailed.into()),
    }
}
