//! The rows that lead from an inode to its names.

use super::world::World;
use crate::files::paths;
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Command, HistoryChange, Reply};
use std::cell::Cell;
use std::ops::ControlFlow;

struct Counted<'a>(&'a dyn KvRead, Cell<usize>);

impl KvRead for Counted<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.1.update(|rows| rows + 1);
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), StateError> {
        self.0.scan(from, to, &mut |key, value| {
            self.1.update(|rows| rows + 1);
            visit(key, value)
        })
    }
}

fn path_and_rows(w: &World, ino: InodeId) -> (Bytes, usize) {
    let kv = Counted(&w.kv, Cell::new(0));
    let link = paths::links(&kv, ino, &[], 1).unwrap().remove(0);
    (paths::path(&kv, w.tree.root, link.dir, &link.name).unwrap().unwrap(), kv.1.get())
}

#[test]
fn after_an_upgrade_with_changes_during_the_pass_each_path_costs_two_rows_per_component() {
    let mut w = World::at_level(FormatLevel::V5);
    w.checked = false;
    let dir = w.dir(w.tree.root, "d");
    let mut files = Vec::from_iter((0..3000).map(|number| (format!("d/{number}"), w.file(dir, &number.to_string()))));
    w.serve(Command::RaiseFormatLevel { level: 6 });
    assert!(paths::require_rows(&w.kv, w.tree.id).is_err());
    w.checked = true;
    let mut steps = 1;
    while w.serve(Command::History(HistoryChange::IndexNames)) == (Reply::Reaped { done: false }) {
        for (path, _) in [files.remove(0), files.remove(2900)] {
            assert!(w.delete(w.tree.id, &path).is_some());
        }
        files.push((format!("d/new{steps}"), w.file(dir, &format!("new{steps}"))));
        steps += 1;
    }
    assert!(steps == 2 && paths::require_rows(&w.kv, w.tree.id).is_ok());
    for (path, ino) in files {
        assert_eq!(path_and_rows(&w, ino), (path.into(), 4));
    }
}
