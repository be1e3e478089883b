//! The ledger of one process, with its inputs and the waits for space.
//!
//! A write is admitted before its flight begins. A commit waits for flights, and a promise can wait for a commit.
//! The lock may be taken under an inode's. Under it, only the OSDs' reports and a session's terms are read.

use super::claim::{stripe_cost, write_cost};
use super::ledger::{Account, Ledger, Request};
use super::{Claim, Reservation, Supply};
use crate::remote::Activity;
use crate::{Error, Metrics, Result};
use holdfast_objstore_proto::space::{Lender, Reclaimer, Shortage, SpaceCredit, SpaceLease};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{Code, SessionId, StripeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

const POLL: Duration = Duration::from_millis(100);
/// A look at the reports visits every OSD. It serves for this long, and for writes of up to one part of so many of the supply.
const LOOK_AGE_MAX: Duration = Duration::from_millis(100);
const LOOK_PARTS: u64 = 64;
/// Background work has other jobs, and tries again later.
const COPY_WAIT: Duration = Duration::from_secs(3);
/// A live mount confirms a lower credit within two heartbeats. A longer wait may be for a mount that lingers.
const CREDIT_WAIT: Duration = Duration::from_secs(3);
/// How long a refused write waits for a leader to answer.
const LEADER_WAIT: Duration = Duration::from_secs(30);

/// A mount's dirty data.
pub trait Buffers: Send + Sync {
    /// Starts to write all of it. Any thread may call this.
    fn write_back(self: Arc<Self>);
    /// Whether the OSDs have refused some of it, so that its promises do not end until space is freed.
    fn awaits_space(&self) -> bool;
    /// Whether the mount is about to delete stripes that it has never published. The leader knows nothing of them.
    fn is_deleting(&self) -> bool;
}

pub struct Admission {
    state: Mutex<State>,
    supply: Box<dyn Fn(Code) -> Supply + Send + Sync>,
    reclaimer: OnceLock<Arc<dyn Reclaimer>>,
    /// Set if the OSDs are remote.
    activity: OnceLock<Arc<Activity>>,
    /// Writes pass the headroom in the order of their arrival.
    turn: tokio::sync::Mutex<()>,
    ended: Notify,
    deleted: Notify,
    metrics: Metrics,
}

#[derive(Default)]
struct State {
    ledger: Ledger,
    looks: BTreeMap<Code, Look>,
    leases: BTreeMap<SessionId, Weak<dyn SpaceLease>>,
    buffers: Vec<Weak<dyn Buffers>>,
    /// The first stripe of each flush that waits for space.
    blocked_flushes: BTreeSet<StripeId>,
}

/// Shows whether a flush waits for space, until it is dropped.
pub(crate) struct FlushWatch<'a> {
    admission: &'a Admission,
    first: Option<StripeId>,
    is_blocked: bool,
}

impl FlushWatch<'_> {
    pub fn set_blocked(&mut self, is_blocked: bool) {
        let Some(first) = self.first.filter(|_| is_blocked != self.is_blocked) else { return };
        self.is_blocked = is_blocked;

        let blocked = &mut self.admission.state.lock().blocked_flushes;
        if is_blocked {
            blocked.insert(first);
        } else {
            blocked.remove(&first);
        }
    }
}

impl Drop for FlushWatch<'_> {
    fn drop(&mut self) {
        self.set_blocked(false);
    }
}

struct Look {
    supply: Supply,
    at: Instant,
    /// The reservations that have ended since. They count until the next look includes them.
    spent: u64,
}

impl State {
    fn lease(&self, session: SessionId) -> Option<Arc<dyn SpaceLease>> {
        self.leases.get(&session)?.upgrade()
    }

    fn recent_supply(&self, code: Code, cost: u64) -> Option<Supply> {
        let Look { supply, at, spent } = self.looks.get(&code)?;
        (at.elapsed() < LOOK_AGE_MAX && spent.saturating_add(cost) < supply.sure / LOOK_PARTS).then(|| supply.without(*spent))
    }
}

