//! The state of one inode's grant on the holder's side, as a small table without I/O.
//!
//! What always holds: stamps decide. A grant whose stamp is not above the newest recall seen grants nothing; a recall of an older stamp than the
//! one held takes nothing.
//! What it leaves out: what a recall has to wait for (recall), and asking for grants (acquire).

#[cfg(test)]
mod linger_model;
#[cfg(test)]
mod model;
#[cfg(test)]
mod return_model;
#[cfg(test)]
mod share_model;

use holdfast_meta_client::{Grant, Use};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Held {
    stamp: u64,
    write: bool,
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Hash)]
pub struct Lease {
    held: Option<Held>,
    /// The recall under way.
    recalling: Option<u64>,
    /// The newest stamp taken away.
    recalled: u64,
    /// A grant that the service has recorded and this side does not use.
    declined: Option<u64>,
    /// A glimpse is being answered.
    glimpsed: bool,
    /// Unanswered requests for the write delegation.
    acquiring: u32,
    /// The stamp of a share. It excludes `held`, and is ending once `recalled` has reached it.
    share: Option<u64>,
}

/// What an operation may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Cache, buffer.
    Held,
    /// A recall is under way: serve from what is held, without asking anyone, and let the kernel keep nothing.
    Recalling,
    /// Ask.
    No,
}

/// What came of a grant.
#[derive(Debug, PartialEq, Eq)]
pub enum Granted {
    /// It was not held before: what the reply says is the truth.
    New,
    /// It was held: what this side has is newer.
    Already,
    No,
}

impl Lease {
    pub fn standing(&self, using: Use) -> Standing {
        match (self.held, self.recalling) {
            (Some(h), Some(_)) if h.write || using == Use::Read => Standing::Recalling,
            (Some(h), None) if h.write || using == Use::Read => Standing::Held,
            _ => Standing::No,
        }
    }

    /// Whether anything is held, under recall or not.
    pub fn is_held(&self) -> bool {
        self.held.is_some()
    }

    /// Whether a write may stay here unpublished: others know that a hold for writing hides something, and look past one for reading.
    pub fn may_buffer(&self) -> bool {
        self.held.is_some_and(|h| h.write)
    }

    /// Whether changes may be queued.
    pub fn may_queue(&self) -> bool {
        self.may_buffer() && self.may_cache() && !self.glimpsed
    }

    pub fn is_recalled(&self) -> bool {
        self.recalling.is_some()
    }

    pub fn is_glimpsed(&self) -> bool {
        self.glimpsed
    }

    pub fn is_acquiring(&self) -> bool {
        self.acquiring > 0
    }

    pub fn begin_acquire(&mut self) {
        self.acquiring += 1;
    }

    pub fn end_acquire(&mut self) {
        self.acquiring -= 1;
    }

    /// False if the glimpse must be answered like a recall. An upgrade keeps its stamp, so a late reply could otherwise undo a downgrade.
    pub fn begin_glimpse(&mut self, stamp: u64) -> bool {
        let begins = self.may_queue() && self.current() == (Grant::Excl { stamp }) && !self.is_acquiring();
        self.glimpsed |= begins;
        begins
    }

    /// Whether the glimpsed delegation is still held.
    pub fn end_glimpse(&mut self, stamp: u64) -> bool {
        self.glimpsed = false;
        self.current() == Grant::Excl { stamp }
    }

    /// Like a glimpse that the service did not send. Returns the stamp.
    pub fn begin_downgrade(&mut self) -> Option<u64> {
        let stamp = self.held?.stamp;
        self.begin_glimpse(stamp).then_some(stamp)
    }

    /// Whether the downgrade may take place. The service knows nothing of it yet, so it grants an upgrade that has begun meanwhile.
    pub fn end_downgrade(&mut self, stamp: u64) -> bool {
        self.end_glimpse(stamp) && !self.is_acquiring()
    }

    pub fn downgrade(&mut self) {
        self.held.iter_mut().for_each(|held| held.write = false);
    }

    pub fn decline(&mut self, grant: Grant) {
        if let Grant::Excl { stamp } = grant {
            self.declined = self.declined.max(Some(stamp));
        }
    }

    /// Starts a recall that the service did not ask for, and returns its stamp.
    pub fn begin_return(&mut self) -> Option<u64> {
        let stamp = self.held.filter(|_| self.may_cache())?.stamp;
        self.recall(stamp).then_some(stamp)
    }

    /// Whether the kernel may keep what it is told.
    pub fn may_cache(&self) -> bool {
        self.held.is_some() && self.recalling.is_none()
    }

    /// The grant under which the kernel may cache now.
    pub fn current(&self) -> Grant {
        self.held.filter(|_| self.may_cache()).map_or(Grant::Through, |held| Grant::Excl { stamp: held.stamp })
    }

    /// Whether the recall of this stamp is still under way.
    pub fn is_recalling(&self, stamp: u64) -> bool {
        self.recalling.is_some_and(|r| r >= stamp)
    }

    pub fn grant(&mut self, grant: Grant, using: Use) -> Granted {
        let write = using == Use::Write;
        match (grant, &mut self.held) {
            (Grant::Excl { stamp }, held) if stamp <= self.recalled => match held {
                Some(h) => {
                    // The very grant that is held, although recalls of others were noted above it.
                    h.write |= write && h.stamp == stamp;
                    Granted::Already
                }
                None => Granted::No,
            },
            (Grant::Excl { stamp }, Some(h)) => {
                h.stamp = h.stamp.max(stamp);
                h.write |= write;
                Granted::Already
            }
            (Grant::Excl { stamp }, None) => {
                self.held = Some(Held { stamp, write });
                Granted::New
            }
            // The reply is older than the grant, or the service has not heard of our release: what is held is decided by recalls alone.
            (Grant::Through, Some(_)) => Granted::Already,
            (Grant::Through, None) => Granted::No,
        }
    }

