//! The bytes that a writer stores. Every sector names its writer and its record, so a lost or misplaced write cannot verify.

const SECTOR_BYTES: usize = 512;

pub struct Records {
    buffer: Vec<u8>,
}

impl Records {
    /// The contents do not compress, and differ for each `writer`.
    pub fn new(writer: usize, bytes: usize) -> Records {
        let mut state = (writer as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut buffer = Vec::with_capacity(bytes + 8);
        while buffer.len() < bytes {
            // Marsaglia's xorshift64.
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            buffer.extend_from_slice(&state.to_le_bytes());
        }
        buffer.truncate(bytes);
        Records { buffer }
    }

    pub fn get(&mut self, index: u64) -> &[u8] {
        for stamp in self.buffer.chunks_mut(SECTOR_BYTES).filter_map(|sector| sector.first_chunk_mut()) {
            *stamp = index.to_le_bytes();
        }
        &self.buffer
    }
}
