//! Listing and changing the members. Voters change through a joint configuration, one change at a time.

use super::Local;
use super::wire::ADDRESS_BYTES_MAX;
use crate::raft::types::leader_id;
use crate::{Error, Member, MemberChange, Result};
use holdfast_objstore_proto::cluster::{NodeId, Term};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::{BasicNode, ChangeMembers};
use std::collections::BTreeSet;

/// A member counts as caught up while it lacks at most this many entries.
pub(super) const LAG_MAX: u64 = 1024;

impl Local {
    pub(super) fn members(&self) -> Vec<Member> {
        let progress = self.log.raft.metrics().borrow_watched().replication.clone().unwrap_or_default();
        let last = self.last_id().map_or(0, |id| id.index);
        self.peers.read(|view, now| {
            let member = |(&id, node): (&u64, &BasicNode)| {
                let matched = progress.get(&id).copied().flatten().map(|id| id.index);
                let condition = view.condition(id, now);
                Member {
                    node: NodeId(id),
                    address: node.addr.clone(),
                    voter: view.members().voter_ids().any(|voter| voter == id),
                    matched,
                    caught_up: condition.is_some_and(|c| !c.stalled) && matched.is_some_and(|index| index + LAG_MAX >= last),
                    tight: condition.is_some_and(|c| c.tight),
                }
            };
            view.members().nodes().map(member).collect()
        })
    }

    pub(super) async fn change_members(&self, term: Term, change: MemberChange) -> Result<()> {
        let _one_at_a_time = self.changing.lock().await;
        if !self.peers.read(|view, _| view.accepts_proposals(term)) {
            return Err(self.not_leader());
        }
        self.commit_change(term, validate(&self.members(), change).map_err(Error::Refused)?).await
    }

    /// Completes a change of voters that an earlier leader, or a cancelled call, left in its joint configuration.
    pub(super) async fn finish_joint_change(&self, term: Term) {
        let Ok(_one_at_a_time) = self.changing.try_lock() else { return };
        if let Some(Err(error)) = self.during(term, self.commit_change(term, ChangeMembers::AddVoterIds(BTreeSet::new()))).await {
            tracing::debug!(%error, "the change of voters is not complete yet");
        }
    }

    async fn commit_change(&self, term: Term, change: ChangeMembers<u64, BasicNode>) -> Result<()> {
        let in_term = Precondition::CommittedLeaderId { committed_leader_id: leader_id(term) };
        match self.log.raft.change_membership_if(change, true, [in_term]).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(e))) => Err(Error::Refused(e.to_string())),
            Err(_) => Err(Error::OutcomeUnknown),
        }
    }
}

/// Refuses a change that could leave the group without a working quorum.
fn validate(members: &[Member], change: MemberChange) -> std::result::Result<ChangeMembers<u64, BasicNode>, String> {
    let is = |node: NodeId, test: fn(&Member) -> bool| members.iter().any(|m| m.node == node && test(m));
    match change {
        MemberChange::Set { node, address } if node.0 == 0 || address.is_empty() || address.len() > ADDRESS_BYTES_MAX => {
            Err(format!("a member needs an id above 0 and an address of 1 to {ADDRESS_BYTES_MAX} bytes"))
        }
        MemberChange::Set { node, address } => Ok(ChangeMembers::SetNodes([(node.0, BasicNode::new(address))].into())),
        MemberChange::Remove(node) if is(node, |m| m.voter) => Err(format!("node {} is still a voter", node.0)),
        MemberChange::Remove(node) => Ok(ChangeMembers::RemoveNodes([node.0].into())),
        MemberChange::Voters(voters) => {
            if let Some(node) = voters.iter().find(|node| !is(**node, |m| m.voter || m.caught_up)) {
                return Err(format!("node {} has not caught up with the metadata log", node.0));
            }
            if 2 * voters.iter().filter(|node| is(**node, |m| m.caught_up)).count() <= voters.len() {
                return Err("a majority of the new voters must be up".into());
            }
            Ok(ChangeMembers::ReplaceAllVoters(voters.iter().map(|node| node.0).collect()))
        }
    }
}
