//! The keys of a flat bucket as a read-only tree. Each key prefix that ends in a slash is a directory, and hides the object of its name.
//!
//! Objects are ordinary inodes of the [`Vfs`]. Directories exist only here. No grant covers a prefix, so names are never cached.

use crate::ops::{NAME_MAX, check_name};
use crate::types::{AttrReply, DirItem, EntryReply, Error, FileAttr, HandleId, NodeId, ROOT, Result};
use crate::vfs::Vfs;
use bytes::Bytes;
use holdfast_meta_client::MetaError;
use holdfast_objstore_proto::meta::{Kind, ListItem, ListPage, ListQuery};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Set in the node ids of directories. Inode numbers count up from a small number.
const DIRECTORY_BIT: u64 = 1 << 63;
const PAGE_KEYS: usize = 512;

pub struct FlatView {
    vfs: Arc<Vfs>,
    /// Every directory has the owner and mode of the bucket.
    root: FileAttr,
    /// The prefix and the kernel's lookup count.
    directories: Mutex<HashMap<NodeId, (Bytes, u64)>>,
    cursors: Mutex<HashMap<HandleId, Arc<tokio::sync::Mutex<Cursor>>>>,
    next_handle: AtomicU64,
}

/// An open directory. A cookie is a position, so seeking backwards lists again from the start.
#[derive(Default)]
struct Cursor {
    /// The entries that follow the cookie `passed`.
    window: VecDeque<DirItem>,
    passed: u64,
    after: Option<Bytes>,
    ended: bool,
}

impl Cursor {
    fn push(&mut self, node: NodeId, name: Bytes, kind: Kind) {
        self.window.push_back(DirItem { node, name, kind, next: self.passed + self.window.len() as u64 + 1, entry: None });
    }
}

/// A hash, so that `st_ino` stays the same after the kernel forgets the directory.
fn node_of_prefix(prefix: &[u8]) -> NodeId {
    let mut hasher = DefaultHasher::new();
    hasher.write(prefix);
    if prefix.is_empty() { ROOT } else { NodeId(hasher.finish() | DIRECTORY_BIT) }
}

fn key_of(item: &ListItem) -> &Bytes {
    let (ListItem::Object { key, .. } | ListItem::CommonPrefix(key)) = item;
    key
}

fn with_slash(key: &[u8]) -> Bytes {
    [key, b"/"].concat().into()
}

impl FlatView {
    pub async fn new(vfs: Arc<Vfs>) -> Result<Self> {
        let s = vfs.session().await?;
        let (attr, _) = s.meta.getattr(vfs.bucket.root).await.map_err(|e| vfs.meta_error(&s, e))?;
        // The grant would make the next PUT wait for a recall.
        s.meta.release(vec![attr.ino]);
        // A link count of 1 tells find(1) that the number of subdirectories is unknown.
        let root = FileAttr { nlink: 1, size: 0, ..vfs.attr_of(&*vfs.inode(ROOT)?, &attr).0 };
        let directories = Mutex::new(HashMap::from([(ROOT, (Bytes::new(), u64::MAX))]));
        Ok(Self { vfs, root, directories, cursors: Mutex::default(), next_handle: AtomicU64::new(1) })
    }

    pub fn is_directory(node: NodeId) -> bool {
        node == ROOT || node.0 & DIRECTORY_BIT != 0
    }

    pub fn directory_attr(&self, node: NodeId) -> AttrReply {
        AttrReply { attr: FileAttr { node, ..self.root.clone() }, attr_valid: self.vfs.config.valid }
    }

    fn prefix(&self, node: NodeId) -> Result<Bytes> {
        self.directories.lock().get(&node).map(|(prefix, _)| prefix.clone()).ok_or(Error::Stale)
    }

    async fn list(&self, prefix: Bytes, after: Option<Bytes>, keys_max: usize) -> Result<ListPage> {
        let (s, query) = (self.vfs.session().await?, ListQuery { prefix, delimiter: Some("/".into()), after, keys_max });
        s.meta.list(self.vfs.bucket.id, query).await.map_err(|e| self.vfs.meta_error(&s, e))
    }

    async fn has_keys(&self, prefix: Bytes) -> Result<bool> {
        Ok(!self.list(prefix, None, 1).await?.items.is_empty())
    }

