//! This mount's share of each quota: what it has added, what of that is committed, and how much more it may add without asking.

use holdfast_meta_client::QuotaWriters;
use holdfast_objstore_proto::meta::{AccountId, Amount, Owner, ProjectId, QuotaOwner, QuotaView, Usage, WINDOW_BYTES_MIN};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// A window is at most this large, or one part of [`WINDOW_PARTS`] of the limit if that is more.
const WINDOW_BYTES: u64 = 8 << 20;
const WINDOW_PARTS: u64 = 100;
/// How long an answer of the leader is used.
pub(super) const ANSWER_NS: u64 = 1_000_000_000;
/// With more allowances than this, the mount commits everything and forgets those of users and groups.
const ALLOWANCES_MAX: usize = 16_384;

/// The quotas that one operation counts for.
#[derive(Clone, Copy)]
pub(super) struct Charged {
    pub project: ProjectId,
    /// `None` in a bucket without quotas for users or groups.
    pub owner: Option<Owner>,
}

impl Charged {
    /// The widest comes first.
    fn accounts(self) -> impl Iterator<Item = AccountId> {
        let directory = (!self.project.is_none()).then_some(AccountId::Directory(self.project));
        let owners = self.owner.into_iter().flat_map(QuotaOwner::both).map(AccountId::Owner);
        std::iter::once(AccountId::Bucket).chain(directory).chain(owners)
    }
}

/// This mount's share of one quota. The amounts are sums since the first use.
#[derive(Default)]
struct Allowance {
    reserved: Amount,
    /// The part of `reserved` whose operations have ended, so that a sync commits it.
    acknowledged: Amount,
    /// The part of `acknowledged` that is known to be committed.
    committed: Amount,
    /// The bound on `reserved` that follows from the leader's last answer.
    ceiling: Amount,
    window: Amount,
    expires_ns: u64,
}

#[derive(Default)]
struct Table {
    allowances: BTreeMap<AccountId, Allowance>,
    /// The sums of a new allowance start here. None that was forgotten had more, so an older figure never adds to its ceiling.
    origin: Amount,
    /// The revision of the owners' limits in the last answer.
    revision: Option<u64>,
}

impl Table {
    fn of(&mut self, id: AccountId) -> &mut Allowance {
        let origin = self.origin;
        let blank = || Allowance { reserved: origin, acknowledged: origin, committed: origin, ..Allowance::default() };
        self.allowances.entry(id).or_insert_with(blank)
    }
}

#[derive(Default)]
pub(super) struct Allowances(Mutex<Table>);

/// Usage that an operation may add. It must live until the operation has changed the inode.
#[derive(Default)]
pub(crate) struct Reservation<'a>(Option<(&'a Allowances, Charged, Amount)>);

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let Some((allowances, charged, need)) = self.0 else { return };
        let mut table = allowances.0.lock();
        for id in charged.accounts() {
            let allowance = table.of(id);
            allowance.acknowledged = add(allowance.acknowledged, need);
        }
    }
}

fn add(a: Amount, b: Amount) -> Amount {
    a.zip(b, u64::saturating_add)
}

/// What a mount may have uncommitted. The bytes shrink with the room, which keeps the usual overshoot far below its bound.
/// Several `writers` divide a quarter of the room, and near the limit the window of one mount.
fn window(usage: &Usage, writers: u32) -> Amount {
    let writers = u64::from(writers.max(1));
    let share = |room: u64| room / 4 / writers;
    let bytes = |limit: u64| share(usage.room().bytes).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES.max(limit / WINDOW_PARTS));
    let files = |limit: u64| share(usage.room().files).clamp(limit / WINDOW_PARTS / writers, limit / WINDOW_PARTS);
    Amount { bytes: usage.limits.bytes.map_or(u64::MAX, bytes), files: usage.limits.files.map_or(u64::MAX, files) }
}

pub(super) enum Taken<'a> {
    /// With an account of which half a window is uncommitted now.
    Yes(Reservation<'a>, Option<AccountId>),
    /// No window is large enough.
    Never,
    /// The window of this account is used up or has expired.
    NotNow(AccountId),
}

/// What was committed before a question to the leader.
pub(super) struct Committed {
    amounts: BTreeMap<AccountId, Amount>,
    origin: Amount,
}

impl Allowances {
    pub fn take(&self, charged: Charged, need: Amount, now_ns: u64) -> Taken<'_> {
        let mut table = self.0.lock();
        for id in charged.accounts() {
            let Some(allowance) = table.allowances.get(&id).filter(|allowance| now_ns < allowance.expires_ns) else {
                return Taken::NotNow(id);
            };
            if !need.fits_in(allowance.window) {
                return Taken::Never;
            }
        }
        // Only a need that fits every window may be refused here. The leader counts on that when it releases deleted files.
        for id in charged.accounts() {
            let allowance = table.of(id);
            if !need.fits_in(allowance.ceiling.zip(allowance.reserved, u64::saturating_sub)) {
                return Taken::NotNow(id);
            }
        }

