//! The bytes that a writer stores. Every sector names its writer and its record, so a lost or misplaced write cannot verify.

use sha2::{Digest, Sha256};

const SECTOR_BYTES: usize = 512;

pub struct Records {
    buffer: Vec<u8>,
}

impl Records {
    /// The contents do not compress, and differ for each `writer`.
    pub fn new(writer: usize, bytes: usize) -> Records {
        let noise = (0..bytes).flat_map(|block| Sha256::digest(format!("{writer}.{block}")));
        Records { buffer: noise.take(bytes).collect() }
    }

    pub fn get(&mut self, index: u64) -> &[u8] {
        for stamp in self.buffer.chunks_mut(SECTOR_BYTES).filter_map(|sector| sector.first_chunk_mut()) {
            *stamp = index.to_le_bytes();
        }
        &self.buffer
    }
}
