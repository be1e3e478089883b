//! CRC32C, the checksum of everything stored and sent.

mod blocks;

pub use blocks::{GROUP_BYTES, block_crcs_in};

/// CRC32C (Castagnoli, as in RFC 3720) of `data`.
pub fn crc32c(data: &[u8]) -> u32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, data) as u32
}

/// CRC32C of several slices as if they were one.
pub fn crc32c_parts(parts: &[&[u8]]) -> u32 {
    let mut d = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    for p in parts {
        d.update(p);
    }
    d.finalize() as u32
}

/// The CRC32C of bytes that arrive in parts, after a prefix that is known only at the end.
pub struct Crc32cSuffix {
    digest: crc_fast::Digest,
    bytes: u64,
}

impl Default for Crc32cSuffix {
    fn default() -> Self {
        Self { digest: crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi), bytes: 0 }
    }
}

impl Crc32cSuffix {
    pub fn update(&mut self, data: &[u8]) {
        self.digest.update(data);
        self.bytes += data.len() as u64;
    }

    pub fn after(&self, prefix: &[u8]) -> u32 {
        match self.bytes {
            0 => crc32c(prefix),
            bytes => {
                crc_fast::checksum_combine(crc_fast::CrcAlgorithm::Crc32Iscsi, crc32c(prefix).into(), self.digest.finalize(), bytes) as u32
            }
        }
    }
}

/// One CRC32C per block of `data`; a short last block is checksummed as it stands, without padding.
pub fn block_crcs(data: &[u8]) -> Vec<u32> {
    block_crcs_in(data, 0..data.len()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc32c_matches_the_rfc_3720_vectors() {
        assert_eq!(crc32c(&[0u8; 32]), 0x8a91_36aa);
        assert_eq!(crc32c(&[0xffu8; 32]), 0x62a8_ab43);
        assert_eq!(crc32c_parts(&[b"1234", b"56789"]), 0xe306_9283);
        let mut suffix = Crc32cSuffix::default();
        [&b"56"[..], b"789"].into_iter().for_each(|part| suffix.update(part));
        assert_eq!(suffix.after(b"1234"), 0xe306_9283);
    }
}
