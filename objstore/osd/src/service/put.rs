//! Putting a shard.

use super::compression::frames::Record;
use super::index::{Entry, Key};
use super::osd::{Inner, wait_for};
use super::record::{KIND_SHARD, encode_shard};
use crate::log::{Append, Appended, Need};
use bytes::Bytes;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::origin::Origin;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::SessionId;
use holdfast_objstore_proto::shard::{Error, Result, ShardKey, ShardPut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::sync::Notify;

/// Attempts of a put that finds the log full, each after room was made; others may take that room first.
const TRIES_MAX: usize = 64;
/// Cleaning may empty many segments before the reserve is whole again. This many of them count as one attempt.
const ROUNDS_PER_TRY: usize = 16;

/// What stands in the way of a put.
enum Found {
    Held,
    OnItsWay(Arc<Notify>),
    Nothing(Pending),
}

/// The right to append a key: others that put it wait. Dropping it lets them go on.
struct Pending {
    inner: Arc<Inner>,
    key: Key,
}

impl Drop for Pending {
    fn drop(&mut self) {
        let waiters = self.inner.state.lock().pending.remove(&self.key);
        if let Some(waiters) = waiters {
            waiters.notify_waiters();
        }
    }
}

impl Inner {
    /// Returns whether the shard is known to be stable. See [`Append::is_synced`].
    pub(super) async fn put(self: &Arc<Self>, mut put: ShardPut, is_synced: bool) -> Result<bool> {
        let key = put.head.key;
        self.writable()?;
        let blocks = put.data.len() / BLOCK;
        if put.data.is_empty() || !put.data.len().is_multiple_of(BLOCK) || put.crcs.len() != blocks || blocks > u16::MAX as usize {
            return Err(self.corrupt(key, format!("{} bytes with {} checksums are no shard", put.data.len(), put.crcs.len())));
        }

        let compressed = if self.tries_compression(&put) { Box::pin(self.compress(&put)).await } else { None };
        let stored_bytes = compressed.as_ref().map_or(put.data.len(), |record| record.payload.len()) as u64;
        if compressed.is_some() {
            // The memory for puts counts each shard once, and the record may wait long for its disk.
            put.data = Bytes::new();
        }

        let mut tries = 0;
        loop {
            let result = self.put_once(&put, compressed.as_ref(), is_synced).await;
            if !matches!(result, Err(Error::Full { .. })) || tries >= TRIES_MAX * ROUNDS_PER_TRY {
                return result;
            }
            if !self.make_room(stored_bytes).await {
                let mut st = self.state.lock();
                st.cleaning.exhausted_at = Some(st.keeping.changes);
                return result;
            }
            tries += if put.background || self.log.space().free >= stored_bytes { ROUNDS_PER_TRY } else { 1 };
        }
    }

    async fn put_once(self: &Arc<Self>, put: &ShardPut, compressed: Option<&Record>, is_synced: bool) -> Result<bool> {
        let key = put.head.key;
        let pending = loop {
            match self.look(key, put.head.session)? {
                Found::Nothing(pending) => break pending,
                Found::Held => match self.compare(put).await {
                    Err(Error::NotFound { .. }) => {}
                    compared => return compared.map(|()| false),
                },
                Found::OnItsWay(waiters) => {
                    let still = || {
                        let st = self.state.lock();
                        let key = Key::from(key);
                        [st.pending.get(&key), st.moving.get(&key)].into_iter().flatten().any(|w| Arc::ptr_eq(w, &waiters))
                    };
                    wait_for(&waiters, still).await;
                }
            }
        };
        let (meta, payload, crcs, decoded_blocks) = match compressed {
            Some(record) => (record.meta.clone(), record.payload.clone(), record.crcs.clone(), put.crcs.len() as u16),
            None => (encode_shard(&put.head), put.data.clone(), put.crcs.clone(), 0),
        };
        let _busy = self.health.begin(payload.len() as u64);
        let need = if put.background { Need::Background } else { Need::Ordinary };
        let append = Append { kind: KIND_SHARD, meta, payload, crcs: Some(crcs), need, is_synced };
        let (this, fenced) = (self.clone(), Arc::new(AtomicBool::new(false)));
        let (late, session) = (fenced.clone(), put.head.session);
        let appended = self.log.append_then(append, move |appended| {
            late.store(!this.indexed(key, session, appended, decoded_blocks), Relaxed);
            drop(pending);
        });
        let Appended { seq, .. } = Origin { bucket: put.head.hint.bucket, client: session.0, ..Origin::current() }
            .scope(appended)
            .await
            .map_err(|e| self.refused(e))?;
        if fenced.load(Relaxed) {
            return Err(Error::Fenced { osd: self.id(), key });
        }
        self.metrics.puts.inc();
        self.metrics.put_bytes.inc_by((put.crcs.len() * BLOCK) as u64);
        if compressed.is_some() {
            self.metrics.compressed_puts.inc();
        }
        self.housekeep();
        Ok(is_synced && seq <= self.log.durable_seq())
    }

    fn look(self: &Arc<Self>, shard: ShardKey, session: SessionId) -> Result<Found> {
        let key = Key::from(shard);
        let mut st = self.state.lock();
        if self.refuses(&st.index, shard.stripe, session) {
            failpoint::reached("osd.put_fenced");
            return Err(Error::Fenced { osd: self.id(), key: shard });
        }
        if let Some(waiters) = st.pending.get(&key).or_else(|| st.moving.get(&key).filter(|_| st.corrupt.contains(&key))) {
            return Ok(Found::OnItsWay(waiters.clone()));
        }
        if st.index.shards.contains_key(&key) && !st.corrupt.contains(&key) {
            return Ok(Found::Held);
        }
        st.pending.insert(key, Arc::new(Notify::new()));
        Ok(Found::Nothing(Pending { inner: self.clone(), key }))
    }

    /// The device has the shard: it is readable from now on. False when its range was fenced meanwhile.
    fn indexed(&self, shard: ShardKey, session: SessionId, appended: Appended, decoded_blocks: u16) -> bool {
        let entry = Entry::at(&appended.location, decoded_blocks).expect("its length was checked");
        let mut st = self.state.lock();
        st.keeping.appended(&appended.location);
        if self.refuses(&st.index, shard.stripe, session) {
            return false;
        }
        let key = Key::from(shard);
        st.index.insert(key, entry);
        st.corrupt.remove(&key);
        true
    }

    /// A shard that is held is put again: the same one, or not. `NotFound` when it was deleted meanwhile.
    async fn compare(self: &Arc<Self>, put: &ShardPut) -> Result<()> {
        let held = self.get(put.head.key, 0, 0).await?.head;
        if held.digest == put.head.digest {
            return Ok(());
        }
        failpoint::reached("osd.put_other_digest");
        Err(self.corrupt(put.head.key, format!("a shard of another digest is held ({:016x}, put {:016x})", held.digest, put.head.digest)))
    }

    pub(super) fn corrupt(&self, key: ShardKey, why: String) -> Error {
        Error::Corrupt { osd: self.id(), key, why }
    }
}
