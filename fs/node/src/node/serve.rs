//! The server side of `Service::Cluster`, and the check of every peer against the map.

use super::Node;
use super::upgrade::known_level;
use crate::link::OTHER_HISTORY;
use crate::wire::{Call, Reply, Request, Response, Testimony, WATCH_WAIT, response_body};
use crate::{History, LocalOsd};
use holdfast_meta_manager::{self as manager, Error, Result};
use holdfast_objstore_base::{BoxFuture, exec};
use holdfast_objstore_client::Upkeep;
use holdfast_objstore_proto::cluster::{ClusterMap, MapVersion, NodeId};
use holdfast_objstore_proto::sentences::{NODE_REMOVED, TOKEN_EXPIRED, TOKEN_REVOKED};
use holdfast_objstore_rpc::{self as rpc, Access, Authorizer, Handler, Message, Peer};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A slow disk delays the history, and not the reply.
const STORE_WAIT: Duration = Duration::from_millis(500);

/// Why the map excludes the peer. A peer that is newer than the map is admitted, because its certificate proves that a leader did so.
pub(super) fn expulsion(map: &ClusterMap, peer: Peer) -> Option<&'static str> {
    match peer {
        Peer::Node(id) => map.is_removed(id).then_some(NODE_REMOVED),
        // After a recovery, the id of a lost token can belong to one of another kind.
        Peer::Client(token) | Peer::Scoped(token) => match map.tokens.get(&token) {
            None => map.is_revoked(token).then_some(TOKEN_REVOKED),
            Some(entry) if entry.scope().is_some() != matches!(peer, Peer::Scoped(_)) => Some(TOKEN_REVOKED),
            Some(entry) => entry.has_expired().then_some(TOKEN_EXPIRED),
        },
    }
}

/// A scoped token is served only once the map has its scope.
fn access(map: &ClusterMap, peer: Peer) -> Access {
    match (expulsion(map, peer), peer) {
        (Some(why), _) => Access::Denied(why.into()),
        (None, Peer::Scoped(token)) if map.scope_of(token).is_none() => Access::Unknown,
        (None, _) => Access::Allowed,
    }
}

/// A client gets only its own token. The others name buckets, and can be most of the map.
fn map_for(peer: Peer, map: Arc<ClusterMap>) -> Arc<ClusterMap> {
    let (Peer::Client(token) | Peer::Scoped(token)) = peer else { return map };
    let tokens = map.tokens.get(&token).map(|entry| (token, entry.clone())).into_iter().collect();
    Arc::new(ClusterMap { tokens, nodes: map.nodes.clone(), osds: map.osds.clone(), ..*map })
}

pub(super) struct Server(pub Weak<Node>);

impl Handler for Server {
    fn handle(&self, peer: Peer, request: Message) -> BoxFuture<'_, Result<Message, rpc::Error>> {
        Box::pin(async move {
            let node = self.0.upgrade().filter(|node| !node.stopping.get());
            let node = node.ok_or_else(|| rpc::Error::Unreachable("the node is shutting down".into()))?;
            let Request { known, call } = Request::decode(&request).map_err(|e| rpc::Error::Refused(e.to_string()))?;
            let reply = node.reply(peer, known, call).await;
            let leads = node.leader().map(|leader| leader.background.service.term());
            let map = Some(node.client.map()).filter(|map| map.version > known).map(|map| map_for(peer, map));
            let objects = node.leader().map_or_else(|| node.client.objects(), |leader| leader.background.packs.objects.clone());
            Response { leads, map, reply }.encode(response_body(node.client.level().get(), &objects.topology(), &request.body))
        })
    }
}

impl Node {
    /// The transport must apply this to every request.
    pub fn authorizer(&self) -> Authorizer {
        let link = Arc::downgrade(&self.client.link);
        Arc::new(move |peer, _| match link.upgrade() {
            Some(link) => access(&link.map.get(), peer),
            None => Access::Unknown,
        })
    }

    async fn testify(&self, from: NodeId, testimony: Testimony) -> History {
        let own = self.witness.history();
        match testimony {
            Testimony::Ask => {}
            Testimony::Show(history) => {
                if let Some(guard) = self.guard.lock().clone() {
                    self.data.spawn(async move { guard.hear(from, &history).await });
                }
            }
            Testimony::Store(history) => {
                let witness = self.witness.clone();
                let _ = tokio::time::timeout(STORE_WAIT, tokio::spawn(async move { witness.record(&history).await })).await;
            }
        }
        own
    }

