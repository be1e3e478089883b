//! The state of a remote session, and the loop that resends a call until the current leader answers it.

use super::allowance::InlineAllowance;
use super::commands::Commands;
use super::holdings::Holdings;
use super::locks::SessionLocks;
use super::route::Leader;
use super::space::SessionSpace;
use super::wire::{Answer, Call, LeaseRequest, MetaReply, MetaRequest, Opened, SessionKey, SessionService, Tenure, WriteLimits};
use crate::locks::Locks;
use crate::retry::Backoff;
use crate::takeover::{Inherited, Takeover};
use crate::timed::{Timed, is_failure};
use crate::{CREATOR_STAMP, Grant, MetaError, MetaResult, SessionEvents, Use};
use bytes::Bytes;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::latency::Latencies;
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Command, Reply};
use holdfast_objstore_rpc::{MESSAGE_BYTES_MAX, Message};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The timeout of one attempt. It doubles for slow calls. Failover does not depend on it: a new leader interrupts every attempt.
pub(super) const TIMEOUT_MIN: Duration = Duration::from_secs(2);
const TIMEOUT_MAX: Duration = Duration::from_secs(32);
/// A leader that takes longer to answer a probe or a heartbeat counts as gone.
pub(super) const SLOW_REPLY_MAX: Duration = Duration::from_secs(8);
/// The first pause after a refusal, and the longest. A new leader ends the pause.
pub(super) const RESEND_PAUSE: Duration = Duration::from_millis(50);
pub(super) const RESEND_PAUSE_MAX: Duration = Duration::from_millis(800);
/// A session that cannot be closed within this time is left to expire.
const CLOSE_WAIT: Duration = Duration::from_secs(5);
/// A few heartbeats, and time for a call to end once a lost mount's delegations are free.
const LOST_MOUNT_NEWS_AGE: Duration = Duration::from_secs(4);
const THROTTLED_FILES_MAX: usize = 4096;

pub(super) enum Link {
    Reclaiming,
    Ready(Leader),
    Ended,
}

#[derive(Default)]
pub(super) struct State {
    pub tenure: Tenure,
    pub holdings: Holdings,
    pub commands: Commands,
    pub limits: WriteLimits,
    pub inline_allowance: InlineAllowance,
    pub throttled: BTreeSet<InodeId>,
    pub has_peers: bool,
    /// How long this leader has lately taken to answer a heartbeat.
    pub round_trip: Duration,
    pub heard_of_lost_mount: Option<Instant>,
    /// For the next update.
    pub received_losses: Vec<InodeId>,
}

pub(super) struct Session {
    pub opened: Opened,
    pub clock: Arc<dyn Clock>,
    pub events: Arc<dyn SessionEvents>,
    pub runtime: Handle,
    /// The limit on each call. A mount has none.
    pub deadline: Option<Duration>,
    pub state: Mutex<State>,
    pub link: Told<Link>,
    pub locks: SessionLocks,
    pub space: Told<SessionSpace>,
    /// In boot time.
    pub lease_end_ns: Told<u64>,
    /// Asks for the next heartbeat now.
    pub beat: Notify,
    pub command_finished: Notify,
    /// The leader has answered after a long silence, so the calls in flight were probably lost.
    pub reconnected: Notify,
    pub closing: AtomicBool,
    pub renumber_retries: bool,
    pub level: CurrentLevel,
    pub host: String,
    pub latencies: Latencies<Timed>,
}

