//! Puts a rescue's files back, in a session of its own.
//!
//! The session takes the write delegation of each committed inode that a file needs, and compares the change counter that comes with
//! it. The leader admits a batch only under those delegations, so the comparison and the commit are atomic. No step removes or
//! overwrites anything of another client.

use super::Returns;
use super::rescue::{Creation, Data, Item, Obstacle, Rescue, Segment};
use crate::tables::Tables;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta_client::dismissals::Dismissals;
use holdfast_meta_client::ids::IdPool;
use holdfast_meta_client::{Grant, Meta, MetaError, MetaResult, Recall, SessionEvents, Use};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_client::StripeWrite;
use holdfast_objstore_client::space::Claim;
use holdfast_objstore_proto::meta::{
    Attr, AttrChange, BATCH_STEPS_MAX, CHUNK_BYTES, Change, Command, Extent, Kind, Outcome, Owner, Publish, Reply, SetXattr, Step,
};
use holdfast_objstore_proto::shard::Hint;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{InodeId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};

const WRITES_AT_ONCE: usize = 8;
/// The log takes commands of up to 4 MiB.
const BATCH_BYTES_MAX: usize = 2 << 20;
/// A delegation is refused while another client's request is under way, or a snapshot is being taken.
const ACQUIRE_TRIES: usize = 50;
const ACQUIRE_PAUSE: Duration = Duration::from_millis(100);
const ADMISSION_WAIT: Duration = Duration::from_secs(10);

/// The session caches nothing. It answers recalls at once, unless it is committing.
#[derive(Default)]
struct Gate(Arc<Mutex<()>>);

impl SessionEvents for Gate {
    fn recall(&self, _: Recall) -> BoxFuture<'static, ()> {
        let gate = self.0.clone();
        Box::pin(async move { drop(gate.lock().await) })
    }

    fn evicted(&self) {}
}

/// The durable stripes of one file, and their extents.
#[derive(Default)]
struct Stored {
    stripes: Vec<Arc<StripeMeta>>,
    extents: Vec<Extent>,
}

pub(super) struct Attempt<'a> {
    pub tables: &'a Tables,
    pub rescue: &'a Rescue,
    pub meta: Arc<dyn Meta>,
    ids: IdPool,
    gate: Arc<Gate>,
}

pub(super) fn retry(error: impl std::fmt::Display) -> MetaError {
    MetaError::Retry(error.to_string())
}

/// `None` for an inode or a name that is gone.
pub(super) fn unless_gone<T>(result: MetaResult<T>) -> MetaResult<Option<T>> {
    match result {
        Err(MetaError::Stale | MetaError::NotFound | MetaError::NotDir) => Ok(None),
        other => other.map(Some),
    }
}

impl Returns {
    /// Returns the items that are in the bucket now, and why the others are not. After an error, a later attempt may succeed.
    pub(super) async fn put_back(&self, rescue: &Rescue) -> MetaResult<(BTreeSet<InodeId>, Obstacle)> {
        let (tables, gate) = (&*self.tables, Arc::new(Gate::default()));
        let outcome = async {
            let meta = self.service.connect_mount(&tables.config.client, tables.bucket.name.clone(), gate.clone()).await?;
            tables.objects.admission().add_session(meta.session().0, meta.space_lease());

            let outcome = Attempt { tables, rescue, ids: IdPool::new(meta.clone()), meta: meta.clone(), gate }.run().await;
            meta.close_session().await;
            outcome
        };

        match outcome.await {
            Err(MetaError::NoSuchBucket) => Ok((BTreeSet::new(), Obstacle::OtherBucket)),
            Err(MetaError::NotPermitted) => Ok((BTreeSet::new(), Obstacle::Refused)),
            outcome => outcome,
        }
    }
}