    async fn reply(self: &Arc<Self>, peer: Peer, known: MapVersion, call: Call) -> Result<Reply> {
        let leader = self.leader().ok_or(Error::NotLeader);
        match (call, peer) {
            (Call::Probe, _) => Ok(Reply::Done),
            (_, Peer::Node(from)) if self.client.link.ignores(known, |id, _| id == from) => Err(Error::Unavailable(OTHER_HISTORY.into())),
            (watch @ (Call::Watch | Call::LongWatch), _) => {
                let service = leader?.background.service.clone();
                tokio::select! {
                    biased;
                    () = self.client.link.map.until(|map| (map.version > known).then_some(())) => {}
                    () = service.deposed() => {}
                    () = tokio::time::sleep(watch.wait()) => {}
                }
                Ok(Reply::Done)
            }
            (Call::Health, _) => {
                let leader = leader?;
                let status = self.data.spawn(exec::background(async move { leader.manager.status() })).await;
                Ok(Reply::Health(status.map_err(|e| Error::Unavailable(format!("the request was interrupted: {e}")))?.health))
            }
            (Call::Hardware, _) => self.machine.hardware().map(Reply::Admin).map_err(Error::Unavailable),
            (_, Peer::Client(_) | Peer::Scoped(_)) => Err(Error::Refused("a client token cannot administer the cluster".into())),
            (Call::History(testimony), Peer::Node(from)) => Ok(Reply::History(self.testify(from, testimony).await)),
            (Call::Permit { token, question }, _) => self.permit(leader?, token, question).await.map(Reply::Permit),
            (Call::ReserveStop, _) => Ok(Reply::Manager(manager::Answer::Obstacles(self.reserve_own_stop().await?))),
            (Call::StoreMap, _) => {
                let stored = tokio::time::timeout(WATCH_WAIT, self.stored.until(|stored| (*stored >= known).then_some(Reply::Done))).await;
                stored.map_err(|_| Error::Unavailable("the map is not stored yet".into()))
            }
            (Call::StopClaim, _) => Ok(Reply::StopClaim(self.stop_reservation.claim())),
            (Call::ProbeDisks, _) => Ok(Reply::Manager(manager::Answer::Obstacles(self.probe_disks().await))),
            (Call::Reports, _) => Ok(Reply::Reports(self.machine.osds().into_iter().map(LocalOsd::report).collect())),
            (Call::Heartbeat(heartbeat), Peer::Node(from)) if leader.is_err() => {
                self.hear_address(from, heartbeat.address).await;
                Err(Error::NotLeader)
            }
            (Call::Heartbeat(heartbeat), Peer::Node(from)) => leader?.manager.heartbeat(from, heartbeat).map(|()| Reply::Done),
            (Call::Manager(request), Peer::Node(from)) => {
                let leader = leader?;
                let node = self.clone();
                // The manager reads the metadata database, which can block.
                let answer = self.data.spawn(exec::background(async move {
                    let _no_upgrade = if matches!(request, manager::Request::Join(_)) { Some(leader.joins.read().await) } else { None };
                    match request {
                        manager::Request::CheckStop(stopping) => node.lead_stop_check(&leader, from, stopping).await,
                        manager::Request::CheckOffline(osd) => node.lead_offline_check(&leader, from, osd).await,
                        request => leader.manager.handle(from, request).await,
                    }
                }));
                answer.await.map_err(|e| Error::Unavailable(format!("the request was interrupted: {e}")))?.map(Reply::Manager)
            }
            (Call::Upgrade { level }, _) => self.lead_upgrade(leader?, known_level(level)?).await.map(|()| Reply::Done),
            (Call::LevelStep { step, level }, _) => {
                self.machine.store_level(step, known_level(level)?).await.map(|()| Reply::Done).map_err(Error::Refused)
            }
            (Call::Admin { leader_only: true, .. }, _) if leader.is_err() => Err(Error::NotLeader),
            (Call::Admin { request, .. }, _) => self.machine.admin(request).await.map(Reply::Admin).map_err(Error::Refused),
        }
    }
}
