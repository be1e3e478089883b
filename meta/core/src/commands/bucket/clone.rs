//! Fills a new bucket with copies of a snapshot's inodes. The copies refer to the same stripes, as those of a restore do.
//!
//! The clone takes no setting of its source except the shape and the code. It has no policy, no S3 ACL, no quota and no versioning.

use super::job::{self, Frame, Job, STEP_ITEMS, Task};
use super::{CLONING, shared};
use crate::commands::replication::{self, Role};
use crate::commands::{bucket, object};
use crate::files::chunk::FREED_BYTES;
use crate::files::{contents, dir, xattr};
use crate::sessions::ids;
use crate::settings::access_keys;
use crate::state::fail::{Done, broken, invalid};
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::limits::RANGE_EXTENTS_MAX;
use crate::state::record::{BucketRecord, CookieRecord, Inode, decode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::storage::stripes::{self, Net};
use crate::tracking::snapshot::restore::{self, Source};
use crate::tracking::snapshot::view::View;
use crate::tracking::snapshot::{self, Snapshot};
use bytes::Bytes;
use holdfast_objstore_proto::meta::{
    ACL_HEADER, CloneFrom, Kind, MetaError, Name, ObjectInfo, Owner, ProjectId, Reply, Shape, XATTR_HIDDEN_PREFIX,
};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

/// Bytes of attributes and object records after which a step ends.
const STEP_BYTES: usize = 4 * FREED_BYTES;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cloning {
    pub snapshot: Snapshot,
    /// The snapshot was taken for this clone, and is deleted when the job ends.
    pub is_temporary: bool,
    /// The number of frames. The walk is over at 0.
    depth: u32,
    partial: Option<Partial>,
}

/// A file whose map is not complete yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Partial {
    source: InodeId,
    copy: InodeId,
    next_chunk: u32,
}

/// The copy of a file with several names, until the walk has met the last of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Link {
    copy: InodeId,
    names_left: u32,
}

/// Without a `shape`, the clone has its source's.
pub(super) fn begin(
    tx: &mut Tx,
    ctx: Ctx,
    source: BucketId,
    from: &CloneFrom,
    name: &Name,
    shape: Option<Shape>,
    allow_keys: bool,
) -> Done<Reply> {
    let record = bucket::by_id(tx, source)?;
    bucket::check_new_name(tx, name)?;
    if !allow_keys {
        access_keys::check_none_gains(tx, name, None)?;
    }
    job::check_limit(tx)?;
    let (snapshot, is_temporary) = match from {
        CloneFrom::Snapshot(name) => (snapshot::by_name(tx, source, name)?.ok_or(MetaError::NotFound)?, false),
        CloneFrom::Now { snapshot } => (snapshot::create_for_clone(tx, ctx, source, snapshot)?, true),
    };
    if replication::point(tx, source, snapshot.number)?.is_some_and(|point| matches!(point.role, Role::Empty | Role::Scratch)) {
        return invalid("this snapshot is not from a complete sync of the replica");
    }
    let Source { inode: old, xattrs, .. } = private(restore::source(tx, snapshot.tag().inode(record.root))?)?;
    let (hidden, owner) = ([CLONING, name].concat().into(), Owner { uid: old.uid, gid: old.gid });
    let new = bucket::insert(tx, ctx, &hidden, shape.unwrap_or(record.shape), record.code, owner, old.mode)?;
    let mut root = Inode { atime: old.atime, mtime: old.mtime, ..dir::open(tx, new.root)? };
    xattr::store(tx, new.root, &mut root, &xattrs);
    dir::put(tx, new.root, &root);

    Frame { dir: new.root, source: record.root, next_cookie: 0 }.store(tx, new.id, 1);
    let task = Task::Clone(Cloning { snapshot, is_temporary, depth: 1, partial: None });
    let files_expected = job::named_files(tx, source)?;
    job::store(tx, &Job { bucket: new.id, name: name.clone(), started: ctx.now, files: 0, files_expected, task });
    Ok(Reply::Bucket(new))
}

