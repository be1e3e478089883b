//! gRPC calls with one request and one reply. Messages are bytes here, so all methods share one copy of the transport code.

use bytes::{Buf, BufMut, Bytes};
use holdfast_objstore_base::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http;
use tonic::transport::{Channel, Endpoint};

pub type HttpRequest = http::Request<tonic::body::Body>;
pub type HttpResponse = http::Response<tonic::body::Body>;

pub const REQUEST_BYTES_MAX: usize = 16 << 10;
/// The largest reply is a piece of a backup with one very large record.
const REPLY_BYTES_MAX: usize = 80 << 20;
/// The server writes each HTTP/2 frame separately. The default of 16 KiB would take 256 writes for one page of a replica.
const FRAME_BYTES_MAX: u32 = 256 << 10;

/// A message that holds one JSON document.
#[derive(prost::Message)]
pub struct Document {
    #[prost(string, tag = "1")]
    pub json: String,
}

/// Reads the request's message, and replies with the result of `handle`.
pub async fn answer<'a>(request: HttpRequest, handle: impl FnMut(Bytes) -> BoxFuture<'a, Result<Vec<u8>, Status>> + Send) -> HttpResponse {
    answer_up_to(REQUEST_BYTES_MAX, request, handle).await
}

/// The same with another limit on the message, for callers that are already authenticated.
pub async fn answer_up_to<'a>(
    bytes_max: usize,
    request: HttpRequest,
    handle: impl FnMut(Bytes) -> BoxFuture<'a, Result<Vec<u8>, Status>> + Send,
) -> HttpResponse {
    tonic::server::Grpc::new(Verbatim).max_decoding_message_size(bytes_max).unary(Handler(handle), request).await
}

pub fn no_such_method() -> HttpResponse {
    Status::unimplemented("this release has no such method").into_http()
}

pub async fn call(channel: Channel, path: &'static str, request: tonic::Request<Vec<u8>>) -> Result<Bytes, Status> {
    Ok(call_with_metadata(channel, path, request).await?.into_inner())
}

pub async fn call_with_metadata(
    channel: Channel,
    path: &'static str,
    request: tonic::Request<Vec<u8>>,
) -> Result<tonic::Response<Bytes>, Status> {
    let mut client = tonic::client::Grpc::new(channel).max_decoding_message_size(REPLY_BYTES_MAX);
    client.ready().await.map_err(|e| Status::from_error(e.into()))?;
    client.unary(request, http::uri::PathAndQuery::from_static(path), Verbatim).await
}

/// Whether the connection failed. A status that the server sent has no cause on this side.
pub fn is_disconnect(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
}

pub fn read<M: prost::Message + Default>(bytes: &[u8]) -> Result<M, Status> {
    M::decode(bytes).map_err(|e| Status::invalid_argument(format!("the message is malformed: {e}")))
}

/// A channel over an open connection. It never reconnects. With `patience`, calls fail when a ping has no answer for that long.
pub async fn channel(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    patience: Option<Duration>,
) -> Result<Channel, tonic::transport::Error> {
    let stream = Mutex::new(Some(stream));
    let connect = tower::service_fn(move |_| {
        let stream = stream.lock().take().map(TokioIo::new);
        std::future::ready(stream.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)))
    });
    // The address is never dialled: the connector above is.
    let mut endpoint = Endpoint::from_static("http://admin.holdfast").max_frame_size(FRAME_BYTES_MAX);
    if let Some(patience) = patience {
        endpoint = endpoint.http2_keep_alive_interval(patience / 2).keep_alive_timeout(patience);
    }
    endpoint.connect_with_connector(connect).await
}

struct Handler<F>(F);

impl<'a, F: FnMut(Bytes) -> BoxFuture<'a, Result<Vec<u8>, Status>>> tonic::server::UnaryService<Bytes> for Handler<F> {
    type Response = Vec<u8>;
    type Future = BoxFuture<'a, Result<tonic::Response<Vec<u8>>, Status>>;

    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        let reply = (self.0)(request.into_inner());
        Box::pin(async move { reply.await.map(tonic::Response::new) })
    }
}

/// Passes messages through unchanged.
struct Verbatim;

impl Codec for Verbatim {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Verbatim;
    type Decoder = Verbatim;

    fn encoder(&mut self) -> Verbatim {
        Verbatim
    }
    fn decoder(&mut self) -> Verbatim {
        Verbatim
    }
}

impl Encoder for Verbatim {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
