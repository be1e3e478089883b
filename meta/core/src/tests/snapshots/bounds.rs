//! What snapshots, schedules and holds cost over time, in rows and bytes.

use super::{MIB, SECOND};
use crate::state::keys;
use crate::state::limits::{SCHEDULED_SNAPSHOTS_MAX, SNAPSHOTS_MAX};
use crate::storage::hold;
use crate::tests::rng::Rng;
use crate::tests::scale::{Counting, create};
use crate::tests::world::{World, name};
use crate::tracking::snapshot;
use crate::{check, read};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::replication::{PointId, ReplicaConfig, ReplicationChange};
use std::cell::Cell;
use std::ops::Range;

const HOUR: TimeNs = 3600 * SECOND;

impl World {
    fn create_files(&mut self, dir: InodeId, numbers: Range<u32>) -> Vec<InodeId> {
        let one = |n| {
            let command = create(self, dir, n);
            self.attr_of(command).ino
        };
        numbers.map(one).collect()
    }

    fn remove_files(&mut self, numbers: Range<u32>) {
        numbers.for_each(|n| self.remove(&format!("file-{n:08}")));
        self.reap_all(16);
    }

    fn schedule(&mut self, every_ns: TimeNs, count: u64) -> Reply {
        self.serve(Command::Snapshot(SnapshotChange::Schedule { bucket: self.tree.id, every_ns, keep_ns: Some(every_ns * count as i64) }))
    }

    /// Does what the leader's scheduler does for the first schedule.
    fn run_schedule(&mut self) -> Reply {
        let schedule = snapshot::schedules(&self.kv).unwrap()[0];
        let scheduled = schedule.due(self.now).map(|interval| (schedule.every_ns, interval));
        let reply =
            self.serve(Command::Snapshot(SnapshotChange::Create { bucket: self.tree.id, name: self.now.to_string().into(), scheduled }));
        for expired in snapshot::expired(&self.kv, &schedule, self.now).unwrap() {
            self.drop_snapshot(&expired);
        }
        reply
    }

    /// Takes a backup, and ends the holds that have expired.
    fn back_up(&mut self, keep_ns: TimeNs) {
        let Reply::Hold(id) = self.serve(Command::Hold(HoldChange::Begin { keep_ns, gives_way: false })) else { panic!() };
        let mut changes = vec![HoldChange::Seal { id }, HoldChange::Complete { id }];
        let expired = hold::holds(&self.kv).unwrap().into_iter().filter(|hold| hold.expires <= self.now);
        changes.extend(expired.map(|hold| HoldChange::Release { id: hold.id }));
        changes.into_iter().for_each(|change| assert_eq!(self.serve(Command::Hold(change)), Reply::Done));
        self.purge(Command::Hold(HoldChange::Purge));
        self.serve(Command::ForgetStripes { stripes: self.retired() });
    }

    /// Without the session's ids and replies.
    fn rows(&self) -> u64 {
        self.kv.0.keys().filter(|key| !(keys::SESSION..=keys::LEASE).contains(&key[0])).count() as u64
    }
}

fn rows_after_rounds_beside_a_kept_snapshot(level: FormatLevel) -> Vec<u64> {
    let mut w = World::at_level(level);
    w.snapshot("kept");
    let round = |round: u32| {
        let numbers = round * 10..round * 10 + 10;
        for file in w.create_files(w.tree.root, numbers.clone()) {
            w.write(file, 0, MIB);
        }
        let (first, second) = (w.snapshot("first"), w.snapshot("second"));
        w.remove_files(numbers);
        for snapshot in if round.is_multiple_of(2) { [first, second] } else { [second, first] } {
            w.drop_snapshot(&snapshot);
        }
        w.saved_rows() as u64
    };
    (0..4).map(round).collect()
}

#[test]
fn a_kept_snapshot_collects_no_rows_for_files_that_came_and_went() {
    assert_eq!(rows_after_rounds_beside_a_kept_snapshot(FormatLevel::V4), [1; 4], "only the root's inode has changed");
    assert_eq!(rows_after_rounds_beside_a_kept_snapshot(FormatLevel::V3), [31, 61, 91, 121], "older replicas write the same rows");
}

#[test]
#[ignore = "full: ten days of load"]
fn space_and_rows_level_off_under_hourly_backups_a_schedule_and_steady_load() {
    const FILE_BYTES: u64 = 2 * CHUNK_BYTES;
    let (mut w, mut rng) = (World::new(), Rng::new(1));
    w.checked = false;
    let database = w.file(w.tree.root, "database");
    for chunk in 0..2 {
        w.write(database, chunk * CHUNK_BYTES, 4 * MIB);
    }

    w.snapshot("kept");
    assert_eq!(w.schedule(HOUR, 6), Reply::Done);

    let mut samples = Vec::new();
    for hour in 0..240 {
        // Each hour overwrites a sixteenth of the database, and replaces 20 small files.
        for _ in 0..4 {
            w.scatter(database, rng.below(64) * 4096, 31, 4096, 64 * 4096);
        }
        for file in w.create_files(w.tree.root, hour * 20..hour * 20 + 20) {
            w.write(file, 0, 4096);
        }
        w.remove_files(hour.saturating_sub(1) * 20..hour * 20);
        (0..2).for_each(|chunk| _ = w.compact(database, chunk));

        w.pass_time(HOUR);
        assert_eq!(w.run_schedule(), Reply::Done);
        w.back_up(12 * HOUR);
        samples.push([w.stats().bytes, w.rows()]);
    }

    assert_eq!(check(&w.kv), [""; 0]);
    let peaks = |hours: Range<usize>| [0, 1].map(|column| samples[hours.clone()].iter().map(|sample| sample[column]).max().unwrap());
    let (middle, last) = (peaks(60..150), peaks(150..240));
    assert!(last.iter().zip(middle).all(|(last, middle)| *last <= middle + middle / 10), "{middle:?}, then {last:?}");
    // The file, the kept snapshot's copy, dead bytes of at most twice the file, and what the holds keep for 12 hours.
    assert!(last[0] <= 4 * FILE_BYTES + 2 * 12 * FILE_BYTES / 16, "{last:?}");
}

