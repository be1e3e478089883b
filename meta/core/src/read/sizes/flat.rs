//! The objects of a flat bucket. The request's path is a key, or a prefix up to a slash.

use super::{Step, directory_of, live_file, prefix_of};
use crate::KvRead;
use crate::files::dir;
use crate::read::list;
use crate::state::fail::Done;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{ListItem, ListQuery, MetaError, Name, SizeCursor};

impl Step<'_> {
    pub(super) fn flat_path(&self) -> Vec<u8> {
        let path = &self.query.request.path[..];
        path.strip_suffix(b"/").unwrap_or(path).to_vec()
    }

    /// `state` is not a snapshot's view, and `shown` is the id of the bucket or of its snapshot there.
    pub(super) fn count_keys(&mut self, state: &dyn KvRead, shown: BucketId, has_versions: bool) -> Done<Option<SizeCursor>> {
        let path = self.flat_path();
        let after = if let SizeCursor::Keys(after) = &self.query.cursor { Some(after.clone()) } else { None };
        let is_first = after.is_none();
        if is_first && let Some(entry) = dir::find(self.kv, self.record.root, &path)? {
            let inode = dir::inode(self.kv, entry.ino)?;
            self.count(Name::new(), inode.uid, None, live_file(inode.size));
        }

        let listing = ListQuery { prefix: prefix_of(&path).into(), delimiter: None, after, keys_max: self.left };
        let page = list(state, shown, &listing)??;
        for item in &page.items {
            if let ListItem::Object { key, attr, .. } = item {
                let group = self.group_of(directory_of(&key[listing.prefix.len()..]));
                self.count(group, attr.uid, None, live_file(attr.size));
            }
        }

        if is_first && self.sums.is_empty() && page.next.is_none() && !path.is_empty() && !has_versions {
            return Err(MetaError::NotFound.into());
        }
        Ok(page.next.map(SizeCursor::Keys))
    }
}
