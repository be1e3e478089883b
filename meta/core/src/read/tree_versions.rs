//! What S3 reads of the versions in a tree. A listing merges the tree's files with the recorded keys.

use super::list::{last_key, list_in};
use super::objects::object_at;
use super::versions::{Keys, common_prefix, item, page_of, successor};
use crate::KvRead;
use crate::commands::object::{attr_of, info, with_etag};
use crate::files::dir;
use crate::state::fail::Done;
use crate::state::keys;
use crate::state::limits::{KEY_BYTES_MAX, LIST_VISITS_MAX};
use crate::state::record::BucketRecord;
use crate::tracking::versions::tree::{Key, directories, records};
use crate::tracking::versions::{History, Settings, lifecycle, object_of};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{
    ListItem, ListQuery, MetaError, Name, StoredObject, VersionId, VersionItem, VersionMarker, VersionPage, VersionQuery,
};

fn is_visible(key: &[u8]) -> bool {
    key.len() <= KEY_BYTES_MAX && !records::is_record(key) && std::str::from_utf8(key).is_ok()
}

pub(super) fn version(
    kv: &dyn KvRead,
    bucket: BucketId,
    record: &BucketRecord,
    settings: &Settings,
    path: &Name,
    wanted: Option<VersionId>,
    has_versions: bool,
) -> Done<StoredObject> {
    let with_expiry = |object: StoredObject| -> Done<StoredObject> {
        if settings.lifecycle.is_none() || directories::is_key(path) {
            return Ok(object);
        }
        let now = super::trusted_time(kv)?.map_or(object.attr.ctime, |trusted| trusted.time);
        let aged = super::ages::at_path(kv, record, path, &object.attr, now)?;
        Ok(StoredObject { expiry: lifecycle::expiry(kv, settings, path, &aged, &object.info)?, ..object })
    };

    if !has_versions || !is_visible(path) || directories::is_key(path) && !directories::have_versions(kv, settings)? {
        if matches!(wanted, Some(VersionId::Sequence(_))) {
            return Err(MetaError::NoSuchVersion.into());
        }
        let (attr, info) = object_at(kv, record, path)?;
        return with_expiry(StoredObject { version: None, lock: None, expiry: None, attr, info });
    }

    let key = Key::load(kv, bucket, record, path)?;
    let (id, version, ino) = object_of(key.find(kv, wanted)?, wanted, settings)?;
    let inode = dir::inode(kv, ino)?;
    let info = with_etag(ino, &inode, info(kv, ino)?);
    let lock = settings.has_lock.then_some(version.lock);
    let mut object = StoredObject { version: Some(id), lock, expiry: None, attr: attr_of(ino, &inode), info };

    if key.is_current(&version) {
        object = with_expiry(object)?;
    }
    // A condition may have the time from a listing of versions, or the mtime from a read without an id. Both must hold for the version.
    if wanted.is_some() {
        object.attr.mtime = object.attr.mtime.min(version.created);
    }
    Ok(object)
}

/// Adds the versions of one key that follow the id `after`, up to one item beyond the page.
fn add_key(kv: &dyn KvRead, key: &Key, after: Option<VersionId>, query: &VersionQuery, items: &mut Vec<VersionItem>) -> Done<()> {
    let path = key.history.key();
    if let (Some((id, version)), None) = (key.pending, after) {
        items.push(item(kv, path, id, &version, true)?);
    }
    let Some(head) = key.history.head else { return Ok(()) };
    let below = match after {
        None => u64::MAX,
        Some(VersionId::Null) => head.null.unwrap_or(u64::MAX),
        Some(VersionId::Sequence(sequence)) => key.find(kv, after)?.map_or(sequence, |(_, version)| version.sequence),
    };
    for version in key.history.below(kv, below, query.items_max.saturating_add(1).saturating_sub(items.len()))? {
        items.push(item(kv, path, head.id(&version), &version, key.is_current(&version))?);
    }
    Ok(())
}

/// A page that ends early, after all versions of `key`.
fn cut_short(items: Vec<VersionItem>, key: Name) -> VersionPage {
    VersionPage { items, next: Some(VersionMarker { key, version: Some(VersionId::Sequence(0)) }) }
}

pub(super) fn list(kv: &dyn KvRead, bucket: BucketId, record: &BucketRecord, query: &VersionQuery) -> Done<VersionPage> {
    let is_prefix = |key: &Name| common_prefix(query, key).as_ref() == Some(key);
    let behind = |key: &Name| if is_prefix(key) { keys::after_prefix(key) } else { Some(successor(key)) };

    let mut items = Vec::new();
    if let Some(VersionMarker { key, version: version @ Some(_) }) = &query.after
        && key.starts_with(&query.prefix)
        && is_visible(key)
        && common_prefix(query, key).is_none()
    {
        add_key(kv, &Key::load(kv, bucket, record, key)?, *version, query, &mut items)?;
    }

    let after = query.after.as_ref().map(|after| after.key.clone());
    let mut from = after.as_ref().map_or(Some(Vec::new()), behind).map(|from| from.max(query.prefix.to_vec()));
    let keys_max = query.items_max.saturating_add(1);
    let files = list_in(kv, bucket, &ListQuery { prefix: query.prefix.clone(), delimiter: query.delimiter.clone(), after, keys_max })?;

    let mut live = files.items.iter().peekable();
    let mut heads = Keys::new(kv, bucket, None);
    let mut hidden = 0;

    while items.len() <= query.items_max
        && let Some(start) = &from
    {
        let head = heads.first_from(start)?.filter(|key| key.starts_with(&query.prefix));
        let file = live.peek().map(|item| last_key(item));
        if let (None, Some(end)) = (&file, &files.next)
            && head.as_ref().is_none_or(|head| head > end)
        {
            return Ok(cut_short(items, end.clone()));
        }
        let Some(key) = head.into_iter().chain(file).min() else { break };

        if !is_visible(&key) {
            hidden += 1;
            let marker = key.slice(..key.len() - 1);
            if hidden >= LIST_VISITS_MAX && records::is_record(&key) && is_visible(&marker) && !is_prefix(&marker) {
                return Ok(cut_short(items, marker));
            }
            from = Some(successor(&key));
            continue;
        }

        let shown = common_prefix(query, &key).unwrap_or(key);
        from = behind(&shown);
        match live.next_if(|item| last_key(item) == shown) {
            _ if is_prefix(&shown) => items.push(VersionItem::CommonPrefix(shown)),
            Some(ListItem::Object { attr, info, .. })
                if directories::is_key(&shown) && History::in_tree(kv, bucket, &shown)?.head.is_none() =>
            {
                let object = Some((0, info.etag.clone().unwrap_or_default()));
                items.push(VersionItem::Version { key: shown, id: VersionId::Null, is_latest: true, modified: attr.mtime, object });
            }
            _ => add_key(kv, &Key::load(kv, bucket, record, &shown)?, None, query, &mut items)?,
        }
    }

    Ok(page_of(items, query))
}
