//! Lifecycle passes: what they expire, what they keep, and how they resume.

use super::lock::retained;
use super::world::{World, name, shown};
use crate::read;
use crate::state::limits::EXPIRE_ITEMS_MAX;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::*;

impl World {
    fn set_rules(&mut self, bucket: BucketId, rules: &[Rule]) {
        self.protect(bucket, ProtectionChange::Lifecycle(Some(Lifecycle { rules: rules.to_vec(), document: name("<xml/>") })));
    }

    /// Like a new leader, it knows only what is stored.
    fn next_step(&self) -> Option<Expire> {
        let (bucket, pass) = read::due_passes(&self.kv, self.now, DAY_NS).unwrap().pop()?;
        read::plan_expiry(&self.kv, bucket, &pass, self.now, DAY_NS).unwrap().unwrap()
    }

    fn commit_step(&mut self, step: Expire) -> u32 {
        match self.run(Command::Expire(Box::new(step))) {
            Reply::Expired { count } => count,
            other => panic!("{other:?}"),
        }
    }

    /// Lets days pass and finishes the passes. Returns the numbers of steps and of expired items.
    fn run_passes(&mut self, days: i64) -> (usize, u32) {
        self.pass_time(days * DAY_NS);
        let (mut steps, mut expired) = (0, 0);
        while let Some(step) = self.next_step() {
            (steps, expired) = (steps + 1, expired + self.commit_step(step));
        }
        (steps, expired)
    }
}

fn under(prefix: &str) -> Filter {
    Filter { prefix: name(prefix), ..Filter::default() }
}

fn after(days: u32, filter: Filter) -> Rule {
    Rule { id: format!("after {days}"), filter, current: Some(CurrentExpiry::Days(days)), ..Rule::default() }
}

fn old_versions(days: u32, newer_kept: u32) -> Rule {
    Rule { noncurrent: Some(NoncurrentExpiry { days, newer_kept }), ..Rule::default() }
}

