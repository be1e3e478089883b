//! A client that sends wire messages as they are given to it.

use bytes::Bytes;
use holdfast_bench_sim::multinode::{Broken, World};
use holdfast_meta_client::remote::wire::{
    Answer, Caching, Call, LeaseRequest, LockUpdate, MetaReply, MetaRequest, Notice, Opened, Relayed, Renewal, Sequence, SessionKey,
    SessionService, Update,
};
use holdfast_meta_client::{MetaError, MetaResult};
use holdfast_objstore_client::remote::wire::{self, CallReply, Op, Report, Request};
use holdfast_objstore_proto::cluster::{ClusterMap, MapVersion, NodeId, Term, TokenId};
use holdfast_objstore_proto::meta::{Command, Reply};
use holdfast_objstore_proto::{BucketId, InodeId, OsdId, SessionId, shard};
use holdfast_objstore_rpc::{Channel, Error, Message, Network, Peer, Service, Target};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub struct Raw {
    network: Arc<dyn Network>,
    channels: RefCell<BTreeMap<(String, Service), Arc<dyn Channel>>>,
    map: Arc<ClusterMap>,
    leader: String,
    follower: String,
    key: Cell<SessionKey>,
    nonce: Cell<u64>,
    updates: Cell<u64>,
    commands: Cell<u64>,
}

fn next(counter: &Cell<u64>) -> u64 {
    counter.set(counter.get() + 1);
    counter.get()
}

impl Raw {
    pub async fn connect(world: &World, token: TokenId) -> Result<Raw, Broken> {
        let (leader, (channels, key, nonce, updates, commands)) = (world.leader().await?, Default::default());
        let (network, map) = (world.network.endpoint(&format!("raw-{}", token.0), Peer::Scoped(token)), world.node(leader).client().map());
        let (leader, follower) = (World::address(leader), World::address((leader + 1) % 3));
        Ok(Raw { network, channels, map, leader, follower, key, nonce, updates, commands })
    }

    /// Turns to the leader that has replaced the former one.
    pub async fn follow(&mut self, world: &World) -> Result<(), Broken> {
        self.leader = World::address(world.leader().await?);
        let tenure = self.lease(LeaseRequest::Probe).await.value::<MetaResult<_>>().unwrap().unwrap();
        self.key.set(SessionKey { tenure, ..self.key.get() });
        self.updates.set(0);
        Ok(())
    }

    pub fn session(&self) -> SessionId {
        self.key.get().session
    }

    async fn send(&self, address: &str, service: Service, message: Result<Message, Error>) -> Result<Message, Error> {
        let connect = || self.network.channel(Target { address: address.into(), node: None }, service);
        let channel = self.channels.borrow_mut().entry((address.into(), service)).or_insert_with(connect).clone();
        // A node waits for the sources of parity.
        channel.call(message.unwrap(), Duration::from_secs(if service == Service::Shard { 60 } else { 5 })).await
    }

    async fn lease(&self, request: LeaseRequest) -> Message {
        self.send(&self.leader, Service::Lease, Message::new(&request, Bytes::new())).await.unwrap()
    }

    /// A new session replaces the former one.
    pub async fn open(&self, caching: Caching) -> MetaResult<()> {
        let request = LeaseRequest::Open { client: "raw".into(), nonce: next(&self.nonce), caching };
        let opened = self.lease(request).await.value::<MetaResult<Opened>>().unwrap()?;
        self.close().await;
        self.key.set(SessionKey { tenure: opened.tenure, session: opened.session });
        Ok(())
    }

    pub async fn close(&self) {
        self.lease(LeaseRequest::Close(self.key.get(), Default::default())).await;
    }

    pub async fn update(&self, notices: Vec<Notice>, locks: LockUpdate) -> MetaResult<Renewal> {
        let update = Update {
            number: next(&self.updates),
            notices,
            reserved_bytes: 0,
            locks,
            writes: Default::default(),
            delegated_locks: Default::default(),
            is_refused: Default::default(),
            awaits_space: Default::default(),
            presence: Default::default(),
            inline_wanted: Default::default(),
        };
        self.lease(LeaseRequest::Update(self.key.get(), update)).await.value().unwrap()
    }

    fn request(&self, call: Call) -> Result<Message, Error> {
        let seq = matches!(call, Call::Submit(_) | Call::SubmitFor(..)).then(|| next(&self.commands));
        let sequence = seq.map(|seq| Sequence { seq, acked: seq - 1, after: 0 });
        Message::new(&MetaRequest { key: self.key.get(), wait_ms: 2000, sequence, call: Arc::new(call) }, Bytes::new())
    }

    pub async fn call(&self, call: Call) -> MetaResult<Answer> {
        let reply = self.send(&self.leader, Service::Meta, self.request(call)).await.unwrap();
        reply.value::<MetaReply>().unwrap().map(|(answer, _)| answer)
    }

