//! Notes of reads, and the access times that follow from them.

use super::world::{World, name};
use crate::state::keys;
use crate::{read, touches};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, AttrChange, Command, MetaError, READ_NOTES_MAX, ReadNote, Reply, Shape};

fn read_now(w: &World, ino: InodeId) -> ReadNote {
    ReadNote { ino, at: w.now + 1, former: w.attr(ino).atime }
}

fn commit(w: &mut World, notes: &[ReadNote]) {
    assert_eq!(w.run(Command::NoteReads { bucket: w.tree.id, notes: notes.to_vec() }), Reply::Done);
}

fn change(w: &mut World, ino: InodeId, change: AttrChange) -> Attr {
    w.attr_of(Command::SetAttr { ino, change })
}

#[test]
fn a_note_changes_one_row_which_snapshots_ignore() {
    let mut w = World::new();
    let root = w.tree.root;
    let file = w.file(root, "f");
    let snapshot = w.snapshot("s");
    let (before, rows, note) = (w.attr(file), w.kv.0.clone(), read_now(&w, file));

    assert_eq!(touches(&w.kv, &Command::NoteReads { bucket: w.tree.id, notes: vec![note] }).unwrap(), []);
    commit(&mut w, &[note]);

    let changed = w.kv.0.iter().filter(|(key, value)| rows.get(*key) != Some(*value)).map(|(key, _)| key[0]);
    assert_eq!(Vec::from_iter(changed.filter(|family| ![keys::SESSION, keys::REPLY].contains(family))), [keys::READ_TIME]);

    let after = Attr { atime: note.at, ..before.clone() };
    assert_eq!((w.attr(file), w.look(root, "f")), (after.clone(), Some(after.clone())));
    assert_eq!(read::readdir(&w.kv, root, 0, 9).unwrap().unwrap()[0].1, after);
    assert_eq!(w.truncate(file, 1).atime, note.at);

    assert_eq!(w.attr(snapshot.tag().inode(file)).atime, before.atime);
    assert_eq!(w.look(snapshot.tag().inode(root), "f").unwrap().atime, before.atime);

    w.run(Command::Unlink { dir: root, name: name("f") });
    w.reap_all(1);
    commit(&mut w, &[note]);
    assert!(!w.kv.0.contains_key(&keys::read_time(file)));
}

#[test]
fn a_late_note_yields_only_to_a_time_that_was_set_since() {
    let mut w = World::new();
    let file = w.file(w.tree.root, "f");

    let note = read_now(&w, file);
    change(&mut w, file, AttrChange { mode: Some(0o600), ..Default::default() });
    commit(&mut w, &[note, ReadNote { at: note.at - 1, ..note }]);
    assert_eq!(w.attr(file).atime, note.at);

    let note = read_now(&w, file);
    assert_eq!(change(&mut w, file, AttrChange { atime: Some(7), ..Default::default() }).atime, 7);
    commit(&mut w, &[note]);
    assert_eq!(w.attr(file).atime, 7);

    commit(&mut w, &[ReadNote { at: i64::MAX, ..note }]);
    assert_eq!(w.attr(file).atime, w.now);
}

#[test]
fn notes_reach_only_the_files_of_their_bucket_from_level_10_on() {
    let mut w = World::new();
    let other = w.bucket("other", Shape::Tree);
    let inos = [w.file(other.root, "f"), w.dir(w.tree.root, "d")];
    let (before, notes) = (inos.map(|ino| w.attr(ino)), inos.map(|ino| read_now(&w, ino)));
    commit(&mut w, &notes);
    assert_eq!(inos.map(|ino| w.attr(ino)), before);
    w.fails_like(Command::NoteReads { bucket: other.id, notes: vec![notes[0]; READ_NOTES_MAX + 1] }, MetaError::Invalid(String::new()));

    let mut w = World::at_level(FormatLevel::V9);
    w.fails(Command::NoteReads { bucket: w.tree.id, notes: Vec::new() }, MetaError::NeedsUpgrade);
}
