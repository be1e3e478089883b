//! One task for each bucket with listeners. It reads the event log and the bucket's policy for all of them.
//!
//! A listener gets every page from its subscription on, or its queue is closed. A failover loses nothing, because the task has a cursor.

use crate::access::rules::Rules;
use crate::door::Inner;
use crate::error;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::{Action, Cursor, Notification, Page, Start};
use holdfast_objstore_proto::meta::{Bucket, Kind, Name};
use parking_lot::Mutex;
use s3s::{S3Result, s3_error};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};

const LISTENERS_MAX: usize = 256;
/// The listeners of a bucket share these pages.
const QUEUE_PAGES: usize = 4;
/// A listener is dropped when it has kept the others waiting for this long without emptying its queue.
const PATIENCE: Duration = Duration::from_secs(2);
/// Events gather for this long between two reads, which bounds the calls to the leader.
const GATHER: Duration = Duration::from_millis(25);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub struct Readers {
    /// A bucket is listed while its task runs. The task takes the new queues from here.
    joining: Mutex<HashMap<(BucketId, String), Vec<Queue>>>,
    slots: Arc<Semaphore>,
}

/// One arrives at least twice a second while the leader answers.
pub struct Update {
    pub page: Page,
    /// Read after the page, so no event passes under a policy that was replaced before the event.
    pub rules: Arc<Rules>,
    /// The number of the page's last event that puts a file at each path.
    arrivals: HashMap<Name, u64>,
}

impl Update {
    fn new(mut page: Page, rules: Arc<Rules>) -> Self {
        // The next event may uncover an older version of the key, so the two go into one page.
        if page.has_more && page.events.len() > 1 {
            page.events.pop_if(|event| event.action == Action::Removed && event.version.is_some());
        }
        let files = page.numbered().filter(|(_, event)| event.kind == Kind::File && event.content.is_some());
        let arrivals = files.map(|(number, event)| (event.path.clone(), number)).collect();
        Self { page, rules, arrivals }
    }

    /// Whether it reports the removal of a key that exists again. A mirror would run that removal beside the copy, and may lose the copy.
    pub fn is_outdated(&self, notification: &Notification) -> bool {
        notification.content.is_none() && self.arrivals.get(notification.key.as_bytes()).is_some_and(|last| *last > notification.number)
    }
}

pub struct Subscription {
    pub updates: mpsc::Receiver<Arc<Update>>,
    /// Events with lower numbers happened before the subscription.
    pub first: u64,
    _slot: OwnedSemaphorePermit,
}

struct Queue {
    sender: mpsc::Sender<Arc<Update>>,
    patience: Duration,
}

impl Default for Readers {
    fn default() -> Self {
        Self { joining: Mutex::default(), slots: Arc::new(Semaphore::new(LISTENERS_MAX)) }
    }
}

/// Returns once the bucket records.
pub async fn subscribe(door: &Arc<Inner>, bucket: &Bucket) -> S3Result<Subscription> {
    let slot = door.readers.slots.clone().try_acquire_owned();
    let slot = slot.map_err(|_| s3_error!(SlowDown, "This gateway already has {LISTENERS_MAX} listeners."))?;
    let page = door.session().await?.meta.events(bucket.id, Start::Now).await.map_err(error::meta)?;
    let cursor = page.map_err(|_| s3_error!(ServiceUnavailable, "The bucket has just stopped recording; try again."))?.start;
    let (sender, updates) = mpsc::channel(QUEUE_PAGES);
    let mut joining = door.readers.joining.lock();
    let entry = joining.entry((bucket.id, String::from_utf8_lossy(&bucket.name).into()));
    if matches!(entry, Entry::Vacant(_)) {
        tokio::spawn(run(door.clone(), entry.key().clone(), cursor));
    }
    entry.or_default().push(Queue { sender, patience: PATIENCE });
    Ok(Subscription { updates, first: cursor.next, _slot: slot })
}

async fn run(door: Arc<Inner>, id: (BucketId, String), mut cursor: Cursor) {
    let mut queues = Vec::new();
    loop {
        let outcome = read(&door, &id.1, cursor).await;
        {
            let mut joining = door.readers.joining.lock();
            queues.append(joining.entry(id.clone()).or_default());
            queues.retain(|queue| !queue.sender.is_closed() && !queue.patience.is_zero());
            if queues.is_empty() || matches!(outcome, Ok(None)) || door.closing.load(Ordering::Acquire) {
                joining.remove(&id);
                return;
            }
        }
        let Ok(Some(update)) = outcome else {
            sleep(RETRY_PAUSE).await;
            continue;
        };
        cursor = update.page.end();
        futures::future::join_all(queues.iter_mut().map(|queue| queue.push(update.clone()))).await;
        if !update.page.has_more {
            sleep(GATHER).await;
        }
    }
}

/// `None` after a gap, or if the name no longer leads to the bucket.
async fn read(door: &Inner, name: &str, cursor: Cursor) -> S3Result<Option<Arc<Update>>> {
    let page = door.session().await?.meta.events(cursor.bucket, Start::After(cursor)).await;
    let Some(current) = door.rules.current(door, name, None).await?.filter(|current| current.bucket.id == cursor.bucket) else {
        return Ok(None);
    };
    Ok(page.map_err(error::meta)?.ok().map(|page| Arc::new(Update::new(page, current.rules))))
}

impl Queue {
    async fn push(&mut self, update: Arc<Update>) {
        if self.sender.capacity() == QUEUE_PAGES {
            self.patience = PATIENCE;
        }
        let started = Instant::now();
        self.patience = match timeout(self.patience, self.sender.send(update)).await {
            Ok(_) => self.patience.saturating_sub(started.elapsed()),
            Err(_) => Duration::ZERO,
        };
    }
}
