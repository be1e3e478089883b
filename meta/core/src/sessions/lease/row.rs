//! The delegations of one inode, and the decision about each request for it.

use super::shares::{Part, Shares};
use holdfast_objstore_proto::SessionId;
use smallvec::SmallVec;
use std::sync::Arc;

/// A guess sends no hints for an inode with more holds. This bounds its work, and one of so many would hardly be idle.
const HINTED_HOLDS_MAX: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Using {
    /// The holder caches committed data, attributes and names. Any number of sessions can do so at once.
    Read,
    /// The only holder. It may have changes that are not committed.
    Write,
    /// One of several holders. It caches nothing, and may have uncommitted changes of what it has claimed.
    Share,
}

/// One session's delegation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Hold {
    pub session: SessionId,
    pub using: Using,
    pub stamp: u64,
    /// The holder's cache may lack its own last command, whose reply can be delayed. Others may not see that command before a recall.
    pub lagging: bool,
    /// A recall or a glimpse is unanswered.
    pub called: bool,
    /// At the last callback, the writer was in the middle of its work. Readers then leave it the inode.
    pub busy: bool,
}

impl Hold {
    pub fn new(session: SessionId, using: Using, stamp: u64) -> Self {
        Self { session, using, stamp, lagging: false, called: false, busy: false }
    }

    pub fn conflicts_with(&self, other: &Hold) -> bool {
        other.session == self.session || other.using != self.using || self.using == Using::Write
    }
}

