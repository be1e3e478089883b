//! Large, split and shared stripes, and the list for repacking.

use super::world::World;
use crate::repacking;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{Command, Extent, Home, MetaError, Publish, RepackChange, Reply};
use holdfast_objstore_proto::{InodeId, StripeMeta};
use std::sync::Arc;

const MIB: u32 = 1 << 20;
const REFUSED: MetaError = MetaError::PublishRefused(String::new());

fn member(w: &mut World, file: InodeId, pack: &Arc<StripeMeta>, at: u32) -> Command {
    let own = w.publish(file, &[(0, 100_000)]);
    let stripes = vec![pack.clone(), StripeMeta::bare(own.stripes[0].id, 100_000).into()];
    Command::Publish(Publish { stripes, extents: vec![Extent { stripe: pack.id, stripe_offset: at, ..own.extents[0] }], ..own })
}

#[test]
fn level_4_refuses_the_new_forms_and_the_upgrade_lists_its_stripes() {
    let mut w = World::at_level(FormatLevel::V4);
    let (f, pack) = (w.file(w.tree.root, "f"), w.stripe(MIB));
    let large = w.publish(f, &[(0, 5 * MIB)]);
    w.fails_like(Command::Publish(large), REFUSED);
    let shared = member(&mut w, f, &pack, 0);
    w.fails_like(shared, REFUSED);
    let old = w.publish(f, &Vec::from_iter((0..600).map(|n| (n << 20, MIB))));
    w.attr_of(Command::Publish(old));
    w.serve(Command::RaiseFormatLevel { level: FormatLevel::V5.0 });
    let mut listed = vec![w.stats().small];
    while repacking(&w.kv).unwrap().listing_from.is_some() {
        w.run(Command::Repack(RepackChange::List));
        listed.push(w.stats().small);
    }
    assert_eq!(listed, [0, 512, 600]);
    w.write(f, 0, MIB + 1);
    w.write(f, 700 << 20, 4096);
    assert_eq!((w.stats().small_copies(), w.stats().misfits), (1, 600));
}

#[test]
fn a_split_stripe_is_read_from_its_parts_and_takes_them_along_when_it_goes() {
    let mut w = World::new();
    let f = w.file(w.tree.root, "f");
    let stripe = w.write(f, 0, 6 * MIB);
    let mut split = |moved| {
        let parts = [w.stripe(3 * MIB), w.stripe(3 * MIB)];
        let change = RepackChange::Split { bucket: w.tree.id, stripe, from: Home::Shards, parts: parts.to_vec() };
        assert_eq!(w.run(Command::Repack(change)), Reply::Packed { moved });
        parts.map(|part| part.id)
    };
    let ([first, second], late) = (split(1), split(0));
    assert_eq!(w.map(f), [(0, 3 * MIB, first, 0), (3 << 20, MIB, second, 0), (4 << 20, 2 * MIB, second, MIB)]);
    assert_eq!(w.retired(), [stripe, late[0], late[1]]);
    w.write(f, 0, 6 * MIB);
    assert_eq!(w.retired(), [stripe, first, second, late[0], late[1]]);
}

#[test]
fn a_member_cannot_claim_the_bytes_of_another_file_or_of_a_retired_pack() {
    let mut w = World::new();
    let ([a, b, c], pack) = (["a", "b", "c"].map(|name| w.file(w.tree.root, name)), w.stripe(MIB));
    for (file, at) in [(a, 0), (b, 102_400)] {
        let publish = member(&mut w, file, &pack, at);
        w.attr_of(publish);
        assert_eq!(w.map(file), [(0, 100_000, pack.id, at)]);
    }
    for at in [0, 200_000, MIB - 1] {
        let publish = member(&mut w, c, &pack, at);
        w.fails_like(publish, REFUSED);
    }
    w.write(a, 0, MIB);
    w.write(b, 0, MIB);
    assert_eq!(w.retired(), [pack.id]);
    let late = member(&mut w, c, &pack, 300_000);
    w.fails_like(late, REFUSED);
}
