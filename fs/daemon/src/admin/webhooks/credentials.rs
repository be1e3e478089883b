//! The forms of a webhook's signing secret, and the place of its bearer token.
//!
//! What is sealed is the HMAC key itself. A stored secret therefore signs the same, whatever its text.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};

/// Standard Webhooks writes a key as this prefix and its Base64.
const STANDARD_PREFIX: &str = "whsec_";

pub fn signing_key(secret: &str) -> Vec<u8> {
    let decoded = secret.strip_prefix(STANDARD_PREFIX).and_then(|key| STANDARD_NO_PAD.decode(key.trim_end_matches('=')).ok());
    decoded.unwrap_or_else(|| secret.into())
}

pub fn standard_secret(key: &[u8]) -> String {
    format!("{STANDARD_PREFIX}{}", STANDARD.encode(key))
}

/// A secret that gives this key.
pub fn secret_text(key: &[u8]) -> String {
    match str::from_utf8(key) {
        Ok(text) if signing_key(text) == key && !text.contains(char::is_control) => text.into(),
        _ => standard_secret(key),
    }
}

/// The text that is sealed as a webhook's URL. A second line may have a bearer token.
#[derive(Default)]
pub(super) struct Address {
    pub url: String,
    pub bearer_token: Option<String>,
}

impl Address {
    pub fn decode(bytes: &[u8]) -> Address {
        let text = String::from_utf8_lossy(bytes);
        let mut lines = text.trim().lines().map(String::from);
        Address { url: lines.next().unwrap_or_default(), bearer_token: lines.next() }
    }

    pub fn encode(&self) -> Vec<u8> {
        match &self.bearer_token {
            Some(token) => format!("{}\n{token}", self.url.trim()).into(),
            None => self.url.trim().into(),
        }
    }
}

/// Accepts the whole value of the header too.
pub(super) fn bearer_token(given: &str) -> &str {
    match given.trim().split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
        _ => given.trim(),
    }
}
