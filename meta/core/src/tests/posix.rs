//! Extended attributes, ACLs, unnamed files and range changes. `World` checks the whole state after each command.

use super::rng::Rng;
use super::world::{OWNER, World, name};
use crate::state::keys;
use crate::state::record::{decode, encode};
use crate::{read, touches};
use bytes::Bytes;
use holdfast_objstore_proto::meta::{
    CHUNK_BYTES, ChangeRange, Command, InodeFlags, Kind, MetaError, RangeContent, RenameMode, Reply, SetXattr, XATTR_ACCESS_ACL,
    XATTR_DEFAULT_ACL,
};
use holdfast_objstore_proto::{InodeId, StripeId};

/// u::rwx, u:7:rw-, g::---, m::rwx, o::---
const ACL: &[u8] = b"\x02\0\0\0\x01\0\x07\0....\x02\0\x06\0\x07\0\0\0\x04\0\0\0....\x10\0\x07\0....\x20\0\0\0....";

fn set(ino: InodeId, name: &[u8], value: &[u8]) -> Command {
    Command::SetXattr(SetXattr::new(ino, name.to_vec(), Some(Bytes::copy_from_slice(value))))
}

/// Returns the number of commands.
fn change_range(w: &mut World, ino: InodeId, offset: u64, len: u64, content: RangeContent) -> usize {
    let (mut change, mut commands) = (ChangeRange { ino, offset, len, content, keep_size: false, mtime: 1 }, 0);
    while change.len > 0 {
        let Reply::RangeChanged { len: len @ 1.., .. } = w.run(Command::ChangeRange(change)) else { panic!("{change:?} failed") };
        (change, commands) = (change.after(len), commands + 1);
    }
    commands
}

#[test]
fn hidden_attributes_change_nothing_else_and_have_their_own_limit() {
    let mut w = World::new();
    let file = w.file(w.tree.root, "f");
    let large = vec![1; 64 << 10];
    for name in [b"user.a", b"user.b", b"user.c", b"user.d"] {
        w.attr_of(set(file, name, &large));
    }
    w.fails(set(file, b"user.e", b"1"), MetaError::NoSpace);
    let (before, hidden) = (w.attr(file), set(file, b"holdfast.x", &large));
    assert!(touches(&w.kv, &hidden).unwrap().is_empty());
    assert_eq!(w.attr_of(hidden), before);
    assert_eq!(read::xattrs(&w.kv, file).unwrap().unwrap().0.len(), 5);
    w.run(Command::Unlink { dir: w.tree.root, name: name("f") });
    w.reap_all(1);
    assert!(!w.kv.0.contains_key(&keys::xattrs(file)));
}

#[test]
fn a_whiteout_rename_happens_whole_or_not_at_all() {
    let mut w = World::new();
    let root = w.tree.root;
    let (dir, file, taken) = (w.dir(root, "d"), w.file(root, "f"), w.file(root, "taken"));
    let rename = |from: &str, to_dir, to: &str, mode, ino| Command::RenameWithWhiteout {
        from_dir: root,
        from: name(from),
        to_dir,
        to: name(to),
        mode,
        ino,
        owner: OWNER,
    };
    let ino = w.ino();
    w.fails(rename("f", root, "taken", RenameMode::NoReplace, ino), MetaError::Exists);
    w.fails_like(rename("f", root, "taken", RenameMode::Exchange, ino), MetaError::Invalid(String::new()));
    let spent_id = w.run(rename("f", dir, "g", RenameMode::Replace, taken));
    assert!(matches!(spent_id, Reply::Error(_)) && w.names(dir).is_empty(), "{spent_id:?}");

    assert_eq!(w.run(rename("f", dir, "g", RenameMode::NoReplace, ino)), Reply::Renamed { moved: file, replaced: None });
    let whiteout = w.look(root, "f").unwrap();
    assert_eq!((whiteout.ino, whiteout.kind, whiteout.mode, whiteout.rdev), (ino, Kind::CharDev, 0, 0));
    let ino = w.ino();
    w.run(rename("d", root, "e", RenameMode::Replace, ino));
    assert_eq!([w.look(root, "d").unwrap().ino, w.look(root, "e").unwrap().ino], [ino, dir]);
}

#[test]
fn flags_survive_encoding_and_the_check_compares_them_with_the_row() {
    let mut w = World::new();
    let reply = w.run(set(w.tree.root, b"user.a", b"b"));
    assert_eq!(decode::<Reply>(&encode(&reply)).unwrap(), reply);
    assert_eq!(w.kv.0.remove(&keys::xattrs(w.tree.root)).unwrap(), &b"\x01\x01\x06user.a\x01b"[..]);
    assert_eq!(crate::check(&w.kv).len(), 1);
}

