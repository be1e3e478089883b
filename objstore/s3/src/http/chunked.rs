//! A streaming decoder for the aws-chunked encoding. The decoder of s3s holds each chunk in memory, whatever its size.
//!
//! A chunk is `hex-size[;chunk-signature=hex]\r\n`, the data, and `\r\n`. A chunk of size zero ends the data. Trailing headers may follow.

use crate::ingest::hex;
use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use hyper::HeaderMap;
use hyper::header::HeaderName;
use s3s::{S3Error, S3Result, s3_error};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// The limit for one chunk header, and for all trailers together.
const TEXT_BYTES_MAX: usize = 4096;
const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

pub(crate) fn hmac(key: &[u8], text: &str) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.chain_update(text).finalize().into_bytes().to_vec()
}

pub(super) fn signing_key(secret_key: &str, scope: &str) -> Vec<u8> {
    scope.split('/').fold(format!("AWS4{secret_key}").into_bytes(), |key, part| hmac(&key, part))
}

/// Each signature covers one chunk and the previous signature, starting from the signature of the request.
pub struct SignatureChain {
    key: Vec<u8>,
    date_and_scope: String,
    previous: String,
    hash: Sha256,
}

impl SignatureChain {
    pub fn new(secret_key: &str, date: &str, scope: &str, seed: &str) -> Self {
        let key = signing_key(secret_key, scope);
        Self { key, date_and_scope: format!("{date}\n{scope}"), previous: seed.into(), hash: Sha256::new() }
    }

    fn verify(&mut self, kind: &str, hashes: &str, claimed: &str) -> S3Result<()> {
        self.previous = hex(&hmac(&self.key, &format!("AWS4-HMAC-SHA256-{kind}\n{}\n{}\n{hashes}", self.date_and_scope, self.previous)));
        if self.previous.as_bytes().ct_eq(claimed.as_bytes()).into() { Ok(()) } else { Err(s3_error!(SignatureDoesNotMatch)) }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Header,
    Data { left: u64 },
    DataEnd,
    Trailers,
}

pub struct Decoder {
    state: State,
    /// The part of the declared length that no chunk has announced yet.
    unannounced: u64,
    /// The incomplete line, or the trailers so far.
    text: Vec<u8>,
    chunk_signature: String,
    chain: Option<SignatureChain>,
}

fn malformed() -> S3Error {
    s3_error!(IncompleteBody, "The aws-chunked framing of the body is malformed.")
}

impl Decoder {
    pub fn new(decoded_length: u64, chain: Option<SignatureChain>) -> Self {
        Self { state: State::Header, unannounced: decoded_length, text: Vec::new(), chunk_signature: String::new(), chain }
    }

    /// Consumes a prefix of `input` and returns the data in it, which may be empty.
    pub fn decode(&mut self, input: &mut Bytes) -> S3Result<Bytes> {
        if let State::Data { left } = self.state {
            let data = input.split_to(left.min(input.len() as u64) as usize);
            if let Some(chain) = &mut self.chain {
                chain.hash.update(&data);
            }
            let left = left - data.len() as u64;
            self.state = if left == 0 { State::DataEnd } else { State::Data { left } };
            return Ok(data);
        }

        let line = input.split_to(input.iter().position(|byte| *byte == b'\n').map_or(input.len(), |at| at + 1));
        if self.text.len() + line.len() > TEXT_BYTES_MAX {
            return Err(malformed());
        }
        self.text.extend_from_slice(&line);

        if line.ends_with(b"\n") && self.state != State::Trailers {
            let text = std::mem::take(&mut self.text);
            let line = str::from_utf8(&text).ok().and_then(|line| line.strip_suffix("\r\n")).ok_or_else(malformed)?;
            self.state = match self.state {
                State::Header => self.begin_chunk(line)?,
                _ if line.is_empty() => self.end_chunk().map(|()| State::Header)?,
                _ => return Err(malformed()),
            };
        }
        Ok(Bytes::new())
    }

