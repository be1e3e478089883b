//! Finding a stripe without its record: the OSDs tell what they hold of it.
//!
//! What it leaves out: whether it is still wanted. That is the metadata's to say, and such stripes are read to have it again.

use crate::cluster::Cluster;
use holdfast_objstore_proto::shard::{ShardHead, ShardKey};
use holdfast_objstore_proto::{OsdId, StripeId, StripeMeta};
use std::collections::BTreeMap;

/// Shards of one writing of a stripe, each with where it lies.
type Shards = BTreeMap<u8, (OsdId, ShardHead)>;

/// Shards of one stripe on one OSD, at most.
const SHARDS_MAX: usize = 64;

impl Cluster {
    /// A stripe's record, as the OSDs tell of it; `None`: too few of its shards are left.
    pub async fn find(&self, id: StripeId) -> Option<StripeMeta> {
        self.find_among(id, SHARDS_MAX, &[]).await
    }

    /// See [`crate::Upkeep::depends_on`].
    pub(crate) async fn is_dependent(&self, id: StripeId, osd: OsdId, mut absent: Vec<OsdId>) -> bool {
        absent.extend(self.slots().list.iter().filter(|slot| slot.failure().is_some() || slot.hangs()).map(|slot| slot.osd));
        let has_outage = absent.iter().any(|other| *other != osd);
        absent.push(osd);
        // A failed write leaves shards that nobody can read. During an outage, the absent OSDs may have the rest.
        self.find_among(id, SHARDS_MAX, &absent).await.is_none() && (has_outage || self.find(id).await.is_some())
    }

    /// Like [`Cluster::find`]. A client that may not list asks each OSD for the first `shards` shard numbers.
    pub(crate) async fn find_among(&self, id: StripeId, shards: usize, without: &[OsdId]) -> Option<StripeMeta> {
        if let Some(store) = self.external() {
            return crate::cluster::external::find(&**store, id).await;
        }
        // A stripe may have been written again in another code: two writings differ in their digests.
        let mut writings: BTreeMap<(u8, u8, u64), Shards> = BTreeMap::new();
        for slot in self.slots().list.iter().filter(|s| s.failure().is_none() && !without.contains(&s.osd)) {
            let keys = match self.config.may_list {
                true => slot.service.list(ShardKey::before(id), SHARDS_MAX).await.unwrap_or_default(),
                false => (0..shards as u8).map(|shard| ShardKey { stripe: id, shard }).collect(),
            };
            let heads = keys.into_iter().take_while(|k| k.stripe == id).map(|key| slot.service.head(key));
            for head in futures::future::join_all(heads).await.into_iter().flatten() {
                writings.entry((head.code.k, head.code.m, head.digest)).or_default().insert(head.key.shard, (slot.osd, head));
            }
        }
        let whole = writings.into_values().filter(|w| w.values().next().is_some_and(|(_, h)| w.len() >= h.code.k as usize));
        let shards = whole.max_by_key(|w| (w.len(), w.values().next().map(|(_, h)| h.code.n())))?;
        let (_, head) = shards.values().next()?;
        let n = head.code.n() as u8;
        Some(StripeMeta {
            id,
            codec: head.codec,
            code: head.code,
            len: head.stripe_len,
            digest: head.digest,
            osds: (0..n).map(|s| shards.get(&s).map_or(OsdId(u16::MAX), |(osd, _)| *osd)).collect(),
            missing: (0..n).filter(|s| !shards.contains_key(s)).map(|s| 1 << s).sum(),
        })
    }
}