/// Returns where to continue, or `None` when the bucket has got its name.
pub(super) fn step(tx: &mut Tx, ctx: Ctx, job: &mut Job, cloning: Cloning) -> Done<Option<Cloning>> {
    let source_shape = bucket::stored(tx, cloning.snapshot.bucket)?.shape;
    let tree = Some(bucket::stored(tx, job.bucket)?).filter(|clone| clone.shape != source_shape);
    let mut step = Step { ctx, bucket: job.bucket, tree, cloning, net: Net::default(), files: 0, items: 0, extents: 0, bytes: 0 };
    if let Some(partial) = step.cloning.partial.take() {
        step.continue_file(tx, partial)?;
    }
    while step.cloning.depth > 0 && !step.is_spent() {
        step.visit_directory(tx)?;
    }
    stripes::settle(tx, ctx, &step.net, Default::default())?;
    job.files += step.files;
    if step.cloning.depth > 0 {
        return Ok(Some(step.cloning));
    }
    assert!(step.cloning.partial.is_none(), "a directory is left only after its files");
    bucket::set_name(tx, job.bucket, &job.name)?;
    if step.cloning.is_temporary {
        snapshot::remove(tx, &step.cloning.snapshot)?;
    }
    Ok(None)
}

/// Leaves out what grants S3 access. The source's public access block, which may have overridden an ACL, does not come along either.
fn private(mut source: Source) -> Done<Source> {
    source.xattrs.0.retain(|name, _| !name.starts_with(XATTR_HIDDEN_PREFIX));
    if let Some(stored) = &mut source.info {
        let mut info: ObjectInfo = decode(stored)?;
        info.headers.retain(|(name, _)| name != ACL_HEADER);
        *stored = encode(&info);
    }
    Ok(source)
}

fn cookie_after(key: &[u8]) -> Done<u64> {
    Ok(keys::tail_u64(key).ok_or_else(|| broken("a cookie's key is cut short"))?.saturating_add(1))
}

struct Step {
    ctx: Ctx,
    bucket: BucketId,
    /// The clone, if it is a tree and its source is flat.
    tree: Option<BucketRecord>,
    cloning: Cloning,
    net: Net,
    files: u64,
    items: usize,
    extents: usize,
    bytes: usize,
}

impl Step {
    fn is_spent(&self) -> bool {
        self.cloning.partial.is_some() || self.items >= STEP_ITEMS || self.extents >= RANGE_EXTENTS_MAX || self.bytes >= STEP_BYTES
    }

    /// Copies entries of the innermost directory, up to its next subdirectory.
    fn visit_directory(&mut self, tx: &mut Tx) -> Done<()> {
        // A page ends at a subdirectory, so a larger one would be read many times over.
        const PAGE: usize = 32;
        let depth = self.cloning.depth;
        let mut frame = Frame::load(tx, self.bucket, depth)?;
        let (from, to) = (keys::cookie(frame.source, frame.next_cookie), keys::end_of(&keys::cookies(frame.source)));
        let page = rows(&View::of(tx.before(), &self.cloning.snapshot), &from, &to, PAGE)?;

        if page.is_empty() {
            tx.delete(keys::job_frame(self.bucket, depth));
            (self.cloning.depth, self.items) = (depth - 1, self.items + 1);
            return Ok(());
        }

        if let Some(tree) = self.tree.clone() {
            for (key, value) in page {
                self.copy_to_path(tx, &tree, &decode(&value)?)?;
                frame.next_cookie = cookie_after(&key)?;
                if self.is_spent() {
                    break;
                }
            }
            frame.store(tx, self.bucket, depth);
            return Ok(());
        }

        let mut directory = dir::open(tx, frame.dir)?;
        let mtime = directory.mtime;
        for (key, value) in page {
            let entry: CookieRecord = decode(&value)?;
            let copy = self.copy_entry(tx, frame.dir, entry.ino)?;
            dir::add(tx, frame.dir, &mut directory, &entry.name, copy, entry.kind, self.ctx.now)?;
            frame.next_cookie = cookie_after(&key)?;
            self.items += 1;
            if self.cloning.depth > depth || self.is_spent() {
                break;
            }
        }

        dir::put(tx, frame.dir, &Inode { mtime, ..directory });
        frame.store(tx, self.bucket, depth);
        Ok(())
    }

