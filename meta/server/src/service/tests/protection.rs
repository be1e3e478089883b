//! Restores of flat buckets, what a restore reads, lifetimes, overdue schedules and abandoned holds.

use super::rig::*;
use crate::service::effects::Effect;
use crate::{RestoreCounts, Service};
use holdfast_meta_core::read;
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::{BucketId, Code};
use std::sync::Arc;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

struct Scene {
    service: Arc<Service>,
    client: Client,
    bucket: BucketId,
}

impl Scene {
    async fn new(service: Arc<Service>, shape: Shape) -> Self {
        let client = Client::gateway(&service).await;
        let create = Command::CreateBucket { name: n("data"), shape, code: Code::new(1, 0), owner: OWNER, mode: 0o755 };
        let Ok(Reply::Bucket(bucket)) = client.meta.submit(create).await else { panic!() };
        Self { service, client, bucket: bucket.id }
    }

    async fn flat() -> Self {
        Self::new(Service::in_memory_with(config(), Arc::new(clock())), Shape::Flat).await
    }

    async fn put(&self, key: &str, etag: &str) {
        let Command::PutObject(put) = self.client.put(self.bucket, "").await else { panic!() };
        let info = ObjectInfo { etag: Some(etag.into()), ..Default::default() };
        self.client.meta.submit(Command::PutObject(PutObject { key: key.to_string().into(), info, ..put })).await.unwrap();
    }

    async fn delete(&self, key: &'static str) {
        self.client.meta.submit(Command::DeleteObject { bucket: self.bucket, key: n(key), condition: Condition::default() }).await.unwrap();
    }

    async fn protect(&self, change: ProtectionChange) {
        self.client.meta.submit(Command::Protect { bucket: self.bucket, change }).await.unwrap();
    }

    async fn snapshot(&self) {
        self.service.create_snapshot(&n("data"), n("s")).await.unwrap();
    }

    async fn restore(&self, path: &'static str) -> RestoreCounts {
        self.service.restore_snapshot(&n("data"), b"s", &n(path)).await.unwrap().outcome.unwrap()
    }

    fn object(&self, key: &'static str) -> (Attr, ObjectInfo) {
        self.service.core.view(|kv| read::resolve(kv, self.bucket, &n(key))).unwrap()
    }

    fn has_null_version(&self, key: &'static str) -> bool {
        self.service.core.view(|kv| read::version(kv, self.bucket, &n(key), Some(VersionId::Null))).is_ok()
    }
}

#[tokio::test]
async fn a_restore_destroys_no_version_while_versioning_is_suspended() {
    let s = Scene::flat().await;
    s.put("k", "first").await;
    s.protect(ProtectionChange::EnableVersioning).await;
    s.put("k", "second").await;
    s.snapshot().await;
    s.put("k", "third").await;
    s.protect(ProtectionChange::SuspendVersioning).await;
    s.put("later", "null").await;
    let inodes = s.service.status().stats.inodes;
    assert_eq!(s.restore("").await, RestoreCounts { restored: 1, removed: 1, ..Default::default() });
    assert_eq!((s.object("k").1.etag.unwrap(), s.has_null_version("k"), s.has_null_version("later")), ("second".into(), true, true));
    assert_eq!(s.restore("").await, RestoreCounts { unchanged: 1, ..Default::default() });
    assert_eq!((s.service.status().stats.inodes, s.service.check().unwrap()), (inodes + 1, vec![]));
}

#[tokio::test]
async fn an_expiry_rule_counts_from_the_restore() {
    let clock = Arc::new(clock());
    let s = Scene::new(Service::in_memory_with(config(), clock.clone()), Shape::Flat).await;
    s.put("k", "old").await;
    let written = s.object("k").0.mtime;
    s.snapshot().await;
    s.delete("k").await;
    clock.advance((72 * HOUR).as_nanos() as u64);
    let rules = vec![Rule { current: Some(CurrentExpiry::Days(1)), ..Rule::default() }];
    s.protect(ProtectionChange::Lifecycle(Some(Lifecycle { rules, document: n("<xml/>") }))).await;
    assert_eq!((s.restore("").await.restored, s.restore("").await.restored), (1, 0));
    assert!(s.object("k").0.mtime >= written + 3 * DAY_NS);
}

/// Counts the pages that a task reads, because the restore yields before each.
pub async fn yields<T>(task: impl Future<Output = T>) -> (T, usize) {
    let (mut task, mut polls) = (std::pin::pin!(task), 0);
    let outcome = std::future::poll_fn(|context| {
        polls += 1;
        task.as_mut().poll(context)
    })
    .await;
    (outcome, polls)
}

