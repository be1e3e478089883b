//! Snapshots of the state in the pool: made behind checkpoints, found by a root beside every OSD's superblock.
//!
//! A snapshot is a chain: an image of all rows, then images of the rows that changed. It is made anew from all rows when what changed has come to
//! as much as the image, so that over time a byte of rows is written twice. Its images are objects of a bucket of the
//! service's own, so that repair, scrubs and reconciling know their stripes.
//!
//! What always holds: an image is stable and committed before a root names it; the log is kept from the last command in the
//! newest root on; images that a root named are deleted only when a newer one can be found in its stead. A crash at any moment leaves images that
//! no root names, which are deleted later. A chain of which something is gone covers nothing, and is written anew from all rows.
//! What it leaves out: where roots are kept (the caller's); reading a snapshot back (`image/rebuild`).

use super::runner::{Fault, Next, Report, Task, Worker};
use super::writer::Writer;
use crate::image::{Head, Live, Parts, Piece, Root};
use crate::service::admin::buckets::SYSTEM_BUCKET;
use crate::service::effects::Leaves;
use crate::service::errors::state_error;
use crate::service::handles::Context;
use crate::service::store::{PackStore, PackWrite};
use crate::state::{Change, Mark};
use bytes::Bytes;
use holdfast_meta_core::{incarnation, read};
use holdfast_meta_log::Blocking;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::meta::{
    Bucket, CHUNK_BYTES, Command, Condition, Extent, ListItem, ListQuery, MetaError, MetaResult, Name, ObjectInfo, Owner, PutObject, Reply,
    Shape,
};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{BucketId, Code, StripeMeta};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Images in a chain, at most.
const PIECES_MAX: usize = 64;
/// An image of all rows may always be this large, whatever changes come to.
const SMALL_BYTES: u64 = 4 << 20;
/// Of an image of all rows, a stripe is written and then nothing for as long, but not for longer than this.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// How often it is looked whether the chain can still be read, when no checkpoint comes.
const LOOK: Duration = Duration::from_secs(30);
/// Old images are looked for so many at a time.
const PAGE: usize = 256;
/// How long an image that was too large is not tried again, unless an operator asks.
const TOO_LARGE_PAUSE: Duration = Duration::from_secs(6 * 3600);
const TOO_LARGE: &str = "the metadata is too large for a snapshot: make backups";
const REPLICATED: &str = "the metadata has several voters: no snapshots are written to the OSDs";

/// The object cluster and the OSDs' folders, as snapshots use them.
pub trait SnapshotStore: Send + Sync + 'static {
    /// Makes a root durable beside the superblock of every OSD in service. An error: too few have it to be found whatever may be lost.
    fn publish(&self, root: Bytes) -> BoxFuture<'_, Result<(), String>>;
    /// Whether the state was restored from a backup that no operator has confirmed.
    fn unconfirmed(&self) -> bool;
    /// Whether enough shards of a stripe are left, as far as is known without asking the devices.
    fn is_readable(&self, stripe: &StripeMeta) -> bool;
}

/// How snapshots are kept.
#[derive(Debug, Clone)]
pub struct Snapshots {
    /// The roots that were found, in any order.
    pub roots: Vec<Root>,
    /// Those of them that are of another state than the one there is. For [`crate::Service::open`] to fill.
    pub void: Vec<Root>,
    /// A snapshot is made at a checkpoint when this much of the log was written since the last one.
    pub every_bytes: u64,
}

/// What `status` says of snapshots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// The newest that can be found; 0: none was needed yet.
    pub number: u64,
    pub applied: u64,
    pub pieces: usize,
    pub bytes: u64,
    /// Bytes of the log behind it.
    pub behind_bytes: u64,
    /// With it and the log the state can be rebuilt.
    pub covers: bool,
    /// Why the last attempt failed, if it did.
    pub why: Option<String>,
}

/// What is known of the newest snapshot. `None` where none are made.
#[derive(Default)]
pub(super) struct Known {
    inner: Mutex<Option<Inner>>,
    /// Somebody wants one now.
    asked: AtomicBool,
    /// Rounds that ended, and why the last one failed.
    rounds: Told<(u64, Option<String>)>,
    /// Roots that this process may have published. A later term continues from them.
    published: Mutex<Vec<Root>>,
    config: Mutex<Option<Snapshots>>,
    /// It replaces the code that the worker has started with.
    first_code: Mutex<Option<Code>>,
}

