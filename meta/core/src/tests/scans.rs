//! The summaries of spans. After each command, `check` compares them with the records.

use super::world::World;
use crate::{read, span_summaries};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{Command, MetaError, Reply};
use holdfast_objstore_proto::scan::{ScanResult, SpanSummary, first_of, stripe_digest};
use holdfast_objstore_proto::{InodeId, OsdId, StripeId, StripeMeta};
use std::sync::Arc;

/// Four files with one stripe each.
fn files(w: &mut World) -> [InodeId; 4] {
    ["a", "b", "c", "d"].map(|name| {
        let file = w.file(w.tree.root, name);
        w.write(file, 0, 1 << 20);
        file
    })
}

fn records(w: &World) -> Vec<Arc<StripeMeta>> {
    read::stripes(&w.kv, None, 100).unwrap().unwrap()
}

/// The first stripe is the witness.
fn scanned(w: &World) -> SpanSummary {
    let records = records(w);
    let (id, digest) = (records[0].id, records.iter().map(|stripe| stripe_digest(stripe)).fold(0, u64::wrapping_add));
    SpanSummary { first: first_of(id), layout: 1, digest, stripes: records.len() as u32, tolerance: None, witnesses: [id; 2] }
}

fn record(w: &mut World, summary: SpanSummary) -> Reply {
    w.serve(Command::RecordScan(Box::new(ScanResult::Span(summary))))
}

fn stored(w: &World) -> Option<SpanSummary> {
    span_summaries(&w.kv, StripeId::default(), 9).unwrap().pop()
}

#[test]
fn a_summary_survives_deletions_but_no_other_change_of_its_span() {
    let mut w = World::new();
    let [witness, deleted, shortened, _] = files(&mut w);
    let summary = scanned(&w);
    record(&mut w, summary);

    w.truncate(shortened, 4096);
    w.truncate(deleted, 0);
    w.reap_all(16);
    assert_eq!((stored(&w), scanned(&w).stripes), (Some(scanned(&w)), 3));

    let old = records(&w).pop().unwrap();
    let new = Arc::new(StripeMeta { osds: [OsdId(4)].into_iter().collect(), ..(*old).clone() });
    let changes: [&dyn Fn(&mut World); 3] =
        [&|w| _ = w.write(deleted, 0, 1 << 20), &|w| _ = w.serve(Command::SwapStripe { old: old.clone(), new: new.clone() }), &|w| {
            _ = (w.truncate(witness, 0), w.reap_all(16))
        }];

    for change in changes {
        let summary = scanned(&w);
        record(&mut w, summary);
        assert_eq!(stored(&w), Some(summary));

        change(&mut w);
        assert_eq!(stored(&w), None);
        record(&mut w, summary);
        assert_eq!(stored(&w), None, "the scan read the span before the change");
    }
}

#[test]
fn a_summary_needs_level_3_and_the_service() {
    let mut w = World::at_level(FormatLevel::V2);
    files(&mut w);
    let summary = scanned(&w);
    assert_eq!(record(&mut w, summary), Reply::Error(MetaError::NeedsUpgrade));
    w.fails(Command::RecordScan(Box::new(ScanResult::Span(summary))), MetaError::NotPermitted);
    assert_eq!(stored(&w), None);
}

#[test]
fn a_listed_span_is_scanned_without_its_bare_records_until_it_gets_another_stripe() {
    let mut w = World::new();
    let file = w.file(w.tree.root, "f");
    let bare = Vec::from_iter((0..5).map(|n| w.write_inline(file, n * 8192, 100)));
    let scan = |w: &World| {
        let next = |after: Option<StripeId>| read::stripes_with_buckets(&w.kv, after, 1).unwrap().pop().map(|(stripe, _)| stripe.id);
        Vec::from_iter(std::iter::successors(next(None), |id| next(Some(*id))))
    };
    let list = |w: &mut World| w.serve(Command::RecordScan(Box::new(ScanResult::Sharded(first_of(bare[0])))));
    list(&mut w);
    assert_eq!(read::stripes_with_buckets(&w.kv, None, 9).unwrap().len(), 1);
    let sharded = [w.write(file, 1 << 20, 1 << 20), w.write(file, 2 << 20, 1 << 20)];
    assert_eq!(scan(&w), [&bare[..], &sharded].concat());
    list(&mut w);
    let old = records(&w).pop().unwrap();
    w.serve(Command::SwapStripe { new: Arc::new(StripeMeta { osds: [OsdId(4)].into_iter().collect(), ..(*old).clone() }), old });
    assert_eq!(scan(&w), sharded, "a move keeps the list");
    w.truncate(file, 0);
    w.reap_all(16);
    assert_eq!(crate::state::kv::rows(&w.kv, &[crate::state::keys::SHARDED], &[crate::state::keys::SHARDED + 1], 1).unwrap().len(), 0);
    assert_eq!(list(&mut World::at_level(FormatLevel::V4)), Reply::Error(MetaError::NeedsUpgrade));
}
