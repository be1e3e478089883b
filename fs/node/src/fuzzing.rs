//! The messages of `Service::Cluster`, for fuzzing.

use crate::history::Run;
use crate::wire::{Call, Reply, Request, Response, Testimony};
use crate::{ClusterStatus, History, Join, Member, find_node, founding_map, osd_locations};
use bytes::Bytes;
use holdfast_meta_manager::{self as manager, Heartbeat, OsdReport};
use holdfast_objstore_base::fuzzing::Target;
use holdfast_objstore_proto::cluster::{Roles, TokenId};
use holdfast_objstore_proto::{Code, DeviceId, OsdId, sentences};
use holdfast_objstore_rpc::Message;
use serde::Serialize;

pub const TARGETS: &[Target] = &[Target { name: "cluster_message", samples, body }];

const RUN: Run = Run { incarnation: 1, first: 5, id: 7, last: 9 };

fn encode(value: &impl Serialize) -> Message {
    Message::new(value, Bytes::new()).expect("every message encodes")
}

fn samples() -> Vec<Vec<u8>> {
    let member = Member { host: "a".into(), address: "a:7400".into(), roles: Roles { meta: true, osd: true } };
    let map = founding_map(&member, Code::new(1, 0), &[(OsdId(0), DeviceId(1), false)], 1).expect("a valid founder");
    let join = Join { token: TokenId(1), hash: [1; 32], key: [2; 32], member, osds: 2 };
    let report = OsdReport { path: "/d/osd.0".into(), failure: Some("EIO".into()), ..OsdReport::default() };
    let heartbeat = Heartbeat { osds: vec![report], replica_failure: Some("the disk of /d has failed".into()), ..Heartbeat::default() };
    let messages = [
        encode(&Request { known: map.version, call: Call::Manager(manager::Request::Join(join)) }),
        Request { known: map.version, call: Call::Heartbeat(heartbeat) }.encode(Bytes::new()).expect("every message encodes"),
        encode(&Request { known: map.version, call: Call::LevelStep { step: crate::LevelStep::Announce, level: 3 } }),
        encode(&Response { leads: None, map: Some(map.into()), reply: Ok(Reply::Done) }),
        encode(&Request { known: Default::default(), call: Call::History(Testimony::Store(History::of(RUN))) }),
    ];
    messages.iter().map(|message| message.head.to_vec()).chain([History::of(RUN).encode().to_vec()]).collect()
}

fn body(bytes: &[u8]) {
    let message = Message::from_parts(Bytes::copy_from_slice(bytes), Bytes::new());

    if let Some(level) = crate::wire::decode_level(bytes) {
        assert!(bytes.starts_with(&crate::wire::encode_level(level)));
    }
    if let Some(topology) = crate::wire::decode_topology(bytes) {
        let zones = topology.zone_ids();
        assert!(topology.zones.iter().all(|(host, name)| topology.zones[&zones.of(*host)] == *name));
    }

    let sent = match message.value() {
        Ok(Request { call: Call::History(Testimony::Show(history) | Testimony::Store(history)), .. }) => Some(history),
        _ => History::decode(bytes),
    };
    if let Some(mut history) = sent {
        History::of(RUN).judge(RUN, &history);
        history.merge(&History::of(RUN));
        assert_eq!(History::decode(&history.encode()), Some(history));
    }

    if let Ok(request) = message.value::<Request>() {
        let encoded = encode(&request);
        assert_eq!(encode(&encoded.value::<Request>().expect("an encoded request decodes")), encoded);
    }
    if let Ok(Request { call: Call::Heartbeat(heartbeat), .. }) = Request::decode(&message) {
        assert_eq!(heartbeat.facts().osds.len(), heartbeat.osds.len());
    }

    if let Ok(text) = str::from_utf8(bytes) {
        assert!(text.starts_with(sentences::mechanism(text).0));
    }

    if let Ok(Response { map: Some(map), .. }) = Response::decode(&message)
        && map.validate().is_ok()
    {
        assert_eq!(ClusterStatus::without_leader(&map, &Default::default(), &Default::default()).osds.len(), osd_locations(&map).len());
        assert!(find_node(&map, "a").ok().is_none_or(|id| map.nodes.contains_key(&id)));
    }
}
