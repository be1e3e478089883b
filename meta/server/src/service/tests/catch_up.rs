//! A member catches up in one transfer, however much is committed meanwhile.

use super::group::{Group, until};
use super::rig::*;
use crate::state::{Mark, Overlay, State, Store};
use crate::{Metrics, StateConfig};
use bytes::Bytes;
use holdfast_meta_core::{Kv, KvRead};
use holdfast_meta_log::{Blocking, Error, StateMachine};
use holdfast_objstore_base::disk::{Disk, Open};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::sim::{Rng, SimDisk};
use holdfast_objstore_proto::meta::{Command, Request};
use holdfast_objstore_rpc::sim::{Direction, Verdict};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering::SeqCst};

fn state(disk: &SimDisk) -> Arc<State> {
    let store = Store::open(disk.open(Path::new("state"), Open::Create).unwrap(), 16 << 20, Blocking::Here).unwrap();
    let config = StateConfig { overlay_bytes_max: 3 << 20, ..StateConfig::default() };
    let state = State::open(store, config, Metrics::default()).unwrap();
    commit(&state);
    state
}

/// Advances the applied index.
fn commit(state: &State) {
    let (session, epoch) = (holdfast_meta_core::SERVICE_SESSION, holdfast_meta_core::SERVICE_EPOCH);
    let request =
        Request { session, epoch, seq: 0, acked: 0, command: Command::RaiseFormatLevel { level: FormatLevel::NEWEST.0 }, callers: None };
    let (index, command) = (state.restore().unwrap().0 + 1, crate::state::encode_request(&request).unwrap());
    state.apply(&[holdfast_meta_log::Entry { index, now_ns: 1, command }], Bytes::from_static(b"tail")).unwrap();
}

/// Overwrites or deletes random rows of 8 KiB, outside the key families of a real state.
fn change(state: &State, rng: &mut Rng, count: usize) {
    let changed = state.update(|layers| {
        for _ in 0..count {
            let key = [&[0xf0][..], &rng.below(1000).to_be_bytes()].concat();
            match rng.below(4) {
                0 => layers.delete(&key),
                _ => layers.put(&key, vec![rng.next_u64() as u8; 8000].into()),
            }
        }
        Ok(())
    });
    changed.unwrap();
    commit(state);
}

fn contents(state: &State) -> (u64, Vec<(Vec<u8>, Vec<u8>)>) {
    let mut rows = Vec::new();
    let mut collect = |key: &[u8], value: &[u8]| {
        rows.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    };
    state.view(|kv| kv.scan(&[], &[0xff], &mut collect)).unwrap();
    (state.restore().unwrap().0, rows)
}

#[tokio::test(start_paused = true)]
async fn an_image_has_the_state_at_its_end_and_is_committed_once() {
    for seed in 1..=3 {
        let (mut rng, disk) = (Rng::new(seed), SimDisk::new(seed));
        let (sender, receiver) = (state(&SimDisk::new(seed)), state(&disk));
        change(&sender, &mut rng, 1000);
        sender.checkpoint().await.unwrap();

        let mut history = vec![contents(&sender)];
        let (mut source, mut sink) = (sender.clone().export().await.unwrap(), receiver.clone().import().await.unwrap());
        let (mut chunks, mut writing_chunks) = (0, 0);

        while let Some(chunk) = source.next().await.unwrap() {
            let written = disk.metrics().write_bytes();
            sink.write(chunk).await.unwrap();
            chunks += 1;
            writing_chunks += usize::from(disk.metrics().write_bytes() > written);
            change(&sender, &mut rng, 60);
            history.push(contents(&sender));
            if rng.below(3) > 0 {
                sender.checkpoint().await.unwrap();
            }
        }

        sink.install().await.unwrap();
        let received = contents(&receiver);

        let moment = history.iter().position(|sent| *sent == received).expect("the image equals one moment");
        assert_eq!((source.applied(), writing_chunks), (Some(received.0), 1));
        assert!(chunks > 5 && moment > 4, "moment {moment} of {chunks}");
    }
}

