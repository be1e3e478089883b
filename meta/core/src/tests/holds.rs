//! Backup holds: which stripes they keep, and that those return.

use crate::read;
use crate::storage::hold;
use crate::tests::world::World;
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::{OsdId, StripeId, StripeMeta, StripeRange};
use std::sync::Arc;

const MIB: u32 = 1 << 20;
const BOUNDS: read::PackBounds = read::PackBounds { bytes_max: 4 << 20, members_max: 512 };

impl World {
    fn begin_hold(&mut self) -> u64 {
        let Reply::Hold(id) = self.serve(Command::Hold(HoldChange::Begin { keep_ns: 1000, gives_way: true })) else { panic!() };
        id
    }

    fn hold(&mut self) -> u64 {
        let id = self.begin_hold();
        assert_eq!(self.serve(Command::Hold(HoldChange::Seal { id })), Reply::Done);
        id
    }

    fn release(&mut self, id: u64) {
        assert_eq!(self.serve(Command::Hold(HoldChange::Release { id })), Reply::Done);
        self.purge(Command::Hold(HoldChange::Purge));
    }

    fn with_shards(&self) -> Vec<StripeId> {
        read::stripes(&self.kv, None, usize::MAX)
            .unwrap()
            .unwrap()
            .iter()
            .filter(|stripe| !stripe.is_bare())
            .map(|stripe| stripe.id)
            .collect()
    }
}

#[test]
fn a_hold_keeps_exactly_the_stripes_that_existed_at_its_seal() {
    let mut w = World::new();
    let file = w.file(w.tree.root, "f");
    let dead = w.write(file, 0, MIB);
    let oldest = w.write(file, 0, MIB);
    let first = w.begin_hold();
    let during = w.write(file, 0, MIB);
    w.serve(Command::Hold(HoldChange::Seal { id: first }));
    let shared = w.write(file, MIB.into(), MIB);
    let between = w.write(file, 0, MIB);
    let last = w.write(file, 0, MIB);
    let second = w.hold();
    w.remove("f");
    w.reap_all(16);
    assert_eq!((w.retired(), w.with_shards()), (vec![dead, between], vec![oldest, during, shared, last]));
    assert_eq!(hold::holds(&w.kv).unwrap().iter().map(|hold| hold.bytes).collect::<Vec<_>>(), [2 << 20, 2 << 20]);
    assert_eq!(w.stats().dead_bytes(), 0, "held stripes are no work for rewriting");
    w.release(second);
    assert_eq!(w.with_shards(), [oldest, during]);
    w.release(first);
    assert_eq!((w.stats().bytes, w.totals().hold_bytes, w.totals().holds, w.totals().late_stripes), (0, 0, 0, 0));
}

#[test]
fn a_released_hold_hands_its_stripes_to_the_previous_one_and_repair_can_move_them() {
    let mut w = World::new();
    let file = w.file(w.tree.root, "f");
    let stripe = w.write(file, 0, MIB);
    let (first, second) = (w.hold(), w.hold());
    w.truncate(file, 0);
    let third = w.hold();
    w.release(second);
    let old = read::stripe(&w.kv, stripe).unwrap().unwrap().unwrap();
    let new = Arc::new(StripeMeta { osds: [OsdId(9)].into_iter().collect(), ..(*old).clone() });
    assert_eq!(w.serve(Command::SwapStripe { old, new }), Reply::Swapped { swapped: true });
    assert_eq!(read::stripes_live(&w.kv, &[stripe]).unwrap().unwrap(), [true]);
    w.release(first);
    assert_eq!(w.retired(), [stripe], "the third backup does not need it");
    w.release(third);
}

#[test]
fn a_hold_keeps_old_shards_through_packing_and_compaction() {
    let mut w = World::new();
    let (small, inline, large) = (w.file(w.tree.root, "small"), w.file(w.tree.root, "inline"), w.file(w.tree.root, "large"));
    w.write(small, 0, 100);
    w.write_inline(inline, 0, 100);
    w.write(large, 0, MIB);
    w.scatter(large, 0, 64, 12288, 16384);
    let pack = w.pack_of(&read::gather_staged(&w.kv, BOUNDS).unwrap().unwrap().unwrap());
    w.run(Command::Pack(pack));
    let mut gathered = read::gather_small(&w.kv, w.tree.id, w.now, None, BOUNDS).unwrap().unwrap().unwrap();
    // The stripes of the large file are left to compaction.
    gathered.places.retain(|place| place.len == 100);
    gathered.bytes = 200;
    let (before, id) = (w.with_shards(), w.hold());
    let pack = w.pack_of(&gathered);
    assert_eq!((gathered.places.len(), w.run(Command::Pack(pack))), (2, Reply::Packed { moved: 2 }));
    assert!(w.compact(large, 0).is_some());
    assert!(w.retired().is_empty() && before.iter().all(|stripe| w.with_shards().contains(stripe)));
    w.release(id);
    assert_eq!(w.retired().len(), 3);
}

