//! The ranks of writes, and their costs in device bytes.

use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use holdfast_objstore_proto::stripe::COPIES_BYTES_MAX;

/// A shard's padding to a whole block, and its record's header.
const SHARD_OVERHEAD: u64 = 8 << 10;

/// Why a stripe is written, from the highest rank to the lowest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// A snapshot of the metadata, or a copy whose sources are deleted after it. It may use the OSDs' reserve for copies.
    /// It yields to nobody, because an accepted write may be waiting for the space that it frees.
    Freeing,
    /// Data that a mount has acknowledged under a reservation.
    Accepted,
    /// Repair, replication and the packing of inline writes. It yields to reservations.
    Copy,
    /// A write whose client can still be told of a refusal. It yields to reservations and to rewriting.
    New,
}

impl Claim {
    pub fn is_background(self) -> bool {
        matches!(self, Claim::Freeing | Claim::Copy)
    }
}

/// The cost of one stripe of `len` bytes.
pub(super) fn stripe_cost(code: Code, len: u64) -> u64 {
    let code = if len <= COPIES_BYTES_MAX.into() { code.copies() } else { code };
    (len.div_ceil(code.k.into()) + SHARD_OVERHEAD) * code.n() as u64
}

/// The most that a buffered run of `len` bytes can cost. It may become a stripe of its own, and its code may narrow to whole copies.
pub fn buffered_cost(code: Code, len: u64) -> u64 {
    let shards = if len <= COPIES_BYTES_MAX.into() { code.copies().n() } else { code.n() };
    len * code.copies().n() as u64 + SHARD_OVERHEAD * shards as u64
}

/// The most that a write of `len` bytes can add to the cost of the runs that it touches.
pub(super) fn write_cost(code: Code, len: u64) -> u64 {
    let runs = 2 + len / CHUNK_BYTES;
    len * code.copies().n() as u64 + runs * SHARD_OVERHEAD * code.n() as u64
}
