//! The check finds damage, with the same result whether it sorts in memory or in scratch storage.

use super::rng::Rng;
use super::world::{World, name};
use crate::check::{Rules, Scratch, check_with};
use crate::state::keys;
use crate::state::record::{Body, CookieRecord, Dentry, Inode, Record, encode, load};
use crate::{Kv, MemKv, check};
use holdfast_objstore_proto::meta::Kind;
use std::cell::RefCell;
use std::io;

/// Another row accounts for every row of these families.
const ACCOUNTED: &[u8] = &[
    keys::BUCKET,
    keys::BUCKET_NAME,
    keys::INODE,
    keys::DENTRY,
    keys::COOKIE,
    keys::STRIPE,
    keys::RETIRED,
    keys::MISSING,
    keys::STAGED,
    keys::PACKED,
    keys::SPARSE,
    keys::SMALL,
    keys::BLOCK,
    keys::OWNED,
    keys::UPLOAD,
    keys::UPLOAD_KEY,
    keys::SNAPSHOT,
    keys::SAVED,
    keys::SAVED_BY,
    keys::HELD,
    keys::HOLD,
    keys::KEPT,
    keys::LATE,
];

#[derive(Default)]
pub(super) struct MemScratch {
    blocks: RefCell<Vec<Vec<u8>>>,
    full_at: Option<u64>,
    rotten: Option<u64>,
}

impl Scratch for MemScratch {
    fn write(&self, number: u64, block: &[u8]) -> io::Result<()> {
        assert_eq!(number, self.blocks.borrow().len() as u64);
        self.blocks.borrow_mut().push(block.to_vec());
        if self.full_at == Some(number) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn read(&self, number: u64) -> io::Result<Vec<u8>> {
        let mut block = self.blocks.borrow()[number as usize].clone();
        block[20] ^= u8::from(self.rotten == Some(number));
        Ok(block)
    }
}

/// [`World`] calls it now and then, so that it sees the states of every test.
pub(super) fn assert_a_lost_row_is_found(kv: &mut MemKv, seed: u64) {
    let accounted: Vec<&Vec<u8>> = kv.0.keys().filter(|key| ACCOUNTED.contains(&key[0])).collect();
    let Some(key) = accounted.get(Rng::new(seed).below(accounted.len() as u64) as usize).map(|key| key.to_vec()) else { return };
    let value = kv.0.remove(&key).unwrap();
    let complaints = check(kv);
    assert!(!complaints.is_empty(), "the loss of {key:02x?} goes unnoticed");
    assert_eq!(check_with(kv, Rules::All, &MemScratch::default()).unwrap(), complaints);
    kv.put(&key, value);
}

fn edit<T: Record>(kv: &mut MemKv, key: &[u8], change: impl FnOnce(&mut T)) {
    let mut record = load(kv, key).unwrap().unwrap();
    change(&mut record);
    kv.put(key, encode(&record));
}

#[test]
fn failing_scratch_storage_gives_an_error_and_no_verdict() {
    let mut w = World::new();
    w.checked = false;
    for n in 0..1200 {
        w.put_ok(w.tree.id, &format!("d{}/f{n}", n % 70), 10);
    }
    let scratch = MemScratch::default();
    assert_eq!(check_with(&w.kv, Rules::All, &scratch).unwrap(), [""; 0]);
    let last = scratch.blocks.borrow().len() as u64 - 1;
    for number in [Some(0), Some(last)] {
        assert!(check_with(&w.kv, Rules::All, &MemScratch { full_at: number, ..Default::default() }).is_err());
        assert!(check_with(&w.kv, Rules::All, &MemScratch { rotten: number, ..Default::default() }).is_err());
    }
}

#[test]
fn a_cycle_of_directories_is_found() {
    for depth in [1, 2, 7, 150] {
        let mut w = World::new();
        let mut dirs = vec![w.tree.root];
        for level in 0..depth {
            dirs.push(w.dir(dirs[level], "d"));
        }
        edit(&mut w.kv, &keys::inode(dirs[1]), |inode: &mut Inode| inode.body = Body::dir(dirs[depth], true, false));
        assert_eq!(check(&w.kv).iter().filter(|complaint| complaint.contains("below no root")).count(), depth);
    }
}

#[test]
fn a_file_and_a_directory_of_one_name_are_found() {
    let mut w = World::new();
    let root = w.tree.root;
    w.make(root, "a", Kind::Dir);
    w.file(root, "a.between");
    w.file(root, "b");
    let entry: Dentry = load(&w.kv, &keys::dentry(root, b"b")).unwrap().unwrap();
    w.kv.delete(&keys::dentry(root, b"b"));
    w.kv.put(&keys::dentry(root, b"a"), encode(&entry));
    edit(&mut w.kv, &keys::cookie(root, entry.cookie), |cookie: &mut CookieRecord| cookie.name = name("a"));
    assert!(matches!(&check(&w.kv)[..], [complaint] if complaint.contains("twice")));
}

#[test]
fn a_key_of_no_family_is_found_anywhere() {
    let mut w = World::new();
    for key in (0..0xff).filter(|family| !keys::FAMILIES.contains(family)).map(|family| vec![family]).chain([vec![]]) {
        w.kv.put(&key, name(""));
        assert_eq!(check(&w.kv).len(), 1, "{key:?}");
        w.kv.delete(&key);
    }
}
