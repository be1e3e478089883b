//! Lets a walk of a tree ask once per directory: after a few misses, a remote mount asks for the following entries too.
//!
//! Each kind of guess has a credit. A miss and a used guess add to it, and every guess takes from it. A walk therefore soon guesses whole
//! directories, and a program that picks files at random wastes at most [`MISS_CREDIT`] guesses per miss.
//! A guess never recalls another client.

use crate::delegations::Delegations;
use crate::delegations::acquire::Acquiring;
use crate::inode::{Inode, State};
use crate::tables::session::Session;
use crate::types::Result;
use holdfast_meta_client::{PREFETCH_MAX, Use};
use holdfast_objstore_base::level::Feature;
use holdfast_objstore_proto::InodeId;
use parking_lot::Mutex;
use std::sync::Arc;

const MISS_CREDIT: usize = 4;
const USE_CREDIT: usize = 2;
const CREDIT_MAX: usize = 2 * PREFETCH_MAX;
/// Nothing is guessed for others with less. It takes four misses.
const GROUP_MIN: usize = 16;
/// A new mount asks for the map together with this many lookups.
const FIRST_MAPS: usize = 8;

#[derive(Clone, Copy)]
pub(crate) enum Want {
    /// A directory entry, its attributes and its read delegation.
    Name,
    /// The map of a file's start.
    Map,
    Write,
}

/// By [`Want`]. It may be locked under an inode's lock.
pub(super) struct Credits(Mutex<[usize; 3]>);

impl Default for Credits {
    fn default() -> Self {
        Self(Mutex::new([0, FIRST_MAPS, 0]))
    }
}

impl Credits {
    fn earn(&self, want: Want, amount: usize) -> usize {
        let credit = &mut self.0.lock()[want as usize];
        *credit = CREDIT_MAX.min(*credit + amount);
        *credit
    }
}

#[derive(Default)]
pub(crate) struct Guessed {
    /// The next entry of the page that listed the inode. The last leads to the first. Without it, the next inode number is the guess.
    pub next: Option<InodeId>,
    /// By [`Want`]: it was guessed, and has not been used since.
    unused: [bool; 3],
    /// A request for its map is unanswered.
    pub is_map_coming: bool,
}

impl Delegations {
    /// Notes that a program has to wait for the leader. Returns how many guesses may go with that request.
    pub(crate) fn note_miss(&self, want: Want) -> usize {
        if !self.tables.leased {
            return 0;
        }
        let credit = self.credits.earn(want, MISS_CREDIT);
        if credit < GROUP_MIN { 0 } else { credit }
    }

    pub(crate) fn note_guess(&self, st: &mut State, want: Want) {
        st.session.guessed.unused[want as usize] = true;
        self.tables.metrics().vfs_guesses.inc();
        let credit = &mut self.credits.0.lock()[want as usize];
        *credit = credit.saturating_sub(1);
    }

    pub(crate) fn note_use(&self, st: &mut State, want: Want) {
        if std::mem::take(&mut st.session.guessed.unused[want as usize]) {
            self.tables.metrics().vfs_guesses_used.inc();
            self.credits.earn(want, USE_CREDIT);
        }
    }

    /// Whether a lookup should ask for the map too.
    pub(crate) fn expects_read(&self, s: &Session) -> bool {
        self.tables.leased && s.meta.has(Feature::Prefetches) && self.credits.earn(Want::Map, 0) > 0
    }

    /// Notes a miss of `inode`, and returns the following entries that `choose` accepts, as far as the credit goes.
    pub(crate) fn guess_after(&self, s: &Session, inode: &Inode, want: Want, choose: impl Fn(&mut State) -> bool) -> Vec<Arc<Inode>> {
        let count = if s.meta.has(Feature::Prefetches) { self.note_miss(want) } else { 0 };
        let after = |inode: &Inode, st: &State| st.session.guessed.next.unwrap_or(InodeId(inode.ino.0.wrapping_add(1)));
        let mut next = after(inode, &inode.state.lock());
        let mut guesses = Vec::new();
        for _ in 1..PREFETCH_MAX {
            let Some(sibling) = self.tables.cached_inode(next).filter(|_| next != inode.ino && guesses.len() < count) else { break };
            let mut st = sibling.state.lock();
            next = after(&sibling, &st);
            if !st.session.guessed.unused[want as usize] && st.lease.may_cache() && choose(&mut st) {
                self.note_guess(&mut st, want);
                guesses.push(sibling.clone());
            }
        }
        guesses
    }

    /// Asks once for the write delegation of `inode`. In a walk, it also asks for those of the following entries.
    pub(crate) async fn request_write(&self, s: &Session, inode: &Inode) -> Result<()> {
        let is_upgrade = inode.state.lock().lease.may_cache();
        let guesses = if is_upgrade {
            self.guess_after(s, inode, Want::Write, |st| !st.lease.may_buffer() && !st.lease.is_acquiring())
        } else {
            Vec::new()
        };
        if !guesses.is_empty() {
            Box::pin(self.upgrade_all(s, Vec::from_iter([inode].into_iter().chain(guesses.iter().map(|guess| &**guess))))).await?;
            if inode.state.lock().lease.may_buffer() {
                return Ok(());
            }
        }
        self.request(s, inode, Use::Write).await.map(drop)
    }

    async fn upgrade_all(&self, s: &Session, mut inodes: Vec<&Inode>) -> Result<()> {
        let _acquiring = Vec::from_iter(inodes.iter().map(|inode| Acquiring::begin(inode)));
        let granting = self.granting();
        let inos = Vec::from_iter(inodes.iter().map(|inode| inode.ino));
        let granted = s.meta.prefetch(inos, Use::Write).await.map_err(|e| self.meta_error(s, e))?;
        inodes.sort_unstable_by_key(|inode| inode.ino);
        for file in granted {
            if let Ok(index) = inodes.binary_search_by_key(&file.attr.ino, |inode| inode.ino) {
                self.acquired(s, &granting, inodes[index], file.attr, file.grant, Use::Write);
            }
        }
        Ok(())
    }
}
