//! A directory's key, wrapped by the key file. This is the value of the attribute `user.holdfast.key`:
//!
//! ```text
//!   0    1  the version, 1
//!   1   16  the kernel's identifier of the key, as in the directory's policy
//!  17   92  the key, sealed with AES-256-GCM; the identifier is the associated data
//! 109    4  the CRC-32C of all bytes before it, little-endian
//! ```
//!
//! The checksum tells a damaged value from a wrong key file. Every later version must also end with it.

use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_base::real::fscrypt::{KEY_BYTES, KeyId};
use holdfast_objstore_external::WrappingKey;

const VERSION: u8 = 1;
const SEALED_BYTES: usize = 92;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WrappedKey {
    pub id: KeyId,
    sealed: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unusable {
    Missing,
    Damaged,
    Newer,
}

impl WrappedKey {
    pub fn new(key_file: &WrappingKey, key: &[u8; KEY_BYTES], id: KeyId) -> Self {
        Self { id, sealed: key_file.wrap_directory_key(key, &id) }
    }

    pub fn open(&self, key_file: &WrappingKey) -> Option<[u8; KEY_BYTES]> {
        key_file.open_directory_key(&self.sealed, &self.id)?.try_into().ok()
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = [&[VERSION][..], &self.id[..], &self.sealed[..]].concat();
        let sum = crc32c(&bytes);
        bytes.extend(sum.to_le_bytes());
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, Unusable> {
        let checked = bytes.split_last_chunk().filter(|(body, sum)| crc32c(body) == u32::from_le_bytes(**sum));
        let (version, rest) = checked.and_then(|(body, _)| body.split_first()).ok_or(Unusable::Damaged)?;
        if *version > VERSION {
            return Err(Unusable::Newer);
        }
        match rest.split_first_chunk() {
            Some((id, sealed)) if *version == VERSION && sealed.len() == SEALED_BYTES => Ok(Self { id: *id, sealed: sealed.into() }),
            _ => Err(Unusable::Damaged),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_changed_bit_is_damage_and_never_a_wrong_key() {
        let [key_file, other] = ["1", "2"].map(|digit| WrappingKey::parse(&digit.repeat(64)).unwrap());
        let bytes = WrappedKey::new(&key_file, &[7; KEY_BYTES], [9; 16]).encode();
        let wrapped = WrappedKey::decode(&bytes).unwrap();
        assert_eq!([wrapped.open(&key_file), wrapped.open(&other)], [Some([7; KEY_BYTES]), None]);
        assert_eq!(WrappedKey { id: [8; 16], ..wrapped }.open(&key_file), None);
        for bit in 0..bytes.len() * 8 {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(WrappedKey::decode(&changed), Err(Unusable::Damaged), "bit {bit}");
        }
    }
}