        let mut half_used = None;
        for id in charged.accounts() {
            let allowance = table.of(id);
            allowance.reserved = add(allowance.reserved, need);
            let uncommitted = allowance.reserved.zip(allowance.committed, u64::saturating_sub);
            half_used = half_used.or((!add(uncommitted, uncommitted).fits_in(allowance.window)).then_some(id));
        }
        Taken::Yes(Reservation(Some((self, charged, need))), half_used)
    }

    /// Of every account that an answer for `owner` can have.
    pub fn committed(&self, owner: Owner) -> Committed {
        let table = self.0.lock();
        let places = table.allowances.range(..AccountId::Owner(QuotaOwner::DefaultUser));
        let owners = QuotaOwner::both(owner).into_iter().filter_map(|owner| table.allowances.get_key_value(&AccountId::Owner(owner)));
        let amounts = places.chain(owners).map(|(id, allowance)| (*id, allowance.committed)).collect();
        Committed { amounts, origin: table.origin }
    }

    /// A change of one owner's limits, such as the default's, ends the allowances of all.
    pub fn note_revision(&self, view: &QuotaView) {
        let mut table = self.0.lock();
        let revision = view.owners.map(|owners| owners.revision);
        if table.revision != revision {
            table.revision = revision;
            table.allowances.range_mut(AccountId::Owner(QuotaOwner::DefaultUser)..).for_each(|(_, allowance)| allowance.expires_ns = 0);
        }
    }

    /// Takes in the answer to a question that was asked at `asked_ns`.
    pub fn renew(&self, view: &QuotaView, mut writers: QuotaWriters, before: &Committed, asked_ns: u64) {
        let mut table = self.0.lock();
        for (id, usage) in view.accounts() {
            let allowance = table.of(id);
            allowance.window = window(&usage, *writers.of(id));
            // The answer includes all that was committed before the question.
            let committed = before.amounts.get(&id).copied().unwrap_or(before.origin);
            allowance.ceiling = add(committed, usage.room().zip(allowance.window, u64::min));
            allowance.expires_ns = asked_ns + ANSWER_NS;
        }
    }

    /// The account whose files a commit for `id` covers, and the `acknowledged` amounts that are committed after it.
    /// A directory's commit covers the whole bucket if that has a limit too.
    pub fn uncommitted(&self, id: AccountId) -> (AccountId, Vec<(AccountId, Amount)>) {
        let table = self.0.lock();
        let is_limited = |whole: &Allowance| whole.window.bytes.min(whole.window.files) < u64::MAX;
        let is_widened = matches!(id, AccountId::Directory(_)) && table.allowances.get(&AccountId::Bucket).is_some_and(is_limited);
        let covered = if is_widened { AccountId::Bucket } else { id };

        let due =
            table.allowances.iter().filter(|(id, own)| [AccountId::Bucket, **id].contains(&covered) && own.acknowledged != own.committed);
        (covered, due.map(|(id, own)| (*id, own.acknowledged)).collect())
    }

    pub fn mark_committed(&self, acknowledged: Vec<(AccountId, Amount)>) {
        let mut table = self.0.lock();
        for (id, amount) in acknowledged {
            let allowance = table.of(id);
            allowance.committed = allowance.committed.zip(amount, u64::max);
        }
    }

    pub fn expire(&self) {
        self.0.lock().allowances.values_mut().for_each(|allowance| allowance.expires_ns = 0);
    }

    pub fn expire_owner(&self, owner: Owner) {
        let mut table = self.0.lock();
        for owner in QuotaOwner::both(owner) {
            table.allowances.entry(AccountId::Owner(owner)).and_modify(|allowance| allowance.expires_ns = 0);
        }
    }

    pub fn are_too_many(&self) -> bool {
        self.0.lock().allowances.len() > ALLOWANCES_MAX
    }

    /// Forgets the users and groups that have nothing uncommitted.
    pub fn forget_idle_owners(&self) {
        let mut table = self.0.lock();
        let mut origin = table.origin;
        table.allowances.retain(|id, allowance| {
            let is_idle = matches!(id, AccountId::Owner(_)) && allowance.reserved == allowance.committed;
            if is_idle {
                origin = origin.zip(allowance.reserved, u64::max);
            }
            !is_idle
        });
        table.origin = origin;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::meta::{Limits, OwnersView};

    #[test]
    fn a_window_stays_within_the_documented_bound_and_shrinks_with_the_room() {
        let window = |limit: u64, used: u64| {
            window(
                &Usage { used: Amount::of_bytes(used), limits: Limits { bytes: Some(limit), files: Some(limit) }, ..Usage::default() },
                1,
            )
        };
        assert_eq!(window(100 << 30, 0), Amount { bytes: 1 << 30, files: 1 << 30 });
        assert_eq!([0, 84 << 20, 200 << 20].map(|used| window(100 << 20, used).bytes), [8 << 20, 4 << 20, 2 << 20]);
        assert_eq!(window(99, 0).files, 0);
    }

    #[test]
    fn a_forgotten_owner_gains_no_room_from_an_answer_that_was_under_way() {
        let owner = Owner { uid: 7, gid: 7 };
        let charged = Charged { project: ProjectId::NONE, owner: Some(owner) };
        let answer = |used| {
            let user = Usage { used: Amount::of_bytes(used), limits: Limits { bytes: Some(100), files: None }, ..Usage::default() };
            QuotaView {
                owners: Some(OwnersView { owner, user, group: Usage::default(), replaced_bytes: 0, revision: 1 }),
                ..QuotaView::default()
            }
        };
        let allowances = Allowances::default();
        let takes = |bytes| matches!(allowances.take(charged, Amount::of_bytes(bytes), 0), Taken::Yes(..));

        allowances.renew(&answer(0), QuotaWriters::default(), &allowances.committed(owner), 0);
        assert!(takes(60));
        allowances.mark_committed(allowances.uncommitted(AccountId::Bucket).1);
        let before = allowances.committed(owner);
        allowances.forget_idle_owners();
        assert_eq!(allowances.0.lock().allowances.len(), 1);

        allowances.renew(&answer(60), QuotaWriters::default(), &before, 0);
        assert!(!takes(41) && takes(40) && !takes(1));
    }
}
