//! Sessions: who may change the state, and the replies kept so that a request is applied once.
//!
//! What always holds: a session that ended has no record, so whatever it sends later is refused; ids are never reused.
//! What it leaves out: leases and liveness, which need a clock; the service turns them into `Evict`.

use crate::sessions::ids;
use crate::state::fail::{Done, broken, invalid};
use crate::state::keys;
use crate::state::limits::{CLIENT_NAME_BYTES_MAX, REPLIES_MAX, REPLIES_TRIM, SESSIONS_MAX};
use crate::state::record::{Session, decode, encode, load};
use crate::state::tx::Tx;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{LeaseChange, Lingering, MetaError, Reply, Request, SessionLease, TimeNs};
use holdfast_objstore_proto::{SessionEpoch, SessionId};
use std::ops::ControlFlow;

/// The metadata service itself. Its requests are not numbered (seq 0) and not remembered: each is idempotent.
pub const SERVICE_SESSION: SessionId = SessionId(1);
/// The service's epoch, for ever.
pub const SERVICE_EPOCH: SessionEpoch = SessionEpoch(1);
/// The epoch after [`LeaseChange::Fence`]. Every session starts with epoch 1.
pub const FENCED_EPOCH: SessionEpoch = SessionEpoch(2);
/// Who sends OpenSession.
pub(crate) const NOBODY: SessionId = SessionId(0);

pub(crate) fn open(tx: &mut Tx, now: TimeNs, client: &str) -> Done<Reply> {
    if client.len() > CLIENT_NAME_BYTES_MAX {
        return invalid(format!("a client's name has at most {CLIENT_NAME_BYTES_MAX} bytes"));
    }
    let mut c = ids::counters(tx)?;
    if c.sessions >= SESSIONS_MAX {
        return invalid(format!("there are {SESSIONS_MAX} sessions already"));
    }
    let session = SessionId(c.session);
    c.session += 1;
    c.sessions += 1;
    ids::put_counters(tx, &c);
    let epoch = SessionEpoch(1);
    let record = Session { epoch, client: client.into(), opened: now, trimmed: 0, stripe_blocks: 0, inode_blocks: 0 };
    tx.put(keys::session(session), encode(&record));
    Ok(Reply::Session { session, epoch })
}

/// Opens a remote session, or finds the one that an earlier copy of the request opened.
pub(crate) fn open_leased(tx: &mut Tx, now: TimeNs, client: &str, lease: &SessionLease) -> Done<Reply> {
    let earlier = leased_sessions(tx)?.into_iter().find(|(_, l)| (l.owner, l.nonce) == (lease.owner, lease.nonce));
    if let Some((session, _)) = earlier {
        let record: Session = load(tx, &keys::session(session))?.ok_or_else(|| broken("a lease has no session"))?;
        return Ok(Reply::Session { session, epoch: record.epoch });
    }
    let reply = open(tx, now, client)?;
    if let Reply::Session { session, .. } = reply {
        tx.put(keys::lease(session), encode(lease));
    }
    Ok(reply)
}

pub(crate) fn change_lease(tx: &mut Tx, session: SessionId, change: &LeaseChange) -> Done<Reply> {
    let Some(lease) = load::<SessionLease>(tx, &keys::lease(session))? else { return Ok(Reply::Done) };
    match change {
        LeaseChange::AllowWrites => tx.put(keys::lease(session), encode(&SessionLease { scope: lease.scope.writable(), ..lease })),
        LeaseChange::Fence => {
            let record: Session = load(tx, &keys::session(session))?.ok_or_else(|| broken("a lease has no session"))?;
            tx.put(keys::session(session), encode(&Session { epoch: FENCED_EPOCH, ..record }));
        }
        LeaseChange::Linger(mark) => tx.put(keys::lingering(session), encode(mark)),
        LeaseChange::Resume => end_lingering(tx, session)?,
    }
    Ok(Reply::Done)
}

fn end_lingering(tx: &mut Tx, session: SessionId) -> Result<(), StateError> {
    if tx.get(&keys::lingering(session))?.is_some() {
        tx.delete(keys::lingering(session));
    }
    Ok(())
}

