//! The checksum algorithms of S3: how each is called, which header carries its value, how it is computed.
//!
//! What it leaves out: when a checksum is wanted, and what it is held against (`sums`).

use s3s::crypto::{Checksum, Crc32, Crc32c, Crc64Nvme, Md5, Sha1, Sha256};
use sha2::{Digest, Sha512};
use xxhash_rust::{xxh3::Xxh3, xxh64::Xxh64};

pub struct Algorithm {
    /// As S3 writes it.
    pub name: &'static str,
    pub header: &'static str,
    pub begin: fn() -> Box<dyn Running>,
}

/// A checksum on its way through a body.
pub trait Running: Send + Sync {
    fn update(&mut self, data: &[u8]);
    /// The value's bytes, numbers with the highest byte first.
    fn end(self: Box<Self>) -> Vec<u8>;
}

impl<C: Checksum + Send + Sync> Running for C {
    fn update(&mut self, data: &[u8]) {
        Checksum::update(self, data);
    }
    fn end(self: Box<Self>) -> Vec<u8> {
        self.finalize().as_ref().to_vec()
    }
}

/// What the parser's library has no type for.
struct By<H> {
    hasher: H,
    update: fn(&mut H, &[u8]),
    end: fn(H) -> Vec<u8>,
}

impl<H: Send + Sync> Running for By<H> {
    fn update(&mut self, data: &[u8]) {
        (self.update)(&mut self.hasher, data);
    }
    fn end(self: Box<Self>) -> Vec<u8> {
        (self.end)(self.hasher)
    }
}

fn sha512() -> Box<dyn Running> {
    Box::new(By { hasher: Sha512::new(), update: |h, d| Digest::update(h, d), end: |h| h.finalize().to_vec() })
}
fn xxhash64() -> Box<dyn Running> {
    Box::new(By { hasher: Xxh64::new(0), update: Xxh64::update, end: |h| h.digest().to_be_bytes().to_vec() })
}
fn xxhash3() -> Box<dyn Running> {
    Box::new(By { hasher: Xxh3::new(), update: Xxh3::update, end: |h| h.digest().to_be_bytes().to_vec() })
}
fn xxhash128() -> Box<dyn Running> {
    Box::new(By { hasher: Xxh3::new(), update: Xxh3::update, end: |h| h.digest128().to_be_bytes().to_vec() })
}

const fn known(name: &'static str, header: &'static str, begin: fn() -> Box<dyn Running>) -> Algorithm {
    Algorithm { name, header, begin }
}

pub static ALGORITHMS: [Algorithm; 10] = [
    known("CRC32", "x-amz-checksum-crc32", || Box::new(Crc32::new())),
    known("CRC32C", "x-amz-checksum-crc32c", || Box::new(Crc32c::new())),
    known("CRC64NVME", "x-amz-checksum-crc64nvme", || Box::new(Crc64Nvme::new())),
    known("SHA1", "x-amz-checksum-sha1", || Box::new(Sha1::new())),
    known("SHA256", "x-amz-checksum-sha256", || Box::new(Sha256::new())),
    known("SHA512", "x-amz-checksum-sha512", sha512),
    known("MD5", "x-amz-checksum-md5", || Box::new(Md5::new())),
    known("XXHASH64", "x-amz-checksum-xxhash64", xxhash64),
    known("XXHASH3", "x-amz-checksum-xxhash3", xxhash3),
    known("XXHASH128", "x-amz-checksum-xxhash128", xxhash128),
];

pub fn by_name(name: &str) -> Option<&'static Algorithm> {
    ALGORITHMS.iter().find(|a| a.name.eq_ignore_ascii_case(name))
}

/// `header` in lower case.
pub fn by_header(header: &str) -> Option<&'static Algorithm> {
    ALGORITHMS.iter().find(|a| a.header == header)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_algorithm_gives_the_value_that_is_published_for_it() {
        let of = |name: &str, data: &[u8]| {
            let mut running = (by_name(name).unwrap().begin)();
            data.chunks(4).for_each(|piece| running.update(piece));
            crate::ingest::hex(&running.end())
        };
        for (name, want) in [
            ("CRC32", "cbf43926"),
            ("CRC32C", "e3069283"),
            ("CRC64NVME", "ae8b14860a799888"),
            ("SHA1", "f7c3bc1d808e04732adf679965ccc34ca7ae3441"),
            ("MD5", "25f9e794323b453885f5181f1b624d0b"),
        ] {
            assert_eq!(of(name, b"123456789"), want, "{name}");
        }
        assert!(of("SHA256", b"").starts_with("e3b0c44298fc1c14") && of("SHA512", b"").starts_with("cf83e1357eefb8bd"));
        assert_eq!(of("XXHASH64", b""), "ef46db3751d8e999");
        assert_eq!(of("XXHASH3", b""), "2d06800538d394c2");
        assert_eq!(of("XXHASH128", b""), "99aa06d3014798d86001c324468d497f");
    }
}
