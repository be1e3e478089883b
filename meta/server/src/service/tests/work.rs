//! Open orphans live, others are freed; retired stripes are deleted, then forgotten.

use super::rig::*;
use crate::service::effects::Effect;
use crate::{Service, StripeReaper};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::StripeMeta;
use holdfast_objstore_proto::meta::{Command, MetaError};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Notes what it is asked to delete; the first `failures` calls fail.
#[derive(Default)]
struct Deleted {
    stripes: Mutex<Vec<Arc<StripeMeta>>>,
    failures: Mutex<usize>,
}

/// The service's way to it.
struct To(Arc<Deleted>);

impl StripeReaper for To {
    fn delete(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<(), String>> {
        let mut failures = self.0.failures.lock();
        let result = if *failures > 0 {
            *failures -= 1;
            Err("the test says so".into())
        } else {
            self.0.stripes.lock().extend(stripes);
            Ok(())
        };
        Box::pin(std::future::ready(result))
    }
}

#[tokio::test]
async fn only_a_write_that_retires_a_stripe_wakes_the_reaper() {
    let service = Service::in_memory();
    let a = Client::mount(&service, "a").await;
    let root = home(&a).await;
    let (f, g) = (a.file(root, "f").await, a.file(root, "g").await);
    let (retired, mut woken) = (service.core.effects.subscribe(&[Effect::StripesRetired]), Vec::new());
    for ino in [f, f, g] {
        a.write(ino, 5000).await;
        woken.push(retired.take());
    }
    assert_eq!(woken, [false, true, false]);
}

#[tokio::test]
async fn an_open_file_outlives_its_unlink_by_another_until_the_last_close() {
    let service = Service::in_memory();
    let deleted = Arc::new(Deleted::default());
    service.reap_stripes(Arc::new(To(deleted.clone())));
    let (a, s3) = (Client::mount(&service, "a").await, Client::gateway(&service).await);
    let root = home(&a).await;
    let f = a.file(root, "f").await;
    let stripe = a.write(f, 5000).await;
    a.meta.opened(f).await.expect("opens");
    a.meta.opened(f).await.expect("opens");
    s3.unlink(root, "f").await.expect("unlinks");
    // Another orphan that nobody has open passes through the same queue behind it.
    a.file(root, "g").await;
    s3.unlink(root, "g").await.expect("unlinks");
    eventually("g is freed", || service.status().stats.inodes == 2).await;
    assert_eq!(a.meta.getattr(f).await.expect("still there").0.nlink, 0);
    assert_eq!(a.meta.extents(f, 0..1).await.expect("still there")[0].stripe, stripe);
    assert!(deleted.stripes.lock().is_empty());
    a.meta.closed(f);
    assert_eq!(a.meta.getattr(f).await.expect("one handle is left").0.nlink, 0);
    a.meta.closed(f);
    eventually("f is freed and its stripe forgotten", || {
        let s = service.status().stats;
        (s.inodes, s.stripes, s.retired) == (1, 0, 0)
    })
    .await;
    assert_eq!(*deleted.stripes.lock(), vec![stripe]);
    assert!(is_stale(&a.meta.getattr(f).await) && is_stale(&a.meta.opened(f).await));
}

#[tokio::test]
async fn the_end_of_a_session_frees_what_it_had_open() {
    let service = Service::in_memory();
    let (a, s3) = (Client::mount(&service, "a").await, Client::gateway(&service).await);
    let root = home(&a).await;
    let f = a.file(root, "f").await;
    a.meta.opened(f).await.expect("opens");
    a.unlink(root, "f").await.expect("unlinks");
    assert!(s3.meta.getattr(f).await.is_ok());
    a.meta.close_session().await;
    eventually("f is freed", || service.status().stats.inodes == 1).await;
    assert_eq!(s3.meta.getattr(f).await.err(), Some(MetaError::Stale));
}

/// What has the service look at its orphans while the file still has its name.
#[derive(Clone, Copy)]
enum Before {
    /// Anything may have become one.
    Truncate,
    /// The file itself may.
    Close,
}

#[tokio::test(start_paused = true)]
async fn writers_do_not_wait_for_an_open_orphan_that_a_sweep_finds() {
    let grace = Duration::from_secs(2);
    let service = Service::in_memory_with(crate::Config { orphan_grace: grace, ..config() }, Arc::new(clock()));
    let (a, s3) = (Client::mount(&service, "a").await, Client::gateway(&service).await);
    let root = home(&a).await;
    let file = a.file(root, "f").await;
    a.meta.opened(file).await.expect("opens");
    s3.unlink(root, "f").await.expect("unlinks");
    tokio::time::sleep(2 * grace).await;
    // This starts a sweep.
    service.keep_orphans(false);
    tokio::time::sleep(grace / 10).await;
    assert_eq!(service.returning(), 0);
    a.meta.closed(file);
    tokio::time::sleep(2 * grace).await;
    assert!(is_stale(&a.meta.opened(file).await));
}

#[tokio::test(start_paused = true)]
async fn who_found_a_name_just_before_it_went_can_open_the_file_whatever_else_happens() {
    let grace = Duration::from_secs(2);
    for before in [Before::Truncate, Before::Close] {
        let service = Service::in_memory_with(crate::Config { orphan_grace: grace, ..config() }, Arc::new(clock()));
        let (a, s3) = (Client::mount(&service, "a").await, Client::gateway(&service).await);
        let root = home(&a).await;
        let (f, other) = (a.file(root, "f").await, a.file(root, "other").await);
        tokio::time::sleep(2 * grace).await;
        // An orphan of its own begins a batch, with the look in it.
        s3.unlink(root, "other").await.expect("unlinks");
        match before {
            Before::Truncate => {
                let number = a.meta.getattr(f).await.expect("is there").0.number + 1;
                a.meta.submit(Command::Truncate { ino: f, number, size: 0, mtime: 1 }).await.expect("truncates");
            }
            Before::Close => {
                a.meta.opened(f).await.expect("opens");
                a.meta.closed(f);
            }
        }
        tokio::time::sleep(grace - Duration::from_millis(10)).await;
        s3.unlink(root, "f").await.expect("unlinks");
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(is_stale(&s3.meta.getattr(other).await), "the batch is done");
        tokio::time::sleep(grace - Duration::from_millis(200)).await;
        a.meta.opened(f).await.expect("can still be opened");
        tokio::time::sleep(2 * grace).await;
        assert_eq!(a.meta.getattr(f).await.expect("is open").0.nlink, 0);
        a.meta.closed(f);
        tokio::time::sleep(2 * grace).await;
        assert!(is_stale(&a.meta.opened(f).await));
    }
}

#[tokio::test(start_paused = true)]
async fn retired_stripes_wait_out_the_grace_and_failures_are_tried_again() {
    let grace = Duration::from_secs(2);
    let service = Service::in_memory_with(crate::Config { stripe_grace: grace, ..config() }, Arc::new(clock()));
    let deleted = Arc::new(Deleted { failures: Mutex::new(2), ..Deleted::default() });
    service.reap_stripes(Arc::new(To(deleted.clone())));
    let a = Client::mount(&service, "a").await;
    let root = home(&a).await;
    let f = a.file(root, "f").await;
    let first = a.write(f, 4096).await;
    let start = tokio::time::Instant::now();
    let second = a.write(f, 4096).await;
    assert_eq!(service.status().stats.retired, 1);
    tokio::time::sleep(grace / 2).await;
    assert!(deleted.stripes.lock().is_empty());
    while service.status().stats.retired > 0 {
        assert!(start.elapsed() < Duration::from_secs(60), "never deleted");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(start.elapsed() >= grace);
    assert_eq!(*deleted.stripes.lock(), vec![first]);
    assert_eq!(service.metrics().stripe_delete_failures.get(), 2);
    assert_eq!(a.meta.extents(f, 0..1).await.expect("reads")[0].stripe, second);
}

#[tokio::test(start_paused = true)]
async fn a_bulk_write_ends_the_grace_unless_a_download_is_running() {
    const CHUNK: u32 = 4 << 20;
    let grace = Duration::from_secs(3600);
    for (chunks, is_downloading, deleted) in [(16, false, 16), (15, false, 0), (16, true, 0)] {
        let service = Service::in_memory_with(crate::Config { stripe_grace: grace, ..config() }, Arc::new(clock()));
        let reaped = Arc::new(Deleted::default());
        service.reap_stripes(Arc::new(To(reaped.clone())));
        let (mount, gateway) = (Client::mount(&service, "a").await, Client::gateway(&service).await);
        let root = home(&mount).await;
        let (file, other) = (mount.file(root, "f").await, mount.file(root, "g").await);
        if is_downloading {
            gateway.meta.opened(other).await.expect("opens");
        }
        for _ in 0..2 {
            mount.write_stripes(file, chunks, CHUNK).await;
        }
        tokio::time::sleep(grace / 2).await;
        assert_eq!(reaped.stripes.lock().len(), deleted, "{chunks} chunks, downloading: {is_downloading}");
    }
}

#[tokio::test]
async fn deleted_files_share_their_commands() {
    let service = Service::in_memory_with(config(), Arc::new(clock()));
    let a = Client::mount(&service, "a").await;
    let (root, mut files) = (home(&a).await, Vec::new());
    for number in 0..300 {
        let file = a.file(root, "f").await;
        if number % 100 == 0 {
            // The second is too large for a batch.
            a.write_stripes(file, if number == 100 { 5 } else { 1 }, 4 << 20).await;
        }
        a.meta.opened(file).await.expect("opens");
        a.unlink(root, "f").await.expect("unlinks");
        files.push(file);
    }
    eventually("all are known to be open", || service.status().orphans_queued == 0).await;
    let (metrics, still_open) = (&service.core.metrics, files.remove(7));
    let before = metrics.commands.get();
    files.iter().for_each(|file| a.meta.closed(*file));
    eventually("the closed files are freed", || metrics.orphans_reaped.get() == 299).await;
    let (stats, used) = (service.status().stats, metrics.commands.get() - before);
    assert!((3..8).contains(&used), "{used} commands");
    assert_eq!((stats.inodes, stats.retired), (2, 7));
    assert!(a.meta.getattr(still_open).await.is_ok());
    assert_eq!(service.core.state.view(|kv| Ok(holdfast_meta_core::check(kv))).expect("reads"), Vec::<String>::new());
}
