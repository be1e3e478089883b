//! Which callers the leader logs.

use super::rig::{Client, clock, config, gated, home, n};
use crate::Config;
use bytes::Bytes;
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use holdfast_objstore_proto::caller::{Actor, Actors};
use holdfast_objstore_proto::meta::{AttrChange, Command, Condition, MetaError, ProtectionChange, RenameMode, Request};
use std::sync::Arc;

/// What the log gets for four changes by `actor`.
async fn logged(level: FormatLevel, has_versions: bool, actor: Option<Actor>) -> Vec<Bytes> {
    let (service, gate) = gated(Config { level: CurrentLevel::new(level), ..config() }, Arc::new(clock()));
    let client = Client::gateway(&service).await;
    let dir = home(&client).await;
    let bucket = service.bucket(&n("home")).unwrap().id;
    if has_versions {
        client.meta.submit(Command::Protect { bucket, change: ProtectionChange::EnableVersioning }).await.unwrap();
    }

    let ino = client.file(dir, "f").await;
    let commands = [
        client.put(bucket, "key").await,
        Command::SetAttr { ino, change: AttrChange { mode: Some(0o600), ..Default::default() } },
        Command::Rename { from_dir: dir, from: n("f"), to_dir: dir, to: n("g"), mode: RenameMode::Replace },
        Command::DeleteObject { bucket, key: n("key"), condition: Condition::default() },
    ];
    gate.came.lock().clear();
    for command in commands {
        client.meta.submit_for(command, Actors::of(actor.clone())).await.unwrap();
    }

    let entries = gate.came.lock().clone();
    entries.into_iter().filter(|entry| decode(entry).session == client.meta.session().0).collect()
}

fn decode(entry: &[u8]) -> Request {
    crate::state::decode(entry).unwrap()
}

#[tokio::test(start_paused = true)]
async fn callers_add_no_command_and_no_byte_to_a_plain_bucket_or_below_level_10() {
    for (level, has_versions) in [(FormatLevel::V10, false), (FormatLevel::V9, true)] {
        let without = logged(level, has_versions, None).await;

        assert_eq!(without.len(), 4);
        assert_eq!(logged(level, has_versions, Some(Actor::User(1000))).await, without);
    }
}

#[tokio::test(start_paused = true)]
async fn callers_add_bytes_but_no_command_to_a_bucket_with_versions() {
    let actor = Actor::Key("team".into());
    let entries = logged(FormatLevel::V10, true, Some(actor.clone())).await;

    let actors = entries.iter().map(|entry| decode(entry).callers.unwrap().at(0).unwrap().actor);
    assert_eq!(Vec::from_iter(actors), vec![actor; 4]);
}

#[tokio::test(start_paused = true)]
async fn a_mount_speaks_only_for_its_users() {
    let service = crate::Service::in_memory();
    let mount = Client::mount(&service, "mount").await;
    let dir = home(&mount).await;
    mount.file(dir, "f").await;
    let unlink = |actor| mount.meta.submit_for(Command::Unlink { dir, name: n("f") }, Actors::of(Some(actor)));

    for actor in [Actor::Key("team".into()), Actor::Administrator] {
        assert!(matches!(unlink(actor).await, Err(MetaError::Invalid(_))));
    }
    unlink(Actor::User(7)).await.unwrap();
}
