//! Delivers the notifications of one bucket to one webhook.
//!
//! A notification is posted only after the earlier ones for its key have ended. It ends when it is acknowledged, skipped or trimmed.

use super::{LaneId, wake_worker};
use crate::service::handles::Context;
use crate::service::reads::cold::Rows;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_meta_core::events::{self, Log};
use holdfast_meta_core::{KvRead, StateError, read};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::{Endpoint, Notification, Rule};
use holdfast_objstore_proto::meta::{MetaResult, Name};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

/// For one webhook, over all its buckets.
const POSTS_MAX: usize = 16;
/// A lane reads this many events whenever fewer notifications than this are waiting.
const WINDOW_EVENTS: usize = 64;
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
const REJECTIONS_MAX: u32 = 10;
/// An unclear rejection skips a notification only once the webhook has acknowledged others between this many of its attempts.
/// One would also occur at the start of an outage, and one at its end.
const SINGLED_OUT_MIN: u32 = 3;
/// A lane lets commits gather for this long, so that a busy bucket does not wake it for each one.
const GATHER: Duration = Duration::from_millis(10);

pub trait Receivers: Send + Sync + 'static {
    /// Makes one attempt, which ends within a bounded time. Dropping the future cancels it.
    fn post<'a>(&'a self, endpoint: &'a Endpoint, delivery: &'a Delivery) -> BoxFuture<'a, Result<(), PostError>>;
}

#[derive(Debug)]
pub struct Delivery {
    pub bucket: BucketId,
    pub bucket_name: Name,
    pub rule_id: String,
    pub arn: String,
    pub notification: Notification,
}

#[derive(Debug, Clone, Default)]
pub struct PostError {
    /// A sentence for the operator, without the URL or the response's body.
    pub reason: String,
    pub blame: Blame,
    /// The receiver wants no message for this long.
    pub retry_after: Option<Duration>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Blame {
    #[default]
    Receiver,
    /// The receiver works, and refuses this message.
    Message,
    /// A broken receiver gives the same answer to every message.
    Unclear,
}

/// What the lanes of one webhook share.
struct Shared {
    posts: Semaphore,
    acknowledged: AtomicU64,
    /// The end of the pause that the receiver at this endpoint has asked for.
    pause: Mutex<Option<(Endpoint, Instant)>>,
}

impl Shared {
    fn paused_until(&self, endpoint: &Endpoint) -> Option<Instant> {
        self.pause.lock().as_ref().filter(|(paused, until)| paused == endpoint && *until > Instant::now()).map(|(_, until)| *until)
    }
}

pub(super) struct Lane {
    bucket: BucketId,
    webhook: String,
    receivers: Arc<dyn Receivers>,
    shared: Arc<Shared>,
    pub state: Mutex<LaneState>,
}

#[derive(Default, Clone)]
pub(super) struct LaneState {
    /// No event with a lower number is waiting.
    pub next: u64,
    /// Skipped notifications that no commit has counted yet.
    pub skipped: u64,
    pub failure: Option<String>,
}

/// The rules and the webhook at one revision of the log.
struct Settings {
    revision: u64,
    rules: Vec<Rule>,
    endpoint: Endpoint,
    position: u64,
}

struct Waiting {
    delivery: Arc<Delivery>,
    is_posting: bool,
    attempts: u32,
    rejections: u32,
    /// The webhook's count of acknowledgements at the last rejection.
    acknowledged: Option<u64>,
    /// The rejections before which that count had grown.
    singled_out: u32,
    failure: Option<String>,
}

struct Window {
    waiting: VecDeque<Waiting>,
    /// The number of the first event that was not read.
    unread: u64,
}

impl Lane {
    /// `sibling` is any other lane of the same webhook.
    pub fn new((bucket, webhook): LaneId, receivers: Arc<dyn Receivers>, sibling: Option<&Lane>) -> Self {
        let new = || Arc::new(Shared { posts: Semaphore::new(POSTS_MAX), acknowledged: AtomicU64::new(0), pause: Mutex::default() });
        let shared = sibling.map_or_else(new, |sibling| sibling.shared.clone());
        Self { bucket, webhook, receivers, shared, state: Mutex::default() }
    }

