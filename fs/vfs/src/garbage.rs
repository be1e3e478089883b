//! Stripes that no map refers to and no Publish will name: deleted in the background.
//!
//! What always holds: only a stripe that was never named, or whose naming was refused for good, comes here; its readers have a while to finish.
//! What it leaves out: what does not fit here: reconciliation finds that.

use crate::tables::Tables;
use holdfast_objstore_proto::meta::Command;
use holdfast_objstore_proto::{StripeId, StripeMeta};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use tokio::time::Instant;

/// Stripes waiting at most.
const STRIPES_MAX: usize = 64 << 10;
const DISCARDS_PER_COMMAND: usize = 1024;

pub(crate) struct Garbage {
    me: Weak<Garbage>,
    tables: Arc<Tables>,
    buried: Mutex<Buried>,
}

impl Garbage {
    pub fn new(tables: &Arc<Tables>) -> Arc<Self> {
        Arc::new_cyclic(|me| Self { me: me.clone(), tables: tables.clone(), buried: Mutex::default() })
    }
}

#[derive(Default)]
pub(crate) struct Buried {
    queue: VecDeque<(Instant, Vec<Arc<StripeMeta>>)>,
    stripes: usize,
    /// The stripes with shards that are queued or being deleted.
    stored: usize,
}

/// Stripes that are written and not named yet: dropped, they are garbage.
pub(crate) struct Unnamed<'a> {
    pub garbage: &'a Garbage,
    pub stripes: Vec<Arc<StripeMeta>>,
}

impl Unnamed<'_> {
    /// A command that names them is on its way: what becomes of it may stay unknown.
    pub fn named(&mut self) -> Vec<Arc<StripeMeta>> {
        std::mem::take(&mut self.stripes)
    }
}

impl Drop for Unnamed<'_> {
    fn drop(&mut self) {
        self.garbage.bury(self.named());
    }
}

/// A write that has not succeeded. If it is dropped, its id is given up.
pub(crate) struct Attempt<'a> {
    pub garbage: &'a Garbage,
    pub id: Option<StripeId>,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.garbage.give_up(&[id]);
        }
    }
}

impl Garbage {
    /// Tells the leader that these ids will never be published. Until then it must keep any shard that has one.
    fn give_up(&self, ids: &[StripeId]) {
        // Like large stripes, this needs OSDs.
        if self.tables.stripe_bytes().is_some() && !self.tables.is_stopping() {
            self.delete_later(ids.iter().map(|id| Arc::new(StripeMeta::bare(*id, 0))).collect());
        }
    }

    /// Whether a deletion is about to free space.
    pub(crate) fn has_shards(&self) -> bool {
        self.buried.lock().stored > 0
    }

    /// Deletes stripes after the grace. Never blocks.
    pub(crate) fn bury(&self, mut stripes: Vec<Arc<StripeMeta>>) {
        // What never had shards leaves none.
        stripes.retain(|s| !s.is_bare());
        if stripes.is_empty() {
            return;
        }
        self.tables.metrics().vfs_stripes_superseded.inc_by(stripes.len() as u64);
        self.delete_later(stripes);
    }

    fn delete_later(&self, stripes: Vec<Arc<StripeMeta>>) {
        let due = Instant::now() + self.tables.config.delete_grace;
        {
            let mut garbage = self.buried.lock();
            if garbage.stripes + stripes.len() > STRIPES_MAX {
                tracing::warn!(stripes = stripes.len(), "too much garbage at once: left to reconciliation");
                return;
            }
            garbage.stripes += stripes.len();
            garbage.stored += stripes.iter().filter(|stripe| !stripe.is_bare()).count();
            garbage.queue.push_back((due, stripes));
        }
        let me = self.me.clone();
        self.tables.runtime.spawn(async move {
            tokio::time::sleep_until(due).await;
            if let Some(me) = me.upgrade() {
                me.delete_buried(false).await;
            }
        });
    }

    /// Hands stripes to the leader. The uploads of external ones must end first, or an object could arrive after its delete.
    async fn discard(&self, stripes: Vec<Arc<StripeMeta>>) {
        for batch in stripes.chunks(DISCARDS_PER_COMMAND) {
            let discarded = async {
                let stripes = if batch[0].is_external() { self.tables.objects.flush(batch.to_vec()).await.ok()? } else { batch.to_vec() };
                let s = self.tables.current_session();
                s.submit(Command::DiscardStripes { stripes }).await.ok()
            };
            if discarded.await.is_none() && !self.tables.is_stopping() {
                self.delete_later(batch.to_vec());
            }
        }
    }

    /// Deletes what is due, or all. A failure leaves garbage that reconciliation finds.
    pub(crate) async fn delete_buried(&self, all: bool) {
        let mut batch = Vec::new();
        {
            let mut garbage = self.buried.lock();
            let now = Instant::now();
            while let Some((_, stripes)) = garbage.queue.pop_front_if(|(due, _)| all || *due <= now) {
                garbage.stripes -= stripes.len();
                batch.extend(stripes);
            }
        }
        let given_up: Vec<_> = batch.extract_if(.., |stripe| stripe.is_bare()).collect();
        let count = batch.len();
        self.delete_now(batch).await;
        self.tables.metrics().vfs_stripes_deleted.inc_by(count as u64);
        self.buried.lock().stored -= count;
        if !self.tables.is_stopping() {
            self.discard(given_up).await;
        }
    }

    async fn delete_now(&self, batch: Vec<Arc<StripeMeta>>) {
        if batch.is_empty() {
            return;
        }
        if batch[0].is_external() || self.tables.config.is_scoped {
            return self.discard(batch).await;
        }
        let ids: Vec<_> = batch.iter().map(|stripe| stripe.id).collect();
        let deleted =
            self.tables.objects.delete(batch).await.inspect_err(|e| tracing::warn!(error = %e, "superseded stripes are not deleted"));
        // An OSD that has missed the delete returns with its shards.
        if deleted.is_err() || self.tables.objects.expects_return() {
            self.give_up(&ids);
        }
    }
}
