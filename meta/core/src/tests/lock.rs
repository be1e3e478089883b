//! Object lock: no command removes or changes a locked version, and a wrong clock does not end a retention.

use super::world::{OWNER, World, name};
use crate::read::{self, CLOCK_REPORT_NS};
use holdfast_objstore_proto::meta::Governance::{Bypass, Respect};
use holdfast_objstore_proto::meta::RetentionMode::{Compliance, Governance as Governed};
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::{BucketId, InodeId};

const DAY_MS: i64 = DAY_NS / 1_000_000;

impl World {
    pub fn locked(&mut self, default: Option<DefaultRetention>) -> BucketId {
        let bucket = self.versioned("locked");
        self.protect(bucket, ProtectionChange::Lock(default));
        bucket
    }

    pub fn put_locked(&mut self, bucket: BucketId, key: &str, lock: ObjectLock) -> (VersionId, InodeId) {
        let mut put = self.put(bucket, key, 100);
        put.info.headers.push((LOCK_HEADER.into(), serde_json::to_string(&lock).unwrap()));
        self.commit_version(put)
    }

    /// Time passes, and the leader reports it.
    pub fn pass_time(&mut self, ns: TimeNs) {
        self.now += ns;
        assert_eq!(self.serve(Command::ReportClock { elapsed_ns: ns as u64 }), Reply::Done);
    }
}

pub(super) fn retained(mode: RetentionMode, days: i64) -> ObjectLock {
    ObjectLock { retention: Some(Retention { mode, until_ms: days * DAY_MS }), legal_hold: None }
}

