//! Deletes a bucket with its snapshots, uploads, versions and files. The inodes become orphans, which the reaper frees.
//!
//! Every version goes through [`History::remove`] without a bypass, so a lock stops the job whatever the caller has checked.

use super::job::{self, Frame, Job, STEP_ITEMS, Task};
use super::{DELETED, shared};
use crate::commands::{bucket, upload};
use crate::files::dir;
use crate::settings::{access_keys, codes};
use crate::state::fail::{Done, broken, invalid, split};
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{BucketRecord, CookieRecord, Dentry, Inode, decode, load};
use crate::state::tx::{Ctx, Tx};
use crate::tracking::snapshot;
use crate::tracking::versions::{self, History, Settings};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{Governance, MetaError, MetaResult, Name, ProtectionChange, TimeNs};
use holdfast_objstore_proto::{BucketId, UploadId};
use serde::{Deserialize, Serialize};

/// What a deletion removes next. The snapshots come first, so that nothing is saved for them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    Snapshots,
    Uploads,
    Versions {
        from: Name,
    },
    Tree {
        depth: u32,
    },
    /// The bucket is gone. The rows that it had as a clone are left, from this key on.
    Rows {
        from: Name,
    },
}

pub(super) fn begin(tx: &mut Tx, ctx: Ctx, id: BucketId, locks_checked_at: u64, keep_keys: bool) -> Done<()> {
    let name = match job::job(tx, id)? {
        Some(Job { task: Task::Delete(_), .. }) => return Ok(()),
        Some(Job { task: Task::Clone(cloning), name, .. }) => {
            if cloning.is_temporary {
                snapshot::remove(tx, &cloning.snapshot)?;
            }
            name
        }
        None => close(tx, ctx, id, locks_checked_at, keep_keys)?,
    };
    bucket::set_name(tx, id, &[DELETED, id.0.to_string().as_bytes()].concat().into())?;
    let files_expected = job::named_files(tx, id)?;
    job::store(tx, &Job { bucket: id, name, started: ctx.now, files: 0, files_expected, task: Task::Delete(Stage::Snapshots) });
    Ok(())
}

/// Ends what acts on the bucket by itself or by its name. Returns that name.
fn close(tx: &mut Tx, ctx: Ctx, id: BucketId, locks_checked_at: u64, keep_keys: bool) -> Done<Name> {
    let name = bucket::by_id(tx, id)?.name;
    check_deletable(tx, id)??;
    job::check_limit(tx)?;
    let settings = Settings::of(tx, id)?;
    if settings.has_lock && settings.last_sequence != locks_checked_at {
        return invalid("the bucket has object lock and was changed during the check for locks; stop its writers and try again");
    }
    versions::settings::change(tx, ctx, id, &ProtectionChange::Lifecycle(None))?;
    snapshot::remove_schedules(tx, id)?;
    crate::commands::replication::bucket_deleted(tx, id)?;
    crate::tracking::events::bucket_deleted(tx, ctx, id, &name)?;
    codes::stop_following(tx, &name)?;
    if !keep_keys {
        access_keys::replace_bucket(tx, &name, None)?;
    }
    Ok(name)
}

/// Refuses a bucket that a clone is reading.
pub fn check_deletable(kv: &dyn KvRead, id: BucketId) -> Result<MetaResult<()>, StateError> {
    let Some(clone) = job::clone_from(kv, |snapshot| snapshot.bucket == id)? else { return Ok(Ok(())) };
    let name = String::from_utf8_lossy(&clone.name);
    Ok(Err(MetaError::Invalid(format!("the bucket is being cloned to {name}; wait for that clone, or delete it first"))))
}

