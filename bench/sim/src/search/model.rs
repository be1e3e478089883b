//! One reference state for all buckets, snapshots, backups and sites.
//!
//! The steps never change one file or one name at the same time, so its changes have one order. A change may be missing for one of
//! three causes: its call failed, its session ended before anything had promised to keep it, or a lifecycle rule is due.

mod file;
mod tree;

pub use file::{ANY, Author, Cells, Change, Edit, File, FileId, Lost, Name, Outcome, Targets, Ticket};
pub use tree::{Doubts, EXPIRING, Found, Tree, Version};

use super::feature::Feature;
use crate::content::WriteId;
use holdfast_objstore_proto::SessionId;
use holdfast_objstore_proto::replication::PointId;
use std::collections::{BTreeMap, BTreeSet};

/// A bucket at a site: ten times the site, plus an index into [`BUCKETS`].
pub type Place = usize;

pub const BUCKETS: [&str; 9] = ["home", "data", "flat", "clone0", "clone1", "clone2", "clone3", "clone4", "clone5"];
pub const FIRST_CLONE: Place = 3;
/// The racing clients use this bucket too, so it keeps its name and its role.
pub const HOME: Place = 0;

pub fn site_of(place: Place) -> usize {
    place / 10
}

/// The bucket of the same name at the other site.
pub fn twin_of(place: Place) -> Place {
    (place + 10) % 20
}

#[derive(Debug, Clone, Default)]
pub struct Bucket {
    pub name: String,
    pub is_flat: bool,
    pub tree: Tree,
    pub snapshots: BTreeMap<String, Tree>,
    /// It follows its twin and takes no writes. `tree` is then its state at its demotion.
    pub is_replica: bool,
    /// Of a bucket and its twin, this one was the primary last.
    pub has_authority: bool,
    /// It or its twin was promoted at a point of the other. Otherwise only a resync can make one follow the other.
    pub shares_a_point: bool,
    /// A client has changed it durably since its promotion.
    pub has_new_writes: bool,
    /// The points that a replica must keep, because a destructive round has followed them.
    pub good_points: BTreeSet<String>,
    /// A resync or a demotion was requested. Either may pin a point.
    pub has_resynced: bool,
    pub has_quota: bool,
    pub features: BTreeSet<Feature>,
}

pub struct Session {
    pub id: SessionId,
    /// The number of its mount's process.
    pub process: usize,
    pub site: usize,
    /// How many sessions of that mount had ended when this one was first used.
    pub predecessors: u64,
    pub has_ended: bool,
    /// A fault of the plan may end it.
    pub is_struck: bool,
}

pub struct Backup {
    pub file: Vec<u8>,
    pub hold: u64,
    pub gives_way: bool,
    pub buckets: BTreeMap<Place, Bucket>,
}

#[derive(Default)]
pub struct Model {
    ticket: Ticket,
    pub last_file: FileId,
    pub buckets: BTreeMap<Place, Bucket>,
    pub sessions: Vec<Session>,
    pub backups: Vec<Backup>,
    /// What the source had when it took each point.
    pub points: BTreeMap<(u64, u64), Tree>,
    /// The bytes that clients have written at each site, rounded up to blocks.
    pub written: [u64; 2],
    /// A bucket of the site was demoted, so rounds store data that no client has written there.
    pub has_received: [bool; 2],
    /// For each write, how many of its cells the promoted replicas of each site had. A replica stores each copy by reference in full.
    pub promoted_cells: [BTreeMap<WriteId, usize>; 2],
    /// A mount has lost a session or writes, or has refused a write.
    pub has_cut_off_writer: bool,
    /// The bytes of null versions, and of the requests that have failed or were cut off.
    pub unreferenced: u64,
    /// The sizes of the files that were written in pieces.
    pub fragmented: BTreeMap<FileId, u64>,
    /// The number of snapshots, backups, clones and points so far. Compaction may copy a fragmented file once for each.
    pub freezes: u64,
    /// The buckets for which a request has tried to change versioning at either site, and whether one was a suspension.
    pub versioned: BTreeMap<Place, bool>,
}

impl Model {
    pub fn tick(&mut self) -> Ticket {
        self.ticket += 1;
        self.ticket
    }

    /// The bucket must exist.
    pub fn tree(&mut self, place: Place) -> &mut Tree {
        &mut self.bucket(place).tree
    }

    pub fn bucket(&mut self, place: Place) -> &mut Bucket {
        self.buckets.get_mut(&place).expect("a step holds the bucket")
    }

    pub fn new_file(&mut self, place: Place, base: Cells) -> FileId {
        self.last_file += 1;
        let id = self.last_file;
        self.tree(place).files.insert(id, File { base, ..File::default() });
        id
    }

    /// The replica at `place` has become the primary. No write so far has an id above `last_write`.
    pub fn note_promotion(&mut self, place: Place, last_write: WriteId, doubts: &Doubts) {
        let tree = &self.buckets[&place].tree;
        let counts = &mut self.promoted_cells[site_of(place)];
        let contents = tree.contents(doubts);
        if tree.is_unknown || contents.iter().any(|cells| cells.contains(&ANY)) {
            counts.extend((1..=last_write).map(|write| (write, usize::MAX)));
            return;
        }

        for run in contents.iter().flat_map(|cells| cells.chunk_by(|a, b| a == b)) {
            let count = counts.entry(run[0]).or_default();
            *count = count.saturating_add(run.len());
        }
    }

    pub fn point(&self, id: PointId) -> Tree {
        self.points.get(&(id.0, id.1)).cloned().unwrap_or_else(Tree::unknown)
    }

    /// Promises to keep each change that `author` had finished before `until`.
    pub fn cover(&mut self, place: Place, author: Author, until: Ticket, promise: &'static str, with_data: bool) {
        fn cover<T>(change: &mut Change<T>, author: Author, until: Ticket, promise: &'static str) {
            if change.author == Some(author) && change.answered < until {
                change.cover.get_or_insert(promise);
            }
        }
        let tree = self.tree(place);
        tree.names.values_mut().flat_map(|name| &mut name.changes).for_each(|change| cover(change, author, until, promise));
        let edits = tree.files.values_mut().filter(|_| with_data).flat_map(|file| &mut file.changes);
        edits.for_each(|change| cover(change, author, until, promise));
    }
}