pub fn lingering_mark(kv: &dyn KvRead, session: SessionId) -> Result<Option<Lingering>, StateError> {
    load(kv, &keys::lingering(session))
}

/// The remote sessions, in order of ids.
pub fn leased_sessions(kv: &(impl KvRead + ?Sized)) -> Result<Vec<(SessionId, SessionLease)>, StateError> {
    let (from, mut rows) = (keys::family(keys::LEASE), Vec::new());
    kv.scan(&from, &keys::end_of(&from), &mut |key, value| {
        let id = keys::tail_u64(key).ok_or_else(|| broken("a lease has a malformed key"));
        rows.push(id.and_then(|id| Ok((SessionId(id), decode::<SessionLease>(value)?))));
        ControlFlow::Continue(())
    })?;
    rows.into_iter().collect()
}

/// The reply to a request that was applied and not yet acknowledged.
pub fn stored_reply(kv: &dyn KvRead, session: SessionId, seq: u64) -> Result<Option<Reply>, StateError> {
    load(kv, &keys::reply(session, seq))
}

/// Ends a session, in order or not. Idempotent.
pub(crate) fn end(tx: &mut Tx, session: SessionId) -> Done<Reply> {
    if session == SERVICE_SESSION || session == NOBODY {
        return Err(MetaError::NotPermitted.into());
    }
    if tx.get(&keys::session(session))?.is_none() {
        return Ok(Reply::Done);
    }
    tx.delete(keys::session(session));
    if tx.get(&keys::lease(session))?.is_some() {
        tx.delete(keys::lease(session));
        end_lingering(tx, session)?;
    }
    let from = keys::replies(session);
    let mut replies = Vec::new();
    tx.scan(&from, &keys::end_of(&from), &mut |k, _| {
        replies.push(k.to_vec());
        ControlFlow::Continue(())
    })?;
    replies.into_iter().for_each(|k| tx.delete(k));
    ids::forget_all(tx, session)?;
    let mut c = ids::counters(tx)?;
    c.sessions = c.sessions.saturating_sub(1);
    ids::put_counters(tx, &c);
    Ok(Reply::Done)
}

/// What the table of a session says about a request.
pub(crate) enum Seen {
    /// Apply it; then `remember` its reply.
    New,
    /// It was applied: its reply.
    Before(Reply),
}

pub(crate) fn admit(kv: &dyn KvRead, request: &Request) -> Done<Seen> {
    let session: Session = load(kv, &keys::session(request.session))?.ok_or(MetaError::Evicted)?;
    if session.epoch != request.epoch {
        return Err(MetaError::Evicted.into());
    }
    if request.session == SERVICE_SESSION {
        return Ok(Seen::New);
    }
    if request.seq == 0 || request.acked >= request.seq {
        return invalid("a request's number is above 0 and above what it acknowledges");
    }
    if request.seq <= session.trimmed {
        return invalid("the request was acknowledged before");
    }
    if request.seq > session.trimmed.max(request.acked).saturating_add(REPLIES_MAX) {
        return invalid(format!("more than {REPLIES_MAX} requests are not acknowledged"));
    }
    Ok(match load::<Reply>(kv, &keys::reply(request.session, request.seq))? {
        Some(reply) => Seen::Before(reply),
        None => Seen::New,
    })
}

/// Keeps a reply, and forgets acknowledged ones.
pub(crate) fn remember(tx: &mut Tx, request: &Request, reply: &Reply) -> Result<(), StateError> {
    if request.session == SERVICE_SESSION {
        return Ok(());
    }
    // CloseSession leaves no session to remember it.
    let Some(mut session) = load::<Session>(tx, &keys::session(request.session))? else { return Ok(()) };
    tx.put(keys::reply(request.session, request.seq), encode(reply));
    if request.acked >= session.trimmed + REPLIES_TRIM {
        let from = keys::reply(request.session, session.trimmed);
        let mut old = Vec::new();
        tx.scan(&from, &keys::reply(request.session, request.acked + 1), &mut |k, _| {
            old.push(k.to_vec());
            ControlFlow::Continue(())
        })?;
        old.into_iter().for_each(|k| tx.delete(k));
        session.trimmed = request.acked;
        tx.put(keys::session(request.session), encode(&session));
    }
    Ok(())
}
