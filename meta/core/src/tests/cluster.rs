//! The cluster map's command, and publishing to OSDs that have left.

use super::world::World;
use crate::state::{dump, keys};
use crate::{AutomaticCodes, automatic_codes, check, cluster_map, cluster_secrets, read};
use holdfast_objstore_base::dump::{Line, json};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::cluster::*;
use holdfast_objstore_proto::meta::{CodeChange, Command, HOME, MetaError, Reply, Shape};
use holdfast_objstore_proto::{Code, DeviceId, OsdId, StripeMeta};
use std::path::Path;
use std::sync::Arc;

/// OSDs 0, 1 and 9 are in, 2 is sealed, and the others were removed.
fn update(epoch: u64) -> MapUpdate {
    let version = |epoch| MapVersion { incarnation: 0, epoch };
    let mut map = ClusterMap { version: version(epoch), next_node: 2, next_osd: 20, ..ClusterMap::empty(Code::new(1, 1)) };
    let node = NodeEntry {
        host: "a".into(),
        host_id: HostId(0),
        address: "a:1".into(),
        roles: Roles { meta: true, osd: true },
        state: NodeState::Up,
        leaving: false,
        voter: true,
        join_key: [0; 32],
    };
    map.nodes.insert(NodeId::FOUNDER, node);
    for (id, state) in [(0, OsdState::In), (1, OsdState::In), (2, OsdState::Sealed), (9, OsdState::In)] {
        map.osds.insert(OsdId(id), OsdEntry { node: NodeId::FOUNDER, device: DeviceId(0), state, health: OsdHealth::Up });
    }
    let secrets = (epoch == 1).then(|| Secrets { authority: Secret(vec![231; 4]), ..Secrets::default() });
    MapUpdate { previous: version(epoch - 1), map, secrets }
}

fn command(update: MapUpdate) -> Command {
    Command::UpdateMap(Box::new(update))
}

#[test]
fn a_repeated_or_late_map_update_changes_nothing() {
    let mut w = World::new();
    for (epoch, swapped) in [(2, false), (1, true), (1, false), (2, true), (1, false), (2, false)] {
        assert_eq!(w.serve(command(update(epoch))), Reply::Swapped { swapped });
    }
    assert_eq!(cluster_map(&w.kv).unwrap(), Some(update(2).map));
    assert_eq!(cluster_secrets(&w.kv).unwrap(), update(1).secrets);
    assert!(check(&w.kv).is_empty());
    w.kv.0.remove(&vec![keys::USABLE_OSDS]);
    assert_eq!(check(&w.kv).len(), 1);
}

#[test]
fn only_the_service_stores_a_map_and_only_a_valid_one_at_level_2() {
    let invalid = |reply| matches!(reply, Reply::Error(MetaError::Invalid(_)));
    assert!(invalid(World::at_level(FormatLevel::V1).serve(command(update(1)))));
    let mut w = World::new();
    w.fails(command(update(1)), MetaError::NotPermitted);
    let mut without_node = update(1);
    without_node.map.nodes.clear();
    assert!(invalid(w.serve(command(without_node))));
    assert!(invalid(w.serve(command(MapUpdate { secrets: None, ..update(1) }))));
    assert_eq!(cluster_map(&w.kv).unwrap(), None);
}

#[test]
fn dumps_and_debug_output_hide_the_secrets() {
    let mut w = World::new();
    let command = command(update(1));
    w.serve(command.clone());
    let key = vec![keys::CLUSTER_SECRETS];
    let row = dump::describe(Line::new("row", Path::new("state")), &key, &w.kv.0[&key]);
    for text in [row.to_json(), json(&command), format!("{command:?}")] {
        assert!(text.contains("(secret)") && !text.contains("231") && !text.contains("e7e7"), "{text}");
    }
}

