//! The nodes' side of parity that does not cross the client's link. `cluster/write/parity.rs` is the client's side.
//!
//! This module only obtains bytes. The server then treats them as the body of that client's put, with all of its checks.
//! The bytes derive only from shards that the same token has just sent under the same header, and never from a device.
//! Whatever cannot be done at once is declined, and the client sends the bytes itself.

mod kept;
mod streams;

use crate::Cluster;
use crate::cluster::PARITY_WAIT_MAX;
use bytes::Bytes;
use holdfast_objstore_base::budget::{Budget, Charge};
use holdfast_objstore_base::checksum::block_crcs_in;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::TokenId;
use holdfast_objstore_proto::parity::{ParityPut, ParitySource};
use holdfast_objstore_proto::shard::ShardHead;
use holdfast_objstore_proto::stripe::shard_bytes;
use kept::Kept;
use std::sync::OnceLock;
use streams::Streams;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The puts that may wait for their bytes. Memory alone would admit thousands of tiny ones.
const WAITING_MAX: usize = 64;

pub(super) struct NodeParity {
    /// Covers the kept shards, and the sources and results of the waiting puts. Without it, everything is declined.
    memory: OnceLock<Budget>,
    waiting: Semaphore,
    pub kept: Kept,
    pub streams: Streams,
}

impl Default for NodeParity {
    fn default() -> Self {
        Self { memory: OnceLock::new(), waiting: Semaphore::new(WAITING_MAX), kept: Kept::default(), streams: Streams::default() }
    }
}

/// Bytes that hold their memory until the last reply or write has let go of them.
struct Charged {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn charged(bytes: Bytes, charge: Charge) -> Bytes {
    Bytes::from_owner(Charged { bytes, _charge: charge })
}

impl NodeParity {
    /// Only the first call has an effect.
    pub fn limit_memory(&self, bytes_max: u64) {
        self.memory.get_or_init(|| Budget::new(bytes_max));
    }

    fn try_charge(&self, bytes: u64) -> Option<Charge> {
        self.kept.expire();
        // A budget grants an oversized request all that it has.
        self.memory.get().filter(|memory| bytes <= memory.bytes_max())?.try_charge(bytes)
    }

    /// This way, the nodes receive about two bytes for each byte of a stream. More streams would fill their links.
    pub fn has_many_streams(&self, cluster: &Cluster) -> bool {
        self.streams.count() > (cluster.host_count() / 2).max(1)
    }

    /// Keeps a data shard for the encoder. The caller has checked that `writer` may put it.
    pub fn keep_source(&self, writer: TokenId, head: ShardHead, bytes: &Bytes) {
        let charge = self.try_charge(bytes.len() as u64);
        self.kept.insert(writer, head, charge.map(|charge| charged(bytes.clone(), charge)));
    }

    /// The bytes of the put, verified by its checksums.
    pub async fn obtain(&self, cluster: &Cluster, writer: TokenId, put: &ParityPut) -> Option<Bytes> {
        let _waiting = self.waiting.try_acquire().ok()?;
        let bytes = match &put.from {
            ParitySource::Data(homes) => self.encode(cluster, writer, put.head, homes).await?,
            ParitySource::Encoder(osd) => {
                let charge = self.try_charge(shard_bytes(put.head.code, put.head.stripe_len).into())?;
                charged(timeout(PARITY_WAIT_MAX, cluster.take_kept(*osd, writer, put.head)).await.ok()??, charge)
            }
        };

        if !block_crcs_in(&bytes, 0..bytes.len()).eq(put.crcs.iter().copied()) {
            cluster.note_wrong_parity();
            return None;
        }
        Some(bytes)
    }

    /// Tells the other parity homes that this encoder has nothing for them.
    pub fn decline(&self, writer: TokenId, put: &ParityPut) {
        if matches!(put.from, ParitySource::Data(_)) {
            let others = (put.head.code.k..put.head.code.n() as u8).filter(|shard| *shard != put.head.key.shard);
            others.for_each(|shard| self.kept.insert(writer, put.head.of_shard(shard), None));
        }
    }

