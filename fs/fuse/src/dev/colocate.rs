//! Serves a program that makes one small call after the other on that program's own core.
//!
//! Waking a sleeping core can take longer than the request. The scheduler wakes a caller on its last core only if that core looks idle.
//! The data thread therefore pins itself there and enters the `SCHED_IDLE` class, and each request costs two context switches instead.
//!
//! A thread of that class starves beside any other work. A [`guard`] thread of normal priority watches it, and restores it as soon as a
//! period passes with few requests. That also ends the visit when the program pauses, so an idle mount wakes no thread.
//! When the scheduler moves the caller, the data thread ends the visit after two requests and begins another.
//! The two threads share no lock, because the data thread could starve while it held one.
//! Leaving the class needs `CAP_SYS_NICE` or an `RLIMIT_NICE` of 20. Without either, the data thread stays where it is.

mod guard;
mod sched;

use guard::{Guard, Phase};
use sched::Placement;
use std::cell::RefCell;

/// After this many lone requests, only one in as many checks for a second request. That bounds the delay for a program that starts
/// to use a deeper queue.
const ALONE_AFTER: u32 = 16;
/// Lone requests before the first visit. A visit costs about as much as ten requests gain.
const VISIT_AFTER: u32 = 64;
/// After this many replies in a row without a prompt request, the scheduler has moved the caller, or the caller has paused.
const ABSENCES_MAX: u32 = 2;

thread_local! {
    static VISITOR: RefCell<Visitor> = RefCell::default();
}

/// The data thread's side. The mounts of a thread share it.
#[derive(Default)]
struct Visitor {
    caller: u32,
    /// Consecutive lone requests of `caller`.
    streak: u32,
    /// `Some(None)` if this process may not use the idle class.
    guard: Option<Option<Guard>>,
    /// The placement to return to.
    origin: Option<Placement>,
    /// Consecutive replies after which the caller did not run on this core.
    absences: u32,
    /// Whether the last reply is one of them.
    is_absent: bool,
}

/// Call it for each batch of requests that programs wait for. `lone_caller` is the calling thread, if nothing else is being served.
pub(super) fn note_request(lone_caller: Option<u32>, may_move: bool) {
    VISITOR.with_borrow_mut(|visitor| {
        if lone_caller != Some(visitor.caller) {
            visitor.leave();
            (visitor.caller, visitor.streak) = (lone_caller.unwrap_or(0), 0);
            return;
        }
        visitor.streak = visitor.streak.wrapping_add(1);
        if may_move && visitor.streak >= VISIT_AFTER { visitor.visit() } else { visitor.leave() }
    });
}

/// Whether the next request is very likely the only one in the kernel's queue.
pub(super) fn expects_lone_request() -> bool {
    VISITOR.with_borrow(|visitor| visitor.streak >= ALONE_AFTER && !visitor.streak.is_multiple_of(ALONE_AFTER))
}

pub(super) fn shares_core() -> bool {
    VISITOR.with_borrow(|visitor| visitor.origin.is_some())
}

/// Call it during a visit, instead of polling, when everything is answered. A caller on this core has sent its next request by then.
/// Returns whether there is one.
pub(super) fn meet_caller(has_request: impl Fn() -> bool) -> bool {
    if has_request() {
        return true;
    }
    // A caller in another control group does not always preempt this thread.
    std::thread::yield_now();
    let has_come = has_request();
    if !has_come {
        VISITOR.with_borrow_mut(Visitor::note_absence);
    }
    has_come
}

impl Visitor {
    fn visit(&mut self) {
        let Some(guard) = self.guard.get_or_insert_with(Guard::start) else { return };
        guard.count_request();
        if !std::mem::take(&mut self.is_absent) {
            self.absences = 0;
        }
        match guard.phase() {
            Phase::Found(cpu) if self.origin.is_none() => {
                let Some(origin) = Placement::own().filter(|_| guard.advance(Phase::Found(cpu), Phase::Entering)) else { return };
                sched::share_core(cpu);
                guard.advance(Phase::Entering, Phase::Visiting);
                (self.origin, self.absences) = (Some(origin), 0);
            }
            Phase::Visiting | Phase::Entering => {}
            // The guard has ended the visit.
            _ if self.origin.is_some() => self.origin = None,
            Phase::Resting => guard.locate(self.caller),
            _ => {}
        }
    }

    fn note_absence(&mut self) {
        self.absences += u32::from(!std::mem::replace(&mut self.is_absent, true));
        if self.absences >= ABSENCES_MAX {
            self.leave();
        }
    }

    fn leave(&mut self) {
        if let (Some(origin), Some(Some(guard))) = (self.origin.take(), &self.guard) {
            origin.restore(0);
            guard.advance(Phase::Visiting, Phase::Left);
        }
    }
}