#[derive(Default)]
struct Inner {
    root: Option<Root>,
    why: Option<String>,
}

impl Known {
    pub fn config(&self) -> Option<Snapshots> {
        self.config.lock().clone()
    }

    fn note(&self, change: impl FnOnce(&mut Inner)) {
        if let Some(inner) = self.inner.lock().as_mut() {
            change(inner);
        }
    }
    /// A round ended.
    fn ended(&self, why: Option<String>) {
        self.note(|s| s.why = why.clone());
        self.rounds.tell(|r| *r = (r.0 + 1, why));
    }
}

pub(super) struct Maker {
    ctx: Context,
    known: Arc<Known>,
    /// A round has succeeded.
    has_begun: bool,
    packs: Arc<dyn PackStore>,
    store: Arc<dyn SnapshotStore>,
    code: Code,
    config: Snapshots,
    writer: Option<Writer>,
    bucket: Option<BucketId>,
    /// The newest root that can be found.
    root: Option<Root>,
    /// Others that OSDs may have, and the last that got to too few of them: their images stay until there is something in their stead.
    others: Vec<Root>,
    tried: Option<Root>,
    /// The highest number that any root may have.
    number: u64,
    /// An attempt has stored objects and published no root for them.
    has_leftovers: bool,
    /// When an image of all rows was found too large.
    too_large: Option<Instant>,
}

impl Worker for Maker {
    const NAME: &str = "snapshots";
    const UNIT: &str = "snapshots";

    fn report(&self) -> Report {
        Box::new(|task| task.progress.report(task.ctx.metrics().snapshots.get(), None).filter(|_| !task.ctx.has_several_voters()))
    }

    async fn run_round(&mut self, _: &Task) -> Result<Next, Fault> {
        if self.known.inner.lock().is_none() {
            return Err(Fault::Over);
        }
        let step = async {
            if !self.has_begun {
                self.begin().await?;
            }
            self.round().await
        };
        let outcome = step.await;
        if let Err(fault @ Fault::Over) = &outcome {
            // Whoever waits for one is told.
            self.known.ended(Some(fault.to_string()));
        }
        outcome?;
        self.has_begun = true;
        self.known.ended(None);
        Ok(Next::After(LOOK))
    }

    async fn wait(&mut self, task: &Task, pause: Option<Duration>) {
        tokio::select! {
            biased;
            () = task.ctx.state().folded() => {}
            () = task.sleep(pause) => {}
        }
    }

    async fn failed(&mut self, _: &Task, fault: &Fault) {
        self.ctx.state().cover().given_up();
        self.ctx.metrics().snapshot_failures.inc();
        tracing::warn!(error = %fault, "no snapshot of the metadata could be stored; trying again later");
        self.known.ended(Some(fault.to_string()));
        // Half an image would take room from the next try.
        self.close().await;
    }

    async fn close(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.close(&self.ctx).await;
        }
    }
}

impl Maker {
    pub fn new(
        ctx: Context,
        known: Arc<Known>,
        mut config: Snapshots,
        packs: Arc<dyn PackStore>,
        store: Arc<dyn SnapshotStore>,
        code: Code,
    ) -> Self {
        config.roots.extend(known.published.lock().clone());
        let number = config.roots.iter().chain(&config.void).map(|r| r.number).max().unwrap_or(0);
        Self {
            ctx,
            known,
            has_begun: false,
            packs,
            store,
            code,
            config,
            writer: None,
            bucket: None,
            root: None,
            others: Vec::new(),
            tried: None,
            number,
            has_leftovers: false,
            too_large: None,
        }
    }

