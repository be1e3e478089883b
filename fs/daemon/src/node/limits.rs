//! The supported sizes that a running cluster can outgrow: the memory of the OSD indexes, and the number of stripes.
//!
//! An index cannot shrink, and refusing writes would not free it. It therefore takes memory from the read cache, and then `status` warns.

use super::LocalNode;
use crate::settings::Shares;

/// Reclaiming space reads every stripe record when the list of partly overwritten stripes yields nothing. This is 1 PiB in stripes of 32 MiB.
const RECLAIMED_STRIPES_MAX: u64 = 34_000_000;
/// The warning comes when less than one part of this many is free. Reclaiming starts at a twelfth.
const FREE_PARTS: u64 = 5;

fn index_bytes(node: &LocalNode) -> u64 {
    node.storage.osds.list().iter().filter_map(|state| state.osd.as_ref()).map(|osd| osd.index_bytes()).sum()
}

/// What the indexes take from the read cache, and what the budget cannot cover. They have an eighth of the budget to themselves.
fn index_excess(shares: Shares, index_bytes: u64) -> (u64, u64) {
    let excess = index_bytes.saturating_sub(shares.memory / 8);
    let from_cache = excess.min(shares.cache_bytes() / 4 * 3);
    (from_cache, excess - from_cache)
}

/// What the record headers may borrow from the read cache, which keeps a quarter and room to double.
fn header_loan(shares: Shares, for_indexes: u64, cached: u64) -> u64 {
    shares.cache_bytes().saturating_sub(for_indexes + (shares.cache_bytes() / 4).max(2 * cached))
}

/// Divides the read cache's memory between the indexes, read-ahead and record headers, in that order. Call it every few seconds.
pub(super) fn divide_cache(node: &LocalNode) {
    let (shares, objects, states) = (node.storage.shares, node.mode.objects(), node.storage.osds.list());
    let for_indexes = index_excess(shares, index_bytes(node)).0;
    let for_headers = shares.header_bytes() + header_loan(shares, for_indexes, objects.cached_bytes());
    let used: u64 =
        states.iter().filter_map(|state| state.osd.as_ref()).map(|osd| osd.limit_header_cache(for_headers / states.len() as u64)).sum();
    objects.cede_cache(for_indexes + used.saturating_sub(shares.header_bytes()));
}

pub(super) fn memory_warning(node: &LocalNode) -> Option<String> {
    index_warning(node.storage.shares, index_bytes(node))
}

fn index_warning(shares: Shares, index_bytes: u64) -> Option<String> {
    (index_excess(shares, index_bytes).1 > 0).then(|| {
        let (mib, advised) = (index_bytes >> 20, (index_bytes * 4).div_ceil(1 << 30));
        format!("the OSD indexes take {mib} MiB, more than --memory allows for them; restart with --memory {advised}G or more")
    })
}

pub(super) fn stripes_warning(stripes: u64, free: u64, total: u64) -> Option<String> {
    (stripes > RECLAIMED_STRIPES_MAX && free < total / FREE_PARTS).then(|| {
        format!("with {stripes} stripes, writes can wait for minutes once less than 8 % of the space is free; add OSDs or delete data")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_take_their_own_share_then_the_read_cache_and_then_warn() {
        let shares = Shares::of(1 << 30);
        assert_eq!([128, 200, 320, 400].map(|mib| index_excess(shares, mib << 20).0 >> 20), [0, 72, 192, 192]);
        assert_eq!(index_warning(shares, 320 << 20), None);
        assert!(index_warning(shares, 400 << 20).is_some_and(|warning| warning.ends_with("--memory 2G or more")));
        assert_eq!(index_warning(Shares::of(2 << 30), 400 << 20), None);
    }

    #[test]
    fn headers_borrow_only_what_read_ahead_and_the_indexes_leave() {
        let loan = |(indexes, cached): (u64, u64)| header_loan(Shares::of(1 << 30), indexes << 20, cached << 20) >> 20;
        assert_eq!([(0, 0), (0, 64), (0, 128), (100, 0), (192, 0)].map(loan), [192, 128, 0, 92, 0]);
    }

    #[test]
    fn only_a_large_cluster_that_is_filling_up_is_warned() {
        let limit = 34_000_000;
        let is_warned = |(stripes, free): (u64, u64)| stripes_warning(stripes, free, 100).is_some();
        assert_eq!([(limit, 10), (limit + 1, 20), (limit + 1, 19)].map(is_warned), [false, false, true]);
    }
}