/// Runs a function when dropped, also when the enclosing future is cancelled.
pub(super) struct OnDrop<F: FnMut()>(pub F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

const NO_ANSWER: &str = "no metadata leader answered in time";

pub(super) fn timed_out() -> MetaError {
    MetaError::Retry(NO_ANSWER.into())
}

impl Session {
    pub fn new(
        opened: Opened,
        clock: Arc<dyn Clock>,
        events: Arc<dyn SessionEvents>,
        deadline: Option<Duration>,
        level: CurrentLevel,
        host: String,
        latencies: Latencies<Timed>,
    ) -> Self {
        Self {
            opened,
            clock,
            events,
            runtime: Handle::current(),
            deadline,
            state: Mutex::default(),
            link: Told::new(Link::Reclaiming),
            locks: SessionLocks::new(opened.session),
            space: Told::default(),
            lease_end_ns: Told::new(0),
            beat: Notify::new(),
            command_finished: Notify::new(),
            reconnected: Notify::new(),
            closing: AtomicBool::new(false),
            renumber_retries: false,
            level,
            host,
            latencies,
        }
    }

    pub fn key(&self, leader: &Leader) -> SessionKey {
        SessionKey { tenure: leader.tenure, session: self.opened.session }
    }

    pub fn backoff(&self, first: Duration, max: Duration) -> Backoff {
        Backoff::new(first, max, self.opened.session.0.rotate_left(32) ^ self.clock.boot_ns())
    }

    pub fn lease_left(&self) -> Duration {
        Duration::from_nanos(self.lease_end_ns.get().saturating_sub(self.clock.boot_ns()))
    }

    pub async fn lease_renewed(&self) {
        self.lease_end_ns.until(|end| (*end > self.clock.boot_ns()).then_some(())).await;
    }

    pub fn set_link(&self, next: Link) {
        self.link.tell(|link| {
            if !matches!(link, Link::Ended) {
                *link = next;
            }
        });
    }

    pub async fn ended(&self) {
        self.link.until(|link| matches!(link, Link::Ended).then_some(())).await;
    }

    /// Waits for a leader that knows this session's grants and open inodes.
    pub async fn leader(&self) -> MetaResult<Leader> {
        let ready = |link: &Link| match link {
            Link::Reclaiming => None,
            Link::Ready(leader) => Some(Ok(leader.clone())),
            Link::Ended => Some(Err(MetaError::Evicted)),
        };
        self.link.until(ready).await
    }

    /// Completes when a call has to give up: with `Evicted` at the session's end, or with `late()` at the deadline.
    pub async fn give_up(&self, late: fn() -> MetaError) -> MetaError {
        match self.deadline {
            Some(deadline) => tokio::select! {
                biased;
                () = self.ended() => MetaError::Evicted,
                () = self.pass_deadline(deadline) => late(),
            },
            None => {
                self.ended().await;
                MetaError::Evicted
            }
        }
    }

    /// A wait for lost mounts is no outage, and may double the deadline. The end of one session can wait for the lease of another.
    async fn pass_deadline(&self, deadline: Duration) {
        let mut until = Instant::now() + deadline;
        let last = until + deadline;
        while Instant::now() < until {
            tokio::time::sleep_until(until).await;
            until = self.state.lock().heard_of_lost_mount.map_or(until, |heard| last.min(heard + LOST_MOUNT_NEWS_AGE));
        }
    }

    /// Changes the holdings and sends the resulting notices.
    pub fn notify<T>(&self, change: impl FnOnce(&mut Holdings) -> T) -> T {
        let holdings = &mut self.state.lock().holdings;
        let result = change(holdings);
        if holdings.has_notices() {
            self.beat.notify_one();
        }
        result
    }

    pub async fn call(&self, call: Call) -> MetaResult<Answer> {
        // Below that level, the leader may run a release that cannot decode the call.
        if call.level() > FormatLevel::OLDEST_SERVED && !self.level.allows(call.level()) {
            return Err(MetaError::NeedsUpgrade);
        }
        let late: fn() -> MetaError = match call {
            Call::Submit(_) | Call::SubmitFor(..) => || MetaError::OutcomeUnknown(NO_ANSWER.into()),
            _ => timed_out,
        };
        let timer = Timed::of(&call).map(|timed| self.latencies.start(timed));
        let answer = tokio::select! {
            biased;
            error = self.give_up(late) => Err(error),
            answer = self.resend_until_answered(Arc::new(call)) => answer,
        };
        timer.into_iter().for_each(|timer| timer.finish(answer.as_ref().is_err_and(is_failure)));
        answer
    }

    async fn number(&self, command: &Command) -> (u64, impl Send + use<'_>) {
        let seq = loop {
            let finished = self.command_finished.notified();
            if let Some(seq) = self.state.lock().commands.number(command) {
                break seq;
            }
            finished.await;
        };
        // Any leader may apply the batch from now on, so the next one must learn of its new inodes.
        for ino in command.steps().iter().filter_map(|step| step.change.created()) {
            self.state.lock().holdings.accept(ino, &mut Grant::Excl { stamp: CREATOR_STAMP }, Use::Write);
        }
        let finish = move || {
            self.state.lock().commands.finish(seq);
            self.command_finished.notify_waiters();
        };
        (seq, OnDrop(finish))
    }

    async fn resend_until_answered(&self, call: Arc<Call>) -> MetaResult<Answer> {
        let mut numbered = None;
        let mut backoff = None;
        // Half of a timeout is for the way there and back.
        let mut timeout = (4 * self.state.lock().round_trip).clamp(TIMEOUT_MIN, TIMEOUT_MAX);

        loop {
            if let Call::Submit(command) | Call::SubmitFor(command, _) = &*call
                && (numbered.is_none() || self.renumber_retries)
            {
                numbered = Some(self.number(command).await);
            }
            let seq = numbered.as_ref().map(|(seq, _)| *seq);
            if call.follows_downgrades() {
                let confirmed = self.state.lock().holdings.downgrades_confirmed();
                confirmed.await;
            }

            let (leader, started) = (self.leader().await?, Instant::now());
            let replaced = self.link.until(|link| (!matches!(link, Link::Ready(now) if now.tenure == leader.tenure)).then_some(()));
            let mut replaced = std::pin::pin!(replaced);
            let result = tokio::select! {
                biased;
                () = &mut replaced => continue,
                () = self.reconnected.notified() => {
                    timeout = TIMEOUT_MIN;
                    continue;
                }
                result = self.attempt(&leader, &call, seq, timeout) => result,
            };

            match result {
                Err(MetaError::NotLeader) => self.beat.notify_one(),
                Err(MetaError::Evicted) => {
                    self.end();
                    return Err(MetaError::Evicted);
                }
                answer => return answer,
            }

            if started.elapsed() >= timeout / 2 {
                timeout = (2 * timeout).min(TIMEOUT_MAX);
            } else {
                let pause = backoff.get_or_insert_with(|| self.backoff(RESEND_PAUSE, RESEND_PAUSE_MAX)).pause();
                let _ = tokio::time::timeout(pause, replaced).await;
            }
        }
    }

    async fn attempt(&self, leader: &Leader, call: &Arc<Call>, seq: Option<u64>, timeout: Duration) -> MetaResult<Answer> {
        let (ticket, sequence) = {
            let mut state = self.state.lock();
            (state.holdings.begin_call(), seq.map(|seq| state.commands.sequence(seq)))
        };
        let _in_flight = OnDrop(|| self.state.lock().holdings.end_call(ticket));

        let request = MetaRequest { key: self.key(leader), wait_ms: (timeout / 2).as_millis() as u32, sequence, call: call.clone() };
        let message = Message::new(&request, Bytes::new()).map_err(|e| MetaError::Invalid(e.to_string()))?;
        if message.head.len() > MESSAGE_BYTES_MAX {
            return Err(MetaError::Invalid(format!("a request of {} bytes is too large", message.head.len())));
        }

        let reply = leader.call(SessionService::Meta, message, timeout).await.and_then(|reply| reply.value::<MetaReply>());

        let mut state = self.state.lock();
        if state.tenure != leader.tenure || state.holdings.is_void(ticket) {
            return Err(MetaError::NotLeader);
        }
        let (mut answer, limits) = reply.map_err(|_| MetaError::NotLeader)??;
        state.limits = limits;
        state.accept(call, &mut answer);

        if let Call::TakeOver(takeover) = &**call {
            // Under the state's lock, so that the next leader hears of them.
            let mut table = self.table().lock();
            takeover.locks.iter().for_each(|lock| table.raise(self.opened.session, *lock));
        }
        Ok(answer)
    }

    pub async fn take_over(&self, takeover: Takeover) -> MetaResult<Inherited> {
        let Answer::Inherited(inherited) = self.call(Call::TakeOver(takeover)).await? else { return Err(super::calls::unexpected()) };
        Ok(inherited)
    }

    /// Ends the session on this side, and reports an eviction unless it is being closed.
    pub fn end(&self) {
        self.lease_end_ns.tell(|end| *end = 0);
        if !self.closing.swap(true, Ordering::AcqRel) {
            self.events.evicted();
        }
        self.set_link(Link::Ended);
    }

    pub async fn close(self: Arc<Self>, has_lost_writes: bool) {
        self.closing.store(true, Ordering::Release);
        let mut backoff = self.backoff(RESEND_PAUSE, RESEND_PAUSE_MAX);
        let close = async {
            while let Ok(leader) = self.leader().await
                && leader.ask::<()>(&LeaseRequest::Close(self.key(&leader), has_lost_writes), TIMEOUT_MIN).await
                    == Err(MetaError::NotLeader)
            {
                tokio::time::sleep(backoff.pause()).await;
            }
        };
        let _ = tokio::time::timeout(CLOSE_WAIT, close).await;
        self.end();
    }
}

impl State {
    /// Records the grants and the throttling in an answer.
    fn accept(&mut self, call: &Call, answer: &mut Answer) {
        match (call, answer) {
            (Call::Prefetch(_, using), Answer::Prefetched(files)) => {
                files.iter_mut().for_each(|file| self.holdings.accept(file.attr.ino, &mut file.grant, using.held()));
            }
            (Call::Lookup { dir, .. }, Answer::Looked(looked)) | (Call::LookupWithMap { dir, .. }, Answer::LookedWithMap(looked, _)) => {
                self.holdings.accept(*dir, &mut looked.dir_grant, Use::Read);
                if let Some(entry) = &looked.entry {
                    self.holdings.accept(entry.ino, &mut looked.grant, Use::Read);
                }
            }
            (Call::DirPage(query), Answer::DirPage(page)) => {
                self.holdings.accept(query.dir, &mut page.grant, Use::Read);
                page.children.iter_mut().for_each(|(attr, grant)| self.holdings.accept(attr.ino, grant, Use::Read));
            }
            (Call::Guess(guess), Answer::Guessed(reply)) => {
                reply.inodes.iter_mut().for_each(|(attr, grant)| self.holdings.accept(attr.ino, grant, guess.using()));
                for (dir, page) in &mut reply.listings {
                    self.holdings.accept(dir.ino, &mut page.grant, Use::Read);
                    page.children.iter_mut().for_each(|(attr, grant)| self.holdings.accept(attr.ino, grant, Use::Read));
                }
            }
            (Call::Claim(ino, _), Answer::Claimed(claimed)) => self.holdings.accept(*ino, &mut claimed.grant, Use::Share),
            (Call::Acquire(ino, using), Answer::Attr(_, grant)) => self.holdings.accept(*ino, grant, using.held()),
            (Call::Getattr(ino) | Call::Stat(ino), Answer::Attr(_, grant))
            | (Call::Readdir { dir: ino, .. }, Answer::Entries(_, grant)) => {
                self.holdings.accept(*ino, grant, Use::Read);
            }
            (_, Answer::Inherited(grants)) => {
                grants.iter().for_each(|(attr, stamp, using)| self.holdings.accept(attr.ino, &mut Grant::Excl { stamp: *stamp }, *using));
            }
            (_, Answer::Applied { reply: Reply::Attr(attr), throttled: true }) => {
                if self.throttled.len() >= THROTTLED_FILES_MAX {
                    self.throttled.pop_first();
                }
                self.throttled.insert(attr.ino);
            }
            (_, Answer::Applied { reply: Reply::Attr(attr), throttled: false }) => {
                self.throttled.remove(&attr.ino);
            }
            _ => {}
        }
    }
}
