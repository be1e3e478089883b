//! Snapshots in the pool that exceed one object.

use super::group::until;
use super::rig::*;
use super::snapshots::{Pool, lose, make, open_changed, rebuild};
use crate::Deps;
use holdfast_objstore_base::sim::SimDisk;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn a_large_image_follows_the_changes_and_rebuilds_the_state() {
    let (pool, disk, dir) = (Arc::new(Pool::default()), SimDisk::new(12), Path::new("meta0"));
    let settings = |start: u128| {
        move |deps: &mut Deps| {
            (deps.config.snapshot_stripes_max, deps.log.id) = (1, start);
            deps.config.snapshots.take_if(|_| start == 1);
        }
    };
    make(&disk).await;
    let service = open_changed(&disk, dir, &pool, settings(1)).await.unwrap();
    let client = Client::gateway(&service).await;
    let (root, mut files) = (home(&client).await, Vec::new());
    for number in 0..70 {
        files.push(heavy_file(&client, root, number).await);
    }
    service.shutdown().await.unwrap();

    let disk = disk.kill();
    pool.held.store(true, SeqCst);
    let service = open_changed(&disk, dir, &pool, settings(2)).await.unwrap();
    let metrics = &service.core.metrics;
    tokio::time::sleep(Duration::from_secs(15)).await;
    // More than the log keeps is committed while the first stripe is written.
    let (client, began_at) = (Client::gateway(&service).await, service.core.log.applied());
    client.unlink(root, "heavy 69").await.unwrap();
    let deleted = files.pop().unwrap();
    for size in 0..400 {
        publish(&*client.meta, files[0], size).await.unwrap();
    }
    assert!(service.core.log.kept().first > began_at);
    pool.held.store(false, SeqCst);
    until("an image is stored", || (metrics.snapshots.get() > 0).then_some(())).await;
    let [image, end, ..] = &pool.roots()[0].pieces.clone()[..] else { panic!("the image has not followed the changes") };
    let image = image.clone();
    assert!(image.stripes.len() == 2 && end.bytes < 1000 && end.applied > began_at + 300, "{image:?} {end:?}");
    // The next snapshot finds both objects whole, and its cleanup keeps them.
    client.file(root, "later").await;
    assert!(service.snapshot().await.is_ok_and(|status| status.covers && status.pieces > 2));
    service.shutdown().await.unwrap();
    assert_eq!(pool.roots()[0].pieces[0], image);

    let disk = disk.kill();
    lose(&disk, dir);
    rebuild(&disk, Path::new("meta1"), &pool).await.unwrap();
    let service = open_changed(&disk, Path::new("meta1"), &pool, settings(3)).await.unwrap();
    let client = Client::gateway(&service).await;
    assert!(is_stale(&client.meta.getattr(deleted).await));
    assert_eq!(client.meta.getattr(files[0]).await.unwrap().0.size, 399);
    assert_eq!(service.core.state.view(|kv| Ok(holdfast_meta_core::check(kv))).unwrap(), Vec::<String>::new());
    for (number, ino) in files.into_iter().enumerate() {
        let xattrs = client.meta.xattrs(ino).await.unwrap();
        assert!(xattrs.0[&n("user.fill")] == vec![number as u8; 64 << 10], "file {number}");
    }
    assert!(client.meta.lookup(root, n("later")).await.unwrap().entry.is_some());
}
