//! Fuzz targets for the decoding and validation of shard messages.

use super::bandwidth::ZEROS;
use super::ranges;
use super::reports::Reports;
use super::stub::verified;
use super::wire::{Answer, Asking, CallReply, Op, ProbeReply, Probed, Report, Request, Sender, Status, Versions};
use crate::ShardFault;
use bytes::Bytes;
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_base::fuzzing::Target;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::cluster::{Term, TokenId};
use holdfast_objstore_proto::parity::{ParityPut, ParitySource};
use holdfast_objstore_proto::queue::{QueueReport, Transfer};
use holdfast_objstore_proto::shard::{Error, FlushToken, Hint, OsdRun, ShardDecode, ShardHead, ShardKey, ShardPull, ShardRanges, Stamp};
use holdfast_objstore_proto::stripe::shard_bytes;
use holdfast_objstore_proto::{BucketId, Code, Codec, OsdId, SessionEpoch, SessionId, StripeId, StripeMeta, StripeRange};
use holdfast_objstore_rpc::Message;
use serde::Serialize;
use std::sync::Arc;

pub const TARGETS: &[Target] =
    &[Target { name: "shard_request", samples: requests, body: request }, Target { name: "shard_reply", samples: replies, body: reply }];

const KEY: ShardKey = ShardKey { stripe: StripeId { incarnation: 1, group: 0, counter: 9 }, shard: 0 };
const BODY: &[u8] = &[7; BLOCK];

fn head() -> ShardHead {
    let (session, epoch) = (SessionId(5), SessionEpoch(1));
    ShardHead { key: KEY, codec: Codec::Replica, code: Code::new(1, 0), stripe_len: 100, digest: 3, session, epoch, hint: Hint::default() }
}

fn wanted_ranges() -> Vec<ShardRanges> {
    vec![ShardRanges { key: KEY, ranges: vec![0..96, 200..4200] }; 2]
}

fn reports() -> Vec<Report> {
    let stripe = Arc::new(StripeMeta { osds: [OsdId(1)].into_iter().collect(), ..StripeMeta::bare(KEY.stripe, 100) });
    vec![Report::Fault { stripe, shard: 0, why: ShardFault::Corrupt }, Report::Superseded(OsdId(1), KEY), Report::Degraded(KEY.stripe)]
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    Message::new(value, Bytes::new()).expect("wire types encode").head.to_vec()
}

fn message(head: &[u8]) -> Message {
    Message::from_parts(Bytes::copy_from_slice(head), Bytes::from_static(BODY))
}

fn requests() -> Vec<Vec<u8>> {
    let (term, range) = (Some(Term { number: 3, leader: 1 }), StripeRange { first: KEY.stripe, count: 8 });
    let stripe = Arc::new(StripeMeta { osds: [OsdId(1)].into_iter().collect(), ..StripeMeta::bare(KEY.stripe, 100) });
    let decode = ShardDecode { stripe, shards: 1, readable: 1, task: 2, shard: 0 };
    let parity = |from| {
        let head = ShardHead { codec: Codec::Gf8Cauchy, code: Code::new(2, 1), ..head().of_shard(2) };
        Op::PutParity(ParityPut { head, crcs: [crc32c(BODY)].into(), from })
    };

    let ops = [
        parity(ParitySource::Data(vec![OsdId(2), OsdId(3)])),
        parity(ParitySource::Encoder(OsdId(2))),
        Op::TakeKept { writer: TokenId(4), head: head() },
        Op::Echo { reply_bytes: 100 },
        Op::Put { head: head(), crcs: [crc32c(BODY)].into(), background: false },
        Op::Flush(vec![FlushToken { key: KEY, digest: 3 }]),
        Op::Get { key: KEY, offset: 0, len: 100 },
        Op::List { after: Some(KEY), limit: 10 },
        Op::Drop(Versions { run: OsdRun { log_id: 4, epoch: 2 }, shards: vec![(KEY, 1)] }),
        Op::Fence(vec![range]),
        Op::Reserve { key: KEY, bytes: BLOCK as u32 },
        Op::Scrub(holdfast_objstore_proto::scrub::ScrubStep::Read(None)),
        Op::Spans { from: KEY.stripe, limit: 10 },
        Op::Fetch { key: KEY, offset: 0, len: 100 },
        Op::GetBlocks { key: KEY, offset: 0, len: BLOCK as u32 },
        Op::GetRanges(wanted_ranges()),
        Op::Decode(decode.clone()),
        Op::Pull(ShardPull { decode, decoder: Some(OsdId(2)), background: false }),
        Op::Retire { range, live: vec![KEY.stripe], stamp: Stamp::default() },
    ];

    let calls = ops.into_iter().map(|op| Request::Call { term, osd: OsdId(1), op });
    let sender = Some(Sender { bucket: BucketId(3), process: 7, may_decline: true, is_source: true });
    calls.map(|call| encode(&(call, false, sender, true))).chain([encode(&Request::Probe { term: None, reports: reports() })]).collect()
}

