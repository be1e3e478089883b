//! Requests for uncached pages wait for the device together, and hold up no other request.

use super::rig::*;
use crate::state::{State, Store};
use crate::{Metrics, Service, StateConfig};
use bytes::Bytes;
use holdfast_meta_core::{Kv, KvRead};
use holdfast_meta_log::Blocking;
use holdfast_meta_log::solo::Solo;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::{Disk, DomainId, File, Open, Result};
use holdfast_objstore_base::sim::SimDisk;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::MetaError;
use parking_lot::{Condvar, Mutex};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::ThreadId;
use std::time::Duration;

/// A file whose reads can be held.
struct Gated {
    file: Arc<dyn File>,
    closed: Mutex<bool>,
    opened: Condvar,
    waiting: AtomicUsize,
    /// The threads that have read.
    readers: Mutex<Vec<(ThreadId, Option<String>)>>,
}

impl Gated {
    fn set(&self, closed: bool) {
        *self.closed.lock() = closed;
        self.opened.notify_all();
    }

    /// Reads that the serving thread has waited for. It hands them to the thread `state-io`.
    fn take_blocking_reads(&self) -> usize {
        let serving = std::thread::current().id();
        self.readers.lock().drain(..).filter(|(id, name)| *id == serving || name.as_deref() == Some("state-io")).count()
    }
}

impl File for Gated {
    fn path(&self) -> &Path {
        self.file.path()
    }
    fn len(&self) -> Result<u64> {
        self.file.len()
    }
    fn set_len(&self, len: u64) -> Result<()> {
        self.file.set_len(len)
    }
    fn read_at(&self, offset: u64, buf: AlignedBuf) -> BoxFuture<'_, Result<AlignedBuf>> {
        let thread = std::thread::current();
        self.readers.lock().push((thread.id(), thread.name().map(String::from)));
        self.waiting.fetch_add(1, Ordering::SeqCst);
        // The timeout turns a blocked serving thread into a failed assertion.
        self.opened.wait_while_for(&mut self.closed.lock(), |closed| *closed, Duration::from_secs(30));
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        self.file.read_at(offset, buf)
    }
    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        self.file.write_at(offset, parts)
    }
    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        self.file.flush()
    }
    fn flush_all(&self) -> BoxFuture<'_, Result<()>> {
        self.file.flush_all()
    }
    fn domain(&self) -> DomainId {
        self.file.domain()
    }
}

fn open(disk: &SimDisk) -> (Arc<Service>, Arc<Gated>) {
    let file = disk.open(Path::new("state"), Open::Create).unwrap();
    let file = Arc::new(Gated { file, closed: false.into(), opened: Condvar::new(), waiting: 0.into(), readers: Mutex::default() });
    let (metrics, clock) = (Metrics::default(), Arc::new(clock()));
    let state = State::open(Store::open(file.clone(), 2 << 20, Blocking::Pool).unwrap(), StateConfig::default(), metrics.clone()).unwrap();
    let log = Solo::open(clock.clone(), state.clone()).unwrap();
    (Service::assemble(state, log, None, clock, config(), metrics), file)
}

/// Debug builds of redb read every page at startup. 8 MiB of rows after all others push those out of the cache.
async fn set_filler(service: &Service, value: Option<Bytes>) {
    let state = &service.core.state;
    let changed = state.update(|layers| {
        for key in (0..2000u16).map(|number| [[0xf0, 0], number.to_be_bytes()].concat()) {
            match &value {
                Some(value) => layers.put(&key, value.clone()),
                None => layers.delete(&key),
            }
        }
        Ok(())
    });
    changed.unwrap();
    state.hurry();
    // Pages are freed by the commits after their last use.
    for _ in 0..3 {
        state.update(|_| Ok(())).unwrap();
        state.checkpoint().await.unwrap();
    }
}

async fn open_cold(disk: &SimDisk) -> (Arc<Service>, Arc<Gated>) {
    let (service, file) = open(disk);
    set_filler(&service, None).await;
    (service, file)
}

fn name(number: usize) -> &'static str {
    format!("{number:0200}").leak()
}

/// A database of 600 files in one directory.
async fn filled() -> (SimDisk, InodeId, Vec<InodeId>) {
    let disk = SimDisk::new(1);
    let (service, _) = open(&disk);
    service.raise_format_level(config().level.get()).await.unwrap();
    let client = Client::mount(&service, "fill").await;
    let (root, mut files) = (home(&client).await, Vec::new());
    for number in 0..600 {
        files.push(client.file(root, name(number)).await);
    }
    set_filler(&service, Some(vec![1; 3000].into())).await;
    service.shutdown().await.unwrap();
    (disk.kill(), root, files)
}

