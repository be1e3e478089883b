//! Snapshots, command by command: what they keep, what they cost, and that their space returns.

mod bounds;
mod model;

use crate::read;
use crate::state::keys;
use crate::tests::world::{World, name};
use crate::tracking::snapshot::{self, Snapshot, Totals};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::*;

const MIB: u32 = 1 << 20;
const SECOND: TimeNs = 1_000_000_000;

impl World {
    pub fn snapshot(&mut self, n: &str) -> Snapshot {
        let bucket = self.tree.id;
        assert_eq!(self.serve(Command::Snapshot(SnapshotChange::Create { bucket, name: name(n), scheduled: None })), Reply::Done);
        snapshot::by_name(&self.kv, bucket, n.as_bytes()).unwrap().unwrap()
    }

    fn delete_snapshot(&mut self, snapshot: &Snapshot) {
        let delete = SnapshotChange::Delete { bucket: snapshot.bucket, name: snapshot.name.clone() };
        assert_eq!(self.serve(Command::Snapshot(delete)), Reply::Done);
    }

    /// Returns the number of commands.
    pub fn purge(&mut self, step: Command) -> usize {
        (1..).find(|_| self.serve(step.clone()) == Reply::Reaped { done: true }).unwrap()
    }

    fn drop_snapshot(&mut self, snapshot: &Snapshot) -> usize {
        self.delete_snapshot(snapshot);
        self.purge(Command::Snapshot(SnapshotChange::Purge))
    }

    pub fn remove(&mut self, n: &str) {
        assert!(matches!(self.run(Command::Unlink { dir: self.tree.root, name: name(n) }), Reply::Unlinked { .. }));
    }

    pub fn totals(&self) -> Totals {
        snapshot::totals(&self.kv).unwrap()
    }

    fn saved_rows(&self) -> usize {
        self.kv.0.range(vec![keys::SAVED]..vec![keys::SAVED + 1]).count()
    }

    fn unique_bytes(&self, snapshot: &Snapshot) -> u64 {
        let (mut sum, mut cursor) = (0, None);
        loop {
            let (bytes, next) = snapshot::unique_bytes(&self.kv, snapshot, cursor).unwrap();
            (sum, cursor) = (sum + bytes, next);
            if cursor.is_none() {
                return sum;
            }
        }
    }

    /// Compacts one chunk if the planner wants to. Returns what was committed.
    pub fn compact(&mut self, ino: InodeId, index: u32) -> Option<Relocate> {
        let plan = read::plan_compaction(&self.kv, read::ChunkId { ino, index }, 16).unwrap().unwrap()?;
        let bytes = plan.runs.iter().map(|run| u64::from(run.run.len)).sum();
        let relocate = self.relocate_of(&read::Worn { runs: plan.runs, bucket: plan.bucket, code: None, bytes, next: None });
        assert!(matches!(self.run(Command::Relocate(relocate.clone())), Reply::Packed { moved: 1.. }));
        Some(relocate)
    }

    /// A chunk in 256 extents, half of which lie on a stripe that is half dead.
    fn fragmented(&mut self, n: &str) -> InodeId {
        let file = self.file(self.tree.root, n);
        self.write(file, 0, MIB);
        self.scatter(file, 0, 128, 4096, 8192);
        file
    }
}

fn rows_written_by_a_snapshot(sizes: &[u32]) -> Vec<(usize, u64)> {
    let (mut w, mut files) = (World::new(), 0);
    w.checked = false;
    let root = w.tree.root;
    let at_size = |size: &u32| {
        for n in files..*size {
            let command = super::scale::create(&mut w, root, n);
            w.attr_of(command);
        }
        files = *size;
        let create = SnapshotChange::Create { bucket: w.tree.id, name: name(&format!("at-{size}")), scheduled: None };
        let (read, written) = super::scale::cost_of_service_command(&mut w, Command::Snapshot(create));
        (written as usize, read)
    };
    sizes.iter().map(at_size).collect()
}

#[test]
fn a_snapshot_costs_the_same_rows_with_twenty_times_as_many_files() {
    let costs = rows_written_by_a_snapshot(&[1_000, 20_000]);
    assert_eq!((costs[0].0, costs[0]), (4, costs[1]));
}