fn request(bytes: &[u8]) {
    let Ok((request, ..)) = message(bytes).value::<Asking>() else { return };
    let encoded = encode(&request);
    assert_eq!(message(&encoded).value::<Request>().map(|again| encode(&again)), Ok(encoded));
    match request {
        Request::Probe { reports, .. } => Reports::default().add(reports),
        Request::Call { op, .. } => match (op.validate(&message(bytes)), &op) {
            (Ok(()), Op::Put { crcs, .. }) => assert_eq!(crcs[..], [crc32c(BODY)]),
            (Ok(()), Op::PutParity(put)) => check_parity(put),
            (Ok(()), Op::Echo { reply_bytes }) => assert!(*reply_bytes as usize <= ZEROS.len()),
            (Ok(()), Op::GetRanges(wanted)) => {
                assert!(wanted.iter().map(ShardRanges::bytes).sum::<usize>() <= ranges::RANGE_SPAN_BYTES_MAX as usize);
            }
            _ => {}
        },
    }
}

/// What the encoder relies on. The codec panics at any other shape.
fn check_parity(ParityPut { head, crcs, from }: &ParityPut) {
    let (code, bytes) = (head.code, shard_bytes(head.code, head.stripe_len));
    assert!(code.to_string().parse() == Ok(code) && (usize::from(code.k)..code.n()).contains(&usize::from(head.key.shard)));
    assert_eq!((shard_bytes(code, u32::from(code.k) * bytes), crcs.len() * BLOCK), (bytes, bytes as usize));
    assert!(!matches!(from, ParitySource::Data(homes) if homes.len() != usize::from(code.k)));
}

fn replies() -> Vec<Vec<u8>> {
    let results = [
        Ok(Answer::Data { head: head(), crc: crc32c(BODY) }),
        Ok(Answer::Blocks { head: head(), crcs: vec![crc32c(BODY)] }),
        Ok(Answer::Ranges { heads: vec![None, Some(head())], crc: crc32c(BODY) }),
        Ok(Answer::Keys(vec![KEY])),
        Ok(Answer::Durable),
        Err(Error::Full { osd: OsdId(1) }),
    ];
    let reply = |result| CallReply { status: Status::default(), result, sure: 9, is_crowded: true, saved: 7 };
    let probe = ProbeReply { osds: vec![(OsdId(1), Status::default())], reports: reports() };
    let queues = vec![(OsdId(1), QueueReport { bulk_ms: 40, ..QueueReport::default() })];
    let probed: Probed = (probe, Default::default(), Default::default(), Default::default(), queues, vec![7]);
    results.into_iter().map(|result| encode(&reply(result))).chain([encode(&probed)]).collect()
}

fn reply(bytes: &[u8]) {
    if let Ok((CallReply { result: Ok(Answer::Ranges { heads, .. }), .. }, reply)) = verified(message(bytes)) {
        for read in ranges::decode(&wanted_ranges(), heads, reply.body).into_iter().flatten().flatten() {
            assert_eq!((read.head.key, &read.data[..]), (KEY, BODY));
        }
    }
    if let Ok((CallReply { result: Ok(Answer::Data { crc, .. }), .. }, _)) = verified(message(bytes)) {
        assert_eq!(crc, crc32c(BODY));
    }
    if let Ok((probe, .., queues, _)) = message(bytes).value::<Probed>() {
        Reports::default().add(probe.reports);
        for (_, queue) in queues {
            assert!(queue.time_for(Transfer { bytes: 1 << 20, is_put: true, is_background: false }) >= queue.time_for(Transfer::default()));
        }
    }
}
