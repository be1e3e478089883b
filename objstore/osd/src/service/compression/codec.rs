//! Single Zstandard frames (RFC 8878). Only this file knows the library.

use libzstd_rs_sys as zstd;
use std::ptr::NonNull;

/// In frames of 16 KiB, level 3 makes source code only 3 % smaller, and takes a fifth longer.
const LEVEL: i32 = 1;
const MAGIC: [u8; 4] = zstd::ZSTD_MAGICNUMBER.to_le_bytes();

pub struct Compressor(NonNull<zstd::ZSTD_CCtx>);

impl Compressor {
    pub fn new() -> Self {
        // SAFETY: the call has no precondition.
        Self(NonNull::new(unsafe { zstd::ZSTD_createCCtx() }).expect("memory for a compressor"))
    }

    /// Returns the length of the frame. `None` if it does not fit `frame`.
    pub fn compress(&mut self, data: &[u8], frame: &mut [u8]) -> Option<usize> {
        // SAFETY: the context is valid and exclusive. The call stays within the two slices, which do not overlap.
        let len = unsafe {
            zstd::ZSTD_compressCCtx(self.0.as_ptr(), frame.as_mut_ptr().cast(), frame.len(), data.as_ptr().cast(), data.len(), LEVEL)
        };
        if zstd::ZSTD_isError(len) != 0 {
            return None;
        }

        #[cfg(test)]
        let len = planted::apply(frame, len);
        Some(len)
    }
}

impl Drop for Compressor {
    fn drop(&mut self) {
        // SAFETY: the context is valid, and is not used again.
        unsafe { zstd::ZSTD_freeCCtx(self.0.as_ptr()) };
    }
}

pub struct Decoder(NonNull<zstd::ZSTD_DCtx>);

impl Decoder {
    pub fn new() -> Self {
        // SAFETY: the call has no precondition.
        Self(NonNull::new(unsafe { zstd::ZSTD_createDCtx() }).expect("memory for a decoder"))
    }

    /// Whether `frame` is exactly one frame whose content fills `data`. The decoder allocates nothing, whatever the frame claims.
    pub fn decode(&mut self, frame: &[u8], data: &mut [u8]) -> bool {
        // The library would also accept several frames, and older formats.
        // SAFETY: the call reads only the slice.
        if !frame.starts_with(&MAGIC) || unsafe { zstd::ZSTD_findFrameCompressedSize(frame.as_ptr().cast(), frame.len()) } != frame.len() {
            return false;
        }

        // SAFETY: the context is valid and exclusive. The call stays within the two slices, which do not overlap.
        let len =
            unsafe { zstd::ZSTD_decompressDCtx(self.0.as_ptr(), data.as_mut_ptr().cast(), data.len(), frame.as_ptr().cast(), frame.len()) };
        len == data.len()
    }
}

impl Drop for Decoder {
    fn drop(&mut self) {
        // SAFETY: the context is valid, and is not used again.
        unsafe { zstd::ZSTD_freeDCtx(self.0.as_ptr()) };
    }
}

#[cfg(test)]
pub mod planted {
    use std::cell::Cell;

    /// Changes a frame of this length, and returns its new length.
    pub type Bug = fn(&mut [u8], usize) -> usize;

    thread_local! {
        static PLANTED: Cell<Option<(Bug, u32)>> = const { Cell::new(None) };
    }

    /// Runs `work` with one faulty frame, which follows `good_frames` others.
    pub async fn with<T>(bug: Bug, good_frames: u32, work: impl Future<Output = T>) -> T {
        PLANTED.set(Some((bug, good_frames)));
        let done = work.await;
        assert!(PLANTED.take().is_none(), "the bug did not strike");
        done
    }

    pub(super) fn apply(frame: &mut [u8], len: usize) -> usize {
        match PLANTED.take() {
            Some((bug, 0)) => return bug(frame, len),
            Some((bug, left)) => PLANTED.set(Some((bug, left - 1))),
            None => {}
        }
        len
    }
}
