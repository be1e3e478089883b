//! What the garbage collector of an external store asks of the service.

use super::writer::Writer;
use crate::Service;
use crate::service::effects::Effect;
use crate::service::store::{PackStore, PackWrite};
use futures::future::join_all;
use holdfast_meta_core::read::{self, StripeUse};
use holdfast_objstore_proto::meta::{Command, Home, MetaError, MetaResult, Pack, PackMember};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{BucketId, StripeId, StripeMeta};
use std::collections::BTreeMap;
use std::sync::Arc;

const MEMBERS_MAX: usize = 512;
const READS_AT_ONCE: usize = 16;

impl Service {
    pub fn stripe_uses(&self, ids: &[StripeId]) -> MetaResult<Vec<StripeUse>> {
        self.ctx.view(|kv| read::stripe_uses(kv, ids))
    }

    /// The lowest stripe id that has not been granted.
    pub fn next_stripe(&self) -> MetaResult<StripeId> {
        self.ctx.view(|kv| read::next_stripe(kv).map(Ok))
    }

    /// The data bytes of all referenced stripes.
    pub fn stripe_bytes(&self) -> MetaResult<u64> {
        Ok(self.ctx.view(|kv| read::stats(kv))?.bytes)
    }

    /// Moves stripes into new packs, which retires their old copies. Stripes that are gone or unreadable are skipped.
    pub async fn repack(&self, store: &dyn PackStore, stripes: Vec<Arc<StripeMeta>>) -> MetaResult<()> {
        let mut by_bucket: BTreeMap<BucketId, Vec<Arc<StripeMeta>>> = BTreeMap::new();
        for stripe in stripes {
            if let Some(bucket) = self.stripe_bucket(stripe.id)? {
                by_bucket.entry(bucket).or_default().push(stripe);
            }
        }
        if by_bucket.is_empty() {
            return Ok(());
        }
        let (mut writer, mut result) = (Writer::open(&self.ctx, "collector").await?, Ok(()));
        for (bucket, stripes) in by_bucket {
            let mut rest = &stripes[..];
            while !rest.is_empty() && result.is_ok() {
                let (pack, later) = rest.split_at(fitting(rest));
                result = self.write_pack(store, &mut writer, bucket, pack).await;
                rest = later;
            }
        }
        writer.close(&self.ctx).await;
        self.ctx.publish(Effect::StripesRetired);
        result
    }

    async fn write_pack(
        &self,
        store: &dyn PackStore,
        writer: &mut Writer,
        bucket: BucketId,
        stripes: &[Arc<StripeMeta>],
    ) -> MetaResult<()> {
        let (mut members, mut data, mut at) = (Vec::new(), Vec::new(), 0);

        for batch in stripes.chunks(READS_AT_ONCE) {
            let reads: Vec<_> = batch.iter().map(|stripe| store.read(stripe, 0..stripe.len)).collect();
            for (stripe, read) in batch.iter().zip(join_all(reads).await) {
                let Ok(pieces) = read else { continue };
                members.push(PackMember { stripe: stripe.id, len: stripe.len, at, from: Home::Shards });
                data.extend(pieces);
                at += stripe.len;
            }
        }

        if members.is_empty() {
            return Ok(());
        }
        let id = writer.stripe(&self.ctx).await?;
        let write = PackWrite { id, bucket, code: None, data, session: writer.id, epoch: writer.epoch, frees: true };
        let stripe = store.write(write).await.map_err(MetaError::Retry)?;
        writer.run(&self.ctx, Command::Pack(Pack { bucket, stripe, members })).await.map(drop)
    }
}

/// How many of the first stripes fit in one pack.
fn fitting(stripes: &[Arc<StripeMeta>]) -> usize {
    let fits = |room: &mut u32, stripe: &Arc<StripeMeta>| room.checked_sub(stripe.len).map(|left| *room = left);
    stripes.iter().take(MEMBERS_MAX).scan(STRIPE_BYTES_MAX, fits).count()
}