#[test]
#[ignore = "full: creates a million files"]
fn a_snapshot_costs_the_same_rows_with_a_million_files() {
    let costs = rows_written_by_a_snapshot(&[1_000, 1_000_000]);
    assert_eq!(costs[0], costs[1]);
}

#[test]
fn a_hundred_snapshots_of_an_unchanged_bucket_take_no_space_and_let_compaction_free_some() {
    let mut w = World::new();
    let file = w.fragmented("f");
    w.checked = false;
    let snapshots: Vec<_> = (0..100).map(|n| w.snapshot(&format!("s{n}"))).collect();
    w.checked = true;
    assert_eq!(w.stats().bytes, u64::from(MIB + MIB / 2));
    assert!(w.compact(file, 0).is_some() && w.compact(file, 0).is_none());
    assert_eq!((w.stats().bytes, w.saved_rows(), w.totals().snapshot_bytes), (u64::from(MIB), 0, 0));
    assert!(snapshots.iter().all(|snapshot| w.map(snapshot.tag().inode(file)) == w.map(file)));
}

#[test]
fn compaction_copies_what_a_snapshot_keeps_only_from_mostly_overwritten_stripes() {
    let mut w = World::new();
    let file = w.file(w.tree.root, "f");
    let old = w.write(file, 0, 4 * MIB);
    w.snapshot("s");
    w.scatter(file, 0, 256, 4096, 16384);
    assert!(w.compact(file, 0).is_none(), "three quarters of the old stripe are in use");
    assert!(read::lives(&w.kv, None, 100).unwrap().unwrap().0.iter().all(|life| life.live >= life.len.into()));
    w.scatter(file, 4096, 256, 8192, 16384);
    assert!(w.compact(file, 0).is_some());
    assert!(w.map(file).iter().all(|(_, _, stripe, _)| *stripe != old));
    assert_eq!((w.stats().bytes, w.totals().snapshot_bytes), (u64::from(8 * MIB), u64::from(4 * MIB)));
}

#[test]
fn each_snapshot_reports_the_space_that_only_it_holds_and_deleting_all_returns_it() {
    let mut w = World::new();
    let (file, gone) = (w.file(w.tree.root, "f"), w.file(w.tree.root, "gone"));
    w.write(file, 0, 4 * MIB);
    w.write(gone, 0, 2 * MIB);
    let first = w.snapshot("first");
    w.write(file, 0, MIB);
    let second = w.snapshot("second");
    w.write(file, 0, MIB / 2);
    w.remove("gone");
    w.reap_all(16);
    let held = |w: &World| (w.unique_bytes(&second), w.totals().snapshot_bytes);
    assert_eq!((w.unique_bytes(&first), held(&w)), (MIB.into(), ((MIB / 2).into(), (3 * MIB + MIB / 2).into())));
    w.drop_snapshot(&first);
    assert_eq!(held(&w).0, u64::from(2 * MIB + MIB / 2));
    w.drop_snapshot(&second);
    w.remove("f");
    w.reap_all(16);
    assert_eq!((w.stats().bytes, w.saved_rows(), w.totals().snapshot_bytes, w.totals().snapshots), (0, 0, 0, 0));
}

#[test]
fn an_orphan_that_is_reaped_after_a_later_snapshot_stays_only_in_the_earlier_one() {
    let mut w = World::new();
    let file = w.file(w.tree.root, "f");
    let stripe = w.write(file, 0, MIB);
    let first = w.snapshot("first");
    w.remove("f");
    let second = w.snapshot("second");
    w.reap_all(16);
    assert_eq!(w.map(first.tag().inode(file)), [(0, MIB, stripe, 0)]);
    assert_eq!(read::getattr(&w.kv, second.tag().inode(file)).unwrap(), Err(MetaError::Stale));
    w.drop_snapshot(&first);
    assert_eq!(w.retired(), [stripe]);
}

