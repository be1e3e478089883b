//! Where the data of a file or of a directory tree is stored, how healthy it is, and who has it open.
//!
//! It reads the records of the stripes and no shard. A mount that does not answer delays it only briefly, because an operator asks then.

use crate::service::Service;
use crate::service::core::Core;
use holdfast_meta_core::lease::Ask;
use holdfast_meta_core::read;
use holdfast_objstore_proto::meta::{Attr, Bucket, Kind, ListItem, ListQuery, MappedExtent, MetaError, MetaResult, Name, Shape};
use holdfast_objstore_proto::{BucketId, Code, InodeId, OsdId, SessionId, StripeId};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// Names and extents after which the totals are reported as incomplete. That is 4 TB of one file, and a few seconds.
const ITEMS_MAX: usize = 1_000_000;
const PAGE: usize = 256;
const CHUNKS_AT_ONCE: u32 = 16;
const OPENS_MAX: usize = 100;
const RECALL_WAIT: Duration = Duration::from_secs(2);

/// The stripes of one code.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CodeUse {
    pub stripes: u64,
    /// The bytes of the files that lie in them.
    pub bytes: u64,
}

/// The shards on one OSD. A stripe that other files use too counts whole.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OsdUse {
    pub shards: u64,
    pub bytes: u64,
    /// Those of them that wait for repair.
    pub missing: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PathInfo {
    /// `None` for a key prefix of a flat bucket.
    pub attr: Option<Attr>,
    /// What lies below a directory. A file with several names counts once.
    pub files: u64,
    pub directories: u64,
    /// The sum of the files' sizes.
    pub bytes: u64,
    /// Data that is still in the metadata log, until it is packed.
    pub inline_bytes: u64,
    pub external_bytes: u64,
    pub codes: Vec<(Code, CodeUse)>,
    pub osds: BTreeMap<OsdId, OsdUse>,
    pub degraded_stripes: u64,
    pub unreadable_stripes: u64,
    /// How many more shards the weakest readable stripe can lose.
    pub spare_shards: Option<u32>,
    /// The first open files, with their paths from the bucket's root.
    pub opens: Vec<(Name, SessionId)>,
    /// Sessions that did not answer in time. They may have the file open, or have unwritten data.
    pub silent: Vec<SessionId>,
    /// The tree was too large, and the totals cover only a part of it.
    pub is_partial: bool,
}

impl Service {
    /// `path` starts at the bucket's root. `up` has the OSDs that answer.
    ///
    /// `NotFound` without such a snapshot or path.
    pub async fn path_info(&self, bucket: &Name, snapshot: Option<&[u8]>, path: &[u8], up: BTreeSet<OsdId>) -> MetaResult<PathInfo> {
        let (core, bucket) = (&self.core, self.core.bucket(bucket)?);
        let tag = snapshot.map(|name| core.snapshot_named(bucket.id, name)).transpose()?.map(|snapshot| snapshot.tag());
        let seen = tag.map_or(bucket.clone(), |tag| Bucket { id: tag.bucket(), root: tag.inode(bucket.root), ..bucket.clone() });
        let mut survey = Survey { core, up, info: PathInfo::default(), stripes: HashSet::new(), linked: HashSet::new(), items: 0 };
        let attr = survey.resolve(&seen, path).await?;
        let path = Name::copy_from_slice(path);
        match &attr {
            Some(attr) if attr.kind != Kind::Dir => survey.add_file(attr, || path.clone()).await?,
            Some(attr) if bucket.shape == Shape::Tree => survey.add_tree(attr.ino, path).await?,
            _ => {
                survey
                    .add_keys(seen.id, if path.is_empty() || path.ends_with(b"/") { path } else { [&path, &b"/"[..]].concat().into() })
                    .await?
            }
        }
        if attr.is_none() && survey.info.files == 0 {
            return Err(MetaError::NotFound);
        }
        Ok(PathInfo { attr, ..survey.info })
    }
}

struct Survey<'a> {
    core: &'a Arc<Core>,
    up: BTreeSet<OsdId>,
    info: PathInfo,
    stripes: HashSet<StripeId>,
    /// The files with several names that it has seen.
    linked: HashSet<InodeId>,
    items: usize,
}

