//! The steps of `holdfast du`: their cost, flat buckets, snapshots, and a tree that changes between two of them.

use super::scale::Counting;
use super::world::{World, name};
use crate::read;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{
    AttrChange, Command, MetaError, ProtectionChange, Shape, SizeCursor, SizePage, SizeQuery, SizeRequest, SizeSum, SkipReason, User,
};
use std::cell::Cell;
use std::collections::BTreeMap;

const STRANGER: u32 = 4242;

fn query(uid: u32, top: InodeId, path: &str, by_owner: bool) -> SizeQuery {
    let user = User { uid, groups: vec![uid], has_all_groups: true, is_root: uid == 0, top };
    SizeQuery { user, request: SizeRequest { path: name(path), depth: 1, by_owner }, cursor: SizeCursor::Start }
}

/// The remaining pages as one, and the most rows that a step has read.
fn finish(world: &mut World, mut query: SizeQuery, items_max: usize) -> (SizePage, u64) {
    let kv = Counting { kv: &mut world.kv, read: Cell::new(0), written: 0 };
    let mut all = SizePage::default();
    let mut rows_max = 0;
    loop {
        let (page, next) = read::sizes(&kv, &query, items_max).unwrap().unwrap();
        rows_max = kv.read.take().max(rows_max);
        all.sums.extend(page.sums);
        all.skipped.extend(page.skipped);
        let Some(next) = next else { return (all, rows_max) };
        query.cursor = next;
    }
}

/// One line for each group: its path, files, bytes and bytes of versions.
fn lines(page: &SizePage) -> Vec<String> {
    let mut sums = BTreeMap::<String, SizeSum>::new();
    for (group, sum) in &page.sums {
        sums.entry(String::from_utf8_lossy(&group.path).into()).or_default().include(*sum);
    }
    sums.iter().map(|(path, sum)| format!("/{path} {} {} {}", sum.files, sum.bytes, sum.version_bytes)).collect()
}

#[test]
fn a_step_reads_a_bounded_number_of_rows_in_a_directory_of_any_size() {
    let mut world = World::new();
    let root = world.tree.root;
    world.checked = false;
    let [files, directories] = ["files", "directories"].map(|entry| world.dir(root, entry));
    for number in 0..1000 {
        world.file(files, &number.to_string());
        world.dir(directories, &number.to_string());
    }

    let (page, rows_max) = finish(&mut world, query(STRANGER, root, "", false), 16);
    assert_eq!(lines(&page), ["/directories 0 0 0", "/files 1000 0 0"]);
    // Each file costs its name, its inode, and the inode of the directory that was created after it.
    assert!(rows_max <= 3 * 16 + 16, "a step has read {rows_max} rows");
}

#[test]
fn a_walk_leaves_a_directory_that_is_closed_between_two_steps() {
    let mut world = World::new();
    let root = world.tree.root;
    let closing = world.dir(root, "closing");
    for number in 0..10 {
        world.file(closing, &number.to_string());
    }
    world.file(root, "last");

    let first = query(STRANGER, root, "", false);
    let (page, next) = read::sizes(&world.kv, &first, 4).unwrap().unwrap();
    assert_eq!(lines(&page), ["/closing 3 0 0"]);
    world.attr_of(Command::SetAttr { ino: closing, change: AttrChange { mode: Some(0o700), ..Default::default() } });
    assert_eq!(lines(&finish(&mut world, SizeQuery { cursor: next.unwrap(), ..first }, 4).0), ["/ 1 0 0"]);

    let refusal = |path: &str| read::sizes(&world.kv, &query(STRANGER, root, path, false), 4).unwrap().unwrap_err();
    assert_eq!(refusal("closing/0"), refusal("closing/absent"), "a guess gets no answer");
    assert_eq!(refusal("absent"), MetaError::NotFound);
}

#[test]
fn a_walk_reports_where_the_paths_become_too_long() {
    let mut world = World::new();
    let root = world.tree.root;
    let mut directory = root;
    for _ in 0..20 {
        directory = world.dir(directory, &"d".repeat(255));
        world.file(directory, "file");
    }

    let (page, _) = finish(&mut world, query(0, root, "", false), 3);
    assert_eq!(page.sums.iter().map(|(_, sum)| sum.files).sum::<u64>(), 16);
    assert_eq!(Vec::from_iter(page.skipped.iter().map(|(_, reason)| *reason)), [SkipReason::TooDeep]);
}

#[test]
fn a_flat_bucket_is_grouped_at_slashes_and_its_snapshot_has_no_versions() {
    let mut world = World::new();
    world.tree = world.bucket("flat", Shape::Flat);
    let bucket = world.tree.id;
    world.protect(bucket, ProtectionChange::EnableVersioning);
    for key in ["a", "a.txt", "a/1", "a/1", "a/1", "a/b/c/2", "ab", "gone/3"] {
        world.put_version(bucket, key);
    }
    world.add_marker(bucket, "gone/3");
    let snapshot = world.snapshot("first").tag().bucket();
    world.put_version(bucket, "a/later");

    let [root, former] = [bucket, snapshot].map(|shown| read::shown_root(&world.kv, shown).unwrap().unwrap());
    for items_max in [1, 2, 100] {
        let mut walk = |top: InodeId, path: &str| lines(&finish(&mut world, query(0, top, path, true), items_max).0);
        assert_eq!(walk(root, ""), ["/ 3 300 0", "/a 3 300 200", "/gone 0 0 100"]);
        assert_eq!(walk(root, "a/"), ["/ 3 300 200", "/b 1 100 0"]);
        assert_eq!(walk(former, ""), ["/ 3 300 0", "/a 2 200 0"]);
    }
    assert_eq!(read::sizes(&world.kv, &query(0, root, "absent", false), 4).unwrap(), Err(MetaError::NotFound));
}
