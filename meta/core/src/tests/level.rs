//! The format level and the command that raises it.

use super::world::World;
use crate::state::keys;
use crate::{MemKv, SERVICE_EPOCH, SERVICE_SESSION, apply, format_level, initialise};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{Command, MetaError, Reply, Request};

#[test]
fn a_log_replayed_from_its_start_begins_at_level_1() {
    let mut kv = MemKv::default();
    initialise(&mut kv).unwrap();
    assert_eq!(kv.0[&keys::header()], b"HFMS\0\0\0\x01"[..]);
}

#[test]
fn only_the_service_raises_the_level_and_nothing_lowers_it() {
    let mut w = World::at_level(FormatLevel::V1);
    w.fails(Command::RaiseFormatLevel { level: 2 }, MetaError::NotPermitted);
    assert_eq!(format_level(&w.kv).unwrap(), FormatLevel::V1);
    for level in [2, 2, 1, 0] {
        assert_eq!(w.serve(Command::RaiseFormatLevel { level }), Reply::Done);
        initialise(&mut w.kv).unwrap();
        assert_eq!(format_level(&w.kv).unwrap(), FormatLevel::V2);
    }
}

#[test]
fn an_unknown_level_stops_the_replica_and_changes_nothing() {
    let mut w = World::new();
    let before = w.kv.clone();
    let command = Command::RaiseFormatLevel { level: FormatLevel::NEWEST.0 + 1 };
    let request = Request { session: SERVICE_SESSION, epoch: SERVICE_EPOCH, seq: 0, acked: 0, command, callers: None };
    assert!(apply(&mut w.kv, w.index + 1, w.now, &request).is_err());
    assert_eq!(w.kv, before);
}

#[test]
fn a_change_time_follows_a_corrected_clock_from_level_3() {
    const YEAR_NS: i64 = 365 * 86_400 * 1_000_000_000;
    for (level, follows) in [(FormatLevel::V2, false), (FormatLevel::V3, true)] {
        let mut w = World::at_level(level);
        let root = w.tree.root;
        w.now += YEAR_NS;
        w.file(root, "ahead");
        w.now -= YEAR_NS;
        w.file(root, "corrected");
        let attr = w.attr(root);
        assert_eq!((attr.mtime <= w.now, attr.ctime <= w.now), (true, follows));
    }
}

#[test]
fn stripes_of_more_than_32_shards_need_level_3() {
    use holdfast_objstore_proto::meta::{Owner, Shape};
    use holdfast_objstore_proto::{Code, Codec, OsdId};
    for (level, k, accepted) in
        [(FormatLevel::V2, 36, false), (FormatLevel::V3, 36, true), (FormatLevel::V3, 60, true), (FormatLevel::V3, 61, false)]
    {
        let (mut w, code) = (World::at_level(level), Code::new(k, 4));
        let create = Command::CreateBucket { name: "wide".into(), shape: Shape::Tree, code, owner: Owner { uid: 0, gid: 0 }, mode: 0o755 };
        assert_eq!(matches!(w.run(create), Reply::Bucket(_)), accepted);
        let file = w.file(w.tree.root, "file");
        let mut publish = w.publish(file, &[(0, 1 << 20)]);
        let stripe = std::sync::Arc::make_mut(&mut publish.stripes[0]);
        (stripe.code, stripe.codec, stripe.missing) = (code, Codec::for_code(code), 1 << k);
        stripe.osds = (0..code.n() as u16).map(OsdId).collect();
        let stripes = publish.stripes.clone();
        assert_eq!(matches!(w.run(Command::Publish(publish)), Reply::Attr(_)), accepted);
        assert_eq!(crate::read::missing(&w.kv, None, 9).unwrap().unwrap() == stripes, accepted);
    }
}

#[test]
fn the_repair_share_is_a_percentage_and_needs_level_3() {
    for (level, percent, stored) in
        [(FormatLevel::V2, 50, None), (FormatLevel::V3, 0, None), (FormatLevel::V3, 101, None), (FormatLevel::V3, 50, Some(50))]
    {
        let mut w = World::at_level(level);
        assert_eq!(w.serve(Command::SetRepairShare(percent)) == Reply::Done, stored.is_some());
        assert_eq!(crate::repair_share(&w.kv).unwrap(), stored);
    }
}
