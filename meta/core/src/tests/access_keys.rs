//! The commands for access keys.

use super::world::World;
use crate::{access_key, access_keys, check};
use holdfast_objstore_proto::access::{AccessKey, StoredKey};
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