    /// Takes up the newest root whose images are all there, and makes sure that it is found everywhere.
    async fn begin(&mut self) -> Result<(), Fault> {
        let mut roots = self.config.roots.clone();
        roots.sort_by_key(|r| std::cmp::Reverse(r.number));
        self.others = roots.iter().chain(&self.config.void).cloned().collect();
        let ctx = self.ctx.clone();
        let (cover, found) = (ctx.state().cover(), !roots.is_empty());
        for root in roots {
            // One that got to a few OSDs only may name what the next attempt wrote anew.
            if ctx.log_kept().first <= root.applied() + 1 && self.is_whole(&root)? {
                cover.goes_on_from(root.applied(), ctx.state().durable());
                self.publish(root).await?;
                return self.clean().await;
            }
        }
        cover.given_up();
        if found {
            // What there is of them stays until there is something in its stead.
            cover.reaches_back_to(u64::MAX);
            return Ok(());
        }
        // The log tells everything from its beginning, or all is to be written anew.
        cover.reaches_back_to(ctx.log_kept().first);
        self.clean().await
    }

    /// Lets go of a chain that can no longer be read.
    fn look(&mut self) -> Result<(), Fault> {
        if let Some(root) = self.root.clone()
            && !self.is_whole(&root)?
        {
            failpoint::reached("meta.snapshot_broken");
            tracing::warn!(number = root.number, "the stored metadata snapshot can no longer be read: writing a new one");
            self.others.extend(self.root.take());
            self.ctx.state().cover().reaches_back_to(u64::MAX);
        }
        Ok(())
    }

    /// Whether a root's images are in the bucket as it says, and can be read.
    fn is_whole(&mut self, root: &Root) -> Result<bool, Fault> {
        let Some(bucket) = self.found_bucket()? else { return Ok(false) };
        for piece in &root.pieces {
            let (mut rest, mut object) = (&piece.stripes[..], 0);
            while !rest.is_empty() {
                let stored = self.ctx.view(|kv| {
                    let (attr, _) = match read::resolve(kv, bucket, &object_key(piece.applied, object))? {
                        Ok(found) => found,
                        Err(MetaError::NotFound) => return Ok(Ok(Vec::new())),
                        Err(e) => return Ok(Err(e)),
                    };
                    let chunks = u32::try_from(attr.size.div_ceil(CHUNK_BYTES)).unwrap_or(u32::MAX);
                    read::extents(kv, attr.ino, 0..chunks, &|id| kv.staged(id))
                })?;
                let Some((named, later)) = rest.split_at_checked(stored.len().max(1)) else { return Ok(false) };
                let as_told = stored.iter().zip(named).all(|(e, (id, len))| e.stripe.id == *id && Piece::len_matches(*len, e.len));
                if stored.is_empty() || !as_told || !stored.iter().all(|e| self.store.is_readable(&e.stripe)) {
                    return Ok(false);
                }
                (rest, object) = (later, object + 1);
            }
        }
        Ok(true)
    }

    fn found_bucket(&mut self) -> MetaResult<Option<BucketId>> {
        if self.bucket.is_none() {
            self.bucket = self.ctx.system_bucket()?;
        }
        Ok(self.bucket)
    }

    async fn bucket(&mut self) -> Result<BucketId, Fault> {
        if let Some(there) = self.found_bucket()? {
            return Ok(there);
        }
        let code = self.known.first_code.lock().unwrap_or(self.code);
        let create = Command::CreateBucket {
            name: Name::from_static(SYSTEM_BUCKET),
            shape: Shape::Flat,
            code,
            owner: Owner { uid: 0, gid: 0 },
            mode: 0o700,
        };
        match self.run(create).await? {
            Reply::Bucket(Bucket { id, .. }) => Ok(*self.bucket.insert(id)),
            other => Err(Fault::Later(format!("CreateBucket answered {other:?}"))),
        }
    }

    async fn writer(&mut self) -> MetaResult<&mut Writer> {
        if self.writer.as_ref().is_none_or(|w| w.over) {
            self.writer = Some(Writer::open(&self.ctx, "snapshots").await?);
        }
        Ok(self.writer.as_mut().expect("just made"))
    }

    async fn run(&mut self, command: Command) -> MetaResult<Reply> {
        let ctx = self.ctx.clone();
        let reply = self.writer().await?.run(&ctx, command).await?;
        ctx.effects().publish_reply(&reply, Leaves::Stripes);
        Ok(reply)
    }