#[test]
fn files_directories_and_objects_inherit_a_default_acl() {
    let mut w = World::new();
    let root = w.tree.root;
    w.attr_of(set(root, XATTR_DEFAULT_ACL, ACL));
    let (access, both) = (InodeFlags::ACCESS_ACL, InodeFlags::ACCESS_ACL.with(InodeFlags::DEFAULT_ACL));
    for (child, kind, mode, flags) in
        [("f", Kind::File, 0o750, access), ("d", Kind::Dir, 0o750, both), ("l", Kind::Symlink, 0o755, InodeFlags::NONE)]
    {
        let ino = w.make(root, child, kind);
        assert_eq!((w.attr(ino).mode, w.attr(ino).flags), (mode, flags));
    }
    for _created_then_replaced in 0..2 {
        let (object, _) = w.put_ok(w.tree.id, "a/b", 1);
        assert_eq!((object.mode, object.flags), (0o660, InodeFlags::ACCESS_ACL));
        w.attr_of(set(object.ino, b"user.a", b""));
        w.fails_like(set(object.ino, XATTR_DEFAULT_ACL, ACL), MetaError::Invalid(String::new()));
    }
    for len in 0..ACL.len() {
        w.fails_like(set(root, XATTR_ACCESS_ACL, &ACL[..len]), MetaError::Invalid(String::new()));
    }
}

#[test]
fn an_unnamed_file_is_an_orphan_until_its_first_link() {
    let mut w = World::new();
    let (dir, ino) = (w.tree.root, w.next_ino());
    w.attr_of(Command::CreateUnnamed { dir, ino, mode: 0o600, owner: OWNER });
    assert_eq!(w.orphans(), [ino]);
    assert_eq!(w.attr_of(Command::Link { dir, name: name("f"), ino }).nlink, 1);
    assert!(w.orphans().is_empty());
    w.run(Command::Unlink { dir, name: name("f") });
    w.fails(Command::Link { dir, name: name("f"), ino }, MetaError::NotFound);
}

#[test]
fn a_large_range_changes_in_bounded_steps_and_shared_stripes_outlive_their_source() {
    let mut w = World::new();
    let (source, copy) = (w.file(w.tree.root, "a"), w.file(w.tree.root, "b"));
    w.scatter(source, 0, 600, 10, CHUNK_BYTES);
    w.scatter(copy, 0, 40_000, 1, CHUNK_BYTES / 2000);
    let (map, size) = (w.map(source), w.attr(source).size);
    assert!(change_range(&mut w, copy, 0, size, RangeContent::Copy { source, offset: 0 }) > 3);
    assert_eq!(change_range(&mut w, source, 0, size, RangeContent::Hole), 3);
    assert_eq!((w.map(copy), w.attr(source).mapped, w.retired().len()), (map, 0, 1));
    change_range(&mut w, copy, 0, 1 << 50, RangeContent::Hole);
    assert_eq!(w.retired().len(), 2);
}

#[test]
fn holes_and_copies_agree_with_an_array_of_cells() {
    const CELL: u64 = 30_000;
    const CELLS: u64 = 600;

    fn cells(w: &World, ino: InodeId) -> Vec<Option<(StripeId, u64)>> {
        let mut cells = vec![None; CELLS as usize];
        for (offset, len, stripe, at) in w.map(ino) {
            for cell in offset.div_ceil(CELL)..(offset + u64::from(len)).div_ceil(CELL) {
                cells[cell as usize] = Some((stripe, u64::from(at) + cell * CELL - offset));
            }
        }
        cells
    }

    let (mut w, mut rng) = (World::new(), Rng::new(1));
    let file = w.file(w.tree.root, "f");
    w.truncate(file, CELLS * CELL);

    for round in 0..100 {
        w.write(file, rng.below(CELLS - 100) * CELL, 100 * CELL as u32);
        w.scatter(file, rng.below(CELLS - 100) * CELL, 100, 10, CELL);

        let len = 1 + rng.below(CELLS / 2);
        let (from, to, mut expected) = (rng.below(CELLS - len), rng.below(CELLS - len), cells(&w, file));
        let content = if round % 2 == 0 {
            expected[to as usize..(to + len) as usize].fill(None);
            RangeContent::Hole
        } else {
            expected.copy_within(from as usize..(from + len) as usize, to as usize);
            RangeContent::Copy { source: file, offset: from * CELL }
        };

        change_range(&mut w, file, to * CELL, len * CELL, content);
        assert_eq!(cells(&w, file), expected, "round {round}");
    }
}
