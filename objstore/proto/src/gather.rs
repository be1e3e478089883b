//! Reads many stripe ranges with few requests.
//!
//! A fragmented file maps to many short ranges of one base stripe, separated by the bytes that were overwritten. Reading across
//! those gaps is cheaper than one request per range. The mount and the compactor both read this way.

use crate::StripeMeta;
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::buf::AlignedBuf;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// The longest unwanted gap that one request reads across.
const GAP_BYTES_MAX: u32 = 64 << 10;
/// Unwanted bytes per call. The results keep them in memory.
const PADDING_BYTES_MAX: u32 = 4 << 20;

/// A byte range of a stripe's data.
pub type StripeSlice<'a> = (&'a Arc<StripeMeta>, Range<u32>);

/// One request, and the positions in the sorted order of the ranges that it covers.
struct Request<'a> {
    stripe: &'a Arc<StripeMeta>,
    bytes: Range<u32>,
    covers: Range<usize>,
}

/// Reads `wanted` through `read`, with at most `depth` requests in flight. Returns one result per range, in the order given.
///
/// When a merged request fails, its ranges are read one by one, so damage in a gap fails no range.
pub async fn gather<'a, E, F>(
    wanted: &[StripeSlice<'a>],
    depth: usize,
    read: impl Fn(&'a Arc<StripeMeta>, Range<u32>) -> F,
) -> Vec<Result<Vec<Bytes>, E>>
where
    F: Future<Output = Result<Vec<Bytes>, E>>,
{
    let mut order: Vec<usize> = (0..wanted.len()).collect();
    order.sort_by_key(|&i| (wanted[i].0.id, wanted[i].1.start));
    let single = |at: usize| Request { stripe: wanted[order[at]].0, bytes: wanted[order[at]].1.clone(), covers: at..at + 1 };
    let mut queued = merge((0..order.len()).map(single));
    queued.reverse();

    let mut results: Vec<_> = wanted.iter().map(|_| Ok(Vec::new())).collect();
    let mut in_flight = FuturesUnordered::new();
    loop {
        while in_flight.len() < depth.max(1)
            && let Some(request) = queued.pop()
        {
            let reading = read(request.stripe, request.bytes.clone());
            in_flight.push(async move { (request, reading.await) });
        }
        let Some((request, result)) = in_flight.next().await else { return results };
        match result {
            result if request.covers.len() == 1 => results[order[request.covers.start]] = result,
            Ok(data) => {
                for &i in &order[request.covers] {
                    let range = &wanted[i].1;
                    results[i] = Ok(slice(&data, (range.start - request.bytes.start) as usize, range.len()));
                }
            }
            Err(_) => queued.extend(request.covers.map(single)),
        }
    }
}

/// A range of an existing stripe, and its offset in a new one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub from: Arc<StripeMeta>,
    pub bytes: Range<u32>,
    pub at: u32,
}

impl Part {
    pub fn end(&self) -> u32 {
        self.at.saturating_add(self.bytes.len() as u32)
    }
}

