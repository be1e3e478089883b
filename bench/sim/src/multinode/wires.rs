//! What lies in front of each node's shard service: links with a limited rate, counts of their bytes, and faults in parity and ranges.
//!
//! Each process has one full-duplex link. The messages between two processes cross in order, and share the links with others piece by piece.
//! Only the bodies of shard messages count.

use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::level::CurrentLevel;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_client::remote::wire::{Answer, CallReply, Op, Request};
use holdfast_objstore_rpc::{Caller, Channel, Error, Handler, Message, Network, Peer, Service, Target};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

const PIECE_BYTES: usize = 64 << 10;

/// What a node does with the requests for parity and for its sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParityFault {
    /// It serves them. The caller waits for [`Wires::parity_requested`], and then strikes.
    Watched,
    Declines,
    /// Before it serves a request.
    StallsBefore(Duration),
    /// Before it replies.
    StallsAfter(Duration),
    /// In the shards that it hands to other nodes.
    FlipsABit,
    CutsShort,
}

/// The body bytes that have crossed a link.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    pub sent_bytes: u64,
    pub received_bytes: u64,
}

#[derive(Default)]
struct Link {
    bytes_per_second: Option<u64>,
    sending_until: Option<Instant>,
    receiving_until: Option<Instant>,
    traffic: Traffic,
    /// The bodies of the replies that its node has made, and that have not crossed yet.
    unsent_reply_bytes: u64,
    unsent_reply_bytes_max: u64,
}

/// Processes are named by their addresses.
#[derive(Default)]
pub struct Wires {
    links: Mutex<BTreeMap<String, Link>>,
    turns: Mutex<BTreeMap<(String, String), Arc<tokio::sync::Mutex<()>>>>,
    faults: Mutex<BTreeMap<String, ParityFault>>,
    /// The requests that have met a fault at each node.
    hits: Told<BTreeMap<String, u64>>,
    range_misses_left: Mutex<u64>,
}

/// Reserves the next free time of one direction, and returns its end.
fn occupy(until: &mut Option<Instant>, bytes_per_second: Option<u64>, from: Instant, bytes: usize) -> Instant {
    let Some(rate) = bytes_per_second else { return from };
    *until.insert(until.map_or(from, |until| until.max(from)) + Duration::from_secs_f64(bytes as f64 / rate as f64))
}

impl Wires {
    pub fn limit(&self, address: &str, bytes_per_second: u64) {
        self.links.lock().entry(address.into()).or_default().bytes_per_second = Some(bytes_per_second);
    }

    pub fn traffic(&self, address: &str) -> Traffic {
        self.links.lock().get(address).map(|link| link.traffic).unwrap_or_default()
    }

    pub fn unsent_reply_bytes_max(&self, address: &str) -> u64 {
        self.links.lock().get(address).map_or(0, |link| link.unsent_reply_bytes_max)
    }

    fn count_unsent_reply(&self, address: &str, change_bytes: i64) {
        let mut links = self.links.lock();
        let link = links.entry(address.into()).or_default();
        link.unsent_reply_bytes = link.unsent_reply_bytes.saturating_add_signed(change_bytes);
        link.unsent_reply_bytes_max = link.unsent_reply_bytes_max.max(link.unsent_reply_bytes);
    }

    pub fn set_parity_fault(&self, node: &str, fault: Option<ParityFault>) {
        match fault {
            Some(fault) => self.faults.lock().insert(node.into(), fault),
            None => self.faults.lock().remove(node),
        };
    }

    /// Completes when the next request meets the node's fault.
    pub async fn parity_requested(&self, node: &str) {
        let before = self.hits.get().get(node).copied();
        self.hits.until(|hits| (hits.get(node).copied() != before).then_some(())).await
    }

    /// The next requests for ranges each miss their first shard, as after a read error that does not repeat.
    pub fn miss_ranges(&self, requests: u64) {
        *self.range_misses_left.lock() = requests;
    }

    /// `None` if the request stays as it is.
    fn with_missing_shard(&self, request: &Message) -> Option<Message> {
        let mut misses_left = self.range_misses_left.lock();
        let fewer = misses_left.checked_sub(1)?;
        let Ok(Request::Call { term, osd, op: Op::GetRanges(mut wanted) }) = request.value() else { return None };

        *misses_left = fewer;
        wanted.first_mut()?.key.stripe.counter = u32::MAX.into();
        Message::new(&Request::Call { term, osd, op: Op::GetRanges(wanted) }, Bytes::new()).ok()
    }