    /// Ends when no rule names the webhook, or when the state has failed.
    pub async fn run(self: Arc<Self>, ctx: Context) {
        while let Ok(Some(settings)) = ctx.view_applied(|kv| self.settings(kv).map(Ok)) {
            if self.deliver(&ctx, &settings).await.is_err() {
                break;
            }
        }
        wake_worker(&ctx);
    }

    fn settings(&self, kv: &dyn KvRead) -> Result<Option<Settings>, StateError> {
        let Some((log, webhook)) = Log::of(kv, self.bucket)?.zip(events::webhook(kv, &self.webhook)?) else { return Ok(None) };
        let Some(position) = events::positions(kv, self.bucket)?.remove(&self.webhook) else { return Ok(None) };
        let mut rules = events::rules(kv, self.bucket)?;
        rules.retain(|rule| rule.webhook == self.webhook);
        Ok(Some(Settings { revision: log.revision, rules, endpoint: webhook.endpoint, position }))
    }

    /// Returns when the settings have changed.
    async fn deliver(&self, ctx: &Context, settings: &Settings) -> MetaResult<()> {
        let mut window = Window { waiting: VecDeque::new(), unread: settings.position.max(self.state.lock().next) };
        let mut posts = FuturesUnordered::new();
        let watch = ctx.state().event_logs.watch(self.bucket);

        loop {
            let changed = watch.notified();
            let log = ctx.view_applied(|kv| Log::of(kv, self.bucket).map(Ok))?;
            let Some(log) = log.filter(|log| log.revision == settings.revision) else { return Ok(()) };

            // A post in flight stays, so that no later one for its key overtakes it.
            window.waiting.retain(|waiting| waiting.is_posting || waiting.delivery.notification.number >= log.first);
            if window.wants_more(&log) {
                self.read(ctx, settings, &log, &mut window).await?;
            }

            while let Some(waiting) = window.next_to_post() {
                waiting.is_posting = true;
                posts.push(self.post(&settings.endpoint, waiting.delivery.clone(), waiting.attempts));
            }

            self.publish(ctx, &window, &log);
            tokio::select! {
                biased;
                Some((delivery, outcome)) = posts.next() => self.settle(ctx, &mut window, &delivery, outcome),
                () = tokio::task::yield_now(), if window.wants_more(&log) => {}
                () = async { changed.await; sleep(GATHER).await } => {}
            }
        }
    }

    async fn read(&self, ctx: &Context, settings: &Settings, log: &Log, window: &mut Window) -> MetaResult<()> {
        let from = window.unread.max(log.first);
        let read = || ctx.view_applied(|kv| Ok(Ok((events::stored_from(kv, self.bucket, from, WINDOW_EVENTS)?, self.bucket_name(kv)?))));
        let (mut found, bucket_name) = ctx.when_cached(Rows::Events(self.bucket, from), read).await?;

        // Newer events may fall under newer rules.
        found.retain(|stored| stored.number < log.next);
        window.unread = found.last().map_or(log.next, |last| last.number + 1);

        for (rule, notification) in
            found.iter().flat_map(|stored| Rule::select(&settings.rules, &self.webhook, stored.number, &stored.event))
        {
            let delivery = Delivery {
                bucket: self.bucket,
                bucket_name: bucket_name.clone(),
                rule_id: rule.id.clone(),
                arn: rule.arn.clone(),
                notification,
            };
            window.waiting.push_back(Waiting {
                delivery: Arc::new(delivery),
                is_posting: false,
                attempts: 0,
                rejections: 0,
                acknowledged: None,
                singled_out: 0,
                failure: None,
            });
        }
        Ok(())
    }

