//! The view that a member's tasks share, and its channels to the other members. No lock here is held across I/O.

use super::Group;
use super::batching::Batching;
use super::rejoin::Rejoin;
use super::view::View;
use super::wire::{Envelope, Reply, Request};
use crate::Leadership;
use crate::raft::types::Membership;
use crate::raft::{Config, record};
use bytes::Bytes;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::cluster::{NodeId, Term};
use holdfast_objstore_rpc::{Channel, Error, Message, Service, Target};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::Notify;

/// Timeouts grow by this much for each byte, which allows for a link of 0.5 MB/s.
const MICROS_PER_BYTE: u64 = 2;

/// Each lane has its own connection, so entries and images never delay a heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Control,
    /// The follower receives them on the thread of its log, which saves it two thread changes.
    Entries,
    /// The same, on the leader's runtime for batches.
    Batches,
    Images,
}

pub struct Peers {
    pub node: u64,
    address: String,
    pub group: Group,
    clock: Arc<dyn Clock>,
    view: Mutex<View>,
    pub leadership: Told<Leadership>,
    /// Notified after every update of the view.
    pub updated: Notify,
    /// Entries below this index are purged, or about to be.
    pub retained_from: AtomicU64,
    /// The number of the next image transfer.
    pub next_transfer: AtomicU64,
    /// Members that get or got an image and have not caught up yet, with the last index that each should have.
    pub catching_up: Mutex<BTreeMap<u64, u64>>,
    pub batching: Batching,
    channels: Mutex<BTreeMap<(u64, Lane), (String, Arc<dyn Channel>)>>,
}

impl Peers {
    pub fn new(config: &Config, group: Group, clock: Arc<dyn Clock>, vote: Term, members: Membership) -> Arc<Self> {
        let mut view = View::new(config.node, config.address.clone(), vote, members, clock.boot_ns());
        view.rejoin = group.rejoining.then_some(Rejoin::AwaitingBarrier);
        Arc::new(Self {
            node: config.node,
            address: config.address.clone(),
            group,
            view: Mutex::new(view),
            clock,
            leadership: Told::default(),
            updated: Notify::new(),
            retained_from: AtomicU64::new(0),
            next_transfer: AtomicU64::new(0),
            catching_up: Mutex::default(),
            batching: Batching::default(),
            channels: Mutex::default(),
        })
    }

    /// Calls `read` with the view and the current time.
    pub fn read<T>(&self, read: impl FnOnce(&View, u64) -> T) -> T {
        let view = self.view.lock();
        read(&view, self.clock.boot_ns())
    }

    /// Changes the view and publishes the resulting leadership.
    pub fn update<T>(&self, change: impl FnOnce(&mut View, u64) -> T) -> T {
        let mut view = self.view.lock();
        let now = self.clock.boot_ns();
        let result = change(&mut view, now);
        let leadership = view.leadership(now);
        if leadership != self.leadership.get() {
            self.leadership.tell(|published| *published = leadership);
        }
        drop(view);
        self.updated.notify_waiters();
        result
    }

    pub fn close_channels_outside(&self, members: &Membership) {
        self.channels.lock().retain(|(node, _), _| members.get_node(node).is_some());
    }

    /// Sends a small request from the heartbeat runtime, which therefore owns the connection. Dropping the result cancels nothing.
    pub fn control(
        self: &Arc<Self>,
        to: u64,
        term: Term,
        request: Request,
        timeout: Duration,
    ) -> impl Future<Output = Option<Reply>> + use<> {
        let this = self.clone();
        let call = self.group.heartbeats.spawn(async move { this.call(to, term, request, Bytes::new(), timeout).await });
        async { call.await.ok()?.ok() }
    }

    /// A lone entry leaves from the calling thread, because its client would wait for two changes of thread.
    /// Dropping the result may cancel nothing.
    pub async fn append(self: &Arc<Self>, to: u64, term: Term, request: Request, timeout: Duration) -> Result<Reply, Error> {
        let is_batch = matches!(&request, Request::Append { entries, .. } if entries.len() > 1);
        let Some(runtime) = self.group.batches.as_ref().filter(|_| is_batch) else {
            return self.call(to, term, request, Bytes::new(), timeout).await;
        };

        failpoint::reached("raft.batch_handed_off");
        let this = self.clone();
        let call = runtime.spawn(async move { this.call_on(Lane::Batches, to, term, request, Bytes::new(), timeout).await });
        call.await.unwrap_or_else(|_| Err(Error::OutcomeUnknown("the thread for appends has stopped".into())))
    }

    pub async fn call(&self, to: u64, term: Term, request: Request, body: Bytes, timeout: Duration) -> Result<Reply, Error> {
        let lane = match request {
            Request::Append { .. } => Lane::Entries,
            Request::Image { .. } => Lane::Images,
            _ => Lane::Control,
        };
        self.call_on(lane, to, term, request, body, timeout).await
    }

    async fn call_on(&self, lane: Lane, to: u64, term: Term, request: Request, body: Bytes, timeout: Duration) -> Result<Reply, Error> {
        let head = Bytes::from(record::encode(&Envelope { term, address: self.address.clone(), request }));
        let timeout = timeout + Duration::from_micros(MICROS_PER_BYTE * (head.len() + body.len()) as u64);
        let reply = self.channel(to, lane)?.call(Message::from_parts(head, body), timeout).await?;
        match record::decode(&reply.head, "Raft reply").map_err(Error::OutcomeUnknown)? {
            Reply::Higher(higher) if higher <= term => Err(Error::OutcomeUnknown("the reply names no later term".into())),
            reply => Ok(reply),
        }
    }

    fn channel(&self, to: u64, lane: Lane) -> Result<Arc<dyn Channel>, Error> {
        let address = self.read(|view, _| view.address(to).filter(|address| !address.is_empty()).cloned());
        let address = address.ok_or_else(|| Error::Unreachable(format!("node {to} has no address")))?;
        let mut channels = self.channels.lock();
        if let Some((_, channel)) = channels.get(&(to, lane)).filter(|(known, _)| *known == address) {
            return Ok(channel.clone());
        }
        let service = if matches!(lane, Lane::Entries | Lane::Batches) { Service::Entries } else { Service::Raft };
        let channel = self.group.network.channel(Target { address: address.clone(), node: Some(NodeId(to)) }, service);
        channels.insert((to, lane), (address, channel.clone()));
        Ok(channel)
    }
}
