//! A stripe's record: what metadata knows about up to 64 MiB of immutable data spread over OSDs.

use crate::{Code, Codec, OsdId, StripeId};
use holdfast_objstore_base::units::{BLOCK, block_up};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// The longest stripe that every code, format level and store accepts. A longer one is *large*.
pub const STRIPE_BYTES_MAX: u32 = 4 << 20;
/// The longest stripe. A writer and a repair hold a whole stripe in memory.
pub const LARGE_STRIPE_BYTES_MAX: u32 = 64 << 20;
/// The shard of a full stripe. A hard disk that seeks once per shard keeps three quarters of its streaming rate.
pub const FULL_SHARD_BYTES: u32 = 4 << 20;
/// The largest record of an OSD. Only a stripe that a flush has narrowed has shards above [`FULL_SHARD_BYTES`].
pub const SHARD_BYTES_MAX: u32 = 8 << 20;
/// Extents up to this many bytes are written as whole copies instead of coded shards.
pub const COPIES_BYTES_MAX: u32 = 64 << 10;
/// Bytes that a writer sends inside its command instead of in a stripe of its own, at most.
pub const INLINE_BYTES_MAX: usize = 16 << 10;
/// The same for a lone synced write, within its mount's allowance. Longer data is coded, and then crosses the client's link only 1.5 times.
pub const SYNCED_INLINE_BYTES_MAX: usize = 64 << 10;

/// Shape and home of one stripe. Immutable once published, except by repair's compare-and-swap.
///
/// The data, zero-padded, is cut into `k` runs of [`StripeMeta::shard_bytes`] each: shard `i < k` holds the bytes
/// `[i * s, (i + 1) * s)`. Shards `k..n` are parity over the same positions. A replica stripe has k = 1.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StripeMeta {
    pub id: StripeId,
    pub codec: Codec,
    pub code: Code,
    /// Data bytes, 1 to [`LARGE_STRIPE_BYTES_MAX`].
    pub len: u32,
    /// Digest over all shards' checksums, as every shard's header has it.
    pub digest: u64,
    /// Home of shard `i`, for `i` in `0..code.n()`.
    pub osds: SmallVec<OsdId, 6>,
    /// Bit `i` set: shard `i` was not acknowledged when the stripe was published, and waits for repair.
    /// Postcard writes it as a varint, so releases that read 32 bits understand every stripe of up to 32 shards.
    pub missing: u64,
}

impl StripeMeta {
    /// A stripe without shards: its bytes are with the metadata, or inside a pack.
    pub fn bare(id: StripeId, len: u32) -> Self {
        Self { id, codec: Codec::Replica, code: Code::new(1, 0), len, digest: 0, osds: SmallVec::new(), missing: 0 }
    }
    /// Whether it has no shards, so that no OSD can be asked for it.
    pub fn is_bare(&self) -> bool {
        self.osds.is_empty()
    }
    /// Whether an external store holds it. `digest` then says where.
    pub fn is_external(&self) -> bool {
        self.osds[..] == [OsdId::EXTERNAL]
    }
    /// Bytes of each shard: a whole number of blocks.
    pub fn shard_bytes(&self) -> u32 {
        shard_bytes(self.code, self.len)
    }
    /// Bytes the shards take on devices, without record headers.
    pub fn stored_bytes(&self) -> u64 {
        self.shard_bytes() as u64 * self.code.n() as u64
    }
}

/// The code of a stripe of `len` data bytes in a bucket of `code`, while all OSDs are available.
pub fn code_for(code: Code, len: u32) -> Code {
    if len <= COPIES_BYTES_MAX { code.copies() } else { code }
}

/// Bytes of each shard of a stripe of `len` data bytes.
pub fn shard_bytes(code: Code, len: u32) -> u32 {
    block_up((len as u64).div_ceil(code.k as u64)).max(BLOCK as u64) as u32
}

/// The longest stripe that may be written in `code`, on OSDs that take shards of up to `shard_bytes_max`.
///
/// A flush may have to narrow the code when only K OSDs are left. It cannot split the stripe, so the narrower shards must fit too.
pub fn narrowable_bytes(code: Code, shard_bytes_max: u32) -> u32 {
    let narrowest = code.narrowed(code.k.into()).map_or(1, |narrowed| narrowed.k);
    (u32::from(code.k) * FULL_SHARD_BYTES).min(u32::from(narrowest) * shard_bytes_max).min(LARGE_STRIPE_BYTES_MAX)
}

/// The length of a full stripe in `code`, where neither the devices nor the memory set a lower limit.
pub fn full_stripe_bytes(code: Code) -> u32 {
    narrowable_bytes(code, SHARD_BYTES_MAX)
}

/// Whether a stripe may have this shape.
pub fn is_possible(code: Code, len: u32) -> bool {
    code.k >= 1 && (1..=LARGE_STRIPE_BYTES_MAX).contains(&len) && shard_bytes(code, len) <= SHARD_BYTES_MAX
}

/// Where a member of `len` bytes begins in a pack that is filled up to `end`.
///
/// On a block boundary, reading one of its blocks reads one block. Short members of odd length go unaligned, which keeps padding under 6 %.
pub fn member_start(end: u32, len: u32) -> u32 {
    if len > COPIES_BYTES_MAX || len.is_multiple_of(BLOCK as u32) { end.next_multiple_of(BLOCK as u32) } else { end }
}

/// How much a process should gather into one stripe of a code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StripeSizes {
    /// What the code, the devices and the memory allow.
    pub full: u32,
    /// At most `full`. It is less while the code is narrowed or space is short.
    pub now: u32,
    /// Too few OSDs take shards for the whole code.
    pub is_narrowed: bool,
    pub on_hard_disks: bool,
}

impl StripeSizes {
    /// Whether repacking leaves a stripe of `len` bytes alone. A wide code has so many shards that their index entries matter on every device.
    pub fn is_large_enough(self, len: u32) -> bool {
        const NARROW_BYTES_MAX: u32 = 16 << 20;
        len > COPIES_BYTES_MAX
            && if self.on_hard_disks || self.full > NARROW_BYTES_MAX { len > self.full / 2 } else { len >= self.full / 4 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_stripe_that_is_readable_can_always_be_narrowed() {
        let mib = |k, m| full_stripe_bytes(Code::new(k, m)) >> 20;
        assert_eq!([mib(1, 2), mib(2, 2), mib(4, 2), mib(6, 3), mib(8, 3), mib(16, 4), mib(32, 8)], [4, 8, 16, 16, 32, 64, 64]);
        for code in (1..=56).flat_map(|k| (0..=8).map(move |m| Code::new(k, m))) {
            for narrowed in (usize::from(code.k)..=code.n()).filter_map(|up| code.narrowed(up)) {
                assert!(is_possible(narrowed, full_stripe_bytes(code)), "{code} as {narrowed}");
            }
        }
    }
}