/// Returns the next stage, or `None` at the end.
pub(super) fn step(tx: &mut Tx, ctx: Ctx, job: &mut Job, stage: Stage) -> Done<Option<Stage>> {
    let id = job.bucket;
    Ok(Some(match stage {
        Stage::Snapshots => {
            let page = snapshot::list(tx, id, u64::MAX, STEP_ITEMS)?;
            page.iter().try_for_each(|snapshot| snapshot::remove(tx, snapshot))?;
            if page.len() < STEP_ITEMS { Stage::Uploads } else { Stage::Snapshots }
        }
        Stage::Uploads => abort_uploads(tx, id)?,
        Stage::Versions { from } => remove_versions(tx, ctx, job, from)?,
        Stage::Tree { depth: 0 } => remove_bucket(tx, ctx, id)?,
        Stage::Tree { mut depth } => {
            let mut items_left = STEP_ITEMS;
            while depth > 0 && items_left > 0 {
                depth = visit_directory(tx, ctx, job, depth, &mut items_left)?;
            }
            Stage::Tree { depth }
        }
        Stage::Rows { from } => return Ok(remove_rows(tx, id, &from)?.map(|from| Stage::Rows { from })),
    }))
}

fn abort_uploads(tx: &mut Tx, id: BucketId) -> Done<Stage> {
    let prefix = keys::upload_keys(id, b"");
    let page = rows(tx, &prefix, &keys::end_of(&prefix), STEP_ITEMS)?;
    for (key, _) in &page {
        upload::abort(tx, id, UploadId(keys::tail_u64(key).unwrap_or_default()))?;
    }
    Ok(if page.len() < STEP_ITEMS { Stage::Versions { from: Name::new() } } else { Stage::Uploads })
}

/// The versions of the first key from `from` on that has any.
fn next_history(kv: &dyn KvRead, id: BucketId, record: &BucketRecord, from: &[u8]) -> Done<Option<History>> {
    let prefix = keys::version_head(id, b"");
    let Some((row, _)) = rows(kv, &keys::version_head(id, from), &keys::end_of(&prefix), 1)?.pop() else { return Ok(None) };
    History::of(kv, id, record.flat_root(), &Name::copy_from_slice(&row[prefix.len()..])).map(Some)
}

fn remove_versions(tx: &mut Tx, ctx: Ctx, job: &mut Job, mut from: Name) -> Done<Stage> {
    let record = bucket::stored(tx, job.bucket)?;
    for _ in 0..STEP_ITEMS {
        let Some(mut history) = next_history(tx, job.bucket, &record, &from)? else {
            Frame { dir: record.root, source: record.root, next_cookie: 0 }.store(tx, job.bucket, 1);
            return Ok(Stage::Tree { depth: 1 });
        };
        let current = history.head.ok_or_else(|| broken("a key with versions has no head"))?.current;
        history.remove(tx, &current, Governance::Respect, ctx.now)?;
        job.files += u64::from(current.ino.is_some());
        from = history.key().clone();
    }
    Ok(Stage::Versions { from })
}

/// Removes entries of the innermost directory, up to its next subdirectory that is not empty. Returns the new depth.
fn visit_directory(tx: &mut Tx, ctx: Ctx, job: &mut Job, depth: u32, items_left: &mut usize) -> Done<u32> {
    const PAGE: usize = 32;
    let mut frame = Frame::load(tx, job.bucket, depth)?;
    let (from, to) = (keys::cookie(frame.dir, frame.next_cookie), keys::end_of(&keys::cookies(frame.dir)));
    let page = rows(tx, &from, &to, PAGE.min(*items_left))?;

    if page.is_empty() {
        tx.delete(keys::job_frame(job.bucket, depth));
        *items_left -= 1;
        return Ok(depth - 1);
    }

    let (mut directory, mut next_depth) = (dir::open(tx, frame.dir)?, depth);
    for (key, value) in page {
        let (CookieRecord { ino, kind, name }, cookie) = (decode(&value)?, keys::tail_u64(&key).unwrap_or_default());
        let inode: Inode = load(tx, &keys::inode(ino))?.ok_or_else(|| broken(format!("{ino} has a name and no record")))?;
        (frame.next_cookie, *items_left) = (cookie, *items_left - 1);

        if inode.is_dir() && inode.size > 0 {
            next_depth += 1;
            Frame { dir: ino, source: ino, next_cookie: 0 }.store(tx, job.bucket, next_depth);
            break;
        }
        dir::remove(tx, frame.dir, &mut directory, &name, Dentry { ino, cookie, kind }, ctx.now)?;
        job.files += u64::from(dir::drop_link(tx, ino, inode, ctx.now)? == 0);
    }

    dir::put(tx, frame.dir, &directory);
    frame.store(tx, job.bucket, depth);
    Ok(next_depth)
}

