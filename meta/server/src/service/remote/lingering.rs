//! Keeps the session of a silent mount beyond its lease. `docs/design/coherence.md` describes the protocol.
//!
//! ```text
//! Present ── lease ends ──> Marking ── mark committed ──> Lingering <── lease ends again ──┐
//!    ^                                                        │ heartbeat                  │
//!    └── removal committed ── Unmarking <── news applied ── Returning ─────────────────────┘
//! ```
//! Only a lingering session loses a delegation or misses a report without being asked. The stored mark then keeps a later leader from
//! accepting its reclaims. Outside `Present`, the session gets no renewal and no reply to a call.
//! [`super::displace`] decides when such a session is in somebody's way.

use super::Lease;
use super::leases::SILENT_AFTER;
use crate::service::core::Core;
use crate::service::sessions::cause::Cause;
use crate::service::sessions::session::Session;
use holdfast_meta_client::Glimpsed;
use holdfast_meta_client::losses::{ContactAges, FILES_MAX, LostWrites};
use holdfast_meta_client::remote::wire::{ALL_REVOKED, Callback, Missed, Presence, Renewal};
use holdfast_meta_core::lease::Using;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Command, LeaseChange, Lingering, MetaError, MetaResult};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::Instant;

/// The files in one mark. A full queue and its open files need far fewer.
const MARKED_FILES_MAX: usize = 16_384;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Present,
    Marking,
    Lingering,
    Returning,
    Unmarking,
}

#[derive(Default)]
pub(super) struct Pause {
    pub phase: Phase,
    /// As of the last heartbeat.
    may_linger: bool,
    /// Counts the times that the session has begun to linger.
    number: u64,
    revoked: Vec<(InodeId, u64)>,
    /// Each with the time to which its ages refer.
    lost: Vec<(LostWrites, Instant)>,
    /// The last silence of at least half a lease that the session has survived.
    pub outage: Option<Range<Instant>>,
    /// The end of the further lease that the session has got in this pause.
    pub reprieve: Option<Instant>,
    /// The files in its mark.
    pub files_at_risk: BTreeSet<InodeId>,
    /// The space credit of its last renewal, while it can have used that.
    pub credit_bytes: u64,
}

impl Pause {
    fn begin_lingering(&mut self) {
        self.phase = Phase::Lingering;
        self.number += 1;
    }

    /// Records a revocation, if the session lingers. Beyond `count_max` the mount must drop all, which it can from format level 10 on.
    fn revoke(&mut self, ino: InodeId, stamp: u64, count_max: usize, level: FormatLevel) -> bool {
        let is_full = self.revoked.len() >= count_max || self.revoked == [ALL_REVOKED];
        if self.phase != Phase::Lingering || is_full && level < FormatLevel::V10 {
            return false;
        }

        if is_full {
            self.revoked = vec![ALL_REVOKED];
        } else {
            self.revoked.push((ino, stamp));
        }
        true
    }

    fn lost_files(&self) -> usize {
        self.lost.iter().map(|(loss, _)| 1 + loss.files.as_ref().map_or(0, Vec::len)).sum()
    }

    fn news(&self, last_command: u64) -> Renewal {
        let aged = |(loss, since): &(LostWrites, Instant)| {
            let later_ms = since.elapsed().as_millis() as u64;
            LostWrites { age_ms: loss.age_ms + later_ms, contact_age_ms: loss.contact_age_ms.map(|age| age + later_ms), ..loss.clone() }
        };
        let lost = Vec::from_iter(self.lost.iter().map(aged));

        let contacts = ContactAges::of(&lost);
        let missed = Missed { pause: self.number, revoked: self.revoked.clone(), lost, last_command };
        Renewal { contacts, missed: Some(missed), ..Renewal::default() }
    }
}

/// What a heartbeat leads to.
enum Contact {
    Renew,
    Inform(Box<Renewal>),
    Unmark,
    Wait,
}

impl Lease {
    pub fn is_lingering(&self) -> bool {
        self.pause.look(|pause| pause.phase == Phase::Lingering)
    }

    pub(super) fn is_silent(&self) -> bool {
        self.pause.look(|pause| pause.phase != Phase::Present) || self.silence() >= SILENT_AFTER.min(self.length() / 3)
    }

    /// Waits until the mount knows all that it has missed.
    pub(super) async fn resumed(&self, session: &Session) -> MetaResult<()> {
        let is_present = |pause: &Pause| (pause.phase == Phase::Present).then_some(());
        if self.pause.look(is_present).is_some() {
            return Ok(());
        }

        tokio::select! {
            biased;
            () = session.ended() => Err(MetaError::Evicted),
            () = self.pause.until(is_present) => Ok(()),
        }
    }

    /// Whether the mount has yet to learn of a revocation or a loss.
    pub fn has_missed_news(&self) -> bool {
        self.pause.look(|pause| !pause.revoked.is_empty() || !pause.lost.is_empty())
    }

    fn end_silence(&self, pause: &mut Pause) {
        let silence = self.silence.tell(std::mem::take);
        if silence >= self.length() / 2 {
            pause.outage = Some(*self.contact.lock()..Instant::now());
        }
    }
}

