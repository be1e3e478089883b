//! Decides who may use the free space. Pure: no I/O and no clock. All amounts are device bytes.
//!
//! Promises never exceed what surely fits, and no other write is admitted into promised space. While nothing is promised, only the OSDs
//! refuse a write, so the caution costs no capacity.
//! Each process has one ledger. The leader's lends credit to remote mounts, and theirs promise only within that credit.

#[cfg(test)]
mod tests;

use super::claim::stripe_cost;
use holdfast_objstore_proto::space::{SpaceCredit, SpaceTerms};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{Code, SessionId};
use std::collections::BTreeMap;

const CREDIT_BYTES_MAX: u64 = 16 << 30;
/// Rewriting keeps one part of this many of the capacity, within these bounds in bytes of data.
const HEADROOM_PARTS: u64 = 32;
const HEADROOM_BYTES: (u64, u64) = (8 << 20, 1 << 30);

/// What the OSDs' reports amount to for one code.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Supply {
    /// What surely fits.
    pub sure: u64,
    /// The forecast of the free space, without the headroom for rewriting.
    pub spare: u64,
    /// The share of the OSDs that have reported.
    pub known_percent: u64,
}

impl Supply {
    /// Takes bytes of data in `code`.
    pub fn new(code: Code, total: u64, free: u64, sure: u64) -> Supply {
        let on_devices = |bytes: u64| (bytes / u64::from(code.k)).saturating_mul(code.n() as u64);
        let headroom = (total / HEADROOM_PARTS).clamp(HEADROOM_BYTES.0, HEADROOM_BYTES.1);
        Supply { sure: on_devices(sure), spare: on_devices(free.saturating_sub(headroom)), known_percent: 100 }
    }

    pub(super) fn without(self, bytes: u64) -> Supply {
        Supply { sure: self.sure.saturating_sub(bytes), spare: self.spare.saturating_sub(bytes), ..self }
    }

