//! Measures how much of one point is missing from a later one. The cost follows the rows that were saved between the two.

use super::{Comparison, STEPS_MAX, inode_in, tree};
use crate::commands::bucket;
use crate::commands::replication::round::DESTRUCTIVE_MIN;
use crate::files::dir;
use crate::state::fail::{Done, split};
use crate::state::keys;
use crate::state::record::Inode;
use crate::tracking::snapshot::view::View;
use crate::tracking::snapshot::{Snapshot, saved};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Amount, Kind, MetaResult};
use std::collections::VecDeque;

/// The search for sparse files ends after this many names.
const SAMPLED_NAMES: usize = 4096;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Loss {
    /// Inodes that are gone, and files that have lost data.
    pub files: u64,
    /// The sizes of removed files, and what truncations have cut off. It includes holes.
    pub size_bytes: u64,
    pub removed_bytes: u64,
    /// Data that is stored in another place now. Compaction causes that too.
    pub rewritten_bytes: u64,
    /// The holes that the changed files had.
    pub hole_bytes: u64,
}

/// A measurement in progress.
#[derive(Debug, Clone, Copy, Default)]
pub struct Measurement {
    pub loss: Loss,
    pub is_complete: bool,
    ino: InodeId,
    /// The next chunk of a file that both points have, and whether the file counts as lost already.
    within: Option<(u32, bool)>,
}

impl Loss {
    pub fn combine(self, other: Loss, combine: fn(u64, u64) -> u64) -> Loss {
        Loss {
            files: combine(self.files, other.files),
            size_bytes: combine(self.size_bytes, other.size_bytes),
            removed_bytes: combine(self.removed_bytes, other.removed_bytes),
            rewritten_bytes: combine(self.rewritten_bytes, other.rewritten_bytes),
            hole_bytes: combine(self.hole_bytes, other.hole_bytes),
        }
    }

    fn data_bytes(&self) -> u64 {
        self.removed_bytes.saturating_add(self.rewritten_bytes)
    }

    /// Whether the holes of other files can change the result of [`Loss::is_half_of`].
    pub fn depends_on_holes(&self) -> bool {
        self.data_bytes() >= DESTRUCTIVE_MIN.bytes
    }

    /// Whether half of the files, of their sizes or of their data are lost. The point has at least `hole_bytes` of holes.
    pub fn is_half_of(&self, contents: Amount, hole_bytes: u64) -> bool {
        let is_half = |lost: u64, all: u64, min: u64| lost >= min.max(all.div_ceil(2));
        let data_bytes = contents.bytes.saturating_sub(self.hole_bytes.max(hole_bytes));
        is_half(self.files, contents.files, DESTRUCTIVE_MIN.files)
            || is_half(self.size_bytes, contents.bytes, DESTRUCTIVE_MIN.bytes)
            || is_half(self.data_bytes(), data_bytes, DESTRUCTIVE_MIN.bytes)
    }

    /// Counts an inode of the older point, except for the chunks of a file that stays.
    fn count(&mut self, old: &Inode, new: Option<&Inode>) {
        self.files += u64::from(new.is_none());
        if old.kind() == Kind::File {
            self.size_bytes = self.size_bytes.saturating_add(old.size.saturating_sub(new.map_or(0, |new| new.size)));
            self.removed_bytes += if new.is_none() { old.mapped } else { 0 };
            self.hole_bytes = self.hole_bytes.saturating_add(holes_of(old));
        }
    }
}

fn holes_of(inode: &Inode) -> u64 {
    if inode.kind() == Kind::File { inode.size.saturating_sub(inode.mapped) } else { 0 }
}

impl Comparison {
    /// Continues a measurement by a bounded number of steps. `Stale` if a snapshot was deleted.
    pub fn measure(&self, kv: &dyn KvRead, from: Measurement) -> Result<MetaResult<Measurement>, StateError> {
        split(self.measure_some(kv, from))
    }

    fn measure_some(&self, kv: &dyn KvRead, mut at: Measurement) -> Done<Measurement> {
        let mut lister = self.lister(kv, &[])?;
        for _ in 0..STEPS_MAX {
            if at.within.is_none() {
                let row = lister.index.first(&[keys::INODE], &keys::inode(at.ino))?;
                let Some(ino) = row.and_then(|key| saved::owner(&key)) else { return Ok(Measurement { is_complete: true, ..at }) };
                at.ino = ino;
            }

            let old = inode_in(lister.old.as_ref(), at.ino)?;
            let new = inode_in(Some(&lister.new), at.ino)?;

            at.within = match (old, new, at.within) {
                (Some(old), Some(new), Some((chunk, is_counted))) => {
                    lister.next_difference(at.ino, &old, &new, chunk)?.map(|(chunk, difference)| {
                        let [removed, moved] = [difference.removed, difference.moved]
                            .map(|ranges| ranges.iter().map(|range| u64::from(range.end - range.start)).sum::<u64>());
                        let has_lost = removed + moved > 0;
                        at.loss.removed_bytes += removed;
                        at.loss.rewritten_bytes += moved;
                        at.loss.files += u64::from(has_lost && !is_counted);
                        (chunk + 1, is_counted || has_lost)
                    })
                }
                (Some(old), new, _) => {
                    at.loss.count(&old, new.as_ref());
                    new.is_some_and(|new| new.kind() == Kind::File && new.number != old.number).then_some((0, false))
                }
                (None, ..) => None,
            };

            if at.within.is_none() {
                at.ino = InodeId(at.ino.0 + 1);
            }
        }
        Ok(at)
    }
}

/// A lower bound of the holes in a point, from the names that are nearest to the root.
pub fn sampled_holes(kv: &dyn KvRead, point: &Snapshot) -> Result<MetaResult<u64>, StateError> {
    split(View::open(kv, point.tag()).and_then(|view| {
        let mut directories = VecDeque::from([bucket::by_id(kv, point.bucket)?.root]);
        let mut names_left = SAMPLED_NAMES;
        let mut holes = 0u64;
        while names_left > 0
            && let Some(directory) = directories.pop_front()
        {
            for (_, entry) in tree::entries(&view, directory, &dir::open(&view, directory)?, 0, names_left)? {
                let inode = dir::inode(&view, entry.ino)?;
                names_left -= 1;
                // Each name of a file counts its share.
                holes = holes.saturating_add(holes_of(&inode) / u64::from(inode.nlink.max(1)));
                directories.extend(inode.is_dir().then_some(entry.ino));
            }
        }
        Ok(holes)
    }))
}
