//! Fetches the attributes of the entries that a walk will look up next, and then the maps or upgrades that it has been using.

use crate::delegations::guesses::Want;
use crate::delegations::walk::Position;
use crate::inode::Inode;
use crate::names::Names;
use crate::names::dircache::Slot;
use crate::tables::session::Session;
use crate::types::Result;
use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use std::sync::Arc;

/// What a walk needs for most of its files, beside their attributes.
#[derive(Clone, Copy)]
pub(super) struct Habits {
    reads: bool,
    pub writes: bool,
}

impl Names {
    /// The slot of a name that the mount has to ask the leader about, although it holds the directory.
    pub(super) fn missed_slot(&self, dir: &Inode, name: &Bytes) -> Option<Slot> {
        let slot = {
            let st = dir.state.lock();
            st.lease.may_cache().then(|| st.slot(name))?
        };
        let is_miss = match slot {
            Slot::Absent => false,
            Slot::Present(ino) => self.tables.cached_inode(ino).is_none_or(|inode| inode.state.lock().may_guess_attributes()),
            Slot::Unknown => true,
        };
        is_miss.then_some(slot)
    }

    /// For a lookup that [`Self::missed_slot`] has found to be a miss.
    pub(super) async fn guess_for_lookup(&self, s: &Arc<Session>, dir: &Inode, name: &Bytes) -> Result<()> {
        self.await_guessed_listing(dir).await;

        let ino = match self.missed_slot(dir, name) {
            None | Some(Slot::Absent) => return Ok(()),
            Some(Slot::Unknown) => return self.guess_entries(s, dir).await,
            Some(Slot::Present(ino)) => ino,
        };
        let is_listed = dir.state.lock().listed().is_some_and(|listed| listed.contains(ino));
        match self.tables.cached_inode(ino) {
            _ if is_listed => self.guess_listed(s, dir, ino).await,
            Some(inode) => self.guess_siblings(s, &inode).await,
            None => self.guess_entries(s, dir).await?,
        }
        Ok(())
    }

    /// Asks by inode number, so the directory's queued changes need no commit.
    async fn guess_listed(&self, s: &Session, dir: &Inode, missed: InodeId) {
        let (is_changed, extra_credit) = {
            let mut st = dir.state.lock();
            let is_changed = st.lease.may_buffer();
            (is_changed, st.listed().filter(|_| is_changed).map_or(0, |listed| listed.miss()))
        };
        let plan = {
            let mut walk = self.delegations.walk_on();
            if is_changed {
                walk.change_entries_of(dir.ino);
            }
            walk.earn(Want::Name, extra_credit);
            walk.miss_at(Want::Name, Position { ino: missed, next: None })
        };
        if plan.count == 0 {
            return;
        }

        let window = dir.state.lock().listed().map(|listed| listed.window(missed)).unwrap_or_default();
        let is_wanted = |ino: &InodeId| self.tables.cached_inode(*ino).is_none_or(|inode| inode.state.lock().may_guess_attributes());
        let others = window.iter().copied().skip(1).filter(is_wanted).take(plan.count).collect();
        let described = self.delegations.describe(s, missed, others, plan).await;
        if described.is_empty() {
            return;
        }

        for pair in window.windows(2) {
            if let Some(inode) = self.tables.cached_inode(pair[0]) {
                inode.state.lock().session.guessed.next = Some(pair[1]);
            }
        }
        self.follow_habits(s, self.habits(), &described).await;
    }

    /// For a miss of an inode whose delegation has ended. Those of its siblings have often ended with it.
    pub(super) async fn guess_siblings(&self, s: &Session, inode: &Inode) {
        let plan = self.delegations.plan_guess(inode, Want::Name);
        let siblings = self.delegations.following(inode, plan, |st| st.may_guess_attributes());
        let others = siblings.into_iter().map(|sibling| sibling.ino).collect();
        let described = self.delegations.describe(s, inode.ino, others, plan).await;
        self.follow_habits(s, self.habits(), &described).await;
    }

    pub(super) fn habits(&self) -> Habits {
        let walk = self.delegations.walk();
        Habits { reads: walk.has_habit(Want::Map), writes: walk.has_habit(Want::Write) }
    }

    /// `inodes` have just come with a guess.
    pub(super) async fn follow_habits(&self, s: &Session, habits: Habits, inodes: &[Arc<Inode>]) {
        let maps = async {
            if habits.reads {
                self.reader.guess_maps(s, inodes).await;
            }
        };
        let upgrades = async {
            if habits.writes && self.commits.is_queueing(s) {
                self.delegations.guess_upgrades(s, inodes).await;
            }
        };
        futures::future::join(maps, upgrades).await;
    }
}
