//! Rebuilding shards on storage nodes, so that repair traffic does not cross the leader.
//!
//! The least busy host decodes, and each new home pulls its shard from there. Placement may send every shard of a failed disk to that
//! disk's host, which then receives one shard per stripe instead of K.
//!
//! The leader still chooses the homes, has the shards flushed and verified, and commits the record. Whatever a node declines or fails
//! to rebuild, the leader rebuilds itself. Only that path decides that a stripe is lost.

use super::rebuild::{Made, flush_shard, head_of, put_of};
use crate::Rebuild;
use crate::cluster::Cluster;
use crate::cluster::read::Faults;
use crate::cluster::slot::Slot;
use futures::future::join_all;
use holdfast_objstore_proto::cluster::HostId;
use holdfast_objstore_proto::shard::{Hint, ShardDecode, ShardPull, ShardPut, ShardRead, TASK_SESSION};
use holdfast_objstore_proto::{OsdId, SessionEpoch, SessionId, StripeId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// A host that fails at once would always be the least busy one, so it comes last for this long.
const REST_AFTER_FAILURE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Delegation {
    /// On the leader.
    hosts: Mutex<BTreeMap<HostId, Load>>,
    /// On a storage node: the running decodes, by stripe, digest and shards.
    decodes: Mutex<BTreeMap<(StripeId, u64, u64), Weak<OnceCell<Option<Made>>>>>,
}

#[derive(Clone, Copy, Default)]
struct Load {
    /// The data bytes of its running decodes.
    bytes: u64,
    /// Idle hosts take turns by this.
    last_task: u64,
    failed_at: Option<Instant>,
}

/// A decode that counts towards its host's load.
struct Assigned<'a> {
    delegation: &'a Delegation,
    decoder: Arc<Slot>,
    bytes: u64,
}

impl Drop for Assigned<'_> {
    fn drop(&mut self) {
        self.delegation.hosts.lock().entry(self.decoder.site.host).and_modify(|load| load.bytes -= self.bytes);
    }
}

impl Cluster {
    /// On the leader. Returns the shards that are durable on their homes and were read back there.
    pub(crate) async fn delegate(&self, r: &Rebuild, homes: &[(usize, Arc<Slot>)]) -> Vec<(usize, OsdId)> {
        // A copy has one source, so a detour would only add traffic.
        let decoded = if r.stripe.code.k == 1 { 0 } else { homes.iter().fold(0, |bits, (shard, _)| bits | 1u64 << shard) & !r.readable };
        let assigned = if decoded == 0 { None } else { self.assign_decoder(r) };
        let mut stores = Vec::new();
        for (shard, home) in homes {
            let decoder = assigned.as_ref().map(|assigned| &*assigned.decoder).filter(|_| decoded >> shard & 1 == 1);
            let shards = if decoder.is_some() { decoded } else { 1 << shard };
            let decode = ShardDecode { stripe: r.stripe.clone(), shards, readable: r.readable & shards, task: r.task, shard: *shard as u8 };
            stores.push(self.store_on(home, decode, decoder));
        }
        let stored = join_all(stores).await;
        homes.iter().zip(stored).filter(|(_, is_stored)| *is_stored).map(|((shard, home), _)| (*shard, home.osd)).collect()
    }

    fn assign_decoder(&self, r: &Rebuild) -> Option<Assigned<'_>> {
        let (builders, bytes) = (self.builders(), u64::from(r.stripe.len));
        let mut hosts = self.delegation.hosts.lock();
        let decoder = builders.into_iter().min_by_key(|slot| {
            let load = hosts.get(&slot.site.host).copied().unwrap_or_default();
            (load.failed_at.is_some_and(|at| at.elapsed() < REST_AFTER_FAILURE), load.bytes, load.last_task)
        })?;
        let load = hosts.entry(decoder.site.host).or_default();
        (load.bytes, load.last_task) = (load.bytes + bytes, r.task);
        Some(Assigned { delegation: &self.delegation, decoder, bytes })
    }

    async fn store_on(&self, home: &Slot, decode: ShardDecode, decoder: Option<&Slot>) -> bool {
        let (stripe, shard) = (decode.stripe.clone(), usize::from(decode.shard));
        let (head, background) = (head_of(&stripe, shard, task_author(&decode, Hint::default())), home.osd == stripe.osds[shard]);
        let answer = home.service.pull(ShardPull { decode, decoder: decoder.map(|slot| slot.osd), background }).await;
        if let (Ok(false), Some(decoder)) = (&answer, decoder) {
            self.delegation.hosts.lock().entry(decoder.site.host).or_default().failed_at = Some(Instant::now());
        }
        answer == Ok(true)
            && flush_shard(home, &head).await.is_ok()
            && home.service.verify(head.key).await.is_ok_and(|held| held.digest == head.digest)
    }

    /// On the receiving node. The leader's window for the OSD bounds how many such shards wait for the device.
    pub(crate) async fn pull_shard(&self, ShardPull { decode, decoder, background }: ShardPull) -> Option<ShardPut> {
        let read = match decoder {
            Some(decoder) => self.slot(decoder)?.service.decode(decode.clone()).await?,
            None => self.decode_shard(&decode).await?,
        };
        let head = head_of(&decode.stripe, decode.shard.into(), task_author(&decode, read.head.hint));
        let is_wanted = (read.head.key, read.head.digest, read.data.len()) == (head.key, head.digest, decode.stripe.shard_bytes() as usize);
        is_wanted.then(|| put_of(ShardRead { head, data: read.data }, background))
    }

    /// On the decoding node.
    pub(crate) async fn decode_shard(&self, decode: &ShardDecode) -> Option<ShardRead> {
        let shared = {
            let mut decodes = self.delegation.decodes.lock();
            decodes.retain(|_, running| running.strong_count() > 0);
            let running = decodes.entry((decode.stripe.id, decode.stripe.digest, decode.shards)).or_default();
            let shared = running.upgrade().unwrap_or_default();
            *running = Arc::downgrade(&shared);
            shared
        };
        let made = shared.get_or_init(|| self.decode_all(decode)).await.as_ref()?;
        made.shards.iter().find(|read| read.head.key.shard == decode.shard).cloned()
    }

    async fn decode_all(&self, decode: &ShardDecode) -> Option<Made> {
        let (stripe, shards, mut faults) = (&decode.stripe, decode.shards, Faults::new());
        let wanted: Vec<usize> = (0..stripe.code.n()).filter(|shard| shards >> shard & 1 == 1).collect();
        // Task 0 would bypass the memory limit.
        let rebuild = Rebuild { stripe: stripe.clone(), shards, readable: decode.readable, task: decode.task.max(1) };
        let made = self.make_shards(&rebuild, &wanted, &mut faults).await.ok()?;
        for (other, why) in faults.into_iter().filter(|(other, _)| (shards | stripe.missing) >> other & 1 == 0) {
            self.repair.report(stripe.clone(), other, why);
        }
        Some(made)
    }
}

fn task_author(decode: &ShardDecode, hint: Hint) -> (SessionId, SessionEpoch, Hint) {
    (TASK_SESSION, SessionEpoch(decode.task), hint)
}