fn is_locked(reply: Reply) -> bool {
    match reply {
        Reply::Error(MetaError::Locked(_)) => true,
        Reply::VersionRemoved { .. } | Reply::VersionChanged(_) => false,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_version_stays_until_its_lock_ends() {
    let held = ObjectLock { legal_hold: Some(true), ..retained(Governed, 1) };
    // Whether it stays: at once, with a bypass, and after the retention.
    for (lock, stays) in [(retained(Compliance, 1), [true, true, false]), (retained(Governed, 1), [true, false, false]), (held, [true; 3])]
    {
        for ((governance, days), stays) in [(Respect, 0), (Bypass, 0), (Respect, 2)].into_iter().zip(stays) {
            let mut w = World::new();
            let bucket = w.locked(None);
            let (id, _) = w.put_locked(bucket, "k", lock);
            w.pass_time(days * DAY_NS);
            assert_eq!(is_locked(w.remove_version(bucket, "k", id, governance)), stays, "{lock:?} {governance:?} {days}");
            w.add_marker(bucket, "k");
            assert_eq!(is_locked(w.remove_version(bucket, "k", id, governance)), stays);
            assert_eq!(w.version_ids(bucket, "k").contains(&id), stays);
        }
    }
}

#[test]
fn a_retention_can_only_grow_without_a_bypass() {
    let mut w = World::new();
    let bucket = w.locked(None);
    for (mode, other) in [(Compliance, Governed), (Governed, Compliance)] {
        for (new, weakens) in
            [(retained(mode, 6), false), (retained(mode, 4), true), (retained(other, 6), true), (ObjectLock::default(), true)]
        {
            for governance in [Respect, Bypass] {
                let (id, _) = w.put_locked(bucket, "k", retained(mode, 5));
                let reply = w.change_version(bucket, "k", id, VersionChange::Retention { retention: new.retention, governance });
                let is_refused = weakens && (mode, governance) != (Governed, Bypass);
                assert_eq!(is_locked(reply), is_refused);
                let stored = read::version(&w.kv, bucket, &name("k"), Some(id)).unwrap().unwrap();
                assert_eq!(stored.lock, Some(if is_refused { retained(mode, 5) } else { new }));
                assert!(stored.info.headers.iter().all(|(header, _)| header != LOCK_HEADER));
            }
        }
    }
}

#[test]
fn no_other_command_changes_or_removes_a_locked_version() {
    let mut w = World::new();
    let flat = w.bucket("old", Shape::Flat);
    // This object is older than its bucket's versioning.
    let (id, ino) = w.put_version(flat.id, "k");
    w.protect(flat.id, ProtectionChange::EnableVersioning);
    w.protect(flat.id, ProtectionChange::Lock(None));
    assert!(!is_locked(w.change_version(flat.id, "k", id, VersionChange::LegalHold(true))));

    let before = (w.attr(ino), w.map(ino));
    let (dir, home, other) = (flat.root, w.tree.root, w.file(w.tree.root, "other"));
    let hole = ChangeRange { ino, offset: 0, len: 10, content: RangeContent::Hole, keep_size: true, mtime: 0 };
    let commands = [
        Command::Unlink { dir, name: name("k") },
        Command::Rename { from_dir: dir, from: name("k"), to_dir: home, to: name("k"), mode: RenameMode::Replace },
        Command::Rename { from_dir: home, from: name("other"), to_dir: dir, to: name("k"), mode: RenameMode::Replace },
        Command::Link { dir: home, name: name("link"), ino },
        Command::Link { dir, name: name("k"), ino: other },
        Command::CreateUnnamed { dir, ino: w.ino(), mode: 0, owner: OWNER },
        Command::Truncate { ino, number: 1, size: 0, mtime: 0 },
        Command::Publish(w.publish(ino, &[(0, 10)])),
        Command::ChangeRange(hole),
        Command::SetAttr { ino, change: AttrChange { mtime: Some(0), ..Default::default() } },
        Command::SetXattr(SetXattr::new(ino, "user.a", Some(name("b")))),
        Command::DeleteBucket { name: name("old") },
        Command::Protect { bucket: flat.id, change: ProtectionChange::SuspendVersioning },
        Command::ReportClock { elapsed_ns: u64::MAX },
    ];

    for is_current in [true, false] {
        for command in &commands {
            assert!(matches!(w.run(command.clone()), Reply::Error(_)), "{command:?} while current is {is_current}");
        }
        let step = Step { at: 0, change: Change::Publish(w.publish(ino, &[(0, 10)])) };
        assert_eq!(w.run(Command::Batch(vec![step])), Reply::Batch(vec![Outcome::Failed(MetaError::NotPermitted)]));

        w.serve(Command::ReapOrphan { ino, chunks_max: 10 });
        w.put_version(flat.id, "k");
        w.add_marker(flat.id, "k");
        w.reap_all(8);
        assert_eq!((w.attr(ino), w.map(ino)), before);
    }
}

#[test]
fn locks_need_a_bucket_with_object_lock() {
    let mut w = World::new();
    for bucket in [w.tree.id, w.bucket("plain", Shape::Flat).id, w.versioned("versioned")] {
        let mut put = w.put(bucket, "k", 1);
        put.info.headers.push((LOCK_HEADER.into(), serde_json::to_string(&retained(Compliance, 1)).unwrap()));
        w.fails(Command::CreateUpload { bucket, key: name("k"), info: put.info.clone() }, MetaError::NoObjectLock);
        w.fails(Command::PutObject(put), MetaError::NoObjectLock);
        w.put_version(bucket, "k");
        assert_eq!(w.change_version(bucket, "k", VersionId::Null, VersionChange::LegalHold(true)), Reply::Error(MetaError::NoObjectLock));
    }
}

#[test]
fn a_clock_jump_counts_only_after_it_has_lasted_a_day() {
    let mut w = World::new();
    let bucket = w.locked(Some(DefaultRetention { mode: Compliance, period: RetentionPeriod::Days(30) }));
    let (month, _) = w.put_version(bucket, "month");
    let (year, _) = w.put_locked(bucket, "year", retained(Compliance, 365));
    let stays = |w: &mut World| [("month", month), ("year", year)].map(|(key, id)| is_locked(w.remove_version(bucket, key, id, Bypass)));

    // A wrong clock that is corrected within a day leaves no trace.
    w.now += 1000 * DAY_NS;
    assert_eq!(stays(&mut w), [true, true]);
    (0..23).for_each(|_| w.pass_time(DAY_NS / 24));
    assert_eq!(stays(&mut w), [true, true]);
    w.now -= 1000 * DAY_NS;
    w.pass_time(CLOCK_REPORT_NS);
    assert_eq!(read::trusted_time(&w.kv).unwrap().map(|trusted| (trusted.time, trusted.jump)), Some((w.now, None)));

    // Downtime counts after a day. A second jump during that day waits for a day of its own.
    w.now += 40 * DAY_NS;
    w.pass_time(0);
    w.pass_time(DAY_NS - CLOCK_REPORT_NS);
    assert_eq!(stays(&mut w), [true, true]);
    w.now += 1000 * DAY_NS;
    w.pass_time(CLOCK_REPORT_NS);
    assert_eq!(stays(&mut w), [false, true]);
}

#[test]
fn a_clock_that_is_behind_does_not_shorten_the_default_retention() {
    let mut w = World::new();
    w.now = 100 * DAY_NS;
    let bucket = w.locked(Some(DefaultRetention { mode: Governed, period: RetentionPeriod::Years(1) }));
    w.now = 0;
    w.put_version(bucket, "k");
    assert_eq!(read::version(&w.kv, bucket, &name("k"), None).unwrap().unwrap().lock, Some(retained(Governed, 466)));
}

#[test]
fn a_snapshot_restore_adds_versions_and_removes_none() {
    let mut w = World::new();
    let bucket = w.locked(Some(DefaultRetention { mode: Compliance, period: RetentionPeriod::Days(1) }));
    let dir = read::bucket(&w.kv, b"locked").unwrap().unwrap().root;
    let (first, old) = w.put_version(bucket, "k");
    assert_eq!(w.serve(Command::Snapshot(SnapshotChange::Create { bucket, name: name("s"), scheduled: None })), Reply::Done);
    let source = crate::tracking::snapshot::by_name(&w.kv, bucket, b"s").unwrap().unwrap().tag().inode(old);
    let (second, newer) = w.put_version(bucket, "k");
    let at = |expected: Option<InodeId>| RestoredName { dir, name: name("k"), expected: expected.map(|ino| (ino, 0)) };
    let (over_object, over_marker) = (w.ino(), w.ino());
    for step in [
        RestoreStep::Copy { source, ino: over_object, from_chunk: 0, at: at(Some(newer)) },
        RestoreStep::Remove { at: at(Some(over_object)) },
        RestoreStep::Copy { source, ino: over_marker, from_chunk: 0, at: at(None) },
    ] {
        assert!(!matches!(w.run(Command::Restore(Box::new(step))), Reply::Error(_)));
    }
    let link = RestoreStep::Link { ino: old, at: at(Some(over_marker)) };
    w.fails(Command::Restore(Box::new(link)), MetaError::NotPermitted);
    let ids = w.version_ids(bucket, "k");
    assert_eq!((&ids[3..], w.map(over_marker), w.orphans()), (&[second, first][..], w.map(old), Vec::new()));
    assert!(is_locked(w.remove_version(bucket, "k", ids[0], Bypass)), "the default retention applies");
}