    /// Makes a snapshot if one is due, until none is.
    async fn round(&mut self) -> Result<(), Fault> {
        self.look()?;
        loop {
            let ctx = self.ctx.clone();
            let (cover, kept) = (ctx.state().cover(), ctx.log_kept());
            cover.reaches_back_to(kept.first);
            let asked = self.known.asked.swap(false, Ordering::AcqRel);
            if self.known.inner.lock().is_none() || (!asked && cover.whole() && kept.bytes < self.config.every_bytes) {
                return Ok(());
            }
            if self.has_leftovers {
                self.clean().await?;
            }
            if !asked && self.too_large.is_some_and(|at| at.elapsed() < TOO_LARGE_PAUSE) {
                return Err(Fault::Later(TOO_LARGE.into()));
            }
            if ctx.tight() {
                return Err(Fault::Later("the device of the metadata has no room".into()));
            }
            let before = ctx.state().durable();
            cover.take(before);
            if asked || !cover.whole() || before <= cover.covered() {
                ctx.state().checkpoint().await.map_err(|e| Fault::from(state_error(e)))?;
            }
            let (mark, rows) = match ctx.state().newest_image().map_err(|e| Fault::from(state_error(e)))? {
                Some(found) if found.0.applied > cover.covered() || !cover.whole() => found,
                // Nothing was committed since.
                _ => {
                    cover.given_up();
                    return Ok(());
                }
            };
            let mut applied = mark.applied;
            let change = match &self.root {
                Some(root) if root.pieces.len() < PIECES_MAX && root.bytes().1 <= root.bytes().0.max(SMALL_BYTES) && root.takes_more() => {
                    cover.change()
                }
                _ => Change::All,
            };
            if self.tried.is_some() {
                // Each try leaves an image: more than one would fill the pool.
                self.clean().await?;
            }
            let behind = if change == Change::All { 0 } else { cover.covered() };
            let head =
                Head { cluster: self.ctx.config().cluster, applied, wall_ns: ctx.clock().wall_ns(), behind: Some(behind), tail: mark.tail };
            let all = change == Change::All;
            if all {
                self.too_large = None;
            }
            let parts = match change {
                Change::All if self.may_outlast_log() => {
                    drop(rows);
                    Parts::live(head.clone(), Live::new(ctx.state()))
                }
                Change::All => Parts::all(head.clone(), rows),
                Change::Rows(keys) => Parts::changed(head.clone(), rows, keys),
            };
            let (piece, reached) = self.write(parts, applied, all).await?;
            let written = piece.bytes;
            let mut pieces = if all { Vec::new() } else { self.root.as_ref().map_or_else(Vec::new, |r| r.pieces.clone()) };
            pieces.push(piece);
            match reached {
                Some(mark) if mark.applied > applied => {
                    let head = Head { applied: mark.applied, behind: Some(applied), tail: mark.tail, ..head };
                    pieces.push(self.write(Parts::empty(head), mark.applied, false).await?.0);
                    applied = mark.applied;
                }
                Some(mark) if mark.applied < applied => return Err(Fault::Later("a checkpoint has not ended yet".into())),
                _ => {}
            }
            let incarnation = ctx.view(|kv| incarnation(kv).map(Ok))?;
            let unconfirmed = self.store.unconfirmed();
            self.publish(Root { cluster: self.ctx.config().cluster, number: 0, incarnation, unconfirmed, pieces }).await?;
            cover.taken(applied);
            ctx.metrics().snapshots.inc();
            tracing::debug!(applied, all, bytes = written, "stored a metadata snapshot");
            self.clean().await?;
        }
    }

    /// Whether an image of all rows is so large, above 800 MiB by default, that it must follow the changes while it is written.
    fn may_outlast_log(&self) -> bool {
        let large = self.ctx.config().snapshot_stripes_max as u64 * u64::from(STRIPE_BYTES_MAX) / 16;
        self.ctx.state().file_bytes().is_some_and(|bytes| bytes > large)
    }

    /// Prevents a repeat of an image that cannot be named. After an image of changed rows, the next one has all rows.
    fn refuse_size(&mut self, all: bool) -> Fault {
        match all {
            true => self.too_large = Some(Instant::now()),
            false => self.others.extend(self.root.take()),
        }
        Fault::Later(TOO_LARGE.into())
    }

