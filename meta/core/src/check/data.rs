//! Checks the maps of files and the parts of uploads, and claims their stripes.

use super::cursor::Cursor;
use super::sort::Sorter;
use super::stripes::{Claim, Claims, Referrer};
use super::{Report, number};
use crate::files::map::{CHUNK, is_sound};
use crate::state::keys;
use crate::state::record::{Chunk, Completed, Inode, Orphan, Part, Piece, Pieces, UploadRecord};
use holdfast_objstore_proto::meta::{CHUNK_BYTES, Kind};
use holdfast_objstore_proto::{InodeId, UploadId};
use std::collections::BTreeSet;

/// The part of a split chunk that one row maps.
const BLOCK_BYTES: u32 = 64 << 10;

/// Call it for every inode, in order.
pub(super) fn check_map(r: &mut Report, rows: &mut Cursor, ino: InodeId, inode: &Inode, claims: &mut Claims) {
    let mut mapped = 0;
    while let Some((key, value)) = rows.row_of(r, &ino.0.to_be_bytes()) {
        let Ok(chunk) = key[8..].try_into().map(u32::from_be_bytes) else {
            r.say(format!("key {key:02x?} of the maps has another form, or is a block of no split chunk"));
            continue;
        };
        let who = || format!("chunk {chunk} of {ino}");
        r.expect(inode.kind() == Kind::File, || format!("{}: there is no such file", who()));
        let mut check_pieces = |r: &mut Report, born: u64, pieces: &[Piece], from: u32, to: u32| {
            let is_valid = is_sound(pieces, from, to);
            r.expect(is_valid, || format!("{}: pieces overlap or leave it", who()));
            if !inode.dead(chunk, born) {
                let end = pieces.last().map_or(0, |p| chunk as u64 * CHUNK_BYTES + p.start as u64 + p.len as u64);
                r.expect(end <= inode.size, || format!("{} maps bytes beyond the file's size", who()));
                r.expect(born <= inode.number, || format!("{} is younger than its inode", who()));
            }
            for piece in pieces {
                mapped += u64::from(piece.len);
                claims.push(piece.stripe, Claim::Reference { by: Referrer::Chunk(ino, chunk), at: piece.at, len: piece.len });
            }
            is_valid
        };
        match r.decode(keys::CHUNK, &key, &value) {
            None => {}
            Some(Chunk::Whole { born, pieces }) => _ = check_pieces(r, born, &pieces, 0, CHUNK),
            Some(Chunk::Split { born, fragments }) => {
                check_pieces(r, born, &[], 0, CHUNK);
                let mut found = Vec::new();
                while let Some((block, Pieces(pieces))) = rows.record_of(r, &key) {
                    r.expect(block.len() == key.len() + 1, || format!("key {block:02x?} of the maps has another form"));
                    let from = block.last().map_or(0, |block| u32::from(*block)) * BLOCK_BYTES;
                    if check_pieces(r, born, &pieces, from, from + BLOCK_BYTES) {
                        pieces.iter().for_each(|piece| crate::files::map::append(&mut found, *piece));
                    }
                }
                r.expect(fragments as usize == found.len(), || {
                    format!("{} says it has {fragments} fragments, it has {}", who(), found.len())
                });
            }
        }
    }
    r.expect(inode.mapped == mapped, || format!("{ino} says {} bytes are mapped, {mapped} are", inode.mapped));
}

pub(super) fn check_parts(r: &mut Report, claims: &mut Claims) {
    let listed = r.each_raw(keys::UPLOAD_KEY, |r, key, _| {
        let id = UploadId(keys::tail_u64(key).unwrap_or_default());
        let fits = r.get::<UploadRecord>(&keys::upload(id)).is_some_and(|u| keys::upload_key(u.bucket, &u.key, id)[1..] == *key);
        r.expect(fits, || format!("{id} is listed under another key than its own"));
    });
    let uploads = r.count::<UploadRecord>(keys::UPLOAD);
    r.expect(listed == uploads, || "uploads and their list disagree".into());
    let mut abandoned = Sorter::new(r.space);
    r.each(keys::ORPHAN, |_, _, orphan: Orphan| {
        if let Orphan::Parts { of } = orphan {
            abandoned.push(of.0, &());
        }
    });
    let (mut abandoned, mut previous) = (abandoned.sorted(), None);
    r.each(keys::PART, |r, key, part: Part| {
        let id = UploadId(number(key, 0));
        if previous.replace(id) != Some(id) {
            let (is_open, is_abandoned) = (r.has(&keys::upload(id)), abandoned.next_of(id.0.into(), |_, ()| {}).is_some());
            r.expect(is_open != is_abandoned, || format!("a part of {id} belongs to nothing"));
        }
        for extent in &part.extents {
            claims.push(extent.stripe, Claim::Reference { by: Referrer::Part(id), at: extent.stripe_offset, len: extent.len });
        }
    });
    let ordered = r.all::<UploadId>(keys::COMPLETED_ORDER);
    let completed: BTreeSet<UploadId> = r.all::<Completed>(keys::COMPLETED).into_iter().map(|(k, _)| UploadId(number(&k, 0))).collect();
    let same = ordered.len() == completed.len() && ordered.iter().all(|(_, id)| completed.contains(id));
    r.expect(same, || "completed uploads and their order disagree".into());
}
