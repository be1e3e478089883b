//! A test double that removes one safeguard from the shard handler, to show that a test detects the resulting data loss.

use super::server::LocalOsds;
use super::wire::{Answer, Asking, CallReply, Op, Request};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::shard::{ShardKey, ShardService};
use holdfast_objstore_rpc::{Appended, Error, Handler, Message, Peer};
use std::sync::Arc;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// A flush ignores its tokens.
    BlindFlush,
    /// A drop ignores its term and its versions.
    UnfencedDrop,
    /// A put that asks for a flush is answered as durable without one.
    UnflushedPut,
    /// The same, but only if the OSD already holds the shard.
    UnflushedResentPut,
}

/// Wraps a shard handler. `osds` returns the OSDs that it serves.
pub fn plant(inner: Arc<dyn Handler>, osds: impl Fn() -> Vec<Arc<dyn ShardService>> + Send + Sync + 'static, bug: Bug) -> Arc<dyn Handler> {
    Arc::new(Planted { inner, osds: Box::new(osds), bug })
}

/// Whether a shard request is a drop. Tests use this to delay drops.
pub fn is_drop(request: &Message) -> bool {
    matches!(request.value(), Ok(Request::Call { op: Op::Drop(_), .. }))
}

/// The same request without the flush of a put.
fn without_flush(request: Message) -> Result<Message, Error> {
    let (call, is_maintenance, sender, _): Asking = request.value()?;
    Message::new(&(call, is_maintenance, sender), request.body)
}

struct Planted {
    inner: Arc<dyn Handler>,
    osds: LocalOsds,
    bug: Bug,
}

impl Planted {
    fn osd(&self, id: OsdId) -> Option<Arc<dyn ShardService>> {
        (self.osds)().into_iter().find(|service| service.osd() == id)
    }

    async fn holds(&self, osd: OsdId, key: ShardKey) -> bool {
        let Some(service) = self.osd(osd) else { return false };
        service.head(key).await.is_ok()
    }

    async fn answer_before_flush(&self, peer: Peer, request: Message) -> Result<Message, Error> {
        let (.., Appended(wants_flush)): Asking = request.value()?;
        let mut reply: CallReply = self.inner.handle(peer, without_flush(request)?).await?.value()?;
        if wants_flush && matches!(reply.result, Ok(Answer::Done)) {
            reply.result = Ok(Answer::Durable);
        }
        Message::new(&reply, Bytes::new())
    }
}

impl Handler for Planted {
    fn handle(&self, peer: Peer, mut request: Message) -> BoxFuture<'_, Result<Message, Error>> {
        Box::pin(async move {
            match (self.bug, request.value()?) {
                (Bug::BlindFlush, Request::Call { term, osd, op: Op::Flush(_) }) => {
                    request = Message::new(&Request::Call { term, osd, op: Op::Flush(Vec::new()) }, Bytes::new())?;
                }
                (Bug::UnfencedDrop, Request::Call { osd, op: Op::Drop(versions), .. }) => {
                    let keys = versions.shards.iter().map(|(key, _)| *key).collect();
                    if let Some(service) = self.osd(osd) {
                        let _ = service.drop_shards(keys).await;
                    }
                }
                (Bug::UnflushedPut, Request::Call { op: Op::Put { .. }, .. }) => return self.answer_before_flush(peer, request).await,
                (Bug::UnflushedResentPut, Request::Call { osd, op: Op::Put { head, .. }, .. }) if self.holds(osd, head.key).await => {
                    return self.answer_before_flush(peer, request).await;
                }
                _ => {}
            }
            self.inner.handle(peer, request).await
        })
    }
}
