//! Clones and recursive deletions through crashes, beside mounts and scoped tokens, and what `info` reports.

use super::restart::{CLUSTER, log_config, make};
use super::rig::*;
use crate::{Config, Deps, ListedKeys, Service};
use holdfast_meta_client::Use;
use holdfast_meta_core::read;
use holdfast_objstore_base::sim::SimDisk;
use holdfast_objstore_proto::cluster::TokenId;
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::scope::{Permit, Question, Scope};
use holdfast_objstore_proto::{BucketId, Code, Codec, OsdId, StripeId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const FILE_BYTES: u32 = 100_000;

/// Waits until `progress` is `None`. A large job takes minutes, so only a value that stands still is a failure.
async fn while_it_changes(what: &str, mut progress: impl FnMut() -> Option<u64>) {
    let mut last = progress();
    while last.is_some() {
        let before = last;
        eventually(what, || {
            last = progress();
            last != before
        })
        .await;
    }
}

async fn until_jobs_end(service: &Service) {
    // The last stage of a deletion counts no files, but commits.
    while_it_changes("the jobs", || (!service.bucket_jobs().unwrap().is_empty()).then(|| service.metrics().commands.get())).await;
}

async fn put(client: &Client, bucket: BucketId, key: String) -> StripeId {
    let Command::PutObject(put) = client.put(bucket, "").await else { panic!() };
    let (id, osds) = (client.ids.stripe().await.unwrap(), [OsdId(0), OsdId(1)].into_iter().collect());
    let stripe = StripeMeta { id, codec: Codec::Replica, code: Code::new(1, 1), len: FILE_BYTES, digest: 1, osds, missing: 0 };
    let extents = vec![Extent { offset: 0, len: FILE_BYTES, stripe: id, stripe_offset: 0 }];
    let put = PutObject { key: key.into(), size: FILE_BYTES.into(), extents, stripes: vec![Arc::new(stripe)], ..put };
    client.meta.submit(Command::PutObject(put)).await.unwrap();
    id
}

async fn open(disk: &SimDisk) -> Arc<Service> {
    let log = log_config();
    let deps =
        Deps { disk: Arc::new(disk.clone()), dir: "meta".into(), cluster: Some(CLUSTER), clock: Arc::new(clock()), config: config(), log };
    Service::open(deps).await.unwrap()
}

fn cut_power(disk: SimDisk) -> SimDisk {
    disk.cut_now();
    disk.crash(1)
}

async fn a_clone_survives_a_crash_and_its_source(files: u64) {
    let disk = SimDisk::new(1);
    make(&disk).await.unwrap();
    let service = open(&disk).await;
    let client = Client::gateway(&service).await;
    home(&client).await;
    let (source, mut stripes) = (service.bucket(&n("home")).unwrap().id, Vec::new());
    let key = |number: u64| format!("{}/{number}", number / 1000);
    for page in Vec::from_iter(0..files).chunks(200) {
        stripes.extend(futures::future::join_all(page.iter().map(|number| put(&client, source, key(*number)))).await);
    }
    service.create_snapshot(&n("home"), n("nightly")).await.unwrap();
    let stored = service.status().stats.bytes;
    assert_eq!(stored, files * u64::from(FILE_BYTES));

    let id = service.clone_bucket(&n("home"), Some(n("nightly")), n("staging"), ListedKeys::Guard).await.unwrap();
    while service.bucket_jobs().unwrap()[0].files < files / 2 {
        tokio::task::yield_now().await;
    }
    let disk = cut_power(disk);
    drop((client, service));
    let service = open(&disk).await;
    let resumed = service.bucket_jobs().unwrap().pop().expect("the clone was not complete");
    assert!((files / 2..files).contains(&resumed.files) && service.bucket(&n("staging")).is_err(), "{resumed:?}");
    assert_eq!(service.clone_bucket(&n("home"), Some(n("nightly")), n("staging"), ListedKeys::Guard).await, Ok(id));
    until_jobs_end(&service).await;
    assert_eq!(service.status().stats.bytes, stored);

    service.delete_snapshot(&n("home"), b"nightly").await.unwrap();
    service.delete_bucket(&n("home"), ListedKeys::Guard).await.unwrap();
    let clone_inodes = 1 + files + files.div_ceil(1000);
    while_it_changes("half of the deletion", || Some(service.bucket_jobs().unwrap().pop()?.files).filter(|done| *done < files / 2)).await;
    let disk = cut_power(disk);
    drop(service);
    let service = open(&disk).await;
    until_jobs_end(&service).await;
    let inodes_above = |floor| Some(service.status().stats.inodes).filter(|inodes| *inodes > floor);
    while_it_changes("the source is freed", || inodes_above(clone_inodes)).await;
    for (number, stripe) in (0..).zip(stripes) {
        let ino = service.core.view(|kv| read::resolve(kv, id, &key(number).into())).unwrap().0.ino;
        let map = service.core.view(|kv| read::extents(kv, ino, 0..9, &|_| None)).unwrap();
        assert_eq!(Vec::from_iter(map.iter().map(|extent| (extent.stripe.id, extent.len))), [(stripe, FILE_BYTES)]);
    }
    assert_eq!((service.status().stats.bytes, service.check().unwrap()), (stored, vec![]));

    service.delete_bucket(&n("staging"), ListedKeys::Guard).await.unwrap();
    until_jobs_end(&service).await;
    while_it_changes("the clone is freed", || inodes_above(0)).await;
    assert_eq!((service.status().stats.bytes, service.protection().totals.snapshots, service.check().unwrap()), (0, 0, vec![]));
}

#[tokio::test]
async fn a_clone_survives_a_crash_halfway_and_deleting_it_and_its_source_returns_the_space() {
    a_clone_survives_a_crash_and_its_source(2000).await;
}

#[tokio::test]
#[ignore = "full: a million files"]
async fn a_clone_of_a_million_files_survives_a_crash_halfway() {
    a_clone_survives_a_crash_and_its_source(1_000_000).await;
}

fn in_memory() -> Arc<Service> {
    Service::in_memory_with(config(), Arc::new(clock()))
}

#[tokio::test]
async fn a_clone_has_what_a_mount_has_not_yet_written_and_a_mounted_bucket_keeps_its_name() {
    let service = in_memory();
    let mount = Client::mount(&service, "mount").await;
    let root = home(&mount).await;
    mount.meta.opened(root).await.unwrap();
    let file = mount.file(root, "f").await;
    mount.meta.acquire(file, Use::Write).await.unwrap();
    mount.events.dirty.lock().insert(file, 77);
    let clone = service.clone_bucket(&n("home"), None, n("copy"), ListedKeys::Guard).await.unwrap();
    until_jobs_end(&service).await;
    assert_eq!(service.core.view(|kv| read::resolve(kv, clone, &n("f"))).unwrap().0.size, 77);
    eventually("the clone's snapshot is purged", || service.protection().totals.snapshots == 0).await;

    let rename = async || service.rename_bucket(&n("home"), n("new"), ListedKeys::Guard, |_| Err("no policy".into())).await;
    assert_eq!(service.delete_bucket(&n("home"), ListedKeys::Guard).await, Err(MetaError::BucketInUse));
    assert_eq!(rename().await, Err(MetaError::BucketInUse));
    mount.meta.closed(root);
    assert_eq!(rename().await, Ok(()));
    assert_eq!(Vec::from_iter(mount.meta.buckets().await.unwrap().into_iter().map(|bucket| bucket.name)), ["copy", "new"]);
}

#[tokio::test]
async fn a_token_for_a_clone_reads_the_shared_stripes_and_no_others_of_the_source() {
    let service = in_memory();
    let client = Client::gateway(&service).await;
    home(&client).await;
    let source = service.bucket(&n("home")).unwrap().id;
    let deleted = put(&client, source, "k".into()).await;
    service.create_snapshot(&n("home"), n("older")).await.unwrap();
    let shared = put(&client, source, "k".into()).await;
    let clone = service.clone_bucket(&n("home"), None, n("copy"), ListedKeys::Guard).await.unwrap();
    until_jobs_end(&service).await;
    let later = put(&client, source, "later".into()).await;
    let reads = |bucket: Option<BucketId>, stripe| {
        let scope = Scope { buckets: bucket.map(|id| BTreeMap::from([(id, String::new())])), read_only: true };
        service.permit(TokenId(1), &scope, Question::Published(stripe)).unwrap() == Permit::Yes
    };
    assert_eq!([deleted, shared, later].map(|stripe| reads(Some(clone), stripe)), [false, true, false]);
    service.delete_bucket(&n("home"), ListedKeys::Guard).await.unwrap();
    until_jobs_end(&service).await;
    assert_eq!([Some(clone), None, Some(source)].map(|bucket| reads(bucket, shared)), [true, true, false]);
}

#[tokio::test(start_paused = true)]
async fn info_reports_shards_health_and_holders_without_waiting_for_a_stuck_mount() {
    let service = Service::in_memory_with(Config { recall_timeout: Duration::from_secs(600), ..config() }, Arc::new(clock()));
    let mount = Client::mount(&service, "mount").await;
    home(&mount).await;
    let bucket = service.bucket(&n("home")).unwrap().id;
    for key in ["dir/a", "dir/below/b", "other"] {
        put(&mount, bucket, key.into()).await;
    }
    service.create_snapshot(&n("home"), n("s")).await.unwrap();
    put(&mount, bucket, "dir/c".into()).await;
    let info = async |snapshot: Option<&[u8]>, path: &str, up: &[u16]| {
        service.path_info(&n("home"), snapshot, path.as_bytes(), BTreeSet::from_iter(up.iter().copied().map(OsdId))).await
    };
    let tree = info(None, "dir", &[0, 1]).await.unwrap();
    assert_eq!((tree.files, tree.directories, tree.bytes, tree.spare_shards), (3, 1, 3 * u64::from(FILE_BYTES), Some(1)));
    assert_eq!((tree.codes[0].1.stripes, tree.osds[&OsdId(1)].shards, tree.degraded_stripes), (3, 3, 0));
    let old = info(Some(b"s"), "dir", &[0]).await.unwrap();
    assert_eq!((old.files, old.degraded_stripes, old.spare_shards), (2, 2, Some(0)));
    assert_eq!(info(None, "other", &[]).await.unwrap().unreadable_stripes, 1);
    assert_eq!(info(Some(b"s"), "dir/c", &[]).await, Err(MetaError::NotFound));

    let (file, session) = (info(None, "dir/a", &[]).await.unwrap().attr.unwrap().ino, mount.meta.session().0);
    mount.meta.opened(file).await.unwrap();
    assert_eq!(info(None, "", &[]).await.unwrap().opens, [(n("dir/a"), session)]);
    mount.meta.acquire(file, Use::Write).await.unwrap();
    mount.events.stuck.store(true, std::sync::atomic::Ordering::SeqCst);
    assert_eq!(info(None, "dir/a", &[]).await.unwrap().silent, [session]);
}
