//! An in-memory network with seeded faults, for one paused tokio runtime.
//!
//! The same seed and the same calls give the same deliveries. The caller of a lost message waits for its timeout.
//! Calls to the caller's own address are reliable. Bandwidth and connection windows are not modelled.

mod endpoint;

pub use endpoint::Endpoint;

use crate::{Error, Message, Peer, Release, Service};
use endpoint::Process;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::sim::Rng;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Random faults. Probabilities are per message, from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Faults {
    pub request_loss: f64,
    pub reply_loss: f64,
    /// The probability that a delivered request is delivered again. The second reply is discarded.
    pub duplication: f64,
    pub delay_min: Duration,
    pub delay_max: Duration,
    /// The probability that a message takes up to `late_max` instead of `delay_max`.
    pub late: f64,
    pub late_max: Duration,
}

impl Default for Faults {
    /// No faults, and 1 ms each way.
    fn default() -> Self {
        let (delay, late_max) = (Duration::from_millis(1), Duration::from_secs(30));
        Self { request_loss: 0.0, reply_loss: 0.0, duplication: 0.0, delay_min: delay, delay_max: delay, late: 0.0, late_max }
    }
}

impl Faults {
    /// Every fault, at a rate that allows progress.
    pub fn lossy() -> Self {
        Self {
            request_loss: 0.02,
            reply_loss: 0.02,
            duplication: 0.02,
            delay_max: Duration::from_millis(10),
            late: 0.01,
            ..Self::default()
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Request,
    Reply,
}

/// A message about to be sent. For a reply, `from` is the server.
#[derive(Debug, Clone, Copy)]
pub struct Envelope<'a> {
    pub from: &'a str,
    pub to: &'a str,
    pub service: Service,
    pub direction: Direction,
    pub request: &'a Message,
    pub reply: Option<&'a Result<Message, Error>>,
}

/// A test's decision about one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Random faults and partitions still apply.
    Deliver,
    Drop,
    /// Delivers the message at [`SimNetwork::release`], regardless of faults and partitions.
    Hold,
    /// Delivers a request twice. For a reply it equals `Deliver`.
    Duplicate,
}

/// Message counts, requests and replies together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    pub delivered: u64,
    pub lost: u64,
    pub duplicated: u64,
    pub late: u64,
}

