//! The process's allocator.

use mimalloc::sys::{mi_collect, mi_option_arena_purge_min_size, mi_option_set_default};
use std::ffi::c_long;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const HUGE_PAGE_KIB: c_long = 2048;
/// With huge pages, one live allocation keeps 2 MiB resident. Small files then cost about 100 MiB more, which only a larger budget absorbs.
const HUGE_PAGES_MEMORY_MIN: u64 = 512 << 20;
/// Spare buffers may exceed a full budget by this part, up to the buffers of several streams at full read-ahead.
const SPARE_PARTS: u64 = 32;
const SPARE_BYTES_MAX: u64 = 128 << 20;
/// The smallest unit that mimalloc returns to the kernel.
const SLICE_KIB: c_long = 64;

/// Returns free memory to the kernel only in whole huge pages. Call it before starting threads.
///
/// A buffer in a split huge page has many more segments. The block layer then cuts a write into more requests, which a cloud volume
/// charges for.
pub fn keep_huge_pages_whole() {
    // SAFETY: the call takes no pointers, and no other thread reads the options yet.
    unsafe { mi_option_set_default(mi_option_arena_purge_min_size, HUGE_PAGE_KIB) };
}

/// mimalloc purges only during other calls, which an idle process does not make.
fn purge() {
    // SAFETY: the call takes no pointers, and any thread may make it.
    unsafe { mi_collect(true) };
}

/// Sizes the store of spare buffers, and gives up huge pages if the budget `memory` is small. Call it before starting threads.
pub fn fit_to_budget(memory: u64) {
    holdfast_objstore_base::buf::keep_spares((memory / SPARE_PARTS).min(SPARE_BYTES_MAX) as usize, purge);
    if memory < HUGE_PAGES_MEMORY_MIN {
        // SAFETY: neither call takes pointers, and no other thread reads the options yet.
        unsafe {
            libc::prctl(libc::PR_SET_THP_DISABLE, 1 as c_long, 0 as c_long, 0 as c_long, 0 as c_long);
            mi_option_set_default(mi_option_arena_purge_min_size, SLICE_KIB);
        }
    }
}