    /// Returns the shard of `head`, and keeps the other parity shards for their homes.
    async fn encode(&self, cluster: &Cluster, writer: TokenId, head: ShardHead, homes: &[OsdId]) -> Option<Bytes> {
        if self.has_many_streams(cluster) {
            return None;
        }

        let shard_bytes = u64::from(shard_bytes(head.code, head.stripe_len));
        let mut memory = self.try_charge(head.code.n() as u64 * shard_bytes)?;
        let parity = timeout(PARITY_WAIT_MAX, cluster.encode_parity(writer, head, homes)).await.ok()??;

        let mut own = None;
        for (shard, bytes) in (head.code.k..).zip(parity) {
            let bytes = charged(bytes, memory.split(shard_bytes)?);
            if shard == head.key.shard {
                own = Some(bytes);
            } else {
                self.kept.insert(writer, head.of_shard(shard), Some(bytes));
            }
        }
        own
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;
    use futures::future::poll_immediate;
    use holdfast_objstore_proto::shard::{Hint, ShardKey};
    use holdfast_objstore_proto::{Code, Codec, SessionEpoch, SessionId, StripeId};
    use std::time::Duration;

    const SHARD_BYTES: u32 = 64 << 10;
    const WRITER: TokenId = TokenId(1);

    fn head(counter: u64, shard: u8) -> ShardHead {
        ShardHead {
            key: ShardKey { stripe: StripeId { incarnation: 1, group: 0, counter }, shard },
            codec: Codec::Gf8Cauchy,
            code: Code::new(4, 2),
            stripe_len: 4 * SHARD_BYTES,
            digest: 3,
            session: SessionId(5),
            epoch: SessionEpoch(1),
            hint: Hint::default(),
        }
    }

    fn for_four_shards() -> (NodeParity, Bytes) {
        let node = NodeParity::default();
        node.limit_memory(4 * u64::from(SHARD_BYTES));
        (node, vec![7; SHARD_BYTES as usize].into())
    }

    fn used_shards(node: &NodeParity) -> u64 {
        node.memory.get().unwrap().bytes_used() / u64::from(SHARD_BYTES)
    }

    #[tokio::test(start_paused = true)]
    async fn kept_shards_stay_within_the_memory_and_leave_nothing() {
        let (node, bytes) = for_four_shards();
        (0..10).for_each(|counter| node.keep_source(WRITER, head(counter, 0), &bytes));
        assert_eq!(used_shards(&node), 4);
        assert_eq!(poll_immediate(node.kept.take(WRITER, head(9, 0))).await, Some(None), "the encoder does not wait for it");

        let taken = node.kept.take(WRITER, head(0, 0)).await;
        assert_eq!((taken.as_ref(), used_shards(&node)), (Some(&bytes), 4));
        drop(taken);
        assert_eq!(used_shards(&node), 3);

        tokio::time::advance(Duration::from_secs(10)).await;
        node.kept.expire();
        assert_eq!(used_shards(&node), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_shard_is_handed_out_once_and_only_for_its_writer_and_its_header() {
        let (node, bytes) = for_four_shards();
        let mut early = Box::pin(node.kept.take(WRITER, head(1, 0)));
        assert_eq!(poll_immediate(&mut early).await, None);
        node.keep_source(WRITER, head(1, 0), &bytes);
        assert_eq!(poll_immediate(node.kept.take(TokenId(2), head(1, 0))).await, None);
        assert_eq!(early.await, Some(bytes.clone()));
        assert_eq!(node.kept.take(WRITER, head(1, 0)).await, None);

        node.keep_source(WRITER, head(2, 0), &bytes);
        let in_other_bucket = ShardHead { hint: Hint { bucket: 9, ..Hint::default() }, ..head(2, 0) };
        assert_eq!(node.kept.take(WRITER, in_other_bucket).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn an_encoder_without_memory_declines_at_once_for_all_homes() {
        let (node, _) = for_four_shards();
        let cluster = Cluster::new(Vec::new(), Budget::new(1 << 20), Config::default());
        let put = ParityPut { head: head(1, 4), crcs: [0; 16].into(), from: ParitySource::Data(vec![OsdId(0); 4]) };
        assert_eq!(poll_immediate(node.obtain(&cluster, WRITER, &put)).await, Some(None));

        node.decline(WRITER, &put);
        assert_eq!(poll_immediate(node.kept.take(WRITER, head(1, 5))).await, Some(None));
        assert_eq!(used_shards(&node), 0);
    }
}