impl<'a> Attempt<'a> {
    async fn run(&self) -> MetaResult<(BTreeSet<InodeId>, Obstacle)> {
        let bucket = self.meta.bucket(self.tables.bucket.name.clone()).await?;
        if bucket.id != self.tables.bucket.id || self.meta.incarnation_for_returns() != self.rescue.incarnation {
            return Err(MetaError::NoSuchBucket);
        }

        // This first look only spares the work for files that cannot return. It also ends a session that still lingers.
        let mut current = BTreeMap::new();
        for &ino in self.rescue.versions.keys() {
            current.extend(unless_gone(self.meta.getattr(ino).await)?.map(|(attr, _)| (ino, attr)));
        }
        let candidates = if self.is_dismissed().await? { Vec::new() } else { self.eligible(&current) };
        let stored = self.store(&candidates).await?;

        let (gate, held) = self.hold(&candidates).await?;
        let is_dismissed = self.is_dismissed().await?;
        let items = if is_dismissed { Vec::new() } else { self.eligible(&held) };
        let is_whole = self.commit(&items, &held, stored).await?;
        drop(gate);

        let mut arrived = BTreeSet::from_iter(items.iter().filter(|_| is_whole).map(|item| item.ino));
        self.add_present(&mut arrived).await?;

        let obstacle = match () {
            () if is_dismissed => Obstacle::Dismissed,
            () if is_whole => Obstacle::Changed,
            () => Obstacle::Refused,
        };
        Ok((arrived, obstacle))
    }

    async fn is_dismissed(&self) -> MetaResult<bool> {
        let root = unless_gone(self.meta.xattrs(self.tables.bucket.root).await)?.ok_or(MetaError::NoSuchBucket)?;
        Ok(Dismissals::of(&root).contains(self.rescue.session))
    }

    /// The items that may return if the committed inodes are as in `current`.
    fn eligible(&self, current: &BTreeMap<InodeId, Attr>) -> Vec<&'a Item> {
        let is_unchanged = |ino: &InodeId| {
            current.get(ino).is_some_and(|attr| self.rescue.versions.get(ino) == Some(&attr.change) || self.tables.config.returns_unchecked)
        };
        let mut new_dirs = BTreeSet::new();

