//! Lists ahead for programs that look up a sorted list of paths and read no directory, as git does with its index.
//!
//! Such a program has up to 20 threads, each at its own place in the tree. The background task would spend the whole allowance on one
//! of them. Here each miss of a directory brings the siblings that follow it by name, in the same request.

use crate::inode::Inode;
use crate::names::Names;
use crate::names::ahead::ENTRIES_MAX;
use crate::names::dircache::FIRST_COOKIE;
use crate::tables::session::Session;
use holdfast_meta_client::{DirPage, DirQuery, Guess, PREFETCH_MAX};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Kind;

/// Each miss sorts the names of the parent, so a larger one is left out.
const SIBLINGS_MAX: u64 = 4 * PREFETCH_MAX as u64;

impl Names {
    /// For a lookup that needs all `entries` of `dir`. Returns them with their children, if they came with the following directories.
    pub(super) async fn list_with_siblings(&self, s: &Session, dir: &Inode, entries: usize) -> Option<DirPage> {
        // The program enters the subdirectories before any sibling.
        let is_leaf = dir.state.lock().attr.as_ref().is_some_and(|attr| attr.nlink == 2);
        if !is_leaf || entries >= ENTRIES_MAX {
            return None;
        }

        let (siblings, reserved) = self.following_by_name(s, dir, PREFETCH_MAX - entries - 1)?;
        let habits = self.habits();
        let granting = self.delegations.granting();
        let dirs = Vec::from_iter([dir.ino].into_iter().chain(siblings));
        let entries_max = entries + 1 + reserved;

        // Other threads must not take the same room meanwhile.
        self.delegations.walk().listed_ahead(reserved);
        let listings = self.delegations.ask_guess(s, Guess::Listings { dirs, entries_max }).await.listings;
        self.delegations.walk().return_listing_room(reserved);

        let (mut own, mut children) = (None, Vec::new());
        for (attr, mut page) in listings {
            if attr.ino == dir.ino {
                let query = DirQuery { dir: dir.ino, after: FIRST_COOKIE, entries_max, with_children: true };
                self.accept_page(s, &granting, dir, query, &mut page);
                own = Some(page);
            } else {
                children.extend(self.accept_listing(s, &granting, &attr, &mut page));
            }
        }
        drop(granting);

        self.follow_habits(s, habits, &children).await;
        own
    }

    /// Notes whether the program has come to `dir` in the order of names. If it keeps to that order, returns the next siblings that
    /// the allowance and `room_max` have room for, and their entries.
    fn following_by_name(&self, s: &Session, dir: &Inode, room_max: usize) -> Option<(Vec<InodeId>, usize)> {
        let (parent, _) = dir.state.lock().kernel.place()?;
        let parent = self.tables.cached_inode(parent)?;
        let mut names = {
            let st = parent.state.lock();
            if st.size() > SIBLINGS_MAX {
                return None;
            }
            Vec::from_iter(st.cached_entries().map(|(name, ino)| (name.clone(), ino)))
        };
        names.sort_unstable();
        let at = names.iter().position(|(_, ino)| *ino == dir.ino)?;

        let as_dir = |ino: InodeId| self.tables.cached_inode(ino).filter(|inode| inode.kind == Kind::Dir);
        let previous = names[..at].iter().rev().find_map(|(_, ino)| as_dir(*ino));
        let mut following = names[at + 1..].iter().filter_map(|(_, ino)| as_dir(*ino)).peekable();
        if let Some((previous, next)) = previous.zip(following.peek()) {
            let has_passed = previous.state.lock().was_entered();
            let is_in_order = has_passed && !next.state.lock().was_entered();
            self.delegations.walk().note_order_of_lookups(is_in_order);
        }

        let allowance = self.delegations.walk().allowance_by_name(self.entries_ahead_max());
        let room = if self.may_list_ahead(s) { allowance.min(room_max) } else { 0 };
        let (mut siblings, mut reserved) = (Vec::new(), 0);
        for sibling in following {
            let Some(candidate) = sibling.state.lock().as_candidate() else { continue };
            if reserved + candidate.entries > room {
                break;
            }
            reserved += candidate.entries;
            siblings.push(sibling.ino);
            if candidate.has_subdirectories {
                break;
            }
        }
        (!siblings.is_empty()).then_some((siblings, reserved))
    }
}