/// A default row is not stored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Hash)]
pub struct Row {
    pub holds: SmallVec<Hold, 1>,
    /// Changes that wait for recalls, of this inode or another. They may wait long.
    pub pending: u32,
    /// Changes that are in the log and not yet applied.
    pub proposed: u32,
    /// Unfinished commands whose key leads through this directory.
    pub traversals: u32,
    /// Those of `proposed` that concern more than some bytes or names.
    pub proposed_whole: u32,
    pub shares: Option<Arc<Shares>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Asker {
    pub session: SessionId,
    /// Whether it may be granted anything new.
    pub caching: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Ask {
    /// Reads committed state after a writer's recall. Gets a read delegation if possible.
    Look,
    /// Like `Look`, but a writer only has to commit its queued changes and report the size and times.
    Glimpse,
    /// Changes data, attributes, links or names with a command.
    Change,
    /// Wants a delegation, and waits for changes in the log.
    Acquire(Using),
    /// Wants a directory's write delegation, unless the directory is contended.
    Delegate,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The asker holds the inode under this stamp.
    Granted {
        stamp: u64,
    },
    Through,
    /// The caller recalls these holds, then asks again.
    Recall(Vec<Hold>),
    /// The caller glimpses this hold.
    Glimpse(Hold),
    /// The caller asks again when the row has changed.
    Wait,
}

impl Row {
    pub fn holders(&self) -> impl Iterator<Item = SessionId> {
        self.holds.iter().map(|hold| hold.session)
    }

    pub fn hold(&self, session: SessionId) -> Option<&Hold> {
        self.holds.iter().find(|hold| hold.session == session)
    }

    pub fn writer(&self) -> Option<SessionId> {
        self.holds.iter().find(|hold| hold.using == Using::Write).map(|hold| hold.session)
    }

    /// Whether another session holds the inode for writing, and is not lagging.
    pub fn has_current_writer(&self, besides: SessionId) -> bool {
        self.holds.iter().any(|hold| hold.using == Using::Write && !hold.lagging && hold.session != besides)
    }

    pub fn has_busy_writer(&self, besides: SessionId) -> bool {
        self.holds.iter().any(|hold| hold.busy && hold.using == Using::Write && !hold.lagging && hold.session != besides)
    }

    pub fn has_callbacks(&self) -> bool {
        self.holds.iter().any(|hold| hold.called)
    }

    /// Whether `from` must ask a holder before it reads the committed state.
    pub fn hides(&self, from: SessionId) -> bool {
        self.is_shared() || self.hold(from).is_none() && self.holds.iter().any(|hold| hold.using == Using::Write || hold.lagging)
    }

    /// Decides a request and records the result. `new_stamp` is `None` while no new delegation may be granted.
    pub fn ask(&mut self, asker: Asker, ask: Ask, new_stamp: Option<u64>) -> Answer {
        if self.is_shared() {
            return if matches!(ask, Ask::Acquire(_) | Ask::Delegate) { Answer::Through } else { self.vacate(Part::All) };
        }
        if matches!(ask, Ask::Acquire(_) | Ask::Delegate) && self.has_waiting_names() {
            return Answer::Through;
        }
        let (own, new_stamp) = (self.hold(asker.session).copied(), new_stamp.filter(|_| asker.caching));
        // The holder's answer to a callback may depend on this request, so it must not wait.
        if ask != Ask::Change && own.is_some_and(|own| own.called) {
            return Answer::Through;
        }

        let is_alone = own.is_some() && self.holds.len() == 1;
        let contended = self.pending + self.proposed + self.traversals > 0 || (new_stamp.is_none() && !is_alone);
        let refused = ask == Ask::Delegate && contended && self.writer() != Some(asker.session);
        let exclusive = !refused && matches!(ask, Ask::Change | Ask::Acquire(Using::Write) | Ask::Delegate);

        if self.hides(asker.session) || (exclusive && !is_alone && !self.holds.is_empty()) {
            return self.call_others(asker.session, ask);
        }
        if refused || ask == Ask::Change {
            return Answer::Through;
        }

        if let Some(own) = own {
            // An upgrade keeps its stamp, so a release that crosses the reply ends both.
            if exclusive {
                self.holds[0] = Hold::new(own.session, Using::Write, own.stamp);
            }
            return Answer::Granted { stamp: own.stamp };
        }

        let Some(stamp) = new_stamp.filter(|_| self.pending == 0 && !self.has_callbacks()) else { return Answer::Through };
        if self.proposed > 0 {
            return if matches!(ask, Ask::Acquire(_)) { Answer::Wait } else { Answer::Through };
        }
        self.holds.push(Hold::new(asker.session, if exclusive { Using::Write } else { Using::Read }, stamp));
        Answer::Granted { stamp }
    }

    /// The hold under which `session` may cache now.
    pub fn usable_hold(&self, session: SessionId) -> Option<&Hold> {
        self.hold(session).filter(|hold| hold.using != Using::Share && !hold.called)
    }

    /// Makes the only holder the writer, unless anybody else wants the inode. Returns the stamp. Nobody is called back.
    pub fn upgrade_if_alone(&mut self, session: SessionId) -> Option<u64> {
        let stamp = self.usable_hold(session)?.stamp;
        if self.holds.len() > 1 || self.pending + self.proposed + self.traversals > 0 {
            return None;
        }
        self.holds[0] = Hold::new(session, Using::Write, stamp);
        Some(stamp)
    }

    /// The holds that keep `session` from `wanted`, if their holders could give way by themselves. It changes nothing.
    pub fn holds_to_hint(&self, session: SessionId, wanted: Using) -> SmallVec<Hold, 1> {
        let is_settled = self.holds.len() <= HINTED_HOLDS_MAX && !self.is_shared() && !self.has_callbacks();
        if !is_settled || wanted == Using::Write && self.hold(session).is_none() {
            return SmallVec::new();
        }

        let is_in_way = |hold: &Hold| hold.session != session && (wanted == Using::Write || hold.using == Using::Write);
        self.holds.iter().copied().filter(is_in_way).collect()
    }

    pub(super) fn call_others(&mut self, asker: SessionId, ask: Ask) -> Answer {
        let mut called = Vec::new();
        for hold in self.holds.iter_mut().filter(|hold| hold.session != asker && !hold.called) {
            hold.called = true;
            called.push(*hold);
        }
        match called[..] {
            [] => Answer::Wait,
            // A series of glimpses must not starve a pending change.
            [hold] if ask == Ask::Glimpse && self.pending == 0 && hold.using == Using::Write && !hold.lagging => Answer::Glimpse(hold),
            _ => Answer::Recall(called),
        }
    }

    /// The holder keeps this much of the delegation with `stamp`. A newer delegation is not affected.
    pub fn answered(&mut self, session: SessionId, stamp: u64, keeps: Option<Using>) {
        let Some(at) = self.holds.iter().position(|hold| (hold.session, hold.stamp) == (session, stamp)) else { return };
        match keeps {
            Some(_) if self.is_shared() => self.holds[at].called = false,
            Some(using) => self.holds[at] = Hold { using: using.min(self.holds[at].using), called: false, ..self.holds[at] },
            None => self.remove(session),
        }
    }

    /// The writer with `stamp` has become a reader by itself. A callback that is under way still needs its answer.
    pub fn downgrade(&mut self, session: SessionId, stamp: u64) {
        if let Some(hold) = self.holds.iter_mut().find(|hold| (hold.session, hold.stamp, hold.using) == (session, stamp, Using::Write)) {
            hold.using = Using::Read;
        }
    }

    /// The session can neither use its delegation nor commit under it any more. Reads pass it, and get no delegation.
    /// Changes wait until it is removed. A share stays as it is.
    pub fn fence(&mut self, session: SessionId) {
        if let Some(hold) = self.holds.iter_mut().find(|hold| hold.session == session && hold.using != Using::Share) {
            *hold = Hold { called: true, ..Hold::new(session, Using::Read, hold.stamp) };
            // Its waiting names will never be committed.
            self.shares = None;
        }
    }

    /// Adds a hold that needs no decision. False if it conflicts with another.
    pub fn insert(&mut self, hold: Hold) -> bool {
        let fits = !self.holds.iter().any(|other| hold.conflicts_with(other));
        if fits {
            self.holds.push(hold);
        }
        fits
    }
}
