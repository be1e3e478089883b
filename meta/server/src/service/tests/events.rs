//! What listeners and webhooks get, and what the leader does for them while nothing happens.

use super::replication::site::{Site, on_request, pair};
use super::rig::{Client, OWNER, n};
use crate::{Blame, Delivery, PostError, Receivers};
use holdfast_meta_core::events::Log;
use holdfast_meta_core::read;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_proto::events::{
    Endpoint, EventChange, Filter, Notification, NotificationKind as N, Page, Rule, Start, WebhookChange,
};
use holdfast_objstore_proto::meta::{Command, HistoryChange, Kind, ListItem, ListQuery, Name, ProtectionChange, RenameMode, Shape};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const MINUTE: Duration = Duration::from_secs(60);

fn everything() -> Filter {
    Filter { kinds: vec![N::Put, N::Delete, N::DeleteMarkerCreated], ..Filter::default() }
}

#[derive(Default)]
struct Receiver {
    /// The answer to each key that starts with this text.
    refusal: Mutex<Option<(&'static str, PostError)>>,
    attempts: Mutex<Vec<Instant>>,
    acknowledged: Mutex<Vec<Notification>>,
}

impl Receivers for Receiver {
    fn post<'a>(&'a self, _: &'a Endpoint, delivery: &'a Delivery) -> BoxFuture<'a, Result<(), PostError>> {
        self.attempts.lock().push(Instant::now());
        let refusal = self.refusal.lock().clone().filter(|(prefix, _)| delivery.notification.key.starts_with(*prefix));
        if refusal.is_none() {
            self.acknowledged.lock().push(delivery.notification.clone());
        }
        Box::pin(std::future::ready(refusal.map_or(Ok(()), |(_, error)| Err(error))))
    }
}

async fn subscribe(site: &Site, receiver: &Arc<Receiver>) {
    let bucket = site.bucket.id;
    let webhook = WebhookChange { name: "hook".into(), secret: Some(Secret::default()), added: vec![bucket], ..Default::default() };
    site.service.change_events(EventChange::CreateWebhook(webhook)).await.unwrap();
    let rules = vec![Rule { webhook: "hook".into(), filter: everything(), ..Rule::default() }];
    site.run(Command::Events(Box::new(EventChange::SetRules { bucket, rules }))).await.unwrap();
    site.service.deliver_events_to(receiver.clone());
}

async fn subscribed() -> (Site, Arc<Receiver>) {
    let site = Site::new(Shape::Flat, 0).await;
    let receiver = Arc::new(Receiver::default());
    subscribe(&site, &receiver).await;
    (site, receiver)
}

fn lost_and_waiting(site: &Site) -> (u64, u64) {
    let status = site.service.event_status().unwrap().webhooks.remove(0);
    (status.webhook.lost, status.backlog)
}

#[tokio::test(start_paused = true)]
async fn an_unclear_rejection_skips_a_record_only_while_others_succeed() {
    let (site, receiver) = subscribed().await;
    let unclear = PostError { blame: Blame::Unclear, ..PostError::default() };
    *receiver.refusal.lock() = Some(("", unclear.clone()));
    for key in ["bad", "good"] {
        site.put(n(key), vec![1]).await.unwrap();
    }
    sleep(20 * MINUTE).await;
    assert_eq!(lost_and_waiting(&site), (0, 2));
    *receiver.refusal.lock() = Some(("bad", unclear));
    for _ in 0..5 {
        site.put(n("later"), vec![1]).await.unwrap();
        sleep(MINUTE).await;
    }
    assert_eq!((lost_and_waiting(&site), receiver.acknowledged.lock().len()), ((1, 0), 6));
}

