//! Chooses how the large direct writes of a stream become stripes that repacking leaves alone. Pure: no I/O.

use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use holdfast_objstore_proto::stripe::StripeSizes;

/// Each held write takes one of the binding's 32 receive buffers, and three stripes must fit into them.
const HELD_SHARDS_MAX: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Striping {
    /// The write is a stripe of its own.
    Alone,
    /// It is one of this many data shards, without a copy.
    Held(usize),
    /// It is copied into dirty pages, which fill a full stripe.
    Gathered,
}

/// For a write that continues a stream. Slow devices gain more from full stripes than the copy costs.
pub(super) fn choose(offset: u64, len: u64, shards: usize, sizes: StripeSizes, is_slow: bool) -> Striping {
    let is_shard = len.is_multiple_of(BLOCK as u64) && offset.is_multiple_of(len) && CHUNK_BYTES.is_multiple_of(len);
    let suits = |bytes: u64| bytes <= sizes.now.into() && sizes.is_large_enough(bytes as u32);

    match () {
        () if is_slow => Striping::Gathered,
        () if is_shard && (2..=HELD_SHARDS_MAX).contains(&shards) && suits(shards as u64 * len) => Striping::Held(shards),
        () if suits(len) => Striping::Alone,
        () => Striping::Gathered,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::Code;
    use holdfast_objstore_proto::stripe::full_stripe_bytes;

    const MIB: u64 = 1 << 20;

    fn on_flash(k: u8, offset: u64, len: u64) -> Striping {
        let full = full_stripe_bytes(Code::new(k, 2));
        choose(offset, len, k.into(), StripeSizes { full, now: full, is_narrowed: false, on_hard_disks: false }, false)
    }

    #[test]
    fn a_stream_is_copied_only_if_its_buffers_would_make_a_short_stripe() {
        use Striping::{Alone, Gathered, Held};

        assert_eq!([1, 2, 4, 16].map(|k| on_flash(k, 0, MIB)), [Alone, Held(2), Held(4), Gathered]);
        assert_eq!([(0, MIB / 8), (0, MIB - 512), (4096, MIB)].map(|(offset, len)| on_flash(4, offset, len)), [Gathered; 3]);
    }
}
