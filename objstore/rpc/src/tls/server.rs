//! The serving side of one authenticated connection.
//!
//! Shard requests run within the connection's task. One turn reads a request, starts its disk call, and sends the replies that are ready.

use super::frame::{self, Frame, Header, Kind, Reader};
use super::window::{Credit, Window};
use super::{BATCH_FRAMES_MAX, Metrics, PING_INTERVAL, Shared, Stream, run_handler};
use crate::dispatch::{self, Route};
use crate::{Caller, Error, Message, Peer, Service};
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_base::{exec, request};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::unconstrained;

struct Connection {
    shared: Arc<Shared>,
    peer: Peer,
    caller: Arc<Caller>,
    service: Service,
    window: Window,
    replies: mpsc::Sender<Frame>,
    /// They become tasks of their own if the connection ends first.
    running: Mutex<FuturesUnordered<Detach<()>>>,
}

pub(super) async fn run(shared: Arc<Shared>, stream: Stream, peer: Peer, caller: Arc<Caller>, service: Service) {
    let metrics = &shared.metrics;
    let _open = metrics.open_connection();
    let (reader, writer) = tokio::io::split(stream);
    let (replies, queue) = mpsc::channel(BATCH_FRAMES_MAX);
    let window = Window::for_connection(service);
    let connection = Connection { shared: shared.clone(), peer, caller, service, window, replies, running: Mutex::default() };
    // Only the reader is subject to the task's budget, which bounds the work of a turn. It would otherwise starve the other two.
    let result = tokio::select! {
        biased;
        result = connection.receive_requests(Reader::new(reader, metrics.received_bytes.clone())) => result,
        result = unconstrained(connection.run_requests()) => result,
        result = unconstrained(send_replies(writer, queue, metrics)) => result,
    };
    match result {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => tracing::warn!("closed a connection from {peer}: {error}"),
        result => tracing::debug!(%peer, ?service, ?result, "connection closed"),
    }
}

impl Connection {
    async fn receive_requests(&self, mut reader: Reader<ReadHalf<Stream>>) -> io::Result<()> {
        loop {
            let header = reader.header().await?;
            if header.kind != Kind::Request {
                return Err(frame::violation(format!("expected a request, got a {:?} frame", header.kind)));
            }
            if header.payload_bytes() < frame::BULK_BYTES_MIN {
                exec::note_small_request();
            }

            // A caller that does not read its replies gets no more requests started. This wait depends on no handler.
            let Ok(slot) = self.replies.reserve().await else { return Ok(()) };
            match self.admit(header) {
                Ok((route, credit)) => {
                    drop(slot);
                    self.start(route, credit, header.id, reader.payload(header).await?);
                }
                Err(error) => {
                    self.shared.metrics.requests_rejected.inc();
                    slot.send(Frame::reply(header.id, Err(error)));
                    reader.skip(header).await?;
                }
            }

            frame::yield_after(header.payload_bytes()).await;
        }
    }

    /// Never returns. It must be polled after each poll of the reader, because a new request wakes nobody.
    fn run_requests(&self) -> impl Future<Output = io::Result<()>> {
        poll_fn(|cx| {
            let mut running = self.running.lock();
            while let Poll::Ready(Some(())) = running.poll_next_unpin(cx) {}
            Poll::Pending
        })
    }

    fn admit(&self, header: Header) -> Result<(Route, Credit), Error> {
        let route = self.shared.router.admit(self.peer, &self.caller.release, self.service)?;
        dispatch::check_request_size(header.payload_bytes())?;
        let credit = self.window.try_acquire(header.payload_bytes());
        Ok((route, credit.ok_or_else(|| Error::Unreachable("too many unanswered requests on this connection".into()))?))
    }

    fn start(&self, route: Route, credit: Credit, id: u64, request: Message) {
        let (shared, peer, service, replies) = (self.shared.clone(), self.peer, self.service, self.replies.clone());
        let caller = self.caller.clone();
        shared.metrics.requests.inc();
        let elsewhere = (service != Service::Shard && shared.call_threads(service).is_none()).then(|| route.runtime.clone());
        let handling = request::scope(frame::request_of(id), async move {
            // The peer may have been revoked while its payload was arriving.
            let outcome = match shared.router.authorize(peer, service) {
                Ok(()) => run_handler(&route, peer, caller, request).await,
                Err(error) => Err(error),
            };
            if let Ok(slot) = replies.reserve().await {
                // The caller reuses the credit as soon as it has the reply.
                drop(credit);
                slot.send(Frame::reply(id, outcome));
            }
        });
        match elsewhere {
            Some(runtime) => drop(runtime.spawn(handling)),
            None => self.running.lock().push(Detach::new(&Handle::current(), handling)),
        }
    }
}

async fn send_replies(mut writer: WriteHalf<Stream>, mut queue: mpsc::Receiver<Frame>, metrics: &Metrics) -> io::Result<()> {
    let mut frames = Vec::new();
    loop {
        match tokio::time::timeout(PING_INTERVAL, queue.recv_many(&mut frames, BATCH_FRAMES_MAX)).await {
            Ok(0) => return Ok(()),
            Ok(_) => {}
            Err(_) => frames.push(Frame::new(Kind::Ping, 0, Message::default())),
        }
        metrics.count_batch(frame::write(&mut writer, &mut frames).await?);
    }
}
