//! What the uncommitted entries of a queue change in directories. Another client can look at everything else without a commit.

use crate::tables::queue::Entry;
use holdfast_meta_client::NameChanges;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Change, Kind, Name};
use smallvec::SmallVec;
use std::collections::VecDeque;

/// An entry's number, a directory, and what changes there. The queue's bound also bounds this list.
#[derive(Default)]
pub(super) struct Unsettled(VecDeque<(u64, InodeId, Effect)>);

#[derive(PartialEq, Eq)]
enum Effect {
    /// The name gets this entry, or is removed.
    Name(Name, Option<(InodeId, Kind)>),
    /// An attribute that a path through the directory does not depend on. Changes of names also change the size and the times.
    Attributes,
    /// The directory is created, moved or removed, or its permissions change.
    Itself,
}

/// Each name with its directory, and whether it exists afterwards.
fn names_of(change: &Change) -> SmallVec<(InodeId, &Name, bool), 2> {
    match change {
        Change::Create { dir, name, .. } | Change::CreateClaimed { dir, name, .. } | Change::Link { dir, name, .. } => {
            SmallVec::from([(*dir, name, true)])
        }
        Change::Unlink { dir, name } | Change::UnlinkClaimed { dir, name, .. } | Change::Rmdir { dir, name } => {
            SmallVec::from([(*dir, name, false)])
        }
        Change::Rename { dir, from, to } | Change::RenameClaimed { dir, from, to, .. } => {
            SmallVec::from([(*dir, from, false), (*dir, to, true)])
        }
        Change::Move { from_dir, from, to_dir, to, .. } => SmallVec::from([(*from_dir, from, false), (*to_dir, to, true)]),
        Change::SetAttr { .. } | Change::Publish(_) | Change::CreateUnnamed { .. } | Change::Empty { .. } | Change::SetXattr(_) => {
            SmallVec::new()
        }
    }
}

/// Whether the change only uses the directory that it concerns, or sets its times.
fn keeps_directory(change: &Change) -> bool {
    match change {
        Change::CreateUnnamed { .. } => true,
        Change::SetAttr { change, .. } => change.mode.or(change.uid).or(change.gid).is_none(),
        _ => false,
    }
}

impl Unsettled {
    /// Call it also for an entry that is folded into the entry `number`.
    pub fn add(&mut self, number: u64, entry: &Entry) {
        let Some(step) = &entry.step else { return };
        let names = names_of(&step.change);
        for (dir, name, is_present) in &names {
            let target = is_present.then(|| (entry.inodes[1].ino, entry.inodes[1].kind));
            self.0.push_back((number, *dir, Effect::Name((*name).clone(), target)));
        }

        // A directory that is not just a parent here changes itself, and may change the link counts of the parents.
        let dirs = || entry.inodes.iter().filter(|inode| inode.kind == Kind::Dir).map(|inode| inode.ino);
        let is_parent = |dir: InodeId| names.iter().any(|(parent, ..)| *parent == dir);
        if dirs().all(is_parent) {
            return;
        }
        for dir in dirs() {
            let item = (number, dir, if is_parent(dir) || keeps_directory(&step.change) { Effect::Attributes } else { Effect::Itself });
            if self.0.iter().rev().take_while(|(of, ..)| *of == number).all(|known| *known != item) {
                self.0.push_back(item);
            }
        }
    }

    pub fn settle_through(&mut self, last: u64) {
        while self.0.pop_front_if(|(number, ..)| *number <= last).is_some() {}
    }

    fn effects_in(&self, dir: InodeId) -> impl DoubleEndedIterator<Item = &Effect> {
        self.0.iter().filter(move |(_, changed, _)| *changed == dir).map(|(.., effect)| effect)
    }

    pub fn names_in(&self, dir: InodeId) -> NameChanges {
        let mut names = NameChanges::new();
        for effect in self.effects_in(dir) {
            if let Effect::Name(name, entry) = effect {
                names.insert(name.clone(), *entry);
            }
        }
        names
    }

    /// The newest change of the name.
    pub fn entry_of(&self, dir: InodeId, name: &Name) -> Option<Option<(InodeId, Kind)>> {
        self.effects_in(dir).rev().find_map(|effect| match effect {
            Effect::Name(changed, entry) if changed == name => Some(*entry),
            _ => None,
        })
    }

    pub fn changes_itself(&self, dir: InodeId) -> bool {
        self.effects_in(dir).any(|effect| *effect == Effect::Itself)
    }

    pub fn contains(&self, dir: InodeId, name: Option<&Name>) -> bool {
        match name {
            Some(name) => self.entry_of(dir, name).is_some(),
            None => self.effects_in(dir).any(|effect| !matches!(effect, Effect::Name(..))),
        }
    }
}