#[tokio::test]
async fn reads_and_commands_are_answered_while_two_cold_lookups_wait_for_the_device() {
    let (disk, root, files) = filled().await;
    let (service, file) = open_cold(&disk).await;
    let client = Client::mount(&service, "a").await;
    client.write(files[0], 100).await;
    client.meta.extents(files[0], 0..1).await.unwrap();
    file.set(true);
    let lookups = [200, 400].map(|number| {
        let meta = client.meta.clone();
        tokio::spawn(async move { meta.lookup(root, n(name(number))).await })
    });
    eventually("both lookups read the device", || file.waiting.load(Ordering::SeqCst) == 2).await;
    let loads = service.core.metrics.cold_reads.get();
    assert_eq!(client.meta.extents(files[0], 0..1).await.unwrap().len(), 1);
    publish(&*client.meta, files[0], 7000).await.unwrap();
    assert_eq!((file.waiting.load(Ordering::SeqCst), service.core.metrics.cold_reads.get()), (2, loads));
    assert!(lookups.iter().all(|lookup| !lookup.is_finished()));
    file.set(false);
    for (lookup, number) in lookups.into_iter().zip([200, 400]) {
        assert_eq!(lookup.await.unwrap().unwrap().entry.map(|entry| entry.ino), Some(files[number]));
    }
    service.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_cold_listing_takes_one_load_and_sees_the_changes_in_memory() {
    let (disk, root, mut files) = filled().await;
    let (service, file) = open_cold(&disk).await;
    let client = Client::mount(&service, "a").await;
    // More rows than one excerpt of the overlay holds.
    for number in 0..100 {
        client.unlink(root, name(number)).await.unwrap();
    }
    files.drain(..100);
    file.take_blocking_reads();
    let loads = service.core.metrics.cold_reads.get();
    let (entries, _) = client.meta.readdir(root, 0, 1000).await.unwrap();
    assert_eq!(entries.iter().map(|(entry, _)| entry.ino).collect::<Vec<_>>(), files);
    assert_eq!((service.core.metrics.cold_reads.get() - loads, file.take_blocking_reads()), (1, 0));
}

#[tokio::test]
async fn a_cold_walk_for_sizes_holds_up_no_other_request() {
    let (disk, _, files) = filled().await;
    let (service, file) = open_cold(&disk).await;
    let client = Client::mount(&service, "a").await;
    client.write(files[0], 100).await;
    client.meta.extents(files[0], 0..1).await.unwrap();
    service.bucket(&n("home")).unwrap();

    file.set(true);
    let walker = service.clone();
    let request = holdfast_objstore_proto::meta::SizeRequest { path: n(""), depth: 1, by_owner: false };
    let walk = tokio::spawn(async move { walker.sizes(&n("home"), None, request, Default::default()).await });
    eventually("the walk reads the device", || file.waiting.load(Ordering::SeqCst) == 1).await;
    assert_eq!(client.meta.extents(files[0], 0..1).await.unwrap().len(), 1);
    assert!(!walk.is_finished());

    file.set(false);
    let (page, next) = walk.await.unwrap().unwrap();
    assert_eq!((page.sums.iter().map(|(_, sum)| sum.files).sum::<u64>(), next), (600, None));
    service.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_failed_load_stops_the_service_as_damaged() {
    let (disk, root, _) = filled().await;
    let (service, _) = open_cold(&disk).await;
    let client = Client::mount(&service, "a").await;
    disk.fail_read(1);
    assert!(matches!(client.meta.lookup(root, n(name(300))).await, Err(MetaError::Failed(_))));
    assert!(service.core.state.check().is_err_and(|e| e.is_damage()));
}

#[tokio::test]
async fn the_rows_of_scattered_writes_are_not_read_by_the_serving_thread() {
    let (disk, _, files) = filled().await;
    let (service, _) = open(&disk);
    Client::mount(&service, "first").await.write_stripes(files[0], 4000, 4096).await;
    service.shutdown().await.unwrap();
    let (service, file) = open_cold(&disk.kill()).await;
    let client = Client::mount(&service, "second").await;
    file.take_blocking_reads();
    client.write_stripes(files[0], 4000, 4096).await;
    let all = file.readers.lock().len();
    let blocking = file.take_blocking_reads();
    assert!(all > 50 && blocking < all / 3, "{blocking} of {all} reads");
    service.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_row_of_a_directory_stays_in_memory_until_it_changes() {
    let disk = SimDisk::new(1);
    let (service, _) = open(&disk);
    service.raise_format_level(config().level.get()).await.unwrap();
    let client = Client::mount(&service, "a").await;
    let root = home(&client).await;
    let file = client.file(root, "file").await;

    let state = &service.core.state;
    state.hurry();
    let key = |ino: InodeId| [&[0x20_u8][..], &ino.0.to_be_bytes()[..]].concat();
    let read = |ino: InodeId| state.view(|layers| layers.get(&key(ino))).unwrap();
    let spare = InodeId(1 << 30);

    for (row, is_kept) in [(read(root), true), (read(file), false), (read(root), true), (None, false)] {
        let changed = state.update(|layers| {
            match &row {
                Some(row) => layers.put(&key(spare), row.clone()),
                None => layers.delete(&key(spare)),
            }
            Ok(())
        });
        changed.unwrap();
        state.checkpoint().await.unwrap();
        assert_eq!(read(spare), row);
        state.update(|_| Ok(())).unwrap();
        state.checkpoint().await.unwrap();
        assert_eq!(state.view(|layers| Ok(layers.in_memory(&key(spare)))).unwrap(), is_kept.then_some(row));
    }

    service.shutdown().await.unwrap();
}