    /// Writes an image's parts as stripes, a chunk each, and commits them as objects. Also returns where a live image has ended.
    async fn write(&mut self, mut parts: Parts, applied: u64, all: bool) -> Result<(Piece, Option<Mark>), Fault> {
        let (ctx, bucket) = (self.ctx.clone(), self.bucket().await?);
        let (mut extents, mut stripes, mut piece) = (Vec::new(), Vec::new(), Piece { applied, bytes: 0, stripes: Vec::new() });
        let mut object = 0;
        loop {
            let part;
            (part, parts) = self.next(parts).await?;
            if let Some(mark) = parts.live_mark() {
                // Only the log after this commit is needed now.
                ctx.state().cover().reaches_back_to(ctx.log_kept().first);
                ctx.state().cover().take(mark.applied);
            }
            let Some(part) = part else { break };
            if stripes.len() >= ctx.config().snapshot_stripes_max {
                self.put(bucket, object_key(applied, object), std::mem::take(&mut extents), std::mem::take(&mut stripes)).await?;
                object += 1;
            }
            let len = part.len() as u32;
            let begun = Instant::now();
            let code = ctx.bucket_code(bucket)?;
            let writer = self.writer().await?;
            let id = writer.stripe(&ctx).await?;
            let (session, epoch) = (writer.id, writer.epoch);
            // Without snapshots the log overflows, and the database is the only copy. So they may use the reserve of a full cluster.
            let write = PackWrite { id, bucket, code, data: vec![part.into()], session, epoch, frees: true };
            let stripe: Arc<StripeMeta> = self.packs.write(write).await.map_err(Fault::Later)?;
            ctx.metrics().snapshot_bytes.inc_by(len as u64);
            let offset = extents.len() as u64 * CHUNK_BYTES;
            extents.push(Extent { offset, len, stripe: id, stripe_offset: 0 });
            stripes.push(stripe);
            piece.stripes.push((id, Piece::UNRECORDED));
            piece.bytes += len as u64;
            // Clients come first, as long as the log has room.
            let kept = ctx.log_kept();
            if all && ctx.state().cover().whole() && kept.bytes < kept.bytes_max / 2 {
                tokio::time::sleep(begun.elapsed().min(PAUSE_MAX)).await;
            }
        }
        let reached = parts.live_mark().cloned();
        drop(parts);
        self.put(bucket, object_key(applied, object), extents, stripes).await?;
        Ok((piece, reached))
    }

    async fn put(&mut self, bucket: BucketId, key: Name, extents: Vec<Extent>, stripes: Vec<Arc<StripeMeta>>) -> Result<(), Fault> {
        let (ctx, size) = (self.ctx.clone(), extents.last().map_or(0, |e| e.offset + e.len as u64));
        let ino = self.writer().await?.inode(&ctx).await?;
        let put = PutObject {
            bucket,
            key,
            ino,
            size,
            extents,
            stripes,
            inline: Vec::new(),
            info: ObjectInfo::default(),
            owner: Owner { uid: 0, gid: 0 },
            condition: Condition::default(),
            copy_from: None,
        };
        self.has_leftovers = true;
        self.run(Command::PutObject(put)).await?;
        Ok(())
    }

    /// Cuts the next part where blocking is allowed.
    async fn next(&self, mut parts: Parts) -> Result<(Option<Vec<u8>>, Parts), Fault> {
        let cut = move || (parts.next(), parts);
        let (next, parts) = match self.ctx.state().blocking() {
            Blocking::Here => cut(),
            Blocking::Pool => tokio::task::spawn_blocking(cut).await.map_err(|e| Fault::Later(e.to_string()))?,
        };
        Ok((next.map_err(|e| Fault::Later(e.reason))?, parts))
    }