#[test]
fn temporary_files_and_other_buckets_leave_nothing_in_a_snapshot() {
    let mut w = World::new();
    let other = w.bucket("other", Shape::Flat);
    let snapshot = w.snapshot("s");
    for n in 0..20 {
        let file = w.file(w.tree.root, &format!("tmp{n}"));
        w.write(file, 0, MIB);
        w.remove(&format!("tmp{n}"));
        w.put_ok(other.id, "key", 100);
        w.reap_all(16);
    }
    assert_eq!((w.saved_rows(), w.stats().bytes), (1, 100), "only the root's inode has changed");
    assert_eq!(read::getattr(&w.kv, snapshot.tag().inode(other.root)).unwrap(), Err(MetaError::Stale));
}

#[test]
fn a_large_snapshot_is_purged_in_several_commands() {
    let mut w = World::new();
    w.checked = false;
    let file = w.file(w.tree.root, "f");
    w.scatter(file, 0, 1000, 4096, CHUNK_BYTES);
    let snapshot = w.snapshot("s");
    w.remove("f");
    w.reap_all(256);
    w.checked = true;
    assert_eq!(w.unique_bytes(&snapshot), 1000 * 4096);
    assert_eq!((w.drop_snapshot(&snapshot), w.stats().bytes), (2, 0));
}

#[test]
fn the_list_of_snapshots_is_a_directory_and_nothing_in_it_can_change() {
    let mut w = World::new();
    let (root, list) = (w.tree.root, SnapshotTag::LIST.inode(w.tree.root));
    let file = w.file(root, "f");
    assert_eq!(read::getattr(&w.kv, list).unwrap(), Err(MetaError::Stale));
    let snapshots = [w.snapshot("a"), w.snapshot("b")];
    let (inside, copy) = (w.look(list, "a").unwrap().ino, snapshots[0].tag().inode(file));
    assert_eq!((w.names(list), w.look(list, "c"), w.look(inside, "f").unwrap().ino), (vec!["b".into(), "a".into()], None, copy));
    let after = read::readdir(&w.kv, list, 2, 1).unwrap().unwrap()[0].0.cookie;
    assert_eq!(read::readdir(&w.kv, list, after, 9).unwrap().unwrap().len(), 1);
    assert_eq!([inside, list].map(|dir| read::parent(&w.kv, dir).unwrap().unwrap()), [list, root]);
    w.fails(Command::Unlink { dir: inside, name: name("f") }, MetaError::Stale);
    w.fails(Command::Link { dir: root, name: name("g"), ino: copy }, MetaError::Stale);
    w.fails(Command::Truncate { ino: copy, number: 1, size: 1, mtime: 0 }, MetaError::Stale);
    w.fails(Command::Snapshot(SnapshotChange::Delete { bucket: w.tree.id, name: name("a") }), MetaError::NotPermitted);
    w.remove("f");
    w.fails(Command::DeleteBucket { name: name("home") }, MetaError::BucketNotEmpty);
    snapshots.iter().for_each(|snapshot| w.delete_snapshot(snapshot));
    assert_eq!(read::getattr(&w.kv, copy).unwrap(), Err(MetaError::Stale));
    assert_eq!(w.run(Command::DeleteBucket { name: name("home") }), Reply::Done);
    w.reap_all(16);
    w.purge(Command::Snapshot(SnapshotChange::Purge));
    assert_eq!(w.saved_rows(), 0);
}

#[test]
fn snapshots_need_level_3_and_a_usable_name() {
    let create =
        |w: &mut World, n| w.serve(Command::Snapshot(SnapshotChange::Create { bucket: w.tree.id, name: name(n), scheduled: None }));
    let mut w = World::at_level(FormatLevel::V2);
    assert_eq!(create(&mut w, "s"), Reply::Error(MetaError::NeedsUpgrade));
    assert_eq!(read::getattr(&w.kv, SnapshotTag::LIST.inode(w.tree.root)).unwrap(), Err(MetaError::Stale));
    let mut w = World::new();
    w.snapshot("s");
    assert_eq!(create(&mut w, "s"), Reply::Error(MetaError::Exists));
    assert!(["", "..", "a/b"].into_iter().all(|n| matches!(create(&mut w, n), Reply::Error(MetaError::Invalid(_)))));
}