impl Core {
    fn lets_linger(&self, session: &Session, lease: &Lease) -> bool {
        session.caching && !self.config.linger.is_zero() && lease.pause.look(|pause| pause.may_linger) && lease.has_reclaimed()
    }

    /// Call it at each tick that counts towards the session's silence.
    pub(super) fn judge_silence(self: &Arc<Self>, session: &Arc<Session>, lease: &Arc<Lease>) {
        let is_present = lease.pause.look(|pause| pause.phase == Phase::Present);
        if session.is_over() || is_present && lease.silence() < lease.length() / 2 {
            return;
        }

        if !self.lets_linger(session, lease) || lease.silence() >= lease.length().saturating_add(self.config.linger) {
            if lease.is_expired(lease.silence()) {
                tracing::warn!(session = %session.id, client = %session.client, "lease expired");
                let has_lingered = lease.marked_files.get().is_some();
                let reason = if has_lingered { "the leader changed during its pause" } else { "its lease has expired" };
                self.evict_in_background(session.clone(), Cause::new(reason));
            }
            return;
        }

        // Its silence decides what becomes of its callbacks, and their own deadlines do not.
        session.moved_all();
        let begins = |pause: &Pause| lease.is_expired(lease.silence()) && matches!(pause.phase, Phase::Present | Phase::Returning);
        if !lease.pause.look(begins) {
            return;
        }

        let needs_mark = lease.pause.tell(|pause| {
            match pause.phase {
                _ if !begins(pause) => {}
                Phase::Returning => pause.begin_lingering(),
                _ => pause.phase = Phase::Marking,
            }
            pause.phase == Phase::Marking
        });
        if needs_mark {
            self.runtime.spawn(self.clone().mark_as_lingering(session.clone(), lease.clone()));
        } else {
            self.announce_lingering(session);
        }
    }

    async fn mark_as_lingering(self: Arc<Self>, session: Arc<Session>, lease: Arc<Lease>) {
        let files = self.files_at_risk(&session);
        let fits = files.len() <= MARKED_FILES_MAX;
        let change = LeaseChange::Linger(Lingering { files: files.clone() });
        if !fits || self.propose_own(Command::ChangeLease { session: session.id, change }).await.is_err() {
            let reason =
                if fits { "its pause could not be recorded" } else { "its lease has expired with too many files open for writing" };
            return self.evict_in_background(session, Cause::new(reason));
        }

        failpoint::reached("meta.lingering");
        tracing::warn!(session = %session.id, client = %session.client, "lease expired; the session stays until another client needs it to end");
        lease.recalls.awaits_space.store(false, Ordering::Relaxed);

        // Without a write delegation or a share, it has accepted no data.
        let has_writes = self.grants.lock().table().has_writes_of(session.id);
        if !has_writes {
            self.credits.lock().release(session.id);
        }

        lease.pause.tell(|pause| {
            pause.credit_bytes = if has_writes { pause.credit_bytes } else { 0 };
            pause.files_at_risk = files.into_iter().collect();
            pause.begin_lingering();
        });
        self.announce_lingering(&session);
    }

    /// Wakes the requests that wait for the session.
    fn announce_lingering(&self, session: &Session) {
        // Checked under the set's lock, so that nothing is added after the session's end.
        self.lingering.tell(|sessions| sessions.extend((!session.is_over()).then_some(session.id)));
        self.locks.wake_waiters();
    }

    /// Call it for each heartbeat. If it returns a reply, the update must not be applied. Cancel-safe.
    pub(super) async fn note_contact(
        self: &Arc<Self>,
        session: &Arc<Session>,
        lease: &Arc<Lease>,
        presence: Presence,
    ) -> MetaResult<Option<Renewal>> {
        let advance = |pause: &mut Pause| {
            // An eviction that has begun must not wait for a new lease.
            self.admits(session)?;
            if matches!(pause.phase, Phase::Marking | Phase::Unmarking) {
                return Ok(Contact::Wait);
            }

            lease.end_silence(pause);
            if pause.phase == Phase::Present {
                pause.may_linger = presence.may_linger;
                return Ok(Contact::Renew);
            }

            let is_informed = pause.phase == Phase::Returning && presence.resumes == pause.number;
            pause.phase = if is_informed { Phase::Unmarking } else { Phase::Returning };
            Ok::<_, MetaError>(if is_informed { Contact::Unmark } else { Contact::Inform(Box::new(pause.news(lease.commands.last()))) })
        };

        loop {
            match lease.pause.tell(advance)? {
                Contact::Renew => return Ok(None),
                Contact::Inform(news) => return Ok(Some(*news)),
                Contact::Unmark => drop(self.runtime.spawn(self.clone().unmark(session.clone(), lease.clone()))),
                Contact::Wait => {}
            }

            tokio::select! {
                biased;
                () = self.until_deposed() => {}
                () = session.ended() => {}
                () = lease.pause.until(|pause| (!matches!(pause.phase, Phase::Marking | Phase::Unmarking)).then_some(())) => {}
            }
        }
    }

