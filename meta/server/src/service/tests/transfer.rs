//! Images between replicas: an installation is atomic, durable, and includes the inline bytes.

use super::packs::{self, lazy};
use super::restart::{make, open_with};
use super::rig::*;
use crate::state::{State, Store, encode_request};
use crate::{Metrics, Service, StateConfig};
use bytes::Bytes;
use holdfast_meta_core::{SERVICE_EPOCH, SERVICE_SESSION, check};
use holdfast_meta_log::{Blocking, Entry, Error, Result, StateMachine};
use holdfast_objstore_base::disk::{Disk, Open};
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use holdfast_objstore_base::sim::SimDisk;
use holdfast_objstore_proto::meta::{Command, Inline, Request};
use std::path::Path;
use std::sync::Arc;

struct Image {
    chunks: Vec<Bytes>,
    applied: u64,
    inline: Vec<Inline>,
}

async fn capture(service: &Service) -> Image {
    let state = &service.core.state;
    let (mut source, mut chunks) = (state.clone().export().await.unwrap(), Vec::new());
    while let Some(chunk) = source.next().await.unwrap() {
        chunks.push(chunk);
    }
    Image { chunks, applied: state.durable(), inline: state.staged_all() }
}

/// Images of one service before and after it overwrites an inline write.
async fn two_images() -> (Image, Image) {
    let disk = SimDisk::new(1);
    make(&disk).await.unwrap();
    let service = open_with(&disk, lazy()).await.unwrap();
    Arc::new(packs::Store::default()).serve(&service);
    let client = Client::mount(&service, "a").await;
    let file = client.file(home(&client).await, "file").await;
    client.send(file, 0, b"old").await.unwrap();
    let old = capture(&service).await;
    client.send(file, 0, b"new").await.unwrap();
    let new = capture(&service).await;
    assert_eq!((&old.inline[0].data[..], &new.inline[0].data[..]), (&b"old"[..], &b"new"[..]));
    (old, new)
}

fn replica(disk: &SimDisk) -> Arc<State> {
    let file = disk.open(Path::new("state"), Open::Create).unwrap();
    disk.sync_dir(Path::new("")).unwrap();
    State::open(Store::open(file, 1 << 20, Blocking::Here).unwrap(), StateConfig::default(), Metrics::default()).unwrap()
}

async fn install(state: &Arc<State>, chunks: &[Bytes]) -> Result<()> {
    let mut sink = state.clone().import().await?;
    for chunk in chunks {
        sink.write(chunk.clone()).await?;
    }
    sink.install().await
}

fn assert_holds(state: &State, image: &Image) {
    assert_eq!((state.restore().unwrap().0, state.installed()), (image.applied, Some(image.applied)));
    assert_eq!((&state.staged_all(), state.staged_lacking()), (&image.inline, 0));
    assert_eq!(state.view(|kv| Ok(check(kv))).unwrap(), Vec::<String>::new());
}

#[tokio::test]
async fn a_power_cut_during_an_installation_leaves_the_old_state_or_the_new() {
    let (old, new) = two_images().await;
    let base = SimDisk::new(2);
    let first = replica(&base);
    install(&first, &old.chunks).await.unwrap();
    for cut in 0.. {
        let disk = base.crash(cut);
        let state = replica(&disk);
        disk.cut_after(cut);
        let done = install(&state, &new.chunks).await.is_ok();
        let restarted = replica(&disk.crash(cut));
        assert_holds(&restarted, if done || restarted.durable() == new.applied { &new } else { &old });
        if done {
            assert!(cut > 5, "only {cut} cuts were tried");
            break;
        }
    }
}

#[tokio::test]
async fn a_damaged_image_changes_nothing_and_a_later_one_installs() {
    let (old, new) = two_images().await;
    let (state, level) = (replica(&SimDisk::new(2)), CurrentLevel::new(FormatLevel::V1));
    state.track_level(level.clone()).unwrap();
    install(&state, &old.chunks).await.unwrap();
    assert_eq!(level.get(), FormatLevel::NEWEST);
    for missing in 0..new.chunks.len() {
        let mut chunks = new.chunks.clone();
        chunks.remove(missing);
        assert!(matches!(install(&state, &chunks).await, Err(Error::Refused(_))));
        assert_holds(&state, &old);
    }
    install(&state, &new.chunks).await.unwrap();
    assert_holds(&state, &new);
}

#[tokio::test]
async fn installed_inline_bytes_stay_in_the_file_until_the_log_has_them() {
    let (image, _) = two_images().await;
    let disk = SimDisk::new(2);
    let state = replica(&disk);
    install(&state, &image.chunks).await.unwrap();
    for (index, inline, stored) in [(image.applied + 1, Vec::new(), 1), (image.applied + 2, image.inline.clone(), 0)] {
        let request = Request {
            session: SERVICE_SESSION,
            epoch: SERVICE_EPOCH,
            seq: 0,
            acked: 0,
            command: Command::Restage { inline },
            callers: None,
        };
        state.apply(&[Entry { index, now_ns: 1, command: encode_request(&request).unwrap() }], Bytes::new()).unwrap();
        state.checkpoint().await.unwrap();
        let count = move |_: &State, store: &Store| store.installed().map(|found| assert_eq!(found.unwrap().1.len(), stored));
        state.with_store(count).await.unwrap();
        assert_eq!(replica(&disk.crash(index)).staged_all().len(), stored);
    }
}
