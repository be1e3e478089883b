//! Recovery roots: whatever request fails, the store alone restores the last acknowledged root, and the data of that root is kept.

use super::rig::*;
use crate::image::{ImageId, RecoveryRoot, RecoveryStore};
use crate::testing::seeds;
use crate::{Config, Deps, Service, Source, Sources, StripeUse, format};
use holdfast_meta_core::read;
use holdfast_meta_log::{Blocking, raft};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use holdfast_objstore_base::sim::{Rng, SimDisk};
use holdfast_objstore_proto::replication::{PointId, ReplicaConfig};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const CLUSTER: [u8; 16] = [9; 16];
const DIR: &str = "meta";

type Objects = BTreeMap<String, Vec<u8>>;

#[derive(Debug, Default)]
struct Store {
    objects: Mutex<Objects>,
    /// Requests fail after this many steps. Each has two: its arrival and its reply.
    steps_left: Mutex<Option<u64>>,
}

impl Store {
    fn request<T: Send + 'static>(&self, run: impl FnOnce(&mut Objects) -> Option<T>) -> BoxFuture<'_, Result<T, String>> {
        let step = || self.steps_left.lock().as_mut().map_or(Some(()), |left| left.checked_sub(1).map(|fewer| *left = fewer));
        let result = step().and_then(|()| run(&mut self.objects.lock())).filter(|_| step().is_some());
        Box::pin(std::future::ready(result.ok_or_else(|| "the request failed".into())))
    }

    async fn newest(&self) -> RecoveryRoot {
        let id = ImageId::roots_among(&self.list().await.unwrap()).max().unwrap();
        RecoveryRoot::read(self, id).await.unwrap()
    }
}

impl RecoveryStore for Store {
    fn put(&self, name: String, bytes: Vec<u8>) -> BoxFuture<'_, Result<(), String>> {
        self.request(|objects| {
            assert!(objects.insert(name, bytes.clone()).is_none_or(|old| old == bytes), "an object was replaced");
            Some(())
        })
    }
    fn get(&self, name: String) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        self.request(|objects| objects.get(&name).cloned())
    }
    fn list(&self) -> BoxFuture<'_, Result<Vec<String>, String>> {
        self.request(|objects| Some(objects.keys().cloned().collect()))
    }
    fn delete(&self, name: String) -> BoxFuture<'_, Result<(), String>> {
        self.request(|objects| objects.remove(&name).map(drop))
    }
    fn secrets(&self) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        self.request(|_| Some(Vec::new()))
    }
}

fn log(id: u128) -> raft::Config {
    let mut config = super::images::log_config(id);
    config.log.blocking = Blocking::Here;
    config
}

async fn open(disk: &SimDisk, store: &Arc<Store>) -> Arc<Service> {
    let config = Config { recovery_store: Some(store.clone()), level: CurrentLevel::new(FormatLevel::NEWEST), ..config() };
    let (disk, clock) = (Arc::new(disk.clone()), Arc::new(clock()));
    Service::open(Deps { disk, dir: DIR.into(), cluster: Some(CLUSTER), clock, config, log: log(2) }).await.unwrap()
}

async fn create(store: &Arc<Store>) -> (SimDisk, Arc<Service>) {
    let disk = SimDisk::new(1);
    format(Arc::new(disk.clone()), Path::new(DIR), CLUSTER, Arc::new(clock()), log(1)).await.unwrap();
    (disk.clone(), open(&disk, store).await)
}

async fn recover(store: &Arc<Store>) -> (SimDisk, Arc<Service>) {
    let disk = SimDisk::new(2);
    store.newest().await.restore(&**store, Arc::new(disk.clone()), Path::new(DIR), 0, Arc::new(clock()), log(3)).await.unwrap();
    (disk.clone(), open(&disk, store).await)
}