    fn bucket_name(&self, kv: &dyn KvRead) -> Result<Name, StateError> {
        let deleted_as = Log::of(kv, self.bucket)?.and_then(|log| log.deleted_as);
        Ok(deleted_as.or(read::bucket_by_id(kv, self.bucket)?.map(|bucket| bucket.name)).unwrap_or_default())
    }

    async fn post(&self, endpoint: &Endpoint, delivery: Arc<Delivery>, attempts: u32) -> (Arc<Delivery>, Result<(), PostError>) {
        if attempts > 0 {
            sleep(RETRY_PAUSE_MIN.saturating_mul(2u32.saturating_pow(attempts - 1)).min(RETRY_PAUSE_MAX)).await;
        }
        let _permit = self.shared.posts.acquire().await;
        while let Some(until) = self.shared.paused_until(endpoint) {
            sleep_until(until).await;
        }
        let outcome = self.receivers.post(endpoint, &delivery).await;
        if let Err(PostError { retry_after: Some(pause), .. }) = &outcome {
            let until = Instant::now() + *pause;
            let longest = self.shared.paused_until(endpoint).map_or(until, |earlier| earlier.max(until));
            *self.shared.pause.lock() = Some((endpoint.clone(), longest));
        }
        (delivery, outcome)
    }

    fn settle(&self, ctx: &Context, window: &mut Window, delivery: &Arc<Delivery>, outcome: Result<(), PostError>) {
        let Some(index) = window.waiting.iter().position(|waiting| Arc::ptr_eq(&waiting.delivery, delivery)) else { return };
        let Err(error) = outcome else {
            ctx.metrics().notifications_delivered.inc();
            self.shared.acknowledged.fetch_add(1, Ordering::Relaxed);
            window.waiting.remove(index);
            return;
        };

        let waiting = &mut window.waiting[index];
        waiting.is_posting = false;
        waiting.attempts = waiting.attempts.saturating_add(1);
        waiting.failure = Some(error.reason);
        if error.blame == Blame::Receiver {
            return;
        }

        let acknowledged = self.shared.acknowledged.load(Ordering::Relaxed);
        if waiting.acknowledged.replace(acknowledged).is_some_and(|before| before < acknowledged) {
            waiting.singled_out += 1;
        }

        waiting.rejections = waiting.rejections.saturating_add(1);
        if waiting.rejections >= REJECTIONS_MAX && (error.blame == Blame::Message || waiting.singled_out >= SINGLED_OUT_MIN) {
            let sequencer = delivery.notification.sequencer();
            tracing::warn!(
                sequencer,
                "the webhook {} has rejected a notification {} times; it is skipped",
                self.webhook,
                waiting.rejections
            );
            self.state.lock().skipped += 1;
            window.waiting.remove(index);
        }
    }

    fn publish(&self, ctx: &Context, window: &Window, log: &Log) {
        let mut state = self.state.lock();
        let mut numbers = window.waiting.iter().map(|waiting| waiting.delivery.notification.number);
        let next = numbers.find(|number| *number >= log.first).unwrap_or(window.unread);
        if next != state.next || state.skipped > 0 {
            wake_worker(ctx);
        }
        state.next = next;
        state.failure = window.waiting.iter().find_map(|waiting| waiting.failure.clone());
    }
}

impl Window {
    fn wants_more(&self, log: &Log) -> bool {
        self.waiting.len() < WINDOW_EVENTS && self.unread < log.next
    }

    fn next_to_post(&mut self) -> Option<&mut Waiting> {
        let is_free = |(index, waiting): (usize, &Waiting)| {
            !waiting.is_posting
                && !self.waiting.range(..index).any(|earlier| earlier.delivery.notification.overlaps(&waiting.delivery.notification))
        };
        let index = self.waiting.iter().enumerate().position(is_free)?;
        self.waiting.get_mut(index)
    }
}
