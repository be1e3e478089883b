//! Garbage collection in an external store.
//!
//! The store cannot fence a former leader. An object is therefore deleted only when committed metadata shows all its stripes as
//! [`StripeUse::Unused`]. That verdict is final and keys are never reused, so a delete is harmless however late it arrives.
//!
//! Retired stripes lead straight to their objects. Listings only find uploads that were never published. An idle cluster lists nothing.
//!
//! A rollback of the metadata breaks that reasoning, so nothing is deleted until the [`Guard`] has compared it with the store.

use crate::postponed::Postponed;
use crate::{Guard, Packs};
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta_server::{Service, StripeReaper, StripeUse};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::worker::Worker;
use holdfast_objstore_client::Error;
use holdfast_objstore_client::external::{External, Locator, ObjectId};
use holdfast_objstore_proto::{StripeId, StripeMeta, StripeRange};
use holdfast_objstore_repair::reconcile::{Progress, difference};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const OBJECTS_AT_ONCE: usize = 16;
/// A shared object is rewritten when more than half of it, and at least this much, is dead.
const DEAD_BYTES_MIN: u32 = 64 << 10;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a run keeps the unpublished objects of earlier runs. The operator can notice a rollback that was too short to be detected.
const INHERITED_DELAY: Duration = Duration::from_secs(3600);

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub struct Collector {
    store: Arc<dyn External>,
    service: Arc<Service>,
    packs: Arc<Packs>,
    unconfirmed: Arc<AtomicBool>,
    guard: Arc<Guard>,
    /// When the unpublished objects of earlier runs may go. `None` from then on.
    inherited_until: Mutex<Option<Instant>>,
    full_sweep_due: AtomicBool,
    progress: Mutex<Progress>,
    postponed: Mutex<Postponed>,
    pub(crate) worker: Worker,
}

impl Collector {
    /// `None` for a cluster of OSDs.
    pub(crate) fn new(
        service: Arc<Service>,
        packs: Arc<Packs>,
        unconfirmed: Arc<AtomicBool>,
        guard: Option<Arc<Guard>>,
    ) -> Option<Arc<Collector>> {
        let store = packs.objects.external()?.clone();
        let (guard, inherited_until) =
            (guard.expect("metadata with a store has a guard"), Mutex::new(Some(Instant::now() + INHERITED_DELAY)));
        Some(Arc::new(Collector {
            store,
            service,
            packs,
            unconfirmed,
            full_sweep_due: AtomicBool::new(true),
            progress: Mutex::default(),
            postponed: Mutex::default(),
            worker: Worker::new("collector", "passes"),
            guard,
            inherited_until,
        }))
    }

    /// Requests a listing of the whole prefix, which also deletes the unpublished objects of earlier runs.
    pub fn sweep_all(&self) {
        *self.inherited_until.lock() = None;
        self.full_sweep_due.store(true, Ordering::Release);
    }

    /// The counts are of objects.
    pub fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    /// Names the objects that the store refuses.
    pub fn warning(&self) -> Option<String> {
        self.postponed.lock().warning()
    }