    /// The network of the node at `address`.
    pub(super) fn around(self: &Arc<Self>, address: &str, inner: Arc<dyn Network>) -> Arc<dyn Network> {
        Arc::new(Wired { wires: self.clone(), address: address.into(), inner })
    }

    async fn carry(&self, from: &str, to: &str, bytes: usize) {
        if from == to || bytes == 0 {
            return;
        }

        let is_limited = {
            let mut links = self.links.lock();
            links.entry(from.into()).or_default().traffic.sent_bytes += bytes as u64;
            links.entry(to.into()).or_default().traffic.received_bytes += bytes as u64;
            links[from].bytes_per_second.or(links[to].bytes_per_second).is_some()
        };
        if !is_limited {
            return;
        }

        let turn = self.turns.lock().entry((from.into(), to.into())).or_default().clone();
        let _turn = turn.lock().await;
        // The timer rounds up to milliseconds, so the exact time is carried along.
        let mut at = Instant::now();
        for start in (0..bytes).step_by(PIECE_BYTES) {
            at = self.carry_piece(from, to, at, PIECE_BYTES.min(bytes - start));
            sleep_until(at).await;
        }
    }

    fn carry_piece(&self, from: &str, to: &str, at: Instant, bytes: usize) -> Instant {
        let mut links = self.links.lock();
        let sender = links.get_mut(from).expect("its traffic was counted");
        let sent = occupy(&mut sender.sending_until, sender.bytes_per_second, at, bytes);
        let receiver = links.get_mut(to).expect("its traffic was counted");
        sent.max(occupy(&mut receiver.receiving_until, receiver.bytes_per_second, at, bytes))
    }
}

struct Wired<T> {
    wires: Arc<Wires>,
    address: String,
    inner: T,
}

impl Network for Wired<Arc<dyn Network>> {
    fn channel(&self, target: Target, service: Service) -> Arc<dyn Channel> {
        self.inner.channel(target, service)
    }

    fn serve(&self, service: Service, inner: Arc<dyn Handler>) {
        match service {
            Service::Shard => {
                self.inner.serve(service, Arc::new(Wired { wires: self.wires.clone(), address: self.address.clone(), inner }))
            }
            _ => self.inner.serve(service, inner),
        }
    }

    fn level(&self) -> &CurrentLevel {
        self.inner.level()
    }
}

impl Handler for Wired<Arc<dyn Handler>> {
    fn handle(&self, peer: Peer, request: Message) -> BoxFuture<'_, Result<Message, Error>> {
        Box::pin(async move {
            let caller = Caller::current();
            let from = caller.address.as_deref().unwrap_or(&self.address);
            self.wires.carry(from, &self.address, request.body.len()).await;

            let request = self.wires.with_missing_shard(&request).unwrap_or(request);
            let fault = self.wires.faults.lock().get(&self.address).copied();
            let reply = match fault {
                Some(fault) => self.misbehave(fault, peer, request).await?,
                None => self.inner.handle(peer, request).await?,
            };

            self.wires.count_unsent_reply(&self.address, reply.body.len() as i64);
            self.wires.carry(&self.address, from, reply.body.len()).await;
            self.wires.count_unsent_reply(&self.address, -(reply.body.len() as i64));
            Ok(reply)
        })
    }
}

impl Wired<Arc<dyn Handler>> {
    async fn misbehave(&self, fault: ParityFault, peer: Peer, request: Message) -> Result<Message, Error> {
        let Ok(Request::Call { osd, op: Op::PutParity(_) | Op::TakeKept { .. }, .. }) = request.value() else {
            return self.inner.handle(peer, request).await;
        };
        self.wires.hits.tell(|hits| *hits.entry(self.address.clone()).or_default() += 1);

        if fault == ParityFault::Declines {
            // A harmless request supplies the OSD's status.
            let harmless = Message::new(&Request::Call { term: None, osd, op: Op::Echo { reply_bytes: 0 } }, Bytes::new())?;
            let reply: CallReply = self.inner.handle(peer, harmless).await?.value()?;
            return Message::new(&CallReply { result: Ok(Answer::Declined), ..reply }, Bytes::new());
        }

        if let ParityFault::StallsBefore(time) = fault {
            sleep(time).await;
        }
        let mut reply = self.inner.handle(peer, request).await?;
        match fault {
            ParityFault::StallsAfter(time) => sleep(time).await,
            ParityFault::CutsShort => reply.body.truncate(reply.body.len() / 2),
            ParityFault::FlipsABit if !reply.body.is_empty() => {
                let mut body = reply.body.to_vec();
                body[reply.body.len() / 3] ^= 1;
                reply.body = body.into();
            }
            _ => {}
        }
        Ok(reply)
    }
}