        let mut items = Vec::new();
        for item in self.rescue.items.iter().filter(|item| item.obstacle.is_none() && item.needs.iter().all(is_unchanged)) {
            if item.links.iter().all(|link| link.is_committed || item.needs.contains(&link.dir) || new_dirs.contains(&link.dir)) {
                new_dirs.extend((item.kind == Kind::Dir && item.creation.is_some()).then_some(item.ino));
                items.push(item);
            }
        }
        items
    }

    /// Gets the write delegations that `items` need, with the committed attributes. No recall is answered while the guard lives.
    async fn hold(&self, items: &[&Item]) -> MetaResult<(MutexGuard<'_, ()>, BTreeMap<InodeId, Attr>)> {
        let needed = BTreeSet::from_iter(items.iter().flat_map(|item| item.needs.iter().copied()));
        'tries: for _ in 0..ACQUIRE_TRIES {
            let (gate, mut held) = (self.gate.0.lock().await, BTreeMap::new());
            for &ino in &needed {
                match unless_gone(self.meta.acquire(ino, Use::Map).await)? {
                    Some((attr, Grant::Excl { .. })) => _ = held.insert(ino, attr),
                    Some((attr, Grant::Through)) if self.rescue.versions.get(&ino) == Some(&attr.change) => {
                        drop(gate);
                        tokio::time::sleep(ACQUIRE_PAUSE).await;
                        continue 'tries;
                    }
                    _ => {}
                }
            }
            return Ok((gate, held));
        }

        Err(retry("other clients keep using the directory"))
    }

    /// Writes and flushes the data of `items`. What no Publish names becomes garbage when the session ends.
    async fn store(&self, items: &[&Item]) -> MetaResult<BTreeMap<InodeId, Stored>> {
        let groups = items.iter().filter_map(|item| Some((item.ino, item.data.as_ref()?)));
        let groups = Vec::from_iter(groups.flat_map(|(ino, data)| stripes_of(data).into_iter().map(move |segments| (ino, segments))));

        let writes = Vec::from_iter(groups.iter().map(|(ino, segments)| self.write(*ino, segments)));
        let written: Vec<_> = stream::iter(writes).buffered(WRITES_AT_ONCE).try_collect().await?;
        let flushed = if written.is_empty() { Vec::new() } else { self.tables.objects.flush(written.clone()).await.map_err(retry)? };
        let flushed = BTreeMap::from_iter(flushed.into_iter().map(|stripe| (stripe.id, stripe)));

        let mut stored = BTreeMap::<InodeId, Stored>::new();
        for ((ino, segments), stripe) in groups.into_iter().zip(written) {
            let file = stored.entry(ino).or_default();
            file.stripes.push(flushed.get(&stripe.id).ok_or_else(|| retry("a stripe was not flushed"))?.clone());

            let mut stripe_offset = 0;
            for &Segment { offset, len, .. } in segments {
                file.extents.push(Extent { offset, len, stripe: stripe.id, stripe_offset });
                stripe_offset += len;
            }
        }
        Ok(stored)
    }

    async fn write(&self, ino: InodeId, segments: &[Segment]) -> MetaResult<Arc<StripeMeta>> {
        let ((session, epoch), code) = (self.meta.session(), self.tables.code());
        let len = segments.iter().map(|segment| u64::from(segment.len)).sum();
        let _space = self.tables.objects.admission().admit(session, code, len, ADMISSION_WAIT).await.map_err(retry)?;

        let data = segments.iter().flat_map(|segment| segment.parts.iter().cloned()).collect();
        let hint = Hint { bucket: self.tables.bucket.id.0, inode: ino, chunk: (segments[0].offset / CHUNK_BYTES) as u32 };
        let write = StripeWrite { id: self.ids.stripe().await?, code, data, session, epoch, hint, claim: Claim::New };
        self.tables.objects.write(write).await.map_err(retry)
    }

    /// Returns whether every step has succeeded.
    ///
    /// A batch goes on after a refused Publish. A new file therefore gets its data while it has no name, and its names in a later batch.
    async fn commit(&self, items: &[&Item], held: &BTreeMap<InodeId, Attr>, mut stored: BTreeMap<InodeId, Stored>) -> MetaResult<bool> {
        let mut renumbered = BTreeMap::new();
        for item in items.iter().filter(|item| item.creation.is_some()) {
            renumbered.insert(item.ino, self.ids.inode().await?);
        }
        let id = |ino: InodeId| renumbered.get(&ino).copied().unwrap_or(ino);
        let now = self.tables.now();

        let (mut early, mut late, mut last) = (Vec::new(), Vec::new(), Vec::new());
        // For each new directory, the committed one above it. An attempt that ends before it has changed a directory can be repeated.
        let mut bases = BTreeMap::<InodeId, InodeId>::new();

        for item in items {
            let ino = id(item.ino);
            let base = item.creation.as_ref().map(|_| item.links[0].dir).map(|dir| bases.get(&dir).copied().unwrap_or(dir));
            let xattrs = item.xattrs.iter().map(|(name, value)| Change::SetXattr(SetXattr::new(ino, name.clone(), value.clone())));
            let attrs = Change::SetAttr { ino, change: AttrChange { ctime: Some(now), ..item.attrs } };

            if let Some(&Data { size, .. }) = item.data.as_ref().filter(|data| data.size > 0) {
                let (Stored { stripes, extents }, mtime) = (stored.remove(&item.ino).unwrap_or_default(), item.attrs.mtime.unwrap_or(now));
                let number = held.get(&item.ino).map_or(0, |attr| attr.number) + 1;
                let publish = Publish { ino, number, extents, stripes, inline: Vec::new(), size, mtime, ctime: now, clear_suid: false };
                let create = base.map(|dir| Change::CreateUnnamed { dir, ino, mode: item.attrs.mode.unwrap_or(0), owner: owner_of(item) });

                early.push(Vec::from_iter(create.into_iter().chain([Change::Publish(publish)]).chain(xattrs).chain([attrs])));
                late.push((ino, names_of(item, None, &id)));
                continue;
            }

            let mut changes = names_of(item, item.creation.as_ref(), &id);
            changes.extend(xattrs);
            if item.kind == Kind::Dir {
                // Each new entry changes the times of its directory.
                last.push((ino, vec![attrs]));
                bases.extend(base.map(|base| (item.ino, base)));
            } else {
                changes.push(attrs);
            }
            late.push((ino, changes));
        }

        // The reaper frees a file without a name, unless it is open.
        let unnamed = Vec::from_iter(early.iter().flatten().filter_map(Change::created));
        try_join_all(Vec::from_iter(unnamed.into_iter().map(|ino| self.meta.opened(ino)))).await?;

        let failed = self.submit(early).await?;
        let rest = Vec::from_iter(late.into_iter().chain(last).filter(|(ino, _)| !failed.contains(ino)).map(|(_, changes)| changes));
        Ok(self.submit(rest).await?.is_empty() && failed.is_empty())
    }

    /// Returns the inodes with a step that has not succeeded. Nothing is sent after a failure on which later steps may depend.
    async fn submit(&self, groups: Vec<Vec<Change>>) -> MetaResult<BTreeSet<InodeId>> {
        let (mut failed, mut has_ended) = (BTreeSet::new(), false);
        for batch in batches_of(groups.into_iter()) {
            let steps = Vec::from_iter(batch.iter().map(|change| (change.created().unwrap_or(change.subject()), change.is_essential())));
            let outcomes = if has_ended { Vec::new() } else { self.submit_batch(batch).await? };

            for (index, (ino, is_essential)) in steps.into_iter().enumerate() {
                if matches!(outcomes.get(index), None | Some(Outcome::Failed(_))) {
                    failed.insert(ino);
                    has_ended |= is_essential;
                }
            }
        }
        Ok(failed)
    }

    async fn submit_batch(&self, changes: Vec<Change>) -> MetaResult<Vec<Outcome>> {
        let at = self.tables.now();
        match self.meta.submit(Command::Batch(changes.into_iter().map(|change| Step { at, change }).collect())).await {
            Ok(Reply::Batch(outcomes)) => Ok(outcomes),
            Ok(_) | Err(MetaError::Invalid(_)) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}

/// The segments of each stripe.
fn stripes_of(data: &Data) -> Vec<&[Segment]> {
    let (mut stripes, mut start, mut bytes) = (Vec::new(), 0, 0);
    for (index, segment) in data.segments.iter().enumerate() {
        if bytes + segment.len > STRIPE_BYTES_MAX {
            stripes.push(&data.segments[start..index]);
            (start, bytes) = (index, 0);
        }
        bytes += segment.len;
    }

    stripes.extend((bytes > 0).then(|| &data.segments[start..]));
    stripes
}

fn owner_of(item: &Item) -> Owner {
    Owner { uid: item.attrs.uid.unwrap_or(0), gid: item.attrs.gid.unwrap_or(0) }
}

/// The steps for an item's uncommitted names. With `creation`, the first of them creates it. `id` gives the present number of an inode.
fn names_of(item: &Item, creation: Option<&Creation>, id: &impl Fn(InodeId) -> InodeId) -> Vec<Change> {
    let (ino, mut links) = (id(item.ino), item.links.iter().filter(|link| !link.is_committed));
    let mut changes = Vec::new();

    if let Some(creation) = creation
        && let Some(link) = links.next()
    {
        let (kind, mode, rdev, target) = (item.kind, item.attrs.mode.unwrap_or(0), creation.rdev, creation.target.clone());
        changes.push(Change::Create { dir: id(link.dir), name: link.name.clone(), ino, kind, mode, owner: owner_of(item), rdev, target });
    }

    changes.extend(links.map(|link| Change::Link { dir: id(link.dir), name: link.name.clone(), ino }));
    changes
}

/// Splits a group only if it has more steps than one batch.
fn batches_of(groups: impl Iterator<Item = Vec<Change>>) -> Vec<Vec<Change>> {
    let (mut batches, mut bytes) = (Vec::<Vec<Change>>::new(), 0);
    for group in groups {
        for part in group.chunks(BATCH_STEPS_MAX) {
            let part_bytes: usize = part.iter().map(crate::tables::queue::encoded_bytes).sum();
            match batches.last_mut().filter(|last| last.len() + part.len() <= BATCH_STEPS_MAX && bytes + part_bytes <= BATCH_BYTES_MAX) {
                Some(last) => {
                    last.extend_from_slice(part);
                    bytes += part_bytes;
                }
                None => {
                    batches.push(part.to_vec());
                    bytes = part_bytes;
                }
            }
        }
    }
    batches
}