#[test]
fn holds_and_compaction_keep_at_most_twice_the_overwritten_bytes() {
    let mut w = World::new();
    let (file, round) = (w.file(w.tree.root, "f"), u64::from(MIB / 4));
    w.write(file, 0, 4 * MIB);
    w.checked = false;
    for n in 0..16 {
        w.hold();
        w.scatter(file, n * 4096, 64, 4096, 16 * 4096);
        w.compact(file, 0);
        let extra = w.stats().bytes - u64::from(4 * MIB);
        assert!(extra <= 2 * (n + 1) * round, "round {n}: {extra} bytes");
    }
    assert!(w.totals().hold_bytes >= u64::from(4 * MIB), "the first stripe was never left");
}

#[test]
fn small_stripes_are_packed_while_holds_overlap_and_their_old_shards_go_with_the_last_older_hold() {
    let mut w = World::new();
    let [stays, goes, gone] = ["stays", "goes", "gone"].map(|n| {
        let file = w.file(w.tree.root, n);
        (file, w.write(file, 0, 100))
    });
    let (first, second) = (w.hold(), w.hold());
    assert_eq!(read::gather_small_unheld(&w.kv, w.tree.id, w.now, None, BOUNDS).unwrap().unwrap(), None);
    let pack = w.pack_of(&read::gather_small(&w.kv, w.tree.id, w.now, None, BOUNDS).unwrap().unwrap().unwrap());
    let pack_id = pack.stripe.id;
    w.truncate(gone.0, 0);
    assert_eq!(w.run(Command::Pack(pack)), Reply::Packed { moved: 2 });
    assert_eq!((w.map(stays.0)[0].2, w.totals().hold_bytes, w.retired()), (pack_id, 300, vec![]));

    // The old shards remain ordinary shards for repair, reconciliation and the collector.
    let old = read::stripe(&w.kv, stays.1).unwrap().unwrap().unwrap();
    let new = Arc::new(StripeMeta { osds: [OsdId(9)].into_iter().collect(), ..(*old).clone() });
    assert_eq!(w.serve(Command::SwapStripe { old, new: new.clone() }), Reply::Swapped { swapped: true });
    assert_eq!(read::held_in(&w.kv, StripeRange { first: stays.1, count: 1 }).unwrap().unwrap(), [stays.1]);
    assert_eq!(read::stripes_live(&w.kv, &[stays.1]).unwrap().unwrap(), [true]);
    assert_eq!(read::stripe_uses(&w.kv, &[stays.1]).unwrap().unwrap(), [read::StripeUse::Stored(new)]);
    let (lost, _) = read::unreadable(&w.kv, &|stripe| super::unreadable::whole_if(stripe.id == stays.1, stripe), 10).unwrap();
    assert_eq!(lost.iter().map(|lost| &lost.bucket[..]).collect::<Vec<_>>(), [b"(backup holds)"]);

    let keeper = |stripe, now| hold::overdue_keeper(&w.kv, stripe, now).unwrap().map(|hold| hold.id);
    assert_eq!([keeper(stays.1, 0), keeper(stays.1, TimeNs::MAX), keeper(pack_id, TimeNs::MAX)], [None, Some(second), None]);

    let third = w.hold();
    w.truncate(goes.0, 0);
    let pack = w.pack_of(&read::gather_sparse(&w.kv, None, BOUNDS).unwrap().unwrap().unwrap());
    let second_pack = pack.stripe.id;
    assert_eq!(w.run(Command::Pack(pack)), Reply::Packed { moved: 1 });
    w.release(second);
    assert!(w.retired().is_empty());
    w.release(first);
    assert_eq!((w.retired(), w.with_shards()), (vec![stays.1, goes.1, gone.1], vec![pack_id, second_pack]));
    w.release(third);
    assert_eq!((w.map(stays.0)[0].2, w.totals().hold_bytes, w.stats().stripes), (second_pack, 0, 1));
}

#[test]
fn a_clock_jump_counts_against_a_hold_only_after_a_day() {
    let mut w = World::new();
    w.serve(Command::Hold(HoldChange::Begin { keep_ns: 7 * DAY_NS, gives_way: true }));
    let has_expired = |w: &World| hold::holds(&w.kv).unwrap()[0].expires <= read::for_expiry(&w.kv, w.now).unwrap();
    w.now += 365 * DAY_NS;
    w.pass_time(0);
    w.pass_time(DAY_NS / 2);
    assert!(!has_expired(&w));
    w.pass_time(DAY_NS / 2);
    assert!(has_expired(&w));
}

#[test]
fn lost_data_is_traced_to_the_snapshot_or_the_hold_that_keeps_it() {
    let mut w = World::new();
    let file = w.file(w.tree.root, "f");
    w.write(file, 0, MIB);
    let id = w.hold();
    w.write(file, 0, MIB);
    w.serve(Command::Snapshot(SnapshotChange::Create { bucket: w.tree.id, name: "s".into(), scheduled: None }));
    w.truncate(file, 0);
    let (found, _) = read::unreadable(&w.kv, &|stripe| super::unreadable::whole_if(true, stripe), 10).unwrap();
    let found: Vec<_> = found.into_iter().map(|lost| (String::from_utf8(lost.path).unwrap(), lost.bytes)).collect();
    assert_eq!(found, [(id.to_string(), 1 << 20), (".snapshots/s/f".to_string(), 1 << 20)]);
}
