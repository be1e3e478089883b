//! What the uncommitted entries of a queue change in directories. Another client can look at everything else without a commit.

use crate::tables::queue::Entry;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Change, Kind, Name};
use smallvec::{SmallVec, smallvec};
use std::collections::VecDeque;

/// An entry's number, a directory, and a name in it. `None` stands for any attribute other than the size and the times.
/// The queue's bound also bounds this list.
#[derive(Default)]
pub(super) struct Unsettled(VecDeque<(u64, InodeId, Option<Name>)>);

fn names_of(change: &Change) -> SmallVec<[(InodeId, &Name); 2]> {
    match change {
        Change::Create { dir, name, .. }
        | Change::CreateClaimed { dir, name, .. }
        | Change::Link { dir, name, .. }
        | Change::Unlink { dir, name }
        | Change::UnlinkClaimed { dir, name, .. }
        | Change::Rmdir { dir, name } => smallvec![(*dir, name)],
        Change::Rename { dir, from, to } | Change::RenameClaimed { dir, from, to, .. } => smallvec![(*dir, from), (*dir, to)],
        Change::Move { from_dir, from, to_dir, to, .. } => smallvec![(*from_dir, from), (*to_dir, to)],
        Change::SetAttr { .. } | Change::Publish(_) | Change::CreateUnnamed { .. } | Change::Empty { .. } | Change::SetXattr(_) => {
            SmallVec::new()
        }
    }
}

impl Unsettled {
    pub fn add(&mut self, number: u64, entry: &Entry) {
        let Some(step) = &entry.step else { return };
        let names = names_of(&step.change);
        self.0.extend(names.iter().map(|(dir, name)| (number, *dir, Some((*name).clone()))));
        let dirs = || entry.inodes.iter().filter(|inode| inode.kind == Kind::Dir).map(|inode| inode.ino);
        // A directory that is not just a parent here changes itself, and may change the link counts of the parents.
        if dirs().any(|dir| names.iter().all(|(parent, _)| *parent != dir)) {
            self.0.extend(dirs().map(|dir| (number, dir, None)));
        }
    }

    pub fn settle_through(&mut self, last: u64) {
        while self.0.pop_front_if(|(number, ..)| *number <= last).is_some() {}
    }

    pub fn names_in(&self, dir: InodeId) -> Vec<Name> {
        self.0.iter().filter(|(_, changed, _)| *changed == dir).filter_map(|(.., name)| name.clone()).collect()
    }

    pub fn contains(&self, dir: InodeId, name: Option<&Name>) -> bool {
        self.0.iter().any(|(_, changed, changed_name)| *changed == dir && changed_name.as_ref() == name)
    }
}