#[test]
fn a_flat_snapshot_is_listed_by_key() {
    let mut w = World::new();
    w.tree = w.bucket("flat", Shape::Flat);
    let bucket = w.tree.id;
    let (old, _) = w.put_ok(bucket, "a/\0", 100);
    w.put_ok(bucket, "b", 100);
    let tag = w.snapshot("s").tag();
    w.put_ok(bucket, "a/\0", 200);
    w.put_ok(bucket, "a/new", 100);
    w.delete(bucket, "b");
    w.reap_all(16);
    assert_eq!(super::world::shown(&w.list(tag.bucket(), "", "", None, 10)), ["a/\0", "b"]);
    let (attr, info) = w.resolve(tag.bucket(), "a/\0").unwrap();
    assert_eq!((attr.ino, attr.size, info.etag.unwrap()), (tag.inode(old.ino), 100, "md5-of-a/\0-100".into()));
}

#[test]
fn a_clock_that_jumps_forward_expires_only_the_surplus_of_a_schedule() {
    let mut w = World::new();
    let (bucket, every_ns) = (w.tree.id, 60 * SECOND);
    assert_eq!(w.serve(Command::Snapshot(SnapshotChange::Schedule { bucket, every_ns, keep_ns: Some(3 * every_ns) })), Reply::Done);
    w.snapshot("by-hand");
    for minute in [0, 1, 2, 1_000_000] {
        w.now = minute * every_ns;
        let scheduled = snapshot::schedules(&w.kv).unwrap()[0].due(w.now).map(|interval| (every_ns, interval));
        assert_eq!(
            w.serve(Command::Snapshot(SnapshotChange::Create { bucket, name: name(&format!("m{minute}")), scheduled })),
            Reply::Done
        );
    }
    let schedule = snapshot::schedules(&w.kv).unwrap()[0];
    let expired: Vec<_> = snapshot::expired(&w.kv, &schedule, w.now).unwrap().into_iter().map(|snapshot| snapshot.name).collect();
    assert_eq!((schedule.due(w.now), expired), (None, vec![name("m0")]));
}

#[test]
fn a_clock_that_keeps_jumping_expires_no_scheduled_snapshot_for_a_day() {
    let mut w = World::new();
    let (bucket, every_ns) = (w.tree.id, DAY_NS);
    assert_eq!(w.serve(Command::Snapshot(SnapshotChange::Schedule { bucket, every_ns, keep_ns: Some(2 * every_ns) })), Reply::Done);
    for day in [0, 10, 20, 30] {
        w.now += day * DAY_NS;
        w.serve(Command::Snapshot(SnapshotChange::Create { bucket, name: name(&format!("d{day}")), scheduled: Some((every_ns, day)) }));
    }
    let expired = |w: &World| snapshot::expired(&w.kv, &snapshot::schedules(&w.kv).unwrap()[0], w.now).unwrap().len();
    w.pass_time(0);
    assert_eq!(expired(&w), 0);
    w.pass_time(DAY_NS);
    assert_eq!(expired(&w), 2);
}

#[test]
fn a_listing_of_a_snapshot_ends_its_page_among_later_keys() {
    let mut w = World::new();
    w.tree = w.bucket("flat", Shape::Flat);
    let (bucket, later) = (w.tree.id, crate::state::limits::LIST_VISITS_MAX + 9);
    // The page would end at "m/", which is no reason to skip what has that prefix.
    for key in ["m/\0", "m/x", "z"] {
        w.put_ok(bucket, key, 1);
    }
    let tag = w.snapshot("s").tag();

    w.checked = false;
    for (n, key) in (0..later).map(|n| format!("later{n:06}")).chain(["m/".into()]).enumerate() {
        if n % 4000 == 0 {
            w.open();
        }
        w.put_ok(bucket, &key, 0);
    }

    for (delimiter, wanted) in [("", vec!["m/\0", "m/x", "z"]), ("/", vec!["[m/]", "z"])] {
        for keys_max in [5, 10] {
            let first = w.list(tag.bucket(), "", delimiter, None, keys_max);
            let next = String::from_utf8(first.next.clone().unwrap().to_vec()).unwrap();
            let second = w.list(tag.bucket(), "", delimiter, Some(&next), 10);
            assert_eq!([first, second].iter().flat_map(super::world::shown).collect::<Vec<_>>(), wanted);
        }
    }
}