/// A write that asks for space.
#[derive(Clone, Copy)]
struct Need {
    session: SessionId,
    code: Code,
    cost: u64,
}

impl Admission {
    pub fn new(supply: impl Fn(Code) -> Supply + Send + Sync + 'static, metrics: Metrics) -> Arc<Self> {
        let (state, reclaimer, activity, turn, ended, deleted) = Default::default();
        Arc::new(Self { state, supply: Box::new(supply), reclaimer, activity, turn, ended, deleted, metrics })
    }

    pub(crate) fn set_activity(&self, activity: Arc<Activity>) {
        let _ = self.activity.set(activity);
    }

    /// While an idle mount does not probe the OSDs, returns a future that completes when it starts again.
    pub fn rest(&self) -> Option<impl Future<Output = ()> + Send + '_> {
        self.activity.get().filter(|activity| activity.is_resting()).map(|activity| activity.until_awake())
    }

    /// An idle mount gets no reports from the OSDs. This waits briefly for new ones, and returns whether it had to.
    pub async fn await_reports(&self) -> bool {
        let Some(activity) = self.activity.get() else { return false };
        let has_waited = activity.resume().await;
        if has_waited {
            self.forget_reports();
        }
        has_waited
    }

    /// For the process of the metadata service. Only the first call has an effect.
    pub fn set_reclaimer(&self, reclaimer: Arc<dyn Reclaimer>) {
        let _ = self.reclaimer.set(reclaimer);
    }

    /// Call it for each new session that writes. Only a remote one has a lease.
    pub fn add_session(&self, session: SessionId, lease: Option<Arc<dyn SpaceLease>>) {
        let State { ledger, leases, .. } = &mut *self.state.lock();
        leases.extract_if(.., |_, lease| lease.strong_count() == 0).for_each(|(ended, _)| ledger.release(ended));
        leases.extend(lease.map(|lease| (session, Arc::downgrade(&lease))));
    }

    pub fn add_buffers(&self, mount: Weak<dyn Buffers>) {
        let buffers = &mut self.state.lock().buffers;
        buffers.retain(|mount| mount.strong_count() > 0);
        buffers.push(mount);
    }

    /// Reserves the worst case of a write that a mount wants to acknowledge at once. `None` if it may not fit.
    pub fn promise(self: &Arc<Self>, session: SessionId, code: Code, len: u64) -> Option<Reservation> {
        self.take(Need { session, code, cost: write_cost(code, len) }, Account::Promised(session), Ledger::may_promise)
    }

    /// Whether even the smallest write would get no promise.
    pub fn is_tight(&self, session: SessionId, code: Code) -> bool {
        !self.allows(&mut self.state.lock(), Need { session, code, cost: write_cost(code, 0) }, Ledger::may_promise)
    }

    pub fn promised_by(&self, session: SessionId) -> u64 {
        self.state.lock().ledger.promised_by(session)
    }

    /// Admits a stripe of [`Claim::New`].
    ///
    /// `Unavailable`: promises still need its space after `limit`. `Full`: they wait for space themselves.
    /// `TooLong`: only smaller stripes can be admitted now.
    pub async fn admit(self: &Arc<Self>, session: SessionId, code: Code, len: u64, limit: Duration) -> Result<Reservation> {
        let need = Need { session, code, cost: stripe_cost(code, len) };
        self.await_headroom(need).await;
        if len > STRIPE_BYTES_MAX.into() {
            return self.take(need, Account::Writing, Ledger::may_write).ok_or(Error::TooLong);
        }
        self.yield_to_promises(need, limit).await
    }

    async fn await_headroom(&self, need: Need) {
        if let Some(reclaimer) = self.reclaimer.get() {
            let _turn = self.turn.lock().await;
            let has_headroom =
                || self.allows(&mut self.state.lock(), need, |ledger, request, supply| ledger.leaves_headroom(request, supply));
            while !has_headroom() && reclaimer.is_freeing(Shortage::Headroom) {
                self.metrics.worn_waits.inc();
                let _ = timeout(POLL, self.deleted.notified()).await;
            }
        }
    }

    /// Admits a stripe of the leader's background work. `Full`: promises need its space.
    pub async fn admit_copy(self: &Arc<Self>, claim: Claim, code: Code, len: u64) -> Result<Reservation> {
        let need = Need { session: SessionId(0), code, cost: stripe_cost(code, len) };
        match claim {
            Claim::Freeing | Claim::Accepted => Ok(self.force(Account::Writing, need.cost)),
            Claim::Copy | Claim::New => self.yield_to_promises(need, COPY_WAIT).await.or(Err(Error::Full)),
        }
    }

    async fn yield_to_promises(self: &Arc<Self>, need: Need, limit: Duration) -> Result<Reservation> {
        let try_take = || self.take(need, Account::Writing, Ledger::may_write);
        if let Some(admitted) = try_take() {
            return Ok(admitted);
        }

        let (_waiting, began) = (self.force(Account::Waiting, need.cost), Instant::now());
        while began.elapsed() <= limit {
            self.metrics.full_waits.inc();
            // The wait sends nothing to the OSDs. An idle process would compare the leader's credits with old reports until the limit.
            self.await_reports().await;
            self.call_in_promises(need.session);
            let admitted = async {
                loop {
                    let ended = self.ended.notified();
                    match try_take() {
                        Some(admitted) => return admitted,
                        None => ended.await,
                    }
                }
            };
            if let Some(admitted) = timeout(POLL, admitted).await.ok().or_else(try_take) {
                return Ok(admitted);
            }
            if self.has_stalled_mount(need.session) {
                return Err(Error::Full);
            }
            if began.elapsed() > CREDIT_WAIT && limit > COPY_WAIT {
                self.report_shortage(need.session);
            }
        }

        tracing::debug!(need.cost, ledger = %self.describe(need.session, need.code), "promises still need the space of a write");
        Err(Error::Unavailable { up: 0, need: 1 })
    }

    /// Tells the leader that a client's write lacks space, without waiting for its answer.
    fn report_shortage(&self, session: SessionId) {
        let lease = self.state.lock().lease(session);
        match (self.reclaimer.get(), lease) {
            (Some(reclaimer), _) => _ = reclaimer.is_freeing(Shortage::Write),
            (None, Some(lease)) => drop(lease.is_freeing()),
            (None, None) => {}
        }
    }

    fn has_stalled_mount(&self, session: SessionId) -> bool {
        let state = self.state.lock();
        let buffers = state.buffers.clone();
        let lease = state.lease(session);
        drop(state);

        lease.is_some_and(|lease| lease.has_stalled_mount()) || buffers.iter().filter_map(Weak::upgrade).any(|mount| mount.awaits_space())
    }

    pub(crate) fn watch_flush(&self, first: Option<StripeId>) -> FlushWatch<'_> {
        FlushWatch { admission: self, first, is_blocked: false }
    }

    /// Whether the flush that begins with this stripe waits for space.
    pub fn is_flush_blocked(&self, first: StripeId) -> bool {
        self.state.lock().blocked_flushes.contains(&first)
    }

    /// Local mounts write back. The credits of remote ones shrink with the free space, which the next heartbeat shows.
    fn call_in_promises(&self, session: SessionId) {
        let state = self.state.lock();
        let (buffers, lease) = (state.buffers.clone(), state.lease(session));
        drop(state);
        buffers.iter().filter_map(Weak::upgrade).for_each(Buffers::write_back);
        lease.inspect(|lease| lease.renew());
    }

    /// After the OSDs have refused a stripe: waits briefly and returns true, unless the reclaimer is exhausted.
    pub async fn await_reclaimer(&self, session: SessionId, claim: Claim) -> bool {
        self.forget_reports();
        let (deleted, lease) = (self.deleted.notified(), self.state.lock().lease(session));
        let is_freeing = match (self.reclaimer.get(), lease) {
            (Some(reclaimer), _) => reclaimer.is_freeing(if claim.is_background() { Shortage::Copy } else { Shortage::Write }),
            (None, Some(lease)) => timeout(LEADER_WAIT, lease.is_freeing()).await.unwrap_or(false),
            (None, None) => false,
        };
        let is_freeing = is_freeing || claim == Claim::New && self.has_deleting_mount();
        if is_freeing {
            self.metrics.full_waits.inc();
            let _ = timeout(POLL, deleted).await;
        }
        is_freeing
    }

    fn has_deleting_mount(&self) -> bool {
        let buffers = self.state.lock().buffers.clone();
        buffers.iter().filter_map(Weak::upgrade).any(|mount| mount.is_deleting())
    }

    pub(crate) fn hurry_deletions(&self) {
        self.reclaimer.get().inspect(|reclaimer| reclaimer.hurry_backlog());
    }

    pub(crate) fn note_deletion(&self) {
        self.deleted.notify_waiters();
    }

    /// The next decision reads the OSDs' reports again.
    pub fn forget_reports(&self) {
        self.state.lock().looks.clear();
    }

    /// The inputs of a decision, for a log.
    pub fn describe(&self, session: SessionId, code: Code) -> String {
        let state = self.state.lock();
        format!("{:?}, {:?}, {:?}", (self.supply)(code), state.lease(session).and_then(|lease| lease.terms()), state.ledger)
    }

    fn take(self: &Arc<Self>, need: Need, account: Account, rule: fn(&mut Ledger, Request, Supply) -> bool) -> Option<Reservation> {
        let mut state = self.state.lock();
        self.allows(&mut state, need, rule).then(|| {
            state.ledger.add(account, need.cost);
            Reservation::new(self.clone(), account, need.cost)
        })
    }

    fn force(self: &Arc<Self>, account: Account, bytes: u64) -> Reservation {
        self.state.lock().ledger.add(account, bytes);
        Reservation::new(self.clone(), account, bytes)
    }

    /// The terms are read under the lock, so a heartbeat that confirms a lower credit reports every promise under the higher one.
    fn allows(&self, state: &mut State, Need { session, code, cost }: Need, rule: fn(&mut Ledger, Request, Supply) -> bool) -> bool {
        let request = Request { session, terms: state.lease(session).and_then(|lease| lease.terms()), code, cost };
        if state.recent_supply(code, cost).is_some_and(|supply| rule(&mut state.ledger, request, supply)) {
            return true;
        }
        let supply = self.look(state, code);
        rule(&mut state.ledger, request, supply)
    }

    fn look(&self, state: &mut State, code: Code) -> Supply {
        let supply = (self.supply)(code);
        state.looks.insert(code, Look { supply, at: Instant::now(), spent: 0 });
        supply
    }

    pub(super) fn transfer(&self, from: Account, to: Account, bytes: u64) {
        let ledger = &mut self.state.lock().ledger;
        ledger.remove(from, bytes);
        ledger.add(to, bytes);
    }

    pub(super) fn end(&self, account: Account, bytes: u64) {
        let mut state = self.state.lock();
        state.ledger.remove(account, bytes);
        state.looks.values_mut().for_each(|look| look.spent = look.spent.saturating_add(bytes));
        if state.ledger.has_waiters() {
            drop(state);
            self.ended.notify_waiters();
        }
    }
}

impl Lender for Admission {
    fn adopt(&self, mount: SessionId) {
        self.state.lock().ledger.adopt(mount);
    }

    fn renew(&self, session: SessionId, in_use: Option<u64>, codes: &[Code]) -> SpaceCredit {
        let state = &mut *self.state.lock();
        let supplies =
            Vec::from_iter(codes.iter().map(|&code| (code, state.recent_supply(code, 0).unwrap_or_else(|| self.look(state, code)))));
        state.ledger.renew(session, in_use, &supplies)
    }

    fn is_freeing(&self) -> bool {
        self.reclaimer.get().is_some_and(|reclaimer| reclaimer.is_freeing(Shortage::Write))
    }

    fn release(&self, session: SessionId) {
        self.state.lock().ledger.release(session);
    }
}