    /// The limit on all credits. A stripe always fits beside it, so a remote writer never waits for credit that will not shrink.
    fn pool(self, code: Code) -> u64 {
        self.sure.saturating_sub(stripe_cost(code, STRIPE_BYTES_MAX.into())).min(self.spare) / 2
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Account {
    /// Writes that a mount has accepted.
    Promised(SessionId),
    /// Other writes on their way to the OSDs.
    Writing,
    /// Writes that wait for promises to end. New promises leave them their space.
    Waiting,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Request {
    pub session: SessionId,
    /// `None` in the process of the metadata service.
    pub terms: Option<SpaceTerms>,
    pub code: Code,
    pub cost: u64,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    promised: BTreeMap<SessionId, u64>,
    promised_bytes: u64,
    writing_bytes: u64,
    waiting_bytes: u64,
    /// On the leader. `None`: the mount has not yet reported what an earlier leader lent it.
    credits: BTreeMap<SessionId, Option<u64>>,
    lent_bytes: u64,
    unheard_mounts: u64,
    /// For a remote session: its last renewal, and the largest pool that it has seen since then.
    pools: BTreeMap<(SessionId, Code), (u64, u64)>,
}

impl Ledger {
    pub fn add(&mut self, account: Account, bytes: u64) {
        self.change(account, |balance| balance + bytes);
    }

    /// Call it once the reports include the bytes, or the data is discarded.
    pub fn remove(&mut self, account: Account, bytes: u64) {
        self.change(account, |balance| balance - bytes);
    }

    fn change(&mut self, account: Account, to: impl Fn(u64) -> u64) {
        let balance = match account {
            Account::Writing => &mut self.writing_bytes,
            Account::Waiting => &mut self.waiting_bytes,
            Account::Promised(session) => {
                match to(self.promised_by(session)) {
                    0 => self.promised.remove(&session),
                    bytes => self.promised.insert(session, bytes),
                };
                &mut self.promised_bytes
            }
        };
        *balance = to(*balance);
    }

    pub fn promised_by(&self, session: SessionId) -> u64 {
        self.promised.get(&session).copied().unwrap_or(0)
    }

    pub fn has_waiters(&self) -> bool {
        self.waiting_bytes > 0
    }

    fn taken(&self) -> u64 {
        self.promised_bytes + self.writing_bytes + self.waiting_bytes
    }

    /// Whether a mount may acknowledge a write before the OSDs have it.
    pub fn may_promise(&mut self, request: Request, supply: Supply) -> bool {
        let has_credit = request.terms.is_none_or(|terms| self.promised_by(request.session) + request.cost <= terms.credit.own_bytes);
        has_credit && self.promised_elsewhere(request, supply).saturating_add(self.taken() + request.cost) <= supply.sure.min(supply.spare)
    }

    /// Whether a write without a promise leaves every promise its space.
    pub fn may_write(&mut self, request: Request, supply: Supply) -> bool {
        let promised = self.promised_elsewhere(request, supply).saturating_add(self.promised_bytes);
        // No process sees the writes that the others have in flight, so each keeps to its share.
        let in_flight = self.writing_bytes.saturating_mul(request.terms.map_or(1, |terms| terms.sessions.max(1).into()));
        promised == 0 || promised.saturating_add(in_flight).saturating_add(request.cost) <= supply.sure
    }

    pub fn leaves_headroom(&self, request: Request, supply: Supply) -> bool {
        self.taken() + request.cost <= supply.spare
    }

    fn promised_elsewhere(&mut self, request: Request, supply: Supply) -> u64 {
        let pool = supply.pool(request.code);
        let Some(SpaceTerms { credit, renewal, .. }) = request.terms else { return self.lent(pool) };
        // The leader may already have lent space that has returned since the renewal.
        let largest = self.pools.entry((request.session, request.code)).or_default();
        *largest = (renewal, if largest.0 == renewal { pool.max(largest.1) } else { pool });
        // A process that starts during an outage knows fewer OSDs than the leader does.
        let announced = (u128::from(credit.others_bytes) * u128::from(supply.known_percent) / 100) as u64;
        // Unequal hosts can leave it far less than that share, and then no heartbeat would end its wait.
        let announced = if supply.known_percent < 100 { announced.min(pool) } else { announced };
        announced.max(largest.1.saturating_sub(credit.own_bytes))
    }

    /// An unheard mount counts with the largest credit that it could get now.
    fn lent(&self, pool: u64) -> u64 {
        self.lent_bytes + (self.unheard_mounts * (pool / 2).min(CREDIT_BYTES_MAX)).min(pool.saturating_sub(self.lent_bytes))
    }

    pub fn adopt(&mut self, mount: SessionId) {
        self.release(mount);
        self.credits.insert(mount, None);
        self.unheard_mounts += 1;
    }

    /// Answers a heartbeat. A lowered credit stays lent until the mount reports that it keeps to it.
    pub fn renew(&mut self, session: SessionId, in_use: Option<u64>, supplies: &[(Code, Supply)]) -> SpaceCredit {
        // Other writers wait for credit, so a mount cannot claim more than it was lent.
        let in_use_max = self.credits.get(&session).map_or(0, |lent| lent.unwrap_or(CREDIT_BYTES_MAX));
        self.release(session);
        let known = supplies.iter().filter(|(_, supply)| supply.known_percent > 0);
        let pool = known.map(|(code, supply)| supply.without(self.taken()).pool(*code)).min();
        let (others, mut own_bytes) = (self.lent(pool.unwrap_or(0)), 0);
        if let Some(in_use) = in_use.map(|bytes| bytes.min(in_use_max)) {
            // One share is left over, so that a new mount can buffer from its first write.
            let share = |pool: u64| (pool / (self.credits.len() as u64 + 2)).min(pool.saturating_sub(others).max(in_use));
            own_bytes = pool.map_or(in_use, share).min(CREDIT_BYTES_MAX);
            self.credits.insert(session, Some(own_bytes.max(in_use)));
            self.lent_bytes += own_bytes.max(in_use);
        }
        // Released clients compare this figure with the OSDs that they know, however few.
        let lendable = pool.unwrap_or(0).saturating_sub(own_bytes).min((self.credits.len() as u64 + 1) * CREDIT_BYTES_MAX);
        SpaceCredit { own_bytes, others_bytes: others.max(lendable) }
    }

    pub fn release(&mut self, session: SessionId) {
        self.pools.retain(|(owner, _), _| *owner != session);
        match self.credits.remove(&session) {
            Some(Some(bytes)) => self.lent_bytes -= bytes,
            Some(None) => self.unheard_mounts -= 1,
            None => {}
        }
    }
}
