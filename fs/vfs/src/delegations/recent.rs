//! Remembers the recalls that overtake the reply with their delegation.

use crate::delegations::Delegations;
use holdfast_objstore_proto::InodeId;
use parking_lot::Mutex;
use std::collections::HashMap;

const RECENT_MAX: usize = 64 << 10;

/// Recalls of inodes not in the table, remembered while answers that may carry grants are on their way.
#[derive(Default)]
pub(crate) struct RecentRecalls {
    granting: usize,
    seen: HashMap<InodeId, u64>,
    /// The highest stamp dropped from `seen` for want of room: grants up to it are not believed.
    overflow: u64,
}

impl RecentRecalls {
    pub(crate) fn note(&mut self, ino: InodeId, stamp: u64) {
        if self.granting == 0 {
            return;
        }
        if self.seen.len() >= RECENT_MAX {
            self.overflow = self.seen.drain().map(|(_, s)| s).max().unwrap_or(0).max(self.overflow);
        }
        let newest = self.seen.entry(ino).or_default();
        *newest = stamp.max(*newest);
    }

    pub(crate) fn seen(&self, ino: InodeId) -> Option<u64> {
        self.seen.get(&ino).copied().max((self.overflow > 0).then_some(self.overflow))
    }
}

/// An answer that may carry grants is on its way.
pub(crate) struct Granting<'a> {
    recent: &'a Mutex<RecentRecalls>,
    /// The mount's count of its own changes when the request began.
    pub began_at: u64,
}

impl<'a> Granting<'a> {
    pub(crate) fn begin(recent: &'a Mutex<RecentRecalls>, began_at: u64) -> Self {
        recent.lock().granting += 1;
        Self { recent, began_at }
    }
}

impl Drop for Granting<'_> {
    fn drop(&mut self) {
        let mut r = self.recent.lock();
        r.granting -= 1;
        if r.granting == 0 {
            r.seen.clear();
            r.overflow = 0;
        }
    }
}

impl Delegations {
    /// Keeps a late reply from installing a delegation that this mount has released.
    pub(crate) fn note_release(&self, ino: InodeId, stamp: u64) {
        self.recent.lock().note(ino, stamp);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recalls_are_remembered_only_while_an_answer_with_a_grant_may_be_on_its_way() {
        let recent = Mutex::new(RecentRecalls::default());
        recent.lock().note(InodeId(1), 9);
        assert_eq!(recent.lock().seen(InodeId(1)), None);
        let g = Granting::begin(&recent, 0);
        recent.lock().note(InodeId(1), 9);
        recent.lock().note(InodeId(1), 7);
        assert_eq!(recent.lock().seen(InodeId(1)), Some(9));
        assert_eq!(recent.lock().seen(InodeId(2)), None);
        drop(g);
        assert_eq!(recent.lock().seen(InodeId(1)), None);
    }
}
