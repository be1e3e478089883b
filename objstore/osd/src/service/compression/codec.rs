//! Single Zstandard frames (RFC 8878). Only this file knows the library.

use zstd::zstd_safe::{CCtx, DCtx, MAGICNUMBER, find_frame_compressed_size};

/// In frames of 16 KiB, level 3 makes source code only 3 % smaller, and takes a fifth longer.
const LEVEL: i32 = 1;

pub struct Compressor(CCtx<'static>);

impl Compressor {
    pub fn new() -> Self {
        Self(CCtx::create())
    }

    /// Returns the length of the frame. `None` if it does not fit `frame`.
    pub fn compress(&mut self, data: &[u8], frame: &mut [u8]) -> Option<usize> {
        let len = self.0.compress(frame, data, LEVEL).ok()?;

        #[cfg(test)]
        let len = planted::apply(frame, len);
        Some(len)
    }
}

pub struct Decoder(DCtx<'static>);

impl Decoder {
    pub fn new() -> Self {
        Self(DCtx::create())
    }

    /// Whether `frame` is exactly one frame whose content fills `data`. The decoder allocates nothing, whatever the frame claims.
    pub fn decode(&mut self, frame: &[u8], data: &mut [u8]) -> bool {
        // The library would also accept several frames, and skippable ones.
        let is_one_frame = frame.starts_with(&MAGICNUMBER.to_le_bytes()) && find_frame_compressed_size(frame) == Ok(frame.len());
        is_one_frame && self.0.decompress(data, frame) == Ok(data.len())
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
