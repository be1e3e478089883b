//! The chain of images that a root names: nothing takes a stripe of it away, and one that is gone all the same is noticed.

use super::rig::*;
use super::snapshots::{Pool, To, lose, make, open, open_changed, rebuild, stored};
use crate::Service;
use bytes::Bytes;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::sim::SimDisk;
use holdfast_objstore_proto::meta::{Command, Extent, Publish};
use holdfast_objstore_proto::{InodeId, StripeId};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const MIB: u32 = 1 << 20;

/// Publishes bytes on a stripe of their own.
async fn lay(client: &Client, pool: &Pool, ino: InodeId, offset: u64, data: Vec<u8>) -> StripeId {
    let (id, len) = (client.ids.stripe().await.expect("an id"), data.len() as u32);
    pool.stripes.lock().insert(id, data.into());
    let (attr, _) = client.meta.getattr(ino).await.expect("is there");
    let publish = Publish {
        ino,
        number: attr.number + 1,
        extents: vec![Extent { offset, len, stripe: id, stripe_offset: 0 }],
        stripes: vec![Arc::new(stored(id, len))],
        inline: vec![],
        size: attr.size.max(offset + len as u64),
        mtime: 1,
        ctime: 1,
        clear_suid: false,
    };
    client.meta.submit(Command::Publish(publish)).await.expect("publishes");
    id
}

/// What a file says, from the pool.
async fn bytes(client: &Client, pool: &Pool, ino: InodeId) -> Vec<u8> {
    let map = client.meta.extents(ino, 0..4).await.expect("reads");
    let stripes = pool.stripes.lock();
    let of = |stripe: &StripeId, from: u32, len: u32| -> Bytes { stripes[stripe].slice(from as usize..(from + len) as usize) };
    map.iter().flat_map(|e| of(&e.stripe.id, e.stripe_offset, e.len)).collect()
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    assert!(tokio::time::timeout(Duration::from_secs(20), wait).await.is_ok(), "never: {what}");
}

fn covers(service: &Service) -> bool {
    service.status().snapshot.expect("snapshots are made").covers
}

/// All stripes lie in one segment, mostly dead: those of the images with the others.
#[tokio::test]
async fn rewriting_worn_stripes_leaves_the_snapshot_where_its_root_says() {
    let pool = Arc::new(Pool::default());
    let disk = SimDisk::new(9);
    make(&disk).await;
    // The log of this test is long enough for a checkpoint, which must not start a second snapshot.
    let only_on_request = |deps: &mut crate::Deps| deps.config.snapshots.as_mut().expect("is set").every_bytes = u64::MAX;
    let service = open_changed(&disk, Path::new("meta0"), &pool, only_on_request).await.expect("opens");
    service.pack_stripes(Arc::new(To(pool.clone())));
    let a = Client::mount(&service, "a").await;
    let root = home(&a).await;
    service.snapshot().await.expect("is made");
    let named = pool.roots();
    // A file that a pass over all maps comes to behind the images.
    let b = Client::mount(&service, "b").await;
    let f = b.file(root, "f").await;
    let old = lay(&b, &pool, f, 0, vec![1; 4 * MIB as usize]).await;
    lay(&b, &pool, f, 4 * MIB as u64, vec![2; 4 * MIB as usize]).await;
    for n in 0..6 {
        lay(&b, &pool, f, (n / 3 * 4 + n % 3) * MIB as u64, vec![3 + n as u8; MIB as usize]).await;
    }
    let want = bytes(&b, &pool, f).await;
    pool.short.store(true, Ordering::SeqCst);
    service.hurry_returning();
    until("worn stripes are rewritten", || !pool.stripes.lock().contains_key(&old)).await;
    until("nothing is under way", || service.status().stats.retired == 0).await;
    assert_eq!(pool.roots(), named, "no other snapshot was made meanwhile");
    drop((a, b, service));
    let disk = disk.crash(1);
    lose(&disk, Path::new("meta0"));
    rebuild(&disk, Path::new("meta1"), &pool).await.expect("rebuilds");
    let service = open(&disk, Path::new("meta1"), &pool, 6).await.expect("opens");
    let b = Client::mount(&service, "b").await;
    assert!(bytes(&b, &pool, f).await == want);
    service.shutdown().await.expect("stops");
}

#[tokio::test]
async fn a_snapshot_that_can_no_longer_be_read_is_told_and_made_anew() {
    let _reached = failpoint::must_reach(&["meta.snapshot_broken"]);
    let pool = Arc::new(Pool::default());
    let disk = SimDisk::new(10);
    make(&disk).await;
    let service = open(&disk, Path::new("meta0"), &pool, 5).await.expect("opens");
    let a = Client::mount(&service, "a").await;
    let root = home(&a).await;
    let f = a.file(root, "f").await;
    let first = service.snapshot().await.expect("is made");
    let gone = pool.roots()[0].pieces[0].stripes[0].0;
    pool.stripes.lock().remove(&gone);
    pool.broken.store(true, Ordering::SeqCst);
    service.checkpoint().await.expect("checkpoints");
    until("it is told", || !covers(&service)).await;
    // What was written of an image before it failed lies in a range that may be cleared.
    until("a stripe is refused", || pool.refused.lock().is_some()).await;
    let refused = pool.refused.lock().expect("just seen");
    until("its session is over", || service.closed_ranges().expect("is known").1.iter().any(|r| r.contains(refused))).await;
    pool.broken.store(false, Ordering::SeqCst);
    until("there is another", || covers(&service)).await;
    assert!(service.status().snapshot.is_some_and(|s| s.number > first.number && s.pieces == 1));
    drop((a, service));
    let disk = disk.crash(1);
    lose(&disk, Path::new("meta0"));
    rebuild(&disk, Path::new("meta1"), &pool).await.expect("rebuilds");
    let service = open(&disk, Path::new("meta1"), &pool, 6).await.expect("opens");
    let b = Client::mount(&service, "b").await;
    assert_eq!(b.meta.getattr(f).await.expect("is there").0.ino, f);
    service.shutdown().await.expect("stops");
}

#[tokio::test]
async fn a_root_that_finds_no_place_fills_the_pool_with_no_images() {
    let pool = Arc::new(Pool::default());
    let disk = SimDisk::new(11);
    make(&disk).await;
    let service = open(&disk, Path::new("meta0"), &pool, 5).await.expect("opens");
    let a = Client::mount(&service, "a").await;
    let root = home(&a).await;
    service.snapshot().await.expect("is made");
    let named = pool.roots()[0].clone();
    pool.halves.store(true, Ordering::SeqCst);
    for name in ["b", "c", "d", "e"] {
        a.file(root, name).await;
        service.snapshot().await.expect_err("the root finds no place");
    }
    until("what is old is deleted", || service.status().stats.retired == 0).await;
    let there = |stripes: &[(StripeId, u32)]| stripes.iter().all(|(id, _)| pool.stripes.lock().contains_key(id));
    assert!(named.pieces.iter().all(|p| there(&p.stripes)), "it is the newest that is found everywhere");
    assert!(pool.roots()[0].pieces.iter().all(|p| there(&p.stripes)), "some OSD has it");
    let images = pool.stripes.lock().len();
    assert!(images <= 3, "{images} stripes of images");
    pool.halves.store(false, Ordering::SeqCst);
    service.snapshot().await.expect("is made");
    until("the others are deleted", || pool.stripes.lock().len() == pool.roots()[0].pieces.len()).await;
    drop(a);
    service.shutdown().await.expect("stops");
}
