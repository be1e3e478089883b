//! Who events and versions name, also for work that the leader completes later.

use super::rng::Rng;
use super::world::{World, name};
use crate::state::keys;
use crate::{apply, callers, check, events, finished, read};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::caller::{Actor, Actors, Caller, Callers, Origin};
use holdfast_objstore_proto::events::{Action, Event, EventChange};
use holdfast_objstore_proto::meta::{
    AttrChange, Change, Command, HistoryChange, HistoryCursor, Kind, ProtectionChange, RenameMode, Reply, Request, Step,
};
use std::collections::BTreeMap;

fn watched() -> World {
    let mut w = World::new();
    let bucket = w.tree.id;
    w.protect(bucket, ProtectionChange::EnableVersioning);
    assert_eq!(w.serve(Command::Events(Box::new(EventChange::Keep { bucket, keep_ns: Some(i64::MAX) }))), Reply::Done);
    end_walks(&mut w);
    w
}

/// Runs a command for the user of each step, so long after the previous one that nothing counts as a temporary file.
fn run_as(w: &mut World, uids: &[Option<u32>], command: Command) {
    w.seq += 1;
    w.index += 1;
    w.now += 2 * finished::QUIET_NS;

    let actors = Actors::from_iter(uids.iter().map(|uid| uid.map(Actor::User)));
    let callers = Some(Box::new(Callers { actors, origin: Origin { host: "ws".into(), token: None } }));
    let request = Request { session: w.session, epoch: w.epoch, seq: w.seq, acked: w.seq - 1, command, callers };
    let reply = apply(&mut w.kv, w.index, w.now, &request).unwrap();

    assert!(!matches!(reply, Reply::Error(_)), "{request:?}: {reply:?}");
    assert_eq!(check(&w.kv), Vec::<String>::new());
}

fn finish(w: &mut World, ino: InodeId) {
    let number = w.attr(ino).number;
    w.serve(Command::History(HistoryChange::Finish(vec![(ino, number)])));
}

fn end_walks(w: &mut World) {
    while let Some(from) = finished::next_walk(&w.kv, b"").unwrap() {
        assert_eq!(w.serve(Command::History(HistoryChange::Walk { from })), Reply::Done);
    }
}

fn uid_of(caller: Option<&Caller>) -> Option<u32> {
    let Caller { actor: Actor::User(uid), origin } = caller? else { panic!("no user: {caller:?}") };
    assert_eq!(origin.host, "ws");
    Some(*uid)
}

fn all_events(w: &World) -> Vec<Event> {
    events::stored_from(&w.kv, w.tree.id, 0, usize::MAX).unwrap().into_iter().map(|stored| stored.event).collect()
}

/// The user of the newest version or delete marker.
fn version_by(w: &World, path: &str) -> Option<u32> {
    let query = read::HistoryQuery { bucket: w.tree.id, path: path.as_bytes(), cursor: HistoryCursor::default(), user: None };
    let (entries, _) = read::history(&w.kv, &query, w.now).unwrap().unwrap();
    uid_of(entries[0].caller.as_ref())
}

#[test]
fn each_step_of_a_batch_has_its_own_caller() {
    let mut w = watched();
    let dir = w.tree.root;
    let [first, second, third] = ["a", "b", "c"].map(|entry| w.file(dir, entry));
    for file in [first, second, third] {
        finish(&mut w, file);
    }
    let known = all_events(&w).len();

    let changes = [
        Change::Unlink { dir, name: name("a") },
        Change::SetAttr { ino: second, change: AttrChange { mode: Some(0o600), ..Default::default() } },
        Change::SetAttr { ino: second, change: AttrChange { mtime: Some(5), ..Default::default() } },
        Change::Unlink { dir, name: name("b") },
        Change::Unlink { dir, name: name("c") },
    ];
    let at = w.now + 2 * finished::QUIET_NS;
    run_as(&mut w, &[Some(1), Some(2), Some(2), None, Some(3)], Command::Batch(changes.map(|change| Step { at, change }).to_vec()));

    let recorded = all_events(&w).into_iter().skip(known).map(|event| (event.action, uid_of(event.details.caller.as_ref())));
    let removal = |uid| (Action::MarkerCreated, uid);
    assert_eq!(Vec::from_iter(recorded), [removal(Some(1)), (Action::AttributesChanged, Some(2)), removal(None), removal(Some(3))]);
    assert_eq!(["a", "b", "c"].map(|path| version_by(&w, path)), [Some(1), None, Some(3)]);
}

