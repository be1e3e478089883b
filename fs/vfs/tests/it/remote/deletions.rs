//! A call fails for quota or space only if it would not fit after all pending deletions.

use super::owner_quotas::{add_mib, create, fill, user};
use super::{CODE, Cluster, SECOND};
use crate::rig::*;
use holdfast_fs_vfs::{Error, HandleId, NodeId, ROOT, SetAttrArgs, WriteArgs};
use holdfast_meta_client::{MetaService, NoEvents};
use holdfast_objstore_client::Objects;
use holdfast_objstore_client::fake::Point;
use holdfast_objstore_proto::meta::QuotaOwner::{Group, User};
use std::sync::Arc;
use tokio::time::{Instant, sleep};

const MIB: u64 = 1 << 20;

/// Writes a file of user 1, and closes it.
async fn save(mount: &Mount, entry: &str, mib: u64) -> Result<(), Error> {
    let file = create(mount, user(1), ROOT, entry).await?;
    let write = async {
        for _ in 0..mib {
            add_mib(mount, file).await?;
        }
        Ok(())
    };
    let written = write.await;
    close(mount, file);
    written
}

fn close(mount: &Mount, file: (NodeId, HandleId)) {
    mount.release(file.1);
    mount.forget(&[(file.0, 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_rightful_refusal_beside_a_busy_reaper_costs_no_later_save() {
    let c = Cluster::new(1).await;
    let (m, other) = (c.mount("m").await, c.mount("other").await);
    let directory = other.mkdir(ROOT, "other").await;
    c.limit_owner("home", User(1), 6 * MIB, 0).await;
    let deleting = async {
        loop {
            close(&other, create(&other, user(2), directory, "f").await.unwrap());
            other.unlink(directory, name("f")).await.unwrap();
            sleep(SECOND / 3).await;
        }
    };

    let saving = async {
        let held = create(&m, user(1), ROOT, "held").await.unwrap();
        for _ in 0..4 {
            add_mib(&m, held).await.unwrap();
        }
        m.unlink(ROOT, name("held")).await.unwrap();
        assert_eq!(save(&m, "checkpoint", 4).await, Err(Error::QuotaExceeded), "an open file counts");
        close(&m, held);

        for _ in 0..3 {
            m.unlink(ROOT, name("checkpoint")).await.unwrap();
            assert_eq!(save(&m, "checkpoint", 4).await, Ok(()));
        }
    };
    tokio::select! { biased; () = saving => {}, () = deleting => {} }
}

#[tokio::test(start_paused = true)]
async fn a_command_takes_the_room_of_a_file_that_was_just_closed() {
    let c = Cluster::new(1).await;
    let m = c.mount("m").await;
    c.limit_owner("home", Group(1), 12 * MIB, 0).await;
    let resize = SetAttrArgs { size: Some(10 * MIB), ..Default::default() };
    let chgrp = SetAttrArgs { gid: Some(1), ..Default::default() };
    let (first, second) = (create(&m, user(1), ROOT, "1").await.unwrap(), create(&m, user(2), ROOT, "2").await.unwrap());
    m.setattr(user(1), first.0, resize.clone()).await.unwrap();
    m.setattr(user(2), second.0, resize).await.unwrap();

    m.unlink(ROOT, name("1")).await.unwrap();
    assert_eq!(m.setattr(user(2), second.0, chgrp.clone()).await.err(), Some(Error::QuotaExceeded));
    close(&m, first);
    m.setattr(user(2), second.0, chgrp).await.unwrap();
    assert_eq!(c.used_by(Group(1)).bytes, 10 * MIB);
}

/// The kernel holds the directory's lock during a create, so any wait would stop the other users there.
#[tokio::test(start_paused = true)]
async fn a_create_does_not_wait_for_the_reaper() {
    // The creates are commands under the small limit, and are queued under the other.
    for limit in [2, 200] {
        let c = Cluster::new(1).await;
        let m = c.mount("m").await;
        c.limit_owner("home", User(1), 0, limit).await;
        for number in 0..limit {
            save(&m, &number.to_string(), 0).await.unwrap();
        }
        assert_eq!(save(&m, "more", 0).await, Err(Error::QuotaExceeded));

        m.unlink(ROOT, name("0")).await.unwrap();
        let began = Instant::now();
        assert_eq!(save(&m, "more", 0).await, Ok(()));
        assert!(began.elapsed() < SECOND / 4, "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_deletion_makes_room_although_a_gateway_has_died_with_the_leader() {
    let mut c = Cluster::new(1).await;
    let m = c.mount("m").await;
    let _gateway = c.remote("gateway").connect("s3", false, Arc::new(NoEvents)).await.unwrap();
    c.limit_owner("home", User(1), 4 * MIB, 0).await;
    save(&m, "old", 4).await.unwrap();
    m.syncfs().await.unwrap();

    c.net.crash("gateway");
    c.cut_power();
    c.start().await;
    m.unlink(ROOT, name("old")).await.unwrap();
    assert_eq!(fill(&m, create(&m, user(1), ROOT, "new").await.unwrap()).await, 4 * MIB);
}

/// This cluster deletes no stripes. The action `refill-space` of the random search judges the wait for them.
#[tokio::test(start_paused = true)]
async fn a_write_is_not_refused_for_space_before_the_leader_has_the_queued_deletions() {
    let c = Cluster::new(1).await;
    c.fake.set_bytes_max(MIB);
    let m = c.mount("m").await;
    save(&m, "old", 0).await.unwrap();
    let file = m.make(ROOT, "new", libc::O_RDWR).await;
    m.syncfs().await.unwrap();
    let named_files = || c.leader().usage(m.bucket().id).map(|usage| usage.used.files - usage.unlinked.files);

    m.unlink(ROOT, name("old")).await.unwrap();
    let write = WriteArgs { direct: true, ..m.args(file, 0, noise(1, 2 * MIB as usize)) };
    assert_eq!((m.write(write).await, named_files()), (Err(Error::NoSpace), Some(1)));
}

/// Runs `call` just after the close of a deleted file with 4 MiB of unpublished stripes, whose next step at `point` takes ten seconds.
async fn after_slow_deletion(point: Point, call: impl AsyncFnOnce(&Cluster, &Mount, (NodeId, HandleId)) -> Result<(), Error>) {
    let c = Cluster::new(1).await;
    let m = c.mount("m").await;
    let (old, new) = (m.file("old").await, m.file("new").await);
    m.unlink(ROOT, name("old")).await.unwrap();
    m.fsyncdir(ROOT).await.unwrap();
    m.put_direct(old, 0, noise(1, 4 * MIB as usize)).await;
    sleep(SECOND).await;
    assert_eq!(c.fake.space(CODE).used, 4 * MIB);

    let hold = c.fake.hold(point);
    if point == Point::Write {
        m.put(old, 4 * MIB, noise(2, MIB as usize)).await;
    }
    c.fake.parked(point, 1).await;
    close(&m, old);

    let devices = async {
        sleep(10 * SECOND).await;
        drop(hold);
    };
    assert_eq!(tokio::join!(call(&c, &m, new), devices).0, Ok(()), "{point:?}");
}

#[tokio::test(start_paused = true)]
async fn fallocate_gets_the_space_of_a_file_that_was_deleted_during_its_write_back_or_its_publish() {
    for point in [Point::Write, Point::Flush] {
        after_slow_deletion(point, async |c, m, new| m.fallocate(new.1, 0, 0, c.fake.space(CODE).total - 2 * MIB).await).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_beside_a_busy_queue_gets_the_space_of_a_file_that_was_deleted_during_its_publish() {
    after_slow_deletion(Point::Flush, async |c, m, new| {
        c.fake.set_bytes_max(8 * MIB);
        let busy = async {
            for number in 0..u64::MAX {
                m.mkdir(ROOT, &number.to_string()).await;
                sleep(SECOND / 20).await;
            }
        };
        let write = async {
            sleep(SECOND / 10).await;
            m.write(WriteArgs { direct: true, ..m.args(new, 0, noise(3, 4 * MIB as usize)) }).await
        };
        tokio::select! { biased; written = write => written.map(drop), () = busy => unreachable!() }
    })
    .await;
}
