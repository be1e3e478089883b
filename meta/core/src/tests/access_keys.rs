//! The commands for access keys.

use super::world::World;
use crate::{access_key, access_keys, check, key_last_used, key_rows, whole_key};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::access::{AccessKey, KeyPolicy, KeyRows, KeyValidity, S3Change, StoredKey, WholeKey};
use holdfast_objstore_proto::cluster::Secret;
use holdfast_objstore_proto::meta::{Command, MetaError, Reply};

#[test]
fn only_the_service_changes_keys_and_it_may_repeat_a_command() {
    let stored = |secret| StoredKey { key: AccessKey { id: "ID".into(), ..AccessKey::default() }, sealed_secret: Secret(vec![secret]) };
    let create = |secret| Command::CreateAccessKey(Box::new(stored(secret)));
    let delete = || Command::DeleteAccessKey { id: "ID".into() };
    let mut w = World::new();
    w.fails(create(1), MetaError::NotPermitted);
    assert_eq!([1, 1, 2].map(|secret| w.serve(create(secret))), [Reply::Done, Reply::Done, Reply::Error(MetaError::Exists)]);
    w.fails(delete(), MetaError::NotPermitted);
    assert_eq!(access_key(&w.kv, "ID").unwrap(), Some(stored(1)));
    assert!(check(&w.kv).is_empty());
    assert_eq!([w.serve(delete()), w.serve(delete())], [Reply::Done, Reply::Done]);
    assert!(access_keys(&w.kv).unwrap().is_empty());
}

#[test]
fn a_replacement_never_undoes_another_change_or_a_deletion() {
    let stored = StoredKey { key: AccessKey { id: "ID".into(), ..AccessKey::default() }, ..StoredKey::default() };
    let rows = |changed_ns| KeyRows { stored: stored.clone(), policy: (changed_ns == 1).then(KeyPolicy::default), changed_ns };
    let replace =
        |old: Option<u64>, new| Command::S3(S3Change::ReplaceKey { old: old.map(|old| Box::new(rows(old))), new: Box::new(rows(new)) });
    assert!(matches!(World::at_level(FormatLevel::V5).serve(replace(None, 1)), Reply::Error(_)));
    let mut w = World::at_level(FormatLevel::V6);
    for (old, new) in [(None, 1), (Some(1), 2), (Some(1), 2)] {
        assert_eq!(w.serve(replace(old, new)), Reply::Done);
    }
    assert_eq!(w.serve(replace(Some(1), 3)), Reply::Error(MetaError::Stale));
    assert_eq!(key_rows(&w.kv, "ID").unwrap(), Some(rows(2)));
    assert_eq!(w.serve(Command::DeleteAccessKey { id: "ID".into() }), Reply::Done);
    assert_eq!(w.serve(replace(Some(2), 3)), Reply::Error(MetaError::Stale));
    assert!(check(&w.kv).is_empty());
}

fn whole(is_disabled: bool) -> WholeKey {
    let stored = StoredKey { key: AccessKey { id: "ID".into(), ..AccessKey::default() }, ..StoredKey::default() };
    WholeKey { rows: KeyRows { stored, policy: None, changed_ns: 1 }, validity: KeyValidity { is_disabled, ..KeyValidity::default() } }
}

fn swap(old: Option<bool>, new: bool) -> Command {
    Command::S3(S3Change::ReplaceWholeKey { old: old.map(|old| Box::new(whole(old))), new: Box::new(whole(new)) })
}

fn used(hour_ns: u64) -> Command {
    Command::S3(S3Change::NoteKeyUses(vec![("ID".into(), hour_ns), ("DELETED".into(), hour_ns)]))
}

#[test]
fn a_command_without_a_validity_never_revives_a_key() {
    let mut old = World::at_level(FormatLevel::V9);
    assert!(matches!([old.serve(swap(None, true)), old.serve(used(1))], [Reply::Error(_), Reply::Error(_)]));

    let mut w = World::at_level(FormatLevel::V10);
    assert_eq!([w.serve(swap(None, true)), w.serve(swap(None, true))], [Reply::Done, Reply::Done]);
    let rows = Box::new(whole(false).rows);
    assert_eq!(w.serve(Command::S3(S3Change::ReplaceKey { old: Some(rows.clone()), new: rows.clone() })), Reply::Error(MetaError::Stale));
    assert_eq!(w.serve(Command::CreateAccessKey(Box::new(rows.stored))), Reply::Done);
    assert_eq!(whole_key(&w.kv, "ID").unwrap(), Some(whole(true)));

    assert_eq!(w.serve(swap(Some(true), false)), Reply::Done);
    assert_eq!(whole_key(&w.kv, "ID").unwrap(), Some(whole(false)));
    assert!(check(&w.kv).is_empty());
}

#[test]
fn the_last_use_only_advances_is_no_change_of_the_key_and_ends_with_it() {
    let mut w = World::at_level(FormatLevel::V10);
    for command in [swap(None, false), used(7), used(5), swap(Some(false), true)] {
        assert_eq!(w.serve(command), Reply::Done);
    }
    assert_eq!(["ID", "DELETED"].map(|id| key_last_used(&w.kv, id).unwrap()), [Some(7), None]);
    assert_eq!(whole_key(&w.kv, "ID").unwrap(), Some(whole(true)));

    assert_eq!(w.serve(Command::DeleteAccessKey { id: "ID".into() }), Reply::Done);
    assert_eq!(key_last_used(&w.kv, "ID").unwrap(), None);
    assert!(check(&w.kv).is_empty());
}
