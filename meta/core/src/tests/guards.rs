//! The checks that stop a command which changes a file without `files`. The compiler stops the usual ways.

use super::world::World;
use crate::files::{contents, dir};
use crate::state::fail::Fail;
use crate::state::keys;
use crate::state::record::Piece;
use crate::state::tx::Tx;
use crate::storage::stripes::Net;
use holdfast_objstore_proto::meta::MetaError;

#[test]
#[should_panic(expected = "only `files` writes")]
fn the_bytes_of_a_file_key_are_refused_too() {
    let mut w = World::new();
    Tx::new(&mut w.kv).delete(keys::dentry(w.tree.root, b"f").to_vec());
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "without `contents`")]
fn an_inode_is_not_stored_with_another_size() {
    let mut w = World::new();
    let ino = w.file(w.tree.root, "f");
    let mut inode = dir::inode(&w.kv, ino).unwrap();
    inode.size = 1;
    dir::put(&mut Tx::new(&mut w.kv), ino, &inode);
}

#[test]
fn a_file_with_a_name_is_not_filled() {
    let mut w = World::new();
    let ino = w.file(w.tree.root, "f");
    let piece = Piece { start: 0, len: 1, stripe: w.write(ino, 0, 2), at: 1 };
    let inode = dir::inode(&w.kv, ino).unwrap();
    let filled = contents::fill(&mut Tx::new(&mut w.kv), ino, &inode, 0, &[piece], &mut Net::default());
    assert!(matches!(filled, Err(Fail::Meta(MetaError::Invalid(_)))), "{filled:?}");
}