fn tag(value: &str) -> VersionChange {
    VersionChange::Header { name: TAGS_HEADER.into(), value: Some(format!(r#"{{"a":"b","state":"{value}"}}"#)) }
}

fn tagged(value: &str) -> Filter {
    Filter { tags: vec![("state".into(), value.into())], ..Filter::default() }
}

#[test]
fn objects_expire_at_the_midnight_after_their_period_if_the_filter_matches() {
    let mut w = World::new();
    let bucket = w.bucket("flat", Shape::Flat).id;
    let sized = Filter { larger_than: Some(10), smaller_than: Some(12), ..under("size/") };
    w.set_rules(bucket, &[after(5, under("log")), after(2, under("log/")), after(2, sized), after(2, tagged("done"))]);
    for (key, size) in [("done", 1), ("kept", 1), ("log/1", 1), ("logs", 1), ("size/10", 10), ("size/11", 11), ("size/12", 12)] {
        let put = w.put(bucket, key, size);
        w.commit_version(put);
    }
    w.change_version(bucket, "done", VersionId::Null, tag("done"));
    w.change_version(bucket, "kept", VersionId::Null, tag("open"));
    let expiry = |w: &World, key| read::version(&w.kv, bucket, &name(key), None).unwrap().unwrap().expiry;
    assert_eq!((expiry(&w, "log/1"), expiry(&w, "kept")), (Some(Expiry { at: 3 * DAY_NS, rule: "after 2".into() }), None));
    assert_eq!([2, 1].map(|days| w.run_passes(days).1), [0, 3]);
    assert_eq!(shown(&w.list(bucket, "", "", None, 10)), ["kept", "logs", "size/10", "size/12"]);
    assert_eq!(w.run_passes(0), (0, 0));
    assert_eq!((w.run_passes(3).1, w.orphans().len()), (1, 4));
}

#[test]
fn an_expired_key_gets_a_marker_and_vanishes_with_its_last_version() {
    let mut w = World::new();
    let bucket = w.versioned("flat");
    let (id, _) = w.put_version(bucket, "k");
    w.set_rules(bucket, &[after(1, under("")), old_versions(10, 0)]);
    assert_eq!(w.run_passes(2).1, 1);
    // The marker is due, but it hides a version.
    assert_eq!((w.run_passes(9).1, w.version_ids(bucket, "k")[1], w.resolve(bucket, "k").err()), (0, id, Some(MetaError::NotFound)));
    assert_eq!([2, 1].map(|days| w.run_passes(days).1), [1, 1]);
    assert_eq!(w.run(Command::DeleteBucket { name: name("flat") }), Reply::Done);
}

#[test]
fn the_newest_and_the_locked_old_versions_stay() {
    let mut w = World::new();
    let bucket = w.locked(None);
    let (held, _) = w.put_locked(bucket, "k", ObjectLock { retention: None, legal_hold: Some(true) });
    let (governed, _) = w.put_locked(bucket, "k", retained(RetentionMode::Governance, 10));
    let ids = [(); 5].map(|()| w.put_version(bucket, "k").0);
    w.set_rules(bucket, &[old_versions(1, 2)]);
    w.run_passes(3);
    assert_eq!(w.version_ids(bucket, "k"), [ids[4], ids[3], ids[2], governed, held]);
    w.run_passes(8);
    assert_eq!(w.version_ids(bucket, "k"), [ids[4], ids[3], ids[2], held]);
}

#[test]
fn a_step_that_was_overtaken_removes_nothing() {
    type Overtake = fn(&mut World, BucketId, [VersionId; 3]);
    let changes: [Overtake; 6] = [
        |_, _, _| {},
        |w, bucket, ids| drop(w.change_version(bucket, "k", ids[0], tag("open"))),
        |w, bucket, ids| drop(w.change_version(bucket, "k", ids[0], VersionChange::LegalHold(true))),
        |w, bucket, ids| drop(w.remove_version(bucket, "k", ids[1], Governance::Respect)),
        |w, bucket, _| w.set_rules(bucket, &[old_versions(100, 0)]),
        |w, bucket, _| w.protect(bucket, ProtectionChange::Lifecycle(None)),
    ];
    let expired = changes.map(|overtake| {
        let mut w = World::new();
        let bucket = w.locked(None);
        let ids = [(); 3].map(|()| w.put_version(bucket, "k").0);
        w.change_version(bucket, "k", ids[0], tag("done"));
        w.set_rules(bucket, &[Rule { filter: tagged("done"), ..old_versions(1, 1) }]);
        w.pass_time(3 * DAY_NS);
        let step = w.next_step().unwrap();
        assert_eq!(step.versions.len(), 1);
        overtake(&mut w, bucket, ids);
        w.commit_step(step)
    });
    assert_eq!(expired, [1, 0, 0, 0, 0, 0]);
}

#[test]
fn an_object_that_replaces_an_expired_one_stays() {
    let mut w = World::new();
    let bucket = w.bucket("flat", Shape::Flat).id;
    w.put_version(bucket, "k");
    w.set_rules(bucket, &[after(1, under(""))]);
    w.pass_time(3 * DAY_NS);
    let step = w.next_step().unwrap();
    w.put_version(bucket, "k");
    assert_eq!((step.versions.len(), w.commit_step(step)), (1, 0));
}

#[test]
fn a_pass_resumes_in_bounded_steps_and_skips_other_prefixes() {
    let mut w = World::new();
    w.checked = false;
    let (bucket, many) = (w.versioned("flat"), 2 * EXPIRE_ITEMS_MAX + 10);
    for n in 0..many {
        for key in ["in/hot".into(), format!("in/{n}"), format!("before/{n}"), format!("later/{n}")] {
            w.put_version(bucket, &key);
        }
        w.run(Command::CreateUpload { bucket, key: name(["in/upload", "later/upload"][n % 2]), info: ObjectInfo::default() });
    }
    w.set_rules(bucket, &[Rule { filter: under("in/"), upload_days: Some(1), ..old_versions(1, 0) }]);
    // Five steps for the versions under the prefix, and three for the uploads.
    assert_eq!(w.run_passes(3), (8, (many - 1 + many / 2) as u32));
    assert_eq!((w.version_ids(bucket, "in/hot").len(), crate::check(&w.kv)), (1, Vec::new()));
}

#[test]
fn a_clock_that_jumps_forward_expires_nothing() {
    let mut w = World::new();
    let bucket = w.bucket("flat", Shape::Flat).id;
    w.put_version(bucket, "k");
    w.set_rules(bucket, &[after(30, under(""))]);
    w.now += 1000 * DAY_NS;
    assert_eq!(w.run_passes(0), (2, 0));
    assert_eq!(w.run_passes(1).1, 1, "the jump counts once it has lasted a day");
}

#[test]
fn what_is_written_while_the_clock_is_behind_does_not_expire_early() {
    for is_versioned in [false, true] {
        let mut w = World::new();
        w.now = 1000 * DAY_NS;
        let bucket = if is_versioned { w.versioned("flat") } else { w.bucket("flat", Shape::Flat).id };
        w.set_rules(bucket, &[after(30, under("")), Rule { upload_days: Some(30), ..old_versions(30, 0) }]);
        w.now -= 900 * DAY_NS;
        w.put_version(bucket, "k");
        w.put_version(bucket, "k");
        w.run(Command::CreateUpload { bucket, key: name("k"), info: ObjectInfo::default() });
        w.now += 900 * DAY_NS;
        assert_eq!([1, 31].map(|days| w.run_passes(days).1), [0, 2 + u32::from(is_versioned)]);
    }
}

#[test]
fn files_of_a_tree_expire_by_their_last_change() {
    let mut w = World::new();
    let (tree, root) = (w.tree.id, w.tree.root);
    w.set_rules(tree, &[after(2, under("log/")), after(9, under("log/a/")), after(2, under("tmp"))]);
    w.checked = false;
    for key in (0..EXPIRE_ITEMS_MAX + 2).map(|n| format!("log/a/{n}")).chain(["kept/log/1".into(), "tmp-touched".into()]) {
        let put = w.put(tree, &key, 1);
        w.run(Command::PutObject(put));
    }
    w.checked = true;
    assert_eq!(read::version(&w.kv, tree, &name("log/a/1"), None).unwrap().unwrap().expiry.unwrap().at, 3 * DAY_NS);
    assert_eq!(w.run_passes(2).1, 0);
    let ino = w.resolve(tree, "tmp-touched").unwrap().0.ino;
    w.run(Command::SetAttr { ino, change: AttrChange { mode: Some(0o600), ..Default::default() } });
    assert_eq!(w.run_passes(1).1 as usize, EXPIRE_ITEMS_MAX + 2);
    assert_eq!(shown(&w.list(tree, "", "", None, 10)), ["kept/log/1", "tmp-touched"]);
    assert_eq!(read::getattr(&w.kv, root).unwrap().unwrap().size, 2, "the emptied directories are gone");
    assert_eq!(w.run_passes(2).1, 1);
}
