//! A request body as a stream of decoded bytes, verified as `x-amz-content-sha256` says.
//!
//! Bytes are passed on before they are verified, so memory does not depend on how a client frames them. A consumer must reach the end
//! of the stream without an error before it acts on the body.

use super::authenticate::authorization_field;
use super::chunked::{Decoder, SignatureChain};
use crate::error;
use crate::ingest::hex;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use holdfast_objstore_base::dump::unhex;
use http_body_util::{BodyExt, StreamBody};
use hyper::HeaderMap;
use hyper::body::{Body, Frame};
use hyper::header::CONTENT_LENGTH;
use hyper::http::request::Parts;
use parking_lot::Mutex;
use s3s::{S3Result, s3_error};
use sha2::{Digest, Sha256};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// The longest pause between two pieces of a body.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A request extension with the facts that hold once the body has ended.
#[derive(Clone, Default)]
pub struct Trailers {
    headers: Arc<Mutex<HeaderMap>>,
    sha256: Option<Vec<u8>>,
}

impl Trailers {
    pub fn take(&self) -> HeaderMap {
        std::mem::take(&mut self.headers.lock())
    }

    /// The body ends in an error unless it has this hash.
    pub fn enforced_sha256(&self) -> Option<&[u8]> {
        self.sha256.as_deref()
    }
}

enum Encoding {
    Unsigned,
    Hashed { hash: Sha256, expected: String },
    Chunked { decoder: Box<Decoder>, trailers: Trailers },
}

impl Encoding {
    fn of(head: &mut Parts, secret_key: &str) -> S3Result<Self> {
        let headers = &head.headers;
        let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or(""));
        let chain = match text("x-amz-content-sha256") {
            None | Some("UNSIGNED-PAYLOAD") => return Ok(Self::Unsigned),
            Some("STREAMING-UNSIGNED-PAYLOAD-TRAILER") => None,
            Some("STREAMING-AWS4-HMAC-SHA256-PAYLOAD" | "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER") => {
                let scope = authorization_field(headers, "Credential=").and_then(|credential| credential.split_once('/'));
                let (Some((_, scope)), Some(date), Some(seed)) = (scope, text("x-amz-date"), authorization_field(headers, "Signature="))
                else {
                    return Err(s3_error!(InvalidRequest, "Signed chunks need an Authorization header."));
                };
                Some(SignatureChain::new(secret_key, date, scope, seed))
            }
            Some(expected) => {
                head.extensions.insert(Trailers { sha256: unhex(expected), ..Trailers::default() });
                return Ok(Self::Hashed { hash: Sha256::new(), expected: expected.into() });
            }
        };

        let length: u64 = text("x-amz-decoded-content-length")
            .and_then(|length| length.parse().ok())
            .ok_or_else(|| s3_error!(InvalidArgument, "x-amz-decoded-content-length is not a number"))?;
        let trailers = Trailers::default();
        head.headers.insert(CONTENT_LENGTH, length.into());
        head.extensions.insert(trailers.clone());
        Ok(Self::Chunked { decoder: Box::new(Decoder::new(length, chain)), trailers })
    }

    /// Consumes a prefix of `input` and returns the data in it, which may be empty.
    fn advance(&mut self, input: &mut Bytes) -> S3Result<Bytes> {
        match self {
            Self::Unsigned => {}
            Self::Hashed { hash, .. } => hash.update(&input[..]),
            Self::Chunked { decoder, .. } => return decoder.decode(input),
        }
        Ok(std::mem::take(input))
    }

    fn finish(self) -> S3Result<()> {
        match self {
            Self::Unsigned => {}
            Self::Hashed { hash, expected } => {
                let hash = hash.finalize();
                if !hex(&hash).eq_ignore_ascii_case(&expected) && STANDARD.encode(hash) != expected {
                    let message = "The x-amz-content-sha256 given does not match the body that arrived.";
                    return Err(error::custom("XAmzContentSHA256Mismatch", 400, message.into()));
                }
            }
            Self::Chunked { decoder, trailers } => *trailers.headers.lock() = decoder.finish()?,
        }
        Ok(())
    }
}

/// The decoded body of an authenticated request. Sets Content-Length to the decoded length.
pub fn verified<B>(head: &mut Parts, body: B, secret_key: &str) -> S3Result<impl Stream<Item = S3Result<Bytes>> + use<B>>
where
    B: Body<Data = Bytes, Error: Display> + Unpin,
{
    let state = (body, Encoding::of(head, secret_key)?, Bytes::new());
    Ok(futures::stream::try_unfold(state, |(mut body, mut encoding, mut input)| async move {
        loop {
            while !input.is_empty() {
                let data = encoding.advance(&mut input)?;
                if !data.is_empty() {
                    return Ok(Some((data, (body, encoding, input))));
                }
            }
            input = match tokio::time::timeout(IDLE_TIMEOUT, body.frame()).await {
                Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
                Ok(Some(Err(e))) => return Err(s3_error!(IncompleteBody, "{e}")),
                Ok(None) => return encoding.finish().map(|()| None),
                Err(_) => return Err(s3_error!(RequestTimeout, "No part of the body arrived for {} seconds.", IDLE_TIMEOUT.as_secs())),
            };
        }
    }))
}

pub fn into_body(payload: impl Stream<Item = S3Result<Bytes>> + Send + 'static) -> s3s::Body {
    s3s::Body::http_body_unsync(StreamBody::new(payload.map_ok(Frame::data)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, sleep};

    #[tokio::test(start_paused = true)]
    async fn a_body_ends_when_it_stands_still_and_not_while_it_comes_slowly() {
        let (send, mut receive) = tokio::sync::mpsc::unbounded_channel::<S3Result<Frame<Bytes>>>();
        let frames = StreamBody::new(futures::stream::poll_fn(move |cx| receive.poll_recv(cx)));
        let mut body = Box::pin(verified(&mut hyper::Request::new(()).into_parts().0, frames, "").unwrap());
        for _ in 0..3 {
            let piece = async {
                sleep(IDLE_TIMEOUT * 9 / 10).await;
                send.send(Ok(Frame::data("piece".into()))).unwrap();
            };
            assert_eq!(tokio::join!(body.try_next(), piece).0.unwrap().unwrap(), "piece");
        }
        // Time in which the server does not read does not count against the client.
        sleep(IDLE_TIMEOUT * 2).await;
        let begun = Instant::now();
        let error = body.try_next().await.unwrap_err();
        assert_eq!((error.code().as_str(), begun.elapsed().as_secs()), ("RequestTimeout", IDLE_TIMEOUT.as_secs()));
    }
}
