//! The upload buffer: stripes are collected into objects, which are sent in parallel.
//!
//! An object stays here, readable, until the store acknowledges it. Uploads are never given up, so a stripe that is no longer here is
//! durable. Only callers time out. Every attempt sends the same bytes to the same key.

use crate::bucket::{Bucket, PutMode};
use crate::format::{Format, Stripe};
use crate::pacing::Pacing;
use crate::retry::{Health, Hopeless, UNAVAILABLE};
use bytes::Bytes;
use holdfast_objstore_base::backlog::Admitted;
use holdfast_objstore_base::budget::{Budget, Charge};
use holdfast_objstore_base::real::random_bytes;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_client::external::{Locator, ObjectId, TAG_MAX, in_block};
use holdfast_objstore_client::{Result, StripeWrite};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{StripeId, StripeMeta};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// Smaller stripes share an object.
const OWN_OBJECT_BYTES: u32 = STRIPE_BYTES_MAX / 2;
/// Uploads of partly filled objects at a time. Further flushes share the next object.
const PARTIAL_UPLOADS_MAX: usize = 8;
/// An object that nobody flushes is sent after this long.
const OPEN_MAX: Duration = Duration::from_secs(5);
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Open,
    /// A caller waits for the object. It takes more stripes until an upload slot is free.
    Wanted,
    Sealed,
    Stored,
}

struct Object {
    id: ObjectId,
    stage: Told<Stage>,
    filling: Mutex<Filling>,
    first_flush: OnceLock<Instant>,
    hopeless: Hopeless,
}

#[derive(Default)]
struct Filling {
    stripes: Vec<Stripe>,
    charges: Vec<Charge>,
    admitted: Vec<Admitted>,
    data_bytes: u32,
    next_offset: u32,
}

impl Object {
    fn advance(&self, to: Stage) {
        self.stage.tell(|stage| *stage = to.max(*stage));
    }

    async fn reached(&self, wanted: Stage) {
        self.stage.until(|stage| (*stage >= wanted).then_some(())).await;
    }
}

#[derive(Default)]
struct State {
    /// The objects that take more stripes, by the first id of their block.
    open: HashMap<StripeId, Arc<Object>>,
    /// All objects that the store has not acknowledged.
    pending: HashMap<ObjectId, Arc<Object>>,
}

impl State {
    fn seal(&mut self, object: &Object) {
        self.open.retain(|_, open| open.id != object.id);
        object.advance(Stage::Sealed);
    }
}

pub struct Uploads {
    pub health: Health,
    pub budget: Budget,
    bucket: Arc<Bucket>,
    format: Format,
    runtime: Handle,
    tag: u32,
    partial_slots: Semaphore,
    pacing: Pacing,
    state: Mutex<State>,
}

impl Uploads {
    pub fn new(bucket: Arc<Bucket>, format: Format, health: Health, budget: Budget, runtime: Handle) -> Uploads {
        let mut random = [0; 4];
        random_bytes(&mut random);
        let (tag, partial_slots) = (u32::from_le_bytes(random) & TAG_MAX, Semaphore::new(PARTIAL_UPLOADS_MAX));
        Uploads { health, budget, bucket, format, runtime, tag, partial_slots, pacing: Pacing::new(), state: Mutex::default() }
    }

    pub async fn write(self: &Arc<Self>, write: StripeWrite) -> Result<Arc<StripeMeta>> {
        let len: usize = write.data.iter().map(Bytes::len).sum();
        assert!(len > 0 && len <= STRIPE_BYTES_MAX as usize, "a stripe has 1 to {STRIPE_BYTES_MAX} bytes, not {len}");
        let (id, len) = (write.id, len as u32);
        // Packs and metadata snapshots cannot be moved out of a shared object.
        let shared = len < OWN_OBJECT_BYTES && !write.claim.is_background();
        // The caller's buffer may be as large as a full stripe. Small stripes are copied out of it.
        let plain_bytes = if shared { len } else { STRIPE_BYTES_MAX };
        let admitted = self.pacing.admit(len.into()).await;
        let charge = self.reserve(plain_bytes + if self.format.is_encrypted() { len } else { 0 }).await?;
        let data = if shared { vec![write.data.concat().into()] } else { write.data };

        let mut state = self.state.lock();
        let mut open = state.open.get(&in_block(id, 0)).filter(|_| shared).cloned();
        if let Some(full) = open.take_if(|object| object.filling.lock().data_bytes + len > STRIPE_BYTES_MAX) {
            state.seal(&full);
        }
        let object = open.unwrap_or_else(|| self.begin(&mut state, ObjectId { first: id, tag: self.tag, shared }));
        let mut filling = object.filling.lock();
        let locator = Locator { object: object.id, offset: filling.next_offset };
        filling.stripes.push(Stripe { id, len, data });
        filling.charges.push(charge);
        filling.admitted.extend(admitted);
        filling.data_bytes += len;
        filling.next_offset += self.format.stored_bytes(len);
        if !shared || filling.data_bytes == STRIPE_BYTES_MAX {
            state.seal(&object);
        }
        Ok(Arc::new(locator.record(id, len)))
    }