/// Reads `parts`, which are in order, into one buffer with zeroes between them. The error lists the positions of the unreadable parts.
pub async fn assemble<'a, E, F>(parts: &'a [Part], read: impl Fn(&'a Arc<StripeMeta>, Range<u32>) -> F) -> Result<Bytes, Vec<usize>>
where
    F: Future<Output = Result<Vec<Bytes>, E>>,
{
    /// About this much is in memory beside the buffer.
    const BATCH_BYTES: u32 = 4 << 20;
    const DEPTH: usize = 8;
    /// A batch of this many parts has short ones, and the device's latency sets its speed.
    const DEPTH_OF_SHORT_PARTS: usize = 64;
    let mut buffer = AlignedBuf::zeroed(parts.last().map_or(0, Part::end) as usize);
    let (mut unreadable, mut done) = (Vec::new(), 0);

    while let Some(first) = parts.get(done) {
        let wanted: Vec<_> =
            parts[done..].iter().take_while(|part| part.at - first.at < BATCH_BYTES).map(|part| (&part.from, part.bytes.clone())).collect();
        let depth = if wanted.len() >= DEPTH_OF_SHORT_PARTS { DEPTH_OF_SHORT_PARTS } else { DEPTH };

        for result in gather(&wanted, depth, &read).await {
            unreadable.extend(result.is_err().then_some(done));
            let mut at = parts[done].at as usize;
            for piece in result.unwrap_or_default() {
                buffer[at..at + piece.len()].copy_from_slice(&piece);
                at += piece.len();
            }
            done += 1;
        }
    }

    if unreadable.is_empty() { Ok(buffer.freeze()) } else { Err(unreadable) }
}

fn merge<'a>(sorted: impl Iterator<Item = Request<'a>>) -> Vec<Request<'a>> {
    let mut merged: Vec<Request<'a>> = Vec::new();
    let mut padding_left = PADDING_BYTES_MAX;
    for next in sorted {
        if let Some(last) = merged.last_mut().filter(|last| last.stripe == next.stripe) {
            let gap = next.bytes.start.saturating_sub(last.bytes.end);
            if gap <= GAP_BYTES_MAX.min(padding_left) {
                padding_left -= gap;
                last.bytes.end = last.bytes.end.max(next.bytes.end);
                last.covers.end = next.covers.end;
                continue;
            }
        }
        merged.push(next);
    }
    merged
}

/// `len` bytes after the first `skip` bytes of the concatenated buffers.
pub fn slice(buffers: &[Bytes], mut skip: usize, mut len: usize) -> Vec<Bytes> {
    let mut out = Vec::with_capacity(1);
    for buffer in buffers {
        let start = skip.min(buffer.len());
        let taken = len.min(buffer.len() - start);
        if taken > 0 {
            out.push(buffer.slice(start..start + taken));
        }
        skip -= start;
        len -= taken;
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StripeId;
    use futures::FutureExt;
    use std::cell::Cell;

    fn stripe(counter: u64) -> Arc<StripeMeta> {
        Arc::new(StripeMeta::bare(StripeId { counter, ..StripeId::default() }, 4 << 20))
    }

    fn content(stripe: &StripeMeta, range: Range<u32>) -> Vec<u8> {
        range.map(|at| (at % 251) as u8 ^ stripe.id.counter as u8).collect()
    }

    /// Returns which ranges were read, and the number of requests. A request fails if it includes the byte `damaged`.
    fn run(wanted: &[StripeSlice], damaged: u32) -> (Vec<bool>, usize) {
        let requests = Cell::new(0);
        let results = gather(wanted, 2, |stripe, range| {
            requests.set(requests.get() + 1);
            let data = content(stripe, range.clone()).chunks(7).map(Bytes::copy_from_slice).collect();
            std::future::ready(if range.contains(&damaged) { Err(()) } else { Ok(data) })
        });
        let results = results.now_or_never().unwrap();
        for ((stripe, range), result) in wanted.iter().zip(&results) {
            assert!(result.iter().all(|data| data.concat() == content(stripe, range.clone())));
        }
        (results.iter().map(Result::is_ok).collect(), requests.get())
    }

    #[test]
    fn nearby_ranges_of_one_stripe_share_a_request() {
        let (a, b) = (stripe(1), stripe(2));
        let wanted = [(&a, 500..600), (&b, 0..10), (&a, 3..100), (&a, 20..30), (&a, 1_000_000..1_000_050)];
        assert_eq!(run(&wanted, u32::MAX), (vec![true; 5], 3));
    }

    #[test]
    fn damage_fails_only_the_range_that_contains_it() {
        let a = stripe(1);
        let wanted = [(&a, 0..100), (&a, 200..300)];
        assert_eq!(run(&wanted, 150).0, [true, true]);
        assert_eq!(run(&wanted, 250).0, [true, false]);
    }
}
