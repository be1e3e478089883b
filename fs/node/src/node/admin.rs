//! Administration from any node. Requests go to the leader, or to a named node.

use super::Node;
use crate::link::from_rpc;
use crate::wire::{Call, Reply};
use bytes::Bytes;
use futures::future::OptionFuture;
use holdfast_meta_manager::{Admission, Answer, Change, ClusterStatus, Error, Join, Request, Result};
use holdfast_objstore_base::exec;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeId, Secret, Secrets, TokenEntry, TokenId, TokenKind};
use holdfast_objstore_rpc::Target;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// For requests that may read all metadata. The transport detects a dead peer much sooner.
pub(super) const SCAN_TIMEOUT: Duration = Duration::from_secs(3600);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const REPORTS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum To {
    Leader,
    Node(NodeId),
}

pub(super) fn unexpected<T>() -> Result<T> {
    Err(Error::Unavailable("a node sent a reply of the wrong type".into()))
}

impl Node {
    /// Runs `Machine::admin` on a node. The request is not resent once it may have run.
    pub async fn forward(&self, to: To, request: Bytes) -> Result<Bytes> {
        let call = Call::Admin { leader_only: to == To::Leader, request };
        let reply = match to {
            To::Leader => self.client.link.call_leader(call, SCAN_TIMEOUT).await?,
            To::Node(id) => self.call_node(id, call, SCAN_TIMEOUT).await?,
        };
        if let Reply::Admin(reply) = reply { Ok(reply) } else { unexpected() }
    }

    /// The leader's status, or what this node can find out without a leader.
    pub async fn status(&self) -> ClusterStatus {
        let asked = async {
            // The leader's own answer keeps its conditions, which no message carries.
            let (own, id) = (self.leader(), self.id);
            let own = own.map(|leader| self.data.spawn(exec::background(async move { leader.manager.handle(id, Request::Status).await })));
            if let Some(Ok(Ok(answer))) = OptionFuture::from(own).await { Ok(answer) } else { self.ask(Request::Status).await }
        };
        if let Ok(Ok(Answer::Status(status))) = tokio::time::timeout(STATUS_TIMEOUT, asked).await {
            return *status;
        }
        let asked: Vec<_> = self.client.map().nodes.keys().map(|id| self.reports_of(*id)).collect();
        let (mut reports, mut refusals) = (BTreeMap::new(), BTreeMap::new());
        for (id, reply) in futures::future::join_all(asked).await {
            match reply {
                Ok(Reply::Reports(found)) => _ = reports.insert(id, found),
                Err(Error::Refused(why)) => _ = refusals.insert(id, why),
                _ => {}
            }
        }
        ClusterStatus::without_leader(&self.client.map(), &reports, &refusals)
    }

    /// The leader's map.
    pub async fn current_map(&self) -> Result<Arc<ClusterMap>> {
        self.report().await.map(|()| self.client.map())
    }

    pub async fn secrets(&self) -> Result<Secrets> {
        if let Answer::Secrets(secrets) = self.ask(Request::Secrets).await? { Ok(secrets) } else { unexpected() }
    }

    /// Admits another node. The caller then issues its certificate.
    pub async fn join(&self, join: Join) -> Result<Admission> {
        if let Answer::Admitted(admission) = self.ask(Request::Join(join)).await? { Ok(admission) } else { unexpected() }
    }

    pub async fn check_client_token(&self, token: TokenId, hash: [u8; 32]) -> Result<()> {
        self.ask(Request::CheckClientToken { token, hash: Secret(hash.into()) }).await.map(drop)
    }

    /// Asks the leader, so a revocation applies at once. The inner error says why the token is refused.
    pub async fn check_admin_token(&self, token: TokenId, hash: [u8; 32]) -> Result<Result<TokenEntry, String>> {
        let request = Request::CheckAdminToken { token, hash: Secret(hash.into()) };
        if let Answer::AdminToken(verdict) = self.ask(request).await? { Ok(verdict) } else { unexpected() }
    }

    /// Registers the hash of a new token's secret. Only node tokens and admin tokens use `lifetime`.
    pub async fn create_token(&self, kind: TokenKind, name: String, lifetime: Duration, hash: [u8; 32]) -> Result<TokenId> {
        let request = Request::CreateToken { kind, name, lifetime, hash: Secret(hash.into()) };
        if let Answer::Token(id) = self.ask(request).await? { Ok(id) } else { unexpected() }
    }

    /// An id for a new local OSD. The OSD enters service once [`Machine::osds`](crate::Machine::osds) lists it.
    pub async fn reserve_osd(&self) -> Result<OsdId> {
        // An earlier reservation is handed out again unless the leader knows that it is in use.
        self.report().await?;
        if let Answer::Osd(id) = self.ask(Request::ReserveOsd).await? { Ok(id) } else { unexpected() }
    }

    /// Returns a sentence for the operator.
    pub async fn change(&self, change: Change) -> Result<String> {
        if let Answer::Changed(sentence) = self.ask(Request::Change(change)).await? { Ok(sentence) } else { unexpected() }
    }

    pub(super) async fn ask(&self, request: Request) -> Result<Answer> {
        let timeout = if matches!(request, Request::Change(_) | Request::CheckStop(_) | Request::CheckOffline(_)) {
            SCAN_TIMEOUT
        } else {
            REQUEST_TIMEOUT
        };
        if let Reply::Manager(answer) = self.client.link.call_leader(Call::Manager(request), timeout).await? {
            Ok(answer)
        } else {
            unexpected()
        }
    }

    async fn reports_of(&self, id: NodeId) -> (NodeId, Result<Reply>) {
        (id, self.call_node(id, Call::Reports, REPORTS_TIMEOUT).await)
    }

    pub(super) async fn call_node(&self, id: NodeId, call: Call, timeout: Duration) -> Result<Reply> {
        self.client.link.call(self.target_of(id)?, call, timeout).await.map_err(from_rpc)?
    }

    pub(super) fn target_of(&self, id: NodeId) -> Result<Target> {
        let address = match self.client.map().nodes.get(&id) {
            _ if id == self.id => self.address.clone(),
            Some(node) => node.address.clone(),
            None => return Err(Error::Refused(format!("there is no {id}"))),
        };
        Ok(Target { address, node: Some(id) })
    }
}