#[tokio::test]
async fn what_a_restore_reads_follows_the_differences_or_the_path() {
    for shape in [Shape::Flat, Shape::Tree] {
        let mut costs = Vec::new();
        for others in [10, 1500] {
            let s = Scene::new(Service::in_memory_with(config(), Arc::new(clock())), shape).await;
            for key in (0..others).map(|n| format!("big/{n}")).chain(["small/a".into(), "small/b".into()]) {
                s.put(&key, "old").await;
            }
            s.snapshot().await;
            s.put("big/1", "new").await;
            s.put("small/new", "new").await;
            s.delete("small/a").await;
            let (whole, whole_pages) = yields(s.service.plan_restore(&n("data"), b"s", &n(""))).await;
            let (path, path_pages) = yields(s.service.plan_restore(&n("data"), b"s", &n("small"))).await;
            assert_eq!(path.unwrap().counts, RestoreCounts { restored: 1, removed: 1, unchanged: 1, skipped: 0 });
            let wanted = RestoreCounts { restored: 2, removed: 1, unchanged: others, skipped: 0 };
            assert_eq!((whole.unwrap().counts, s.restore("").await), (wanted.clone(), wanted));
            costs.push((whole_pages, path_pages));
        }
        assert_eq!(costs[0], costs[1], "{shape:?}");
    }
}

#[tokio::test]
async fn a_restore_finds_an_object_whose_tags_were_changed() {
    let s = Scene::flat().await;
    for n in 0..600 {
        s.put(&format!("k{n}"), "old").await;
    }
    s.snapshot().await;
    let tag = Command::SetObjectHeader { bucket: s.bucket, key: n("k99"), name: TAGS_HEADER.into(), value: Some("{}".into()) };
    s.client.meta.submit(tag).await.unwrap();
    assert_eq!(
        (s.restore("").await, s.object("k99").1.headers),
        (RestoreCounts { restored: 1, unchanged: 599, ..Default::default() }, vec![])
    );
}

#[tokio::test]
async fn the_snapshot_of_a_restore_expires_after_a_week() {
    let clock = Arc::new(clock());
    let s = Scene::new(Service::in_memory_with(config(), clock.clone()), Shape::Flat).await;
    s.snapshot().await;
    let restore = s.service.restore_snapshot(&n("data"), b"s", &n("")).await.unwrap();
    assert_eq!(restore.before_expires, Some(restore.before.created + 7 * DAY_NS));
    clock.advance((7 * 24 * HOUR + HOUR).as_nanos() as u64);
    s.service.core.propose_own(Command::ReportClock { elapsed_ns: (7 * 24 * HOUR + HOUR).as_nanos() as u64 }).await.unwrap();
    s.service.core.effects.publish(Effect::SchedulesChanged);
    eventually("the expiry", || s.service.snapshots(&n("data")).unwrap().len() == 1).await;
    assert_eq!(s.service.snapshots(&n("data")).unwrap()[0].name, "s");
}

#[tokio::test]
async fn a_schedule_whose_snapshot_is_missing_is_overdue() {
    let clock = Arc::new(clock());
    let (service, gate) = gated(config(), clock.clone());
    let s = Scene::new(service, Shape::Flat).await;
    s.service.schedule_snapshots(&n("data"), HOUR, Some(2 * HOUR)).await.unwrap();
    eventually("a snapshot", || s.service.snapshots(&n("data")).unwrap().len() == 1).await;
    assert_eq!(s.service.protection().overdue, []);
    gate.close();
    clock.advance((2 * HOUR).as_nanos() as u64);
    s.service.core.effects.publish(Effect::SchedulesChanged);
    gate.stands(1).await;
    assert!(matches!(&s.service.protection().overdue[..], [late] if late.bucket == "data" && late.every == HOUR));
    gate.open();
    eventually("the next snapshot", || s.service.protection().overdue.is_empty()).await;
}

#[tokio::test]
async fn a_new_leader_releases_the_holds_of_unfinished_backups_but_not_those_of_restored_metadata() {
    let service = Service::in_memory_with(config(), Arc::new(clock()));
    let back_up = async || {
        let begin = Command::Hold(HoldChange::Begin { keep_ns: DAY_NS, gives_way: false });
        let Ok(Reply::Hold(id)) = service.core.propose_own(begin).await else { panic!() };
        service.change_hold(HoldChange::Seal { id }).await.unwrap();
        id
    };
    let restored = back_up().await;
    service.core.propose_own(Command::RaiseIncarnation { at_least: 0 }).await.unwrap();
    let (complete, _interrupted, abandoned) = (back_up().await, back_up().await, back_up().await);
    service.change_hold(HoldChange::Complete { id: complete }).await.unwrap();
    for id in [complete, abandoned] {
        service.abandon_hold(id).await.unwrap();
    }
    assert_eq!(service.holds().unwrap().len(), 3);
    let running = back_up().await;
    service.work.purge_after(abandoned);
    eventually("the release", || service.holds().unwrap().iter().map(|hold| hold.id).eq([running, complete, restored])).await;
}
