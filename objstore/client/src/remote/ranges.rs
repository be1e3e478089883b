//! Both ends of `GetRanges`. The node verifies each shard as for a `Get`, and one checksum covers the body of the reply.

use super::wire::{Answer, ITEMS_MAX};
use bytes::Bytes;
use futures::future::join_all;
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_proto::shard::{ShardHead, ShardRanges, ShardRead, ShardService};

/// The device reads of one message, and their bytes. They bound the node's memory for it.
pub(crate) const RANGE_SHARDS_MAX: usize = 64;
pub(crate) const RANGE_SPAN_BYTES_MAX: u32 = 1 << 20;

pub(super) fn validate(wanted: &[ShardRanges]) -> Result<(), &'static str> {
    let is_ordered = |shard: &ShardRanges| {
        let ranges = &shard.ranges;
        !ranges.is_empty() && ranges.iter().all(|range| !range.is_empty()) && ranges.windows(2).all(|pair| pair[0].end <= pair[1].start)
    };
    if !wanted.iter().all(is_ordered) {
        return Err("the ranges of a shard are empty or out of order");
    }

    let ranges: usize = wanted.iter().map(|shard| shard.ranges.len()).sum();
    let span_bytes: u64 = wanted.iter().map(|shard| shard.span().len() as u64).sum();
    if wanted.len() > RANGE_SHARDS_MAX || ranges > ITEMS_MAX || span_bytes > RANGE_SPAN_BYTES_MAX.into() {
        return Err("the ranges are too many or too long");
    }
    Ok(())
}

/// The span of each shard, or `None` after any error.
pub(super) async fn read_spans(osd: &dyn ShardService, wanted: &[ShardRanges]) -> Vec<Option<ShardRead>> {
    let reads = Vec::from_iter(wanted.iter().map(|shard| osd.get(shard.key, shard.span().start, shard.span().len() as u32)));
    join_all(reads).await.into_iter().map(Result::ok).collect()
}

/// `spans` comes from [`read_spans`].
pub(super) fn encode(wanted: &[ShardRanges], spans: Vec<Option<ShardRead>>) -> (Answer, Bytes) {
    let mut body = Vec::with_capacity(wanted.iter().map(ShardRanges::bytes).sum());
    let mut heads = Vec::with_capacity(wanted.len());
    for (shard, read) in wanted.iter().zip(spans) {
        let span = shard.span();
        let read = read.filter(|read| read.data.len() == span.len());
        if let Some(read) = &read {
            for range in &shard.ranges {
                body.extend_from_slice(&read.data[(range.start - span.start) as usize..][..range.len()]);
            }
        }
        heads.push(read.map(|read| read.head));
    }

    (Answer::Ranges { heads, crc: crc32c(&body) }, body.into())
}

/// `None` if the reply does not match the request.
pub(super) fn decode(wanted: &[ShardRanges], heads: Vec<Option<ShardHead>>, mut body: Bytes) -> Option<Vec<Option<ShardRead>>> {
    let answered = || wanted.iter().zip(&heads).filter_map(|(shard, head)| Some((shard, head.as_ref()?)));
    let bytes: usize = answered().map(|(shard, _)| shard.bytes()).sum();
    if heads.len() != wanted.len() || bytes != body.len() || answered().any(|(shard, head)| head.key != shard.key) {
        return None;
    }

    Some(wanted.iter().zip(heads).map(|(shard, head)| head.map(|head| ShardRead { head, data: body.split_to(shard.bytes()) })).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::shard::{Hint, ShardKey};
    use holdfast_objstore_proto::{Code, Codec, SessionEpoch, SessionId, StripeId};

    fn shard(shard: u8, ranges: &[(u32, u32)]) -> ShardRanges {
        ShardRanges {
            key: ShardKey { stripe: StripeId::default(), shard },
            ranges: ranges.iter().map(|(start, end)| *start..*end).collect(),
        }
    }

    fn span_of(shard: &ShardRanges) -> ShardRead {
        let (key, session, epoch) = (shard.key, SessionId(5), SessionEpoch(1));
        let head = ShardHead {
            key,
            codec: Codec::Replica,
            code: Code::new(1, 0),
            stripe_len: 99,
            digest: 3,
            session,
            epoch,
            hint: Hint::default(),
        };
        ShardRead { head, data: shard.span().map(|at| at as u8).collect() }
    }

    #[test]
    fn a_reply_has_only_the_wanted_bytes_and_must_match_its_request() {
        let wanted = [shard(0, &[(1, 3), (7, 8)]), shard(1, &[(0, 9)]), shard(2, &[(20, 22)])];
        let (Answer::Ranges { heads, .. }, body) = encode(&wanted, vec![Some(span_of(&wanted[0])), None, Some(span_of(&wanted[2]))]) else {
            panic!("another answer")
        };

        let reads = decode(&wanted, heads.clone(), body.clone()).unwrap();
        let data = Vec::from_iter(reads.into_iter().map(|read| read.map(|read| read.data.to_vec())));
        assert_eq!(data, [Some(vec![1, 2, 7]), None, Some(vec![20, 21])]);

        assert!(decode(&wanted, heads.clone(), body.slice(1..)).is_none());
        assert!(decode(&wanted, heads.iter().rev().copied().collect(), body.clone()).is_none());
        assert!(decode(&wanted, heads[..1].to_vec(), body.slice(..3)).is_none());
    }

    #[test]
    fn a_request_is_ordered_and_bounded() {
        assert!(validate(&vec![shard(0, &[(0, 1), (1, 5)]); RANGE_SHARDS_MAX]).is_ok());
        assert!(validate(&vec![shard(0, &[(0, 1)]); RANGE_SHARDS_MAX + 1]).is_err());
        for ranges in [&[][..], &[(4, 4)], &[(5, 9), (0, 1)], &[(0, 5), (4, 6)], &[(0, 1), (RANGE_SPAN_BYTES_MAX, u32::MAX)]] {
            assert!(validate(&[shard(0, ranges)]).is_err(), "{ranges:?}");
        }
    }
}
