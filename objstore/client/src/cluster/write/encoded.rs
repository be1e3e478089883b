//! A stripe's data made into shards with their checksums.
//!
//! What always holds: a shard that lies within one block-aligned piece of data is never copied; parity is computed
//! straight from the caller's buffer; every block is checksummed once, and copies of a shard share bytes and checksums.
//! What it leaves out: where the shards go.

use crate::Metrics;
use bytes::Bytes;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::checksum::block_crcs_in;
use holdfast_objstore_base::exec::{self, STEP_BYTES};
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_ec as ec;
use holdfast_objstore_proto::gather::slice;
use holdfast_objstore_proto::stripe::{STRIPE_BYTES_MAX, shard_bytes};
use holdfast_objstore_proto::{Code, Codec};
use smallvec::SmallVec;
use std::sync::Arc;

/// Bytes of each shard coded and checksummed at a time: that of all shards of common codes fits the second-level cache.
const COLUMN: usize = 64 << 10;

pub(crate) struct Encoded {
    pub code: Code,
    pub codec: Codec,
    /// Data bytes.
    pub len: u32,
    pub digest: u64,
    /// `code.n()` shards of whole blocks with their block checksums.
    pub shards: SmallVec<(Bytes, Arc<[u32]>), 6>,
}

/// The thread also feeds the devices, so it yields after this much work on a large stripe. Small requests shorten the turns.
const TURN_BYTES: usize = 2 << 20;

struct Turns {
    is_large: bool,
    bytes: usize,
    is_bulk: bool,
    step_bytes_left: usize,
}

impl Turns {
    async fn spend(&mut self, bytes: usize) {
        if self.is_bulk && self.step_bytes_left < bytes {
            self.step_bytes_left = STEP_BYTES;
            exec::bulk_step().await;
        }
        self.step_bytes_left = self.step_bytes_left.saturating_sub(bytes);

        self.bytes += bytes;
        if self.is_large && self.bytes >= TURN_BYTES {
            self.bytes = 0;
            tokio::task::yield_now().await;
        }
    }
}

/// Cuts `data` (`len` bytes in all) into shards of `code`.
pub(crate) async fn encode(code: Code, data: &[Bytes], len: u32, metrics: &Metrics) -> Encoded {
    let codec = Codec::for_code(code);
    let bytes = shard_bytes(code, len) as usize;
    let mut turns = Turns { is_large: len > STRIPE_BYTES_MAX, bytes: 0, is_bulk: len as usize >= STEP_BYTES, step_bytes_left: 0 };
    let data = split(data, len as usize, code.k as usize, bytes, metrics, &mut turns).await;
    let shards: SmallVec<(Bytes, Arc<[u32]>), 6> = match codec {
        Codec::Replica => {
            let copy = data.into_iter().next().expect("k is 1");
            turns.spend(copy.len()).await;
            let crcs: Arc<[u32]> = block_crcs_in(&copy, 0..copy.len()).collect();
            (0..code.n()).map(|_| (copy.clone(), crcs.clone())).collect()
        }
        _ => code_shards(codec, code, data, bytes, metrics, &mut turns).await,
    };
    let digest = {
        let tables: SmallVec<&[u32], 16> = shards.iter().map(|(_, crcs)| &crcs[..]).collect();
        ec::digest(&tables)
    };
    Encoded { code, codec, len, digest, shards }
}

/// The k data shards of `bytes` each.
async fn split(data: &[Bytes], len: usize, k: usize, bytes: usize, metrics: &Metrics, turns: &mut Turns) -> SmallVec<Bytes, 16> {
    debug_assert_eq!(len, data.iter().map(Bytes::len).sum::<usize>());
    let mut zeroes: Option<Bytes> = None;
    let mut shards = SmallVec::new();
    for i in 0..k {
        let shard = match &slice(data, i * bytes, bytes)[..] {
            [] => zeroes.get_or_insert_with(|| AlignedBuf::zeroed(bytes).freeze()).clone(),
            [whole] if whole.len() == bytes && (whole.as_ptr() as usize).is_multiple_of(BLOCK) => whole.clone(),
            pieces => {
                let (mut joined, mut at) = (AlignedBuf::for_overwrite(bytes), 0);
                for piece in Vec::from_iter(pieces.iter().flat_map(|piece| piece.chunks(STEP_BYTES))) {
                    joined[at..at + piece.len()].copy_from_slice(piece);
                    at += piece.len();
                    turns.spend(piece.len()).await;
                }
                joined[at..].fill(0);
                metrics.copied_bytes.inc_by(at as u64);
                joined.freeze()
            }
        };
        shards.push(shard);
    }
    shards
}