#[test]
fn only_a_watched_bucket_at_level_10_records_callers() {
    for (level, is_watched) in [(FormatLevel::V9, true), (FormatLevel::V10, false), (FormatLevel::V10, true)] {
        let mut w = World::at_level(level);
        if is_watched {
            w.protect(w.tree.id, ProtectionChange::EnableVersioning);
        }

        let command = Command::Unlink { dir: w.tree.root, name: name("a") };
        assert_eq!(callers::are_recorded(&w.kv, &command).unwrap(), is_watched && level == FormatLevel::V10);
    }
}

/// Users change the files of one directory, and rename it. The leader finishes files and walks at random moments.
#[test]
fn random_changes_keep_their_callers_until_the_bucket_is_deleted() {
    for seed in 0..12 {
        let mut rng = Rng::new(seed);
        let mut w = watched();
        let root = w.tree.root;
        let dir = w.dir(root, "a");
        let (mut here, mut there) = ("a", "b");
        let mut expected = BTreeMap::<String, u32>::new();
        let mut movers = Vec::<u32>::new();

        // Every step has a user of its own.
        for uid in 1..40 {
            let (entry, other) = *rng.pick(&[("x", "y"), ("y", "z"), ("z", "x")]);
            let found = w.look(dir, entry).map(|attr| attr.ino);
            let mut moved = Vec::new();
            let mut note_move =
                |w: &World, ino, from: String, to: String| moved.push((finished::row(&w.kv, ino).unwrap().is_some(), from, to));

            match (rng.below(8), found) {
                (0, Some(ino)) => finish(&mut w, ino),
                (1, _) => end_walks(&mut w),
                (2, Some(_)) => {
                    run_as(&mut w, &[Some(uid)], Command::Unlink { dir, name: name(entry) });
                    expected.insert(format!("{here}/{entry}"), uid);
                }
                (3, Some(ino)) => {
                    note_move(&w, ino, format!("{here}/{entry}"), format!("{here}/{other}"));
                    let rename =
                        Command::Rename { from_dir: dir, from: name(entry), to_dir: dir, to: name(other), mode: RenameMode::Replace };
                    run_as(&mut w, &[Some(uid)], rename);
                }
                (4, _) => {
                    end_walks(&mut w);
                    for (entry, attr) in ["x", "y", "z"].into_iter().filter_map(|entry| Some((entry, w.look(dir, entry)?))) {
                        note_move(&w, attr.ino, format!("{here}/{entry}"), format!("{there}/{entry}"));
                    }
                    let rename =
                        Command::Rename { from_dir: root, from: name(here), to_dir: root, to: name(there), mode: RenameMode::Replace };
                    run_as(&mut w, &[Some(uid)], rename);
                    std::mem::swap(&mut here, &mut there);
                    movers.push(uid);
                }
                (_, found) => {
                    let command = match found {
                        Some(ino) => Command::Publish(w.publish(ino, &[(0, 100)])),
                        None => w.create(dir, entry, Kind::File),
                    };
                    run_as(&mut w, &[Some(uid)], command);
                    expected.insert(format!("{here}/{entry}"), uid);
                }
            }

            // An unfinished file gets its version at the new path, in the name of its writer.
            for (is_unfinished, from, to) in moved {
                let writer = expected.remove(&from).unwrap();
                expected.insert(to, if is_unfinished { writer } else { uid });
                expected.extend((!is_unfinished).then_some((from, uid)));
            }
        }

        end_walks(&mut w);
        for (ino, _) in finished::unfinished(&w.kv, InodeId(0), 10).unwrap() {
            finish(&mut w, ino);
        }

        let events = all_events(&w);
        for (path, uid) in &expected {
            assert_eq!(version_by(&w, path), Some(*uid), "seed {seed}: the version of {path}");
            if path.split_once('/').is_some_and(|(parent, entry)| parent == here && w.look(dir, entry).is_some()) {
                // A late walk reports a file once more, in the name of the user who has renamed its directory.
                let arrivals = events.iter().filter(|event| event.path == name(path) && event.content.is_some());
                let mut users = arrivals.map(|event| uid_of(event.details.caller.as_ref()).unwrap());
                assert_eq!(users.rfind(|user| user == uid || !movers.contains(user)), Some(*uid), "seed {seed}: the event of {path}");
            }
        }

        let has_callers = |w: &World| w.kv.0.keys().any(|key| key[0] == keys::VERSION_CALLER);
        assert!(has_callers(&w));
        w.delete_recursively(w.tree.id);
        assert!(!has_callers(&w), "seed {seed}");
    }
}