#[test]
fn a_listing_of_a_snapshot_does_not_read_the_names_that_only_older_ones_have() {
    let reads = [200, 2000].map(|gone| {
        let mut w = World::new();
        w.checked = false;
        let root = w.tree.root;
        w.create_files(root, 0..gone + 3);
        w.snapshot("old");
        w.remove_files(0..gone);
        let tag = w.snapshot("listed").tag();
        w.remove_files(gone..gone + 1);
        let deleted = w.snapshot("deleted");
        w.remove_files(gone + 2..gone + 3);
        w.delete_snapshot(&deleted);
        let kv = Counting { kv: &mut w.kv, read: Cell::new(0), written: 0 };
        let names = read::readdir(&kv, tag.inode(root), 0, 100).unwrap().unwrap().into_iter().map(|(entry, _)| entry.name);
        assert!(names.eq((gone..gone + 3).map(|n| format!("file-{n:08}"))));
        assert_eq!(read::list(&kv, tag.bucket(), &ListQuery { keys_max: 100, ..Default::default() }).unwrap().unwrap().items.len(), 3);
        kv.read.get()
    });
    assert_eq!(reads[0], reads[1]);
}

#[test]
fn schedules_that_add_up_to_more_than_the_limit_are_refused() {
    let mut w = World::new();
    w.snapshot("by-hand");
    for seconds in 1..10 {
        assert_eq!(w.schedule(seconds * SECOND, SCHEDULED_SNAPSHOTS_MAX), Reply::Done);
    }
    assert!(matches!(w.schedule(HOUR, SCHEDULED_SNAPSHOTS_MAX), Reply::Error(MetaError::Invalid(why)) if why.contains("take 18001")));
    assert_eq!([w.schedule(HOUR, SCHEDULED_SNAPSHOTS_MAX - 1), w.schedule(SECOND, 10)], [Reply::Done, Reply::Done]);
}

#[test]
fn at_the_limit_a_schedule_keeps_rolling_and_a_restore_takes_its_snapshot() {
    let mut w = World::new();
    let bucket = w.tree.id;
    w.checked = false;
    w.schedule(HOUR, 2);
    for hour in 0..5 {
        if hour == 2 {
            (2..SNAPSHOTS_MAX).for_each(|n| _ = w.snapshot(&format!("s{n}")));
        }
        w.pass_time(HOUR);
        assert_eq!(w.run_schedule(), Reply::Done, "hour {hour}");
    }
    let by_hand = w.serve(Command::Snapshot(SnapshotChange::Create { bucket, name: name("more"), scheduled: None }));
    assert!(matches!(by_hand, Reply::Error(MetaError::Invalid(_))) && w.totals().snapshots == SNAPSHOTS_MAX);
    assert_eq!(w.serve(Command::Snapshot(SnapshotChange::CreateBeforeRestore { bucket, name: name("b"), keep_ns: HOUR })), Reply::Done);
    let expiry = snapshot::expiries(&w.kv, 9).unwrap().remove(0);
    assert_eq!(expiry.expires, w.now + HOUR);
    w.drop_snapshot(&expiry.snapshot);
    assert_eq!(snapshot::expiries(&w.kv, 9).unwrap(), []);
}

#[test]
fn the_points_of_replicas_have_a_limit_of_their_own() {
    let mut w = World::new();
    w.checked = false;
    for number in 1..=18 {
        let bucket = w.bucket(&format!("copy-{number}"), Shape::Tree).id;
        let config = ReplicaConfig { every_ns: 300 * SECOND, keep_ns: 30 * DAY_NS, ..Default::default() };
        let attach = ReplicationChange::Attach { config, point: PointId(number, 1), attributes: Xattrs::default() };
        match w.serve(Command::Replication(bucket, Box::new(attach))) {
            Reply::Error(MetaError::Invalid(why)) => assert!(number == 18 && why.contains("155520 snapshots"), "{why}"),
            reply => assert!(number < 18 && reply == Reply::Done, "{reply:?}"),
        }
    }
    (0..SNAPSHOTS_MAX).for_each(|n| _ = w.snapshot(&format!("s{n}")));
    assert_eq!((w.totals().snapshots, w.schedule(HOUR, 2)), (SNAPSHOTS_MAX + 17, Reply::Done));
}
