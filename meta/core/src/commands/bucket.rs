//! Buckets: made with a root directory, removed when empty. The modules clone, rename and delete buckets that have contents.

pub mod clone;
pub mod deletion;
pub mod job;
pub mod paths;
mod rename;
pub mod shared;

use crate::files::dir;
use crate::sessions::ids;
use crate::state::fail::{Done, broken, invalid};
use crate::state::keys;
use crate::state::limits::BUCKETS_MAX;
use crate::state::record::{Body, BucketRecord, Inode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{Bucket, MetaError, Name, Owner, Reply, Shape};
use holdfast_objstore_proto::{BucketId, Code};
use std::ops::ControlFlow;

/// How the hidden name of a bucket with a job begins. The dot makes it a name of the service. The future name or the id follows.
const CLONING: &[u8] = b".cloning:";
const DELETED: &[u8] = b".deleted:";

/// Whether this is the hidden name of a bucket that is being cloned into or deleted.
pub fn has_job(name: &[u8]) -> bool {
    name.starts_with(CLONING) || name.starts_with(DELETED)
}

/// A bucket with a job counts as absent, so a request that has already resolved its name fails too.
pub(crate) fn by_id(kv: &(impl KvRead + ?Sized), id: BucketId) -> Done<BucketRecord> {
    Ok(Some(stored(kv, id)?).filter(|record| !has_job(&record.name)).ok_or(MetaError::NoSuchBucket)?)
}

fn stored(kv: &(impl KvRead + ?Sized), id: BucketId) -> Done<BucketRecord> {
    Ok(load(kv, &keys::bucket(id))?.ok_or(MetaError::NoSuchBucket)?)
}

/// The code of its stripes; `None` when there is no such bucket any more.
pub(crate) fn code(kv: &(impl KvRead + ?Sized), id: BucketId) -> Done<Option<Code>> {
    Ok(load::<BucketRecord>(kv, &keys::bucket(id))?.map(|b| b.code))
}

/// The code for copies of its files. The open files of a deleted bucket get the cluster's present code, if the cluster has a map.
pub(crate) fn code_for_copies(kv: &dyn KvRead, id: BucketId) -> Done<Option<Code>> {
    match code(kv, id)? {
        None => Ok(shared::code_after_deletion(kv, &[])?),
        code => Ok(code),
    }
}

pub(crate) fn by_name(kv: &(impl KvRead + ?Sized), name: &[u8]) -> Done<(BucketId, BucketRecord)> {
    let id: BucketId = load(kv, &keys::bucket_name(name))?.ok_or(MetaError::NoSuchBucket)?;
    let record = load(kv, &keys::bucket(id))?.ok_or_else(|| broken(format!("{id} has a name and no record")))?;
    Ok((id, record))
}

pub(crate) fn show(id: BucketId, r: &BucketRecord) -> Bucket {
    Bucket { id, name: r.name.clone(), shape: r.shape, code: r.code, root: r.root, created: r.created }
}

/// Whether the metadata can hold stripes of this code at its format level.
pub(crate) fn is_code(tx: &Tx, code: Code) -> Done<bool> {
    let n = code.n();
    Ok(code.k >= 1 && (n <= Code::SHARDS_MAX_LEVEL_2 || n <= Code::SHARDS_MAX && format_level(tx)? >= FormatLevel::V3))
}

pub(crate) fn check_code(tx: &Tx, code: Code) -> Done<()> {
    if is_code(tx, code)? { Ok(()) } else { invalid(format!("{code} is not a code")) }
}

/// Whether the bucket has no entry, no object version and no unfinished upload.
pub(crate) fn is_empty(kv: &(impl KvRead + ?Sized), id: BucketId, record: &BucketRecord) -> Done<bool> {
    Ok(dir::open(kv, record.root)?.size == 0 && !has_uploads(kv, id)? && !crate::tracking::versions::has_any(kv, id)?)
}

pub(crate) fn create(tx: &mut Tx, ctx: Ctx, name: &Name, shape: Shape, code: Code, owner: Owner, mode: u32) -> Done<Reply> {
    check_length(name)?;
    check_code(tx, code)?;
    check_unused(tx, name)?;
    insert(tx, ctx, name, shape, code, owner, mode).map(Reply::Bucket)
}

fn check_length(name: &Name) -> Done<()> {
    if (3..=63).contains(&name.len()) { Ok(()) } else { invalid("a bucket's name has 3 to 63 bytes") }
}

fn check_unused(tx: &Tx, name: &Name) -> Done<()> {
    if tx.get(&keys::bucket_name(name))?.is_some() {
        return Err(MetaError::BucketExists.into());
    }
    if tx.get(&keys::bucket_name(&[CLONING, name].concat()))?.is_some() {
        return Err(MetaError::BucketState("a clone with this name is being made".into()).into());
    }
    Ok(())
}

/// For a clone or a rename.
fn check_new_name(tx: &Tx, name: &Name) -> Done<()> {
    check_length(name)?;
    if name.starts_with(b".") { invalid("a bucket's name does not begin with a dot") } else { check_unused(tx, name) }
}

fn set_name(tx: &mut Tx, id: BucketId, name: &Name) -> Done<()> {
    let record = stored(tx, id)?;
    tx.delete(keys::bucket_name(&record.name));
    tx.put(keys::bucket_name(name), encode(&id));
    tx.put(keys::bucket(id), encode(&BucketRecord { name: name.clone(), ..record }));
    Ok(())
}

fn insert(tx: &mut Tx, ctx: Ctx, name: &Name, shape: Shape, code: Code, owner: Owner, mode: u32) -> Done<Bucket> {
    let root = ids::own_inode(tx)?;
    let mut c = ids::counters(tx)?;
    if c.buckets >= BUCKETS_MAX {
        return invalid(format!("there are {BUCKETS_MAX} buckets already"));
    }
    let id = BucketId(c.bucket);
    c.bucket = c.bucket.checked_add(1).ok_or_else(|| broken("bucket ids ran out"))?;
    c.buckets += 1;
    ids::put_counters(tx, &c);
    let record = BucketRecord { name: name.clone(), shape, code, root, created: ctx.now };
    tx.put(keys::bucket(id), encode(&record));
    tx.put(keys::bucket_name(name), encode(&id));
    let inode = Inode {
        bucket: id,
        mode: mode & 0o7777,
        uid: owner.uid,
        gid: owner.gid,
        rdev: 0,
        nlink: 2,
        size: 0,
        mapped: 0,
        atime: ctx.now,
        mtime: ctx.now,
        ctime: ctx.now,
        btime: ctx.now,
        change: 1,
        number: 0,
        project: Default::default(),
        flags: Default::default(),
        marks: Default::default(),
        stored: None,
        body: Body::dir(root, true, shape == Shape::Flat),
    };
    dir::put_finished(tx, root, &inode);
    crate::tracking::quota::bucket_created(tx, id, root)?;
    Ok(show(id, &record))
}

pub(crate) fn delete(tx: &mut Tx, ctx: Ctx, name: &Name) -> Done<Reply> {
    let (id, _) = by_name(tx, name)?;
    let record = by_id(tx, id)?;
    if !is_empty(tx, id, &record)? {
        return Err(MetaError::BucketNotEmpty.into());
    }
    remove(tx, ctx, id, &record)?;
    deletion::empty_bucket_deleted(tx, ctx, id, name)?;
    Ok(Reply::Done)
}

/// The bucket is empty.
fn remove(tx: &mut Tx, ctx: Ctx, id: BucketId, record: &BucketRecord) -> Done<()> {
    let name = &record.name;
    crate::tracking::snapshot::bucket_deleted(tx, id)?;
    crate::tracking::events::bucket_deleted(tx, ctx, id, name)?;
    crate::commands::replication::bucket_deleted(tx, id)?;
    let root = dir::open(tx, record.root)?;
    crate::settings::codes::stop_following(tx, name)?;
    crate::storage::reencoding::bucket_deleted(tx, ctx.index, id)?;
    crate::tracking::quota::bucket_deleted(tx, id)?;
    crate::tracking::versions::settings::bucket_deleted(tx, id)?;
    tx.delete(keys::bucket(id));
    tx.delete(keys::bucket_name(name));
    let mut c = ids::counters(tx)?;
    c.buckets = c.buckets.saturating_sub(1);
    ids::put_counters(tx, &c);
    dir::drop_link(tx, record.root, root, ctx.now).map(drop)
}

fn has_uploads(kv: &(impl KvRead + ?Sized), id: BucketId) -> Result<bool, StateError> {
    let from = keys::upload_keys(id, b"");
    let mut found = false;
    kv.scan(&from, &keys::end_of(&from), &mut |_, _| {
        found = true;
        ControlFlow::Break(())
    })?;
    Ok(found)
}