impl Survey<'_> {
    /// `None` if a flat bucket has no such key.
    async fn resolve(&mut self, bucket: &Bucket, path: &[u8]) -> MetaResult<Option<Attr>> {
        let names: Vec<&[u8]> = if bucket.shape == Shape::Flat { vec![path] } else { path.split(|byte| *byte == b'/').collect() };
        let mut ino = bucket.root;
        for name in names.into_iter().filter(|name| !name.is_empty()) {
            self.ask_holders(ino, Ask::Look).await;
            match self.core.view(|kv| read::lookup(kv, ino, name))? {
                Some(entry) => ino = entry.ino,
                None if bucket.shape == Shape::Flat => return Ok(None),
                None => return Err(MetaError::NotFound),
            }
        }
        // A mount that caches a file reports that it has it open only when it is recalled.
        let is_file = self.core.view(|kv| read::getattr(kv, ino))?.kind == Kind::File;
        self.ask_holders(ino, if is_file { Ask::Change } else { Ask::Look }).await;
        self.core.view(|kv| read::getattr(kv, ino)).map(Some)
    }

    async fn ask_holders(&mut self, ino: InodeId, ask: Ask) {
        if !self.info.silent.is_empty() {
            return;
        }

        // An operator's question must not cost a lingering mount its changes.
        let asked = self.core.call_holders_beside(vec![ino], ask, crate::service::delegations::freeze::Lingerers::Pass);
        if tokio::time::timeout(RECALL_WAIT, asked).await.is_err() || self.core.has_lingering_writer(ino) {
            self.info.silent = self.core.grants.lock().table().row(ino).holds.iter().map(|hold| hold.session).collect();
        }
    }

    /// Whether there is time for another page.
    async fn may_go_on(&mut self) -> bool {
        tokio::task::yield_now().await;
        self.info.is_partial |= self.items >= ITEMS_MAX;
        !self.info.is_partial
    }

    async fn add_tree(&mut self, top: InodeId, path: Name) -> MetaResult<()> {
        let mut left = vec![(top, path, 0)];
        while let Some((dir, path, after)) = left.pop()
            && self.may_go_on().await
        {
            let page = unless_gone(self.core.view(|kv| read::readdir(kv, dir, after, PAGE)))?;
            left.extend(page.get(PAGE - 1).map(|(last, _)| (dir, path.clone(), last.cookie)));
            for (entry, attr) in page {
                let below = || if path.is_empty() { entry.name.clone() } else { [&path, &b"/"[..], &entry.name].concat().into() };
                if attr.kind == Kind::Dir {
                    (self.info.directories, self.items) = (self.info.directories + 1, self.items + 1);
                    left.push((attr.ino, below(), 0));
                } else {
                    self.add_file(&attr, below).await?;
                }
            }
        }
        Ok(())
    }

    async fn add_keys(&mut self, bucket: BucketId, prefix: Name) -> MetaResult<()> {
        let mut query = ListQuery { prefix, delimiter: None, after: None, keys_max: PAGE };
        while self.may_go_on().await {
            let page = self.core.view(|kv| read::list(kv, bucket, &query))?;
            for item in &page.items {
                if let ListItem::Object { key, attr, .. } = item {
                    self.add_file(attr, || key.clone()).await?;
                }
            }
            let Some(next) = page.next else { break };
            query.after = Some(next);
        }
        Ok(())
    }

    async fn add_file(&mut self, attr: &Attr, path: impl Fn() -> Name) -> MetaResult<()> {
        self.items += 1;
        if attr.nlink > 1 && !self.linked.insert(attr.ino) {
            return Ok(());
        }
        self.info.files += 1;
        if attr.kind != Kind::File {
            return Ok(());
        }
        self.info.bytes = self.info.bytes.saturating_add(attr.size);
        let room = OPENS_MAX - self.info.opens.len();
        self.info.opens.extend(self.core.opens.holders(attr.ino).into_iter().take(room).map(|session| (path(), session)));
        let mut next = unless_gone(self.core.view(|kv| read::next_chunk(kv, attr.ino, 0)))?;
        while let Some(from) = next {
            let end = from.saturating_add(CHUNKS_AT_ONCE);
            let extents = unless_gone(self.core.view(|kv| read::extents(kv, attr.ino, from..end, &|id| kv.staged(id))))?;
            extents.iter().for_each(|extent| self.add_extent(extent));
            next = unless_gone(self.core.view(|kv| read::next_chunk(kv, attr.ino, end)))?;
            if next.is_some() && !self.may_go_on().await {
                break;
            }
        }
        Ok(())
    }

    fn add_extent(&mut self, MappedExtent { stripe, len, inline, .. }: &MappedExtent) {
        let (info, len) = (&mut self.info, u64::from(*len));
        self.items += 1;

        if stripe.is_external() {
            info.external_bytes += len;
            return;
        }
        if inline.is_some() {
            info.inline_bytes += len;
            return;
        }

        let is_new = self.stripes.insert(stripe.id);
        // Inline data that was lost with a log.
        if stripe.is_bare() {
            info.unreadable_stripes += u64::from(is_new);
            return;
        }

        let index = info.codes.iter().position(|(code, _)| *code == stripe.code).unwrap_or_else(|| {
            info.codes.push((stripe.code, CodeUse::default()));
            info.codes.len() - 1
        });
        let of_code = &mut info.codes[index].1;
        (of_code.bytes, of_code.stripes) = (of_code.bytes + len, of_code.stripes + u64::from(is_new));
        if !is_new {
            return;
        }

        let mut lacking = 0;
        for (shard, osd) in stripe.osds.iter().enumerate() {
            let (is_missing, on_osd) = (stripe.missing >> shard & 1 == 1, info.osds.entry(*osd).or_default());
            on_osd.shards += 1;
            on_osd.bytes += u64::from(stripe.shard_bytes());
            on_osd.missing += u64::from(is_missing);
            lacking += u32::from(is_missing || !self.up.contains(osd));
        }

        match u32::from(stripe.code.m).checked_sub(lacking) {
            Some(spare) => {
                info.degraded_stripes += u64::from(lacking > 0);
                info.spare_shards = Some(info.spare_shards.map_or(spare, |least| least.min(spare)));
            }
            None => info.unreadable_stripes += 1,
        }
    }
}

/// What is deleted during the survey counts as empty.
fn unless_gone<T: Default>(read: MetaResult<T>) -> MetaResult<T> {
    if matches!(read, Err(MetaError::Stale)) { Ok(T::default()) } else { read }
}
