//! Which names lost bytes.

use super::world::World;
use crate::read::{self, PackBounds};
use holdfast_objstore_proto::meta::{Command, Kind, Shape};
use holdfast_objstore_proto::{StripeId, StripeMeta};
use std::ops::Range;
use std::sync::Arc;

pub(super) fn whole_if(is_lost: bool, stripe: &StripeMeta) -> Vec<Range<u32>> {
    Vec::from_iter(is_lost.then_some(0..stripe.len))
}

/// (bucket/path, unreadable bytes, size) when these are lost.
fn named(w: &World, lost: &[StripeId]) -> Vec<(String, u64, u64)> {
    let (found, all) = read::unreadable(&w.kv, &|s| whole_if(lost.contains(&s.id), s), 100).unwrap();
    assert_eq!(found.len() as u64, all);
    let text = |b: &[u8]| String::from_utf8(b.to_vec()).unwrap();
    found.iter().map(|u| (format!("{}/{}", text(&u.bucket), text(&u.path)), u.bytes, u.size)).collect()
}

#[test]
fn every_name_of_what_lost_bytes_is_told_and_no_other() {
    let mut w = World::new();
    let root = w.tree.root;
    let a = w.dir(root, "a");
    let b = w.dir(a, "b");
    let (deep, other) = (w.file(b, "deep"), w.file(a, "other"));
    let lost = w.write(deep, 0, 100_000);
    w.write(deep, 100_000, 50_000);
    let well = w.write(other, 0, 100_000);
    assert!(named(&w, &[]).is_empty());
    let bucket = String::from_utf8(read::buckets(&w.kv).unwrap().unwrap()[0].name.to_vec()).unwrap();
    assert_eq!(named(&w, &[lost]), [(format!("{bucket}/a/b/deep"), 100_000, 150_000)]);
    // Overwritten or cut off, it is nobody's loss.
    w.write(deep, 0, 100_000);
    assert!(named(&w, &[lost]).is_empty());
    w.truncate(other, 0);
    assert!(named(&w, &[well]).is_empty());
}

#[test]
fn small_files_are_lost_with_the_pack_they_lie_in_and_objects_by_their_keys() {
    let mut w = World::new();
    let f = w.file(w.tree.root, "small");
    w.write_inline(f, 0, 4096);
    let found = read::gather_staged(&w.kv, PackBounds { bytes_max: 4 << 20, members_max: 512 }).unwrap().unwrap().unwrap();
    let pack = w.pack_of(&found);
    let id = pack.stripe.id;
    w.run(Command::Pack(pack));
    assert_eq!(named(&w, &[id]).iter().map(|n| (n.1, n.2)).collect::<Vec<_>>(), [(4096, 4096)]);
    let flat = w.bucket("flat", Shape::Flat);
    w.put_ok(flat.id, "x//y", 200_000);
    let all = |stripe: &Arc<StripeMeta>| whole_if(true, stripe);
    let (found, _) = read::unreadable(&w.kv, &all, 100).unwrap();
    let object = found.iter().find(|u| &u.bucket[..] == b"flat").unwrap();
    assert_eq!((&object.path[..], object.bytes, object.size, object.upload), (&b"x//y"[..], 200_000, 200_000, false));
    assert_eq!(read::unreadable(&w.kv, &all, 1).unwrap().0.len(), 1);
    assert_eq!(w.look(w.tree.root, "small").unwrap().kind, Kind::File);
}

#[test]
fn a_damaged_snapshot_names_its_files_by_their_paths_at_that_time() {
    let mut w = World::new();
    let root = w.tree.root;
    let dir = w.dir(root, "old");
    let (deep, deleted, intact) = (w.file(dir, "deep"), w.file(root, "deleted"), w.file(root, "intact"));
    let lost = [w.write(deep, 0, 100_000), w.write(deleted, 0, 200_000)];
    w.write(intact, 0, 100_000);
    w.snapshot("s");
    w.write(deep, 0, 150_000);
    w.remove("deleted");
    w.remove("intact");
    w.reap_all(100);
    let bucket = String::from_utf8(w.tree.name.to_vec()).unwrap();
    let expected = [("deleted", 200_000), ("old/deep", 100_000)].map(|(path, size)| (format!("{bucket}/.snapshots/s/{path}"), size, size));
    assert_eq!(named(&w, &lost), expected);
}

#[test]
fn only_the_files_that_map_lost_bytes_are_listed() {
    let mut w = World::new();
    let root = w.tree.root;
    for name in ["a", "b", "c", "d"] {
        let file = w.file(root, name);
        w.write_inline(file, 0, 4096);
    }
    let found = read::gather_staged(&w.kv, PackBounds { bytes_max: 4 << 20, members_max: 512 }).unwrap().unwrap().unwrap();
    let pack = w.pack_of(&found);
    let pack_id = pack.stripe.id;
    w.run(Command::Pack(pack));
    let large = w.file(root, "large");
    let own = w.write(large, 0, 100_000);
    w.write(large, 0, 20_000);
    let listed = |w: &World, id: StripeId, lost: Range<u32>| {
        let (found, _) = read::unreadable(&w.kv, &|stripe| Vec::from_iter((stripe.id == id).then(|| lost.clone())), 10).unwrap();
        Vec::from_iter(found.into_iter().map(|file| (String::from_utf8(file.path).unwrap(), file.bytes)))
    };
    assert_eq!(listed(&w, pack_id, 8000..8200), [("b".into(), 192), ("c".into(), 8)]);
    assert_eq!(listed(&w, own, 16_384..20_480), [("large".into(), 480)]);
    assert_eq!(listed(&w, own, 0..4096), []);
    w.snapshot("s");
    for name in ["a", "b"] {
        w.remove(name);
    }
    w.reap_all(100);
    assert_eq!(listed(&w, pack_id, 4096..4100), [(".snapshots/s/b".into(), 4)]);
}
