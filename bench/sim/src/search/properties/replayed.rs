//! Replayed: a listing and the later events give the present listing, or the feed reports a gap that has a cause in the plan.
//!
//! A webhook gets exactly the notifications of those events, in order for each key, or its loss is counted.

use crate::Broken;
use crate::search::run::Run;
use crate::search::site::PATIENCE;
use holdfast_meta_client::MetaResult;
use holdfast_meta_core::{KvRead, StateError, events, read};
use holdfast_meta_server::{Delivery, PostError, Receivers};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::{
    Action, Cursor, Endpoint, Event, EventChange, Filter, Gap, NotificationKind as N, Rule, Shows, Start, Syntax,
};
use holdfast_objstore_proto::meta::{Kind, ListItem, ListQuery, Name};
use parking_lot::Mutex;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub const WEBHOOK: &str = "receiver";
const PROPERTY: &str = "replayed";

/// The size and the ETag of each file.
type Listing = BTreeMap<Name, Option<(u64, String)>>;
/// For each key, the numbers of its notifications in the order of their first arrival.
type Notified = BTreeMap<String, Vec<u64>>;

#[derive(Default)]
pub struct Consumers {
    /// By site and bucket.
    feeds: RefCell<BTreeMap<(usize, BucketId), Feed>>,
    pub receivers: [Arc<Receiver>; 2],
    may_trim: Cell<bool>,
    may_pause: Cell<bool>,
}

struct Feed {
    cursor: Cursor,
    listing: Listing,
    /// The number from which the rule has applied, and what the webhook must get from there.
    expected: Option<(u64, Notified)>,
}

/// Delays every message, loses some, and loses the answer to others.
#[derive(Default)]
pub struct Receiver {
    posts: AtomicU64,
    /// By bucket and incarnation.
    received: Mutex<BTreeMap<(BucketId, u32), Notified>>,
}

impl Receivers for Receiver {
    fn post<'a>(&'a self, _: &'a Endpoint, Delivery { bucket, notification, .. }: &'a Delivery) -> BoxFuture<'a, Result<(), PostError>> {
        Box::pin(async move {
            let count = self.posts.fetch_add(1, Ordering::Relaxed);
            sleep(Duration::from_millis(count * 37 % 200)).await;
            if !count.is_multiple_of(7) {
                let mut received = self.received.lock();
                let numbers = received.entry((*bucket, notification.incarnation)).or_default().entry(notification.key.clone()).or_default();
                if !numbers.contains(&notification.number) {
                    numbers.push(notification.number);
                }
            }
            if count % 7 < 2 { Err(PostError { reason: "no answer".into(), ..PostError::default() }) } else { Ok(()) }
        })
    }
}

impl Consumers {
    pub fn excuse(&self, site: usize, change: &EventChange) {
        match change {
            EventChange::Keep { keep_ns: Some(_), .. } => self.may_trim.set(true),
            EventChange::Listen { .. } => self.may_pause.set(true),
            EventChange::DeleteWebhook { .. } => {
                self.feeds.borrow_mut().iter_mut().filter(|(id, _)| id.0 == site).for_each(|(_, feed)| feed.expected = None);
            }
            _ => {}
        }
    }
}

pub fn rule() -> Rule {
    let kinds =
        vec![N::Put, N::Post, N::Copy, N::CompleteMultipartUpload, N::Delete, N::DeleteMarkerCreated, N::Expired, N::ExpiredWithMarker];
    let shows = Shows { versions: true, metadata: false };
    Rule { webhook: WEBHOOK.into(), filter: Filter { kinds, shows, ..Filter::default() }, ..Rule::default() }
}

/// Catches up, or else starts at `cursor`. As for a real consumer, the listing is newer than the cursor.
pub async fn follow(run: &Run, site: usize, cursor: Cursor, has_rule: bool) -> Result<(), Broken> {
    catch_up(run, site, cursor.bucket).await?;
    let Ok(listing) = run.query(site, |service| service.read(|kv| list(kv, cursor.bucket))?).await? else { return Ok(()) };
    let mut feeds = run.consumers.feeds.borrow_mut();
    let feed = feeds.entry((site, cursor.bucket)).or_insert(Feed { cursor, listing, expected: None });
    if has_rule {
        feed.expected.get_or_insert((feed.cursor.next, Notified::new()));
    }
    Ok(())
}

/// The clients are at rest. Their files may still have to finish.
pub async fn check(run: &Run) -> Result<(), Broken> {
    let followed = Vec::from_iter(run.consumers.feeds.borrow().keys().copied());
    for (site, bucket) in followed {
        let deadline = Instant::now() + PATIENCE;
        while let Some(why) = difference(run, site, bucket).await? {
            if Instant::now() > deadline {
                return Err((PROPERTY, format!("{bucket} of site {site}: {why}")));
            }
            sleep(Duration::from_secs(3)).await;
        }
    }
    Ok(())
}