#[test]
fn a_new_record_never_relies_on_a_sealed_or_removed_osd() {
    let mut w = World::new();
    w.serve(command(update(1)));
    let root = w.tree.root;
    let file = w.file(root, "file");
    let on = |stripe: &StripeMeta, osds: [u16; 2]| {
        Arc::new(StripeMeta { code: Code::new(1, 1), osds: osds.into_iter().map(OsdId).collect(), ..stripe.clone() })
    };
    for (osds, missing) in [([0, 9], Some(0)), ([19, 1], Some(0b01)), ([2, 3], None), ([0, 2], Some(0b10))] {
        let mut publish = w.publish(file, &[(0, 100)]);
        publish.stripes[0] = on(&publish.stripes[0], osds);
        let id = publish.stripes[0].id;
        let refused = matches!(w.run(Command::Publish(publish)), Reply::Error(MetaError::PublishRefused(_)));
        assert_eq!((read::stripe(&w.kv, id).unwrap().unwrap().map(|s| s.missing), refused), (missing, missing.is_none()));
    }
    let old = read::missing(&w.kv, None, 10).unwrap().unwrap().remove(0);
    for (osds, swapped) in [([3, 2], false), ([1, 2], true)] {
        assert_eq!(w.serve(Command::SwapStripe { old: old.clone(), new: on(&old, osds) }), Reply::Swapped { swapped });
    }
}

#[test]
fn a_recovery_ends_all_sessions_and_reuses_no_lost_id() {
    let mut w = World::new();
    w.serve(command(update(1)));
    let backup = w.kv.clone();
    let assign = |w: &mut World| {
        w.open();
        let bucket = w.bucket("other", Shape::Tree);
        [w.session.0, w.ino().0, bucket.root.0, u64::from(bucket.id.0)]
    };
    let lost = assign(&mut w);
    w.kv = backup;
    crate::raise_incarnation(&mut w.kv, 0).unwrap();
    assert_eq!(read::sessions(&w.kv).unwrap().unwrap(), []);
    assert!(assign(&mut w).iter().zip(lost).all(|(new, lost)| *new > lost));
}

#[test]
fn home_follows_the_layout_only_while_it_is_empty_and_nobody_chose_its_code() {
    let change = |w: &mut World, change| assert_eq!(w.serve(Command::ChangeCodes(change)), Reply::Done);
    let home_code = |w: &World| read::bucket(&w.kv, HOME).unwrap().unwrap().code;
    let mut w = World::new();
    w.fails(Command::ChangeCodes(CodeChange::DefaultChosen), MetaError::NotPermitted);
    let home = read::bucket(&w.kv, HOME).unwrap().unwrap();
    let [wide, wider] = [Code::new(5, 1), Code::new(5, 2)];
    change(&mut w, CodeChange::Home(wide));
    assert_eq!(home_code(&w), home.code);
    change(&mut w, CodeChange::Begin(home.code));
    w.serve(command(update(1)));
    change(&mut w, CodeChange::DefaultChosen);
    change(&mut w, CodeChange::Begin(home.code));
    assert_eq!(automatic_codes(&w.kv).unwrap(), AutomaticCodes { default: false, home: true });
    change(&mut w, CodeChange::Home(wide));
    w.file(home.root, "file");
    change(&mut w, CodeChange::Home(wider));
    assert_eq!(home_code(&w), wide);
    w.run(Command::Unlink { dir: home.root, name: "file".into() });
    assert_eq!(w.run(Command::DeleteBucket { name: HOME.into() }), Reply::Done);
    w.bucket("home", Shape::Tree);
    change(&mut w, CodeChange::Home(wider));
    assert_eq!((home_code(&w), check(&w.kv)), (home.code, Vec::new()));
}

#[test]
fn level_2_gets_no_row_of_level_3() {
    let mut w = World::at_level(FormatLevel::V2);
    for command in [Command::ChangeCodes(CodeChange::Begin(Code::new(1, 0))), Command::SetUnconfirmed(true)] {
        assert!(matches!(w.serve(command), Reply::Error(MetaError::Invalid(_))));
    }
    assert_eq!(w.run(Command::DeleteBucket { name: HOME.into() }), Reply::Done);
    assert!([keys::AUTOMATIC_CODES, keys::UNCONFIRMED].iter().all(|family| !w.kv.0.contains_key(&vec![*family])));
}