    pub async fn submit(&self, command: Command) -> MetaResult<Reply> {
        let Answer::Applied { reply, .. } = self.call(Call::Submit(Box::new(command))).await? else { panic!("not a command's reply") };
        Ok(reply)
    }

    /// A put carries one block of zeroes.
    pub async fn shard(&self, osd: OsdId, op: Op) -> Result<shard::Result<wire::Answer>, Error> {
        let body = if matches!(op, Op::Put { .. }) { Bytes::from_static(&[0; 4096]) } else { Bytes::new() };
        self.call_osd(osd, Message::new(&Request::Call { term: None, osd, op }, body)).await
    }

    /// A put whose bytes the node should keep for an encoder.
    pub async fn source(&self, osd: OsdId, op: Op, body: Bytes) -> Result<shard::Result<wire::Answer>, Error> {
        let sender = wire::Sender { bucket: BucketId(0), process: 1, may_decline: false, is_source: true };
        self.call_osd(osd, Message::new(&(Request::Call { term: None, osd, op }, false, Some(sender)), body)).await
    }

    async fn call_osd(&self, osd: OsdId, request: Result<Message, Error>) -> Result<shard::Result<wire::Answer>, Error> {
        let address = &self.map.nodes[&self.map.osds[&osd].node].address;
        Ok(self.send(address, Service::Shard, request).await?.value::<CallReply>().unwrap().result)
    }

    pub async fn report(&self, reports: Vec<Report>) {
        self.send(&self.follower, Service::Shard, Message::new(&Request::Probe { term: None, reports }, Bytes::new())).await.unwrap();
    }

    /// Tries another client's session, the relay, a leader's term, Raft and the cluster service. `hidden` is outside the scope.
    pub async fn check_other_services(&self, token: TokenId, foreign: SessionId, hidden: InodeId) {
        let key = SessionKey { session: foreign, ..self.key.get() };
        let update = Update {
            number: 1,
            notices: Vec::new(),
            reserved_bytes: 0,
            locks: LockUpdate::default(),
            writes: Default::default(),
            delegated_locks: Default::default(),
            is_refused: Default::default(),
            awaits_space: Default::default(),
            presence: Default::default(),
            inline_wanted: Default::default(),
        };
        let report = holdfast_meta_client::remote::wire::Report {
            host: String::new(),
            rate: Default::default(),
            missing_osds: Default::default(),
            busiest: Default::default(),
        };
        let requests = [
            LeaseRequest::Update(key, update),
            LeaseRequest::Poll { key, after: 0, is_long: Default::default() },
            LeaseRequest::Close(key, Default::default()),
            LeaseRequest::Report(key, report),
        ];
        for request in requests {
            assert_eq!(self.lease(request).await.value::<MetaResult<()>>().unwrap(), Err(MetaError::NotPermitted));
        }

        let relay = async |origin| {
            let head = Relayed { service: SessionService::Meta, timeout_ms: 2000, origin };
            self.send(&self.follower, Service::Relay, Message::new(&head, self.request(Call::Getattr(hidden)).unwrap().head)).await
        };
        assert!(matches!(relay(None).await.unwrap().value::<MetaReply>().unwrap(), Err(MetaError::Stale)));
        assert!(matches!(relay(Some(Peer::Node(NodeId::FOUNDER))).await, Err(Error::Refused(_))));

        let as_leader = Request::Call { term: Some(key.tenure.term), osd: OsdId(0), op: Op::Fence(Vec::new()) };
        assert!(matches!(self.send(&self.leader, Service::Shard, Message::new(&as_leader, Bytes::new())).await, Err(Error::Refused(_))));
        assert!(matches!(self.send(&self.leader, Service::Raft, Ok(Message::default())).await, Err(Error::Refused(_))));

        // Every call of the cluster service, with zeroes in all fields. Clients may only probe, watch, and ask for `Health` and `Hardware`.
        const HEALTH: u8 = 10;
        const LONG_WATCH: u8 = 15;
        const HARDWARE: u8 = 16;
        let mut refusals = 0;
        for variant in (2..32u8).filter(|variant| ![HEALTH, LONG_WATCH, HARDWARE].contains(variant)) {
            let request = Message::new(&(MapVersion::default(), variant, [0u8; 32]), Bytes::new());
            let Ok(response) = self.send(&self.leader, Service::Cluster, request).await else { continue };
            let (_, map, reply): (Option<Term>, Option<ClusterMap>, holdfast_fs_node::Result<()>) = response.value().unwrap();
            assert!(
                matches!(&reply, Err(holdfast_fs_node::Error::Refused(why)) if why.contains("cannot administer")),
                "{variant}: {reply:?}"
            );
            assert_eq!(Vec::from_iter(map.unwrap().tokens.into_keys()), [token]);
            refusals += 1;
        }
        assert!(refusals >= 8, "{refusals}");
    }
}
