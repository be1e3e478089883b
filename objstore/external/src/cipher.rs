//! The keys of an encrypted store, and AES-256-GCM from `ring`.
//!
//! The key file wraps a random data key, from which HKDF derives one key per object. Nonces are random, so even an object name that
//! is used twice repeats no nonce. A sealed value is the ciphertext, the nonce and the tag.

use holdfast_objstore_base::dump::unhex;
use holdfast_objstore_base::real::random_bytes;
use holdfast_objstore_client::disk_cache;
use holdfast_objstore_client::external::ObjectId;
use holdfast_objstore_proto::StripeId;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

const KEY_BYTES: usize = 32;
const TAG_BYTES: usize = 16;
pub const TRAILER_BYTES: usize = NONCE_LEN + TAG_BYTES;

/// The content of `--store-key-file` or `--disk-key-file`.
#[derive(Clone)]
pub struct WrappingKey([u8; KEY_BYTES]);

#[derive(Clone, PartialEq)]
pub struct DataKey([u8; KEY_BYTES]);

pub struct Cipher(Box<LessSafeKey>);

impl WrappingKey {
    /// Takes 64 hex digits, with any white space around them.
    pub fn parse(text: &str) -> Option<Self> {
        unhex(text.trim_start_matches('\u{feff}').trim())?.try_into().ok().map(Self)
    }

    /// The result opens only for the same cluster.
    pub(crate) fn wrap(&self, key: &DataKey, cluster: u128) -> Vec<u8> {
        let mut sealed = key.0.to_vec();
        self.cipher().seal(&cluster.to_be_bytes(), &mut sealed);
        sealed
    }

    pub(crate) fn open(&self, wrapped: &[u8], cluster: u128) -> Option<DataKey> {
        let mut sealed: [u8; KEY_BYTES + TRAILER_BYTES] = wrapped.try_into().ok()?;
        self.cipher().open(&cluster.to_be_bytes(), &mut sealed).then(|| sealed.first_chunk().copied().map(DataKey))?
    }

    /// Wraps the key of an encrypted directory. The result opens only with the same `id`.
    pub fn wrap_directory_key(&self, key: &[u8], id: &[u8]) -> Vec<u8> {
        let mut sealed = key.to_vec();
        self.directory_cipher().seal(id, &mut sealed);
        sealed
    }

    pub fn open_directory_key(&self, wrapped: &[u8], id: &[u8]) -> Option<Vec<u8>> {
        let mut sealed = wrapped.to_vec();
        if !self.directory_cipher().open(id, &mut sealed) {
            return None;
        }
        sealed.truncate(wrapped.len() - TRAILER_BYTES);
        Some(sealed)
    }

    fn directory_cipher(&self) -> Cipher {
        Cipher::derive(&self.0, &[b"holdfast directory wrap"])
    }

    fn cipher(&self) -> Cipher {
        Cipher::derive(&self.0, &[b"holdfast store wrap"])
    }
}

impl DataKey {
    pub fn generate() -> Self {
        let mut key = [0; KEY_BYTES];
        random_bytes(&mut key);
        Self(key)
    }

    pub fn cipher(&self, object: ObjectId) -> Cipher {
        Cipher::derive(&self.0, &[b"holdfast store object", &object.first.to_bytes(), &object.tag.to_le_bytes()])
    }

    pub fn recovery_cipher(&self, name: &str) -> Cipher {
        Cipher::derive(&self.0, &[b"holdfast store recovery", name.as_bytes()])
    }

    /// For the copies of a stripe in disk caches. A key per stripe keeps the number of random nonces per key small.
    pub fn cache_cipher(&self, stripe: StripeId) -> Cipher {
        Cipher::derive(&self.0, &[b"holdfast disk cache", &stripe.to_bytes()])
    }
}

impl Cipher {
    fn derive(key: &[u8], purpose: &[&[u8]]) -> Cipher {
        let extracted = Salt::new(HKDF_SHA256, &[]).extract(key);
        let derived = extracted.expand(purpose, &AES_256_GCM).expect("HKDF can produce 32 bytes");
        Cipher(Box::new(LessSafeKey::new(UnboundKey::from(derived))))
    }

    /// Encrypts `buffer` and appends the trailer. `place` is authenticated, but not stored.
    pub fn seal(&self, place: &[u8], buffer: &mut Vec<u8>) {
        buffer.extend_from_slice(&[0; TRAILER_BYTES]);
        self.seal_in_place(place, buffer);
    }

    fn seal_in_place(&self, place: &[u8], block: &mut [u8]) {
        let (data, trailer) = block.split_at_mut(block.len() - TRAILER_BYTES);
        let mut nonce = [0; NONCE_LEN];
        random_bytes(&mut nonce);
        let tag = self.0.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::from(place), data);
        trailer[..NONCE_LEN].copy_from_slice(&nonce);
        trailer[NONCE_LEN..].copy_from_slice(tag.expect("a block is under 64 GiB").as_ref());
    }

    /// Decrypts the bytes before the trailer in place. After a failure they are undefined.
    pub fn open(&self, place: &[u8], sealed: &mut [u8]) -> bool {
        let Some((data, tag)) = sealed.split_last_chunk_mut::<TAG_BYTES>() else { return false };
        let Some((data, nonce)) = data.split_last_chunk_mut() else { return false };
        self.0.open_in_place_separate_tag(Nonce::assume_unique_for_key(*nonce), Aad::from(place), (*tag).into(), data, 0..).is_ok()
    }
}

const _: () = assert!(TRAILER_BYTES == disk_cache::SEAL_BYTES);

impl disk_cache::Cipher for Cipher {
    fn seal_block(&self, place: &[u8], block: &mut [u8]) {
        self.seal_in_place(place, block);
    }

    fn open_block(&self, place: &[u8], block: &mut [u8]) -> bool {
        self.open(place, block)
    }
}
