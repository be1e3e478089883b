//! The calling side of one connection.
//!
//! One task owns the stream, so a cancelled call neither interrupts the handshake nor leaves half a frame.

use super::frame::{self, Frame, Kind, Reader};
use super::window::Credit;
use super::{BATCH_FRAMES_MAX, Metrics, PING_INTERVAL, Shared, Stream, config, dial, greeting};
use crate::dispatch::{self, Outcome};
use crate::{Error, Message, Peer, Release, Service, Target};
use holdfast_objstore_base::request::{self, RequestId};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

/// A server that sends nothing for this many ping intervals is considered dead.
const SILENT_INTERVALS_MAX: u32 = 5;

/// An unanswered call. It keeps its credit after the caller gives up, because the server still runs it.
struct Waiter {
    reply: oneshot::Sender<Outcome>,
    request: Option<RequestId>,
    _credit: Credit,
}

type Queue = mpsc::UnboundedReceiver<(Message, Waiter)>;
type Pending = Mutex<HashMap<u64, Waiter>>;

/// Dropping it closes the connection.
pub struct Connection {
    pub start: Instant,
    address: String,
    /// Bounded by the window.
    queue: mpsc::UnboundedSender<(Message, Waiter)>,
    handshake: watch::Receiver<Option<Result<Arc<Release>, Error>>>,
}

impl Connection {
    /// Connects in the background, at `start`.
    pub(super) fn open(shared: Arc<Shared>, target: Target, service: Service, start: Instant) -> Self {
        let (queue, mut calls) = mpsc::unbounded_channel();
        let (report, handshake) = watch::channel(None);
        let address = target.address.clone();

        tokio::spawn(async move {
            sleep_until(start).await;
            let result = tokio::select! {
                result = connect(&shared, &target, service) => result,
                () = report.closed() => return,
            };

            match result {
                Ok((stream, release)) => {
                    report.send_replace(Some(Ok(Arc::new(release))));
                    let is_uplink = service == Service::Shard && !matches!(shared.router.identity, Peer::Node(_));
                    let _watched = is_uplink.then(|| shared.uplink.watch(stream.get_ref().0.get_ref()));
                    run(stream, calls, &target.address, &shared.metrics).await;
                }
                Err(error) => {
                    tracing::debug!(?service, %error, "connection attempt failed");
                    shared.metrics.connect_errors.inc();
                    calls.close();
                    report.send_replace(Some(Err(error)));
                }
            }
        });
        Self { start, address, queue, handshake }
    }

    pub fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    /// Returns the server's release.
    pub async fn established(&self) -> Result<Arc<Release>, Error> {
        if let Some(result) = &*self.handshake.borrow() {
            return result.clone();
        }
        let result = self.handshake.clone().wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
        result.unwrap_or_else(|| Err(Error::Unreachable(self.lost())))
    }

    pub async fn call(&self, request: Message, credit: Credit) -> Outcome {
        let (reply, outcome) = oneshot::channel();
        self.queue
            .send((request, Waiter { reply, request: request::current(), _credit: credit }))
            .map_err(|_| Error::Unreachable(self.lost()))?;
        outcome.await.unwrap_or_else(|_| Err(Error::OutcomeUnknown(self.lost())))
    }

    fn lost(&self) -> String {
        format!("lost the connection to {}", self.address)
    }
}

async fn connect(shared: &Shared, target: &Target, service: Service) -> Result<(Stream, Release), Error> {
    let (address, cluster) = (&target.address, shared.cluster);
    let failed = |error: io::Error| dial::connect_error(address, cluster, &error);
    let mut stream = dial::dial(address, cluster, shared.client_config.clone(), true).await.map_err(failed)?;
    let server = config::peer(cluster, &stream).ok_or_else(|| Error::Refused(format!("the certificate of {address} names no node")))?;
    dispatch::check_target(target, server)?;
    let greet = async {
        // Otherwise the kernel would keep sending the requests of a closed connection when a partition heals.
        let socket = socket2::SockRef::from(stream.get_ref().0.get_ref());
        socket.set_linger(Some(Duration::ZERO))?;
        // Pings can keep arriving while lost requests wait for a retransmission, whose delay doubles up to two minutes.
        socket.set_tcp_user_timeout(Some(PING_INTERVAL * SILENT_INTERVALS_MAX))?;
        greeting::send(&mut stream, service).await
    };
    let release = dial::step(greet).await.map_err(failed)??;
    Ok((stream, release))
}

async fn run(stream: Stream, mut calls: Queue, address: &str, metrics: &Metrics) {
    let _open = metrics.open_connection();
    let (reader, writer) = tokio::io::split(stream);
    let reader = Reader::new(reader, metrics.received_bytes.clone());
    let progress = reader.progress.clone();
    let pending = Pending::default();
    let result = tokio::select! {
        result = send_requests(writer, &mut calls, &pending, metrics) => result,
        result = receive_replies(reader, &pending) => result,
        () = silence(&progress) => Err(io::Error::other("the peer stopped responding")),
    };
    let Err(error) = result else { return };
    let reason = format!("lost the connection to {address}: {}", dial::describe(&error));
    tracing::debug!("{reason}");
    metrics.connections_lost.inc();
    calls.close();
    for waiter in pending.into_inner().into_values() {
        let _ = waiter.reply.send(Err(Error::OutcomeUnknown(reason.clone())));
    }
    while let Some((_, waiter)) = calls.recv().await {
        let _ = waiter.reply.send(Err(Error::Unreachable(reason.clone())));
    }
}

async fn send_requests(mut writer: WriteHalf<Stream>, calls: &mut Queue, pending: &Pending, metrics: &Metrics) -> io::Result<()> {
    let (mut batch, mut frames, mut serial) = (Vec::new(), Vec::new(), 0u16);
    while calls.recv_many(&mut batch, BATCH_FRAMES_MAX).await > 0 {
        for (request, waiter) in batch.drain(..).filter(|(_, waiter)| !waiter.reply.is_closed()) {
            let mut pending = pending.lock();
            // The window admits far fewer calls than there are serial numbers. The id 0 belongs to the greeting.
            let id = loop {
                serial = serial.checked_add(1).unwrap_or(1);
                let id = frame::call_id(waiter.request, serial);
                if !pending.contains_key(&id) {
                    break id;
                }
            };
            pending.insert(id, waiter);
            frames.push(Frame::new(Kind::Request, id, request));
        }
        metrics.count_batch(frame::write(&mut writer, &mut frames).await?);
    }
    Ok(())
}

async fn receive_replies(mut reader: Reader<ReadHalf<Stream>>, pending: &Pending) -> io::Result<()> {
    loop {
        let (id, outcome) = reader.reply().await?;
        let bytes = outcome.as_ref().map_or(0, dispatch::size);
        let Waiter { reply, .. } = pending.lock().remove(&id).ok_or_else(|| frame::violation(format!("a reply to unknown call {id}")))?;
        let _ = reply.send(outcome);
        frame::yield_after(bytes).await;
    }
}

/// Returns when the server has gone silent. It counts intervals instead of elapsed time, so a stall of this process counts only once.
async fn silence(progress: &Counter) {
    let mut silent = 0;
    while silent < SILENT_INTERVALS_MAX {
        let before = progress.get();
        sleep(PING_INTERVAL).await;
        silent = if progress.get() == before { silent + 1 } else { 0 };
    }
}
