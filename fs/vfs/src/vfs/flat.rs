//! The keys of a flat bucket as a read-only tree. Each key prefix that ends in a slash is a directory, and hides the object of its name.
//!
//! Objects are ordinary inodes of the [`Vfs`]. Directories exist only here. No grant covers a prefix, so names are never cached.
//! A snapshot is listed like a bucket, under an id of its own.

mod handles;

use crate::ledger::Note;
use crate::ledger::record::Record;
use crate::names::check_name;
use crate::names::dircache::FIRST_COOKIE;
use crate::tables::numbers::PrefixId;
use crate::types::{AttrReply, DirItem, EntryReply, Error, FileAttr, HandleId, NodeId, ROOT, Result};
use crate::vfs::Vfs;
use bytes::Bytes;
use holdfast_meta_client::MetaError;
use holdfast_meta_client::limits::NAME_BYTES_MAX as NAME_MAX;
use holdfast_objstore_proto::meta::{Kind, ListItem, ListPage, ListQuery, SnapshotTag, TimeNs};
use holdfast_objstore_proto::{BucketId, InodeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const PAGE_KEYS: usize = 512;

pub struct FlatView {
    vfs: Arc<Vfs>,
    /// Every directory has the owner and mode of the bucket.
    root: FileAttr,
    directories: Mutex<HashMap<NodeId, Directory>>,
    cursors: Mutex<HashMap<HandleId, Arc<tokio::sync::Mutex<Cursor>>>>,
}

/// A directory that the kernel knows.
struct Directory {
    prefix: Prefix,
    lookups: u64,
    btime: TimeNs,
    note: Note,
}

impl Directory {
    fn new(vfs: &Vfs, node: NodeId, prefix: Prefix, lookups: u64, btime: TimeNs) -> Self {
        let snapshot = prefix.snapshot.map_or(0, |tag| u64::from(tag.0) + 1);
        let note = vfs.tables.config.ledger.note(|| Record::Prefix { lookups, node: node.0, snapshot, btime, keys: prefix.keys.clone() });
        Self { prefix, lookups, btime, note }
    }

    fn set_lookups(&mut self, lookups: u64) {
        self.lookups = lookups;
        self.note.set(lookups);
    }
}

/// A directory: the keys with a prefix, in the bucket or in a snapshot.
#[derive(Clone, PartialEq, Eq)]
struct Prefix {
    snapshot: Option<SnapshotTag>,
    keys: Bytes,
}

impl Prefix {
    fn with_keys(&self, keys: Bytes) -> Self {
        Self { snapshot: self.snapshot, keys }
    }

    fn parent(&self) -> Self {
        let own_name = self.keys.rsplit(|byte| *byte == b'/').nth(1).map_or(0, |name| name.len() + 1);
        self.with_keys(self.keys.slice(..self.keys.len() - own_name))
    }
}

/// An open directory. A cookie is a position, so seeking backwards lists again from the start.
#[derive(Default)]
struct Cursor {
    /// The entries that follow the cookie `passed`.
    window: VecDeque<DirItem>,
    passed: u64,
    after: Option<Bytes>,
    ended: bool,
    /// The keys of the last reply and of the entry before it, by cookie. The kernel continues after any of them, also in the next process.
    offered: BTreeMap<u64, (Bytes, Note)>,
}

impl Cursor {
    fn note_offer(&mut self, vfs: &Vfs, handle: HandleId, cookie: u64, key: Bytes) {
        let note = vfs.tables.config.ledger.note(|| Record::Listed { handle: handle.0, cookie, key: key.clone() });
        self.offered.insert(cookie, (key, note));
    }

    fn push(&mut self, node: NodeId, name: Bytes, kind: Kind) {
        self.window.push_back(DirItem { node, name, kind, next: self.passed + self.window.len() as u64 + 1, entry: None });
    }
}

fn root_of_snapshot(root: InodeId) -> Prefix {
    Prefix { snapshot: SnapshotTag::of_inode(root).map(|(tag, _)| tag), keys: Bytes::new() }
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
        let s = vfs.delegations.session().await?;
        let (attr, _) = s.meta.getattr(vfs.tables.root).await.map_err(|e| vfs.delegations.meta_error(&s, e))?;
        // The grant would make the next PUT wait for a recall.
        s.meta.release(vec![attr.ino]);
        // A link count of 1 tells find(1) that the number of subdirectories is unknown.
        let root = FileAttr { nlink: 1, size: 0, ..vfs.kernel.attr_of(&*vfs.tables.inode(ROOT)?, &attr).0 };
        let top = Directory { prefix: root_of_snapshot(vfs.tables.root), lookups: u64::MAX, btime: root.btime, note: Note::default() };
        let directories = Mutex::new(HashMap::from([(ROOT, top)]));
        Ok(Self { vfs, root, directories, cursors: Mutex::default() })
    }

    /// Restores the directories and listings that the kernel knows from the previous process.
    pub fn adopt(&self, legacy: &crate::vfs::restart::Legacy) {
        let mut cursors = HashMap::<HandleId, Cursor>::new();
        for (handle, cookie, key) in legacy.listed.iter().cloned() {
            cursors.entry(handle).or_default().note_offer(&self.vfs, handle, cookie, key);
        }
        self.cursors.lock().extend(cursors.into_iter().map(|(handle, cursor)| (handle, Arc::new(cursor.into()))));
        for record in legacy.prefixes.iter().cloned() {
            let Record::Prefix { lookups, node, snapshot, btime, keys } = record else { continue };
            let prefix = Prefix { snapshot: snapshot.checked_sub(1).map(|tag| SnapshotTag(tag as u32)), keys };
            self.directories.lock().insert(NodeId(node), Directory::new(&self.vfs, NodeId(node), prefix, lookups, btime));
        }
    }

    pub fn is_directory(node: NodeId) -> bool {
        node == ROOT || PrefixId::of(node).is_some()
    }

    fn id_of(&self, prefix: &Prefix) -> PrefixId {
        PrefixId::new(prefix.snapshot.filter(|_| self.vfs.mounted_snapshot().is_none()), &prefix.keys)
    }

    /// A hash, so that `st_ino` stays the same after the kernel forgets the directory.
    fn node_of(&self, prefix: &Prefix) -> NodeId {
        if *prefix == root_of_snapshot(self.vfs.tables.root) { ROOT } else { self.id_of(prefix).node() }
    }

    pub fn directory_attr(&self, node: NodeId) -> AttrReply {
        let btime = self.directories.lock().get(&node).map_or(self.root.btime, |known| known.btime);
        AttrReply { attr: FileAttr { node, btime, ..self.root.clone() }, attr_valid: self.vfs.tables.config.valid }
    }

    fn prefix(&self, node: NodeId) -> Result<Prefix> {
        self.directories.lock().get(&node).map(|known| known.prefix.clone()).ok_or(Error::Stale)
    }

    fn bucket_of(&self, prefix: &Prefix) -> BucketId {
        prefix.snapshot.map_or(self.vfs.tables.bucket.id, SnapshotTag::bucket)
    }

    async fn list(&self, prefix: &Prefix, after: Option<Bytes>, keys_max: usize) -> Result<ListPage> {
        let (s, query) = (
            self.vfs.delegations.session().await?,
            ListQuery { prefix: prefix.keys.clone(), delimiter: Some("/".into()), after, keys_max },
        );
        s.meta.list(self.bucket_of(prefix), query).await.map_err(|e| self.vfs.delegations.meta_error(&s, e))
    }

    async fn has_keys(&self, prefix: &Prefix) -> Result<bool> {
        let mut page = self.list(prefix, None, 1).await?;
        // A page of a snapshot can end among the keys that were created later.
        while page.items.is_empty() && page.next.is_some() {
            page = self.list(prefix, page.next, 1).await?;
        }
        Ok(!page.items.is_empty())
    }

    pub async fn lookup(&self, parent: NodeId, name: Bytes) -> Result<EntryReply> {
        if name.len() > NAME_MAX {
            return Err(Error::NameTooLong);
        }
        match &name[..] {
            b"." => return self.lookup_by_id(parent).await,
            b".." => return self.lookup_parent(parent).await,
            _ => {}
        }
        if parent.is_in_snapshots() {
            return self.lookup_snapshot(parent, name).await;
        }
        match self.lookup_key(&self.prefix(parent)?, &name).await {
            Err(Error::NotFound) if self.vfs.names.is_snapdir(parent, &name) => self.vfs.names.enter_snapdir().await,
            found => found,
        }
    }

    async fn lookup_snapshot(&self, list: NodeId, name: Bytes) -> Result<EntryReply> {
        let s = self.vfs.delegations.session().await?;
        let root = s
            .meta
            .lookup(self.vfs.tables.ino_of(list), name)
            .await
            .map_err(|e| self.vfs.delegations.meta_error(&s, e))?
            .entry
            .ok_or(Error::NotFound)?;
        s.meta.release(vec![root.ino]);
        Ok(self.enter_directory(root_of_snapshot(root.ino), root.attr.btime))
    }

    async fn lookup_key(&self, parent: &Prefix, name: &[u8]) -> Result<EntryReply> {
        let key = Bytes::from([&parent.keys[..], name].concat());
        let directory = parent.with_keys(with_slash(&key));
        if self.has_keys(&directory).await? {
            return Ok(self.enter_directory(directory, self.root.btime));
        }
        let s = self.vfs.delegations.session().await?;
        let granting = self.vfs.delegations.granting();
        loop {
            let found = async { s.meta.getattr(s.meta.resolve(self.bucket_of(parent), key.clone()).await?.0.ino).await };
            match found.await {
                Ok((attr, grant)) => return Ok(self.vfs.names.entered(&s, &granting, &attr, grant, Duration::ZERO)),
                // A PUT replaced the object between the two calls.
                Err(MetaError::Stale) if parent.snapshot.is_none() => {}
                Err(MetaError::Invalid(_) | MetaError::NameTooLong) => return Err(Error::NotFound),
                Err(e) => return Err(self.vfs.delegations.meta_error(&s, e)),
            }
        }
    }

    fn enter_directory(&self, prefix: Prefix, btime: TimeNs) -> EntryReply {
        let (mut directories, mut node, mut id) = (self.directories.lock(), self.node_of(&prefix), self.id_of(&prefix));
        while directories.get(&node).is_some_and(|other| other.prefix != prefix) {
            id.hash = id.hash.wrapping_add(1);
            node = id.node();
        }
        let known = directories.entry(node).or_insert_with(|| Directory::new(&self.vfs, node, prefix, 0, btime));
        known.set_lookups(known.lookups.saturating_add(1));
        drop(directories);
        let AttrReply { attr, attr_valid } = self.directory_attr(node);
        EntryReply { attr, attr_valid, entry_valid: Duration::ZERO }
    }

    pub fn forget(&self, node: NodeId, lookups: u64) {
        let mut directories = self.directories.lock();
        match directories.get_mut(&node) {
            Some(known) if known.lookups > lookups => known.set_lookups(known.lookups - lookups),
            Some(_) => drop(directories.remove(&node)),
            None => self.vfs.forget(&[(node, lookups)]),
        }
    }

    pub fn opendir(&self) -> HandleId {
        self.vfs.tables.new_handle_id()
    }

    pub fn releasedir(&self, handle: HandleId) {
        self.cursors.lock().remove(&handle);
    }

    /// Offers entries with cookies above `after` to `fill`, until it returns false or the page ends.
    pub async fn readdir(&self, node: NodeId, handle: HandleId, after: u64, mut fill: impl FnMut(&DirItem) -> bool + Send) -> Result<()> {
        if node.is_in_snapshots() {
            let shown = |item: &DirItem| {
                if item.next > FIRST_COOKIE { self.node_of(&root_of_snapshot(self.vfs.tables.ino_of(item.node))) } else { item.node }
            };
            return self.vfs.readdir(node, after, &mut |item| fill(&DirItem { node: shown(item), ..item.clone() })).await;
        }

        let (prefix, cursor) = (self.prefix(node)?, self.cursors.lock().entry(handle).or_default().clone());
        let mut cursor = cursor.lock().await;
        cursor.offered.retain(|cookie, _| *cookie == after);

        if cursor.passed == 0
            && cursor.window.is_empty()
            && let Some(key) = cursor.offered.get(&after).map(|(key, _)| key.clone())
        {
            (cursor.passed, cursor.after) = (after, Some(key));
        }
        if after == 0 || after < cursor.passed || (cursor.passed == 0 && cursor.window.is_empty()) {
            *cursor = Cursor::default();
            cursor.push(node, ".".into(), Kind::Dir);
            cursor.push(self.node_of(&prefix.parent()), "..".into(), Kind::Dir);
        }

        loop {
            while cursor.passed < after && cursor.window.pop_front().is_some() {
                cursor.passed += 1;
            }
            if cursor.ended || !cursor.window.is_empty() {
                let count = cursor.window.iter().take_while(|item| fill(item)).count();
                if self.vfs.tables.config.ledger.is_kept() {
                    for item in Vec::from_iter(cursor.window.range(..count).filter(|item| item.next > FIRST_COOKIE).cloned()) {
                        let key = [&prefix.keys[..], &item.name[..]].concat();
                        cursor.note_offer(&self.vfs, handle, item.next, if item.kind == Kind::Dir { with_slash(&key) } else { key.into() });
                    }
                }
                return Ok(());
            }
            self.read_page(&prefix, &mut cursor).await?;
        }
    }

    async fn read_page(&self, prefix: &Prefix, cursor: &mut Cursor) -> Result<()> {
        let (page, start) = (self.list(prefix, cursor.after.clone(), PAGE_KEYS).await?, prefix.keys.len());
        for item in &page.items {
            let entry = match item {
                ListItem::CommonPrefix(key) => {
                    Some((self.node_of(&prefix.with_keys(key.clone())), key.slice(start..key.len() - 1), Kind::Dir))
                }
                ListItem::Object { key, .. } if self.is_hidden(prefix, key, &page).await? => None,
                ListItem::Object { key, attr, .. } => Some((self.vfs.tables.node_of(attr.ino), key.slice(start..), Kind::File)),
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
    async fn is_hidden(&self, parent: &Prefix, key: &[u8], page: &ListPage) -> Result<bool> {
        let directory = with_slash(key);
        match page.items.binary_search_by(|item| key_of(item).cmp(&directory)) {
            Err(at) if at == page.items.len() && page.next.is_some() => self.has_keys(&parent.with_keys(directory)).await,
            found => Ok(found.is_ok()),
        }
    }
}
