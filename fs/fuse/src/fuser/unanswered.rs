//! The background requests that fuser's threads have read, for [`crate::writebacks`].
//!
//! fuser does not show a request between its read and its callback. The device delivers in order, though. Once each thread has answered
//! a later request, every earlier one has had its callback. Those later requests are STATFS calls from this process.

use crate::op::{NodeId, Op};
use crate::refresh::Refresher;
use crate::reply::{Reply, StatfsReply};
use crate::writebacks::{Background, Progress, Requests};
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::sync::Arc;

/// The kernel wakes idle threads in turn, so one probe for each is usually enough.
const PROBES_PER_THREAD_MAX: usize = 16;

pub(super) struct Unanswered {
    prober: Refresher,
    threads: usize,
    slots: usize,
    /// Held during the probes. Locked before `state`.
    probing: Mutex<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    open: HashMap<u64, Background>,
    /// Every request that has been open since the probes began, up to the number of slots.
    seen: Option<Vec<Background>>,
}

/// Drop it after the reply is written.
pub(super) struct Tracked(Arc<Unanswered>, u64);

impl Drop for Tracked {
    fn drop(&mut self) {
        self.0.state.lock().open.remove(&self.1);
    }
}

impl Unanswered {
    pub fn new(prober: Refresher, threads: usize, slots: usize) -> Arc<Self> {
        Arc::new(Self { prober, threads, slots, probing: Mutex::default(), state: Mutex::default() })
    }

    pub fn track(self: &Arc<Self>, unique: u64, op: &Op) -> Option<Tracked> {
        let request = Background::of(op)?;
        let mut state = self.state.lock();
        state.open.insert(unique, request);
        state.seen.iter_mut().filter(|seen| seen.len() < self.slots).for_each(|seen| seen.push(request));
        Some(Tracked(self.clone(), unique))
    }

    /// The reply to a probe names the serving thread in place of the number of files.
    pub fn answer_probe(&self, caller: u32, op: &Op) -> Option<Reply> {
        let reply = || Reply::Statfs(StatfsReply { files: nix::unistd::gettid().as_raw() as u64, ..StatfsReply::default() });
        (matches!(op, Op::Statfs(_)) && self.prober.owns(caller)).then(reply)
    }

    fn reaches_every_thread(&self, root: &File) -> bool {
        let mut answers = (0..self.threads * PROBES_PER_THREAD_MAX).map_while(|_| nix::sys::statfs::fstatfs(root).ok());
        let mut reached = HashSet::new();
        answers.any(|answer| reached.insert(answer.files()) && reached.len() == self.threads)
    }
}

impl Requests for Arc<Unanswered> {
    fn progress(&self, node: NodeId) -> Progress {
        let _probing = self.probing.lock();
        {
            let mut state = self.state.lock();
            state.seen = Some(state.open.values().copied().collect());
        }
        let has_seen_all = self.prober.with_root(|root| self.reaches_every_thread(root)).unwrap_or(false);
        let seen = self.state.lock().seen.take().unwrap_or_default();
        Progress::of(node, &seen, if has_seen_all { self.slots } else { 0 })
    }

    fn is_unanswered(&self, node: NodeId) -> bool {
        self.state.lock().open.values().any(|request| *request == Background::Writeback(node))
    }
}