    /// The share, also while it is ending.
    pub fn share(&self) -> Option<u64> {
        self.share
    }

    /// The share under which changes may be buffered.
    pub fn usable_share(&self) -> Option<u64> {
        self.share.filter(|stamp| *stamp > self.recalled)
    }

    pub fn was_recalled(&self) -> bool {
        self.recalled > 0
    }

    /// Records the answer to a claim.
    pub fn grant_share(&mut self, grant: Grant) -> Granted {
        match (grant, self.share) {
            (Grant::Excl { stamp }, None) if stamp > self.recalled && self.held.is_none() => {
                self.share = Some(stamp);
                Granted::New
            }
            (Grant::Excl { stamp }, Some(_)) if self.usable_share() == Some(stamp) => Granted::Already,
            _ => Granted::No,
        }
    }

    /// Returns the share that a recall of `stamp` ends.
    pub fn recall_share(&mut self, stamp: u64) -> Option<u64> {
        let share = self.share.filter(|share| *share <= stamp)?;
        self.seen_recall(stamp);
        Some(share)
    }

    /// Everything under the share is committed.
    pub fn end_share(&mut self) {
        debug_assert_eq!(self.usable_share(), None);
        self.share = None;
    }

    /// Begins a recall; false when it takes nothing that is held.
    pub fn recall(&mut self, stamp: u64) -> bool {
        match self.held {
            Some(h) if h.stamp <= stamp => {
                self.recalling = Some(self.recalling.unwrap_or(0).max(stamp));
                true
            }
            _ => {
                self.recalled = self.recalled.max(stamp);
                false
            }
        }
    }

    /// The recall is done: nothing is held any more.
    pub fn yielded(&mut self) {
        if let Some(stamp) = self.recalling.take() {
            self.recalled = self.recalled.max(stamp);
            self.held = None;
        }
    }

    /// The service has ended the delegation with this stamp, without a recall. False if it is not held.
    pub fn revoke(&mut self, stamp: u64) -> bool {
        let is_held = self.recall(stamp);
        if is_held {
            self.yielded();
        }
        is_held
    }

    /// Gives the grant back of our own accord; answers its stamp if there was one.
    pub fn release(&mut self) -> Option<u64> {
        // After its recall, a release would hit a newer grant that another thread is about to install.
        let declined = self.declined.take().filter(|stamp| *stamp > self.recalled);
        let stamp = self.held.take().map(|held| held.stamp).max(declined).max(self.share.take())?;
        self.recalled = self.recalled.max(stamp);
        Some(stamp)
    }

    /// A recall seen before the inode was in the table.
    pub fn seen_recall(&mut self, stamp: u64) {
        self.recalled = self.recalled.max(stamp);
    }

    /// A new session: stamps begin anew.
    pub fn reset(&mut self) {
        *self = Self { acquiring: self.acquiring, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn excl(stamp: u64) -> Grant {
        Grant::Excl { stamp }
    }

    #[test]
    fn a_grant_not_above_the_newest_recall_grants_nothing() {
        let mut l = Lease::default();
        assert!(!l.recall(5));
        assert_eq!(l.grant(excl(5), Use::Read), Granted::No);
        assert_eq!(l.grant(excl(6), Use::Read), Granted::New);
        assert_eq!(l.standing(Use::Read), Standing::Held);
        assert_eq!(l.standing(Use::Write), Standing::No);
        assert!(!l.may_buffer());
        assert_eq!(l.grant(excl(6), Use::Write), Granted::Already);
        assert_eq!(l.standing(Use::Write), Standing::Held);
        assert!(!l.recall(4), "an older recall takes nothing");
        assert!(l.recall(6));
        assert_eq!(l.standing(Use::Write), Standing::Recalling);
        assert!(!l.may_cache());
        l.yielded();
        assert_eq!((l.standing(Use::Read), l.grant(excl(6), Use::Read)), (Standing::No, Granted::No));
    }

    #[test]
    fn under_the_recall_of_a_hold_for_reading_nothing_is_buffered() {
        let mut l = Lease::default();
        l.grant(excl(3), Use::Read);
        assert!(l.recall(3));
        assert_eq!(l.grant(Grant::Through, Use::Write), Granted::Already);
        assert!(!l.may_buffer());
        // The answer to an upgrade that the service made before it recalled.
        l.grant(excl(3), Use::Write);
        assert!(l.may_buffer());
    }

    #[test]
    fn a_grant_that_is_held_can_be_upgraded_whatever_recalls_were_noted() {
        let mut l = Lease::default();
        l.grant(excl(3), Use::Read);
        l.seen_recall(9);
        assert_eq!(l.grant(excl(3), Use::Write), Granted::Already);
        assert!(l.may_buffer());
    }

    #[test]
    fn a_released_grant_cannot_come_back_with_a_late_reply() {
        let mut l = Lease::default();
        l.grant(excl(3), Use::Write);
        assert_eq!(l.release(), Some(3));
        assert_eq!(l.grant(excl(3), Use::Write), Granted::No);
        assert_eq!(l.grant(Grant::Through, Use::Write), Granted::No);
    }
}
