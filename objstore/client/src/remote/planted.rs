//! A test double that removes one safeguard from the shard handler, to show that a test detects the resulting data loss.

use super::server::LocalOsds;
use super::wire::{Op, Request};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_rpc::{Error, Handler, Message, Peer};
use std::sync::Arc;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// A flush ignores its tokens.
    BlindFlush,
    /// A drop ignores its term and its versions.
    UnfencedDrop,
}

/// Wraps a shard handler. `osds` returns the OSDs that it serves.
pub fn plant(inner: Arc<dyn Handler>, osds: impl Fn() -> Vec<Arc<dyn ShardService>> + Send + Sync + 'static, bug: Bug) -> Arc<dyn Handler> {
    Arc::new(Planted { inner, osds: Box::new(osds), bug })
}

/// Whether a shard request is a drop. Tests use this to delay drops.
pub fn is_drop(request: &Message) -> bool {
    matches!(request.value(), Ok(Request::Call { op: Op::Drop(_), .. }))
}

struct Planted {
    inner: Arc<dyn Handler>,
    osds: LocalOsds,
    bug: Bug,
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
                    let found = (self.osds)().into_iter().find(|service| service.osd() == osd);
                    if let Some(service) = found {
                        let _ = service.drop_shards(keys).await;
                    }
                }
                _ => {}
            }
            self.inner.handle(peer, request).await
        })
    }
}