    /// Puts an object of a flat bucket where a PUT of its key would. `KeyConflict` if the key is no path.
    fn copy_to_path(&mut self, tx: &mut Tx, tree: &BucketRecord, entry: &CookieRecord) -> Done<()> {
        let mut spot = object::locate(tx, tree, &entry.name)?;
        let source = private(restore::source(tx.before(), self.cloning.snapshot.tag().inode(entry.ino))?)?;
        match spot.found {
            _ if !spot.is_dir => {}
            _ if source.inode.size > 0 => return Err(MetaError::KeyConflict("it ends in '/' and has data".into()).into()),
            Some(directory) => spot.dir = directory.ino,
            None => spot.missing.push(spot.name.clone()),
        }
        let (parent, mut directory) = object::make_parents(tx, self.ctx, &spot, Owner { uid: source.inode.uid, gid: source.inode.gid })?;
        self.items += 1 + spot.missing.len();
        if spot.is_dir {
            tx.put(keys::info(parent), source.info.unwrap_or_else(|| encode(&ObjectInfo::default())));
            self.files += 1;
        } else {
            let copy = self.copy_entry(tx, parent, entry.ino)?;
            dir::add(tx, parent, &mut directory, &spot.name, copy, Kind::File, self.ctx.now)?;
            dir::put(tx, parent, &directory);
        }
        Ok(())
    }

    /// Returns the inode that stands for `original`. The caller gives it the name.
    fn copy_entry(&mut self, tx: &mut Tx, parent: InodeId, original: InodeId) -> Done<InodeId> {
        let in_snapshot = self.cloning.snapshot.tag().inode(original);
        let source = private(restore::source(tx.before(), in_snapshot)?)?;
        let has_links = !source.inode.is_dir() && source.inode.nlink > 1;

        if has_links && let Some(link) = load::<Link>(tx, &keys::clone_link(self.bucket, original))? {
            let inode = dir::inode(tx, link.copy)?;
            dir::put(tx, link.copy, &Inode { nlink: inode.nlink + 1, ..inode });
            self.note_link(tx, original, link);
            return Ok(link.copy);
        }

        let copy = ids::own_inode(tx)?;
        let blank = restore::create(tx, self.ctx, copy, parent, &source)?;
        let mut inode = Inode { bucket: self.bucket, project: ProjectId::NONE, nlink: if blank.is_dir() { 2 } else { 1 }, ..blank };
        if has_links {
            self.note_link(tx, original, Link { copy, names_left: source.inode.nlink });
        }

        match inode.kind() {
            Kind::File => self.copy_maps(tx, Partial { source: in_snapshot, copy, next_chunk: 0 }, &source.inode, &mut inode)?,
            Kind::Dir if source.inode.size > 0 => {
                self.cloning.depth += 1;
                Frame { dir: copy, source: original, next_cookie: 0 }.store(tx, self.bucket, self.cloning.depth);
            }
            _ => {}
        }

        dir::put(tx, copy, &inode);
        self.files += 1;
        self.bytes += source.info.as_ref().map_or(0, Bytes::len) + source.xattrs.0.values().map(Bytes::len).sum::<usize>();
        Ok(copy)
    }

    /// One more name of the file is copied.
    fn note_link(&self, tx: &mut Tx, original: InodeId, link: Link) {
        let key = keys::clone_link(self.bucket, original);
        match link.names_left.saturating_sub(1) {
            0 => tx.delete(key),
            names_left => tx.put(key, encode(&Link { names_left, ..link })),
        }
    }

    fn continue_file(&mut self, tx: &mut Tx, partial: Partial) -> Done<()> {
        let (source, mut inode) = (restore::source(tx.before(), partial.source)?, dir::inode(tx, partial.copy)?);
        self.copy_maps(tx, partial, &source.inode, &mut inode)?;
        dir::put(tx, partial.copy, &inode);
        Ok(())
    }

    /// The caller stores the inode.
    fn copy_maps(&mut self, tx: &mut Tx, file: Partial, source: &Inode, inode: &mut Inode) -> Done<()> {
        let (maps, next) = restore::maps(tx.before(), file.source, source, file.next_chunk)?;
        for (index, pieces) in &maps {
            contents::fill(tx, file.copy, inode, *index, pieces, &mut self.net)?;
            for piece in pieces {
                inode.mapped += u64::from(piece.len);
                shared::add(tx, self.bucket, piece.stripe);
            }
            self.extents += pieces.len();
        }
        self.cloning.partial = next.map(|next_chunk| Partial { next_chunk, ..file });
        Ok(())
    }
}