    /// Makes a root be found, under a number of its own.
    async fn publish(&mut self, root: Root) -> Result<(), Fault> {
        self.number += 1;
        let root = Root { number: self.number, ..root };
        let bytes = root.encode();
        if bytes.len() > crate::image::ROOT_BYTES_MAX {
            let all = self.root.as_ref().is_none_or(|old| old.pieces.first() != root.pieces.first());
            return Err(self.refuse_size(all));
        }
        // Before an OSD may have it: the next try takes its image away.
        self.tried = Some(root.clone());
        *self.known.published.lock() = self.root.iter().chain(&self.others).chain(&self.tried).cloned().collect();
        self.store.publish(bytes.into()).await.map_err(Fault::Later)?;
        self.tried = None;
        self.others.clear();
        self.known.note(|s| s.root = Some(root.clone()));
        self.root = Some(root);
        Ok(())
    }

    /// Deletes images that no root names which counts.
    async fn clean(&mut self) -> Result<(), Fault> {
        let Some(bucket) = self.found_bucket()? else { return Ok(()) };
        let named: Vec<Name> =
            self.root.iter().chain(&self.others).chain(&self.tried).flat_map(|r| &r.pieces).map(|p| key(p.applied)).collect();
        let mut after = None;
        loop {
            let query = ListQuery { prefix: Name::new(), delimiter: None, after, keys_max: PAGE };
            let page = self.ctx.view(|kv| read::list(kv, bucket, &query))?;
            for item in page.items {
                if let ListItem::Object { key, .. } = item
                    && !named.iter().any(|first| key.starts_with(first))
                {
                    self.run(Command::DeleteObject { bucket, key, condition: Condition::default() }).await?;
                }
            }
            after = page.next;
            if after.is_none() {
                self.has_leftovers = false;
                return Ok(());
            }
        }
    }
}

/// Under which an image lies.
pub(super) fn key(applied: u64) -> Name {
    format!("{applied:020}").into()
}

/// The objects of an image after the first have its key and a number.
fn object_key(applied: u64, object: u32) -> Name {
    if object == 0 { key(applied) } else { format!("{applied:020}.{object}").into() }
}

impl super::Work {
    pub(crate) fn expect_snapshots(&self, config: Snapshots) {
        *self.images.config.lock() = Some(config);
        self.images.inner.lock().get_or_insert_default();
    }

    pub(crate) fn set_first_snapshot_code(&self, code: Code) {
        *self.images.first_code.lock() = Some(code);
    }

    /// Stops snapshots until the next start. With several voters, a damaged member copies the state from the leader.
    pub(crate) fn retire_snapshots(&self) {
        *self.images.inner.lock() = None;
        self.ctx.state().cover().end();
        self.images.ended(Some(REPLICATED.into()));
    }

    /// Makes a snapshot of all that is applied now.
    pub(crate) async fn snapshot_now(&self) -> Result<SnapshotStatus, String> {
        if self.ctx.has_several_voters() {
            return Err(REPLICATED.into());
        }
        let none = || "the metadata is kept on one device: no snapshots are written to the OSDs".to_string();
        self.snapshot_status().ok_or_else(none)?;
        let want = self.ctx.applied();
        let (before, _) = self.images.rounds.get();
        self.images.asked.store(true, Ordering::Release);
        self.ctx.state().folded_or_asked();
        loop {
            let changed = self.images.rounds.changed();
            self.ctx.state().check().map_err(|e| e.reason)?;
            let (rounds, why) = self.images.rounds.get();
            if self.ctx.state().cover().covered() >= want {
                return self.snapshot_status().ok_or_else(none);
            }
            if let Some(why) = why.filter(|_| rounds > before) {
                return Err(why);
            }
            self.ctx.or_stop(changed).await.ok_or("the metadata service has stopped")?;
        }
    }

    /// What is known of snapshots; `None` where none are made.
    pub(crate) fn snapshot_status(&self) -> Option<SnapshotStatus> {
        let known = self.images.inner.lock();
        let inner = known.as_ref()?;
        let (cover, kept) = (self.ctx.state().cover(), self.ctx.log_kept());
        cover.reaches_back_to(kept.first);
        let root = inner.root.as_ref();
        Some(SnapshotStatus {
            number: root.map_or(0, |r| r.number),
            applied: root.map_or(0, Root::applied),
            pieces: root.map_or(0, |r| r.pieces.len()),
            bytes: root.map_or(0, |r| r.bytes().0 + r.bytes().1),
            behind_bytes: kept.bytes,
            covers: cover.whole(),
            why: inner.why.clone(),
        })
    }
}