type Hook = Arc<Mutex<dyn FnMut(&Envelope<'_>) -> Verdict + Send>>;

struct State {
    rng: Rng,
    faults: Faults,
    processes: BTreeMap<String, Arc<Process>>,
    releases: BTreeMap<String, Release>,
    level: FormatLevel,
    cuts: BTreeSet<(String, String)>,
    isolated: BTreeSet<String>,
    hook: Option<Hook>,
    held: Vec<oneshot::Sender<()>>,
    stats: Stats,
    handler_panicked: bool,
}

impl State {
    fn chance(&mut self, probability: f64) -> bool {
        probability > 0.0 && (self.rng.below(1 << 32) as f64) < probability * (1u64 << 32) as f64
    }

    fn delay(&mut self) -> Duration {
        let Faults { delay_min, delay_max, late, late_max, .. } = self.faults;
        let is_late = self.chance(late);
        self.stats.late += u64::from(is_late);
        let spread = if is_late { late_max } else { delay_max }.saturating_sub(delay_min);
        delay_min + Duration::from_micros(self.rng.below(spread.as_micros() as u64 + 1))
    }

    fn is_cut(&self, from: &str, to: &str) -> bool {
        self.isolated.contains(from) || self.isolated.contains(to) || self.cuts.iter().any(|cut| cut.0 == from && cut.1 == to)
    }

    fn plan(&mut self, envelope: &Envelope<'_>, verdict: Verdict) -> Trip {
        if verdict == Verdict::Hold {
            let (release, released) = oneshot::channel();
            self.held.push(release);
            return Trip::Held(released);
        }
        let is_remote = envelope.from != envelope.to;
        let is_request = envelope.direction == Direction::Request;
        let loss = if is_request { self.faults.request_loss } else { self.faults.reply_loss };
        if verdict == Verdict::Drop || (is_remote && (self.is_cut(envelope.from, envelope.to) || self.chance(loss))) {
            self.stats.lost += 1;
            return Trip::Lost;
        }
        let delay = if is_remote { self.delay() } else { self.faults.delay_min };
        let repeats = is_request && (verdict == Verdict::Duplicate || (is_remote && self.chance(self.faults.duplication)));
        Trip::Timed { delay, repeat_after: repeats.then(|| self.delay()) }
    }
}

/// The fate of a message, decided when it is sent. A later partition does not stop it.
enum Trip {
    Lost,
    Held(oneshot::Receiver<()>),
    Timed { delay: Duration, repeat_after: Option<Duration> },
}

/// The network between all endpoints. Clones share it.
#[derive(Clone)]
pub struct SimNetwork(Arc<Mutex<State>>);

impl SimNetwork {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            rng: Rng::new(seed),
            faults: Faults::default(),
            processes: BTreeMap::new(),
            releases: BTreeMap::new(),
            level: FormatLevel::NEWEST,
            cuts: BTreeSet::new(),
            isolated: BTreeSet::new(),
            hook: None,
            held: Vec::new(),
            stats: Stats::default(),
            handler_panicked: false,
        })))
    }

    /// Starts a process at `address`. An earlier process at that address crashes.
    pub fn endpoint(&self, address: &str, identity: Peer) -> Arc<Endpoint> {
        self.crash(address);
        let mut state = self.0.lock();
        let release = state.releases.get(address).cloned().unwrap_or_else(Release::current);
        let process = Arc::new(Process::new(address, identity, release, state.level));
        state.processes.insert(address.into(), process.clone());
        Arc::new(Endpoint { network: self.clone(), process })
    }

    /// Later processes at `address` introduce themselves as `release`. They still run the code of this build.
    pub fn install(&self, address: &str, release: Release) {
        self.0.lock().releases.insert(address.into(), release);
    }

    /// Later processes start at this format level instead of the newest.
    pub fn start_at_level(&self, level: FormatLevel) {
        self.0.lock().level = level;
    }

    /// Stops the process's running handlers and fails its channels for good. Messages that it has sent still arrive.
    ///
    /// Handlers usually refer to their endpoint, so only a crash frees them.
    pub fn crash(&self, address: &str) {
        let process = self.0.lock().processes.remove(address);
        if let Some(process) = process {
            process.crash();
        }
    }

    pub fn set_faults(&self, faults: Faults) {
        self.0.lock().faults = faults;
    }

    /// Loses requests and replies in one direction.
    pub fn cut(&self, from: &str, to: &str) {
        self.0.lock().cuts.insert((from.into(), to.into()));
    }

    /// Ends one [`SimNetwork::cut`].
    pub fn reconnect(&self, from: &str, to: &str) {
        self.0.lock().cuts.remove(&(from.into(), to.into()));
    }

    pub fn partition(&self, a: &str, b: &str) {
        self.cut(a, b);
        self.cut(b, a);
    }

    pub fn isolate(&self, address: &str) {
        self.0.lock().isolated.insert(address.into());
    }

    /// Ends the isolation of `address` and the cuts that involve it.
    pub fn rejoin(&self, address: &str) {
        let mut state = self.0.lock();
        state.isolated.remove(address);
        state.cuts.retain(|(from, to)| from != address && to != address);
    }

    /// Ends all cuts and isolation. Random faults continue.
    pub fn heal(&self) {
        let mut state = self.0.lock();
        state.isolated.clear();
        state.cuts.clear();
    }

    /// Shows every message to `hook`, in place of any earlier hook. The hook may use this network's controls.
    pub fn intercept(&self, hook: impl FnMut(&Envelope<'_>) -> Verdict + Send + 'static) {
        let _replaced = self.0.lock().hook.replace(Arc::new(Mutex::new(hook)));
    }

    pub fn clear_intercept(&self) {
        let _replaced = self.0.lock().hook.take();
    }

    /// The number of held messages.
    pub fn held(&self) -> usize {
        self.0.lock().held.len()
    }

    /// Delivers the held messages in the order in which they were sent.
    pub fn release(&self) {
        for message in self.0.lock().held.drain(..) {
            let _ = message.send(());
        }
    }

    pub fn stats(&self) -> Stats {
        self.0.lock().stats
    }

    fn send(&self, envelope: &Envelope<'_>) -> Trip {
        let hook = self.0.lock().hook.clone();
        let verdict = hook.map_or(Verdict::Deliver, |hook| (*hook.lock())(envelope));
        self.0.lock().plan(envelope, verdict)
    }

    async fn arrives(&self, trip: Trip) -> bool {
        match trip {
            Trip::Lost => return false,
            Trip::Held(released) => released.await.unwrap_or_default(),
            Trip::Timed { delay, .. } => tokio::time::sleep(delay).await,
        }
        self.0.lock().stats.delivered += 1;
        true
    }
}
