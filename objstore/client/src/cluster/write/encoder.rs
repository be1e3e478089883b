//! What a node needs of its own client to compute the parity of another client's stripe.

use super::encoded::encode;
use crate::cluster::Cluster;
use bytes::Bytes;
use futures::future::try_join_all;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::TokenId;
use holdfast_objstore_proto::shard::ShardHead;
use holdfast_objstore_proto::stripe::shard_bytes;

impl Cluster {
    /// Takes a shard that the node of `osd` keeps for `writer`. Its bytes are unverified.
    pub(crate) async fn take_kept(&self, osd: OsdId, writer: TokenId, head: ShardHead) -> Option<Bytes> {
        let bytes = self.slot(osd)?.service.take_kept(writer, head).await?;
        (bytes.len() == shard_bytes(head.code, head.stripe_len) as usize).then_some(bytes)
    }

    /// All parity shards of the stripe of `head`, from the data shards that `writer` sends to `homes`. They match the header's digest.
    pub(crate) async fn encode_parity(&self, writer: TokenId, head: ShardHead, homes: &[OsdId]) -> Option<Vec<Bytes>> {
        let take = |shard: usize| async move { self.take_kept(homes[shard], writer, head.of_shard(shard as u8)).await.ok_or(()) };
        let data = try_join_all((0..homes.len()).map(take)).await.ok()?;

        // The shards include their padding.
        let len = u32::from(head.code.k) * shard_bytes(head.code, head.stripe_len);
        let encoded = encode(head.code, &data, len, &self.metrics).await;
        if encoded.digest != head.digest {
            self.note_wrong_parity();
            return None;
        }
        Some(encoded.shards.into_iter().skip(homes.len()).map(|(bytes, _)| bytes).collect())
    }

    /// A client can cause this with wrong checksums, so it is not logged.
    pub(crate) fn note_wrong_parity(&self) {
        failpoint::reached("client.parity_wrong");
        self.metrics.node_parity_mismatches.inc();
    }

    /// The hosts that have an OSD.
    pub(crate) fn host_count(&self) -> usize {
        self.slots.read().host_count
    }
}