fn remove_bucket(tx: &mut Tx, ctx: Ctx, id: BucketId) -> Done<Stage> {
    let record = bucket::stored(tx, id)?;
    // A session that knows an inode of the bucket can still add to it.
    if !bucket::is_empty(tx, id, &record)? {
        return Ok(Stage::Uploads);
    }
    bucket::remove(tx, ctx, id, &record)?;
    Ok(Stage::Rows { from: Name::new() })
}

/// Returns the key at which to continue.
fn remove_rows(tx: &mut Tx, id: BucketId, from: &[u8]) -> Result<Option<Name>, StateError> {
    const ROWS_MAX: usize = 8 * STEP_ITEMS;
    for family in [keys::JOB_FRAME, keys::CLONE_LINK, keys::SHARED_STRIPE] {
        let prefix = keys::key(family, &[&id.0.to_be_bytes()]);
        let page = rows(tx, from.max(prefix.as_slice()), &keys::end_of(&prefix), ROWS_MAX)?;
        page.iter().for_each(|(key, _)| tx.delete(key.clone()));
        if let Some((last, _)) = page.get(ROWS_MAX - 1) {
            return Ok(Some(last.clone().into()));
        }
    }
    Ok(None)
}

/// An empty bucket was deleted in one command. If it was a clone, a job removes the rows that are left.
pub(super) fn empty_bucket_deleted(tx: &mut Tx, ctx: Ctx, id: BucketId, name: &Name) -> Result<(), StateError> {
    if shared::has_any(tx, id)? {
        let task = Task::Delete(Stage::Rows { from: Name::new() });
        job::store(tx, &Job { bucket: id, name: name.clone(), started: ctx.now, files: 0, files_expected: 0, task });
    }
    Ok(())
}

/// Looks for a locked version in bounded steps, so that a deletion is refused before it has removed anything.
#[derive(Debug)]
pub struct LockSearch {
    bucket: BucketId,
    /// The bucket's last sequence number when the search began. Each new version and each change of a lock raises it.
    pub checked_at: u64,
    /// The key, and the sequence number below which its versions are left.
    next: Option<(Name, u64)>,
}

impl LockSearch {
    pub fn new(kv: &dyn KvRead, bucket: BucketId) -> Result<Self, StateError> {
        let settings = Settings::of(kv, bucket)?;
        Ok(Self { bucket, checked_at: settings.last_sequence, next: settings.has_lock.then(|| (Name::new(), u64::MAX)) })
    }

    pub fn is_done(&self) -> bool {
        self.next.is_none()
    }

    /// `Invalid`, with the key and the kind of lock, if it finds one.
    pub fn step(&mut self, kv: &dyn KvRead, now: TimeNs) -> Result<MetaResult<()>, StateError> {
        split(self.search(kv, now))
    }

    fn search(&mut self, kv: &dyn KvRead, now: TimeNs) -> Done<()> {
        let (record, mut items) = (bucket::by_id(kv, self.bucket)?, 0);
        while items < STEP_ITEMS
            && let Some((from, below)) = self.next.take()
            && let Some(history) = next_history(kv, self.bucket, &record, &from)?
        {
            let key = history.key();
            let page = history.below(kv, if *key == from { below } else { u64::MAX }, STEP_ITEMS)?;
            for version in &page {
                if let Err(MetaError::Locked(why)) = split(versions::lock::check_removal(kv, &version.lock, Governance::Respect, now))? {
                    return invalid(format!("object lock protects a version of {:?}: it has {why}", String::from_utf8_lossy(key)));
                }
            }
            items += page.len().max(1);
            self.next = Some(match page.get(STEP_ITEMS - 1) {
                Some(last) => (key.clone(), last.sequence),
                None => ([key, &[0][..]].concat().into(), u64::MAX),
            });
        }
        Ok(())
    }
}
