//! The paths of some directories on one side of a diff. If no row leads to the name that a directory has there, its parent is listed.

use super::{Place, Reader, Target};
use holdfast_meta_core::snapshot::diff::{Listing, Side};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Kind, MetaResult, Name};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Paths {
    root: InodeId,
    places: BTreeMap<InodeId, Place>,
}

impl Paths {
    /// `known` has names of this side, which need no search. A directory that this side lacks gets no path.
    pub async fn find(reader: &Reader<'_>, side: Side, mut wanted: Vec<InodeId>, known: &BTreeMap<Place, Target>) -> MetaResult<Self> {
        let directories = known.iter().filter(|(_, target)| target.kind == Kind::Dir);
        let mut places: BTreeMap<InodeId, Place> = directories.map(|(place, target)| (target.ino, place.clone())).collect();
        let (mut seen, mut unnamed) = (BTreeSet::from([reader.root]), BTreeMap::<InodeId, BTreeSet<InodeId>>::new());

        while let Some(dir) = wanted.pop() {
            if !seen.insert(dir) {
                continue;
            }
            if let Some((parent, _)) = places.get(&dir) {
                wanted.push(*parent);
            } else if let Some(place) = reader.read(|kv, diff| diff.known_names(kv, side, dir)).await?.pop() {
                wanted.push(place.0);
                places.insert(dir, place);
            } else if let Some(parent) = reader.read(|kv, diff| diff.parent(kv, side, dir)).await? {
                unnamed.entry(parent).or_default().insert(dir);
                wanted.push(parent);
            }
        }

        for (parent, mut children) in unnamed {
            let mut listing = Listing::new(side, parent, b"");
            while !children.is_empty() && !listing.is_done() {
                let page = reader.page(&mut listing).await?.into_iter().filter(|entry| children.remove(&entry.ino));
                places.extend(page.map(|entry| (entry.ino, (parent, entry.name))));
            }
        }
        Ok(Self { root: reader.root, places })
    }

    pub fn of(&self, (dir, name): &Place) -> Option<Name> {
        let mut names = self.names(*dir)?;
        names.push(name);
        Some(names.join(&b'/').into())
    }

    pub fn of_directory(&self, dir: InodeId) -> Option<Name> {
        Some(self.names(dir)?.join(&b'/').into())
    }

    fn names(&self, mut dir: InodeId) -> Option<Vec<&[u8]>> {
        let mut names = Vec::new();
        while dir != self.root {
            // Renames in the live bucket can make the places form a cycle.
            let (parent, name) = self.places.get(&dir).filter(|_| names.len() < self.places.len())?;
            names.push(&name[..]);
            dir = *parent;
        }
        names.reverse();
        Some(names)
    }
}
