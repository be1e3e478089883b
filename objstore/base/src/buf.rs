//! Block-aligned memory, so that a payload goes from the kernel to a device without a copy.

mod spare;

use crate::budget::Budget;
use crate::units::BLOCK;
use bytes::Bytes;
use spare::{Allocation, SPARES};
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};

/// An owned, writable run of memory whose address and capacity are multiples of [`BLOCK`].
///
/// `len` is what `Deref` shows; the capacity is `len` rounded up to a block, and is all initialised.
pub struct AlignedBuf {
    memory: ManuallyDrop<Allocation>,
    len: usize,
    capacity: usize,
}

// SAFETY: the memory is owned exclusively by this value, like a Vec's.
unsafe impl Send for AlignedBuf {}
// SAFETY: shared access only reads.
unsafe impl Sync for AlignedBuf {}

impl AlignedBuf {
    fn unfilled(len: usize) -> Self {
        let capacity = len.div_ceil(BLOCK).max(1) * BLOCK;
        Self { memory: ManuallyDrop::new(SPARES.take(capacity)), len, capacity }
    }

    /// `len` zero bytes.
    pub fn zeroed(len: usize) -> Self {
        let buf = Self::unfilled(len);
        // SAFETY: the memory is valid for `capacity` bytes.
        unsafe { buf.memory.ptr.write_bytes(0, buf.capacity) };
        buf
    }

    /// `len` bytes of unspecified value, which saves clearing a large buffer. They may be leftovers of other requests: the caller
    /// must overwrite every byte that it passes on.
    pub fn for_overwrite(len: usize) -> Self {
        let buf = Self::unfilled(len);
        let raw = buf.memory.ptr.as_ptr();
        if cfg!(debug_assertions) {
            // SAFETY: `raw` is valid for `capacity` bytes. The pattern exposes callers that rely on zeros.
            unsafe { std::ptr::write_bytes(raw, 0xa5, buf.capacity) };
        } else {
            // SAFETY: the block is empty. The compiler must assume that it wrote the allocation, which then counts as initialised.
            unsafe { std::arch::asm!("/* {0} */", in(reg) raw, options(nostack, preserves_flags)) };
        }
        buf
    }

    /// A copy of `data`; the padding up to the capacity is zero.
    pub fn copy_of(data: &[u8]) -> Self {
        let buf = Self::unfilled(data.len());
        let raw = buf.memory.ptr.as_ptr();
        // SAFETY: `raw` is valid for `capacity` bytes and does not overlap `data`.
        unsafe {
            std::ptr::copy_nonoverlapping(data.as_ptr(), raw, data.len());
            std::ptr::write_bytes(raw.add(data.len()), 0, buf.capacity - data.len());
        }
        buf
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Shows `len` bytes; `len` must not exceed the capacity.
    pub fn set_len(&mut self, len: usize) {
        assert!(len <= self.capacity);
        self.len = len;
    }

    /// The whole capacity, padding included.
    pub fn padded(&self) -> &[u8] {
        // SAFETY: `capacity` bytes are allocated and initialised.
        unsafe { std::slice::from_raw_parts(self.memory.ptr.as_ptr(), self.capacity) }
    }

    pub fn padded_mut(&mut self) -> &mut [u8] {
        // SAFETY: `capacity` bytes are allocated, initialised and exclusively ours.
        unsafe { std::slice::from_raw_parts_mut(self.memory.ptr.as_ptr(), self.capacity) }
    }

    /// Freezes into shared bytes without a copy; slices of it that start on a block stay aligned.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl Drop for AlignedBuf {
    fn drop(&mut self) {
        // SAFETY: nothing uses `memory` after this.
        SPARES.give_back(unsafe { ManuallyDrop::take(&mut self.memory) });
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.padded()[..self.len]
    }
}

impl DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        let len = self.len;
        &mut self.padded_mut()[..len]
    }
}

impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

/// Lets the process keep up to `bytes` of freed large buffers for reuse, beyond its budget.
///
/// `purge` makes the allocator return its free memory to the kernel. It is called when the last spare has expired.
pub fn keep_spares(bytes: usize, purge: fn()) {
    SPARES.allow(bytes, purge);
}

/// Lets spares also take the unused part of one half of `budget`, and frees those that stay idle. Spawn it once in a process.
pub async fn tend_spares(budget: Budget) {
    SPARES.tend(budget).await
}

/// Whether `data` may be handed to a direct-I/O call as it is: address and length are whole blocks.
pub fn is_aligned(data: &[u8]) -> bool {
    (data.as_ptr() as usize).is_multiple_of(BLOCK) && data.len().is_multiple_of(BLOCK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_aligned_padded_with_zeroes_and_freeze_without_moving() {
        let b = AlignedBuf::copy_of(&[7u8; 5000]);
        assert_eq!((b.len(), b.capacity()), (5000, 8192));
        assert!(b.padded()[5000..].iter().all(|x| *x == 0));
        let p = b.as_ptr();
        let f = b.freeze();
        assert_eq!((f.as_ptr(), p as usize % BLOCK), (p, 0));
    }
}