async fn difference(run: &Run, site: usize, bucket: BucketId) -> Result<Option<String>, Broken> {
    catch_up(run, site, bucket).await?;

    let read = |service: &holdfast_meta_server::Service| {
        let lost = service.read(|kv| events::webhook(kv, WEBHOOK))?.map_or(0, |webhook| webhook.lost);
        Ok((service.read(|kv| list(kv, bucket))??, lost > 0 && run.consumers.may_trim.get() || service.event_status()?.is_held))
    };
    let Ok((listing, is_excused)) = run.query(site, read).await? else { return Ok(None) };

    let feeds = run.consumers.feeds.borrow();
    let Some(feed) = feeds.get(&(site, bucket)) else { return Ok(None) };
    if let Some(key) = first_difference(&feed.listing, &listing) {
        return Ok(Some(format!("the feed gives {:?} for {key:?}, and a listing {:?}", feed.listing.get(key), listing.get(key))));
    }

    if let Some((from, expected)) = feed.expected.as_ref().filter(|_| !is_excused) {
        let mut received =
            run.consumers.receivers[site].received.lock().get(&(bucket, feed.cursor.incarnation)).cloned().unwrap_or_default();
        received.values_mut().for_each(|numbers| numbers.retain(|number| number >= from));
        received.retain(|_, numbers| !numbers.is_empty());
        if let Some(key) = first_difference(expected, &received) {
            return Ok(Some(format!("the webhook got {:?} for {key}, and the feed has {:?}", received.get(key), expected.get(key))));
        }
        run.count("webhooks compared with their feeds");
    }

    run.count("feeds replayed");
    Ok(None)
}

fn first_difference<'a, K: Ord, V: PartialEq>(one: &'a BTreeMap<K, V>, other: &'a BTreeMap<K, V>) -> Option<&'a K> {
    BTreeSet::from_iter(one.keys().chain(other.keys())).into_iter().find(|key| one.get(key) != other.get(key))
}

/// Drops the consumer after a gap, or if its bucket is gone.
async fn catch_up(run: &Run, site: usize, bucket: BucketId) -> Result<(), Broken> {
    let Some(mut feed) = run.consumers.feeds.borrow_mut().remove(&(site, bucket)) else { return Ok(()) };
    loop {
        let page = match run.command(site, async |leader| leader.service.read_events(bucket, Start::After(feed.cursor)).await).await? {
            Ok(Ok(page)) => page,
            Ok(Err(gap)) => return check_cause(run, gap),
            Err(_) => return Ok(()),
        };
        for (number, event) in page.numbered() {
            run.note(format_args!("event of {bucket}: {:?} {:?} {:?}", event.action, event.path, event.content));
            feed.replay(number, event);
        }
        feed.cursor = page.end();
        if !page.has_more {
            run.consumers.feeds.borrow_mut().insert((site, bucket), feed);
            return Ok(());
        }
    }
}

fn check_cause(run: &Run, gap: Gap) -> Result<(), Broken> {
    run.count("gaps reported");
    let has_cause = match gap {
        Gap::Trimmed => run.consumers.may_trim.get(),
        // A demotion pauses a log, and so does an hour without a reader.
        Gap::Paused => run.consumers.may_pause.get() || run.sites().count() > 1 || run.clock.now_ns() > 3600 * 1_000_000_000,
        Gap::Restored => true,
        Gap::OtherBucket => false,
    };
    if has_cause { Ok(()) } else { Err((PROPERTY, format!("a feed fails without a cause: {gap}"))) }
}

impl Feed {
    fn replay(&mut self, number: u64, event: &Event) {
        if let Some((_, expected)) = &mut self.expected {
            for notification in rule().filter.select(Syntax::Literal, number, event).into_iter().flatten() {
                expected.entry(notification.key).or_default().push(number);
            }
        }
        let mut remove = |path: &Name| {
            self.listing.remove(path);
            if event.kind == Kind::Dir {
                self.listing.retain(|key, _| !key.strip_prefix(&path[..]).is_some_and(|rest| rest.starts_with(b"/")));
            }
        };
        match &event.action {
            Action::VersionRemoved | Action::ObjectRemoved | Action::AttributesChanged => return,
            Action::LeftWithDirectory if event.kind == Kind::Dir => return,
            Action::Removed | Action::MarkerCreated | Action::Discarded | Action::LeftWithDirectory => return remove(&event.path),
            Action::Renamed { from } => remove(from),
            Action::Created | Action::Uncovered => {}
        }
        if event.kind == Kind::File {
            self.listing.insert(event.path.clone(), event.content.clone());
        }
    }
}

fn list(kv: &dyn KvRead, bucket: BucketId) -> Result<MetaResult<Listing>, StateError> {
    let mut listing = Listing::new();
    let mut query = ListQuery { keys_max: 1000, ..ListQuery::default() };
    loop {
        let page = match read::list(kv, bucket, &query)? {
            Ok(page) => page,
            Err(error) => return Ok(Err(error)),
        };
        for item in page.items {
            if let ListItem::Object { key, attr, info } = item
                && attr.kind == Kind::File
            {
                listing.insert(key, info.etag.map(|etag| (attr.size, etag)));
            }
        }
        query.after = page.next;
        if query.after.is_none() {
            return Ok(Ok(listing));
        }
    }
}