    fn begin_chunk(&mut self, header: &str) -> S3Result<State> {
        let (size, signature) = header.split_once(";chunk-signature=").unwrap_or((header, ""));
        let size = u64::from_str_radix(size, 16).map_err(|_| malformed())?;
        let too_large = || s3_error!(EntityTooLarge, "The chunks hold more bytes than x-amz-decoded-content-length says.");
        self.unannounced = self.unannounced.checked_sub(size).ok_or_else(too_large)?;
        signature.clone_into(&mut self.chunk_signature);
        if size == 0 { self.end_chunk().map(|()| State::Trailers) } else { Ok(State::Data { left: size }) }
    }

    fn end_chunk(&mut self) -> S3Result<()> {
        let Some(chain) = &mut self.chain else { return Ok(()) };
        let hashes = format!("{EMPTY_SHA256}\n{}", hex(&chain.hash.finalize_reset()));
        chain.verify("PAYLOAD", &hashes, &self.chunk_signature)
    }

    /// Checks that the body was complete, and returns its trailing headers.
    pub fn finish(self) -> S3Result<HeaderMap> {
        if self.state != State::Trailers || self.unannounced > 0 {
            return Err(s3_error!(IncompleteBody, "The body ended before all its chunks had arrived."));
        }
        let (mut fields, mut signature) = (Vec::new(), "");
        for line in str::from_utf8(&self.text).map_err(|_| malformed())?.lines().filter(|line| !line.is_empty()) {
            let (name, value) = line.split_once(':').ok_or_else(malformed)?;
            match name.to_ascii_lowercase() {
                name if name == "x-amz-trailer-signature" => signature = value.trim(),
                name => fields.push((name, value.trim())),
            }
        }
        fields.sort();
        if let Some(mut chain) = self.chain.filter(|_| !fields.is_empty()) {
            let canonical: String = fields.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
            chain.verify("TRAILER", &hex(&Sha256::digest(canonical)), signature)?;
        }
        let headers = fields.into_iter().map(|(name, value)| Some((HeaderName::try_from(name).ok()?, value.parse().ok()?)));
        headers.collect::<Option<_>>().ok_or_else(malformed)
    }
}

/// Decodes an unsigned body that arrives in pieces of `piece` bytes. An error is returned as its code.
#[cfg(any(test, feature = "fuzzing"))]
pub fn decode_all(body: &[u8], piece: usize, decoded_length: u64) -> Result<(Vec<u8>, HeaderMap), String> {
    let code = |error: S3Error| error.code().as_str().to_string();
    let (mut decoder, mut data) = (Decoder::new(decoded_length, None), Vec::new());
    for mut input in body.chunks(piece).map(Bytes::copy_from_slice) {
        while !input.is_empty() {
            data.extend_from_slice(&decoder.decode(&mut input).map_err(code)?);
        }
    }
    Ok((data, decoder.finish().map_err(code)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_does_not_depend_on_how_the_body_is_split() {
        for piece in 1..50 {
            let (data, trailers) = decode_all(b"2\r\nab\r\n3\r\n\r\nc\r\n0\r\nX-Sum: 1\r\n\r\n", piece, 5).unwrap();
            assert_eq!((&data[..], trailers["x-sum"].as_bytes()), (&b"ab\r\nc"[..], &b"1"[..]));
            for bad in ["", "2\r\na", "2\r\nab\r\n", "1\r\na\r\n0\r\n\r\n", "2\r\nabc\r\n0\r\n\r\n", "x\r\n", &"0".repeat(5000)] {
                assert_eq!(decode_all(bad.as_bytes(), piece, 2).unwrap_err(), "IncompleteBody", "{bad:?}");
            }
            assert_eq!(decode_all(b"fffffffff\r\n", piece, 2).unwrap_err(), "EntityTooLarge");
        }
    }
}