/// Adds parity, and checksums all shards while they are in the processor's cache.
async fn code_shards(
    codec: Codec,
    code: Code,
    data: SmallVec<Bytes, 16>,
    bytes: usize,
    metrics: &Metrics,
    turns: &mut Turns,
) -> SmallVec<(Bytes, Arc<[u32]>), 6> {
    let (k, m) = (code.k as usize, code.m as usize);
    // A buffer for each shard has the size of the data's buffers, so that they can be reused for each other.
    let mut parity: SmallVec<AlignedBuf, 4> = (0..m).map(|_| AlignedBuf::for_overwrite(bytes)).collect();
    let mut tables: SmallVec<Vec<u32>, 16> = (0..code.n()).map(|_| Vec::with_capacity(bytes / BLOCK)).collect();
    // The wide codec has a cost per call that outweighs the cache.
    let step = if codec == Codec::Gf8Cauchy { COLUMN } else { bytes };
    for start in (0..bytes).step_by(step) {
        turns.spend(k * step).await;
        let column = start..(start + step).min(bytes);
        let from: SmallVec<&[u8], 16> = data.iter().map(|d| &d[column.clone()]).collect();
        for (table, shard) in tables.iter_mut().zip(&data) {
            table.extend(block_crcs_in(shard, column.clone()));
        }
        if m == 0 {
            continue;
        }
        let mut to: SmallVec<&mut [u8], 8> = parity.iter_mut().map(|p| &mut p[column.clone()]).collect();
        ec::encode(codec, code, &from, &mut to);
        drop(to);
        for (table, shard) in tables[k..].iter_mut().zip(&parity) {
            table.extend(block_crcs_in(shard, column.clone()));
        }
    }
    metrics.parity_bytes.inc_by((m * bytes) as u64);
    let parity = parity.into_iter().map(AlignedBuf::freeze);
    data.into_iter().chain(parity).zip(tables).map(|(shard, table)| (shard, table.into())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::buf::is_aligned;
    use holdfast_objstore_base::checksum::block_crcs;

    fn encode(code: Code, data: &[Bytes], len: u32, metrics: &Metrics) -> Encoded {
        futures::FutureExt::now_or_never(super::encode(code, data, len, metrics)).expect("a small stripe never yields")
    }

    fn noise(len: usize) -> AlignedBuf {
        let mut buf = AlignedBuf::zeroed(len);
        let mut x = len as u64 | 1;
        for b in buf.iter_mut() {
            x = x.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            *b = (x >> 33) as u8;
        }
        buf
    }

    #[test]
    fn an_aligned_piece_is_cut_without_a_copy() {
        let metrics = Metrics::default();
        let data = noise(4 << 20).freeze();
        let e = encode(Code::new(4, 2), std::slice::from_ref(&data), 4 << 20, &metrics);
        for i in 0..4 {
            assert_eq!(e.shards[i].0.as_ptr(), data[i << 20..].as_ptr());
        }
        assert_eq!((metrics.copied_bytes(), metrics.parity_bytes()), (0, 2 << 20));
        let copies = encode(Code::new(1, 2), &[data.slice(..8192)], 8192, &metrics);
        assert!(copies.shards.iter().all(|s| s.0.as_ptr() == data.as_ptr()));
        assert_eq!(metrics.copied_bytes(), 0);
    }

    #[test]
    fn however_the_data_comes_the_shards_are_the_same() {
        for code in [Code::new(1, 0), Code::new(1, 2), Code::new(4, 2), Code::new(5, 0), Code::new(8, 3), Code::new(16, 4)] {
            for len in [1usize, 4095, 4096, 5000, 65_537, 300_001] {
                let data = noise(len).freeze();
                let metrics = Metrics::default();
                let whole = encode(code, std::slice::from_ref(&data), len as u32, &metrics);
                assert!(metrics.copied_bytes() < shard_bytes(code, len as u32) as u64, "only the tail is copied");
                let pieces: Vec<Bytes> = data.chunks(777).map(Bytes::copy_from_slice).collect();
                let gathered = encode(code, &pieces, len as u32, &metrics);
                assert_eq!(whole.digest, gathered.digest);
                assert_eq!((whole.shards.len(), whole.codec), (code.n(), Codec::for_code(code)));
                let mut joined = Vec::new();
                for (i, (shard, crcs)) in whole.shards.iter().enumerate() {
                    assert!(is_aligned(shard) && shard.len() == shard_bytes(code, len as u32) as usize);
                    assert_eq!(**crcs, *block_crcs(shard));
                    assert_eq!(shard, &gathered.shards[i].0);
                    if i < code.k as usize {
                        joined.extend_from_slice(shard);
                    }
                }
                assert_eq!(joined[..len], data[..]);
                assert!(joined[len..].iter().all(|b| *b == 0));
            }
        }
    }

    #[test]
    fn parity_by_columns_is_parity_of_the_whole() {
        let code = Code::new(4, 2);
        let len = 4 * (3 * COLUMN + 8192);
        let e = encode(code, &[noise(len).freeze()], len as u32, &Metrics::default());
        let data: Vec<&[u8]> = e.shards[..4].iter().map(|s| &s.0[..]).collect();
        let mut parity = vec![vec![0; len / 4]; 2];
        let mut to: Vec<&mut [u8]> = parity.iter_mut().map(|p| &mut p[..]).collect();
        ec::encode(Codec::Gf8Cauchy, code, &data, &mut to);
        assert!(parity[0] == e.shards[4].0 && parity[1] == e.shards[5].0);
    }
}