    pub async fn flush(&self, stripes: &[Arc<StripeMeta>]) -> Result<()> {
        let mut waits: Vec<(Instant, Arc<Object>)> = Vec::new();
        for object in stripes.iter().filter_map(|stripe| self.pending(stripe)) {
            object.advance(Stage::Wanted);
            waits.push((*object.first_flush.get_or_init(Instant::now), object));
        }
        for (started, object) in waits {
            self.health.wait(started, &object.hopeless, object.reached(Stage::Stored)).await?;
        }
        Ok(())
    }

    /// `None` if the stripe is not in the buffer.
    pub fn read(&self, stripe: &StripeMeta, range: Range<u32>) -> Option<Vec<Bytes>> {
        self.pending(stripe)?.filling.lock().stripes.iter().find(|held| held.id == stripe.id).map(|held| held.slice(range))
    }

    fn pending(&self, stripe: &StripeMeta) -> Option<Arc<Object>> {
        self.state.lock().pending.get(&Locator::of(stripe).object).cloned()
    }

    async fn reserve(&self, bytes: u32) -> Result<Charge> {
        if let Some(charge) = self.budget.try_charge(bytes.into()) {
            return Ok(charge);
        }
        let (started, mut charging) = (Instant::now(), std::pin::pin!(self.budget.charge(bytes.into())));
        while !self.health.is_overdue(started) {
            self.send_open_if_idle();
            if let Ok(charge) = timeout(ROOM_CHECK_INTERVAL, &mut charging).await {
                return Ok(charge);
            }
        }
        Err(UNAVAILABLE)
    }

    /// Without an upload in progress, only the open objects can free memory.
    fn send_open_if_idle(&self) {
        let state = self.state.lock();
        if state.pending.len() == state.open.len() {
            state.open.values().for_each(|object| object.advance(Stage::Wanted));
        }
    }

    fn begin(self: &Arc<Self>, state: &mut State, id: ObjectId) -> Arc<Object> {
        let stage = Told::new(Stage::Open);
        let object = Arc::new(Object { id, stage, filling: Mutex::default(), first_flush: OnceLock::new(), hopeless: Hopeless::default() });
        state.pending.insert(id, object.clone());
        if id.shared {
            state.open.insert(in_block(id.first, 0), object.clone());
        }
        self.runtime.spawn(self.clone().send(object.clone()));
        object
    }

    async fn send(self: Arc<Self>, object: Arc<Object>) {
        let _ = timeout(OPEN_MAX, object.reached(Stage::Wanted)).await;
        let _slot = tokio::select! {
            biased;
            () = object.reached(Stage::Sealed) => None,
            slot = self.partial_slots.acquire() => slot.ok(),
        };
        self.state.lock().seal(&object);
        let stripes = object.filling.lock().stripes.clone();
        let (key, buffers) = (self.bucket.location.key(object.id), self.format.encode(object.id, &stripes));
        let bytes = stripes.iter().map(|stripe| u64::from(stripe.len)).sum();
        let admitted = std::mem::take(&mut object.filling.lock().admitted);
        let upload =
            self.health.persist(bytes, &object.hopeless, |progress| self.bucket.put(&key, buffers.clone(), PutMode::Always, progress));
        self.pacing.measure(bytes, admitted, upload).await;
        self.state.lock().pending.remove(&object.id);
        // A flush that still waits for another object must not keep this one's memory.
        *object.filling.lock() = Filling::default();
        object.advance(Stage::Stored);
    }
}
