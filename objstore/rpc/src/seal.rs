//! Encryption of the secrets in the replicated state.
//!
//! A sole voter stores metadata snapshots as shards, and a mount without a scope can read every shard. The CA key and the S3 keys are therefore sealed
//! with a key that only nodes hold. A sealed value is a random 12-byte nonce, the AES-256-GCM ciphertext and the 16-byte tag.

use crate::pki::{Error, invalid};
use holdfast_objstore_base::dump::hex;
use holdfast_objstore_base::real::random_bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// A cluster has one current key. It must never enter the replicated state.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealingKey([u8; 32]);

impl SealingKey {
    pub fn generate() -> Self {
        let mut key = [0; 32];
        random_bytes(&mut key);
        Self(key)
    }

    pub fn seal(&self, plaintext: &[u8]) -> Vec<u8> {
        let (mut nonce, mut bytes) = ([0; NONCE_LEN], plaintext.to_vec());
        random_bytes(&mut nonce);
        self.cipher()
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes)
            .expect("a secret is under 64 GiB");
        [&nonce[..], &bytes].concat()
    }

    pub fn open(&self, sealed: &[u8]) -> Result<Vec<u8>, Error> {
        let failed = || invalid("cluster secret", "it is damaged, or was sealed with another key");
        let (nonce, ciphertext) = sealed.split_first_chunk().ok_or_else(failed)?;
        let mut bytes = ciphertext.to_vec();
        Ok(self.cipher().open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut bytes).map_err(|_| failed())?.to_vec())
    }

    /// Tells keys apart in messages.
    pub fn fingerprint(&self) -> String {
        hex(&Sha256::new().chain_update(b"holdfast sealing key").chain_update(self.0).finalize()[..8])
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &self.0).expect("the key has 32 bytes"))
    }
}
