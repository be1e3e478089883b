//! Publish: durable stripes become reachable.

use crate::StateError;
use crate::files::chunk::Allowance;
use crate::files::contents::{self, Edited, Editor, Intent, file_to_change};
use crate::files::{dir, map};
use crate::state::fail::{Done, Fail, refused};
use crate::state::limits::FILE_BYTES_MAX;
use crate::state::record::Inode;
use crate::state::tx::{Ctx, Tx};
use crate::storage::stripes;
use holdfast_objstore_proto::meta::{Command, MetaError, Publish, Reply, WriteMode};
use std::borrow::Cow;

const SUID: u32 = 0o4000;
const SGID: u32 = 0o2000;
const GROUP_EXEC: u32 = 0o010;

pub(crate) fn check_number(inode: &Inode, number: u64) -> Done<()> {
    let next = inode.number + 1;
    if number == next { Ok(()) } else { refused(format!("number {number}, the inode's next is {next}")) }
}

pub(crate) fn publish(tx: &mut Tx, ctx: Ctx, p: &Publish) -> Done<Reply> {
    let inode = file_to_change(tx, p.ino)?;
    check_number(&inode, p.number)?;
    let size = inode.size.max(p.size);
    if size > FILE_BYTES_MAX {
        return Err(MetaError::FileTooLarge.into());
    }
    // Even a Publish without data gives the file a new ETag.
    contents::change(tx, ctx, p.ino, inode, Intent::Write, |tx, file| map_extents(tx, ctx, p, size, file).map(Some)).map(Reply::Attr)
}

fn map_extents(tx: &mut Tx, ctx: Ctx, p: &Publish, size: u64, file: &mut Editor) -> Done<Edited> {
    let (claimed, extents) = match crate::storage::packs::claim_member(tx, ctx, file.inode.bucket, p)? {
        Some((claimed, extent)) => (claimed, Cow::from(vec![extent])),
        None => (stripes::claim(tx, ctx, file.inode.bucket, &p.stripes, &p.inline)?, Cow::from(&p.extents)),
    };
    stripes::check_extents(&extents, size, &claimed)?;

    let chunks = map::by_chunk(extents.iter().copied());
    for (&n, pieces) in &chunks {
        file.write(tx, n, pieces)?;
    }
    // Two for one: so pending cuts are paid off faster than new ones can be made.
    file.reap_cuts(tx, Allowance { chunks: 2 * chunks.len() as u32 + 2, bytes: usize::MAX })?;
    file.resize(tx, size)?;
    if p.clear_suid {
        file.inode.mode &= !SUID;
        if file.inode.mode & GROUP_EXEC != 0 {
            file.inode.mode &= !SGID;
        }
    }
    Ok(Edited { mtime: p.mtime, ctime: p.ctime, claimed })
}

pub(crate) fn write(tx: &mut Tx, ctx: Ctx, mode: WriteMode, write: &Publish) -> Done<Reply> {
    let inode = file_to_change(tx, write.ino)?;
    let mut numbered = Publish { number: inode.number + 1, ..write.clone() };
    match mode {
        // Another mount may have committed a later write first.
        WriteMode::Claimed if write.ctime < inode.ctime => numbered.mtime = inode.mtime,
        WriteMode::Append => numbered = numbered.shifted(inode.size),
        WriteMode::Claimed | WriteMode::At => {}
    }
    publish(tx, ctx, &numbered)
}

/// A Publish or Truncate that failed uses up its number all the same, so that those behind it are not refused for a gap.
/// One that failed *for* its number, or whose inode is gone, does not.
pub(crate) fn consume_number(tx: &mut Tx, command: &Command, why: &MetaError) -> Result<(), StateError> {
    let (ino, number) = match command {
        Command::Publish(p) => (p.ino, p.number),
        Command::Truncate { ino, number, .. } => (*ino, *number),
        _ => return Ok(()),
    };
    if *why == MetaError::Evicted {
        return Ok(());
    }
    match file_to_change(tx, ino) {
        Ok(mut inode) if check_number(&inode, number).is_ok() => {
            inode.number = number;
            dir::put(tx, ino, &inode);
            Ok(())
        }
        Err(Fail::State(e)) => Err(e),
        _ => Ok(()),
    }
}