    pub async fn lookup(&self, parent: NodeId, name: Bytes) -> Result<EntryReply> {
        if name.len() > NAME_MAX {
            return Err(Error::NameTooLong);
        }
        let key = Bytes::from([self.prefix(parent)?, name].concat());
        if self.has_keys(with_slash(&key)).await? {
            return Ok(self.enter_directory(with_slash(&key)));
        }
        let s = self.vfs.session().await?;
        let granting = self.vfs.granting();
        loop {
            let found = async { s.meta.getattr(s.meta.resolve(self.vfs.bucket.id, key.clone()).await?.0.ino).await };
            match found.await {
                Ok((attr, grant)) => return Ok(self.vfs.entered(&s, &granting, &attr, grant, Duration::ZERO)),
                // A PUT replaced the object between the two calls.
                Err(MetaError::Stale) => {}
                Err(MetaError::Invalid(_) | MetaError::NameTooLong) => return Err(Error::NotFound),
                Err(e) => return Err(self.vfs.meta_error(&s, e)),
            }
        }
    }

    fn enter_directory(&self, prefix: Bytes) -> EntryReply {
        let (mut directories, mut node) = (self.directories.lock(), node_of_prefix(&prefix));
        while directories.get(&node).is_some_and(|(other, _)| *other != prefix) {
            node = NodeId(node.0.wrapping_add(1) | DIRECTORY_BIT);
        }
        directories.entry(node).or_insert((prefix, 0)).1 += 1;
        let AttrReply { attr, attr_valid } = self.directory_attr(node);
        EntryReply { attr, attr_valid, entry_valid: Duration::ZERO }
    }

    pub fn forget(&self, node: NodeId, lookups: u64) {
        let mut directories = self.directories.lock();
        match directories.get_mut(&node) {
            Some((_, count)) if *count > lookups => *count -= lookups,
            Some(_) => drop(directories.remove(&node)),
            None => self.vfs.forget(&[(node, lookups)]),
        }
    }

    pub fn opendir(&self) -> HandleId {
        HandleId(self.next_handle.fetch_add(1, Ordering::Relaxed))
    }

    pub fn releasedir(&self, handle: HandleId) {
        self.cursors.lock().remove(&handle);
    }

    /// Offers entries with cookies above `after` to `fill`, until it returns false or the page ends.
    pub async fn readdir(&self, node: NodeId, handle: HandleId, after: u64, fill: impl FnMut(&DirItem) -> bool) -> Result<()> {
        let (prefix, cursor) = (self.prefix(node)?, self.cursors.lock().entry(handle).or_default().clone());
        let mut cursor = cursor.lock().await;
        if after == 0 || after < cursor.passed || (cursor.passed == 0 && cursor.window.is_empty()) {
            let own_name = prefix.rsplit(|byte| *byte == b'/').nth(1).map_or(0, |name| name.len() + 1);
            *cursor = Cursor::default();
            cursor.push(node, ".".into(), Kind::Dir);
            cursor.push(node_of_prefix(&prefix[..prefix.len() - own_name]), "..".into(), Kind::Dir);
        }
        loop {
            while cursor.passed < after && cursor.window.pop_front().is_some() {
                cursor.passed += 1;
            }
            if cursor.ended || !cursor.window.is_empty() {
                let _ = cursor.window.iter().all(fill);
                return Ok(());
            }
            self.read_page(&prefix, &mut cursor).await?;
        }
    }

    async fn read_page(&self, prefix: &Bytes, cursor: &mut Cursor) -> Result<()> {
        let page = self.list(prefix.clone(), cursor.after.clone(), PAGE_KEYS).await?;
        for item in &page.items {
            let entry = match item {
                ListItem::CommonPrefix(key) => Some((node_of_prefix(key), key.slice(prefix.len()..key.len() - 1), Kind::Dir)),
                ListItem::Object { key, .. } if self.is_hidden(key, &page).await? => None,
                ListItem::Object { key, attr, .. } => Some((self.vfs.node_of(attr.ino), key.slice(prefix.len()..), Kind::File)),
            };
            if let Some((node, name, kind)) = entry.filter(|(_, name, _)| check_name(name).is_ok()) {
                cursor.push(node, name, kind);
            }
            cursor.after = Some(key_of(item).clone());
        }
        (cursor.ended, cursor.after) = (page.next.is_none(), page.next);
        Ok(())
    }

    /// Whether a directory has the name of this object. Other keys, such as `a.txt`, can sort between `a` and `a/`.
    async fn is_hidden(&self, key: &[u8], page: &ListPage) -> Result<bool> {
        let directory = with_slash(key);
        match page.items.binary_search_by(|item| key_of(item).cmp(&directory)) {
            Err(at) if at == page.items.len() && page.next.is_some() => self.has_keys(directory).await,
            found => Ok(found.is_ok()),
        }
    }
}
