//! A writer dies, and its loss report waits for a second mount.

use super::downgrades::load;
use super::{Cluster, LEASE, SECOND, open};
use crate::rig::*;
use holdfast_fs_vfs::{Error, HandleId, NodeId, ROOT};
use holdfast_meta_client::remote::wire::LeaseRequest;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_rpc::Service;
use holdfast_objstore_rpc::sim::Verdict;
use std::pin::pin;
use tokio::time::{sleep, timeout};

/// Cuts off a mount with unsynced data in `log`, and returns shortly before its lease ends.
async fn lose_writer(c: &Cluster, writer: &Mount) -> (NodeId, HandleId) {
    let log = writer.file("log").await;
    writer.put(log, 0, "old").await;
    writer.fsync(log.1, false).await.unwrap();
    sleep(2 * SECOND).await;
    writer.put(log, 0, "new").await;
    c.net.isolate("writer");
    sleep(LEASE - 2 * SECOND).await;
    log
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_for_one_lease_although_a_second_mount_dies() {
    let _reached = failpoint::must_reach(&["meta.session_fenced"]);
    let c = Cluster::new(1).await;
    let (writer, reader, _idle) = (c.mount("writer").await, c.mount("reader").await, c.mount("idle").await);
    lose_writer(&c, &writer).await;
    c.net.isolate("idle");

    assert_eq!(timeout(5 * SECOND, load(&reader, ROOT, "log")).await.unwrap(), b"old");
    assert!(reader.find(ROOT, "log").await.unwrap().attr_valid.is_zero());
    let mut opening = pin!(open(&reader, "log"));
    assert!(timeout(5 * SECOND, &mut opening).await.is_err(), "a writer waits for the whole report");
    assert_eq!(reader.fsync(opening.await.1, false).await, Err(Error::Io));
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_does_not_continue_a_session_that_a_read_has_passed() {
    let mut c = Cluster::new(1).await;
    let (writer, reader, _idle) = (c.mount("writer").await, c.mount("reader").await, c.mount("idle").await);
    let log = lose_writer(&c, &writer).await;
    c.net.isolate("idle");
    assert_eq!(timeout(5 * SECOND, load(&reader, ROOT, "log")).await.unwrap(), b"old");

    c.cut_power();
    c.net.heal();
    c.start().await;
    assert_eq!(writer.fsync(log.1, false).await, Err(Error::Io));
    assert_eq!(load(&reader, ROOT, "log").await, b"old");
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_replaces_a_lost_long_poll() {
    let c = Cluster::new(1).await;
    let (holder, reader) = (c.mount("holder").await, c.mount("reader").await);
    let file = holder.file("file").await;
    holder.put(file, 0, "unsynced").await;

    let (lost, mut losses) = tokio::sync::mpsc::unbounded_channel();
    c.net.intercept(move |e| match e.request.value() {
        Ok(LeaseRequest::Poll { is_long, .. }) if e.service == Service::Lease && is_long && lost.send(()).is_ok() => Verdict::Drop,
        _ => Verdict::Deliver,
    });
    for _mount in 0..2 {
        losses.recv().await.unwrap();
    }

    assert_eq!(timeout(3 * SECOND, load(&reader, ROOT, "file")).await.unwrap(), b"unsynced");
}

#[tokio::test(start_paused = true)]
async fn a_mount_reads_past_a_loss_only_after_it_has_heard_of_it() {
    let c = Cluster::new(1).await;
    let (writer, deaf) = (c.mount("writer").await, c.mount("deaf").await);
    lose_writer(&c, &writer).await;
    c.net.intercept(|e| {
        let is_poll = e.service == Service::Lease && matches!(e.request.value(), Ok(LeaseRequest::Poll { .. }));
        if is_poll { Verdict::Drop } else { Verdict::Deliver }
    });

    let mut reading = pin!(load(&deaf, ROOT, "log"));
    assert!(timeout(8 * SECOND, &mut reading).await.is_err());
    c.net.clear_intercept();
    assert_eq!(reading.await, b"old");
    assert_eq!(deaf.metrics().vfs_evictions.get(), 0);
}