#[tokio::test(start_paused = true)]
async fn replaced_rows_are_deleted_after_the_installation_and_across_a_crash() {
    let disk = SimDisk::new(1);
    let (sender, receiver) = (state(&SimDisk::new(2)), state(&disk));
    let filled = receiver.update(|layers| {
        (0..3000u16).for_each(|number| layers.put(&[[0xf0, 0], number.to_be_bytes()].concat(), Bytes::from_static(b"old")));
        Ok(())
    });
    filled.unwrap();

    let (mut source, mut sink) = (sender.clone().export().await.unwrap(), receiver.clone().import().await.unwrap());
    while let Some(chunk) = source.next().await.unwrap() {
        sink.write(chunk).await.unwrap();
    }
    let mut interrupted = 0;
    sink.install().await.unwrap();
    assert_eq!(contents(&receiver), contents(&sender));

    // The installation alone, as a crash right after its commit leaves it.
    let store = Store::open(disk.open(Path::new("second"), Open::Create).unwrap(), 1 << 20, Blocking::Here).unwrap();
    let mut rows = Overlay::default();
    (0..3000u16).for_each(|number| rows.set(&[[0xf0, 0], number.to_be_bytes()].concat(), Some(Bytes::from_static(b"old"))));
    for rows in [rows, Overlay::default()] {
        store.write_incoming(&rows, &Overlay::default()).unwrap();
        store.install_incoming(&Mark::default()).unwrap();
        interrupted += usize::from(store.has_retired().unwrap());
    }
    assert_eq!(interrupted, 1);

    let restarted = State::open(store, StateConfig::default(), Metrics::default()).unwrap();
    for state in [receiver, restarted] {
        // Each call queues behind at most one step.
        for _ in 0..7 {
            state.with_store(|_, _| Ok(())).await.unwrap();
        }
        state.with_store(|_, store| store.has_retired().map(|left| assert!(!left))).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_that_falls_behind_the_changes_ends_without_harm() {
    let (sender, mut rng) = (state(&SimDisk::new(1)), Rng::new(1));
    let mut source = sender.clone().export().await.unwrap();
    source.next().await.unwrap();
    for _ in 0..3 {
        change(&sender, &mut rng, 300);
        sender.checkpoint().await.unwrap();
    }
    assert!(matches!(source.next().await, Err(Error::Refused(_))) && source.next().await.is_err());
    sender.check().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_member_needs_one_transfer_although_the_log_is_trimmed_meanwhile() {
    const BLOCKS: u8 = 0;
    const LAST_HEAD: u8 = 1;
    const NOTHING: u8 = 2;
    let group = Group::new(5).await;
    let leader = group.leader().await;
    let client = Client::gateway(&leader).await;
    let file = client.file(home(&client).await, "file").await;
    let write = async |count: u64| {
        for size in 0..count {
            publish(&*client.meta, file, size).await.unwrap();
        }
    };

    group.net.isolate("node3");
    write(150).await;

    let (hold, transfers) = (Arc::new(AtomicU8::new(BLOCKS)), Arc::new(AtomicUsize::new(0)));
    let (held, begun) = (hold.clone(), transfers.clone());
    group.net.intercept(move |message| {
        let body = &message.request.body;
        if message.to != "node3" || message.direction != Direction::Request || body.is_empty() {
            return Verdict::Deliver;
        }
        // The version of an image's head: 2 begins a transfer, and 1 follows its rows.
        match (body.strip_prefix(b"HFSTIMAG").map(|rest| rest[0]), held.load(SeqCst)) {
            (Some(2), _) => _ = begun.fetch_add(1, SeqCst),
            (None, BLOCKS) | (Some(1), LAST_HEAD) => return Verdict::Hold,
            _ => {}
        }
        Verdict::Deliver
    });

    group.net.rejoin("node3");
    // The first count exceeds the log's limit. The second spans checkpoints that the image lacks.
    for (count, next) in [(400, LAST_HEAD), (100, NOTHING)] {
        until("a chunk is held", || (group.net.held() > 0).then_some(())).await;
        let began_at = leader.core.log.applied();
        write(count).await;
        assert_eq!(leader.core.log.kept().first > began_at + 1, count == 400);
        hold.store(next, SeqCst);
        group.net.release();
    }

    write(50).await;
    let last = leader.core.log.applied();
    until("the member has caught up", || (group.replicas[2].log().applied() >= last).then_some(())).await;
    assert_eq!(transfers.load(SeqCst), 1);

    let later = leader.core.log.applied() + 50;
    write(200).await;
    assert!(leader.core.log.kept().first > later, "the log is trimmed as usual again");
}