    async fn unmark(self: Arc<Self>, session: Arc<Session>, lease: Arc<Lease>) {
        let committed = self.propose_own(Command::ChangeLease { session: session.id, change: LeaseChange::Resume }).await;
        if committed.is_err() {
            // The mark may be gone, so nothing more may be revoked.
            return self.evict_in_background(session, Cause::new("the end of its pause could not be recorded"));
        }

        failpoint::reached("meta.resumed");
        tracing::info!(session = %session.id, client = %session.client, "a lingering session has resumed");
        self.lingering.tell(|sessions| sessions.remove(&session.id));
        lease.pause.tell(|pause| {
            (pause.revoked, pause.lost, pause.reprieve, pause.files_at_risk) = Default::default();
            pause.phase = Phase::Present;
        });
    }

    /// Answers a callback in the mount's place whenever that lingers, if it concerns only a read delegation or a loss elsewhere.
    /// Any other callback stays open until the mount returns, or until a waiting request displaces it.
    pub(crate) async fn stand_in(
        self: &Arc<Self>,
        session: &Arc<Session>,
        (ino, stamp): (InodeId, u64),
        loss: Option<LostWrites>,
    ) -> Infallible {
        let Some(lease) = &session.lease else { std::future::pending().await };
        let asked = Instant::now();

        let mut seen = 0;
        loop {
            seen = lease.pause.until(|pause| (pause.phase == Phase::Lingering && pause.number > seen).then_some(pause.number)).await;

            let is_answered = match &loss {
                Some(loss) => self.postpone_loss(session, lease, loss, asked),
                None => ino != holdfast_meta_client::remote::wire::NO_INODE && self.revoke(session, lease, ino, stamp),
            };
            if is_answered {
                lease.recalls.answered(ino, stamp, Glimpsed::Returned);
            }
        }
    }

    /// False if the session keeps the delegation, because it may have changes under it or has returned.
    fn revoke(self: &Arc<Self>, session: &Arc<Session>, lease: &Lease, ino: InodeId, stamp: u64) -> bool {
        let row = self.grants.lock().table().row(ino);
        if row.hold(session.id).is_some_and(|hold| hold.stamp == stamp && hold.using != Using::Read) {
            return false;
        }

        lease.pause.tell(|pause| {
            let is_possible = pause.revoke(ino, stamp, self.config.listed_revocations_max, self.config.level.get());
            if is_possible {
                failpoint::reached("meta.revoked");
            } else if pause.phase == Phase::Lingering {
                self.evict_in_background(session.clone(), Cause::new("it has missed too many revocations").at(ino));
            }
            is_possible
        })
    }

    /// Takes the read delegations of lingering sessions that keep `writer` from `inos`. Such a session cannot follow a hint.
    pub(crate) fn revoke_for_guess(&self, writer: &Session, inos: &[InodeId]) {
        if !self.has_lingering() {
            return;
        }

        // Guesses leave room in the list for the changes that programs make.
        let count_max = self.config.listed_revocations_max / 8 * 7;
        for &ino in inos {
            let holds = self.grants.lock().table().holds_to_hint(ino, writer.id, Using::Write);
            for hold in holds.filter(|hold| hold.using == Using::Read) {
                let Some((_, lease)) = self.leased_by_id(hold.session) else { continue };

                // No callback guards the hold, so the table stays locked from the check to the removal.
                let mut rows = self.grants.lock();
                let is_unchanged = rows.table().row(ino).hold(hold.session) == Some(&hold);
                if is_unchanged && lease.pause.tell(|pause| pause.revoke(ino, hold.stamp, count_max, self.config.level.get())) {
                    failpoint::reached("meta.revoked_for_guess");
                    rows.answered(ino, hold.session, hold.stamp, None);
                }
            }
        }
    }

    /// Keeps a report for the mount's return. A mount whose programs may be using one of the files is evicted instead.
    fn postpone_loss(self: &Arc<Self>, session: &Arc<Session>, lease: &Lease, loss: &LostWrites, asked: Instant) -> bool {
        let is_affected = match &loss.files {
            Some(files) => {
                files.iter().any(|ino| self.opens.holders(*ino).contains(&session.id) || self.locks.is_locked_by(session.id, *ino))
            }
            None => !session.writes.all().is_empty() || self.locks.has_any(session.id),
        };

        lease.pause.tell(|pause| {
            if pause.phase != Phase::Lingering {
                return false;
            }
            if is_affected || pause.lost_files() + loss.files.as_ref().map_or(0, Vec::len) > FILES_MAX {
                let reason =
                    if is_affected { "it uses a file whose writes another mount has lost" } else { "it has missed too many loss reports" };
                self.evict_in_background(session.clone(), Cause::new(reason));
                return false;
            }

            pause.lost.push((loss.clone(), asked));
            true
        })
    }
}

/// The report that a callback carries.
pub(crate) fn loss_of(callback: &Callback) -> Option<LostWrites> {
    if let Callback::WritesLost { loss, .. } = callback { Some(loss.clone()) } else { None }
}
