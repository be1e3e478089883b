//! Applies one page of records to the working tree, together with the round's cursor.
//!
//! Records come from another cluster and may be anything. One that breaks a rule fails the page, which then changes nothing.

use super::files::Files;
use super::quota::Quota;
use super::round::outdated;
use super::{Goal, Point, Round, Stage, replica};
use crate::commands::object;
use crate::files::chunk::Allowance;
use crate::files::contents::{self, Editor};
use crate::files::map::{self, CHUNK};
use crate::files::{chunk, dir, rules, xattr};
use crate::sessions::ids;
use crate::state::fail::{Done, Fail, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::limits::{FILE_BYTES_MAX, INFO_BYTES_MAX, PARTS_MAX};
use crate::state::record::{Body, Inode, Piece, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::storage::packs;
use crate::storage::stripes::{self, Net};
use crate::tracking::snapshot::reads::of_inode;
use crate::tracking::snapshot::space::map_in;
use crate::tracking::snapshot::view::View;
use crate::tracking::usage;
use holdfast_objstore_proto::meta::{Amount, CHUNK_BYTES, Kind, MetaError, Name, ObjectInfo, Owner, XATTR_HIDDEN_PREFIX};
use holdfast_objstore_proto::replication::{Content, FileId, FileState, PAGE_RECORDS_MAX, Patch, ReceivedPage, Record};
use holdfast_objstore_proto::{BucketId, InodeId, StripeId};
use std::ops::Range;

/// Proves that a change of data comes from a round, which has checked the locks. Only this file can make one.
pub(crate) struct Receiving(());

pub(super) struct Receiver {
    pub ctx: Ctx,
    pub files: Files,
    pub round: Round,
    /// The newest complete point.
    pub shown: Point,
    net: Net,
}

pub(super) fn page(tx: &mut Tx, ctx: Ctx, bucket: BucketId, page: &ReceivedPage) -> Done<()> {
    let mut receiver = Receiver::open(tx, ctx, bucket)?;
    if !matches!(receiver.round, Round { number, pages, stage: Stage::Records(_), .. } if (number, pages) == (page.round, page.index)) {
        return outdated();
    }

    let members = members(page)?;
    let mut contents = page.contents.iter().zip(members.iter().map(|(stripe, _)| *stripe));
    for record in &page.records {
        receiver.apply(tx, record, &mut contents).map_err(|fail| explain(fail, record))?;
    }

    let Receiver { mut round, net, .. } = receiver;
    let claimed = match &page.stripe {
        Some(pack) if members.len() > 1 => packs::claim_members(tx, ctx, bucket, pack, &members, &net)?,
        stripe => stripes::claim(tx, ctx, bucket, stripe.as_slice(), &[])?,
    };
    stripes::settle(tx, ctx, &net, claimed)?;

    // A rollback must work in a bucket that is over its quota.
    let is_pull = matches!(round.goal, Goal::Pull { .. });
    let replica = replica::active(tx, bucket)?;
    let limits_each_page = is_pull && Quota::of(tx, &replica)?.is_none();
    usage::settle(tx, usage::Enforced { bucket: limits_each_page, directories: limits_each_page, ..Default::default() })?;
    if is_pull && let Some(quota) = Quota::of(tx, &replica)? {
        quota.check_working_tree()?;
    }

    round.pages += 1;
    round.traffic.records += page.records.len() as u64;
    round.traffic.data_bytes += page.stripe.as_ref().map_or(0, |stripe| u64::from(stripe.len));
    round.traffic.wire_bytes = round.traffic.wire_bytes.saturating_add(page.wire_bytes);
    round.stage = page.next.clone().map_or(Stage::Sweep(0, 0), Stage::Records);
    round.store(tx, bucket);
    Ok(())
}

/// The stripe id and the length of each content's data.
fn members(page: &ReceivedPage) -> Done<Vec<(StripeId, u32)>> {
    let lengths = page.contents.iter().map(Content::data_bytes);
    let (first, len) = page.stripe.as_ref().map(|stripe| (stripe.id, stripe.len)).unwrap_or_default();
    if page.records.len().max(page.contents.len()) > PAGE_RECORDS_MAX || lengths.clone().sum::<u64>() != u64::from(len) {
        return invalid("the source has sent a page that is too long, or does not match its data");
    }
    let offsets = u64::from(page.contents.len() > 1)..;
    Ok(offsets.zip(lengths).map(|(offset, len)| (StripeId { counter: first.counter.wrapping_add(offset), ..first }, len as u32)).collect())
}

fn explain(fail: Fail, record: &Record) -> Fail {
    let Fail::Meta(error) = fail else { return fail };
    let quoted = |name: &Name| format!("{:?}", String::from_utf8_lossy(&name[..name.len().min(256)]));
    let subject = match record {
        Record::Unlink { name, .. } | Record::Link { name, .. } | Record::Create { name, .. } => quoted(name),
        Record::RemoveVersion { key, .. } => quoted(key),
        Record::Version(version) => quoted(&version.key),
        Record::OnlyListed { from, .. } => quoted(&from.key),
        Record::Update(state) => state.id.ino.to_string(),
        Record::Chunk { file, .. } | Record::Holes { file, .. } => file.ino.to_string(),
    };
    let why = if let MetaError::Invalid(why) = error { why } else { error.to_string() };
    MetaError::Invalid(format!("the change of {subject} is refused: {why}")).into()
}

fn check_state(state: &FileState) -> Done<()> {
    // The source has checked the limit before it added the ETag.
    let fits = |info: &ObjectInfo| {
        let pairs = info.headers.iter().chain(&info.checksums).map(|(name, value)| name.len() + value.len() + 1).sum::<usize>();
        let parts = info.parts.iter().fold(0, |sum: u64, part| sum.saturating_add(*part));
        pairs + info.etag.as_ref().map_or(0, String::len) <= 2 * INFO_BYTES_MAX
            && info.parts.len() <= PARTS_MAX.into()
            && parts <= state.size
    };
    let is_valid = state.mode & !super::files::INCOMPLETE <= 0o7777
        && state.size <= if state.kind == Kind::File { FILE_BYTES_MAX } else { 0 }
        && state.info.as_ref().is_none_or(|info| matches!(state.kind, Kind::File | Kind::Dir) && fits(info))
        && !state.xattrs.0.keys().any(|name| name.starts_with(XATTR_HIDDEN_PREFIX));
    if is_valid { Ok(state.xattrs.validate(state.kind)?) } else { invalid("its attributes are not valid") }
}

fn are_ordered(ranges: &[Range<u32>]) -> bool {
    ranges.iter().all(|range| range.start < range.end && range.end <= CHUNK) && ranges.is_sorted_by(|a, b| a.end <= b.start)
}

impl Receiver {
    pub fn open(tx: &Tx, ctx: Ctx, bucket: BucketId) -> Done<Receiver> {
        let Some((round, shown)) = super::round(tx, bucket)?.zip(super::shown(tx, bucket)?) else { return outdated() };
        Ok(Receiver { ctx, files: Files::of(tx, bucket)?, round, shown, net: Net::default() })
    }

    fn apply<'a>(&mut self, tx: &mut Tx, record: &Record, contents: &mut impl Iterator<Item = (&'a Content, StripeId)>) -> Done<()> {
        match record {
            Record::Unlink { dir, name } => self.unlink(tx, *dir, name),
            Record::Link { dir, name, file } => self.link(tx, *dir, name, *file),
            Record::Create { dir, name, state } => self.create(tx, *dir, name, state),
            Record::Update(state) => self.update(tx, state),
            Record::Chunk { file, chunk, .. } => match contents.next().filter(|_| *chunk < u32::MAX) {
                Some((Content::Patch(patch), stripe)) => self.patch(tx, *file, *chunk, patch, stripe),
                Some((Content::Shared(source), _)) => self.share(tx, *file, *chunk, *source),
                Some((Content::Derived { patch, like, ranges }, stripe)) => {
                    let shared = self.pieces_of(tx, *like, *chunk, ranges)?;
                    self.patch(tx, *file, *chunk, patch, stripe)?;
                    self.write(tx, *file, *chunk, &[], &shared)
                }
                None => invalid("a chunk has no content"),
            },
            Record::Holes { file, chunks } => self.punch(tx, *file, chunks.clone()),
            Record::Version(version) => self.put_version(tx, version),
            Record::RemoveVersion { key, sequence } => self.remove_version(tx, key, *sequence),
            // The worker has removed the excess before this page.
            Record::OnlyListed { .. } => Ok(()),
        }
    }

    pub fn known(&self, tx: &Tx, id: FileId) -> Done<(InodeId, Inode)> {
        let found = self.files.find(tx, id)?.filter(|(ino, _)| Some(*ino) != self.round.holding);
        found.map_or_else(|| invalid("it refers to a file that the replica does not have"), Ok)
    }

    pub fn count_loss(&mut self, files: u64, bytes: u64) {
        self.round.lost = self.round.lost.zip(Amount { files, bytes }, u64::saturating_add);
    }

    /// The caller gives it one name, and stores it.
    pub fn blank_inode(&self, tx: &mut Tx, kind: Kind) -> Done<(InodeId, Inode)> {
        let (root, ino) = (self.files.root, ids::own_inode(tx)?);
        let body = match kind {
            Kind::File => Body::file(),
            Kind::Dir => Body::dir(root, true, false),
            Kind::Symlink => Body::Symlink { target: Name::new() },
            Kind::Fifo => Body::Fifo,
            Kind::Socket => Body::Socket,
            Kind::CharDev => Body::CharDev,
            Kind::BlockDev => Body::BlockDev,
        };
        let new = rules::New { ino, kind: Kind::File, mode: 0, owner: Owner { uid: 0, gid: 0 }, rdev: 0, target: &[] };
        let attr = rules::new_attr(&dir::open(tx, root)?.attr(root), &new, self.ctx.now)?;
        tx.delta.inodes += 1;
        Ok((ino, Inode { nlink: if kind == Kind::Dir { 2 } else { 1 }, ..Inode::new(attr, body) }))
    }

    /// The caller gives it one name, and stores it.
    pub fn new_file(&mut self, tx: &mut Tx, state: &FileState) -> Done<(InodeId, Inode)> {
        if state.id == FileId::ROOT {
            return invalid("the root has no name");
        }
        let (ino, mut inode) = self.blank_inode(tx, state.kind)?;
        self.files.bind(tx, state.id, ino, self.round.number);
        self.set_state(tx, ino, &mut inode, state)?;
        Ok((ino, inode))
    }

    pub fn update(&mut self, tx: &mut Tx, state: &FileState) -> Done<()> {
        let (ino, mut inode) = self.known(tx, state.id)?;
        if inode.kind() != state.kind {
            return invalid("an inode cannot change its type");
        }
        // The id of an inode that was created here follows from its birth time.
        if state.times[3] != inode.btime && ino != self.files.root {
            self.files.bind(tx, state.id, ino, self.round.number);
        }
        if state.kind == Kind::File && state.size != inode.size {
            self.change_data(tx, ino, &mut inode, 0, |tx, file| file.resize(tx, state.size))?;
        }
        self.set_state(tx, ino, &mut inode, state)?;
        dir::put(tx, ino, &inode);
        Ok(())
    }

    fn set_state(&self, tx: &mut Tx, ino: InodeId, inode: &mut Inode, state: &FileState) -> Done<()> {
        check_state(state)?;
        let FileState { kind, mode, uid, gid, rdev, .. } = *state;
        let new = rules::New { ino, kind, mode, owner: Owner { uid, gid }, rdev, target: &state.target };
        let checked = rules::new_attr(&inode.attr(ino), &new, self.ctx.now)?;
        match &mut inode.body {
            Body::File { .. } => inode.size = state.size,
            Body::Dir { explicit, .. } => *explicit = state.is_explicit || ino == self.files.root,
            Body::Symlink { target } => (*target, inode.size) = (state.target.clone(), checked.size),
            Body::Fifo | Body::Socket | Body::CharDev | Body::BlockDev => {}
        }
        (inode.mode, inode.uid, inode.gid, inode.rdev) = (mode & 0o7777, uid, gid, checked.rdev);
        inode.marks.is_incomplete = mode & super::files::INCOMPLETE != 0 && crate::format_level(tx)?.has(Feature::TreeHistory);
        [inode.atime, inode.mtime, inode.ctime, inode.btime] = state.times;
        inode.change += 1;

        let (stored, mut xattrs) = (xattr::stored(tx, ino)?, state.xattrs.clone());
        xattrs.0.extend(stored.0.clone().into_iter().filter(|(name, _)| name.starts_with(XATTR_HIDDEN_PREFIX)));
        if xattrs != stored {
            xattr::store(tx, ino, inode, &xattrs);
        }
        match &state.info {
            info if *info == object::info(tx, ino)? => {}
            Some(info) => tx.put(keys::info(ino), encode(info)),
            None => tx.delete(keys::info(ino)),
        }
        Ok(())
    }

    /// Runs a change of the file's map that maps `added` bytes. The caller stores the inode.
    fn change_data(
        &mut self,
        tx: &mut Tx,
        ino: InodeId,
        inode: &mut Inode,
        added: u64,
        change: impl FnOnce(&mut Tx, &mut Editor) -> Done<()>,
    ) -> Done<()> {
        if inode.kind() != Kind::File {
            return invalid("only a regular file has data");
        }

        let complete = load::<Inode>(&View::of(tx.before(), &self.shown.snapshot), &keys::inode(ino))?;
        if complete.is_some() && self.may_be_locked(tx, ino)? {
            match self.round.goal {
                Goal::Pull { base: Some(_), .. } => return invalid("the data of an object in a bucket with object lock cannot change"),
                _ => self.round.rewrites_locked_data = true,
            }
        }

        let is_first_change = complete.as_ref().is_some_and(|old| old.number == inode.number);
        let (mapped, cuts) = (inode.mapped, inode.cuts().len());
        contents::receive(tx, Receiving(()), ino, inode, &mut self.net, change)?;

        // A large truncation leaves its chunks to the reaper.
        let cut = inode.cuts().get(cuts).map_or(0, |cut| (u64::from(cut.to - cut.from) * CHUNK_BYTES).min(inode.mapped));
        let replaced = (mapped + added + cut).saturating_sub(inode.mapped);
        if complete.is_some() {
            self.count_loss(is_first_change.into(), replaced);
        }
        Ok(())
    }

    fn patch(&mut self, tx: &mut Tx, file: FileId, chunk: u32, patch: &Patch, stripe: StripeId) -> Done<()> {
        if !are_ordered(&patch.holes) || !are_ordered(&patch.data) {
            return invalid("its byte ranges overlap or leave their chunk");
        }
        let (mut pieces, mut at) = (Vec::new(), 0);
        for range in &patch.data {
            pieces.push(Piece { start: range.start, len: range.len() as u32, stripe, at });
            at += range.len() as u32;
        }
        if *patch == Patch::default() { Ok(()) } else { self.write(tx, file, chunk, &patch.holes, &pieces) }
    }

    /// What a file of the working tree has in these ranges of a chunk.
    fn pieces_of(&self, tx: &Tx, file: FileId, chunk: u32, ranges: &[Range<u32>]) -> Done<Vec<Piece>> {
        crate::format_level(tx)?.require(Feature::SharedVersions)?;
        let (ino, inode) = self.known(tx, file)?;
        let all = if inode.kind() == Kind::File && are_ordered(ranges) { map_in(tx, ino, &inode, chunk)? } else { Vec::new() };
        let pieces = Vec::from_iter(ranges.iter().flat_map(|range| map::within(&all, range.start, range.end)));
        let is_complete =
            pieces.iter().map(|piece| piece.len as usize).sum::<usize>() == ranges.iter().map(|range| range.len()).sum::<usize>();
        if is_complete && !pieces.is_empty() { Ok(pieces) } else { invalid("it shares data that the replica does not have") }
    }

    fn share(&mut self, tx: &mut Tx, file: FileId, chunk: u32, source: InodeId) -> Done<()> {
        let pieces = of_inode(tx.before(), source, |kv, source, numbers| match dir::inode(kv, source)? {
            inode if numbers.is_in_snapshot() && inode.bucket == self.files.bucket => Ok(map_in(kv, source, &inode, chunk)?),
            _ => invalid("a replica shares data only with its own points"),
        })?;
        let (ino, inode) = self.known(tx, file)?;
        if map_in(tx, ino, &inode, chunk)? == pieces {
            return Ok(());
        }
        self.write(tx, file, chunk, std::slice::from_ref(&(0..CHUNK)), &pieces)
    }

    fn write(&mut self, tx: &mut Tx, file: FileId, chunk: u32, holes: &[Range<u32>], pieces: &[Piece]) -> Done<()> {
        let (ino, mut inode) = self.known(tx, file)?;
        if pieces.last().is_some_and(|last| u64::from(chunk) * CHUNK_BYTES + u64::from(last.end()) > inode.size) {
            return invalid("its data lies beyond the file's size");
        }
        self.change_data(tx, ino, &mut inode, pieces.iter().map(|piece| u64::from(piece.len)).sum(), |tx, file| {
            holes.iter().try_for_each(|hole| file.cut(tx, chunk, hole.clone()))?;
            file.write(tx, chunk, pieces)
        })?;
        dir::put(tx, ino, &inode);
        Ok(())
    }

    /// The worker has already freed a long range in steps.
    fn punch(&mut self, tx: &mut Tx, file: FileId, chunks: Range<u32>) -> Done<()> {
        let (ino, mut inode) = self.known(tx, file)?;
        if chunk::next(tx, ino, &inode, chunks.start)?.is_some_and(|next| next < chunks.end) {
            self.change_data(tx, ino, &mut inode, 0, |tx, file| file.free(tx, chunks, Allowance::all()).map(drop))?;
            dir::put(tx, ino, &inode);
        }
        Ok(())
    }
}