#[tokio::test(start_paused = true)]
async fn the_last_acknowledged_root_survives_failed_requests_restarts_and_recoveries() {
    for seed in seeds(0..2) {
        let (store, mut rng) = (Arc::new(Store::default()), Rng::new(seed));
        let (mut disk, mut service) = create(&store).await;
        let client = Client::gateway(&service).await;
        let file = client.file(home(&client).await, "file").await;
        let (mut stripes, mut acknowledged) = (BTreeMap::new(), 0);
        for size in 1..=16 {
            stripes.insert(size, Client::gateway(&service).await.write(file, size).await.id);
            *store.steps_left.lock() = (size > 1).then(|| rng.below(24));
            if service.publish_recovery_root().await.is_ok() {
                acknowledged = size;
            }
            *store.steps_left.lock() = None;
            // Only a hold keeps the stripe of the root now.
            Client::gateway(&service).await.write(file, size).await;
            eventually("released holds are purged", || !service.work.is_purging()).await;

            let (new_disk, mut recovered) = recover(&store).await;
            let found = recovered.read(|kv| read::getattr(kv, file)).unwrap().unwrap().size as u32;
            assert!(found >= acknowledged, "seed {seed}: {found} of {acknowledged}");
            assert!(matches!(service.stripe_uses(&[stripes[&found]]).unwrap()[..], [StripeUse::Stored(_)]), "seed {seed}, size {size}");
            match rng.below(6) {
                0 if found == size => (disk, service, recovered) = (new_disk, recovered, service),
                1 => {
                    service.shutdown().await.unwrap();
                    disk = disk.crash(seed);
                    service = open(&disk, &store).await;
                }
                _ => {}
            }
            recovered.shutdown().await.unwrap();
        }
        for _ in 0..2 {
            service.publish_recovery_root().await.unwrap();
        }
        let (names, images) = (store.list().await.unwrap(), store.newest().await.images.len());
        assert_eq!((service.holds().unwrap().len(), names.len()), (2, images + 4), "seed {seed}: {names:?}");
        assert_eq!(service.check().unwrap(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_root_uploads_what_changed_and_a_replaced_process_deletes_nothing() {
    let store = Arc::new(Store::default());
    store.put("00000000-0000000000000000.notes".into(), Vec::new()).await.unwrap();
    let (_, service) = create(&store).await;
    let client = Client::gateway(&service).await;
    let dir = home(&client).await;
    client.write_stripes(client.file(dir, "large").await, 2000, 4096).await;
    for name in ["a", "b", "c"] {
        client.file(dir, name).await;
        service.publish_recovery_root().await.unwrap();
    }
    let bytes: Vec<u64> = store.newest().await.images.iter().map(|image| image.bytes).collect();
    assert!(matches!(bytes[..], [(100_000..), 0..2000, 0..2000]), "{bytes:?}");

    let (_, successor) = recover(&store).await;
    successor.publish_recovery_root().await.unwrap();
    let (names, newest) = (store.list().await.unwrap(), store.newest().await);
    assert!(service.publish_recovery_root().await.is_err());
    assert!(names[0].ends_with("notes") && names.iter().all(|name| store.objects.lock().contains_key(name)));
    assert!(store.newest().await == newest);
}

struct NoSources;

impl Sources for NoSources {
    fn connect<'a>(&'a self, _: &'a ReplicaConfig) -> BoxFuture<'a, Result<Arc<dyn Source>, String>> {
        Box::pin(std::future::pending())
    }
    fn new_point(&self) -> PointId {
        PointId(1, 1)
    }
}

#[tokio::test(start_paused = true)]
async fn a_root_is_renewed_without_rounds_and_a_failure_is_in_the_status() {
    let store = Arc::new(Store::default());
    let (_, service) = create(&store).await;
    service.renew_recovery_root().await.unwrap();
    assert!(store.objects.lock().is_empty(), "a cluster without replicas copies no metadata");
    service.publish_recovery_root().await.unwrap();
    let client = Client::gateway(&service).await;
    let file = client.file(home(&client).await, "later").await;
    let stripe = client.write(file, 7).await.id;
    service.replicate_from(Arc::new(NoSources));
    for is_down in [true, false] {
        *store.steps_left.lock() = is_down.then_some(0);
        sleep(Duration::from_secs(80)).await;
        assert_eq!(service.status().notes.iter().any(|note| note.contains("--recover")), is_down);
    }
    // Only the hold of the renewed root keeps the stripe now.
    Client::gateway(&service).await.write(file, 8).await;
    assert!(matches!(service.stripe_uses(&[stripe]).unwrap()[..], [StripeUse::Stored(_)]));
    let (_, recovered) = recover(&store).await;
    assert_eq!(recovered.read(|kv| read::getattr(kv, file)).unwrap().unwrap().size, 7);
}