    /// Sweeps everything once, and then the ids of each session that ends.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut swept = Vec::new();
        loop {
            let was_unconfirmed = self.unconfirmed.load(Ordering::Acquire);
            let mut is_full = false;
            self.progress.lock().running = true;
            swept = loop {
                is_full |= self.full_sweep_due.swap(false, Ordering::AcqRel);
                match self.sweep((!is_full).then_some(&swept[..])).await {
                    Ok(closed) => break closed,
                    Err(e) => self.note_error(&*e),
                }
                sleep(POLL_INTERVAL).await;
            };
            self.progress.lock().running = false;
            self.progress.lock().passes += 1;
            self.worker.advance(1);
            self.wait_for_work(was_unconfirmed).await;
        }
    }

    fn note_error(&self, error: &dyn std::error::Error) {
        tracing::debug!("garbage collection is retried: {error}");
        self.worker.fail(error);
    }

    async fn wait_for_work(&self, was_unconfirmed: bool) {
        loop {
            if let Ok(bytes) = self.service.stripe_bytes() {
                self.store.used().store(bytes, Ordering::Relaxed);
            }
            self.retry_postponed().await;
            let session_ended = timeout(POLL_INTERVAL, self.service.ranges_closed()).await.is_ok();
            let delay_is_over = self.inherited_until.lock().is_some_and(|until| Instant::now() >= until);
            if delay_is_over || was_unconfirmed && !self.unconfirmed.load(Ordering::Acquire) {
                self.sweep_all();
            }
            if session_ended || self.full_sweep_due.load(Ordering::Acquire) {
                return;
            }
        }
    }

    /// Sweeps the ranges that were closed since `swept`, or everything. Returns the ranges that are swept now.
    async fn sweep(&self, swept: Option<&[StripeRange]>) -> Result<Vec<StripeRange>> {
        let (_, closed) = self.service.closed_ranges()?;
        if let Some(swept) = swept {
            for StripeRange { first, count } in difference(&closed, swept) {
                self.sweep_range(first, StripeId { counter: first.counter + count, ..first }).await?;
            }
        } else {
            self.progress.lock().unconfirmed = 0;
            self.sweep_range(StripeId::default(), self.service.next_stripe()?).await?;
        }
        Ok(closed)
    }

    async fn sweep_range(&self, from: StripeId, end: StripeId) -> Result<()> {
        let mut next = None;
        loop {
            let page = self.store.list(from, next).await?;
            let ids: Vec<StripeId> = page.objects.iter().map(|object| object.first).take_while(|id| *id < end).collect();
            next = page.next.filter(|_| ids.len() == page.objects.len());
            // An object whose first stripe is in use costs no request. It is examined when that stripe is retired.
            let uses = self.service.stripe_uses(&ids)?;
            let mut suspects: BTreeSet<_> =
                page.objects.into_iter().zip(uses).filter(|(_, used)| *used == StripeUse::Unused).map(|(object, _)| object).collect();
            if self.inherited_until.lock().is_some() {
                suspects.retain(|object| !self.guard.is_inherited(object.first));
            }
            if !suspects.is_empty() {
                self.guard.check_store().await?;
            }
            self.collect(suspects).await?;
            if next.is_none() {
                return Ok(());
            }
        }
    }

    async fn collect(&self, objects: BTreeSet<ObjectId>) -> Result<()> {
        self.guard.store_agrees().await;
        let examinations: Vec<_> = objects.into_iter().map(|object| self.examine_or_postpone(object)).collect();
        let survivors = stream::iter(examinations).buffer_unordered(OBJECTS_AT_ONCE).try_concat().await?;
        Ok(self.service.repack(&*self.packs, survivors).await?)
    }

    async fn retry_postponed(&self) {
        let due = self.postponed.lock().due(Instant::now());
        if !due.is_empty()
            && let Err(e) = self.collect(due).await
        {
            self.note_error(&*e);
        }
        if self.postponed.lock().needs_listing() {
            self.full_sweep_due.store(true, Ordering::Release);
        }
    }

    /// An object that is damaged, or that the store refuses, must not hold up the others.
    async fn examine_or_postpone(&self, object: ObjectId) -> Result<Vec<Arc<StripeMeta>>> {
        let examined = self.examine(object).await;
        if let Some(Error::Lost { why, .. }) = examined.as_ref().err().and_then(|e| e.downcast_ref()) {
            self.postponed.lock().add(object, why.clone(), Instant::now());
            return Ok(Vec::new());
        }
        examined.inspect(|_| _ = self.postponed.lock().remove(object))
    }

    /// Deletes the object if it is dead. If it is mostly dead, returns the stripes to move out of it.
    async fn examine(&self, object: ObjectId) -> Result<Vec<Arc<StripeMeta>>> {
        if self.unconfirmed.load(Ordering::Acquire) && object.first.incarnation != self.service.next_stripe()?.incarnation {
            self.progress.lock().unconfirmed += 1;
            return Ok(Vec::new());
        }

        let (mut ids, mut bytes) = (vec![object.first], 0);
        if object.shared {
            match self.store.contents(object).await {
                Ok(contents) => (ids, bytes) = (contents.stripes, contents.bytes),
                Err(Error::Gone { .. }) => return Ok(Vec::new()),
                Err(e) => return Err(e.into()),
            }
        }

        let mut live = Vec::new();
        for used in self.service.stripe_uses(&ids)? {
            match used {
                StripeUse::Publishable => return Ok(Vec::new()),
                StripeUse::Stored(stripe) => live.push(stripe),
                StripeUse::Unused => {}
            }
        }

        if live.is_empty() {
            self.store.delete(object).await?;
            self.progress.lock().deleted += 1;
        }

        let dead = bytes.saturating_sub(live.iter().map(|stripe| stripe.len).sum());
        Ok(if dead > bytes / 2 && dead >= DEAD_BYTES_MIN { live } else { Vec::new() })
    }
}

impl StripeReaper for Collector {
    fn delete(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, std::result::Result<(), String>> {
        let objects = stripes.iter().filter(|stripe| stripe.is_external()).map(|stripe| Locator::of(stripe).object).collect();
        Box::pin(async move { self.collect(objects).await.map_err(|e| e.to_string()) })
    }
}
