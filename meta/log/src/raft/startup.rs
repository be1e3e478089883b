//! What startup does about the stored membership: refusing a log that may have gone back, and forced recovery.
//!
//! The upper 32 bits of a term number are its generation. A forced recovery begins a new generation, so its terms exceed any that
//! the lost majority can have reached, and members can tell which side of the recovery a message comes from.

use super::mirror::OnDoubt;
use super::record::{self, Entries, StoredEntry, StoredVote, Tail, kind};
use super::types::{Command, Membership, Payload, RaftEntry, candidate_vote, generation, id, term_of};
use super::wal::{About, Done, State, Wal};
use super::{Config, failed};
use crate::{Error, Result};
use holdfast_objstore_proto::cluster::{NodeId, Term};
use openraft::BasicNode;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Generations count at least the seconds since 2020, so a later recovery wins even if it knows nothing of an earlier one.
const GENERATIONS_FROM_S: u64 = 1_577_836_800;

pub const STALE_VOTER: &str = "this node shares the metadata with other voters, so it cannot start from an older log or with --accept-stale: \
    remove it with `holdfast node remove` and join it again, or run `holdfast cluster recover` if the majority is lost";

/// The members in a state's `tail`.
pub fn members_of_tail(tail: &[u8]) -> Result<Vec<NodeId>> {
    let tail: Tail = record::decode(tail, "the log's record in the state").map_err(Error::Failed)?;
    Ok(tail.members.nodes.iter().map(|(id, _)| NodeId(*id)).collect())
}

/// The tail with which a single process continues a state from another log, whose last command has `index`.
pub fn sole_member_tail(node: u64, index: u64, now_ns: i64) -> bytes::Bytes {
    let applied = record::StoredId { term: 1, leader: node, index };
    let members = record::StoredMembers { configs: vec![vec![node]], nodes: vec![(node, String::new())] };
    record::encode(&Tail { applied, members_id: Some(applied), members, now_ns }).into()
}

pub fn applied_members(tail: Option<&Tail>) -> Result<Membership> {
    tail.map_or(Ok(Membership::default()), |tail| tail.members.to_membership().map_err(Error::Failed))
}

/// The newest membership, committed or not.
pub fn newest_members(state: &State, tail: Option<&Tail>) -> Result<Membership> {
    let logged = state.window.iter().rev().find_map(|e| if let Payload::Membership(m) = &e.payload { Some(m.clone()) } else { None });
    logged.map_or_else(|| applied_members(tail), Ok)
}

pub fn has_other_voters(members: &Membership, node: u64) -> bool {
    members.voter_ids().any(|id| id != node)
}

/// Refuses a stale start among several voters: the member could vote twice, or forget an entry that a quorum counts on.
/// The returned flag is set when a stale start goes ahead.
pub fn guard_stale_start(config: &mut Config, members: &Membership) -> Result<Arc<AtomicBool>> {
    let refuse = has_other_voters(members, config.node) && config.recover.is_none() && !config.mirrors.behind_state;
    if refuse && config.mirrors.accept_stale {
        return Err(Error::Refused(STALE_VOTER.into()));
    }
    let went_back = Arc::new(AtomicBool::new(config.mirrors.behind_state));
    let (flag, inner) = (went_back.clone(), config.mirrors.on_doubt.take());
    config.mirrors.on_doubt = Some(OnDoubt(Arc::new(move |doubt| {
        if refuse {
            return Err(STALE_VOTER.into());
        }
        flag.store(true, Ordering::Relaxed);
        inner.as_ref().map_or(Ok(()), |inner| (inner.0)(doubt))
    })));
    Ok(went_back)
}

/// Makes this node the only member, in a new generation, and thereby commits every entry in its log.
/// One record holds the membership and `config.recover`, so a crash leaves both or neither.
pub async fn force_sole_member(wal: &Arc<Wal>, config: &Config) -> Result<()> {
    let nodes = BTreeMap::from([(config.node, BasicNode::new(&config.address))]);
    let members = Membership::new(vec![[config.node].into()], nodes).map_err(failed)?;
    let by_clock = (wal.clock.wall_ns() / 1_000_000_000).saturating_sub(GENERATIONS_FROM_S);
    let (done, durable) = tokio::sync::oneshot::channel();

    let (vote, entries, about) = {
        let mut s = wal.state.lock();
        let last = s.window.last().ok_or_else(|| Error::Refused("this node has no copy of the metadata to recover from".into()))?;
        let known = term_of(s.vote.map_or(last.leader_id, |vote| vote.leader_id));
        let next = u32::try_from((generation(known) + 1).max(by_clock)).map_err(|_| failed("the clock is too far in the future"))?;
        let term = Term { number: u64::from(next) << 32, leader: config.node };

        let now_ns = s.now_ns.max(1);
        let command = config.recover.clone().map(|bytes| Payload::Normal(Command { now_ns, bytes }));
        let mut entries = Vec::new();
        for payload in command.into_iter().chain([Payload::Membership(members)]) {
            let entry = RaftEntry { log_id: id(term.number, term.leader, s.window.next_index()), payload };
            entries.push(StoredEntry::from_raft(&entry, now_ns));
            s.window.push(entry).map_err(failed)?;
        }

        (s.vote, s.committed) = (Some(candidate_vote(term)), s.window.last());
        let about = About { index_max: s.window.next_index() - 1, entries: entries.len() as u64 };
        (StoredVote::from(candidate_vote(term)), Entries { committed: s.committed.map(Into::into), entries }, about)
    };

    wal.begin(kind::VOTE, record::encode(&vote), About::default(), Done::Nobody).map_err(failed)?;
    wal.begin(kind::ENTRIES, record::encode(&entries), about, Done::Wake(done)).map_err(failed)?;
    durable.await.map_err(failed)?.map_err(failed)
}
