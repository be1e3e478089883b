//! Changing the code of a bucket.

use super::world::World;
use crate::{changeable_home_code, pending_reencodings, read, target_code};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{CodeChange, Command, HOME, MetaError, Reply};
use holdfast_objstore_proto::{BucketId, Code, OsdId, StripeMeta};
use std::sync::Arc;

const COPIES: Code = Code::new(1, 1);

fn change(w: &mut World, change: CodeChange) -> Reply {
    w.serve(Command::ChangeCodes(change))
}

fn pending(w: &World) -> Option<u64> {
    pending_reencodings(&w.kv).unwrap().first().map(|(_, index)| *index)
}

#[test]
fn a_change_ends_only_if_no_stripe_got_another_code_since_the_scan_began() {
    let mut w = World::new();
    let (id, file) = (w.tree.id, w.file(w.tree.root, "file"));
    assert_eq!(change(&mut w, CodeChange::Bucket(id, COPIES)), Reply::Done);
    assert_eq!((read::bucket(&w.kv, HOME).unwrap().unwrap().code, target_code(&w.kv, id).unwrap()), (COPIES, Some((COPIES, true))));
    let scan = pending(&w).unwrap();
    let late = w.write(file, 0, 1 << 20);
    change(&mut w, CodeChange::Reencoded(id, scan));
    let scan = pending(&w).expect("a writer published 1+0 behind the scan");
    let old = read::stripe(&w.kv, late).unwrap().unwrap().unwrap();
    let new = Arc::new(StripeMeta { code: COPIES, osds: [OsdId(1), OsdId(2)].into_iter().collect(), ..StripeMeta::clone(&old) });
    w.serve(Command::SwapStripe { old: old.clone(), new: new.clone() });
    change(&mut w, CodeChange::Reencoded(id, scan));
    assert_eq!(pending(&w), None);
    w.serve(Command::SwapStripe { old: new, new: old });
    assert!(pending(&w).is_some(), "a rewrite for an earlier change was committed late");
}

#[test]
fn a_changed_home_no_longer_follows_the_layout_and_leaves_no_row_when_deleted() {
    let mut w = World::new();
    let (id, begin) = (w.tree.id, CodeChange::Begin(w.tree.code));
    change(&mut w, begin);
    assert!(changeable_home_code(&w.kv).unwrap().is_some());
    let same = CodeChange::Bucket(id, w.tree.code);
    for step in [same, begin] {
        change(&mut w, step);
        assert_eq!(changeable_home_code(&w.kv).unwrap(), None);
    }
    w.run(Command::DeleteBucket { name: HOME.into() });
    assert_eq!((pending(&w), target_code(&w.kv, id).unwrap()), (None, None));
}

#[test]
fn a_change_needs_level_3_a_bucket_and_a_code() {
    let mut w = World::at_level(FormatLevel::V2);
    let id = w.tree.id;
    assert!(matches!(change(&mut w, CodeChange::Bucket(id, COPIES)), Reply::Error(MetaError::Invalid(_))));
    let mut w = World::new();
    assert_eq!(change(&mut w, CodeChange::Bucket(BucketId(99), COPIES)), Reply::Error(MetaError::NoSuchBucket));
    assert!(matches!(change(&mut w, CodeChange::Bucket(id, Code::new(0, 2))), Reply::Error(MetaError::Invalid(_))));
    assert_eq!(pending(&w), None);
}

#[test]
fn a_home_with_data_follows_the_default_until_somebody_chooses_its_code() {
    let mut w = World::new();
    let (id, begin, wider) = (w.tree.id, CodeChange::Begin(w.tree.code), Code::new(1, 2));
    change(&mut w, CodeChange::Follow(COPIES));
    assert_eq!(pending(&w), None, "its code counts as chosen");

    change(&mut w, begin);
    w.file(w.tree.root, "file");
    for step in [CodeChange::Follow(COPIES), CodeChange::Begin(COPIES), CodeChange::Follow(wider)] {
        assert_eq!(change(&mut w, step), Reply::Done);
    }
    assert_eq!((target_code(&w.kv, id).unwrap(), pending(&w).is_some()), (Some((wider, true)), true));

    w.run(Command::Unlink { dir: w.tree.root, name: "file".into() });
    change(&mut w, CodeChange::Home(COPIES));
    assert_eq!(target_code(&w.kv, id).unwrap(), Some((COPIES, true)));

    for step in [CodeChange::Bucket(id, COPIES), CodeChange::Follow(wider)] {
        change(&mut w, step);
    }
    assert_eq!(target_code(&w.kv, id).unwrap(), Some((COPIES, true)));
    assert!(matches!(change(&mut World::at_level(FormatLevel::V9), CodeChange::Follow(wider)), Reply::Error(MetaError::Invalid(_))));
}
