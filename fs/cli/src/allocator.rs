//! The process's allocator.

use std::ffi::{c_int, c_long};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The crate does not export this option. A test checks its number.
const MINIMAL_PURGE_SIZE: c_int = 44;
const HUGE_PAGE_KIB: c_long = 2048;
/// With huge pages, one live allocation keeps 2 MiB resident. Small files then cost about 100 MiB more, which only a larger budget absorbs.
const HUGE_PAGES_MEMORY_MIN: u64 = 512 << 20;
/// Spare buffers take this part of the budget, up to the buffers of several streams at full read-ahead.
const SPARE_PARTS: u64 = 32;
const SPARE_BYTES_MAX: u64 = 128 << 20;
/// Lets mimalloc choose, which gives 64 KiB.
const DEFAULT_PURGE_SIZE: c_long = 0;

unsafe extern "C" {
    fn mi_option_set_default(option: c_int, value: c_long);
}

/// Returns free memory to the kernel only in whole huge pages. Call it before starting threads.
///
/// A buffer in a split huge page has many more segments. The block layer then cuts a write into more requests, which a cloud volume
/// charges for.
pub fn keep_huge_pages_whole() {
    // SAFETY: the call takes no pointers, and no other thread reads the options yet.
    unsafe { mi_option_set_default(MINIMAL_PURGE_SIZE, HUGE_PAGE_KIB) };
}

/// Sizes the store of spare buffers, and gives up huge pages if the budget `memory` is small. Call it before starting threads.
pub fn fit_to_budget(memory: u64) {
    holdfast_objstore_base::buf::keep_spares((memory / SPARE_PARTS).min(SPARE_BYTES_MAX) as usize);
    if memory < HUGE_PAGES_MEMORY_MIN {
        // SAFETY: neither call takes pointers, and no other thread reads the options yet.
        unsafe {
            libc::prctl(libc::PR_SET_THP_DISABLE, 1 as c_long, 0 as c_long, 0 as c_long, 0 as c_long);
            mi_option_set_default(MINIMAL_PURGE_SIZE, DEFAULT_PURGE_SIZE);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::{CStr, c_char, c_void};

    unsafe extern "C" {
        fn mi_options_print_out(out: extern "C" fn(*const c_char, *mut c_void), argument: *mut c_void);
    }

    extern "C" fn append(text: *const c_char, all: *mut c_void) {
        // SAFETY: mimalloc passes a C string, and the `String` that the test gave it.
        unsafe { (*all.cast::<String>()).push_str(&CStr::from_ptr(text).to_string_lossy()) };
    }

    #[test]
    fn the_option_number_is_that_of_the_linked_mimalloc() {
        super::keep_huge_pages_whole();
        let mut options = String::new();
        // SAFETY: `options` outlives the call.
        unsafe { mi_options_print_out(append, (&raw mut options).cast()) };
        assert!(options.contains("'minimal_purge_size': 2048"), "{options}");
    }
}