#[tokio::test(start_paused = true)]
async fn a_receiver_gets_no_post_during_the_pause_that_it_asks_for() {
    let (site, receiver) = subscribed().await;
    *receiver.refusal.lock() = Some(("", PostError { retry_after: Some(5 * MINUTE), ..PostError::default() }));
    site.put(n("first"), vec![1]).await.unwrap();
    sleep(MINUTE).await;
    *receiver.refusal.lock() = None;
    site.put(n("second"), vec![1]).await.unwrap();
    sleep(5 * MINUTE).await;
    let attempts = receiver.attempts.lock().clone();
    assert_eq!(Vec::from_iter(attempts.iter().map(|time| (*time - attempts[0]).as_secs())), [0, 300, 300]);
}

#[tokio::test(start_paused = true)]
async fn idle_logs_cost_no_round_until_an_event_is_due() {
    let (site, _receiver) = subscribed().await;
    let keep_ns = Some(30 * MINUTE.as_nanos() as i64);
    site.service.change_events(EventChange::Keep { bucket: site.bucket.id, keep_ns }).await.unwrap();
    site.put(n("key"), vec![1]).await.unwrap();
    sleep(MINUTE).await;
    let rounds = || site.service.event_rounds();
    let before = rounds();
    sleep(25 * MINUTE).await;
    assert_eq!(rounds(), before);
    assert!(site.service.event_status().unwrap().log_bytes > 0);
    sleep(6 * MINUTE).await;
    assert_eq!((site.service.event_status().unwrap().log_bytes, lost_and_waiting(&site)), (0, (0, 0)));
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_briefly_wrong_drops_no_event_and_ends_no_recording() {
    const MONTH_NS: u64 = 30 * 24 * 3600 * 1_000_000_000;
    for wrong_ns in [0, 2 * MONTH_NS] {
        let (site, receiver) = subscribed().await;
        let set_clock = |ahead_ns| site.clock.ahead_ns.store(ahead_ns, Ordering::Relaxed);
        set_clock(MONTH_NS);
        *receiver.refusal.lock() = Some(("", PostError::default()));
        let cursor = site.service.read_events(site.bucket.id, Start::Now).await.unwrap().unwrap().start;

        // The oldest event has the wrong time, and the next one meets the wrong clock.
        for ahead_ns in [wrong_ns, MONTH_NS, wrong_ns, MONTH_NS] {
            set_clock(ahead_ns);
            site.put(n("key"), vec![1]).await.unwrap();
            sleep(2 * MINUTE).await;
        }
        assert_eq!(lost_and_waiting(&site), (0, 4));
        assert!(site.service.read(|kv| Log::of(kv, site.bucket.id)).unwrap().unwrap().is_listened);

        *receiver.refusal.lock() = None;
        sleep(2 * MINUTE).await;
        assert_eq!((lost_and_waiting(&site), receiver.acknowledged.lock().len()), ((0, 0), 4));
        assert_eq!(site.service.read_events(site.bucket.id, Start::After(cursor)).await.unwrap().unwrap().events.len(), 4);
    }
}

#[tokio::test(start_paused = true)]
async fn files_that_stay_open_are_rarely_examined() {
    let site = Site::new(Shape::Tree, 0).await;
    site.protect(ProtectionChange::EnableVersioning).await.unwrap();
    let mount = Client::mount(&site.service, "mount").await;
    for number in 0..250 {
        let ino = mount.ids.inode().await.unwrap();
        let name = number.to_string().into();
        let create =
            Command::Create { dir: site.bucket.root, name, ino, kind: Kind::File, mode: 0o644, owner: OWNER, rdev: 0, target: Name::new() };
        mount.meta.submit(create).await.unwrap();
        mount.meta.opened(ino).await.unwrap();
    }
    sleep(MINUTE).await;
    mount.events.lists.store(0, Ordering::SeqCst);
    sleep(MINUTE).await;
    let passes = mount.events.lists.load(Ordering::SeqCst);
    assert!((1..=8).contains(&passes), "{passes} passes");
}

#[tokio::test(start_paused = true)]
async fn sequencers_grow_across_switches_of_the_site() {
    let (mut primary, mut replica) = pair(Shape::Flat, 0).await;
    let receiver = Arc::new(Receiver::default());
    for site in [&primary, &replica] {
        subscribe(site, &receiver).await;
        sleep(MINUTE).await;
    }
    for _ in 0..4 {
        replica.sync().await;
        primary.put(n("key"), vec![1]).await.unwrap();
        sleep(MINUTE).await;
        primary.service.demote(&n("home"), on_request()).await.unwrap();
        replica.sync().await;
        replica.service.promote(&n("home"), None, None).await.unwrap();
        std::mem::swap(&mut primary, &mut replica);
    }
    let sequencers = Vec::from_iter(receiver.acknowledged.lock().iter().map(Notification::sequencer));
    assert!(sequencers.len() == 4 && sequencers.is_sorted_by(|earlier, later| earlier < later), "{sequencers:?}");
    primary.check();
}

fn listed_keys(site: &Site) -> BTreeSet<String> {
    let items = site.read(|kv| read::list(kv, site.bucket.id, &ListQuery { keys_max: 1000, ..ListQuery::default() })).items;
    let key = |item| if let ListItem::Object { key, .. } = item { String::from_utf8(Vec::from(key)).ok() } else { None };
    items.into_iter().filter_map(key).collect()
}

/// A mirror knows nothing of directories or versions. It copies or removes one key for each record.
fn follow(mirror: &mut BTreeSet<String>, page: &Page) {
    let mut filter = everything();
    filter.shows.versions = true;
    for record in page.numbered().flat_map(|(number, event)| filter.select_for_listener(number, event)).flatten() {
        if record.content.is_some() {
            mirror.insert(record.key);
        } else {
            mirror.remove(&record.key);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_mirror_that_follows_a_listener_ends_with_the_listed_keys() {
    for seed in 0..12 {
        let site = Site::new(if seed % 4 == 0 { Shape::Flat } else { Shape::Tree }, seed).await;
        if seed % 2 == 0 {
            site.protect(ProtectionChange::EnableVersioning).await.unwrap();
        }
        let mut rng = Rng::new(seed);
        let mut cursor = site.service.read_events(site.bucket.id, Start::Now).await.unwrap().unwrap().start;
        let mut mirror = BTreeSet::new();
        for _ in 0..8 {
            site.churn(&mut rng, 25, false).await;
            sleep(Duration::from_secs(5)).await;
            let page = site.service.read_events(site.bucket.id, Start::After(cursor)).await.unwrap().unwrap();
            follow(&mut mirror, &page);
            cursor = page.end();
            assert_eq!(mirror, listed_keys(&site), "seed {seed}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_that_is_renamed_faster_than_it_is_walked_leaves_no_key_in_a_mirror() {
    let site = Site::new(Shape::Tree, 0).await;
    let mut cursor = site.service.read_events(site.bucket.id, Start::Now).await.unwrap().unwrap().start;
    for number in 0..300 {
        site.put(format!("0/{number}").into(), vec![1]).await.unwrap();
    }

    let root = site.bucket.root;
    let name = |turn: u32| Name::from((turn % 9).to_string());
    for turn in 0..12 {
        let rename = Command::Rename { from_dir: root, from: name(turn), to_dir: root, to: name(turn + 1), mode: RenameMode::Replace };
        site.run(rename).await.unwrap();
        site.service.core.change_history(HistoryChange::Walk { from: Name::new() }).await.unwrap();
    }
    sleep(Duration::from_secs(5)).await;

    let mut mirror = BTreeSet::new();
    loop {
        let page = site.service.read_events(site.bucket.id, Start::After(cursor)).await.unwrap().unwrap();
        if page.numbered().next().is_none() {
            break;
        }
        follow(&mut mirror, &page);
        cursor = page.end();
    }

    assert_eq!(mirror, listed_keys(&site));
    assert_eq!(mirror.len(), 300);
}
