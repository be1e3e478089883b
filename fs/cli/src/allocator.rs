//! The process's allocator.

use std::ffi::{c_int, c_long};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The crate does not export this option. A test checks its number.
const MINIMAL_PURGE_SIZE: c_int = 44;
const HUGE_PAGE_KIB: c_long = 2048;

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
