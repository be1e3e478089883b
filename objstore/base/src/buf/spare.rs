//! Keeps freed large buffers for reuse.
//!
//! The allocator returns free memory to the kernel every second. A busy data path then faults the same huge pages in again, which
//! stalls its thread for milliseconds in a virtual machine. The newest spare is reused first, because it may still be in the CPU's cache.

use crate::units::BLOCK;
use parking_lot::Mutex;
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::collections::VecDeque;
use std::ptr::NonNull;

/// The allocator serves smaller buffers from pages that stay in use.
const KEPT_BYTES_MIN: usize = 128 << 10;
/// Kept buffers have a multiple of this size, so that similar requests share them. The allocator rounds to it as well.
const SIZE_STEP: usize = 64 << 10;

pub(super) static SPARES: Spares = Spares::new();

/// Block-aligned memory, which is freed when this is dropped.
pub(super) struct Allocation {
    pub ptr: NonNull<u8>,
    bytes: usize,
}

// SAFETY: the value owns its memory exclusively.
unsafe impl Send for Allocation {}

impl Allocation {
    fn layout(bytes: usize) -> Layout {
        Layout::from_size_align(bytes, BLOCK).expect("the size fits isize")
    }

    fn new(bytes: usize) -> Self {
        assert!(bytes > 0);
        // SAFETY: the size is not zero.
        let ptr = NonNull::new(unsafe { alloc(Self::layout(bytes)) });
        Self { ptr: ptr.unwrap_or_else(|| handle_alloc_error(Self::layout(bytes))), bytes }
    }
}

impl Drop for Allocation {
    fn drop(&mut self) {
        // SAFETY: `new` allocated it with this layout.
        unsafe { dealloc(self.ptr.as_ptr(), Self::layout(self.bytes)) }
    }
}

pub(super) struct Spares(Mutex<Kept>);

struct Kept {
    /// Oldest first.
    buffers: VecDeque<Allocation>,
    bytes: usize,
    bytes_max: usize,
}

impl Spares {
    const fn new() -> Self {
        Self(Mutex::new(Kept { buffers: VecDeque::new(), bytes: 0, bytes_max: 0 }))
    }

    pub fn set_limit(&self, bytes_max: usize) {
        self.0.lock().bytes_max = bytes_max;
    }

    /// At least `bytes` of uninitialised or used memory.
    pub fn take(&self, bytes: usize) -> Allocation {
        if bytes < KEPT_BYTES_MIN {
            return Allocation::new(bytes);
        }
        let bytes = bytes.next_multiple_of(SIZE_STEP);
        let spare = {
            let mut kept = self.0.lock();
            let spare = kept.buffers.iter().rposition(|buffer| buffer.bytes == bytes).and_then(|at| kept.buffers.remove(at));
            kept.bytes -= spare.as_ref().map_or(0, |buffer| buffer.bytes);
            spare
        };
        spare.unwrap_or_else(|| Allocation::new(bytes))
    }

    pub fn give_back(&self, buffer: Allocation) {
        if buffer.bytes < KEPT_BYTES_MIN {
            return;
        }
        let mut kept = self.0.lock();
        if buffer.bytes > kept.bytes_max / 2 {
            return;
        }
        kept.bytes += buffer.bytes;
        kept.buffers.push_back(buffer);
        while kept.bytes > kept.bytes_max {
            kept.bytes -= kept.buffers.pop_front().expect("the bytes belong to buffers").bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_spare_of_a_size_is_reused_and_the_oldest_go_at_the_limit() {
        let spares = Spares::new();
        spares.set_limit(1 << 20);
        let buffers = [250, 250, 500, 250].map(|kib| spares.take(kib << 10));
        let addresses = buffers.each_ref().map(|buffer| buffer.ptr);
        buffers.into_iter().for_each(|buffer| spares.give_back(buffer));
        assert_eq!(spares.0.lock().bytes, 1 << 20);
        let again = [256, 200, 512].map(|kib| spares.take(kib << 10));
        assert_eq!(again.each_ref().map(|buffer| buffer.ptr), [addresses[3], addresses[1], addresses[2]]);
        for unfit in [BLOCK, 1 << 20] {
            spares.give_back(spares.take(unfit));
        }
        assert_eq!(spares.0.lock().bytes, 0);
    }
}
